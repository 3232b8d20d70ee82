//! Holds the replies of a single voter's steps until its disk has what they reveal. The queue goes on
//! meanwhile, so steps share syncs, and a read of other keys waits for none.

use moim_protocol::api::{Failure, Outcome};
use moim_replication::quorums::Quorums;
use moim_state::node_state::NodeState;

use super::kind::{Phase, StepKind};
use super::queues::{Queues, Unsynced, wake};
use super::step::Step;

impl Queues {
    /// Takes the requests of a decided step if their replies must wait. Returns whether it does.
    pub(super) fn hold_replies(&mut self, step: &mut Step, state: &mut NodeState) -> bool {
        let (&Phase::Unsynced(batch), StepKind::Fenced(fenced)) = (step.phase(), &step.kind) else {
            return false;
        };
        if !state.holds_back(batch) {
            return false;
        }
        state.store.hurry(batch);
        let queue = self.by_id.get_mut(&step.queue).expect("a step has a queue");
        for key in &fenced.large_keys {
            queue.syncing.entry(key.clone()).or_default();
        }
        let unsynced = Unsynced {
            queue: step.queue,
            large_keys: fenced.large_keys.clone(),
            batch,
            waiters: std::mem::take(&mut step.ran),
            before_edits: fenced.before_edits,
            expiries: std::mem::take(&mut step.expiries),
            _memory: std::mem::replace(&mut step.memory.share, self.memory.another()),
        };
        self.unsynced.insert(self.unsynced.partition_point(|it| it.batch <= batch), unsynced);
        true
    }

    /// Answers the requests whose batches are durable. Returns whether there were any.
    pub(super) fn answer_synced(&mut self, quorums: &mut Quorums, state: &mut NodeState) -> bool {
        let before = self.unsynced.len();
        while let Some(mut step) =
            self.unsynced.pop_front_if(|it| state.halted.is_some() || !state.holds_back(it.batch))
        {
            self.resume_large_keys(&step, quorums, state);
            if state.halted.is_none() {
                step.expiries.publish(state);
            }
            for (at, mut waiter) in step.waiters.into_iter().enumerate() {
                let is_in_entry = waiter.kept_id(at >= step.before_edits, state).is_some();
                let mut outcome = if state.halted.is_none() {
                    waiter.take_outcome()
                } else {
                    let waited_ms = waiter.admitted.waited_ms(state.now.mono_ms);
                    Outcome::Failed(Failure::Timeout { node: state.own(), waited_ms })
                };
                // The ballot may have ended. The messages must still precede those of the next one.
                if is_in_entry {
                    state.publish_ticketed(&mut outcome);
                }
                self.answer_waiter(waiter, outcome, quorums, state);
            }
        }
        self.unsynced.len() < before
    }

    /// Returns the requests that have waited for a step's large collections to their queue.
    fn resume_large_keys(&mut self, step: &Unsynced, quorums: &mut Quorums, state: &NodeState) {
        let Some(queue) = self.by_id.get_mut(&step.queue) else { return };
        for key in &step.large_keys {
            for mut waiter in queue.syncing.remove(key).into_iter().flatten().rev() {
                Quorums::follow_ring(&mut waiter.admitted, state);
                queue.waiting.push_front(waiter);
            }
        }
        if !step.large_keys.is_empty() {
            quorums.step_events().push_back(wake(step.queue));
        }
    }
}
