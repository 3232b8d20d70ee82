//! A *tail* has the small writes since the last version of a volume, one row for each.
//!
//! The nodes that those writes have changed stay in memory. The next version turns them into pages and deletes the tail, so
//! many writes share the cost of a page. Until then the root has another digest than the stub, so no reader can
//! overlook a tail.
//!
//! A row names the removed elements, and not their ranks. So a salvage can use it although pages or other rows are lost.
//!
//! The pages of a tail are written within one turn, up to 2,048 of them.

use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::super::large::{ROW_FORMAT, RowCodec, SequenceEncoder};
use super::super::tree::Tree;
use super::super::{Collection, Element};
use super::version::{checked, with_checksum};
use super::{
    Allowance, Garbage, Name, PageWrites, Paged, PagedVersion, Position, Rule, Trees, work_of,
};
use crate::clock::Hlc;
use crate::codec::{DecodeError, Put};

/// The most rows of a tail.
pub(super) const ROWS_MAX: u16 = 256;
/// The most elements that one row removes and adds.
pub(super) const ROW_ELEMENTS_MAX: usize = 512;
/// The limit on the memory of the elements that a tail removes and adds. A small collection may have twice its own memory.
const BYTES_MAX: u64 = 512 << 10;
/// A larger element goes to its page at once, because storing it twice would cost more than that page.
const ELEMENT_BYTES_MAX: u64 = 2 << 10;

/// The state that a version keeps about its tail.
#[derive(Clone, Debug)]
pub(super) struct Tail {
    /// The time of its last write. Each write and its elements are later than the pages and the earlier writes.
    written: Hlc,
    /// The memory of the elements that it removes and adds.
    bytes: u64,
    replaced: Replaced,
}

/// The pages that the changed nodes of a tail replace.
#[derive(Clone, Debug)]
enum Replaced {
    /// They follow from these trees of pages, whose very cells the tail has changed. The pager still counts their memory.
    Within(Arc<Trees>),
    /// Their rows, for each tree.
    Listed([Vec<Garbage>; 3]),
}

/// One write of a tail.
#[derive(Debug)]
pub(super) struct TailRow {
    /// The digest and the time of the state after the write.
    pub(super) digest: u128,
    pub(super) written: Hlc,
    /// The disk has these elements without their values.
    pub(super) removed: Vec<Arc<Element>>,
    pub(super) added: Vec<Arc<Element>>,
}

impl TailRow {
    /// Returns the write that turns the `old` elements into those of `state`, unless it is too large. This reads no page.
    fn between(old: &Tree, state: &Collection) -> Option<Self> {
        let new = state.elements();
        let compare = || {
            let changes = old.changes_to(&new);
            let count = changes.removed.iter().map(Range::len).sum::<usize>() + changes.added.len();
            (count <= ROW_ELEMENTS_MAX).then(|| Self {
                digest: state.digest(),
                written: state.written(),
                removed: old.ranked(&changes.removed).map(|(_, it)| Arc::clone(it)).collect(),
                added: changes.added.into_iter().cloned().collect(),
            })
        };
        (old.len().abs_diff(new.len()) <= ROW_ELEMENTS_MAX).then_some(())?;
        Allowance::blocking(0).attempt(compare).ok()?
    }

    fn bytes(&self) -> u64 {
        self.removed.iter().chain(&self.added).map(|it| work_of(it)).sum()
    }

    fn encode(&self) -> Bytes {
        let (mut out, mut codec) = (Vec::with_capacity(256), SequenceEncoder::new());
        out.push(ROW_FORMAT);
        out.put_u128(self.digest);
        out.put_u64(self.written.as_u64());
        out.put_varint(self.removed.len() as u64);
        for element in &self.removed {
            codec.put_next(&mut out, &Element { id: element.id, ..element.separator() });
        }
        for element in &self.added {
            codec.put_next(&mut out, element);
        }
        with_checksum(out)
    }

    pub(super) fn decode(row: &Bytes) -> Result<Self, DecodeError> {
        let (mut reader, mut codec) = (checked(row)?, RowCodec::new());
        let digest = reader.u128("digest in a tail")?;
        let written = Hlc::from_u64(reader.u64("time in a tail")?);
        let (mut removed, mut added) = (Vec::new(), Vec::new());
        for _ in 0..reader.varint("removals in a tail")? {
            removed.push(Arc::new(codec.take_next(&mut reader)?));
        }
        while reader.remaining() > 0 {
            added.push(Arc::new(codec.take_next(&mut reader)?));
        }
        Ok(Self { digest, written, removed, added })
    }

    /// Returns the elements after this write, unless it was made from other elements. This must run in an attempt.
    pub(super) fn apply(&self, old: &Tree) -> Option<Tree> {
        let find = |tree: &Tree, element: &Element| {
            let rank = tree.partition_point(|it| it.storage_order(element).is_lt());
            (rank, tree.get(rank).is_some_and(|it| it.storage_order(element).is_eq()))
        };
        let mut elements = old.clone();
        for element in &self.removed {
            let (rank, true) = find(&elements, element) else { return None };
            elements.remove(rank);
        }
        for element in &self.added {
            let (rank, false) = find(&elements, element) else { return None };
            elements.insert(rank, Arc::clone(element));
        }
        Some(elements)
    }
}

fn changed_nodes(trees: &Trees) -> u32 {
    trees.all().into_iter().map(Tree::changed_nodes).sum()
}

impl PagedVersion {
    /// Returns about the number of pages that its tail has changed.
    pub fn unwritten_pages(&self) -> u32 {
        changed_nodes(&self.trees)
    }

    /// Returns the time that the next write of its tail must exceed.
    pub(super) fn written(&self) -> Hlc {
        self.tail.as_ref().map_or_else(|| self.trees.elements.summary().newest, |it| it.written)
    }

    /// Whether it has a tail, and keeps the pages in memory that the tail has replaced.
    pub(super) fn holds_replaced_pages(&self) -> bool {
        self.tail.as_ref().is_some_and(|it| matches!(it.replaced, Replaced::Within(_)))
    }

    /// Returns the memory of its tail that the pager does not count.
    pub(super) fn tail_bytes(&self) -> u64 {
        let Some(tail) = &self.tail else { return 0 };
        let nodes = if self.holds_replaced_pages() { 0 } else { changed_nodes(&self.trees) };
        tail.bytes + u64::from(nodes) * self.shape().page_bytes
    }

    /// Lists the rows of the pages that `new` no longer uses, for each tree. It must have been made from this version.
    pub(super) fn replaced_by(&self, new: &Trees) -> [Vec<Garbage>; 3] {
        let (old, mut lists) = match self.tail.as_ref().map(|it| &it.replaced) {
            Some(Replaced::Listed(lists)) => (&self.trees, lists.clone()),
            Some(Replaced::Within(pages)) => (pages, <[Vec<Garbage>; 3]>::default()),
            None => (&self.trees, <[Vec<Garbage>; 3]>::default()),
        };
        for ((old, new), rows) in old.all().into_iter().zip(new.all()).zip(&mut lists) {
            old.list_replaced(new, rows);
        }
        lists
    }

    /// Returns the same version in a form whose trees may get new cells.
    pub(super) fn detached(&self) -> Self {
        let mut version = self.clone();
        if let Some(tail) = &mut version.tail
            && self.holds_replaced_pages()
            && Rule::TailListsReplacedPages.holds()
        {
            Arc::make_mut(tail).replaced = Replaced::Listed(self.replaced_by(&self.trees));
        }
        version
    }

    /// Returns the version with one more write in its tail, which results in these trees.
    pub(super) fn extended(&self, row: &TailRow, trees: Arc<Trees>, collected: u64) -> Self {
        let (bytes, replaced) = match &self.tail {
            Some(tail) => (tail.bytes, tail.replaced.clone()),
            None => (0, Replaced::Within(Arc::clone(&self.trees))),
        };
        debug_assert!(matches!(replaced, Replaced::Within(_)), "a detached tail cannot grow");
        let tail_rows = self.position().tail_rows + 1;
        let position = Position { collected, tail_rows, ..self.position() };
        Self {
            trees,
            pin: self.volume.pin(position),
            digest: Some(row.digest),
            tail: Some(Arc::new(Tail {
                written: row.written,
                bytes: bytes + row.bytes(),
                replaced,
            })),
            stored_tail: position.tail(),
            ..self.clone()
        }
    }
}

impl Collection {
    /// Like [`Self::write_pages`], but only adds a row to the tail. Returns `None` if the write does not fit into the tail.
    pub fn write_tail(&self, collected: u64, writes: &mut PageWrites) -> Option<Self> {
        let (paged, base) = self.paged().zip(self.writable_base())?;
        let has_room = base.digest.is_some_and(|stored| stored != self.digest())
            && !base.is_renamed
            && (base.tail.is_none() || base.holds_replaced_pages())
            && base.position().tail_rows < ROWS_MAX
            && changed_nodes(paged.trees()) <= u32::from(base.shape().tail_pages);
        has_room.then_some(())?;
        let (row, after) = (TailRow::between(&base.trees.elements, self)?, base.written());
        let fits = row.written > after
            && row.added.iter().all(|it| it.id.time > after && it.bytes() <= ELEMENT_BYTES_MAX)
            && base.tail_bytes() + row.bytes() <= BYTES_MAX.min(2 * self.size().memory_bytes());
        fits.then_some(())?;
        writes.push((base.volume.key(Name::Tail(base.position().tail().end)), Some(row.encode())));
        Some(self.with_paged(Paged::of(base.extended(&row, Arc::clone(paged.trees()), collected))))
    }
}
