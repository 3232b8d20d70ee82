//! The increments of a field, score or counter, kept so that concurrent increments add up.
//!
//! An element stores the value that its command computed, so without concurrent writes every result is exactly that of
//! Redis. Its [`Sum`] records how much each node has contributed to that value. A reader that finds concurrent elements
//! takes one of them and adds the contributions that only the others include.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::counter::Merge;
use super::element::{Body, Element, Float, WriteId};
use super::overwrite::{self, Overwrite};
use super::union;
use crate::NodeId;
use crate::clock::Hlc;
pub(super) use crate::object::version::Moment;

/// The amount of an increment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Amount {
    /// Concurrent integers add up exactly.
    Integer(i64),
    /// Concurrent floats add up with the rounding errors of 64-bit floats.
    Float(f64),
}

/// The origin of a value that started at zero because it was missing.
pub(super) const MISSING: Moment = (Hlc::ZERO, NodeId(0));

pub(super) fn moment(id: WriteId) -> Moment {
    (id.time, id.actor.node)
}

/// The total of an unbroken series of increments by one node. A node that may have lost a write starts a new share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    /// The first increment. It identifies the share.
    pub(super) first: Moment,
    /// The time of the latest increment.
    pub(super) newest: Hlc,
    /// The total of the integer increments. It wraps around, because only differences are used.
    pub(super) integer: i64,
    /// The total of the other increments. It is finite.
    pub(super) float: Float,
}

impl Share {
    pub(super) fn new(first: Moment) -> Self {
        Self { first, newest: first.0, integer: 0, float: Float(0.0) }
    }

    pub(super) fn add(&mut self, integer: i64, float: f64) {
        self.integer = self.integer.wrapping_add(integer);
        self.float = Float((self.float.0 + float).clamp(f64::MIN, f64::MAX));
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sum {
    /// The write that last set the value. Of concurrent elements, only those with the latest origin count.
    pub(super) origin: Moment,
    /// The value includes every increment or overwrite up to this time, even if it is no longer listed.
    pub(super) folded: Hlc,
    /// Sorted by their first increment.
    pub(super) shares: Vec<Share>,
    /// The recent overwrites of a block. Other elements have none.
    pub(super) overwrites: Vec<Overwrite>,
    /// If a refresh has written the element, the last change of its value.
    pub(super) changed: Option<Moment>,
}

impl Sum {
    /// The encoded size of a sum with one share.
    pub(super) const TYPICAL_BYTES: u64 = 48;

    pub(super) fn new(origin: Moment) -> Self {
        Self {
            origin,
            folded: Hlc::ZERO,
            shares: Vec::new(),
            overwrites: Vec::new(),
            changed: None,
        }
    }

    /// Returns the bytes that it adds to its element.
    pub(super) fn bytes(&self) -> u64 {
        Self::TYPICAL_BYTES + overwrite::BYTES * self.overwrites.len() as u64
    }

    /// Returns the sum of the element that results from adding `amount` to `old`. Returns `None` for an infinite amount,
    /// which sets the value.
    pub(super) fn after(old: Option<&Element>, amount: Amount) -> Option<Box<Self>> {
        let (integer, float) = match amount {
            Amount::Integer(integer) => (integer, 0.0),
            Amount::Float(float) if float.is_finite() => (0, float),
            Amount::Float(_) => return None,
        };
        let mut sum = old.and_then(|old| old.sum.clone()).unwrap_or_else(|| {
            let origin = old.map_or(MISSING, origin_of);
            Box::new(Self::new(origin))
        });
        sum.add_pending(integer, float);
        Some(sum)
    }

    /// Adds an increment that is not written yet.
    pub(super) fn add_pending(&mut self, integer: i64, float: f64) {
        let pending = moment(WriteId::pending());
        let mut share = self.take_pending().unwrap_or_else(|| Share::new(pending));
        share.add(integer, float);
        self.shares.push(share);
        self.changed = None;
    }

    /// Returns the sum of an element that replaces `old` and keeps its value. It keeps the origin, so that a concurrent
    /// write of the value wins against it, and concurrent increments add to it.
    pub(super) fn unchanged(old: &Element) -> Option<Box<Self>> {
        let first = || Self::new(origin_of(old));
        old.sum.clone().or_else(|| (old.id != WriteId::pending()).then(|| Box::new(first())))
    }

    pub(super) fn take_pending(&mut self) -> Option<Share> {
        self.shares.pop_if(|share| share.first == moment(WriteId::pending()))
    }

    /// Credits the pending increments to the write `id`. Its node has lost no write since `kept_since`, and has seen all
    /// writes up to `complete`.
    pub(super) fn assign(&mut self, id: WriteId, kept_since: Hlc, complete: Hlc) {
        if self.origin == moment(WriteId::pending()) {
            self.origin = moment(id);
        }
        self.credit(moment(id), id.time, kept_since);
        self.fold(complete);
    }

    /// Adds the pending increments, made at `time`, to the latest share that the node of `first` has started since
    /// `kept_since`. If there is none, a share starts at `first`.
    pub(super) fn credit(&mut self, first: Moment, time: Hlc, kept_since: Hlc) {
        let Some(pending) = self.take_pending() else { return };
        let is_open = |share: &Share| share.first.1 == first.1 && share.first.0 >= kept_since;
        let at = self.shares.iter().rposition(is_open).unwrap_or_else(|| {
            let at = self.shares.partition_point(|share| share.first < first);
            self.shares.insert(at, Share::new(first));
            at
        });
        self.shares[at].newest = time;
        self.shares[at].add(pending.integer, pending.float.0);
    }

    /// Drops the shares that can no longer change: their node has started a later share, and this write has seen
    /// everything up to that start.
    fn fold(&mut self, complete: Hlc) {
        if self.shares.len() < 2 {
            return;
        }
        let starts =
            self.shares.iter().map(|share| share.first).filter(|&(time, _)| time <= complete);
        let latest_start: BTreeMap<NodeId, Hlc> = starts.map(|(time, node)| (node, time)).collect();
        let folded = &mut self.folded;
        self.shares.retain(|share| {
            let is_closed =
                latest_start.get(&share.first.1).is_some_and(|&start| share.newest < start);
            if is_closed {
                *folded = share.newest.max(*folded);
            }
            !is_closed
        });
    }

    /// Takes over the increments that only `other` includes, and adds them to `gain`.
    fn absorb(&mut self, other: &Self, gain: &mut Share) {
        for theirs in &other.shares {
            match self.shares.binary_search_by_key(&theirs.first, |share| share.first) {
                Ok(at) if self.shares[at].newest < theirs.newest => {
                    let ours = std::mem::replace(&mut self.shares[at], *theirs);
                    gain.add(
                        theirs.integer.wrapping_sub(ours.integer),
                        theirs.float.0 - ours.float.0,
                    );
                }
                Err(at) if self.folded < theirs.newest => {
                    self.shares.insert(at, *theirs);
                    gain.add(theirs.integer, theirs.float.0);
                }
                Ok(_) | Err(_) => {}
            }
        }
    }
}

pub(super) fn origin_of(element: &Element) -> Moment {
    element.sum.as_ref().map_or_else(|| moment(element.id), |sum| sum.origin)
}

/// Returns the element that readers see in place of concurrent elements with the same key.
pub(super) fn resolve(concurrent: &[Arc<Element>]) -> Arc<Element> {
    let order = |element: &&Arc<Element>| {
        (
            origin_of(element),
            element.sum.as_ref().map(|sum| sum.folded),
            element.ranked_id(),
            element.id,
        )
    };
    let winner = concurrent.iter().max_by_key(order).expect("a key has at least one element");
    let Some(mut sum) = winner.sum.clone().filter(|_| concurrent.len() > 1) else {
        return Arc::clone(winner);
    };
    let mut gain = Share::new(MISSING);
    let is_related =
        |it: &&Arc<Element>| origin_of(it) == origin_of(winner) && it.merge() == winner.merge();
    let related = concurrent.iter().filter(is_related);
    for other in related.clone().filter_map(|element| element.sum.as_deref()) {
        sum.absorb(other, &mut gain);
    }
    if sum.changed.is_some() {
        sum.changed = related.clone().map(|element| element.changed()).max();
    }
    let values = related.clone().map(|element| element.value());
    let mut body = winner.body.clone();
    match &mut body {
        Body::Block { value, .. } => {
            (*value, sum.overwrites) = overwrite::merge(
                &related.map(|it| (it.value(), it.sum.as_deref())).collect::<Vec<_>>(),
            );
        }
        Body::Counter { value, merge: Merge::Bitmap, .. } => {
            *value = union::of_bitmaps(values);
        }
        Body::Counter { value, merge: Merge::Sketch, .. } => {
            *value = union::of_sketches(values).unwrap_or_else(|| value.clone());
        }
        Body::Field { value, .. } | Body::Counter { value, .. } => {
            *value = add_to_text(value, &gain).unwrap_or_else(|| value.clone());
        }
        Body::Scored { score, .. } if gain.float.0 != 0.0 => score.0 += gain.float.0,
        Body::Scored { .. }
        | Body::Member { .. }
        | Body::Item { .. }
        | Body::Record { .. }
        | Body::Receipt { .. }
        | Body::Restart { .. }
        | Body::Deadline { .. } => {}
    }
    Arc::new(Element { id: winner.id, body, sum: Some(sum) })
}

/// Parses a finite decimal number.
pub(super) fn number(text: &[u8]) -> Option<f64> {
    /// Longer strings are not examined, so that large values cost nothing.
    const BYTES_MAX: usize = 64;
    let text = std::str::from_utf8(Some(text).filter(|text| text.len() <= BYTES_MAX)?).ok()?;
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Adds to a decimal number. Returns `None` if the text stays as it is.
#[expect(clippy::cast_precision_loss, reason = "a sum that involves a float is rounded")]
pub(super) fn add_to_text(text: &[u8], gain: &Share) -> Option<Bytes> {
    let text = std::str::from_utf8(text).ok()?;
    if gain.float.0 == 0.0 {
        if gain.integer == 0 {
            return None;
        }
        if let Ok(integer) = text.parse::<i128>() {
            return Some(integer.saturating_add(gain.integer.into()).to_string().into());
        }
    }
    let sum = text.parse::<f64>().ok()? + gain.integer as f64 + gain.float.0;
    // Rounding to 15 digits hides the error of binary fractions, so that 0.1 and 0.2 make 0.3.
    let rounded = if sum.fract() == 0.0 { sum } else { format!("{sum:.14e}").parse().ok()? };
    rounded.is_finite().then(|| rounded.to_string().into())
}
