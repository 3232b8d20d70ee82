//! The replica's part in eviction. A key that the replica lacks counts as a tombstone with its tree's eviction time.
//!
//! The replica removes an object only if that *implied tombstone* outranks it. Its state for a key therefore only rises in
//! the order of `join`, as if a client had deleted the key (INV-7). `eviction` chooses the victims.

use bytes::Bytes;
use moim_commands::events::Class;
use moim_core::clock::Hlc;
use moim_core::object::{Header, Object};
use moim_protocol::api::BatchId;
use moim_protocol::limits::{latest_time, tombstone};
use moim_protocol::rule::EvictionRule;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::{NodeState, Victim};

use super::{Replica, Work};

/// The mean age of evicted keys follows about this many of the latest.
const AGE_SAMPLES: u64 = 64;

pub(super) fn stored_tombstone(until: Hlc) -> StoredObject {
    StoredObject::new(Object::Lww(tombstone(until)))
}

impl Work {
    /// Like [`NodeState::implied`], but the work that removes objects sees them as they are stored.
    #[inline]
    pub(super) fn implied(
        &self,
        held: Option<&Header>,
        state: &NodeState,
    ) -> Option<(Hlc, BatchId)> {
        let (until, batch) = state.implied(self.data_key(), held)?;
        let applies = match self {
            Self::Forget { .. } | Self::Shrink { .. } | Self::Evict(_) => false,
            Self::Read { .. } => state.keeps(EvictionRule::Read),
            _ => true,
        };
        applies.then_some((until, batch))
    }
}

impl Replica {
    /// The header of a cached key as a join sees it: missing if it is left over, and a tombstone if it is evicted.
    pub(super) fn current_header(&self, key: &Bytes, state: &mut NodeState) -> Option<Header> {
        let held = self.unless_left_over(state.store.peek_header(key), key, state);
        state.implied(key, held.as_ref()).map(|(until, _)| Header::Lww(tombstone(until))).or(held)
    }

    /// The object of a key that was just joined, for the answer to a repair.
    pub(super) fn repaired_object(key: &Bytes, state: &NodeState) -> Option<StoredObject> {
        let held = state.store.peek(key);
        let implied = state.implied(key, held.as_ref().map(|it| &it.header));
        implied
            .filter(|_| state.keeps(EvictionRule::Repair))
            .map(|(until, _)| stored_tombstone(until))
            .or(held)
    }

    /// Whether a deliberate bug joins `incoming` without the implied tombstone `held`.
    pub(super) fn ignores_eviction(held: &Header, incoming: &Header, state: &NodeState) -> bool {
        let goes_by_time = !state.keeps(EvictionRule::ByBase) || !state.keeps(EvictionRule::Mark);
        let is_ignored = !state.keeps(EvictionRule::Join)
            || (goes_by_time && incoming.written() > held.written());
        is_ignored
            && moim_protocol::limits::is_eviction(held)
            && !moim_protocol::limits::is_eviction(incoming)
    }

    /// Whether the implied tombstone should replace an object that is about to be stored.
    ///
    /// That includes every older object while the tree is being filled. The source may have evicted its successor, and the
    /// comparison with the source may have passed its key already.
    #[inline]
    pub(super) fn is_evicted_on_arrival(
        target: &Target,
        object: &Header,
        state: &NodeState,
    ) -> bool {
        let key = &target.data_key;
        !state.store.evicted.is_empty()
            && (state.implied(key, Some(object)).is_some()
                || (state.completeness.is_receiving(target.partition)
                    && state
                        .implied(key, None)
                        .is_some_and(|(until, _)| latest_time(object) <= until)))
    }

    /// Starts to evict keys. Repair makes up for those that are dropped because the disk is behind.
    pub fn evict_all(&mut self, victims: Vec<Victim>, state: &mut NodeState) {
        for victim in victims {
            if self.loads.waiting() < state.options.reads_waiting_max / 2 {
                state.limits.meter(victim.target.namespace).removing +=
                    usize::from(victim.is_chosen_here);
                self.work(Work::Evict(victim), state);
            }
        }
    }

    pub(super) fn end_eviction(victim: &Victim, state: &mut NodeState) {
        let removing = &mut state.limits.meter(victim.target.namespace).removing;
        *removing = removing.saturating_sub(victim.is_chosen_here.into());
    }

    /// Evicts a key, unless it has been written again. If the tree's own time is too early, a tombstone stays.
    pub(super) fn evict(&mut self, victim: Victim, held: Option<&Header>, state: &mut NodeState) {
        Self::end_eviction(&victim, state);
        let Victim { target, until, is_chosen_here } = victim;
        let Some(held) = held.filter(|_| state.placement.repairs(target.place())) else { return };
        let hidden = state.implied(&target.data_key, Some(held));
        let until = hidden.map_or(until, |(own, _)| own);
        if latest_time(held) > until && state.keeps(EvictionRule::Covered) {
            return;
        }
        if is_chosen_here && hidden.is_none() && held.created_ms(state.now.wall_ms).is_some() {
            let age_ms = state.now.wall_ms.saturating_sub(held.written().millis());
            let meter = state.limits.meter(target.namespace);
            meter.traffic.evictions += 1;
            let samples = meter.traffic.evictions.min(AGE_SAMPLES);
            meter.evicted_age_ms = (meter.evicted_age_ms * (samples - 1) + age_ms) / samples;
            if let Some(notifier) = state.notifier(target.namespace) {
                state.outbox.publish(notifier.messages(Class::Evicted, "evicted", target.key()));
            }
        }
        self.keep(target, stored_tombstone(until), None, state);
    }
}
