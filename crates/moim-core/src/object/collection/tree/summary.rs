//! Facts about a subtree. A branch on disk stores them for each child, so many questions need not read that child.

use std::ops::Range;
use std::sync::Arc;

use bytes::BufMut;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::element::{Key, Kind, WriteId};
use super::{Element, Node, Tree, is_same_key};
use crate::clock::{Actor, Hlc};
use crate::codec::{DecodeError, Put, Reader};

/// The bit of [`Summary::types`] for elements that are also in an index. The lower bits are the kinds.
const INDEXED: u8 = 1 << 7;

/// The times, the writer and the ordinal may still include elements that edits have removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The number of distinct keys.
    pub(crate) keys: usize,
    pub(crate) bytes: u64,
    /// The wrapping sum of the elements' hashes. It does not depend on the shape of the tree.
    pub(crate) sum: u64,
    /// The same sum for their keys alone. An element's hash is the product of a hash of its key and one of its write, so this
    /// gives the sum after a rename.
    key_sum: u64,
    /// The number of set bits in the blocks of a bitmap, or of incremented members in a sorted set.
    ones: u64,
    /// The times of the first and the last write.
    pub(crate) oldest: Hlc,
    pub(crate) newest: Hlc,
    /// The [`writer_hash`] of all elements, or 0 if they have several writers.
    pub(crate) writer: u64,
    /// The highest ordinal of a field.
    pub(crate) ordinal: u64,
    types: u8,
}

/// Identifies a writer. The result is never 0, and is part of the disk format.
pub(crate) fn writer_hash(Actor { node, epoch }: Actor) -> u64 {
    hash_words([node.0, epoch.run, epoch.serial.into()]).max(1)
}

fn hash_words(words: [u64; 3]) -> u64 {
    crate::fingerprint(words.map(u64::to_be_bytes).as_flattened())
}

/// The result is odd, so that a product with it keeps different keys apart.
fn write_hash(writer: u64, time: Hlc) -> u64 {
    hash_words([writer, time.as_u64(), 0]) | 1
}

fn key_tag(element: &Element) -> u64 {
    match element.key() {
        Key::Receipt(kind, _) => 16 + kind as u64,
        Key::Restart => 14,
        _ => element.kind().map_or(15, |kind| kind as u64),
    }
}

/// `seed` is the hash of the element's [`key_tag`].
#[inline]
fn key_hash(element: &Element, seed: u64) -> u64 {
    let Some(place) = element.place() else { return xxh3_64_with_seed(element.name(), seed) };
    let levels = std::iter::once(&place.first).chain(&place.rest);
    levels.fold(seed, |hash, it| hash_words([hash, it.number.cast_unsigned(), it.tiebreak]))
}

impl Summary {
    #[inline]
    fn of(element: &Element, key_sum: u64, writer: u64, write: u64) -> Self {
        let indexed = if element.is_indexed() || element.is_scanned() { INDEXED } else { 0 };
        Self {
            keys: 1,
            bytes: element.bytes(),
            sum: key_sum.wrapping_mul(write),
            key_sum,
            ones: element.ones()
                + u64::from(element.kind() == Some(Kind::SortedSet) && element.is_incremented()),
            oldest: element.id.time,
            newest: element.id.time,
            writer,
            ordinal: element.ordinal(),
            types: indexed | element.kind().map_or(0, |kind| 1 << kind as u8),
        }
    }

    fn of_items(items: &[Arc<Element>]) -> Self {
        let mut all = Self::default();
        // Neighbours usually share their type and writer, and often their write.
        for run in items.chunk_by(|a, b| a.id.actor == b.id.actor && key_tag(a) == key_tag(b)) {
            let seed = hash_words([key_tag(&run[0]), 0, 0]);
            let writer = writer_hash(run[0].id.actor);
            for of_write in run.chunk_by(|a, b| a.id.time == b.id.time) {
                let write = write_hash(writer, of_write[0].id.time);
                let summaries =
                    of_write.iter().map(|it| Self::of(it, key_hash(it, seed), writer, write));
                all = summaries.fold(all, Self::and);
            }
        }
        Self { keys: items.chunk_by(is_same_key).count(), ..all }
    }

    pub(crate) fn of_node(node: &Node) -> Self {
        match node {
            Node::Leaf(items) => Self::of_items(items),
            Node::Branch(children) => {
                children.iter().map(|it| *it.summary()).fold(Self::default(), Self::and)
            }
        }
    }

    #[inline]
    fn and(self, other: Self) -> Self {
        if self.keys == 0 {
            return other;
        }
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes.saturating_add(other.bytes),
            sum: self.sum.wrapping_add(other.sum),
            key_sum: self.key_sum.wrapping_add(other.key_sum),
            ones: self.ones.saturating_add(other.ones),
            oldest: self.oldest.min(other.oldest),
            newest: self.newest.max(other.newest),
            writer: if self.writer == other.writer { self.writer } else { 0 },
            ordinal: self.ordinal.max(other.ordinal),
            types: self.types | other.types,
        }
    }

    /// Returns the summary after an edit, or `None` if the subtree has other kinds than the element.
    pub(super) fn edited(self, element: &Arc<Element>, is_removal: bool) -> Option<Self> {
        let own = Self::of_items(std::slice::from_ref(element));
        if own.types != self.types {
            return None;
        }
        if !is_removal {
            return Some(self.and(own));
        }
        Some(Self {
            keys: self.keys.checked_sub(1).filter(|keys| *keys > 0)?,
            bytes: self.bytes.checked_sub(own.bytes)?,
            sum: self.sum.wrapping_sub(own.sum),
            key_sum: self.key_sum.wrapping_sub(own.key_sum),
            ones: self.ones.checked_sub(own.ones)?,
            ..self
        })
    }

    /// Whether it equals `exact`, apart from limits that removed elements have left wider.
    pub(crate) fn covers(&self, exact: &Self) -> bool {
        let Self { oldest, newest, writer, ordinal, .. } = *self;
        *self == Self { oldest, newest, writer, ordinal, ..*exact }
            && oldest <= exact.oldest
            && newest >= exact.newest
            && (writer == 0 || writer == exact.writer)
            && ordinal >= exact.ordinal
    }

    /// Returns the summary that results if all elements get this write.
    pub(super) fn with_write(self, write: Option<WriteId>) -> Self {
        let Some(WriteId { time, actor }) = write else { return self };
        let writer = writer_hash(actor);
        let sum = self.key_sum.wrapping_mul(write_hash(writer, time));
        Self { sum, oldest: time, newest: time, writer, ..self }
    }

    /// Whether an element is also in an index.
    pub(crate) fn has_indexed(&self) -> bool {
        self.types & INDEXED != 0
    }

    /// Whether a member of a sorted set may have increments.
    pub(crate) fn has_incremented(&self) -> bool {
        self.ones > 0 && self.has_kind(Kind::SortedSet)
    }

    /// Whether an element is a field or a member.
    pub(crate) fn has_scanned(&self) -> bool {
        [Kind::Hash, Kind::Set, Kind::SortedSet].into_iter().any(|kind| self.has_kind(kind))
    }

    pub(crate) fn has_kind(&self, kind: Kind) -> bool {
        self.types >> kind as u8 & 1 == 1
    }

    /// Whether the elements can be removed without reading them.
    pub(crate) fn is_cheap_to_remove(&self) -> bool {
        self.writer != 0 && !self.has_indexed()
    }

    /// Whether concurrent writes have left elements of several kinds.
    pub(crate) fn has_several_kinds(&self) -> bool {
        (self.types & !INDEXED).count_ones() > 1
    }

    /// The fields that change most often come first, which makes patches smaller.
    pub(super) fn put(&self, out: &mut Vec<u8>, len: usize) {
        let span = self.newest.as_u64() - self.oldest.as_u64();
        for number in [(len - self.keys) as u64, self.bytes, self.ones, self.ordinal, span] {
            out.put_varint(number);
        }
        for word in [self.sum, self.key_sum, self.oldest.as_u64(), self.writer] {
            out.put_u64(word);
        }
        out.push(self.types);
    }

    pub(super) fn take(reader: &mut Reader, len: usize) -> Result<Self, DecodeError> {
        let keys = len - reader.count("repeated keys of a page", len - 1)?;
        let (bytes, ones) = (reader.varint("bytes of a page")?, reader.varint("bits of a page")?);
        let ordinal = reader.varint("ordinal of a page")?;
        let span = reader.varint("last time of a page")?;
        let (sum, key_sum) = (reader.u64("sum of a page")?, reader.u64("key sum of a page")?);
        let oldest = reader.u64("first time of a page")?;
        Ok(Self {
            keys,
            bytes,
            sum,
            key_sum,
            ones,
            oldest: Hlc::from_u64(oldest),
            newest: Hlc::from_u64(oldest.saturating_add(span)),
            writer: reader.u64("writer of a page")?,
            ordinal,
            types: reader.u8("types of a page")?,
        })
    }
}

/// A part of a range of ranks.
enum Part<'tree> {
    Subtree(&'tree Tree),
    /// Elements of one leaf, with the rank of the first.
    Items(usize, &'tree [Arc<Element>]),
}

impl Tree {
    /// Returns the summary. It is computed once for each changed node. The pages of an index do not store one.
    pub(crate) fn summary(&self) -> &Summary {
        self.cell.summary.get_or_init(|| {
            if let Some(batch) = self.batch() {
                return batch.base.summary().and(*batch.added.summary());
            }
            let node = self.node();
            if !self.is_branch() && self.cell.needs_prefetch() {
                node.prefetch_items();
            }
            Summary::of_node(node)
        })
    }

    /// Returns the summary of a range, in O(log n).
    pub(crate) fn summary_of(&self, ranks: Range<usize>) -> Summary {
        let mut all = Summary::default();
        self.walk(&ranks, 0, &|_| true, &mut |part| {
            all = all.and(match part {
                Part::Subtree(tree) => *tree.summary(),
                Part::Items(_, items) => Summary::of_items(items),
            });
        });
        all
    }

    /// Visits the elements of a range with their ranks, except those in subtrees for which `is_skipped` holds.
    pub(crate) fn search<'tree>(
        &'tree self,
        ranks: Range<usize>,
        is_skipped: impl Fn(&Summary) -> bool,
        mut visit: impl FnMut(usize, &'tree Arc<Element>),
    ) {
        self.walk(&ranks, 0, &|it| is_skipped(it.summary()), &mut |part| {
            if let Part::Items(start, items) = part {
                (start..).zip(items).for_each(|(rank, item)| visit(rank, item));
            }
        });
    }

    /// Counts the elements of a range by their [`writer_hash`]. `add` may get one writer several times.
    pub(crate) fn count_writers(&self, ranks: Range<usize>, mut add: impl FnMut(u64, usize)) {
        self.walk(&ranks, 0, &|it| it.summary().writer != 0, &mut |part| match part {
            Part::Subtree(tree) => add(tree.summary().writer, tree.len),
            Part::Items(_, items) => {
                for run in items.chunk_by(|a, b| a.id.actor == b.id.actor) {
                    add(writer_hash(run[0].id.actor), run.len());
                }
            }
        });
    }

    /// Counts the set bits in a range of blocks. Only pages use their summaries, because the summary of a resolved subtree
    /// includes its concurrent blocks.
    pub(crate) fn count_ones(&self, ranks: Range<usize>) -> u64 {
        let mut ones = 0;
        self.walk(&ranks, 0, &Self::is_page, &mut |part| {
            ones += match part {
                Part::Subtree(tree) => tree.summary().ones,
                Part::Items(_, items) => items.iter().map(|it| it.ones()).sum(),
            };
        });
        ones
    }

    /// Returns one element for each key that has several.
    pub(crate) fn concurrent_keys(&self) -> Vec<&Arc<Element>> {
        let mut found = Vec::new();
        self.walk(&(0..self.len), 0, &|it| it.summary().keys == it.len, &mut |part| {
            if let Part::Items(_, items) = part {
                found.extend(items.chunk_by(is_same_key).filter_map(|same| same.get(1)));
            }
        });
        found
    }

    /// Divides a range into parts. `start` is the rank of this subtree's first element.
    fn walk<'tree>(
        &'tree self,
        ranks: &Range<usize>,
        mut start: usize,
        stays_whole: &dyn Fn(&Self) -> bool,
        visit: &mut dyn FnMut(Part<'tree>),
    ) {
        let own = ranks.start.saturating_sub(start)..ranks.end.saturating_sub(start).min(self.len);
        if own.is_empty() {
            return;
        }
        if own.len() == self.len && stays_whole(self) {
            return visit(Part::Subtree(self));
        }
        match self.node() {
            Node::Leaf(items) => visit(Part::Items(start + own.start, &items[own])),
            Node::Branch(children) => {
                for child in children {
                    if start < ranks.end && start + child.len > ranks.start {
                        child.walk(ranks, start, stays_whole, visit);
                    }
                    start += child.len;
                }
            }
        }
    }
}
