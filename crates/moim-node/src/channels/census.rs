//! Counts the subscribers of a stalled peer, so that `PUBLISH` need not wait for that peer.
//!
//! A node sends a *census* of its subscriptions to all peers, if they are few and have not changed lately. It withdraws the census
//! when they change. A peer that has sent nothing has no subscribers.

use bytes::Bytes;
use moim_commands::glob;
use moim_commands::program::Channel;
use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::pubsub::{
    ChannelMessage, Kind, SURVEY_ENTRY_BYTES, Selection, Subscriptions, Survey, Topic,
};
use moim_state::node_state::{NodeState, Timer};

use super::routes::Route;
use super::{Awaited, send};

/// The most bytes of a census. A pattern counts [`PATTERN_FACTOR`] times, because it must be matched.
const BYTES_MAX: usize = 32 << 10;
const PATTERN_FACTOR: usize = 16;

/// A node sends its census when its subscriptions have not changed for this many milliseconds for each peer.
const QUIET_MS_PER_PEER: u64 = 25;

/// A request probes a peer after this many times `late_ms`. By then a withdrawal has usually arrived.
pub(super) const PATIENCE: u64 = 3;

/// The number of peers that relay a withdrawal.
const RELAYS: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Censuses {
    /// `None` if the peer has withdrawn its census.
    of_peers: VecMap<NodeId, Option<Vec<Topic>>>,
    /// The number of changes of this node's subscriptions that have been handled.
    changes: u64,
    /// The time of the last change, until the census has been taken.
    changed_mono_ms: Option<u64>,
    is_withdrawn: bool,
    /// The peers that have kept a request waiting, and are still late.
    stalled: Vec<NodeId>,
    timer_mono_ms: u64,
}

impl Censuses {
    pub(super) fn on_census(&mut self, from: NodeId, topics: Option<Vec<Topic>>) {
        self.of_peers.insert(from, topics);
    }

    /// The nodes of this data centre that may have subscribers.
    pub(super) fn listeners(&self, all: &Subscriptions, state: &NodeState) -> Vec<NodeId> {
        let peers = self.of_peers.iter().filter(|(_, it)| !it.as_ref().is_some_and(Vec::is_empty));
        let own = (self.is_withdrawn || all.subscribers() > 0).then(|| state.own());
        peers.map(|(&peer, _)| peer).filter(|&peer| state.is_near(peer)).chain(own).collect()
    }

    /// Withdraws this node's census if its subscriptions have changed. Returns whether it does.
    pub(super) fn follow(&mut self, all: &Subscriptions, state: &mut NodeState) -> bool {
        if self.changes != all.changes() {
            self.changes = all.changes();
            self.changed_mono_ms = Some(state.now.mono_ms);
            if !std::mem::replace(&mut self.is_withdrawn, true) {
                withdraw(state);
                return true;
            }
        }
        false
    }

    /// Sends this node's census if it is due.
    pub(super) fn on_tick(&mut self, all: &Subscriptions, state: &mut NodeState) {
        self.of_peers.retain(|&peer, _| state.peers.is_connected(peer));
        let quiet_ms = || QUIET_MS_PER_PEER * state.peers.iter().count() as u64;
        if self.changed_mono_ms.take_if(|it| *it + quiet_ms() <= state.now.mono_ms).is_some()
            && let Some(topics) = take(all)
        {
            self.is_withdrawn = false;
            for peer in state.peers.connected() {
                send(peer, ChannelMessage::Census(Some(topics.clone())), state);
            }
        }
    }

    pub(super) fn greet(&mut self, peer: NodeId, all: &Subscriptions, state: &mut NodeState) {
        self.of_peers.remove(&peer);
        if self.changes > 0 {
            let topics = if self.is_withdrawn { None } else { take(all) };
            send(peer, ChannelMessage::Census(topics), state);
        }
    }

    /// Finds out whether the peers that keep a request waiting have stalled.
    pub(super) fn watch(&mut self, oldest: &Awaited, state: &mut NodeState) {
        let now_ms = state.now.mono_ms;
        let patience_ms = PATIENCE * u64::from(state.options.late_ms);
        let is_timer_due = self.timer_mono_ms <= now_ms;
        let mut next_ms = oldest.since_mono_ms + patience_ms;
        if next_ms <= now_ms {
            next_ms = now_ms + patience_ms;
            for &peer in &oldest.nodes {
                if state.is_late(peer) && !self.stalled.contains(&peer) {
                    self.stalled.push(peer);
                } else if is_timer_due {
                    state.probe(peer, None);
                }
            }
        }
        if is_timer_due {
            self.timer_mono_ms = next_ms;
            state.timers.set(next_ms, Timer::Channels);
        }
    }

    /// Calls a function for each stalled peer whose subscriptions are known.
    pub(super) fn each_stalled(
        &mut self,
        state: &mut NodeState,
        mut visit: impl FnMut(NodeId, &[Topic], &mut NodeState),
    ) {
        // A census does not pass a failed link, so it may be outdated once the peer is silent.
        self.stalled.retain(|&peer| state.is_late(peer) && state.is_linked(peer));
        for &peer in &self.stalled {
            match self.of_peers.get(&peer) {
                Some(Some(topics)) => visit(peer, topics, state),
                Some(None) => {}
                None => visit(peer, &[], state),
            }
        }
    }
}

/// Further copies go through other peers, because a slow link looks like a stall.
fn withdraw(state: &mut NodeState) {
    let peers = state.peers.connected();
    for (at, &to) in peers.iter().enumerate() {
        send(to, ChannelMessage::Census(None), state);
        for &relay in peers[at + 1..].iter().chain(&peers[..at]).take(RELAYS) {
            Route { to, relay: Some(relay) }.send(ChannelMessage::Census(None), state);
        }
    }
}

/// Returns this node's census, unless it is too large.
fn take(all: &Subscriptions) -> Option<Vec<Topic>> {
    let mut bytes = 0;
    let if_it_fits = |topic: Topic| {
        let factor = if topic.kind == Kind::Pattern { PATTERN_FACTOR } else { 1 };
        bytes += factor * (topic.name.len() + SURVEY_ENTRY_BYTES);
        (bytes <= BYTES_MAX && topic.name.len() <= glob::PATTERN_BYTES_MAX).then_some(topic)
    };
    all.topics().map(if_it_fits).collect()
}

/// As in Redis, not even `*` matches the empty name.
pub(super) fn matches(pattern: &[u8], name: &[u8]) -> bool {
    if name.is_empty() { pattern.is_empty() } else { glob::matches(pattern, name) }
}

/// The number of deliveries of a message on a node with these subscriptions.
pub(super) fn deliveries(topics: &[Topic], channel: &Channel) -> u64 {
    let hears = |topic: &&Topic| match (topic.kind, channel.is_sharded) {
        (Kind::Pattern, false) => matches(&topic.name, &channel.name),
        (Kind::Channel, false) | (Kind::Shard, true) => topic.name == channel.name,
        _ => false,
    };
    topics.iter().filter(hears).fold(0, |sum, topic| sum.saturating_add(topic.subscribers))
}

/// The answer to a survey of a node with these subscriptions.
pub(super) fn survey(topics: &[Topic], survey: &Survey) -> Vec<(Bytes, u64)> {
    let is_selected = |topic: &&Topic| match &survey.selection {
        _ if topic.kind != survey.kind => false,
        Selection::All => true,
        Selection::Matching(pattern) => matches(pattern, &topic.name),
        Selection::Named(names) => names.contains(&topic.name),
    };
    topics.iter().filter(is_selected).map(|it| (it.name.clone(), it.subscribers)).collect()
}
