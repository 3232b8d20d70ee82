//! Lets steps read under leases.
//!
//! A step asks for promises only for the keys that it leaves unchanged. A recall costs as much as the read that it saves.

use moim_replication::quorums::{Job, Quorums};
use moim_state::turn::{Task, Turn};

use super::Slots;
use super::step::{Part, Step};

impl Slots {
    /// Starts the read of one key of a step. With leases, the node first tries its own copy.
    pub(super) fn begin_step_read(&mut self, job: Job, quorums: &mut Quorums, turn: &mut Turn) {
        // A lease marks no key.
        if !turn.has_leases(job.admitted.target.namespace) || job.admitted.pass.is_some() {
            return quorums.begin_read(job, turn);
        }
        if self.leased_reads.is_empty() {
            turn.tasks.push_back(Task::ReadForSteps);
        }
        self.leased_reads.push(job);
    }

    /// Returns the reads that wait for [`Task::ReadForSteps`].
    pub fn take_step_reads(&mut self) -> Vec<Job> {
        std::mem::take(&mut self.leased_reads)
    }
}

impl Step {
    /// Asks for promises for the values that the step has only read.
    pub(super) fn ask_for_promises(&self, turn: &mut Turn) {
        if !turn.has_leases(self.admitted.target.namespace) || self.checking.is_some() {
            return;
        }
        let is_only_read = |part: &&Part| {
            part.held.as_ref().is_some_and(|held| held.created_ms(turn.now.wall_ms).is_some())
                && !self.keys.is_changed(part.target.key())
        };
        let targets =
            self.parts.iter().filter(is_only_read).map(|part| part.target.clone()).collect();
        turn.tasks.push_back(Task::AskForPromises(targets, self.admitted.r));
    }
}
