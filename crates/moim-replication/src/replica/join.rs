//! Joins an incoming object into the replica's copy, stores the result, and chooses the reply:
//! stored, superseded or rejected.

use std::borrow::Cow;

use moim_core::NodeId;
use moim_core::object::{Header, JoinError, JoinResult, Object, Stamp, Version};
use moim_protocol::api::{BatchId, ReplicaError};
use moim_protocol::limits::tombstone;
use moim_protocol::message::{HELD_BEFORE_START, LONG_HELD, MISSED_BY_STEP, WriteResult};
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::{EvictionRule, Safeguard};
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::{NOTHING, NodeState};
use moim_state::read_latches::{Hold, Reason};

use super::Replica;
use super::refusal::Admission;

impl Replica {
    /// Joins an object into the local copy and stores the result. Returns the reply, and the batch
    /// that must be durable before it is sent.
    pub(super) fn join(
        &mut self,
        target: Target,
        fallback_for: Option<NodeId>,
        (held, batch): (Option<&Header>, BatchId),
        mut incoming: StoredObject,
        state: &mut NodeState,
    ) -> (WriteResult, BatchId) {
        // A join can have waited since before a recovery excluded this node. Its hint would carry
        // a write of the old members into the recovered cluster.
        if self.is_excluded(state) {
            return (WriteResult::Refused(ReplicaError::NotReady), NOTHING);
        }
        state.clock.observe(incoming.header.written());
        let Ok(paged) = state.join_paged(&target.data_key, held, &incoming.header) else {
            return (WriteResult::Refused(ReplicaError::CatchUp), NOTHING);
        };
        let filled = held.and_then(|held| state.store.large.filled(held));
        let held = filled.as_ref().or(held);
        match Self::admit_incoming(&target, held, &mut incoming, state) {
            Admission::Join => {}
            Admission::Known => return (WriteResult::Stored, batch),
            Admission::Refuse(why) => return (WriteResult::Refused(why), batch),
        }
        let joined = match paged {
            None => Self::joined(held, &incoming.header, state),
            Some(both) if held.is_some_and(|held| held.digest() == both.digest()) => {
                Ok(JoinResult::Unchanged)
            }
            Some(both)
                if incoming.header.large().is_some_and(|it| it.digest() == both.digest()) =>
            {
                incoming.header = Header::Collection(both.to_large(state.own()));
                Ok(JoinResult::Incoming)
            }
            Some(both) => Ok(JoinResult::Merged(Object::Collection(both))),
        };
        let (mut stored, result) = match joined {
            Ok(JoinResult::Incoming) => (incoming, WriteResult::Stored),
            // A version that merges has removed only some elements of a collection, so the others
            // supersede it.
            Ok(JoinResult::Merged(both)) => {
                match state.store.large.encode_merged(&target.data_key, &both) {
                    Some(both) => (both, self.verdict(held, &incoming.header, state)),
                    None => return (WriteResult::Refused(ReplicaError::TooLarge), NOTHING),
                }
            }
            Ok(JoinResult::Unchanged) => {
                return (self.verdict(held, &incoming.header, state), batch);
            }
            Err(why) => return (WriteResult::Refused(why), NOTHING),
        };
        self.remember(&target, &stored.header, held, state);
        // The object that replaces an expired collection may lack writes that this copy once had.
        if matches!(held, Some(Header::Collection(held)) if held.is_remnant()) {
            state.epochs.forget(&target.data_key);
        }
        Self::prune(&target, &mut stored, state);
        (result, self.keep(target, stored, fallback_for, state))
    }

    /// Writes an object as an owner or, together with a hint, as a fallback. Returns the batch.
    pub(crate) fn keep(
        &mut self,
        target: Target,
        stored: StoredObject,
        fallback_for: Option<NodeId>,
        state: &mut NodeState,
    ) -> BatchId {
        if !state.placement.owns(&target) {
            // The namespace was deleted while the write waited. No owner would ever take the hint.
            if state.placement.is_abandoned(target.place())
                && state.keeps(Safeguard::NoAbandonedHint)
            {
                return state.store.last_batch();
            }
            self.add_hint(&target, &stored, fallback_for, state);
            let has_hint = self.hints.record(&target.data_key).is_some();
            assert!(has_hint, "a fallback stored an object without a hint");
        } else if let Header::Collection(collection) = &stored.header {
            state.epochs.confirm(&target.data_key, state.own(), collection);
        }
        self.write_retries.outrank(&target.data_key, &stored.header, &mut state.stats);
        self.note_stored(&target.data_key, &stored.header, state);
        if Self::is_evicted_on_arrival(&target, &stored.header, state) {
            state.note_deadlines(&target, &Header::Lww(tombstone(stored.header.written())));
            return state.store.remove_evicted(&target.data_key);
        }
        state.note_deadlines(&target, &stored.header);
        state.store.put(target.data_key, stored)
    }

    fn joined(
        held: Option<&Header>,
        incoming: &Header,
        state: &NodeState,
    ) -> Result<JoinResult, ReplicaError> {
        let held = held.filter(|held| !Self::ignores_eviction(held, incoming, state));
        let Some(held) = held else { return Ok(JoinResult::Incoming) };
        let joined = held.join(incoming).map_err(|error| match error {
            JoinError::KindMismatch => ReplicaError::Namespace,
            JoinError::NeedsElements => ReplicaError::CatchUp,
        })?;
        Ok(match joined {
            JoinResult::Merged(both) if state.has_bug(Mutation::DropConcurrentSibling) => {
                // The deliberate bug keeps only one of two concurrent histories.
                if held.written() >= both.written() {
                    JoinResult::Unchanged
                } else {
                    JoinResult::Incoming
                }
            }
            joined => joined,
        })
    }

    /// The reply when the incoming object has not replaced the copy. For a string or a deletion this
    /// is *superseded*, because a write that begins after another was acknowledged must end up above
    /// it. The exception is a write that this replica has already had. Siblings and collections
    /// merge, so they always count as stored.
    fn verdict(&self, held: Option<&Header>, incoming: &Header, state: &NodeState) -> WriteResult {
        match (held.and_then(ranked), incoming) {
            (Some(held), Header::Lww(new))
                if !self.has_had(&held, new, state)
                    && (state.keeps(EvictionRule::Restamp) || !held.is_eviction())
                    && !state.has_bug(Mutation::HideSuperseded) =>
            {
                let by = held.written.max(held.base().written);
                let (stamps, now) = ((new.base(), held.stamp()), state.now.mono_ms);
                let unknown =
                    if self.may_have_forgotten(new, state) { HELD_BEFORE_START } else { LONG_HELD };
                let held_ms = self.recent.outranked_ms(stamps, now).unwrap_or(unknown);
                WriteResult::Superseded { by, held_ms }
            }
            _ => WriteResult::Stored,
        }
    }

    /// Whether the write may be older than the record of recent versions.
    fn may_have_forgotten(&self, new: &Version<()>, state: &NodeState) -> bool {
        let since_ms = self.recent.complete_since_mono_ms();
        let known_ms =
            since_ms.map_or_else(|| state.uptime_ms(), |it| state.now.mono_ms.saturating_sub(it));
        let age_ms = state.now.wall_ms.saturating_sub(new.written.millis());
        // The coordinator's clock can be ahead. A write normally waits at most three timeouts for its last owner.
        known_ms <= age_ms + 3 * u64::from(state.options.request_timeout_ms)
    }

    /// Whether a write counts as stored although the replica's copy did not change. That is so if
    /// the replica holds this version or a revision of it, or held it a moment ago. It is also so
    /// if the write is a revision and the replica holds a newer blind write, because the revision
    /// is then ordered just before that write.
    fn has_had(&self, held: &Version<()>, new: &Version<()>, state: &NodeState) -> bool {
        let is_told = state.has_bug(Mutation::RevisionsTold);
        let was_here = self.recent.has(new) || self.recent.has_replaced(new.stamp(), held.stamp());
        // A write can pass an overdue latch, and the step can still replace it afterwards.
        let is_missed = || {
            self.recent.outranked_ms((new.base(), held.stamp()), state.now.mono_ms)
                == Some(MISSED_BY_STEP)
        };
        held.stamp() == new.stamp()
            || (new.is_revision() && held.base() > new.base() && !is_told)
            || held.base().is_based_on(new.stamp())
            || (was_here && !is_missed() && !state.has_bug(Mutation::DisplacedForgotten))
    }

    /// Remembers an accepted version, because its coordinator may still be counting votes after it
    /// has been replaced.
    fn remember(
        &mut self,
        target: &Target,
        incoming: &Header,
        held: Option<&Header>,
        state: &NodeState,
    ) {
        let Some((stamp, base)) = stamps(incoming) else { return };
        let (patience_ms, now) = (u64::from(state.options.request_timeout_ms), state.now);
        let age_ms = now.wall_ms.saturating_sub(stamp.written.millis());
        if age_ms > patience_ms + state.options.max_clock_skew_ms {
            return;
        }
        let replaced = held.and_then(stamps).map(|(stamp, _)| stamp);
        // During a refill the replica cannot know how long it has had a version, since it may have
        // had it before.
        let is_filled = state.completeness.serves(target.partition, target.namespace);
        // The repair of a skipped entry does not say which version the step has read.
        let is_dated = is_filled && !is_under_repair(target, state);
        self.recent.note((stamp, base), replaced, if is_dated { now.mono_ms } else { 0 });
    }
}

/// Whether this owner holds a key because it may have skipped a step's entry.
fn is_under_repair(target: &Target, state: &NodeState) -> bool {
    let hold_for = |reason: Reason, _: bool| match reason {
        Reason::Repair(_) => Hold::Waits,
        Reason::Step(_) | Reason::Restart => Hold::None,
    };
    state.read_latches.may_have(target) && state.read_latches.hold(target, hold_for) == Hold::Waits
}

/// The stamp and the base of the version that [`ranked`] returns.
pub(super) fn stamps(object: &Header) -> Option<(Stamp, Stamp)> {
    match object {
        Header::Lww(version) => Some((version.stamp(), version.base())),
        Header::Collection(it) => Some((it.summary_without_base().stamp(), it.base())),
        Header::Siblings(_) => None,
    }
}

/// The version by which an object ranks against strings and deletions.
fn ranked(object: &Header) -> Option<Cow<'_, Version<()>>> {
    match object {
        Header::Lww(version) => Some(Cow::Borrowed(version)),
        Header::Collection(collection) => Some(Cow::Owned(collection.summary())),
        Header::Siblings(_) => None,
    }
}
