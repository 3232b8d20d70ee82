//! The data centres of peers, and the facts that the queues, the lag and anti-entropy share.

use moim_core::clock::Hlc;
use moim_core::hidden::Region;
use moim_core::object::stream::IdLane;
use moim_core::sort::CompactSort as _;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::route::Voting;
use moim_protocol::rule::RegionRule;

use super::{NodeState, RemoteWrite, Task};
use crate::admitted::AdmittedRequest;
use crate::completeness::Track;
use crate::owners::Owners;

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Regions {
    /// The data centres whose links have a backlog of writes, in either direction.
    pub congested: Vec<String>,
    /// The last version of the record that has changed the voters of a namespace.
    pub regrouped_in: u64,
    /// Whether a node may still run steps with the voters from before that version.
    pub has_former_voters: bool,
    /// The namespaces whose requests wait for their former groups (`node/regrouping`).
    pub regrouping: Vec<NamespaceId>,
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
        members.compact_sort();
        members
    }

    /// Queues a write of this region for all others. They do not use its hidden keys.
    pub fn send_to_regions(&mut self, write: &RemoteWrite) {
        if Region::of_key(write.target.key()).is_some() && self.keeps(RegionRule::OwnLocks) {
            return;
        }
        let mut receivers = Owners::new();
        for &owner in self.placement.owner_sets_of(write.target.place()).map_or(&[][..], |it| it.0)
        {
            let region = self.remote_region_of(owner);
            if region.is_some() && receivers.iter().all(|&it| self.remote_region_of(it) != region) {
                receivers.push(owner);
            }
        }
        self.tasks.extend(
            receivers.into_iter().map(|it| Task::SendToRegion(it, Box::new(write.clone()))),
        );
    }

    /// Whether a step generates stream ids in the first owner's lane.
    pub fn has_first_lane(&self, step: &AdmittedRequest) -> bool {
        self.placement.is_first_leader(step.target.place(), step.voting)
            || (step.is_fenced && !self.keeps(RegionRule::OneLane))
    }

    /// A lane that no other step uses, if steps with other voters may use the usual lanes at the same
    /// time. `serial` must differ between the steps of this node.
    pub fn private_lane(&self, voting: Voting, usual: Voting, serial: u64) -> Option<IdLane> {
        (voting != usual || self.regions.has_former_voters)
            .then(|| IdLane::of_substitute(NodeId(self.run ^ serial)))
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
