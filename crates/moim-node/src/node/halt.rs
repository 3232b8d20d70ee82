//! Stops a node whose disk has failed, or whose identity another process has.
//!
//! The node ends all its operations at once, but other nodes may still run what it has sent them. A client may read the key
//! after a timeout, to learn the outcome. So the node reports such a failure no sooner than a node that is cut off would.

use std::collections::BTreeMap;

use moim_protocol::api::{Effect, Failure, Intent};
use moim_protocol::rule::Safeguard;
use moim_protocol::{Outcome, RequestId};
use moim_state::node_state::Timer;

use super::Node;

/// The failures of requests that may still take effect.
#[derive(Debug)]
pub(super) struct Doubts {
    /// Until when another node may run each request that was handed to it.
    deadlines: BTreeMap<RequestId, u64>,
    /// The same for the other requests, whose messages only have to arrive.
    others_mono_ms: u64,
    /// The replies, each with the time at which it is due.
    replies: Vec<(u64, Effect)>,
}

impl Node {
    /// Stops serving. Messages that the gate holds are dropped, since their data will never be durable.
    pub(super) fn halt(&mut self, reason: String) {
        let state = &mut self.state;
        if state.halted.is_some() {
            return;
        }
        if state.peers.iter().next().is_some() && state.keeps(Safeguard::HaltWaits) {
            self.doubts = Some(Box::new(Doubts {
                deadlines: self.coordinator.delivery_mut().deadlines(state),
                others_mono_ms: state.now.mono_ms + u64::from(state.options.request_timeout_ms),
                replies: Vec::new(),
            }));
        }
        state.drop_held();
        state.halted = Some(reason.clone());
        self.reject_held_requests();
        self.end_cuts();
        self.advance_moments();
        self.coordinator.end_all(&mut self.state);
        self.fence.end_all(&mut self.state);
        self.replica.end_all(&mut self.state);
        self.anti_entropy.end_all(&mut self.state);
        self.channels.end_all(&mut self.state);
        debug_assert_eq!(self.operations(), 0, "operations remain after the node halted");
        self.state.effects.push(Effect::Halted(reason));
    }

    /// Keeps back this turn's failures that leave a write in doubt, and reports those that are due.
    pub(super) fn delay_doubts(&mut self) {
        let (Some(doubts), state) = (&mut self.doubts, &mut self.state) else { return };
        let now_ms = state.now.mono_ms;
        for effect in std::mem::take(&mut state.effects) {
            match &effect {
                Effect::Reply(id, outcome) if is_in_doubt(outcome) => {
                    let due_ms = doubts.deadlines.remove(id).unwrap_or(doubts.others_mono_ms);
                    state.timers.set(due_ms.max(now_ms + 1), Timer::Doubts);
                    doubts.replies.push((due_ms, effect));
                }
                _ => state.effects.push(effect),
            }
        }
        state.effects.extend(doubts.replies.extract_if(.., |it| it.0 <= now_ms).map(|it| it.1));
    }
}

/// Whether the outcome leaves a write in doubt. No wait would settle [`Failure::Undecided`], which has no deadline.
fn is_in_doubt(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Failed(Failure::Timeout { .. } | Failure::Outranked { .. }) => true,
        Outcome::Failed(Failure::Unavailable { intent, .. }) => *intent == Intent::Write,
        Outcome::Pipeline(outcomes) => outcomes.iter().any(is_in_doubt),
        _ => false,
    }
}
