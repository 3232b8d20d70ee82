//! Retries the current step of an exchange after a late answer or a passing refusal.
//!
//! An exchange can take minutes. If one slow answer ended it, the next exchange would read the same differing ranges
//! again, and might fail in the same way. After a few failures in a row the exchange does end. The next one then
//! repairs the other partitions first, so that one partition cannot hold up the rest.

use moim_core::NodeId;
use moim_protocol::api::ReplicaError;
use moim_protocol::exchange::QuestionKind;
use moim_state::node_state::{NodeState, Timer};

use super::AntiEntropy;

/// The most retries without a finished chunk in between.
const RETRIES_MAX: u8 = 3;

/// The pause before a retry, in milliseconds.
const PAUSE_MS: u64 = 250;

/// Whether the same question may succeed a moment later.
pub(super) fn is_passing(why: &ReplicaError) -> bool {
    matches!(why, ReplicaError::Overloaded | ReplicaError::CatchUp)
}

impl AntiEntropy {
    /// Schedules the failed `step` again, or ends the exchange because of `why`.
    pub(super) fn retry(
        &mut self,
        peer: NodeId,
        step: QuestionKind,
        why: &str,
        state: &mut NodeState,
    ) {
        let id = self.exchanges.draw();
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        if step == QuestionKind::Begin || exchange.retries >= RETRIES_MAX {
            return self.end_exchange(peer, Some(why), state);
        }
        // With a new id, the exchange ignores the answers to its other open questions.
        (exchange.id, exchange.retries) = (id, exchange.retries + 1);
        exchange.undo(step);
        state.timers.set(state.now.mono_ms + PAUSE_MS, Timer::ExchangeChunk(peer, id));
    }
}
