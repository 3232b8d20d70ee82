//! Facts about a subtree. A branch on disk stores them for each child, so many questions need not read that child.

use std::ops::Range;
use std::sync::Arc;

use bytes::BufMut;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::element::Key;
use super::{Element, Node, Tree, is_same_key};
use crate::clock::{Actor, Hlc};
use crate::codec::{DecodeError, Put, Reader};

/// The bit of [`Summary::types`] for elements that are also in an index. The lower bits are the kinds.
const INDEXED: u8 = 1 << 7;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The number of distinct keys.
    pub(crate) keys: usize,
    pub(crate) bytes: u64,
    /// The wrapping sum of the elements' hashes. It does not depend on the shape of the tree.
    pub(crate) sum: u64,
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

/// Hashes an element's write and key, which together identify it.
fn element_hash(element: &Element, writer: u64) -> u64 {
    let tag = match element.key() {
        Key::Receipt(kind, _) => 8 + kind as u64,
        Key::Restart => 6,
        _ => element.kind().map_or(7, |kind| kind as u64),
    };
    let seed = hash_words([writer, element.id.time.as_u64(), tag]);
    let Some(place) = element.place() else { return xxh3_64_with_seed(element.name(), seed) };
    let levels = std::iter::once(&place.first).chain(&place.rest);
    levels.fold(seed, |hash, it| hash_words([hash, it.number.cast_unsigned(), it.tiebreak]))
}

impl Summary {
    fn of(element: &Element) -> Self {
        let writer = writer_hash(element.id.actor);
        let indexed = if element.is_indexed() || element.is_scanned() { INDEXED } else { 0 };
        Self {
            keys: 1,
            bytes: element.bytes(),
            sum: element_hash(element, writer),
            oldest: element.id.time,
            newest: element.id.time,
            writer,
            ordinal: element.ordinal(),
            types: indexed | element.kind().map_or(0, |kind| 1 << kind as u8),
        }
    }

    fn of_items(items: &[Arc<Element>]) -> Self {
        let all = items.iter().map(|it| Self::of(it)).fold(Self::default(), Self::and);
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

    fn and(self, other: Self) -> Self {
        if self.keys == 0 {
            return other;
        }
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes.saturating_add(other.bytes),
            sum: self.sum.wrapping_add(other.sum),
            oldest: self.oldest.min(other.oldest),
            newest: self.newest.max(other.newest),
            writer: if self.writer == other.writer { self.writer } else { 0 },
            ordinal: self.ordinal.max(other.ordinal),
            types: self.types | other.types,
        }
    }

    /// Whether an element is also in an index.
    pub(crate) fn has_indexed(&self) -> bool {
        self.types & INDEXED != 0
    }

    /// Whether the elements can be removed without reading them.
    pub(crate) fn is_cheap_to_remove(&self) -> bool {
        self.writer != 0 && !self.has_indexed()
    }

    /// Whether concurrent writes have left elements of several kinds.
    pub(crate) fn has_several_kinds(&self) -> bool {
        (self.types & !INDEXED).count_ones() > 1
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_varint(self.keys as u64);
        out.put_varint(self.bytes);
        out.put_slice(
            [self.sum, self.oldest.as_u64(), self.writer].map(u64::to_be_bytes).as_flattened(),
        );
        out.put_varint(self.newest.as_u64() - self.oldest.as_u64());
        out.put_varint(self.ordinal);
        out.push(self.types);
    }

    pub(super) fn take(reader: &mut Reader, len: usize) -> Result<Self, DecodeError> {
        let (keys, bytes) =
            (reader.count("keys of a page", len)?, reader.varint("bytes of a page")?);
        let (sum, oldest) = (reader.u64("sum of a page")?, reader.u64("first time of a page")?);
        Ok(Self {
            keys,
            bytes,
            sum,
            oldest: Hlc::from_u64(oldest),
            writer: reader.u64("writer of a page")?,
            newest: Hlc::from_u64(oldest.saturating_add(reader.varint("last time of a page")?)),
            ordinal: reader.varint("ordinal of a page")?,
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
        self.cell.summary.get_or_init(|| Summary::of_node(self.node()))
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
        self.walk(&ranks, 0, &is_skipped, &mut |part| {
            if let Part::Items(start, items) = part {
                (start..).zip(items).for_each(|(rank, item)| visit(rank, item));
            }
        });
    }

    /// Counts the elements of a range by their [`writer_hash`]. `add` may get one writer several times.
    pub(crate) fn count_writers(&self, ranks: Range<usize>, mut add: impl FnMut(u64, usize)) {
        self.walk(&ranks, 0, &|it| it.writer != 0, &mut |part| match part {
            Part::Subtree(tree) => add(tree.summary().writer, tree.len),
            Part::Items(_, items) => {
                for run in items.chunk_by(|a, b| a.id.actor == b.id.actor) {
                    add(writer_hash(run[0].id.actor), run.len());
                }
            }
        });
    }

    /// Divides a range into parts. `start` is the rank of this subtree's first element.
    fn walk<'tree>(
        &'tree self,
        ranks: &Range<usize>,
        mut start: usize,
        stays_whole: &dyn Fn(&Summary) -> bool,
        visit: &mut dyn FnMut(Part<'tree>),
    ) {
        let own = ranks.start.saturating_sub(start)..ranks.end.saturating_sub(start).min(self.len);
        if own.is_empty() {
            return;
        }
        if own.len() == self.len && stays_whole(self.summary()) {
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
