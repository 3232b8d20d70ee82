//! Decides whether a plain request must wait for a step's read latches, and describes the copies
//! that steps compare.

use moim_core::clock::Hlc;
use moim_core::object::{Header, Object};
use moim_protocol::limits::tombstone;
use moim_protocol::message::fence::CheckedRead;
use moim_protocol::rule::FenceRule;
use moim_protocol::scope::GroupId;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::{Passage, Target};

use super::{NodeState, Timer, field_deadline_ms, key_deadline_ms};
use crate::fence_tasks::{FenceTask, OwnCopy};
use crate::read_latches::{Hold, Reason};

/// A write that no client waits for may wait this many milliseconds to share a sync with the next vote.
const DELAY_MS: u64 = 5;

impl NodeState {
    /// How latches affect a write of a key.
    #[inline]
    pub fn write_hold(&self, target: &Target, passage: Passage) -> Hold {
        self.hold(target, passage, || true)
    }

    /// How latches affect a read of a key whose copy is `held`. A step's latch keeps the copy as
    /// the step has read it, so the read may return it. But a read must not report an expiry that
    /// the step has not seen.
    #[inline]
    pub fn read_hold(&self, target: &Target, held: Option<&Header>, passage: Passage) -> Hold {
        let has_expired = || held.is_some_and(|it| expires_between(it, 0, self.now.wall_ms));
        self.hold(target, passage, || has_expired() && self.keeps(FenceRule::ExpiredWaits))
    }

    #[inline]
    fn hold(&self, target: &Target, passage: Passage, waits_for_steps: impl Fn() -> bool) -> Hold {
        if !self.read_latches.may_have(target) || matches!(passage, Passage::Step(_)) {
            return Hold::None;
        }
        self.read_latches.hold(target, |reason, is_overdue| match reason {
            Reason::Repair(_) if passage == Passage::Repair => Hold::None,
            _ if is_overdue => Hold::Overdue,
            Reason::Step(_) if !waits_for_steps() => Hold::None,
            _ => Hold::Waits,
        })
    }

    /// Ends the latches of a group whose reasons match, and continues the requests that have
    /// waited.
    pub fn end_latches(&mut self, group: GroupId, ends: impl Fn(Reason) -> bool) {
        if self.read_latches.remove(group, ends) && self.read_latches.waiting > 0 {
            self.queue_fence(FenceTask::Unlatched);
        }
    }

    /// Records whether a group's latches are overdue. Requests do not wait for such latches.
    pub fn set_latches_overdue(&mut self, group: GroupId, is_overdue: bool) {
        if is_overdue {
            self.read_latches.set_secondary(group, !self.placement.is_usual(group));
        }
        if self.read_latches.set_overdue(group, is_overdue) && self.read_latches.waiting > 0 {
            self.queue_fence(FenceTask::Unlatched);
        }
    }

    /// Lets the writes after the first `start` of the current batch wait a few milliseconds for others.
    pub fn delay_writes_from(&mut self, start: usize) {
        let until_ms = self.now.mono_ms + DELAY_MS;
        if self.store.allow_delay(start, until_ms) {
            self.timers.set(until_ms, Timer::DelayedBatch);
        }
    }

    /// Returns this owner's copy of a key if it is cached. An evicted key has its implied tombstone.
    pub fn cached_copy(&mut self, target: &Target) -> Option<OwnCopy> {
        let (stored, batch) = self.store.cached(&target.data_key)?;
        self.stats.cache_hits += 1;
        Some(match self.implied(&target.data_key, stored.as_ref().map(|it| &it.header)) {
            None => OwnCopy { stored, batch },
            Some((until, raised)) => {
                let stored = Some(StoredObject::new(Object::Lww(tombstone(until))));
                OwnCopy { stored, batch: batch.max(raised) }
            }
        })
    }

    /// The time up to which a copy includes every write of its key. A step that finds no live value
    /// must rank its write above all deletions that were forgotten, and learns their limit from
    /// this. The reply for a live string leaves it out, because the string's own rank suffices.
    #[inline]
    pub fn seen_until(&self, target: &Target, held: Option<&Header>) -> Hlc {
        let is_needed = match held {
            Some(Header::Lww(version)) => !version.is_live(self.now.wall_ms),
            Some(Header::Siblings(_)) => false,
            Some(Header::Collection(_)) | None => true,
        };
        if is_needed && self.placement.owns(target) {
            self.completeness.seen_until(target.partition)
        } else {
            Hlc::ZERO
        }
    }

    /// Whether this owner's copy confirms a leader's read. `ran_wall_ms` is the time of a step that writes.
    ///
    /// An older copy does not confirm it, because the leader's version could then be on one disk only.
    pub fn confirms(
        &self,
        (target, held): (&Target, Option<&Header>),
        read: &CheckedRead,
        ran_wall_ms: Option<u64>,
    ) -> bool {
        // A read may have reported the expiry already, and the step could bring the key back.
        let has_expired = |(held, ran_ms)| expires_between(held, ran_ms, self.now.wall_ms);
        // The step's write ranks just above `complete`. It must outrank every deletion that this owner has forgotten.
        let is_below_forgotten = |complete: Hlc| {
            self.stable_until(target.place()) > complete
                || (complete == Hlc::ZERO
                    && self.completeness.seen_until(target.partition) > complete)
        };
        held.map(Header::digest) == read.digest
            && self.completeness.serves(target.partition, target.namespace)
            && !(held.zip(ran_wall_ms).is_some_and(has_expired) && self.keeps(FenceRule::Expired))
            && !read.complete.is_some_and(is_below_forgotten)
    }

    /// Whether a key or one of its fields is about to expire.
    #[inline]
    pub fn expires_within(&self, held: &Header, within_ms: u64) -> bool {
        expires_between(held, self.now.wall_ms, self.now.wall_ms + within_ms)
    }

    /// Whether a step that reads this copy may publish an `expired` event within a request timeout. It must be sure of that.
    #[inline]
    pub fn may_announce_expiry(&self, target: &Target, held: &Header) -> bool {
        let until_ms = self.now.wall_ms + u64::from(self.options.request_timeout_ms);
        self.announces_expiry_in(target.namespace)
            && key_deadline_ms(held).is_some_and(|deadline_ms| deadline_ms <= until_ms)
    }
}

/// Whether a key or one of its fields expires after `after_ms`, and no later than `until_ms`.
#[inline]
pub fn expires_between(header: &Header, after_ms: u64, until_ms: u64) -> bool {
    let is_between = |deadline_ms| after_ms < deadline_ms && deadline_ms <= until_ms;
    key_deadline_ms(header).is_some_and(is_between)
        || field_deadline_ms(header).is_some_and(is_between)
}
