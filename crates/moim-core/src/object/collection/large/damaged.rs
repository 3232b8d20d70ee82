//! Merges copies of a collection that may have lost rows.
//!
//! A join cannot do that, because it treats a missing element as a removed one. Here an element counts as removed only if
//! a copy has seen it, lacks it, and cannot have lost it. The caller knows which rows each copy may have lost.
//!
//! The merge visits the keys of all copies in order. It reads a paged copy a page at a time, and then writes its result as
//! pages too. Any other copy fits into memory.

use std::sync::Arc;

use bytes::Bytes;

use super::super::head::Head;
use super::super::paged::{
    Allowance, FetchedRows, Miss, PagedDraft, PagedVersion, Queue, Remains, Shape, TailScan,
    work_of,
};
use super::super::pool::{is_pool, is_reserved};
use super::super::{Author, Collection, Element};
use super::assembly::allows;
use super::rows::RowCodec;
use crate::clock::{Actor, Epoch, Hlc};
use crate::object::Header;
use crate::sort::CompactSort as _;

/// The draft takes this many elements at once.
const APPENDED_MAX: usize = 32;

/// The work of one step in a damaged volume, as a number of bytes.
const READ_BYTES: u64 = 256;

/// Loading pages counts as work with this part of their memory.
const LOAD_PART: u64 = 4;

/// An element, with one bit for each copy that has it.
type Found = (Arc<Element>, u128);

/// Gets the position of an unpaged copy, the name of a row that it lacks, and the time of that row's element. Returns
/// whether the copy may have lost that row.
type MayHaveLost<'a> = &'a dyn Fn(usize, &[u8], Hlc) -> bool;

/// The reason that [`DamagedCopies::advance`] has returned.
#[derive(Debug)]
pub enum MergeProgress {
    /// The caller must supply the wanted rows of the paged copy at this position.
    NeedsRows(usize, Arc<FetchedRows>),
    /// The work of one turn is done. The caller must spill the draft if it has changed.
    Paused,
    /// The collection that replaces all copies in a join, or `None` if no element is left. It does not depend on the order
    /// of the copies.
    Done(Option<Collection>),
}

#[derive(Debug)]
struct DamagedCopy {
    state: Collection,
    /// Its next elements. An unpaged copy has all of them in the first queue.
    queues: [Queue; 3],
    /// The rows of a paged copy, and their reader.
    rows: Option<Arc<FetchedRows>>,
    tail: TailScan,
    remains: Option<Remains>,
}

impl DamagedCopy {
    /// See [`Remains::fill`].
    fn fill(&mut self, shape: Shape) -> bool {
        let Some(rows) = &self.rows else { return true };
        if self.remains.is_none() && !self.tail.advance(rows) {
            return false;
        }
        let remains =
            self.remains.get_or_insert_with(|| Remains::open(&self.state, rows, &self.tail, shape));
        remains.fill(&mut self.queues)
    }
}

/// The merge of the elements that are left in several copies of one collection.
#[derive(Debug, Default)]
pub struct DamagedCopies {
    copies: Vec<DamagedCopy>,
    /// The union of their heads.
    head: Head,
    is_sorted: bool,
    /// An element with the last key that was merged.
    last: Option<Arc<Element>>,
    /// The result so far is the draft, followed by the `kept` elements.
    draft: Option<PagedDraft>,
    kept: Vec<Arc<Element>>,
    /// The wrapping sum of the hashes of the result's elements.
    sum: u64,
    /// The work since the last pause.
    work_bytes: u64,
}

impl DamagedCopies {
    /// Adds a copy, which must not be a remnant. If it is an unpaged stub, [`Self::add_rows`] must follow.
    pub fn add_copy(&mut self, state: &Collection) {
        let rows = state.location().filter(|it| it.is_paged).map(|_| Arc::default());
        let mut queues = <[Queue; 3]>::default();
        if state.is_resident() {
            queues[0].extend(state.elements().iter().cloned());
        }
        self.head = self.head.union(&state.0.head);
        self.copies.push(DamagedCopy {
            state: state.clone(),
            queues,
            rows,
            tail: TailScan::default(),
            remains: None,
        });
    }

    /// Adds rows of the last copy. Each key must end with the name of its row. A row that does not match the hash in
    /// its name is ignored.
    pub fn add_rows(&mut self, rows: impl IntoIterator<Item = (Bytes, Bytes)>) {
        let (Some(copy), mut codec) = (self.copies.last_mut(), RowCodec::new()) else { return };
        for (key, row) in rows {
            let element = codec.decode(row).ok().filter(|it| key.ends_with(&codec.name(it)));
            copy.queues[0].extend(element.map(Arc::new));
        }
    }

    /// Lets the result grow in this empty volume instead of in memory.
    pub fn write_to(&mut self, empty: PagedVersion) {
        self.draft = Some(PagedDraft::new(empty));
    }

    /// Returns the result so far, if it grows in a volume.
    pub fn draft(&mut self) -> Option<&mut PagedDraft> {
        self.draft.as_mut()
    }

    fn shape(&self) -> Shape {
        self.draft.as_ref().map_or(Shape::DEFAULT, |it| it.base().shape())
    }

    /// Continues the merge, after all copies were added. A miss concerns a page of the draft, and the call may be repeated.
    pub fn advance(&mut self, may_have_lost: MayHaveLost<'_>) -> Result<MergeProgress, Miss> {
        if !std::mem::replace(&mut self.is_sorted, true) {
            for copy in &mut self.copies {
                copy.queues[0].make_contiguous().compact_sort_by(|a, b| a.storage_order(b));
            }
        }
        loop {
            let mut allowance = Allowance::deferring(u64::MAX);
            let step = allowance.attempt(|| self.step(may_have_lost));
            self.work_bytes += allowance.loaded_bytes / LOAD_PART;
            match step {
                Ok(None) => {}
                Ok(Some(progress)) => return Ok(progress),
                Err(miss) => {
                    let needs = |(at, copy): (usize, &DamagedCopy)| {
                        let rows = copy.rows.clone().filter(|it| it.wanted().is_some())?;
                        Some(MergeProgress::NeedsRows(at, rows))
                    };
                    return self.copies.iter().enumerate().find_map(needs).ok_or(miss);
                }
            }
        }
    }

    fn step(&mut self, may_have_lost: MayHaveLost<'_>) -> Option<MergeProgress> {
        let shape = self.shape();
        let pauses = self.draft.is_some() && self.work_bytes >= shape.turn_bytes;
        if pauses || self.kept.len() >= APPENDED_MAX {
            self.append();
        }
        if pauses {
            self.work_bytes = 0;
            return Some(MergeProgress::Paused);
        }
        if !self.copies.iter_mut().all(|copy| copy.fill(shape)) {
            self.work_bytes += READ_BYTES;
            return None;
        }
        let fronts = self.copies.iter().flat_map(|it| &it.queues).filter_map(Queue::front);
        let Some(next) = fronts.min_by_key(|it| it.key()).cloned() else {
            return Some(MergeProgress::Done(self.finish()));
        };
        let found = self.take(&next);
        // A peer's pages may be out of order (INV-9).
        if self.last.as_ref().is_none_or(|last| last.key() < next.key()) {
            self.last = Some(next);
            for (at, one) in found.iter().enumerate() {
                if !self.is_removed(one, &found[at + 1..], may_have_lost) {
                    self.sum = self.sum.wrapping_add(RowCodec::new().hash(&one.0));
                    self.kept.push(Arc::clone(&one.0));
                }
            }
        }
        None
    }

    fn append(&mut self) {
        if let Some(draft) = self.draft.as_mut().filter(|_| !self.kept.is_empty()) {
            draft.append(&self.kept);
            self.kept.clear();
        }
    }

    /// Takes all elements with the key of `next` from the copies, and returns them in order.
    fn take(&mut self, next: &Element) -> Vec<Found> {
        let mut found = Vec::<Found>::new();
        for (at, copy) in self.copies.iter_mut().enumerate() {
            for queue in &mut copy.queues {
                while let Some(element) = queue.pop_front_if(|it| it.key() == next.key()) {
                    self.work_bytes += work_of(&element);
                    if copy.remains.as_ref().is_some_and(|it| it.has_removed(&element)) {
                        continue;
                    }
                    let Some((known, holders)) = found.iter_mut().find(|it| it.0.id == element.id)
                    else {
                        found.push((element, 1 << at));
                        continue;
                    };
                    *holders |= 1 << at;
                    if *known != element
                        && RowCodec::new().name(&element) < RowCodec::new().name(known)
                    {
                        *known = element;
                    }
                }
            }
        }
        found.retain(|(element, _)| allows(&self.head, element));
        found.compact_sort_by_key(|(element, _)| element.id);
        found
    }

    /// Whether a copy shows that the element was removed. `later` has the later elements with the same key.
    fn is_removed(
        &self,
        (element, holders): &Found,
        later: &[Found],
        may_have_lost: MayHaveLost<'_>,
    ) -> bool {
        let mut lacking =
            self.copies.iter().enumerate().filter(|(at, copy)| {
                holders >> at & 1 == 0 && copy.state.0.head.seen()(element.id)
            });
        later.iter().any(|(it, _)| it.id.actor == element.id.actor && !is_pool(it.id.actor))
            || lacking.any(|(at, copy)| {
                later.iter().any(|(_, holders)| holders >> at & 1 == 1)
                    || !allows(&copy.state.0.head, element)
                    || !match &copy.remains {
                        Some(remains) => remains.may_have_lost(element),
                        None => may_have_lost(at, &RowCodec::new().name(element), element.id.time),
                    }
            })
    }

    fn finish(&mut self) -> Option<Collection> {
        self.append();
        let mut head = self.head.clone();
        head.writers.retain(|writer| Some(writer.rank()) > self.head.mark);
        let copies = || self.copies.iter().map(|it| &it.state);
        let newest = copies().max_by_key(|copy| (copy.written(), copy.digest()))?;
        let merged = match &self.draft {
            Some(draft) => draft.finish(head, None)?,
            None => Collection::normalized(head, std::mem::take(&mut self.kept)),
        };
        // The stub repeats the deadline, whose row may be lost.
        let is_latest = copies().all(|copy| newest.has_seen(copy));
        let expires_ms = if is_latest { newest.expires_ms() } else { merged.expires_ms() };
        let result = merged.can_be_large().then(|| revised(merged, self.sum, expires_ms))?;
        result.update_indexes();
        Some(result).filter(Collection::can_be_large)
    }
}

impl Collection {
    /// Returns a time up to which this state has seen every element of a `later` state.
    pub fn has_seen_until(&self, later: &Self) -> Hlc {
        let head = &self.0.head;
        let unseen = later.0.head.writers.iter().filter_map(|writer| {
            let before_first = Hlc::from_u64(writer.first.as_u64().saturating_sub(1));
            let own = head.writer(writer.actor).filter(|it| !is_pool(it.actor));
            let seen = own.map_or(before_first, |it| it.newest).max(head.complete());
            (seen < writer.newest).then_some(seen)
        });
        unseen.fold(later.written(), Hlc::min)
    }
}

/// Adds a write whose actor is a hash of the elements, so that equal heads still mean equal elements.
fn revised(merged: Collection, sum: u64, expires_ms: u64) -> Collection {
    let run = (merged.written().as_u64() ^ expires_ms).wrapping_add(sum);
    let last = merged.0.rank.own.dot.actor;
    let serial = if is_reserved(last) { 0 } else { last.epoch.serial };
    let author = Author {
        time: merged.written().next(),
        wall_ms: 0,
        complete: Hlc::ZERO,
        floor: merged.base(),
        independent: false,
        kept: None,
        fresh: Actor { epoch: Epoch { run, serial }, ..last },
        writers_max: None,
    };
    let mut contents = merged.contents();
    if contents.expires_ms() != expires_ms {
        contents.set_expires_ms(expires_ms);
    }
    Collection::revise(Some(&Header::Collection(merged)), &contents, &author)
}
