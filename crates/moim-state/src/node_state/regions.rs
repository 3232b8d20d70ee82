//! The data centres of peers, and the facts that the queues, the lag and anti-entropy share.

use moim_core::NodeId;
use moim_core::clock::Hlc;

use super::NodeState;
use crate::completeness::Track;

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Regions {
    /// The data centres whose links have a backlog of writes, in either direction.
    pub congested: Vec<String>,
    /// The monotonic time plus one millisecond at recent readings of the hybrid clock.
    readings: Track,
}

impl NodeState {
    /// The data centre of a peer, unless it is that of this node.
    pub fn remote_region_of(&self, peer: NodeId) -> Option<&str> {
        let region = &self.peers.info_of(peer)?.member.dc;
        (*region != self.info.member.dc).then_some(region)
    }

    /// The members in a data centre, sorted.
    pub fn members_in(&self, region: &str) -> Vec<NodeId> {
        let all = self.record().into_iter().flat_map(|record| &record.members);
        let within = all.filter(|info| info.member.dc == region);
        let mut members: Vec<NodeId> = within.map(|info| info.member.node).collect();
        members.sort_unstable();
        members
    }

    /// Whether writes are waiting for the link to a peer's data centre.
    pub fn is_link_congested(&self, peer: NodeId) -> bool {
        let region = self.remote_region_of(peer);
        self.regions.congested.iter().any(|it| Some(it.as_str()) == region)
    }

    /// Records the hybrid clock for [`Self::mono_ms_before`].
    pub fn note_clock_reading(&mut self) {
        self.regions.readings.grow(self.clock.last(), Hlc::from_millis(self.now.mono_ms + 1));
    }

    /// A monotonic time at which this node's hybrid clock had not reached `time` yet.
    pub fn mono_ms_before(&self, time: Hlc) -> Option<u64> {
        self.regions.readings.before(time).millis().checked_sub(1)
    }
}
