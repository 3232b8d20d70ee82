//! Keeps keys readable while owners have full disks.
//!
//! A write that only the owners with room accept fails, but it leaves a version behind. A read that finds this version
//! must write it back to a quorum before it returns, and the full owners reject that too. Two rules prevent this from
//! making the key unreadable:
//!
//! - The coordinator does not start to write a value if it knows that too few owners have room for it.
//! - If a write-back fails for lack of room, the coordinator repeats it as a `WriteBack` message, which a replica may
//!   store in the margin of its disk. The first round does not use the margin, because other owners often suffice.
//!
//! No fallback stands in for a full owner (`votes`). That owner still answers reads, so they would miss the write.

use moim_core::NodeId;
use moim_protocol::api::{Intent, Outcome, ReplicaError};
use moim_protocol::message::OpId;
use moim_protocol::namespace::Conflict;
use moim_state::admitted::{AdmittedRequest, unavailable};
use moim_state::node_state::NodeState;

use super::write::WriteOp;
use super::{Operation, Origin, Quorums};

impl Quorums {
    /// Returns the failure for a write of values that cannot reach its level because disks are known to be full.
    pub fn lack_of_room(admitted: &AdmittedRequest, state: &mut NodeState) -> Option<Outcome> {
        if !state.is_any_full() {
            return None;
        }
        let outcome = Self::too_few_have_room(admitted, state).or_else(|| {
            let own = state.own();
            let needs_own_copy = admitted.conflict == Conflict::Siblings;
            (needs_own_copy && state.is_full(own)).then(|| no_room(admitted, 1, &[own]))
        })?;
        state.stats.disk_full_refused += 1;
        Some(outcome)
    }

    /// Whether a write with these owners and this level would be rejected for lack of room.
    pub fn lacks_room(admitted: &AdmittedRequest, state: &NodeState) -> bool {
        state.is_any_full() && Self::too_few_have_room(admitted, state).is_some()
    }

    fn too_few_have_room(admitted: &AdmittedRequest, state: &NodeState) -> Option<Outcome> {
        let has_fallback =
            Self::next_fallback(admitted, |node| state.is_full(node), state).is_some();
        let groups = admitted.sets.voters_for(admitted.w, &admitted.centres).into_iter();
        let sets = groups.flat_map(|voters| [voters.in_force, voters.next]);
        sets.filter(|&set| set != 0).find_map(|set| {
            let owners = admitted.owners.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1);
            let usable = owners.filter(|(_, owner)| has_fallback || state.can_ask(**owner));
            let (full, able): (Vec<NodeId>, Vec<NodeId>) = usable
                .map(|(_, &owner)| owner)
                .partition(|&owner| state.is_full(owner) && state.can_ask(owner));
            let needed = admitted.w.resolve(u8::try_from(set.count_ones()).unwrap_or(u8::MAX));
            // If the write would fail even with room, the usual path reports the owners that are away.
            let is_short = (able.len() + 1..=able.len() + full.len()).contains(&needed.into());
            is_short.then(|| no_room(admitted, needed, &full))
        })
    }
}

fn no_room(admitted: &AdmittedRequest, needed: u8, full: &[NodeId]) -> Outcome {
    let missing = full.iter().map(|&owner| (owner, ReplicaError::DiskFull));
    unavailable(Intent::Write, admitted.w, (needed, 0), missing)
}

impl WriteOp {
    /// Whether this is a write-back that a read waits for, and that is worth repeating with the use of margins.
    pub(super) fn needs_margin(&self) -> bool {
        self.intent == Intent::Read
            && !self.uses_margin
            && !matches!(self.origin, None | Some(Origin::Nobody))
            && self.votes.missing().any(|(_, why)| why == ReplicaError::DiskFull)
    }
}

impl Quorums {
    /// Sends a write-back to its owners again, and lets them use their margins.
    pub(super) fn write_back_into_margin(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Write(mut op)) = self.operations.remove(id) else { return };
        op.uses_margin = true;
        op.votes = op.votes.again(&op.admitted.owners);
        self.send_round(op, None, state);
    }
}
