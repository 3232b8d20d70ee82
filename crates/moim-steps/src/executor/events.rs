//! Applies the end of a read, a load, a round or a write to its step.

use bytes::Bytes;
use moim_protocol::api::Outcome;
use moim_protocol::message::OpId;
use moim_replication::quorums::{Quorums, StepEvent};
use moim_state::fence_tasks::{Decision, OwnCopy};
use moim_state::node_state::NodeState;

use super::budget::Budget;
use super::kind::{Phase, StepKind};
use super::queues::Queues;
use super::step::{HighRead, Step};

impl Step {
    /// Records the end of one read or write.
    pub(super) fn take_event(
        &mut self,
        at: usize,
        event: StepEvent,
        budget: &Budget,
        state: &mut NodeState,
    ) {
        match event {
            StepEvent::Wake | StepEvent::Slow | StepEvent::Differs(_) => return,
            StepEvent::Own(copy) => self.take_own_copy(at, copy, budget, state),
            StepEvent::Read(stored, complete) => {
                self.key_reads[at].complete = complete;
                self.key_reads[at].high_read = HighRead::Ended;
                self.load(at, stored, budget, state);
                self.avoid_unread_ids(at, state);
            }
            StepEvent::Loaded | StepEvent::Ended(Outcome::Written { .. }) => {}
            StepEvent::Finished(holders) => self.enter(Phase::Decided(holders)),
            StepEvent::Unsynced(batch) => self.enter(Phase::Unsynced(batch)),
            StepEvent::Ended(failed) if self.may_read_again(at, &failed) => {
                self.key_reads[at].high_read = HighRead::Ended;
                self.memory.rereads.push(at);
            }
            StepEvent::Ended(failed) => {
                self.failed.get_or_insert(failed);
                self.culprits.extend((!self.phase().is_writing()).then_some(at));
            }
            StepEvent::Outranked { may_be_read } => {
                let StepKind::Merging(merging) = &mut self.kind else {
                    unreachable!("a fenced write never runs again")
                };
                merging.written.iter_mut().for_each(|written| written.may_be_read |= may_be_read);
                merging.superseded += 1;
                return self.restart(state);
            }
        }
        self.awaited -= 1;
    }
}

impl Queues {
    /// Continues a step whose key the replica has read from disk.
    pub fn on_loaded(&mut self, op: OpId, copy: Option<OwnCopy>, quorums: &mut Quorums) {
        if let Some(key_id) = self.awaited.remove(&op) {
            quorums.note_step(key_id, StepEvent::Own(copy));
        }
    }

    /// Continues a step that the owners have stored or given up.
    pub fn on_decided(&mut self, op: OpId, decision: Decision, quorums: &mut Quorums) {
        if let Some(key_id) = self.awaited.remove(&op) {
            let event = match decision {
                Decision::Done(holders) => StepEvent::Finished(holders),
                Decision::Chosen(holders, batch) => {
                    self.gather_until(key_id.queue, batch);
                    StepEvent::Finished(holders)
                }
                Decision::Unsynced(batch) => StepEvent::Unsynced(batch),
                Decision::Differs(keys) => StepEvent::Differs(keys),
                Decision::Failed(failed) => StepEvent::Ended(failed),
            };
            quorums.note_step(key_id, event);
        }
    }

    /// Starts a step again, because no other owner has this node's copies of these keys.
    pub(super) fn run_again(&mut self, step: &mut Step, keys: &[Bytes], state: &NodeState) {
        let step_keys = keys.iter().filter_map(|key| step.step_key(key));
        self.contested.add(step_keys.map(|it| &it.target), state);
        step.kind.fenced_mut().expect("only a fenced step is checked").refuse();
        step.ran.iter_mut().for_each(|waiter| waiter.results.clear());
        step.restart(state);
        for key in keys {
            step.want(key, state);
            if let Some(&at) = step.positions.get(key) {
                step.key_reads[at].needs_quorum = true;
            }
        }
    }
}
