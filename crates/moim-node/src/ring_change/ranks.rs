//! Decides when this member proposes a change that all members know of, such as a join or the end of a move.
//!
//! Attempts that overlap cancel each other. So each member waits longer than the one before it in the ring.

use moim_protocol::membership::{Change, ClusterRecord};
use moim_state::node_state::NodeState;

use super::RingChange;

/// Each member waits this much longer than the previous one.
const RANK_MS: u64 = 500;

const _: () = assert!(super::TICK_MS < RANK_MS, "each rank needs at least one tick");

impl RingChange {
    /// Whether this member has waited for the members before it, since this time.
    pub(super) fn has_waited_for_rank(
        &self,
        since_mono_ms: u64,
        record: &ClusterRecord,
        state: &NodeState,
    ) -> bool {
        let reachable = record.ring.members().iter().filter(|member| state.can_ask(member.node));
        let rank = reachable.take_while(|member| member.node != state.own()).count() as u64;
        // A vote among many members or across regions can take longer than the wait of one rank.
        let is_slow = state.peers.is_large() || record.spans_data_centres();
        let voting_mono_ms = if is_slow { self.voting_until_mono_ms } else { 0 };
        state.now.mono_ms >= since_mono_ms.max(voting_mono_ms) + rank * RANK_MS
    }

    /// Whether this member leaves the queued changes to the members before it for now. In a small cluster, the pause after a
    /// failed attempt is enough.
    pub(super) fn leaves_queue_to_others(&self, record: &ClusterRecord, state: &NodeState) -> bool {
        let is_queued_by_all = |change: &Change| match change {
            Change::Join(_) => true,
            Change::Remove(node) => super::dead_joiners(record, state).contains(node),
            _ => false,
        };
        state.peers.is_large()
            && self.asked.iter().all(is_queued_by_all)
            && !self.has_waited_for_rank(self.asked_mono_ms + super::COLLECT_MS, record, state)
    }
}
