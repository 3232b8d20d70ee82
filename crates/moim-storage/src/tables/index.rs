//! A table's block index, which holds the offset and first key of each block.
//!
//! Each first key is shortened to the prefix that distinguishes it from the previous block's last key. The first eight
//! bytes of the keys are stored separately as integers, so a search touches few cache lines and rarely needs the keys
//! themselves.
//!
//! In memory, only the first key after each landmark is whole. The others omit the prefix that all those keys share. The keys
//! of one collection's pages differ only in their last bytes.

use std::cmp::Ordering;
use std::hint::black_box;

use super::fields::{Fields, length, put_text};

/// One in this many heads is copied to a short list that stays in the processor's cache. The heads between two
/// landmarks are scanned linearly, so a search waits for memory only once.
const LANDMARK_BLOCKS: usize = 32;

/// Maps keys to the blocks of a table.
#[derive(Debug, Default)]
pub(super) struct BlockIndex {
    landmarks: Vec<u64>,
    /// The first bytes of each block's key, filled up with zeros.
    heads: Vec<u64>,
    keys: Vec<u8>,
    /// The length of the omitted prefix, for each landmark.
    shared: Vec<u8>,
    /// Where each key ends in `keys`.
    ends: Vec<u32>,
    /// Where each block begins in the table, and where the last one ends.
    places: Vec<u64>,
}

impl BlockIndex {
    /// Adds a block at the offset `place`. Its first key is `first`, and the previous block's last key is `before`.
    pub(super) fn push(&mut self, before: &[u8], first: &[u8], place: u64) {
        let same = before.iter().zip(first).take_while(|(before, first)| before == first).count();
        // The first block needs no separator key.
        let needed = if self.heads.is_empty() { 0 } else { same + 1 };
        self.push_key(&first[..needed.min(first.len())], place);
    }

    fn push_key(&mut self, key: &[u8], place: u64) {
        if self.heads.len().is_multiple_of(LANDMARK_BLOCKS) {
            self.landmarks.push(head(key));
        }
        self.heads.push(head(key));
        self.keys.extend_from_slice(key);
        self.ends.push(length(self.keys.len()));
        self.places.push(place);
    }

    /// Completes the index with the end offset of the last block.
    pub(super) fn end(&mut self, place: u64) {
        self.places.push(place);
        self.omit_prefixes();
        self.heads.shrink_to_fit();
        self.keys.shrink_to_fit();
        self.ends.shrink_to_fit();
        self.places.shrink_to_fit();
    }

    fn omit_prefixes(&mut self) {
        let (mut keys, mut ends) = (Vec::new(), Vec::with_capacity(self.count()));
        for first in (0..self.count()).step_by(LANDMARK_BLOCKS) {
            let last = self.count().min(first + LANDMARK_BLOCKS) - 1;
            let shared_with = |number| {
                let pairs = self.stored_key(first).iter().zip(self.stored_key(number));
                u8::try_from(pairs.take_while(|(a, b)| a == b).count()).unwrap_or(u8::MAX)
            };
            let shared = (first..=last).map(shared_with).min().unwrap_or(0);
            for number in first..=last {
                let omitted = if number == first { 0 } else { shared.into() };
                keys.extend_from_slice(&self.stored_key(number)[omitted..]);
                ends.push(length(keys.len()));
            }
            self.shared.push(shared);
        }
        (self.keys, self.ends) = (keys, ends);
    }

    /// How many blocks there are.
    pub(super) fn count(&self) -> usize {
        self.heads.len()
    }

    /// Returns the offset and size of a block.
    pub(super) fn block(&self, number: usize) -> Option<(u64, usize)> {
        let (start, end) = (*self.places.get(number)?, *self.places.get(number + 1)?);
        Some((start, usize::try_from(end.checked_sub(start)?).ok()?))
    }

    /// The only block that may hold a key.
    pub(super) fn seek(&self, key: &[u8]) -> usize {
        let wanted = head(key);
        let (mut low, mut high) = self.alike(wanted);
        while low < high {
            let middle = usize::midpoint(low, high);
            let (prefix, rest) = self.key(middle);
            if (prefix, rest) <= key.split_at(prefix.len().min(key.len())) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low.saturating_sub(1)
    }

    /// Prefetches the part of the index that a search for this key needs.
    pub(super) fn prefetch(&self, key: &[u8]) {
        let (start, end) = self.between_landmarks(head(key));
        touch(&self.heads[start..end]);
        touch(&self.places[start..=end]);
    }

    /// Returns the blocks between the two landmarks around a head.
    fn between_landmarks(&self, wanted: u64) -> (usize, usize) {
        let landmark = self.landmarks.partition_point(|head| *head < wanted);
        let start = landmark.saturating_sub(1) * LANDMARK_BLOCKS;
        (start, (landmark * LANDMARK_BLOCKS).min(self.heads.len()))
    }

    /// Returns the blocks whose keys begin with this head, or an empty range at its position.
    fn alike(&self, wanted: u64) -> (usize, usize) {
        let (start, end) = self.between_landmarks(wanted);
        // Also prefetch the offsets that may be needed next.
        touch(&self.places[start..=end]);
        let low = start + self.heads[start..end].iter().filter(|head| **head < wanted).count();
        let rest = &self.heads[low..];
        let few = rest.iter().take(LANDMARK_BLOCKS).take_while(|head| **head == wanted).count();
        let is_all = few < LANDMARK_BLOCKS;
        (low, low + if is_all { few } else { rest.partition_point(|head| *head == wanted) })
    }

    /// Returns the omitted prefix of a block's key, and the rest.
    fn key(&self, number: usize) -> (&[u8], &[u8]) {
        let first = number - number % LANDMARK_BLOCKS;
        let omitted = if number == first { 0 } else { self.shared[first / LANDMARK_BLOCKS].into() };
        (&self.stored_key(first)[..omitted], self.stored_key(number))
    }

    fn stored_key(&self, number: usize) -> &[u8] {
        let start = if number == 0 { 0 } else { self.ends[number - 1] as usize };
        &self.keys[start..self.ends[number] as usize]
    }

    /// The size in memory.
    pub(super) fn bytes(&self) -> usize {
        let words = self.landmarks.len() + self.heads.len() + self.places.len();
        8 * words + self.keys.len() + self.shared.len() + 4 * self.ends.len()
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend(length(self.count()).to_be_bytes());
        for number in 0..self.count() {
            out.extend(self.places[number].to_be_bytes());
            let (prefix, rest) = self.key(number);
            put_text(out, &[prefix, rest].concat());
        }
        out.extend(self.places[self.count()].to_be_bytes());
    }

    pub(super) fn read(fields: &mut Fields<'_>) -> Option<Self> {
        let mut index = Self::default();
        for _ in 0..fields.u32()? {
            let place = fields.u64()?;
            index.push_key(fields.text()?, place);
        }
        index.end(fields.u64()?);
        (index.count() > 0).then_some(index)
    }
}

/// Loads each cache line of a slice.
fn touch(numbers: &[u64]) {
    black_box(numbers.iter().step_by(8).chain(numbers.last()).fold(0, |all, number| all ^ number));
}

/// Compares two keys. Their heads almost always differ, which avoids a call to `memcmp`.
pub(super) fn compare(one: &[u8], other: &[u8]) -> Ordering {
    head(one).cmp(&head(other)).then_with(|| one.cmp(other))
}

fn head(key: &[u8]) -> u64 {
    if let Some(head) = key.first_chunk() {
        return u64::from_be_bytes(*head);
    }
    let mut head = [0; 8];
    head[..key.len()].copy_from_slice(key);
    u64::from_be_bytes(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_compare_as_their_bytes_do() {
        let keys: [&[u8]; 9] = [
            b"",
            b"\0",
            b"a",
            b"a\0",
            b"abcdefg",
            b"abcdefg\0",
            b"abcdefgh",
            b"abcdefghi",
            b"\xff",
        ];
        for (one, other) in keys.into_iter().flat_map(|one| keys.map(|other| (one, other))) {
            assert_eq!(compare(one, other), one.cmp(other), "{one:?} {other:?}");
        }
    }

    #[test]
    fn a_key_is_sought_where_it_would_be() {
        // Last and first keys of blocks; some differ only beyond the eighth byte, or by a zero.
        let blocks: [(&[u8], &[u8]); 6] = [
            (b"", b"b"),
            (b"c", b"c\0"),
            (b"c\0a", b"partition-1"),
            (b"partition-19", b"partition-2"),
            (b"partition-2\0", b"partition-2\0\0"),
            (b"q", b"x"),
        ];
        let mut index = BlockIndex::default();
        for (number, (before, first)) in (0..).zip(blocks) {
            index.push(before, first, number * 10);
        }
        index.end(60);
        let mut written = Vec::new();
        index.write(&mut written);
        let read = BlockIndex::read(&mut Fields(&written)).unwrap();
        for index in [index, read] {
            assert_eq!(index.block(5), Some((50, 10)));
            assert_eq!(index.block(6), None);
            for (number, (_, first)) in blocks.iter().enumerate() {
                assert_eq!(index.seek(first), number, "{number}");
                let last = blocks.get(number + 1).map_or(&b"z"[..], |(before, _)| before);
                assert_eq!(index.seek(last), number, "{number}");
            }
            assert_eq!(index.seek(b""), 0);
        }
        assert!(BlockIndex::read(&mut Fields(&written[..written.len() - 1])).is_none());
    }

    #[test]
    fn a_shared_prefix_takes_little_memory_and_is_written_whole() {
        for (prefix_bytes, block_bytes_max) in [(22, 24), (300, 90)] {
            let key = |number: usize| [&vec![7; prefix_bytes][..], &number.to_be_bytes()].concat();
            let (mut index, mut written) = (BlockIndex::default(), Vec::new());
            (0..2_000).for_each(|block| index.push(&key(2 * block), &key(2 * block + 1), 0));
            index.end(0);
            index.write(&mut written);
            for index in [index, BlockIndex::read(&mut Fields(&written)).unwrap()] {
                assert!(index.bytes() < 2_000 * block_bytes_max, "{} bytes", index.bytes());
                assert!((0..4_000).all(|number| index.seek(&key(number + 1)) == number / 2));
                assert_eq!([index.seek(&[7; 9]), index.seek(&[7; 400])], [0, 1_999]);
            }
        }
    }

    /// Uses enough blocks to need landmarks. Some keys have the same head.
    #[test]
    fn many_blocks_are_distinguished() {
        for (count, alike) in
            [(1, 1), (63, 1), (64, 1), (65, 1), (1_000, 1), (1_000, 7), (1_000, 64), (300, 300)]
        {
            let key = |number: usize| {
                let (group, member) = (number / alike, number % alike);
                [group.to_be_bytes(), member.to_be_bytes()].concat()
            };
            let mut index = BlockIndex::default();
            for number in 0..count {
                // Each block has two keys.
                let before = if number == 0 { Vec::new() } else { key(2 * number - 1) };
                index.push(&before, &key(2 * number), 0);
            }
            index.end(0);
            for number in 0..2 * count {
                assert_eq!(index.seek(&key(number)), number / 2, "{number} of {count}, {alike}");
            }
        }
    }
}
