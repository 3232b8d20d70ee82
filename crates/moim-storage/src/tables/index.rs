//! A table's block index, which holds the position and the separator of each block.
//!
//! A separator is the shortest prefix of a block's first key that sorts after the previous block's
//! last key. The indexes of all tables stay in memory, so an entry is encoded in about five bytes:
//!
//! - The block's size times two (varint). It is odd if the block does not begin where the previous
//!   one ends, and the gap between them follows then (varint).
//! - One byte. Its upper half is the length of the prefix that the separator shares with the
//!   previous one, and its lower half is the length of the rest. A half of 15 means that the length
//!   follows as a varint.
//! - The rest of the separator.
//!
//! The entries form groups. The first entry of a group does not depend on earlier ones: it shares no
//! prefix, and its gap counts from the start of the file. A search finds the group by bisection, and
//! then decodes its entries in order.

use std::cmp::Ordering;
use std::hint::black_box;

use super::fields::{Fields, length, put_text, put_varint};

/// The entries of a group. They fill about three cache lines. The number is part of the disk format.
const GROUP_BLOCKS: usize = 32;

/// A length of at least this value is stored as a varint.
const LONG: u8 = 15;

/// The cache line size of most processors.
const LINE_BYTES: usize = 64;

/// The position of a block in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) place: u64,
    pub(super) bytes: usize,
}

impl Extent {
    pub(super) fn end(self) -> u64 {
        self.place.saturating_add(self.bytes as u64)
    }
}

/// Maps keys to the blocks of a table.
#[derive(Debug, Default)]
pub(super) struct BlockIndex {
    /// The first eight bytes of each group's first separator, padded with zeros.
    heads: Vec<u64>,
    /// The offset of each group in `entries`.
    starts: Vec<u32>,
    entries: Vec<u8>,
    count: usize,
}

impl BlockIndex {
    /// The number of blocks.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Returns the positions of a block and of all later ones.
    pub(super) fn extents(&self, first: usize) -> impl Iterator<Item = Extent> {
        let entries = self.entries_from(first / GROUP_BLOCKS);
        entries.skip(first % GROUP_BLOCKS).map(|entry| entry.extent)
    }

    /// Returns the only block that may hold a key.
    pub(super) fn seek(&self, key: &[u8]) -> usize {
        let group = self.group_of(key);
        // The number of separators up to the key, and the prefix that the last one shares with it.
        let mut passed = 0;
        let mut matched = 0;
        for entry in self.entries_from(group).take(GROUP_BLOCKS) {
            match entry.shared.cmp(&matched) {
                // This separator is above the previous one in a byte that matched the key.
                Ordering::Less => break,
                // It keeps the byte in which the previous one was below the key.
                Ordering::Greater => {}
                Ordering::Equal => {
                    let rest = &key[matched..];
                    let same = shared_bytes(entry.rest, rest);
                    if entry.rest.get(same) > rest.get(same) {
                        break;
                    }
                    matched += same;
                }
            }
            passed += 1;
        }
        (group * GROUP_BLOCKS + passed).saturating_sub(1)
    }

    /// Prefetches the part of the index that a search for this key needs.
    pub(super) fn prefetch(&self, key: &[u8]) {
        let lines = self.encoded_from(self.group_of(key)).iter().step_by(LINE_BYTES).take(4);
        black_box(lines.fold(0, |all, byte| all ^ byte));
    }

    /// Returns the last group whose first separator is not above the key.
    fn group_of(&self, key: &[u8]) -> usize {
        let wanted = head(key);
        let mut low = self.heads.partition_point(|head| *head < wanted);
        let mut high = low;
        if self.heads.get(low) == Some(&wanted) {
            high += self.heads[low..].partition_point(|head| *head == wanted);
        }
        while low < high {
            let middle = usize::midpoint(low, high);
            if self.entries_from(middle).next().is_some_and(|first| first.rest <= key) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low.saturating_sub(1)
    }

    fn encoded_from(&self, group: usize) -> &[u8] {
        self.starts.get(group).map_or(&[], |start| &self.entries[*start as usize..])
    }

    fn entries_from(&self, group: usize) -> Entries<'_> {
        Entries::new(self.encoded_from(group))
    }

    /// The size in memory.
    pub(super) fn bytes(&self) -> usize {
        8 * self.heads.capacity() + 4 * self.starts.capacity() + self.entries.capacity()
    }

    /// Appends the index with whole offsets and separators. The blocks must have no gaps.
    pub(super) fn write_plain(&self, out: &mut Vec<u8>) {
        out.extend(length(self.count).to_be_bytes());
        let mut separator = Vec::new();
        let mut end = 0;
        for entry in self.entries_from(0) {
            assert_eq!(entry.extent.place, end, "a plain index cannot describe a gap");
            separator.truncate(entry.shared);
            separator.extend_from_slice(entry.rest);
            out.extend(entry.extent.place.to_be_bytes());
            put_text(out, &separator);
            end = entry.extent.end();
        }
        out.extend(end.to_be_bytes());
    }

    /// Parses the output of [`Self::write_plain`].
    pub(super) fn read_plain(fields: &mut Fields<'_>) -> Option<Self> {
        let mut builder = IndexBuilder::default();
        let count = fields.u32()?;
        let mut place = fields.u64()?;
        for _ in 0..count {
            let separator = fields.text()?;
            let end = fields.u64()?;
            let bytes = usize::try_from(end.checked_sub(place)?).ok()?;
            builder.push(separator, Extent { place, bytes });
            place = end;
        }
        (count > 0).then(|| builder.finish())
    }

    /// Appends the index in its encoded form, which is small and quick to load.
    pub(super) fn write_packed(&self, out: &mut Vec<u8>) {
        out.extend(length(self.count).to_be_bytes());
        put_text(out, &self.entries);
        out.extend(self.starts.iter().flat_map(|start| start.to_be_bytes()));
    }

    /// Parses the output of [`Self::write_packed`].
    pub(super) fn read_packed(fields: &mut Fields<'_>) -> Option<Self> {
        let count = fields.u32()? as usize;
        let mut index = Self { count, entries: fields.text()?.to_vec(), ..Self::default() };
        for _ in 0..count.div_ceil(GROUP_BLOCKS) {
            let start = fields.u32()?;
            let first = Entries::new(index.entries.get(start as usize..)?).next()?;
            index.heads.push(head(first.rest));
            index.starts.push(start);
        }
        (count > 0).then(|| index.shrunk())
    }

    fn shrunk(mut self) -> Self {
        self.heads.shrink_to_fit();
        self.starts.shrink_to_fit();
        self.entries.shrink_to_fit();
        self
    }
}

/// A decoded entry. Its separator is `shared` bytes of the previous one, followed by `rest`.
struct Entry<'index> {
    extent: Extent,
    shared: usize,
    rest: &'index [u8],
}

/// Decodes entries from the start of a group.
struct Entries<'index> {
    fields: Fields<'index>,
    number: usize,
    /// The end of the previous block.
    end: u64,
}

impl<'index> Entries<'index> {
    fn new(encoded: &'index [u8]) -> Self {
        Self { fields: Fields(encoded), number: 0, end: 0 }
    }

    fn length(&mut self, half: u8) -> Option<usize> {
        if half < LONG { Some(half.into()) } else { usize::try_from(self.fields.varint()?).ok() }
    }
}

impl<'index> Iterator for Entries<'index> {
    type Item = Entry<'index>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let size = self.fields.varint()?;
        let gap = if size % 2 == 1 { self.fields.varint()? } else { 0 };
        let base = if self.number.is_multiple_of(GROUP_BLOCKS) { 0 } else { self.end };
        let bytes = usize::try_from(size / 2).ok()?;
        let extent = Extent { place: base.checked_add(gap)?, bytes };
        let halves = self.fields.u8()?;
        let shared = self.length(halves >> 4)?;
        let rest_bytes = self.length(halves & LONG)?;
        let rest = self.fields.take(rest_bytes)?;
        self.number += 1;
        self.end = extent.end();
        Some(Entry { extent, shared, rest })
    }
}

/// An index that is being built.
#[derive(Debug, Default)]
pub(super) struct IndexBuilder {
    index: BlockIndex,
    /// The separator and the end of the previous block in the group.
    separator: Vec<u8>,
    end: u64,
}

impl IndexBuilder {
    /// The number of blocks so far.
    pub(super) fn count(&self) -> usize {
        self.index.count
    }

    /// Adds a block that follows all others, both in the file and in the order of keys.
    pub(super) fn push(&mut self, separator: &[u8], extent: Extent) {
        let index = &mut self.index;
        if index.count.is_multiple_of(GROUP_BLOCKS) {
            index.heads.push(head(separator));
            index.starts.push(length(index.entries.len()));
            self.separator.clear();
            self.end = 0;
        }
        let gap = extent.place - self.end;
        put_varint(&mut index.entries, 2 * extent.bytes as u64 + u64::from(gap > 0));
        if gap > 0 {
            put_varint(&mut index.entries, gap);
        }
        let shared = shared_bytes(&self.separator, separator);
        let rest = &separator[shared..];
        let half = |bytes: usize| u8::try_from(bytes).unwrap_or(LONG).min(LONG);
        index.entries.push(half(shared) << 4 | half(rest.len()));
        for bytes in [shared, rest.len()] {
            if half(bytes) == LONG {
                put_varint(&mut index.entries, bytes as u64);
            }
        }
        index.entries.extend_from_slice(rest);
        index.count += 1;
        separator.clone_into(&mut self.separator);
        self.end = extent.end();
    }

    pub(super) fn finish(self) -> BlockIndex {
        self.index.shrunk()
    }
}

/// Returns the separator of a block that begins with `first`. `before` is the last key of the
/// previous block. The first block has none, and its separator is empty.
pub(super) fn separator<'key>(before: Option<&[u8]>, first: &'key [u8]) -> &'key [u8] {
    let needed = before.map_or(0, |before| shared_bytes(before, first) + 1);
    &first[..needed.min(first.len())]
}

fn shared_bytes(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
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
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use proptest::sample::select;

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

    /// Indexes blocks with these sorted keys. Returns the index before and after it was stored.
    fn indexes(blocks: &[&[Vec<u8>]]) -> [BlockIndex; 3] {
        let mut builder = IndexBuilder::default();
        let mut before = None;
        for (number, keys) in (0..).zip(blocks) {
            let extent = Extent { place: number * 4_300, bytes: 4_300 };
            builder.push(separator(before, &keys[0]), extent);
            before = keys.last().map(Vec::as_slice);
        }
        let index = builder.finish();
        let mut written = Vec::new();
        index.write_plain(&mut written);
        assert!(BlockIndex::read_plain(&mut Fields(&written[..written.len() - 1])).is_none());
        let mut packed = Vec::new();
        index.write_packed(&mut packed);
        assert!(BlockIndex::read_packed(&mut Fields(&packed[..packed.len() - 1])).is_none());
        let unpacked = BlockIndex::read_packed(&mut Fields(&packed)).unwrap();
        [index, unpacked, BlockIndex::read_plain(&mut Fields(&written)).unwrap()]
    }

    /// Few distinct bytes make keys that are prefixes of each other, or differ only in a zero.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let tail = vec(select(&[0, 1, 255_u8][..]), 0..20);
        (select(&[0, 7, 14, 300_usize][..]), tail)
            .prop_map(|(prefix_bytes, tail)| [vec![1; prefix_bytes], tail].concat())
    }

    proptest! {
        #[test]
        fn a_search_finds_the_block_of_each_key(
            keys in btree_set(key(), 1..300),
            absent in vec(key(), 20),
            block_keys in 1..4_usize,
        ) {
            let keys: Vec<_> = keys.into_iter().collect();
            let blocks: Vec<_> = keys.chunks(block_keys).collect();
            for index in indexes(&blocks) {
                for (number, key) in keys.iter().enumerate() {
                    prop_assert_eq!(index.seek(key), number / block_keys);
                }
                // A scan from an absent key must not skip the next key.
                for key in &absent {
                    let next = keys.partition_point(|other| other < key);
                    let allowed = next.saturating_sub(1) / block_keys..=next / block_keys;
                    prop_assert!(allowed.contains(&index.seek(key)));
                }
                let last = blocks.len() - 1;
                let extent = Extent { place: last as u64 * 4_300, bytes: 4_300 };
                prop_assert_eq!(index.extents(last).collect::<Vec<_>>(), [extent]);
                prop_assert_eq!(index.extents(last + 1).next(), None);
            }
        }
    }

    #[test]
    fn a_shared_prefix_takes_little_memory() {
        for (prefix_bytes, block_bytes_max) in [(22, 8), (300, 18)] {
            let key = |number: usize| [&vec![7; prefix_bytes][..], &number.to_be_bytes()].concat();
            let keys: Vec<_> = (0..4_000).map(key).collect();
            for index in indexes(&keys.chunks(2).collect::<Vec<_>>()) {
                assert!(index.bytes() < 2_000 * block_bytes_max, "{} bytes", index.bytes());
                assert!((0..4_000).all(|number| index.seek(&key(number)) == number / 2));
                assert_eq!([index.seek(&[7; 9]), index.seek(&[7; 400])], [0, 1_999]);
            }
        }
    }
}
