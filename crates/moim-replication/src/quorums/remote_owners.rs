//! Leaves the owners in other data centres out of a write whose level does not count them.
//!
//! The write enters the queues of those data centres once it is acknowledged
//! (`replica/region_queues`). So it never waits for them, and they see only its last timestamp.

use moim_core::quorum::Level;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{NodeState, RemoteWrite, Task};

use super::write::WriteOp;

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

impl WriteOp {
    /// Queues the write for the data centres that it has left out.
    pub(super) fn queue_for_regions(&self, state: &mut NodeState) {
        let admitted = &self.admitted;
        for centre in admitted.centres.iter().filter(|&centre| centre & self.unqueued != 0) {
            let write = RemoteWrite {
                target: admitted.target.clone(),
                stored: self.stored.clone(),
                begun: admitted.begun,
                atomic: admitted.atomic,
                uses_margin: self.uses_margin,
            };
            let owner = admitted.owners[centre.trailing_zeros() as usize];
            state.tasks.push_back(Task::SendToRegion(owner, Box::new(write)));
        }
    }
}
