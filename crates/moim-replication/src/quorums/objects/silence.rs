//! Counts the machines that may hold a write and did not answer a backup.
//!
//! The W nodes that acknowledge a write are on different machines, so the shards of one server count once. In a strict
//! namespace only owners acknowledge writes. In a sloppy namespace any member may have done so.

use moim_core::NodeId;
use moim_core::maps::VecSet;
use moim_protocol::api::{Intent, Outcome, ReplicaError};
use moim_protocol::mutations::Mutation;
use moim_protocol::objects::Coverage;
use moim_state::admitted::{AdmittedRequest, unavailable};
use moim_state::node_state::NodeState;
use moim_state::owners::{OwnerSets, Owners};

/// The nodes that have failed in an operation, and the number that it tolerates.
#[derive(Debug)]
pub(super) struct Silence {
    pub(super) failed: Vec<(NodeId, ReplicaError)>,
    /// The fewest nodes that acknowledge a write at the request's level.
    acknowledgements: u8,
    is_sloppy: bool,
    allow_incomplete: bool,
}

impl Silence {
    pub(super) fn new(
        admitted: &AdmittedRequest,
        allow_incomplete: bool,
        state: &NodeState,
    ) -> Self {
        let is_careless = state.has_bug(Mutation::BackupToleratesSilence);
        Self {
            failed: Vec::new(),
            acknowledgements: acknowledgements(admitted) + u8::from(is_careless),
            is_sloppy: admitted.sloppy,
            allow_incomplete,
        }
    }

    pub(super) fn add(&mut self, node: NodeId, why: ReplicaError) {
        if !self.has(node) {
            self.failed.push((node, why));
        }
    }

    pub(super) fn has(&self, node: NodeId) -> bool {
        self.failed.iter().any(|(failed, _)| *failed == node)
    }

    /// Whether to stop waiting for the `slow` nodes. `owners` is `None` if any member may be an owner.
    pub(super) fn may_give_up(
        &self,
        slow: &[NodeId],
        owners: Option<&[NodeId]>,
        has_waited_long: bool,
        state: &NodeState,
    ) -> bool {
        let all = self.failed.iter().map(|(node, _)| *node).chain(slow.iter().copied());
        let holders = all.filter(|&node| owners.is_none_or(|owners| self.may_hold(node, owners)));
        machines(holders, state) < self.acknowledgements
            || (self.allow_incomplete && has_waited_long)
    }

    /// The coverage of a partition with these owners, of which the `unready` ones do not serve it. Fails if too many
    /// machines are silent, unless the request allows that.
    pub(super) fn coverage(
        &self,
        admitted: &AdmittedRequest,
        (owners, sets): (&[NodeId], OwnerSets),
        unready: &[NodeId],
        state: &NodeState,
    ) -> Result<Coverage, Outcome> {
        let among = |owners: &[NodeId], acknowledgements| {
            self.coverage_among(admitted, (owners, acknowledgements), unready, state)
        };
        let current = among(&owners[..usize::from(sets.in_force)], self.acknowledgements)?;
        if !sets.is_moving() {
            return Ok(current);
        }
        // The move may have ended without this node's knowledge. Only the next owners then get the writes.
        let next = owners.iter().enumerate().filter(|(at, _)| sets.next >> at & 1 == 1);
        let next: Owners = next.map(|(_, owner)| *owner).collect();
        let needed = admitted.w.resolve(sets.voters().count_next());
        let is_incomplete = among(&next, needed.min(self.acknowledgements))?.is_incomplete;
        Ok(Coverage { is_incomplete: current.is_incomplete || is_incomplete, ..current })
    }

    fn coverage_among(
        &self,
        admitted: &AdmittedRequest,
        (owners, acknowledgements): (&[NodeId], u8),
        unready: &[NodeId],
        state: &NodeState,
    ) -> Result<Coverage, Outcome> {
        let failed = self.failed.iter().filter(|(node, _)| self.may_hold(*node, owners)).cloned();
        let unready = unready.iter().filter(|node| owners.contains(node) && !self.has(**node));
        let missing = failed.chain(unready.map(|node| (*node, ReplicaError::NotReady)));
        let silent = machines(missing.clone().map(|(node, _)| node), state);
        let is_incomplete = silent >= acknowledgements;
        if !is_incomplete || self.allow_incomplete {
            return Ok(Coverage { silent, is_incomplete });
        }
        let all =
            machines(super::members(state).filter(|&node| self.may_hold(node, owners)), state);
        let counts = (all.saturating_sub(acknowledgements - 1), all.saturating_sub(silent));
        Err(unavailable(Intent::Read, admitted.w, counts, missing))
    }

    fn may_hold(&self, node: NodeId, owners: &[NodeId]) -> bool {
        self.is_sloppy || owners.contains(&node)
    }
}

/// The fewest nodes that acknowledge a write at the request's level. A local level can be reached in any data centre.
fn acknowledgements(admitted: &AdmittedRequest) -> u8 {
    let AdmittedRequest { w, sets, centres, .. } = admitted;
    let by_centre = sets.voters_for(moim_core::quorum::Level::EachQuorum, centres);
    let needed = if w.is_local() {
        by_centre.iter().map(|voters| w.resolve(voters.count())).min().unwrap_or(1)
    } else {
        sets.voters_for(*w, centres).iter().map(|voters| w.resolve(voters.count())).sum()
    };
    needed.min(sets.in_force).max(1)
}

/// The number of machines that these nodes run on.
fn machines(nodes: impl Iterator<Item = NodeId>, state: &NodeState) -> u8 {
    let machine = |node| Some(state.placement.record()?.member(node)?.member.machine);
    let machines: VecSet<_> = nodes.map(machine).collect();
    u8::try_from(machines.len()).unwrap_or(u8::MAX)
}
