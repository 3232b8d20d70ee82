//! Leaves the owners in other data centres out of a write whose level does not count them.
//!
//! The write enters the queues of those data centres once it is acknowledged
//! (`replica/region_queues`). So it never waits for them.

use moim_core::quorum::Level;
use moim_protocol::message::OpId;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{NodeState, RemoteWrite, Task};

use super::write::WriteOp;
use super::{Operation, Quorums};

/// A bit for each owner in another data centre that the write's level does not count.
pub(super) fn uncounted_owners(admitted: &AdmittedRequest) -> u32 {
    let Some((_, others)) = admitted.centres.split_first() else { return 0 };
    let groups = admitted.sets.voters_for(admitted.w, &admitted.centres);
    let counted = groups.iter().fold(0, |all, voters| all | voters.in_force | voters.next);
    others.iter().filter(|&centre| centre & counted == 0).sum()
}

/// The fewest owners that a read of this key may hear from, in this data centre.
pub(super) fn fewest_readers(admitted: &AdmittedRequest) -> u8 {
    let readers = |level: Level| {
        let groups = admitted.sets.voters_for(level, &admitted.centres);
        groups.iter().map(|voters| level.resolve(voters.count())).sum::<u8>()
    };
    readers(admitted.usual.0).min(readers(admitted.r))
}

impl Quorums {
    /// Queues an acknowledged write, together with the other writes of its step.
    pub(super) fn queue_acknowledged(&mut self, id: OpId, state: &mut NodeState) {
        let step_of =
            |it: &Operation| if let Operation::Write(op) = it { op.admitted.atomic } else { None };
        let ids = match self.operations.get(id).and_then(step_of) {
            None => vec![id],
            step => self.operations.ids_where(|it| step_of(it) == step),
        };
        for id in ids {
            if let Some(Operation::Write(op)) = self.operations.get_mut(id) {
                op.queue_for_regions(state);
                op.unqueued = 0;
            }
        }
    }
}

impl WriteOp {
    /// Queues the write for the data centres that it has left out.
    pub(super) fn queue_for_regions(&self, state: &mut NodeState) {
        let admitted = &self.admitted;
        if self.unqueued == 0 {
            return;
        }
        let write = RemoteWrite {
            target: admitted.target.clone(),
            stored: self.stored.clone(),
            begun: admitted.begun,
            atomic: admitted.atomic,
            uses_margin: self.uses_margin,
        };
        if admitted.placing.is_narrow {
            return state.send_to_regions(&write);
        }
        for centre in admitted.centres.iter().filter(|&centre| centre & self.unqueued != 0) {
            let owner = admitted.owners[centre.trailing_zeros() as usize];
            state.tasks.push_back(Task::SendToRegion(owner, Box::new(write.clone())));
        }
    }
}
