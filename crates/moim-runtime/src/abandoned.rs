//! Keeps the requests of clients that have left during an interruption away from the node.
//!
//! A connection rejects the commands that it has not started. This gate handles the rest: requests
//! that waited for a turn when the stall began, and later requests of commands that had started.
//! They wait until their connection has been checked, and fail if the client has left.
//!
//! The node could also retry a request that it had before the stall. So the first turn after a stall
//! waits for the checks of those requests' connections, and tells the node which ones to give up.
//!
//! A client can also leave while one of its requests is slow. [`SlowRequests`] finds those.
//!
//! Every request names its client for this purpose. `net/lookahead` checks the connections.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use moim_protocol::{Input, RequestId};

use crate::hand_over::HandOver;
use crate::handle::{NodeHandle, Waiting};
use crate::net::interruptions;
use crate::net::liveness::ClientState;
use crate::net::reply_wait::SLOW;

/// How often the loop looks at held requests, in milliseconds.
const POLL_MS: u64 = 5;

/// How often the clients of slow requests are checked.
const SLOW_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The longest time that the first turn after a stall waits for checks.
const CHECKS_WAIT: Duration = Duration::from_millis(250);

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

/// Has the clients of slow requests checked, so that the node does not retry for a client that has left.
#[derive(Debug, Default)]
pub(crate) struct SlowRequests {
    /// No request needs a check before this time.
    due_mono_ms: u64,
}

impl SlowRequests {
    /// When the loop must call [`Self::check`] again.
    pub(crate) fn wake_mono_ms(&self, waiting: &Waiting) -> Option<u64> {
        (waiting.len() > 0).then_some(self.due_mono_ms)
    }

    /// Returns whether [`Self::check`] has work.
    pub(crate) fn is_due(&self, mono_ms: u64) -> bool {
        mono_ms >= self.due_mono_ms
    }

    /// Asks for new checks, and returns the requests whose clients have left by the earlier ones.
    pub(crate) fn check(
        &mut self,
        waiting: &Waiting,
        hand_over: Option<&HandOver>,
        mono_ms: u64,
    ) -> BTreeSet<RequestId> {
        let now = Instant::now();
        let stalls = interruptions::count_stalls(now);
        let mut abandoned = BTreeSet::new();
        let mut longest = Duration::ZERO;
        for (id, waiter) in waiting.all().filter(|(_, it)| !it.is_long_poll) {
            longest = longest.max(now - waiter.since);
            let has_left = if let Some(client) = &waiter.client {
                client.note_slow_request(waiter.since, now);
                client.state(stalls) == ClientState::Left
            } else {
                hand_over.zip(waiter.sender).is_some_and(|(it, sender)| it.is_abandoned(sender))
            };
            if has_left {
                abandoned.insert(id);
            }
        }
        if let Some(hand_over) = hand_over.filter(|_| !abandoned.is_empty()) {
            hand_over.announce_abandoned(&abandoned);
        }
        let pause = SLOW.saturating_sub(longest).max(SLOW_CHECK_INTERVAL);
        self.due_mono_ms = mono_ms + u64::from(pause.subsec_millis());
        abandoned
    }
}

/// Waits for the checks that follow a stall. Returns the waiting requests whose clients have left.
pub(crate) async fn after_stall(
    handle: &NodeHandle,
    hand_over: Option<&HandOver>,
) -> BTreeSet<RequestId> {
    let waiting = &handle.shared().waiting;
    let deadline = Instant::now() + CHECKS_WAIT;
    let pause = || tokio::time::sleep(Duration::from_millis(POLL_MS));
    let awaits_checks = || request_checks(&waiting.borrow());
    while awaits_checks() && Instant::now() < deadline {
        pause().await;
    }
    let mut abandoned = of_departed_clients(&waiting.borrow());
    let Some(hand_over) = hand_over else { return abandoned };

    // Only the sender of a request can check its client.
    let handed_over: Vec<_> =
        waiting.borrow().all().filter_map(|(id, it)| Some((id, it.sender?))).collect();
    let before = hand_over.turns();
    loop {
        hand_over.announce_abandoned(&abandoned);
        let turns = hand_over.turns();
        let is_checked =
            handed_over.iter().all(|(_, (sender, _))| turns[*sender] != before[*sender]);
        if is_checked || Instant::now() >= deadline {
            break;
        }
        hand_over.wake_others();
        pause().await;
    }
    abandoned.extend(handed_over.iter().filter(|it| hand_over.is_abandoned(it.1)).map(|it| it.0));
    abandoned
}

/// Wakes the connections that have waiting requests and need a check. Returns whether there are any.
fn request_checks(waiting: &Waiting) -> bool {
    let stalls = interruptions::count_stalls(Instant::now());
    let mut has_any = false;
    for client in waiting.all().filter_map(|(_, it)| it.client.as_deref()) {
        if client.state(stalls) == ClientState::Unknown {
            client.request_check();
            has_any = true;
        }
    }
    has_any
}

fn of_departed_clients(waiting: &Waiting) -> BTreeSet<RequestId> {
    let stalls = interruptions::count_stalls(Instant::now());
    let states = waiting.all().filter_map(|(id, it)| Some((id, it.client.as_ref()?.state(stalls))));
    states.filter(|it| it.1 == ClientState::Left).map(|it| it.0).collect()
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
