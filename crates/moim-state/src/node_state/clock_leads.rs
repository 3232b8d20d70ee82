//! Remembers how far this node's time was ahead of its peers' in their last comparisons.
//!
//! A node that cannot correct its time uses this to report that its clock is ahead.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;

use super::NodeState;

/// For each peer, the lead in milliseconds, and the difference between this node's two clocks at that moment.
pub(super) type ClockLeads = VecMap<NodeId, (u64, u64)>;

impl NodeState {
    /// Records the timestamp with which a peer has begun a comparison.
    pub fn hear_time(&mut self, peer: NodeId, time: Hlc) {
        let lead_ms = self.now.wall_ms.saturating_sub(time.millis());
        self.clock_leads.insert(peer, (lead_ms, self.clock_offset_ms()));
    }

    /// Forgets the times of all other peers, because this node no longer compares with them.
    pub fn keep_times_of(&mut self, peers: &[NodeId]) {
        self.clock_leads.retain(|peer, _| peers.contains(peer));
    }

    /// How far this node's time was ahead of a peer's last timestamp, in milliseconds, unless its time has jumped since.
    pub fn clock_lead_ms(&self, peer: NodeId) -> Option<u64> {
        let &(lead_ms, offset_ms) = self.clock_leads.get(&peer)?;
        (offset_ms.abs_diff(self.clock_offset_ms()) <= self.options.max_clock_skew_ms)
            .then_some(lead_ms)
    }

    fn clock_offset_ms(&self) -> u64 {
        self.now.wall_ms.saturating_sub(self.now.mono_ms)
    }
}
