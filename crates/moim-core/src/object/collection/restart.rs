//! A write to an expired collection, which starts the key again.
//!
//! The other side of a split may have moved the deadline in time, so the write must not remove the expired elements yet.
//! It adds a [`Body::Restart`] instead. Readers hide the earlier elements if the last deadline before the restart had
//! passed. A refresh replaces that deadline, so after a join with it the restart hides nothing.
//!
//! Joins treat a restart like any other element. A later write removes it with the hidden elements once it is stable.

use std::sync::Arc;

use super::contents::{Elements, find};
use super::element::{Body, Element, Key};
use crate::clock::Hlc;

/// The largest collection whose expired elements a restart keeps, in bytes. Every write carries them for a while.
pub(super) const KEPT_BYTES_MAX: u64 = 64 << 10;

/// The effect of a collection's restarts.
#[derive(Clone, Debug, Default)]
pub(super) struct Restarts {
    /// The elements that were written up to this time have expired.
    expired_until: Option<Hlc>,
    /// The time of the latest restart that has an effect.
    pub(super) latest: Option<Hlc>,
    /// The ranks of the restarts that have no effect.
    pub(super) void: Vec<usize>,
}

impl Restarts {
    pub(super) fn of(elements: &Elements) -> Self {
        let mut restarts = Self::default();
        let start = find(elements, Key::Restart).0;
        for (rank, element) in (start..).zip(elements.range(start..elements.len())) {
            let Body::Restart { seen, expired_ms } = element.body else { break };
            let time = element.id.time;
            let until = match last_deadline(elements, time) {
                Some((set, at_ms)) if (1..=time.millis()).contains(&at_ms) => {
                    just_before(at_ms).max(set)
                }
                // Another node has restarted the key from the same deadline, and has set a new one.
                _ if Some(just_before(expired_ms.min(time.millis()))) <= restarts.expired_until => {
                    seen
                }
                _ => {
                    restarts.void.push(rank);
                    continue;
                }
            };
            restarts.expired_until = restarts.expired_until.max(Some(until.max(seen)));
            restarts.latest = Some(time);
        }
        restarts
    }

    /// Returns the ranks of the elements that it hides.
    pub(super) fn hidden(&self, elements: &Elements) -> Vec<usize> {
        let mut ranks = Vec::new();
        let note = |rank, element: &Arc<Element>| ranks.extend(self.hides(element).then_some(rank));
        elements.search(0..elements.len(), |it| Some(it.oldest) > self.expired_until, note);
        ranks
    }

    /// Whether the element belongs to an expired life of the key.
    pub(super) fn hides(&self, element: &Element) -> bool {
        Some(element.id.time) <= self.expired_until
    }
}

/// Returns the elements that no restart hides.
pub(super) fn unexpired(elements: &Elements) -> Elements {
    let restarts = Restarts::of(elements);
    let mut current = elements.clone();
    if restarts.latest.is_some() {
        current.remove_ranks(&restarts.hidden(elements), |_| {});
    }
    current
}

/// Returns the last deadline that was set before `time`: when it was set, and its value in Unix milliseconds.
fn last_deadline(elements: &Elements, time: Hlc) -> Option<(Hlc, u64)> {
    let candidates = elements.range(find(elements, Key::Counter).0..elements.len());
    candidates.rev().filter(|it| it.id.time < time).find_map(|it| match it.body {
        Body::Deadline { expires_ms, .. } | Body::Counter { expires_ms, .. } => {
            Some((it.id.time, expires_ms))
        }
        _ => None,
    })
}

pub(super) fn just_before(at_ms: u64) -> Hlc {
    Hlc::from_u64(Hlc::from_millis(at_ms).as_u64().saturating_sub(1))
}
