//! Gives all subscribers of a data centre the same order of messages.
//!
//! The reachable member with the lowest id is the *sequencer*. It announces the order in which it has released the batches. The
//! other nodes with subscribers release their batches in that order. The messages still come straight from their publishers. So
//! a node loses no message if the sequencer fails. It only stops following the order.

use std::collections::VecDeque;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::message::fence::ClockReading;
use moim_protocol::pubsub::{ChannelMessage, Publisher};
use moim_state::node_state::{NodeState, Timer};

use super::census::PATIENCE;
use super::ordering::{Arrival, Held};
use super::routes::Route;
use super::send;
use super::streams::Streams;

/// The number of released batches that are announced again to a node that has just got subscribers.
const RECENT_MAX: usize = 256;

/// The most announced batches that a node remembers.
const ANNOUNCED_MAX: usize = 1 << 16;

/// After waiting in vain, a node ignores the order for this many milliseconds, or until the next announcement.
const IGNORED_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Independent,
    Sequencer,
    Follower(NodeId),
}

/// This node's part in the common order. A batch is named by its publisher and its end.
#[derive(Debug, Default)]
pub(super) struct Sequence {
    role: Role,
    /// The peers that get this node's announcements.
    followers: Vec<NodeId>,
    /// The batches that this node has released last, and the number of those that it has not announced.
    recent: VecDeque<(Publisher, u64)>,
    unannounced: usize,
    /// The batches that this node should release next.
    announced: VecDeque<(Publisher, u64)>,
    /// The last announced end of each publisher, when this node last stopped waiting. Those batches do not wait again.
    abandoned: VecMap<Publisher, u64>,
    ignored_until_mono_ms: u64,
    timer_mono_ms: u64,
}

/// The role of this node, if the subscribers need a common order.
fn role_of_node(state: &NodeState) -> Role {
    let is_member = |node| state.record().is_some_and(|it| it.member(node).is_some());
    let peers = state.peers.iter().map(|(peer, _)| peer);
    let routes = peers
        .filter(|&it| state.is_near(it) && is_member(it))
        .filter_map(|it| Route::find(it, state));
    let own = is_member(state.own()).then(|| Route::direct(state.own()));
    match routes.chain(own).min_by_key(|route| route.to) {
        Some(route) if route.to == state.own() => Role::Sequencer,
        Some(Route { to, relay: None }) => Role::Follower(to),
        _ => Role::Independent,
    }
}

/// Whether further batches of a publisher can be expected.
fn is_running((node, run): Publisher, streams: &Streams, state: &NodeState) -> bool {
    if node == state.own() {
        return run == state.run;
    }
    let (heard, _) = state.clock_of(node);
    Route::find(node, state).is_some_and(|route| match route.relay {
        _ if heard.run == run => true,
        // A peer can publish before its first clock report has arrived.
        None => heard == ClockReading::default(),
        // A relay passes on no clock reports, so only the batches show a new run.
        Some(_) => streams.expected((node, run)) > 0,
    })
}

impl Sequence {
    pub(super) fn is_sequencer(&self) -> bool {
        self.role == Role::Sequencer
    }

    /// Chooses this node's role. `listeners` are the nodes of its data centre that may have subscribers.
    pub(super) fn choose_role(&mut self, mut listeners: Vec<NodeId>, state: &mut NodeState) {
        // A sequencer must receive every message, which a large cluster avoids if it can.
        let listeners_min = if state.peers.is_large() { 2 } else { 1 };
        let is_needed = listeners.len() >= listeners_min;
        self.role = if is_needed { role_of_node(state) } else { Role::Independent };
        self.announce(state);
        listeners.retain(|&node| self.is_sequencer() && node != state.own());
        for &node in &listeners {
            if !self.followers.contains(&node) && !self.recent.is_empty() {
                send(node, ChannelMessage::Order(self.recent.iter().copied().collect()), state);
            }
        }
        self.followers = listeners;
    }

    pub(super) fn note_released(&mut self, from: Publisher, end: u64) {
        self.recent.push_back((from, end));
        self.unannounced += 1;
    }

    /// Tells the followers which batches this node has released since the last call.
    pub(super) fn announce(&mut self, state: &mut NodeState) {
        if self.unannounced == 0 {
            return;
        }
        let first = self.recent.len() - std::mem::take(&mut self.unannounced);
        for &node in &self.followers {
            send(node, ChannelMessage::Order(self.recent.range(first..).copied().collect()), state);
        }
        self.recent.drain(..self.recent.len().saturating_sub(RECENT_MAX));
    }

    /// Accepts the announcement of any peer, because a new sequencer may know its role before this node does.
    pub(super) fn on_order(&mut self, batches: Vec<(Publisher, u64)>) {
        self.announced.extend(batches);
        self.announced.drain(..self.announced.len().saturating_sub(ANNOUNCED_MAX));
        self.ignored_until_mono_ms = 0;
    }

    /// Returns the publisher whose first batch may be released now.
    pub(super) fn choose(
        &mut self,
        held: &Held,
        streams: &Streams,
        has_subscribers: bool,
        state: &mut NodeState,
    ) -> Option<Publisher> {
        while let Some(&(from, end)) = self.announced.front()
            && (held.released(from, streams) >= end
                || (streams.expected(from) < end && !is_running(from, streams, state)))
        {
            self.announced.pop_front();
        }
        let due = self.announced.front().map(|&(from, _)| from);
        let may_pass = |from: Publisher, arrival: &Arrival| {
            Some(from) == due
                || !arrival.has_messages()
                || self.abandoned.get(&from).is_some_and(|&end| arrival.batch.first < end)
        };
        let (from, is_due, arrived_mono_ms) = held
            .ready(streams, state)
            .map(|(from, it)| (from, may_pass(from, it), it.mono_ms))
            .min_by_key(|&(_, is_due, mono_ms)| (!is_due, mono_ms))?;
        (is_due || !has_subscribers || !self.keeps_waiting(arrived_mono_ms, streams, state))
            .then_some(from)
    }

    /// Whether a batch that arrived at this time should still wait for its place in the order.
    fn keeps_waiting(
        &mut self,
        arrived_mono_ms: u64,
        streams: &Streams,
        state: &mut NodeState,
    ) -> bool {
        let now_ms = state.now.mono_ms;
        let Role::Follower(sequencer) = self.role else { return false };
        if now_ms < self.ignored_until_mono_ms {
            return false;
        }
        let waited_ms = now_ms - arrived_mono_ms;
        let patience_ms = PATIENCE * u64::from(state.options.late_ms);
        let limit_ms = u64::from(state.options.silence_ms.min(state.options.request_timeout_ms));
        if waited_ms >= limit_ms || (waited_ms >= patience_ms && state.is_late(sequencer)) {
            self.abandoned.retain(|&from, _| is_running(from, streams, state));
            for (from, end) in self.announced.drain(..) {
                self.abandoned.insert(from, end);
            }
            self.ignored_until_mono_ms = now_ms + IGNORED_MS;
            return false;
        }
        if self.timer_mono_ms <= now_ms {
            self.timer_mono_ms = arrived_mono_ms + patience_ms;
            if waited_ms >= patience_ms {
                self.timer_mono_ms = now_ms + patience_ms;
                state.probe(sequencer, None);
            }
            state.timers.set(self.timer_mono_ms, Timer::Channels);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use moim_protocol::pubsub::{Batch, Item, Publication};

    use super::*;

    #[test]
    fn a_follower_waits_for_an_announced_batch_unless_its_publisher_has_restarted() {
        let (late, early) = ((NodeId(3), 1), (NodeId(2), 1));
        for (heard_run, released) in [(None, None), (Some(1), None), (Some(2), Some(early))] {
            let (mut state, mut held) = (NodeState::first_of_three(), Held::default());
            if let Some(run) = heard_run {
                state.hear_clock(late.0, ClockReading { run, mono_ms: 1 });
            }
            let message =
                Publication { is_sharded: false, channel: "a".into(), payload: "b".into() };
            let batch =
                Batch { run: 1, first: 0, after: vec![], items: vec![Item::Plain(message)] };
            held.push(early, Arrival { batch, detour: None, mono_ms: state.now.mono_ms });
            let mut streams = Streams::default();
            streams.of(early).expected = 1;
            let mut sequence = Sequence { role: Role::Follower(early.0), ..Sequence::default() };
            sequence.on_order(vec![(late, 1), (early, 1)]);
            assert_eq!(
                sequence.choose(&held, &streams, true, &mut state),
                released,
                "{heard_run:?}"
            );
        }
    }

    #[test]
    fn behind_a_relay_the_batches_show_which_run_of_a_publisher_is_running() {
        let (mut state, node) = (NodeState::first_of_three(), NodeId(3));
        state.peers.down(node, state.now.mono_ms, &state.options);
        assert_eq!(Route::find(node, &state).unwrap().relay, Some(NodeId(2)));
        let mut streams = Streams::default();
        assert!(!is_running((node, 1), &streams, &state));
        state.hear_clock(node, ClockReading { run: 1, mono_ms: 1 });
        streams.of((node, 2)).expected = 1;
        assert!(is_running((node, 2), &streams, &state));
    }
}
