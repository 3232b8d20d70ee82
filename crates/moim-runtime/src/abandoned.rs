//! Keeps the requests of clients that have left during an interruption away from the node.
//!
//! A connection rejects the commands that it has not started. This gate handles the rest: requests
//! that waited for a turn when the stall began, and later requests of commands that had started.
//! They wait until their connection has been checked, and fail if the client has left.

use std::time::Instant;

use moim_protocol::{Input, RequestId};

use crate::handle::Waiting;
use crate::net::interruptions;
use crate::net::liveness::ClientState;

/// How often the loop looks at held requests, in milliseconds.
const POLL_MS: u64 = 5;

/// The requests that wait for a check. The limits of the clients' connections bound their number.
#[derive(Debug, Default)]
pub(crate) struct AbandonedGate {
    held: Vec<Input>,
}

impl AbandonedGate {
    /// When the loop must call [`Self::filter`] again.
    pub(crate) fn wake_mono_ms(&self, mono_ms: u64) -> Option<u64> {
        (!self.held.is_empty()).then_some(mono_ms + POLL_MS)
    }

    /// Leaves only the requests of present clients in a turn's inputs. Returns those that must fail.
    pub(crate) fn filter(&mut self, inputs: &mut Vec<Input>, waiting: &Waiting) -> Vec<RequestId> {
        let mut abandoned = Vec::new();
        if self.held.is_empty() && !inputs.iter().any(|input| request_id(input).is_some()) {
            return abandoned;
        }
        if !self.held.is_empty() {
            // The held requests are older than the new ones.
            let first = inputs.iter().position(|input| request_id(input).is_some());
            let at = first.unwrap_or(inputs.len());
            inputs.splice(at..at, self.held.drain(..));
        }
        let stalls = interruptions::count_stalls(Instant::now());
        let client_of = |input: &Input| {
            let id = request_id(input)?;
            let client = waiting.client(id)?;
            (client.state(stalls) != ClientState::Present).then_some((id, client))
        };
        if !inputs.iter().any(|input| client_of(input).is_some()) {
            return abandoned;
        }
        for input in std::mem::take(inputs) {
            match client_of(&input) {
                None => inputs.push(input),
                Some((id, client)) if client.state(stalls) == ClientState::Left => {
                    abandoned.push(id);
                }
                Some((_, client)) => {
                    client.request_check();
                    self.held.push(input);
                }
            }
        }
        abandoned
    }
}

fn request_id(input: &Input) -> Option<RequestId> {
    match input {
        Input::Request(id, _)
        | Input::SilentRequest(id, _)
        | Input::TransferRequest(id, _)
        | Input::RequestAfter(id, ..) => Some(*id),
        _ => None,
    }
}
