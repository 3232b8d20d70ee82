//! Takes one step through its phases.

use moim_commands::program::ScriptEngine;
use moim_replication::quorums::Quorums;
use moim_state::node_state::NodeState;

use super::kind::{Phase, SingleWrite, StepKind};
use super::queues::Queues;
use super::step::{Step, Stop};

/// Why [`Queues::advance_step`] returned.
pub(super) enum Progress {
    /// The step waits for reads or writes.
    Waits,
    /// The step waits for the next turn's budget.
    Paused,
    /// The step has taken effect, and only waits for the further copies that its level needs.
    Completes,
    /// All of its requests are answered or postponed.
    Ended,
}

impl Queues {
    /// Reads, runs and writes until the step has to wait or has ended.
    pub(super) fn advance_step(
        &mut self,
        step: &mut Step,
        scripts: &mut dyn ScriptEngine,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) -> Progress {
        loop {
            if step.is_waiting() {
                return Progress::Waits;
            }
            if let Some(failed) = step.failure(state) {
                step.spare_others();
                let unanswered = step.ran.drain(..).chain(step.pending.drain(..));
                unanswered
                    .for_each(|waiter| self.answer_waiter(waiter, failed.clone(), quorums, state));
                return Progress::Ended;
            }
            if step.phase().is_writing() {
                if self.hold_replies(step, state) {
                    return Progress::Ended;
                }
                let leaves_queue = step.may_leave_queue();
                if !Self::complete_level(step, quorums, state) {
                    self.answer_written(step, quorums, state);
                    return Progress::Ended;
                }
                if leaves_queue {
                    step.expiries.publish(state);
                    return Progress::Completes;
                }
                continue;
            }
            if let Phase::CutShort = step.phase() {
                step.ran.extend(step.pending.pop_front_if(|waiter| !waiter.results.is_empty()));
                step.postponed = std::mem::take(&mut step.pending);
                if self.pass_on_edits(step, quorums, state) {
                    return Progress::Ended;
                }
                self.commit(step, quorums, state);
            } else if step.asked < step.key_reads.len() || !step.memory.rereads.is_empty() {
                self.read_keys(step, quorums, state);
            } else if let Some(version) = step.kind.written().and_then(SingleWrite::take_own) {
                step.ran.extend(step.pending.drain(..));
                Self::write_again(step, version, quorums, state);
            } else if let StepKind::Merging(merging) = &mut step.kind
                && let Some(written) = merging.written.take()
            {
                step.pending.iter_mut().for_each(|waiter| waiter.results.clear());
                step.failed = written.may_be_read.then(|| step.outranked(state));
            } else if Self::load_what_was_read(step, quorums, state) {
                return Progress::Waits;
            } else if step.has_stale_clock(state) {
                return Progress::Paused;
            } else {
                match self.run_pending(step, scripts, quorums, state) {
                    Some(Stop::Read) => {}
                    Some(Stop::Pause) => return Progress::Paused,
                    Some(Stop::Full) | None if self.pass_on_edits(step, quorums, state) => {
                        return Progress::Ended;
                    }
                    Some(Stop::Full) | None if step.announces_long_commit(state) => {
                        return Progress::Paused;
                    }
                    Some(Stop::Full) | None => self.commit(step, quorums, state),
                }
            }
        }
    }

    /// Answers the requests of a step whose writes have ended.
    pub(super) fn answer_written(
        &mut self,
        step: &mut Step,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        let failed = step.failure(state);
        step.expiries.publish(state);
        for mut waiter in step.ran.drain(..) {
            let outcome = failed.clone().unwrap_or_else(|| waiter.take_outcome());
            self.answer_waiter(waiter, outcome, quorums, state);
        }
    }
}
