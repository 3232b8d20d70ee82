//! Collects the requests of a group's next step while the leader syncs the previous one.
//!
//! After an early reply, the next round cannot leave before the leader's copy is durable. A step
//! that began earlier would only wait, and the requests that arrive meanwhile would wait for two
//! more syncs.

use moim_protocol::api::BatchId;
use moim_protocol::rule::Safeguard;
use moim_replication::quorums::{QueueId, Quorums};
use moim_state::node_state::NodeState;

use super::queues::{Gathering, Queues, wake};

/// The first turn after this many milliseconds ends the wait, so that a step notices a slow disk.
/// The group's tick causes such a turn.
const WAIT_MS_MAX: u64 = 20;

/// So many requests start a step at once, because running them takes about as long as a sync.
const REQUESTS_MAX: usize = 256;

impl Queues {
    /// Lets a queue collect requests until a batch is durable.
    pub(super) fn gather_until(&mut self, queue: QueueId, batch: BatchId) {
        self.gathering.push(Gathering { queue, batch, until_mono_ms: None });
    }

    /// Whether the waiting requests of a queue should not start a step yet.
    pub(super) fn keeps_gathering(&mut self, id: QueueId, state: &NodeState) -> bool {
        let Some(gathering) = self.gathering.iter_mut().find(|it| it.queue == id) else {
            return false;
        };
        let requests = self.by_id.get(&id).map_or(0, |queue| queue.waiting.len());
        let waits = (1..REQUESTS_MAX).contains(&requests) && state.keeps(Safeguard::GatheredSteps);
        if waits {
            gathering.until_mono_ms.get_or_insert(state.now.mono_ms + WAIT_MS_MAX);
        }
        waits
    }

    /// Wakes the queues whose wait is over.
    pub(super) fn end_gathering(&mut self, quorums: &mut Quorums, state: &NodeState) {
        self.gathering.retain(|it| {
            let is_over = !state.holds_back(it.batch)
                || state.halted.is_some()
                || it.until_mono_ms.is_some_and(|until_ms| until_ms <= state.now.mono_ms);
            if is_over && it.until_mono_ms.is_some() {
                quorums.step_events().push_back(wake(it.queue));
            }
            !is_over
        });
    }
}
