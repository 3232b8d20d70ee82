//! Receipts: hidden elements that record which increments a removal has taken.
//!
//! An increment replaces its element with one that includes all earlier increments. If it is concurrent with a removal,
//! the new element survives the join, and would bring the removed count back. So the removal leaves a [`Body::Receipt`],
//! and readers count only the increments that no receipt covers.
//!
//! A receipt's [`Sum`] covers three kinds of writes to its field, score or counter:
//!
//! - all writes up to `folded`;
//! - the writes of the receipt's own node from `origin` until the receipt, so that repeated removals need no more space;
//! - the listed shares, up to their listed totals. A write that set the value is listed as an empty share.
//!
//! A receipt also hides a refreshed field or counter if it covers the whole value. The value may
//! have been overwritten before the removal. So the receipt of a field lists the newest write that
//! it has seen of each recent node, as an empty share that starts at time zero.
//!
//! Joins treat a receipt like any other element. A later write removes it once it is stable.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::contents::{Elements, find, ranks_with};
use super::counter::Merge;
use super::element::{Body, Element, Float, Key, Kind};
use super::head::{Head, Writer};
use super::pool::is_reserved;
use super::restart::Restarts;
use super::sum::{self, MISSING, Moment, Share, Sum, origin_of};
use crate::clock::Hlc;

/// The most bytes of receipts in one collection. Beyond this, the oldest are dropped before they are stable.
pub(super) const BYTES_MAX: u64 = 32 << 10;

/// The same limit for a write to an empty key. An empty collection is stored whole, so more receipts would make a key that
/// is often emptied change its form with every write.
pub(super) const REFILLED_BYTES_MAX: u64 = 12 << 10;

/// A field that was never incremented gets a receipt only if the hash has fewer recent receipts.
pub(super) const UNCOUNTED_MAX: usize = 64;

/// The same limit for a text in a hash without field deadlines. Few such hashes ever get one, and
/// every write of a small hash carries its receipts.
pub(super) const UNDATED_MAX: usize = 4;

/// The most shares that a receipt lists. It keeps the latest.
const SHARES_MAX: usize = 64;

/// Two totals of the same floats may differ by this fraction, because they were added in another order.
const ROUNDING: f64 = 1e-12;

/// Returns the ranks of all receipts.
pub(super) fn ranks(elements: &Elements) -> Range<usize> {
    find(elements, Key::Receipt(Kind::Hash, &[])).0..find(elements, Key::Restart).0
}

/// The receipts of one field, score or counter.
pub(super) struct Receipts<'a>(Vec<(Hlc, &'a Sum)>);

impl<'a> Receipts<'a> {
    /// Finds the receipts for the key of `element`.
    pub(super) fn of(element: &Element, elements: &'a Elements, restarts: &Restarts) -> Self {
        let ranks = element
            .kind()
            .map_or(0..0, |kind| ranks_with(elements, Key::Receipt(kind, element.name())));
        let receipts = elements.range(ranks).filter(|it| !restarts.hides(it));
        Self(receipts.filter_map(|it| Some((it.id.time, it.sum.as_deref()?))).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the part of a share that was removed.
    fn taken(&self, share: &Share) -> Option<Share> {
        let taken = self.0.iter().filter_map(|&(time, sum)| {
            let is_own =
                share.first.1 == sum.origin.1 && (sum.origin.0..time).contains(&share.newest);
            if is_own || share.newest <= sum.folded {
                return Some(share);
            }
            sum.shares.iter().find(|listed| listed.first == share.first)
        });
        taken.max_by_key(|taken| taken.newest).copied()
    }

    /// Whether the value that was set at `origin` was removed.
    pub(super) fn cover(&self, origin: Moment) -> bool {
        origin != MISSING && self.taken(&Share::new(origin)).is_some()
    }

    /// Whether the sum belongs to a refresh of a value that was removed with all its increments.
    pub(super) fn hide(&self, sum: &Sum) -> bool {
        let (time, node) = sum.origin;
        let has_seen_origin = |it: &Share| it.first == (Hlc::ZERO, node) && it.newest >= time;
        let is_origin_removed = || {
            if sum.origin == MISSING {
                return !sum.shares.is_empty();
            }
            self.cover(sum.origin)
                || self.0.iter().flat_map(|(_, it)| &it.shares).any(has_seen_origin)
        };
        let is_taken =
            |share: &Share| self.taken(share).is_some_and(|it| it.newest >= share.newest);
        sum.changed.is_some() && is_origin_removed() && sum.shares.iter().all(is_taken)
    }

    fn affect(&self, sum: &Sum) -> bool {
        self.cover(sum.origin)
            || sum.folded != Hlc::ZERO
            || sum.shares.iter().any(|share| self.taken(share).is_some())
    }

    /// Like [`sum::resolve`], but without the removed increments.
    fn resolve(&self, concurrent: &[Arc<Element>]) -> Arc<Element> {
        let whole = sum::resolve(concurrent);
        if self.is_empty() || whole.merge() != Merge::Sum {
            return whole;
        }
        let numbers = || concurrent.iter().filter(|it| it.merge() == Merge::Sum);
        let is_set = |it: &&Arc<Element>| origin_of(it) != MISSING && !self.cover(origin_of(it));
        let set: Vec<_> = numbers().filter(is_set).cloned().collect();
        if !set.is_empty() {
            return sum::resolve(&set);
        }
        let sums = || numbers().filter_map(|it| it.sum.as_deref());
        let latest = numbers().rfind(|it| it.is_incremented());
        let Some(latest) = latest.filter(|_| sums().any(|sum| self.affect(sum))) else {
            return whole;
        };
        let mut shares = latest_shares(sums().flat_map(|sum| sum.shares.iter().copied()));
        let mut total = Share::new(MISSING);
        shares.retain(|share| match self.taken(share) {
            Some(taken) if taken.newest >= share.newest => false,
            taken => {
                let (integer, float) = taken.map_or((0, 0.0), |it| (it.integer, it.float.0));
                total.add(share.integer.wrapping_sub(integer), share.float.0 - float);
                true
            }
        });
        let sum = Some(Box::new(Sum { shares, ..Sum::new(MISSING) }));
        Arc::new(Element { id: latest.id, body: with_total(latest.body.clone(), &total), sum })
    }
}

/// Sets the number of an element. A float that already has this total keeps the digits that its command returned.
fn with_total(mut body: Body, total: &Share) -> Body {
    let is_close =
        |old: f64, new: f64| total.float.0 != 0.0 && (old - new).abs() <= ROUNDING * new.abs();
    match &mut body {
        Body::Scored { score, .. } if !is_close(score.0, total.float.0) => {
            *score = Float(total.float.0);
        }
        Body::Field { value, .. } | Body::Counter { value, .. } => {
            let text = sum::add_to_text(b"0", total).unwrap_or(Bytes::from_static(b"0"));
            if !sum::number(value)
                .zip(sum::number(&text))
                .is_some_and(|(old, new)| is_close(old, new))
            {
                *value = text;
            }
        }
        _ => {}
    }
    body
}

/// Returns the latest state of each share, sorted as in a sum. Of two equally late states, the first stays.
fn latest_shares(shares: impl Iterator<Item = Share>) -> Vec<Share> {
    let mut latest = BTreeMap::new();
    for share in shares {
        let known = latest.entry(share.first).or_insert(share);
        if known.newest < share.newest {
            *known = share;
        }
    }
    latest.into_values().collect()
}

/// Returns the shares that tell how far `writer` has seen the recent writes of the other writers.
pub(super) fn seen_writes(head: &Head, writer: &Writer) -> Vec<Share> {
    let others =
        head.writers.iter().filter(|it| it.actor != writer.actor && !is_reserved(it.actor));
    let recent = others.filter(|it| it.newest > writer.complete);
    recent.map(|it| Share { newest: it.newest, ..Share::new((Hlc::ZERO, it.actor.node)) }).collect()
}

/// Returns the sum of a receipt by `writer`, for the `removed` elements and the writer's `earlier` receipt.
pub(super) fn covering(
    removed: &[Arc<Element>],
    earlier: &[Arc<Element>],
    seen: Vec<Share>,
    writer: &Writer,
) -> Sum {
    let sums = || removed.iter().chain(earlier).filter_map(|it| it.sum.as_deref());
    let folded = sums().map(|sum| sum.folded).fold(writer.complete, Hlc::max);
    let origins = removed.iter().map(|it| origin_of(it)).filter(|origin| origin.0 > folded);
    let mut shares = latest_shares(
        sums()
            .flat_map(|sum| sum.shares.iter().copied())
            .chain(origins.map(Share::new))
            .chain(seen),
    );
    shares.retain(|share| share.first.1 != writer.actor.node || share.first.0 < writer.first);
    shares.sort_by_key(|share| Reverse(share.newest));
    shares.truncate(SHARES_MAX);
    shares.sort_by_key(|share| share.first);
    Sum { folded, shares, ..Sum::new((writer.first, writer.actor.node)) }
}

/// Returns the ranks of the receipts that are stable or beyond `bytes_max`. The receipts of one key are dropped
/// together, and only if readers do not need them for the stored elements. The refreshes that they
/// hide are dropped with them.
pub(super) fn obsolete(
    elements: &Elements,
    restarts: &Restarts,
    stable: Hlc,
    bytes_max: u64,
) -> Vec<usize> {
    let all = ranks(elements);
    let receipts: Vec<_> = all.clone().zip(elements.range(all)).collect();
    let newest = |group: &[(usize, &Arc<Element>)]| group.last().map(|(_, it)| it.id.time);
    let mut groups: Vec<_> = receipts.chunk_by(|a, b| a.1.key() == b.1.key()).collect();
    groups.sort_by_key(|group| Reverse(newest(group)));
    let (mut bytes, mut obsolete) = (0, Vec::new());
    for group in groups {
        bytes += group.iter().map(|(_, it)| it.bytes()).sum::<u64>();
        if (bytes > bytes_max || newest(group) <= Some(stable))
            && corrected(group[0].1, elements, restarts).is_none()
        {
            obsolete.extend(group.iter().map(|&(rank, _)| rank));
            obsolete.extend(removed_refreshes(group[0].1, elements, restarts));
        }
    }
    obsolete.sort_unstable();
    obsolete
}

fn all(elements: &Elements) -> impl Iterator<Item = &Arc<Element>> {
    let has_any = elements.bound().is_some_and(|last| last.kind().is_none());
    elements.range(if has_any { ranks(elements) } else { 0..0 })
}

/// Returns the key of the elements that a receipt is about.
fn subject(receipt: &Element) -> Key<'_> {
    match receipt.key() {
        Key::Receipt(Kind::Hash, name) => Key::Field(name),
        Key::Receipt(Kind::SortedSet, name) => Key::Scored(name),
        _ => Key::Counter,
    }
}

fn is_removed_refresh(element: &Element, elements: &Elements, restarts: &Restarts) -> bool {
    let refreshed = element.sum.as_deref().filter(|sum| sum.changed.is_some());
    refreshed.is_some_and(|sum| Receipts::of(element, elements, restarts).hide(sum))
}

/// Returns the ranks of the refreshed elements that the receipts with this one's key hide.
fn removed_refreshes(receipt: &Element, elements: &Elements, restarts: &Restarts) -> Vec<usize> {
    let ranks = match subject(receipt) {
        Key::Scored(_) => 0..0,
        key => ranks_with(elements, key),
    };
    let is_removed = |it: &Arc<Element>| is_removed_refresh(it, elements, restarts);
    ranks.filter(|&rank| elements.get(rank).is_some_and(is_removed)).collect()
}

/// Drops the refreshed fields and counters that a concurrent write has removed.
pub(super) fn without_removed_refreshes(mut unexpired: Elements) -> Elements {
    let hidden_by = |it: &Arc<Element>| removed_refreshes(it, &unexpired, &Restarts::default());
    let mut ranks: Vec<_> = all(&unexpired).flat_map(hidden_by).collect();
    if !ranks.is_empty() {
        ranks.sort_unstable();
        ranks.dedup();
        unexpired.remove_ranks(&ranks, |_| {});
    }
    unexpired
}

/// Returns the elements that readers see in place of `current` ones whose increments were removed.
pub(super) fn corrections(current: &Elements) -> impl Iterator<Item = Arc<Element>> {
    all(current).filter_map(|receipt| corrected(receipt, current, &Restarts::default()))
}

/// Returns the element that readers see for a receipt's key, if the receipts change it.
fn corrected(receipt: &Element, elements: &Elements, restarts: &Restarts) -> Option<Arc<Element>> {
    let is_hidden = |it: &Element| restarts.hides(it) || is_removed_refresh(it, elements, restarts);
    let stored = elements.range(ranks_with(elements, subject(receipt)));
    let stored: Vec<_> = stored.filter(|it| !is_hidden(it)).cloned().collect();
    let element = Receipts::of(stored.first()?, elements, restarts).resolve(&stored);
    (element != sum::resolve(&stored)).then_some(element)
}
