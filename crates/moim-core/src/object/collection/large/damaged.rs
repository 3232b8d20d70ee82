//! Merges copies of a collection that may have lost rows.
//!
//! A join cannot do that, because it treats a missing element as a removed one. Here an element stays if any copy has
//! it. A copy may also have missed a removal, so there can be more elements than the newest stub counts. The elements
//! that the fewest copies have are then dropped, but never more than that surplus.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::super::{Author, Collection, Element};
use super::RowName;
use super::assembly::allows;
use super::rows::RowCodec;
use crate::clock::{Actor, Epoch, Hlc};
use crate::object::Header;

/// How many copies have an item, of those that are recent enough to know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Support {
    /// Fewer than half.
    Minority,
    /// Exactly half.
    Half,
    /// More than half, but not all.
    Majority,
    /// All.
    All,
}

impl Support {
    /// Returns the support of an item that `present` copies have and `absent` copies lack.
    pub fn of(present: usize, absent: usize) -> Self {
        match present.cmp(&absent) {
            _ if absent == 0 => Self::All,
            std::cmp::Ordering::Less => Self::Minority,
            std::cmp::Ordering::Equal => Self::Half,
            std::cmp::Ordering::Greater => Self::Majority,
        }
    }
}

/// Counts the items of damaged copies by their support.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally([u64; 4]);

impl Tally {
    /// Counts one item.
    pub fn add(&mut self, support: Support) {
        self.0[support as usize] += 1;
    }

    /// Returns the highest support that at least `expected` items have. The items with less support were removed.
    pub fn needed(&self, expected: u64) -> Support {
        let is_enough = |it: &Support| self.0[*it as usize..].iter().sum::<u64>() >= expected;
        [Support::All, Support::Majority, Support::Half]
            .into_iter()
            .find(is_enough)
            .unwrap_or(Support::Minority)
    }
}

/// An element, with one bit for each copy that has it.
type Found = (Arc<Element>, u128);

/// The elements that are left in several copies of one collection.
#[derive(Debug, Default)]
pub struct DamagedCopies {
    /// Each copy, and whether it is known to be intact.
    copies: Vec<(Collection, bool)>,
    found: BTreeMap<RowName, Found>,
}

impl DamagedCopies {
    /// Adds a copy, which must not be a remnant. If it is a stub, [`Self::add_rows`] must follow.
    pub fn add_copy(&mut self, copy: &Collection, is_intact: bool) {
        self.copies.push((copy.clone(), is_intact));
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
        let mut codec = RowCodec::new();
        for (key, row) in rows {
            let Ok(element) = codec.decode(row) else { continue };
            let name = codec.name(&element);
            if key.ends_with(&name) {
                self.add(name, Arc::new(element));
            }
        }
    }

    fn add(&mut self, name: RowName, element: Arc<Element>) {
        self.found.entry(name).or_insert((element, 0)).1 |= 1 << (self.copies.len() - 1);
    }

    /// Returns a collection that replaces all the copies in a join, or `None` if no element is left. The result does
    /// not depend on the order of the copies.
    pub fn merge(mut self) -> Option<Collection> {
        let mut found: Vec<Found> = std::mem::take(&mut self.found).into_values().collect();
        let copies = || self.copies.iter().map(|(copy, _)| copy);
        let newest = copies().max_by_key(|copy| (copy.written(), copy.digest()))?;
        let head = copies().fold(newest.0.head.clone(), |head, copy| head.union(&copy.0.head));
        found.retain(|(element, _)| allows(&head, element));
        found.sort_by(|(a, _), (b, _)| a.storage_order(b));
        found.dedup_by(|(a, _), (b, _)| a.storage_order(b).is_eq());
        let (mut supported, mut tally, is_counted) =
            (Vec::new(), Tally::default(), newest.0.head.seen());
        for mut same_key in found.chunk_by(|(a, _), (b, _)| a.key() == b.key()) {
            while let Some(one) = same_key.split_off_first() {
                let Some(support) = self.support(one, same_key) else { continue };
                if is_counted(one.0.id) {
                    tally.add(support);
                }
                supported.push((Arc::clone(&one.0), support));
            }
        }
        let needed = tally.needed(newest.size().elements);
        supported.retain(|(element, support)| *support >= needed || !is_counted(element.id));
        let merged = Collection::normalized(
            head,
            supported.into_iter().map(|(element, _)| element).collect(),
        );
        // The stub repeats the deadline, whose row may be lost.
        let is_latest = copies().all(|copy| newest.has_seen(copy));
        let expires_ms = if is_latest { newest.expires_ms() } else { merged.expires_ms() };
        merged.can_be_large().then(|| revised(merged, expires_ms)).filter(Collection::can_be_large)
    }

    /// Returns `None` if a copy shows that the element was removed. `later` has the later elements with the same key.
    fn support(&self, (element, holders): &Found, later: &[Found]) -> Option<Support> {
        if later.iter().any(|(it, _)| it.id.actor == element.id.actor) {
            return None;
        }
        let mut absent = 0;
        for (at, (copy, is_intact)) in self.copies.iter().enumerate() {
            if holders >> at & 1 == 0 && copy.0.head.seen()(element.id) {
                let is_replaced = later.iter().any(|(_, holders)| holders >> at & 1 == 1);
                if *is_intact || is_replaced || !allows(&copy.0.head, element) {
                    return None;
                }
                absent += 1;
            }
        }
        Some(Support::of(holders.count_ones() as usize, absent))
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
