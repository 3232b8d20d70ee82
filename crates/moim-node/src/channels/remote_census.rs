//! Keeps copies of the subscriptions in other data centres, so that no request waits for a count.
//!
//! A node sends numbered changes, and repeats its version while nothing changes. A receiver that
//! has missed a change asks for all subscriptions. It uses its older copy meanwhile.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::glob::PATTERN_BYTES_MAX;
use moim_commands::program::Channel;
use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::pubsub::{
    CensusUpdate, ChannelMessage, Kind, SURVEY_ENTRY_BYTES, Selection, Subscriptions, Survey, Topic,
};
use moim_state::node_state::NodeState;

use super::census::matches;
use super::routes::Route;

/// The most bytes of a copy. Requests ask a node that has more.
const COPY_BYTES_MAX: usize = 2 << 20;

/// A pattern counts this many times, because each message must be matched with it.
const PATTERN_FACTOR: usize = 64;

/// The most pairs of bytes that a request may compare in one copy. A costlier request asks the
/// peer, which spreads its matching over several turns.
const MATCHING_COST_MAX: usize = 32 << 20;

/// After looking for changes, a node pauses for a millisecond for each this many bytes of topics.
const SCANNED_BYTES_PER_MS: usize = 1 << 10;

/// The milliseconds after which a node repeats its version.
const REPEAT_MS: u64 = 2_000;

/// The milliseconds between two requests for a peer's subscriptions. The answer can be large.
const RETRY_MS: u64 = 5_000;

/// The number of subscribers of each topic on one node.
#[derive(Debug, Default)]
pub(super) struct Counts(BTreeMap<(Kind, Bytes), u64>);

static NO_SUBSCRIBERS: Counts = Counts(BTreeMap::new());

/// One version of a node's subscriptions.
#[derive(Debug, Default)]
struct Census {
    version: u64,
    counts: Counts,
    is_too_large: bool,
}

#[derive(Debug, Default)]
struct PeerCopy {
    run: u64,
    census: Census,
    retry_mono_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct RemoteCensuses {
    copies: VecMap<NodeId, PeerCopy>,
    /// This node's subscriptions as it has sent them.
    own: Census,
    /// The number of changes of this node's subscriptions that `own` includes.
    changes: u64,
    scan_mono_ms: u64,
    repeat_mono_ms: u64,
}

impl RemoteCensuses {
    /// The last known subscriptions of a node, or `None` if a request must ask that node.
    pub(super) fn of(&self, node: NodeId, state: &NodeState) -> Option<&Counts> {
        if !is_remote(node, state) {
            return None;
        }
        match self.copies.get(&node) {
            Some(copy) if copy.census.is_too_large => None,
            Some(copy) => Some(&copy.census.counts),
            None => Some(&NO_SUBSCRIBERS),
        }
    }

    pub(super) fn on_update(&mut self, from: NodeId, update: CensusUpdate, state: &mut NodeState) {
        let copy = self.copies.entry(from).or_default();
        if copy.run != update.run {
            *copy = PeerCopy { run: update.run, ..PeerCopy::default() };
        }
        if update.version <= copy.census.version {
            return;
        }
        if update.base == 0 {
            copy.census = Census::default();
        }
        if update.base == copy.census.version {
            copy.census.apply(update);
        } else if copy.retry_mono_ms <= state.now.mono_ms {
            copy.retry_mono_ms = state.now.mono_ms + RETRY_MS;
            send(from, ChannelMessage::CensusWanted, state);
        }
    }

    /// Updates a peer that has connected. It may have restarted without its subscribers.
    pub(super) fn greet(&mut self, peer: NodeId, state: &mut NodeState) {
        self.copies.remove(&peer);
        self.send_whole(peer, state);
    }

    pub(super) fn send_whole(&self, peer: NodeId, state: &mut NodeState) {
        if self.own.version > 0 && is_remote(peer, state) {
            let update = self.own.since(&Census::default(), state.run);
            send(peer, ChannelMessage::CensusUpdate(update), state);
        }
    }

    /// Sends this node's changes, or repeats its version.
    pub(super) fn on_tick(&mut self, all: &Subscriptions, state: &mut NodeState) {
        self.copies.retain(|&peer, _| state.peers.get(peer).is_some());
        let peers = state.peers.iter().map(|(peer, _)| peer);
        let peers: Vec<_> = peers.filter(|&peer| is_remote(peer, state)).collect();
        if peers.is_empty() {
            return;
        }
        let now_ms = state.now.mono_ms;
        let version = self.own.version;
        let update = if self.changes != all.changes() && self.scan_mono_ms <= now_ms {
            let (census, bytes) = Census::take(all, version + 1);
            self.changes = all.changes();
            self.scan_mono_ms = now_ms + (bytes / SCANNED_BYTES_PER_MS) as u64;
            let former = std::mem::replace(&mut self.own, census);
            self.own.since(&former, state.run)
        } else if version > 0 && self.repeat_mono_ms <= now_ms {
            CensusUpdate { run: state.run, base: version, version, topics: Some(Vec::new()) }
        } else {
            return;
        };
        self.repeat_mono_ms = now_ms + REPEAT_MS;
        for peer in peers {
            send(peer, ChannelMessage::CensusUpdate(update.clone()), state);
        }
    }
}

impl Census {
    /// Also returns the bytes that were scanned.
    fn take(all: &Subscriptions, version: u64) -> (Self, usize) {
        let mut counts = Counts::default();
        let mut bytes = 0;
        for Topic { kind, name, subscribers } in all.topics() {
            let factor = if kind == Kind::Pattern { PATTERN_FACTOR } else { 1 };
            bytes += factor * (name.len() + SURVEY_ENTRY_BYTES);
            if bytes > COPY_BYTES_MAX || name.len() > PATTERN_BYTES_MAX {
                return (Self { version, is_too_large: true, ..Self::default() }, COPY_BYTES_MAX);
            }
            counts.0.insert((kind, name), subscribers);
        }
        (Self { version, counts, is_too_large: false }, bytes)
    }

    fn since(&self, former: &Self, run: u64) -> CensusUpdate {
        let new = &self.counts.0;
        let old = &former.counts.0;
        let changed = new.iter().filter(|&(key, count)| old.get(key) != Some(count));
        let ended = old.keys().filter(|&key| !new.contains_key(key)).map(|key| (key, &0));
        let topics = changed.chain(ended).map(|((kind, name), &subscribers)| Topic {
            kind: *kind,
            name: name.clone(),
            subscribers,
        });
        let topics = if self.is_too_large { None } else { Some(topics.collect()) };
        CensusUpdate { run, base: former.version, version: self.version, topics }
    }

    fn apply(&mut self, update: CensusUpdate) {
        self.version = update.version;
        self.is_too_large = update.topics.is_none();
        let Some(topics) = update.topics else { return self.counts.0.clear() };
        for Topic { kind, name, subscribers } in topics {
            if subscribers == 0 {
                self.counts.0.remove(&(kind, name));
            } else {
                // A slice would keep the message's whole buffer in memory.
                self.counts.0.insert((kind, Bytes::copy_from_slice(&name)), subscribers);
            }
        }
    }
}

impl Counts {
    /// The number of deliveries of a message, unless matching would take too long.
    pub(super) fn deliveries(&self, channel: &Channel) -> Option<u64> {
        let name = &channel.name;
        if channel.is_sharded {
            return Some(self.get(Kind::Shard, name));
        }
        self.is_cheap_to_match(Kind::Pattern, name).then(|| {
            let patterns = self.of_kind(Kind::Pattern).filter(|(it, _)| matches(it, name));
            patterns
                .map(|(_, count)| count)
                .fold(self.get(Kind::Channel, name), u64::saturating_add)
        })
    }

    /// The answer to a survey, unless matching would take too long.
    pub(super) fn survey(&self, survey: &Survey) -> Option<Vec<(Bytes, u64)>> {
        let kind = survey.kind;
        let all = self.of_kind(kind).map(|(name, count)| (name.clone(), count));
        match &survey.selection {
            Selection::All => Some(all.collect()),
            Selection::Matching(pattern) => self
                .is_cheap_to_match(kind, pattern)
                .then(|| all.filter(|(name, _)| matches(pattern, name)).collect()),
            Selection::Named(names) => {
                let counts = names.iter().map(|name| (name.clone(), self.get(kind, name)));
                let distinct: BTreeMap<_, _> = counts.filter(|(_, count)| *count > 0).collect();
                Some(distinct.into_iter().collect())
            }
        }
    }

    fn get(&self, kind: Kind, name: &Bytes) -> u64 {
        self.0.get(&(kind, name.clone())).copied().unwrap_or(0)
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&Bytes, u64)> {
        let rest = self.0.range((kind, Bytes::new())..);
        rest.take_while(move |(key, _)| key.0 == kind).map(|(key, count)| (&key.1, *count))
    }

    fn is_cheap_to_match(&self, kind: Kind, text: &[u8]) -> bool {
        let bytes: usize = self.of_kind(kind).map(|(name, _)| name.len()).sum();
        bytes.saturating_mul(text.len()) <= MATCHING_COST_MAX
    }
}

/// Whether a node is in another data centre. Such a node sends its subscriptions.
fn is_remote(node: NodeId, state: &NodeState) -> bool {
    node != state.own() && !state.is_near(node)
}

fn send(to: NodeId, message: ChannelMessage, state: &mut NodeState) {
    if let Some(route) = Route::find(to, state) {
        route.send(message, state);
    }
}

#[cfg(test)]
mod tests {
    use moim_protocol::api::Effect;
    use moim_protocol::message::Message;
    use moim_protocol::pubsub::SubscriberId;

    use super::*;

    const PEER: NodeId = NodeId(2);

    /// Each topic has a subscriber of its own.
    fn census(version: u64, topics: &[(Kind, &str)]) -> Census {
        let mut all = Subscriptions::default();
        for (id, (kind, name)) in (0..).zip(topics) {
            all.subscribe(SubscriberId(id), *kind, name.as_bytes());
        }
        Census::take(&all, version).0
    }

    #[test]
    fn a_copy_follows_the_changes_and_recovers_from_a_lost_one() {
        let mut state = NodeState::first_of_three();
        let mut remote = RemoteCensuses::default();
        let mut receive = |update| {
            state.effects.clear();
            remote.on_update(PEER, update, &mut state);
            let asks = matches!(&state.effects[..], [Effect::Send(PEER, Message::Channels(_))]);
            let counts = &remote.copies.get(&PEER).unwrap().census.counts;
            (counts.deliveries(&Channel { is_sharded: false, name: "news".into() }).unwrap(), asks)
        };
        let empty = Census::default();
        let first = census(1, &[(Kind::Channel, "news"), (Kind::Pattern, "n*")]);
        let second = census(2, &[(Kind::Shard, "news"), (Kind::Pattern, "n*")]);
        let third = census(3, &[(Kind::Channel, "news"); 3]);
        assert_eq!(receive(first.since(&empty, 1)), (2, false));
        assert_eq!(receive(second.since(&first, 1)), (1, false));
        assert_eq!(receive(first.since(&empty, 1)), (1, false), "an old update is ignored");
        assert_eq!(receive(third.since(&third, 1)), (1, true));
        assert_eq!(receive(third.since(&empty, 1)), (3, false));
        assert_eq!(receive(first.since(&empty, 2)), (2, false), "the peer has restarted");
    }

    #[test]
    fn thousands_of_channels_are_copied_until_they_exceed_the_limit() {
        let names: Vec<_> = (0..50_000).map(|user| format!("user:{user}")).collect();
        let topics: Vec<_> = names.iter().map(|name| (Kind::Channel, name.as_str())).collect();
        let mut copy = census(1, &topics[..10_000]);
        for (count, sent) in [(10_001, Some(1)), (50_000, None), (2, Some(2))] {
            let next = census(copy.version + 1, &topics[..count]);
            let update = next.since(&copy, 1);
            assert_eq!(update.topics.as_ref().map(Vec::len), sent);
            copy.apply(update);
            assert_eq!((&copy.counts.0, copy.is_too_large), (&next.counts.0, sent.is_none()));
        }
    }
}
