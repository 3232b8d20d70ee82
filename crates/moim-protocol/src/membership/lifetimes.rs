//! The bounds on how long the stored values of a namespace can live.
//!
//! `max_ttl_ms` caps only the writes that follow it. Older values keep their deadlines, and a node
//! that has not heard of a change applies the former limit. So the setting alone does not say when
//! a tombstone has outlived every value that it replaces. The cluster record
//! has a [`Lifetime`] for that purpose.
//!
//! Invariant: a lifetime holds for every value that was written under this version of the record or
//! an earlier one. The record keeps it true as follows.
//!
//! - A generation that begins with a limit has that limit as its lifetime.
//! - A higher limit raises the lifetime in the same version. Removing the limit makes it endless.
//! - A first or lower limit changes nothing. It becomes the lifetime once all members have reported
//!   that no value outlives it (`ring_change/lifetimes`).
//!
//! A lifetime belongs to a generation, so `SWAPDB` moves it with the keys.

use std::collections::BTreeMap;

use moim_core::NamespaceId;
use moim_core::clock::Hlc;

use super::ClusterRecord;
use crate::namespace::{Namespace, Namespaces};

/// Every value of a generation expires within `longest_ms` of its timestamp, or by `older_until_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// The highest limit under which a value may have been written, in milliseconds.
    pub longest_ms: u64,
    /// When the values from before that limit have expired, in Unix milliseconds.
    pub older_until_ms: u64,
    /// Tombstones up to this Unix millisecond may have been forgotten under a lower limit.
    pub forgotten_until_ms: u64,
}

impl Lifetime {
    /// The lifetime of a generation that has always had this limit.
    pub fn of_limit(longest_ms: u64) -> Self {
        Self { longest_ms, older_until_ms: 0, forgotten_until_ms: 0 }
    }

    /// Returns the Unix millisecond up to which a replica may have forgotten tombstones by now.
    pub fn forgotten_ms(self, wall_ms: u64) -> u64 {
        let forgotten_until_ms = self.forgotten_until_ms.min(wall_ms.saturating_sub(1));
        wall_ms.saturating_sub(self.longest_ms).max(forgotten_until_ms)
    }

    /// Whether all values stamped up to `written` have expired at this Unix millisecond.
    pub fn is_over(self, written: Hlc, wall_ms: u64) -> bool {
        written.millis().saturating_add(self.longest_ms).max(self.older_until_ms) <= wall_ms
    }
}

/// A member's periodic report, while any namespace has `max_ttl_ms`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LifetimeReport {
    /// The version of the sender's record.
    pub version: u64,
    /// At this Unix millisecond, the sender had accepted no next version in a vote. It is 0 if the
    /// sender has accepted one, or has no vote.
    pub unchanged_ms: u64,
    /// The time up to which all of the sender's partitions are stable.
    pub stable: Hlc,
    /// The generations whose limit is not their lifetime yet, if the sender stores no value that
    /// outlives that limit.
    pub findings: BTreeMap<NamespaceId, LifetimeFinding>,
}

/// A member has found no value of a generation that outlives its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LifetimeFinding {
    /// The member has applied the limit, and has found no such value, since this time.
    pub since: Hlc,
    /// The latest deadline that it has found since then, in Unix milliseconds.
    pub until_ms: u64,
}

impl Namespace {
    /// The limit that can bound tombstones. A consistent namespace has no tombstones.
    pub fn tombstone_limit_ms(&self) -> Option<u64> {
        if self.is_consistent() { None } else { self.max_ttl_ms }
    }
}

impl ClusterRecord {
    /// Brings the lifetimes in line with the limits of `all`, which are this record's namespaces.
    /// `is_new` says whether a generation begins with this record.
    pub fn follow_limits(&mut self, all: &Namespaces, is_new: impl Fn(NamespaceId) -> bool) {
        let lifetime = |policy: &Namespace| {
            let id = policy.id();
            if is_new(id) {
                return Some((id, Lifetime::of_limit(policy.tombstone_limit_ms()?)));
            }
            let known = *self.lifetimes.get(&id)?;
            let longest_ms = known.longest_ms.max(policy.max_ttl_ms.unwrap_or(u64::MAX));
            Some((id, Lifetime { longest_ms, ..known }))
        };
        self.lifetimes = all.generations().filter_map(lifetime).collect();
    }

    /// Records the time at which the lifetimes that exceed those of `before` were raised.
    pub fn date_raised_lifetimes(&mut self, before: &Self, wall_ms: u64) {
        for (id, lifetime) in &mut self.lifetimes {
            if before.lifetimes.get(id).is_some_and(|it| it.longest_ms < lifetime.longest_ms) {
                lifetime.forgotten_until_ms = lifetime.forgotten_until_ms.max(wall_ms);
            }
        }
    }

    /// Returns a generation's limit if some values may still outlive it.
    pub fn unconfirmed_limit_ms(&self, policy: &Namespace) -> Option<u64> {
        let limit_ms = policy.tombstone_limit_ms()?;
        let known = self.lifetimes.get(&policy.id());
        known.is_none_or(|it| it.longest_ms > limit_ms).then_some(limit_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifetime_is_over_when_new_and_older_values_have_expired() {
        let written = Hlc::from_millis(100);
        let new = Lifetime::of_limit(1_000);
        assert!(!new.is_over(written, 1_099) && new.is_over(written, 1_100));
        let lowered = Lifetime { older_until_ms: 5_000, ..new };
        assert!(!lowered.is_over(written, 4_999) && lowered.is_over(written, 5_000));
    }
}
