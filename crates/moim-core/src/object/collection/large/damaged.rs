//! Merges copies of a collection that may have lost rows.
//!
//! A join cannot do that, because it treats a missing element as a removed one. Here an element counts as removed only if
//! a copy has seen it, lacks it, and cannot have lost it. The caller knows which rows each copy may have lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::super::paged::{Gap, VolumeRows};
use super::super::{Author, Collection, Element};
use super::RowName;
use super::assembly::allows;
use super::rows::RowCodec;
use crate::clock::{Actor, Epoch, Hlc};
use crate::object::Header;

/// An element, with one bit for each copy that has it.
type Found = (Arc<Element>, u128);

/// The elements that are left in several copies of one collection.
#[derive(Debug, Default)]
pub struct DamagedCopies {
    copies: Vec<Collection>,
    found: BTreeMap<RowName, Found>,
    /// The rows of the last copy, if it is paged.
    pages: Option<VolumeRows>,
    /// The keys that each paged copy may have lost. The checksums of its pages show them exactly.
    gaps: BTreeMap<usize, Vec<Gap>>,
}

impl DamagedCopies {
    /// Adds a copy, which must not be a remnant. If it is a stub, [`Self::add_rows`] must follow.
    pub fn add_copy(&mut self, copy: &Collection) {
        self.read_pages();
        self.pages = copy.location().filter(|it| it.is_paged).map(|_| VolumeRows::default());
        self.copies.push(copy.clone());
        if copy.has_elements() {
            let mut codec = RowCodec::new();
            for element in copy.elements().iter() {
                self.add(codec.name(element), Arc::clone(element));
            }
        }
    }

    /// Adds rows of the last copy. Each key must end with the name of its row. A row that does not match the hash in
    /// its name is ignored.
    pub fn add_rows(&mut self, rows: impl IntoIterator<Item = (Bytes, Bytes)>) {
        if let Some(pages) = &mut self.pages {
            return pages.add(rows);
        }
        let mut codec = RowCodec::new();
        for (key, row) in rows {
            let Ok(element) = codec.decode(row) else { continue };
            let name = codec.name(&element);
            if key.ends_with(&name) {
                self.add(name, Arc::new(element));
            }
        }
    }

    fn read_pages(&mut self) {
        let Some((pages, stub)) = self.pages.take().zip(self.copies.last()) else { return };
        let mut codec = RowCodec::new();
        let (elements, gaps) = pages.remaining_elements(stub);
        self.gaps.insert(self.copies.len() - 1, gaps);
        for element in elements {
            self.add(codec.name(&element), element);
        }
    }

    fn add(&mut self, name: RowName, element: Arc<Element>) {
        self.found.entry(name).or_insert((element, 0)).1 |= 1 << (self.copies.len() - 1);
    }

    /// Returns a collection that replaces all the copies in a join, or `None` if no element is left. The result does
    /// not depend on the order of the copies.
    ///
    /// `may_have_lost` gets the position of a copy, the name of a row that it lacks, and the time of that row's element.
    pub fn merge(
        mut self,
        may_have_lost: impl Fn(usize, &[u8], Hlc) -> bool,
    ) -> Option<Collection> {
        self.read_pages();
        let mut found: Vec<Found> = std::mem::take(&mut self.found).into_values().collect();
        let copies = || self.copies.iter();
        let newest = copies().max_by_key(|copy| (copy.written(), copy.digest()))?;
        let head = copies().fold(newest.0.head.clone(), |head, copy| head.union(&copy.0.head));
        found.retain(|(element, _)| allows(&head, element));
        found.sort_by(|(a, _), (b, _)| a.storage_order(b));
        found.dedup_by(|(a, _), (b, _)| a.storage_order(b).is_eq());
        let mut kept = Vec::new();
        for mut same_key in found.chunk_by(|(a, _), (b, _)| a.key() == b.key()) {
            while let Some(one) = same_key.split_off_first() {
                if !self.is_removed(one, same_key, &may_have_lost) {
                    kept.push(Arc::clone(&one.0));
                }
            }
        }
        let merged = Collection::normalized(head, kept);
        // The stub repeats the deadline, whose row may be lost.
        let is_latest = copies().all(|copy| newest.has_seen(copy));
        let expires_ms = if is_latest { newest.expires_ms() } else { merged.expires_ms() };
        merged.can_be_large().then(|| revised(merged, expires_ms)).filter(Collection::can_be_large)
    }

    /// Whether a copy shows that the element was removed. `later` has the later elements with the same key.
    fn is_removed(
        &self,
        (element, holders): &Found,
        later: &[Found],
        may_have_lost: impl Fn(usize, &[u8], Hlc) -> bool,
    ) -> bool {
        let mut lacking = self
            .copies
            .iter()
            .enumerate()
            .filter(|(at, copy)| holders >> at & 1 == 0 && copy.0.head.seen()(element.id));
        later.iter().any(|(it, _)| it.id.actor == element.id.actor)
            || lacking.any(|(at, copy)| {
                later.iter().any(|(_, holders)| holders >> at & 1 == 1)
                    || !allows(&copy.0.head, element)
                    || !match self.gaps.get(&at) {
                        Some(gaps) => gaps.iter().any(|gap| gap.contains(element)),
                        None => may_have_lost(at, &RowCodec::new().name(element), element.id.time),
                    }
            })
    }
}

impl Collection {
    /// Returns a time up to which this state has seen every element of a `later` state.
    pub fn has_seen_until(&self, later: &Self) -> Hlc {
        let head = &self.0.head;
        let unseen = later.0.head.writers.iter().filter_map(|writer| {
            let before_first = Hlc::from_u64(writer.first.as_u64().saturating_sub(1));
            let seen =
                head.writer(writer.actor).map_or(before_first, |it| it.newest).max(head.complete());
            (seen < writer.newest).then_some(seen)
        });
        unseen.fold(later.written(), Hlc::min)
    }
}

/// Adds a write whose actor is a hash of the elements, so that equal heads still mean equal elements.
fn revised(merged: Collection, expires_ms: u64) -> Collection {
    let mut codec = RowCodec::new();
    let start = merged.written().as_u64() ^ expires_ms;
    let run = merged.elements().iter().fold(start, |sum, it| sum.wrapping_add(codec.hash(it)));
    let last = merged.0.rank.own.dot.actor;
    let author = Author {
        time: merged.written().next(),
        wall_ms: 0,
        complete: Hlc::ZERO,
        floor: merged.base(),
        independent: false,
        kept: None,
        fresh: Actor { epoch: Epoch { run, ..last.epoch }, ..last },
    };
    let mut contents = merged.contents();
    if contents.expires_ms() != expires_ms {
        contents.set_expires_ms(expires_ms);
    }
    Collection::revise(Some(&Header::Collection(merged)), &contents, &author)
}
