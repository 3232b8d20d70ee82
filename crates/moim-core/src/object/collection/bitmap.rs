//! Large bitmaps: strings that are stored as a collection of *blocks*.
//!
//! The name of a block is its index. Missing blocks, and the missing end of a short block, are zeros. The string ends with
//! its last block.
//!
//! The module [`overwrite`] merges concurrent blocks. A write of the whole bitmap starts a new
//! [origin](Sum::origin) of each block, and the latest origin wins.

use std::ops::Range;

use bytes::Bytes;

use super::contents::{Elements, ranks_with};
use super::element::{Body, Key};
use super::overwrite::{self, BLOCK_BITS};
use super::sum::{MISSING, Sum, origin_of};
use super::{Collection, Contents, Element, Kind, Merge, union};
use crate::object::{ItemMeta, Stamp};

const BLOCK_BYTES: usize = Bitmap::BLOCK_BYTES;

/// A string in blocks. A clone takes constant time.
#[derive(Clone, Debug)]
pub struct Bitmap(Contents);

/// How a write of a block combines with concurrent ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockWrite {
    /// It keeps the bits that other such writes set, outside the ranges of [`Bitmap::note_overwritten`].
    Unites,
    /// It replaces the block.
    Replaces,
}

fn name_of(index: usize) -> [u8; 4] {
    u32::try_from(index).unwrap_or(u32::MAX).to_be_bytes()
}

fn index_of(name: &[u8]) -> usize {
    name.try_into().map_or(usize::MAX, |name| u32::from_be_bytes(name) as usize)
}

/// Whether a block may have this name and value. As in Redis, a bit field may end a few bytes after the limit.
pub(super) fn is_valid(name: &[u8], value: &[u8]) -> bool {
    index_of(name) <= Bitmap::BYTES_MAX / BLOCK_BYTES && value.len() <= BLOCK_BYTES
}

/// Counts the set bits.
pub fn count_ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones());
    words.chain(rest.iter().map(|byte| byte.count_ones())).map(u64::from).sum()
}

/// Returns the base for a write that turns a key into a collection of this kind, or that replaces such a collection.
///
/// A revision of a whole string removes only the earlier writes with its base, which would leave a part of a bitmap. So the
/// two forms get different bases, and one of them stays whole.
pub(in crate::object) fn separated(base: Stamp, kind: Kind) -> Stamp {
    if kind == Kind::Bitmap { base.next() } else { base }
}

/// Adds the bits that the other side of a split has set while the bitmap was still small there.
pub(super) fn reconcile(contents: Contents, current: &Elements) -> Contents {
    if contents.kind() != Kind::Bitmap {
        return contents;
    }
    let (mut bitmap, counters) =
        (Bitmap(contents), current.range(ranks_with(current, Key::Counter)));
    let small =
        union::of_bitmaps(counters.filter(|it| it.merge() == Merge::Bitmap).map(|it| it.value()));
    for (index, bytes) in small.chunks(BLOCK_BYTES).enumerate() {
        let own = bitmap.0.get(&name_of(index));
        if own.is_none_or(|block| origin_of(block) == MISSING) {
            let sum = own.and_then(|it| it.sum.as_deref());
            let (both, _) =
                overwrite::merge(&[(&bitmap.block(index), sum), (&small.slice_ref(bytes), None)]);
            bitmap.put(index, both, BlockWrite::Unites);
        }
    }
    bitmap.0.count_as_unchanged();
    bitmap.0
}

impl Collection {
    /// Whether this is a large bitmap, which clients see as a string.
    pub fn is_bitmap(&self) -> bool {
        self.kind() == Some(Kind::Bitmap)
    }
}

impl Contents {
    /// Adds or replaces a block of a bitmap that is copied. Returns false if the block is malformed.
    pub fn put_valid_block(&mut self, name: Bytes, value: Bytes) -> bool {
        let is_valid = is_valid(&name, &value);
        if is_valid {
            self.put(Body::Block { name, value }, None);
        }
        is_valid
    }
}

impl Element {
    /// Returns the number of set bits in a block, and 0 for other elements.
    pub(super) fn ones(&self) -> u64 {
        if let Body::Block { value, .. } = &self.body { count_ones(value) } else { 0 }
    }
}

impl Default for Bitmap {
    fn default() -> Self {
        Self(Contents::new(Kind::Bitmap))
    }
}

impl Bitmap {
    /// The length of a block. It is part of the disk format.
    pub const BLOCK_BYTES: usize = 1 << 10;

    /// The length of the longest string in Redis.
    pub const BYTES_MAX: usize = 512 << 20;

    /// Returns the bitmap, if the contents are one.
    pub fn of(contents: Contents) -> Option<Self> {
        (contents.kind() == Kind::Bitmap).then_some(Self(contents))
    }

    /// Divides a string into blocks.
    pub fn of_string(string: &[u8], write: BlockWrite) -> Self {
        let mut bitmap = Self::default();
        bitmap.write(0, string, write);
        bitmap.pad(string.len());
        bitmap
    }

    /// Returns the most bytes that [`Self::count_ones`] usually visits.
    pub fn counted_bytes_max(&self) -> u64 {
        let paged_bytes = 16 * (BLOCK_BYTES as u64 + self.0.written().bytes);
        self.0.bytes().min(if self.0.is_paged() { paged_bytes } else { u64::MAX })
    }

    /// Returns the nonce of its CAS token, or 0 if a block has changed since it was read. The nonce depends on the writes
    /// of the blocks, so a new deadline keeps it.
    pub fn nonce(&self) -> u32 {
        if self.0.is_new() || self.0.adds_elements() {
            return 0;
        }
        let stored = self.0.stored();
        let blocks = 0..stored.partition_point(|it| it.kind().is_some());
        ItemMeta::with_random_nonce(0, stored.summary_of(blocks).sum).nonce()
    }

    /// Returns the blocks and the record of their changes.
    pub fn into_contents(self) -> Contents {
        self.0
    }

    /// Returns the length of the string.
    pub fn len(&self) -> usize {
        let last = self.0.at(self.0.len().wrapping_sub(1));
        last.map_or(0, |it| index_of(it.name()) * BLOCK_BYTES + it.value().len())
    }

    /// Whether it has no block.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the stored bytes of one block.
    pub fn block(&self, index: usize) -> Bytes {
        self.0.get(&name_of(index)).map(Element::value).cloned().unwrap_or_default()
    }

    /// Iterates over the indexes of the stored blocks.
    pub fn indexes(&self) -> impl ExactSizeIterator<Item = usize> {
        self.0.range(0..self.0.len()).map(|block| index_of(block.name()))
    }

    fn ranks(&self, indexes: Range<usize>) -> Range<usize> {
        self.0.rank_from(&name_of(indexes.start))..self.0.rank_from(&name_of(indexes.end))
    }

    /// Returns a part of the string. Bytes after its end are zeros.
    pub fn read(&self, bytes: Range<usize>) -> Vec<u8> {
        let mut out = vec![0; bytes.len()];
        for block in
            self.0.range(self.ranks(bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES)))
        {
            let offset = index_of(block.name()) * BLOCK_BYTES;
            let (start, end) =
                (offset.max(bytes.start), bytes.end.min(offset + block.value().len()));
            if start < end {
                out[start - bytes.start..end - bytes.start]
                    .copy_from_slice(&block.value()[start - offset..end - offset]);
            }
        }
        out
    }

    /// Counts the set bits in a part of the string. Of a paged bitmap, this reads only the ends of that part.
    pub fn count_ones(&self, bytes: Range<usize>) -> u64 {
        let whole = bytes.start.div_ceil(BLOCK_BYTES)..bytes.end / BLOCK_BYTES;
        if whole.is_empty() {
            return count_ones(&self.read(bytes));
        }
        count_ones(&self.read(bytes.start..whole.start * BLOCK_BYTES))
            + count_ones(&self.read(whole.end * BLOCK_BYTES..bytes.end))
            + self.0.elements.count_ones(self.ranks(whole))
    }

    /// Overwrites a part of the string. Zeros create no block, so the caller must also [pad](Self::pad) the string.
    pub fn write(&mut self, mut offset: usize, mut bytes: &[u8], write: BlockWrite) {
        while !bytes.is_empty() {
            let (index, start) = (offset / BLOCK_BYTES, offset % BLOCK_BYTES);
            let (own, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - start));
            let old = self.block(index);
            if !old.is_empty() || own != &[0; BLOCK_BYTES][..own.len()] {
                let mut block = padded(&old, start + own.len());
                block[start..][..own.len()].copy_from_slice(own);
                self.put(index, block.into(), write);
            }
            (offset, bytes) = (offset + own.len(), rest);
        }
    }

    /// Lets these bits, which the caller has just written, keep their values in a merge with writes that set them.
    pub fn note_overwritten(&mut self, bits: Range<u64>) {
        let [start, end] =
            [bits.start, bits.end].map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        for index in start / BLOCK_BITS..end.div_ceil(BLOCK_BITS) {
            let first = index * BLOCK_BITS;
            let own = start.saturating_sub(first)..BLOCK_BITS.min(end - first);
            self.0.change_pending_sum(Key::Block(&name_of(index)), |sum| sum.add_overwrite(own));
        }
    }

    /// Appends zeros until the string has at least this length.
    pub fn pad(&mut self, length: usize) {
        if length > self.len() {
            let index = (length - 1) / BLOCK_BYTES;
            let block = padded(&self.block(index), length - index * BLOCK_BYTES);
            self.put(index, block.into(), BlockWrite::Unites);
        }
    }

    fn put(&mut self, index: usize, value: Bytes, write: BlockWrite) {
        let name = Bytes::copy_from_slice(&name_of(index));
        assert!(is_valid(&name, &value), "commands reject offsets beyond the limit");
        self.0.put_with_sum(Body::Block { name, value }, |old| match (write, old) {
            (BlockWrite::Replaces, _) => None,
            (BlockWrite::Unites, Some(old)) => Sum::unchanged(old),
            (BlockWrite::Unites, None) => Some(Box::new(Sum::new(MISSING))),
        });
    }
}

/// Returns a copy of a block with at least this length, and without spare capacity.
fn padded(block: &[u8], length: usize) -> Vec<u8> {
    let mut copy = vec![0; length.max(block.len())];
    copy[..block.len()].copy_from_slice(block);
    copy
}

#[cfg(test)]
mod tests {
    use super::super::testing::Cluster;
    use super::super::testing::Write::{self, Assign, ClearBit, Set, SetBit, SetBits};
    use super::super::tests::cluster_after;
    use super::*;
    use crate::object::Object;

    /// Makes writes at two replicas that do not see each other, and returns the merged string.
    fn merged(before: &[Write], writes: &[(usize, Write)]) -> Vec<u8> {
        let mut cluster = cluster_after(before);
        for &(at, write) in writes {
            cluster.write(at, write);
        }
        healed_string(cluster)
    }

    fn healed_string(mut cluster: Cluster) -> Vec<u8> {
        cluster.heal();
        match cluster.replicas[2].object.as_ref().unwrap() {
            Object::Collection(it) => {
                let bitmap = Bitmap::of(it.contents()).unwrap();
                bitmap.read(0..bitmap.len())
            }
            string => string.versions()[0].value().unwrap().to_vec(),
        }
    }

    fn set_bits(string: &[u8]) -> Vec<usize> {
        (0..8 * string.len()).filter(|bit| string[bit / 8] & 0x80 >> (bit % 8) != 0).collect()
    }

    #[test]
    fn the_nonce_changes_with_each_write_of_a_block_but_not_with_the_deadline() {
        let mut cluster = cluster_after(&[SetBit(3)]);
        let read = |cluster: &Cluster| match &cluster.replicas[0].object {
            Some(Object::Collection(it)) => Bitmap::of(it.contents()).unwrap(),
            other => panic!("{other:?}"),
        };
        let (first, mut contents) = (read(&cluster).nonce(), read(&cluster).into_contents());
        contents.set_expires_ms(1 << 45);
        cluster.store(0, &contents, false);
        assert_eq!(read(&cluster).nonce(), first);
        cluster.write(0, ClearBit(3));
        cluster.write(0, SetBit(3));
        assert_ne!(read(&cluster).nonce(), first);
    }

    #[test]
    fn the_bits_of_both_sides_stay() {
        let both = [(0, SetBit(9)), (1, SetBit(10)), (1, SetBit(70_000))];
        assert_eq!(set_bits(&merged(&[], &both)), [9, 10, 70_000]);
        assert_eq!(set_bits(&merged(&[SetBits(1)], &both)), [7, 9, 10, 70_000]);
        assert_eq!(set_bits(&merged(&[SetBit(3), ClearBit(3)], &both)), [9, 10, 70_000]);
    }

    #[test]
    fn a_side_whose_bitmap_stays_small_keeps_its_bits() {
        let (large, small) = ((0, SetBit(70_000)), (1, SetBits(2)));
        for writes in [[large, small], [small, large]] {
            assert_eq!(set_bits(&merged(&[SetBits(1)], &writes)), [6, 7, 70_000]);
        }
    }

    #[test]
    fn a_cleared_bit_keeps_the_changes_of_its_neighbours() {
        let writes = [(0, ClearBit(3)), (1, SetBit(4)), (1, ClearBit(1)), (1, SetBit(70_000))];
        assert_eq!(set_bits(&merged(&[SetBit(1), SetBit(2), SetBit(3)], &writes)), [2, 4, 70_000]);
        assert_eq!(set_bits(&merged(&[SetBits(1)], &[(0, ClearBit(7)), (1, SetBits(2))])), [6]);
    }

    #[test]
    fn a_side_that_has_dropped_a_stable_overwrite_still_includes_it() {
        let mut cluster = cluster_after(&[SetBit(3), ClearBit(3)]);
        cluster.settle(&[0, 1, 2]);
        cluster.write(0, SetBit(3));
        let Some(Object::Collection(state)) = &cluster.replicas[0].object else {
            panic!("no bitmap")
        };
        let contents = state.contents();
        let (block, sum) =
            contents.at(0).map(|it| (it.value(), it.sum.as_deref().unwrap())).unwrap();
        assert!(sum.overwrites.is_empty());
        let Some(Object::Collection(old)) = &cluster.replicas[1].object else {
            panic!("no bitmap")
        };
        let old = old.contents().at(0).cloned().unwrap();
        assert_eq!(
            set_bits(&overwrite::merge(&[(block, Some(sum)), (old.value(), old.sum.as_deref())]).0),
            [3]
        );
    }

    #[test]
    fn many_changes_of_a_block_count_as_one_written_element() {
        let mut bitmap = Bitmap::of_string(&[1; BLOCK_BYTES], BlockWrite::Unites);
        let before = bitmap.0.written();
        (0..100).for_each(|at| bitmap.write(at, &[2], BlockWrite::Unites));
        let after = bitmap.0.written();
        assert_eq!((after.elements, after.bytes), (1, before.bytes));
    }

    #[test]
    fn a_block_lists_as_many_overwrites_as_it_has_bytes() {
        for (count, expected) in [(1_024, &[8_000, 8_001, 70_000][..]), (1_025, &[8_000, 70_000])] {
            let mut cluster = cluster_after(&[SetBit(0), SetBit(1_023), SetBit(8_000)]);
            let writes = (0..count).map(|bit| (0, ClearBit(bit)));
            for (at, write) in writes.chain([(1, SetBit(8_001)), (1, SetBit(70_000))]) {
                cluster.write(at, write);
            }
            assert_eq!(set_bits(&healed_string(cluster)), expected);
        }
    }

    proptest::proptest! {
        #[test]
        fn replicas_that_change_different_bits_of_a_block_lose_nothing(
            writes in proptest::collection::vec((0..24_u8, proptest::bool::ANY, 0..8), 1..60),
        ) {
            let (mut cluster, mut expected) = (cluster_after(&[SetBit(30)]), std::collections::BTreeSet::from([30]));
            for (bit, is_set, then) in writes {
                cluster.write(usize::from(bit % 3), if is_set { SetBit(bit.into()) } else { ClearBit(bit.into()) });
                expected.remove(&bit.into());
                expected.extend(is_set.then_some(usize::from(bit)));
                match then {
                    0 => cluster.heal(),
                    1 => cluster.settle(&[0, 1, 2]),
                    _ => {}
                }
            }
            assert_eq!(set_bits(&healed_string(cluster)), Vec::from_iter(expected));
        }
    }

    #[test]
    fn a_concurrent_revision_of_the_whole_string_never_leaves_a_part_of_it() {
        let writes = [(0, SetBit(70_000)), (1, Assign), (0, SetBit(90_000))];
        assert!(merged(&[Set], &writes).starts_with(b"100"));
        assert_eq!(merged(&[Set, SetBit(40)], &writes), b"50");
    }
}
