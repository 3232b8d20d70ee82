//! Holds the node's work while its time is in question (`moim_state::time`).
//!
//! A peer's answer usually ends that after one round trip. Until then the node holds the messages of
//! its peers, which is like a delay in the network, and the requests of its clients. A front end has
//! computed the deadline of a held write by the former time. The node therefore rejects that write if
//! the time turns out to be wrong.

use moim_core::NodeId;
use moim_protocol::api::{Correction, Effect, Failure, Input, NotReady, Now, Outcome};
use moim_protocol::message::Message;
use moim_protocol::rule::Safeguard;
use moim_state::time::shift_ms_max;

use super::Node;

/// A node without a time disconnects peers that have not answered after this many milliseconds, or
/// after two request timeouts if those are longer. That is longer than a dispute lasts.
const ANSWER_MS_MAX: u64 = 4_000;

/// The inputs that wait for the time.
#[derive(Debug)]
pub(super) struct HeldInputs {
    /// The node's time when it began to wait.
    since: Now,
    messages: Vec<(NodeId, Message)>,
    requests: Vec<Input>,
}

impl HeldInputs {
    pub(super) fn requests(&self) -> usize {
        self.requests.len()
    }
}

impl Node {
    /// Turns the machine's clocks into this node's time.
    pub fn correction(&self) -> Correction {
        self.state.time.correction()
    }

    /// The node's time between two turns, unless it is in doubt.
    #[inline]
    pub(super) fn certain_time(&self, machine: Now) -> Option<Now> {
        let correction = self.correction();
        let is_certain = self.held.is_none() && correction.ignored_jump_ms(machine) == 0;
        (is_certain || !self.state.keeps(Safeguard::JumpEndsLeases))
            .then(|| correction.apply(machine))
    }

    /// Handles an input, or holds it until the time is settled.
    #[inline]
    pub(super) fn take_input(&mut self, input: Input) {
        if self.state.time.is_in_question() {
            self.begin_holding();
        }
        match &input {
            Input::PeerUp(hello) => self.on_link_change(hello.info.member.node),
            Input::PeerDown(node) => self.on_link_change(*node),
            _ => {}
        }
        let Some(held) = &mut self.held else { return self.on_input(input) };
        match input {
            Input::Peer(_, Message::Clock(_) | Message::Ping | Message::Pong) => {
                self.on_input(input);
            }
            Input::Peer(from, message) => held.messages.push((from, message)),
            Input::Request(..)
            | Input::SilentRequest(..)
            | Input::TransferRequest(..)
            | Input::RequestAfter(..)
            | Input::Channels(_)
            | Input::Tracking(_)
            | Input::Evict(..) => held.requests.push(input),
            _ => self.on_input(input),
        }
    }

    fn begin_holding(&mut self) {
        self.state.follow_time_sources();
        if self.held.is_none() && self.must_hold() {
            self.held = Some(Box::new(HeldInputs {
                since: self.state.now,
                messages: Vec::new(),
                requests: Vec::new(),
            }));
        }
    }

    fn must_hold(&self) -> bool {
        let state = &self.state;
        state.awaits_time() && state.halted.is_none() && state.keeps(Safeguard::AwaitTime)
    }

    /// Drops the messages of a connection that has ended. Those about membership need no time, and
    /// can say why the peer has closed the connection.
    fn on_link_change(&mut self, peer: NodeId) {
        self.state.forget_time_of(peer);
        let Some(held) = &mut self.held else { return };
        let ended: Vec<_> = held.messages.extract_if(.., |(from, _)| *from == peer).collect();
        for (_, message) in ended {
            if matches!(message, Message::Membership(_)) {
                self.on_peer(peer, message);
                self.run_local();
            }
        }
    }

    /// Asks for the time if that is due, and releases the inputs that need not wait any longer.
    #[inline]
    pub(super) fn follow_time(&mut self) {
        self.state.follow_time_sources();
        self.state.poll_time();
        if self.state.time.is_in_question() {
            self.begin_holding();
        }
        if self.held.is_some() {
            self.release_inputs();
        }
    }

    fn release_inputs(&mut self) {
        self.limit_the_wait();
        let must_hold = self.must_hold();
        let state = &self.state;
        let Some(held) = &mut self.held else { return };
        let waited_ms = state.now.mono_ms - held.since.mono_ms;
        // A request fails in the usual way if no peer answers, or if its timeout has passed.
        let is_hopeless = waited_ms >= u64::from(state.options.request_timeout_ms)
            || !state.time_sources().any(|node| state.can_ask(node));
        if must_hold && !is_hopeless && !state.is_stopping() {
            return;
        }
        let step_ms = state.now.wall_ms.abs_diff(held.since.wall_ms + waited_ms);
        let was_wrong = step_ms > shift_ms_max(&state.options);
        let requests = std::mem::take(&mut held.requests);
        if let Some(held) = self.held.take_if(|_| !must_hold) {
            if was_wrong {
                // The node has dated its cluster record by the wrong time.
                self.state.limits.record_seen.0 = 0;
            }
            self.advance_eviction();
            for (from, message) in held.messages {
                self.on_peer(from, message);
                self.run_local();
            }
            // The peers' reports on this node's disk were among those messages.
            self.notice_lost_batches();
            self.end_rejoin_check();
        }
        for request in requests {
            self.release_request(request, was_wrong);
            self.run_local();
        }
    }

    /// Fails the held requests of a node that has halted.
    pub(super) fn reject_held_requests(&mut self) {
        for request in self.held.take().into_iter().flat_map(|held| held.requests) {
            self.on_input(request);
        }
    }

    /// Gives up on peers that do not answer. A node that has a former time goes on with it.
    fn limit_the_wait(&mut self) {
        let Some(held) = &mut self.held else { return };
        let state = &mut self.state;
        let waited_ms = state.now.mono_ms - held.since.mono_ms;
        if !state.lacks_time() {
            if waited_ms >= u64::from(state.options.silence_ms) {
                state.stop_awaiting_time();
            }
        } else if waited_ms >= ANSWER_MS_MAX.max(2 * u64::from(state.options.request_timeout_ms)) {
            let silent: Vec<_> =
                state.time_sources().filter(|&node| state.peers.is_connected(node)).collect();
            for node in silent {
                let reason = "it has not answered the question about its clock".to_owned();
                self.state.effects.push(Effect::Disconnect(node, reason));
                self.on_link_change(node);
                self.on_peer_down(node);
            }
        }
    }

    fn release_request(&mut self, input: Input, was_wrong: bool) {
        let write = match &input {
            Input::Request(id, request) if !request.action.is_read() => Some(*id),
            Input::SilentRequest(id, request)
            | Input::TransferRequest(id, request)
            | Input::RequestAfter(id, request, _)
                if !request.action.is_read() =>
            {
                Some(*id)
            }
            _ => None,
        };
        match write {
            Some(id) if was_wrong && self.state.keeps(Safeguard::StaleDeadlines) => {
                let failure = Failure::NotReady(NotReady::ClockCorrected);
                self.state.effects.push(Effect::Reply(id, Outcome::Failed(failure)));
            }
            _ => self.on_input(input),
        }
    }
}
