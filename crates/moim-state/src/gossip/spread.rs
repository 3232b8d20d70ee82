//! Chooses what to gossip and to which peers. Recently changed entries go to a few random peers, in messages of limited
//! size.

use moim_core::NodeId;
use moim_protocol::message::gossip::{GossipEntry, Suspicion};
use moim_protocol::options::Options;
use moim_protocol::status::MemberState;

use super::{Gossip, OwnState, Reach};

/// The number of long-unchanged entries in each list, so that members that missed them eventually receive them.
const OLD_ENTRIES: usize = 4;

/// The number of older profiles in each list.
const OLD_PROFILES: usize = 2;

/// One heartbeat in this many is also sent to a member that is unresponsive or believed dead.
const DEAD_ONE_IN: usize = 4;

/// About this many members greet a newly connected peer with their full list. The others send only their own entry and
/// the peer's.
const FULL_GREETINGS: usize = 8;

/// A list of entries to send to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipMessage {
    /// The recipient.
    pub to: NodeId,
    /// The entries.
    pub entries: Vec<GossipEntry>,
}

impl Gossip {
    /// Increments this node's heartbeat and returns the messages for this round.
    pub fn beat(
        &mut self,
        own: OwnState,
        mono_ms: u64,
        reach: impl Fn(NodeId) -> Reach,
        options: &Options,
    ) -> Vec<GossipMessage> {
        self.speak(own, options);
        let targets = self.targets(&reach, options);
        if targets.is_empty() {
            return Vec::new();
        }
        let entries = self.fresh_entries(mono_ms, options);
        targets.into_iter().flat_map(|to| messages(to, &entries, options)).collect()
    }

    /// Increments this node's heartbeat early because it has a new suspicion, and sends just that news to a few peers.
    pub fn report(
        &mut self,
        own: OwnState,
        reach: impl Fn(NodeId) -> Reach,
        options: &Options,
    ) -> Vec<GossipMessage> {
        self.speak(own, options);
        let reported = self.published.suspects.iter().filter_map(|suspicion| {
            self.members.get(&suspicion.member).map(|member| member.entry(false))
        });
        let entries: Vec<_> = std::iter::once(self.own_entry(false)).chain(reported).collect();
        let targets = self.targets(&reach, options);
        targets.into_iter().flat_map(|to| messages(to, &entries, options)).collect()
    }

    /// Returns the greeting for a newly connected peer: this node's entry, the peer's own entry, and, by random choice,
    /// all others.
    pub fn greet(&mut self, to: NodeId, options: &Options) -> Vec<GossipMessage> {
        let everything = self.random.below(self.members.len().max(1)) < FULL_GREETINGS;
        let mut entries = vec![self.own_entry(true)];
        let others = self.members.iter().filter(|&(&node, _)| node == to || everything);
        let heard = others.filter(|(_, member)| member.published.heartbeat.generation > 0);
        entries.extend(heard.map(|(_, member)| member.entry(member.profile_generation > 0)));
        trim_profiles(&mut entries, options.gossip_profiles_max);
        messages(to, &entries, options)
    }

    /// Advances this node's published state to the next heartbeat.
    fn speak(&mut self, own: OwnState, options: &Options) {
        self.published.heartbeat.counter = self.published.heartbeat.counter.saturating_add(1);
        self.published.low_watermark = own.low_watermark;
        self.published.load = own.load;
        self.published.stopping = own.stopping;
        self.published.refilling = own.refilling;
        debug_assert!(self.durable <= own.durable, "the durable batch moved backwards");
        self.durable = own.durable;
        self.published.suspects = self.suspects(options.gossip_suspects_max);
        self.profile_news = self.profile_news.saturating_sub(1);
        for member in self.members.values_mut() {
            member.profile_news = member.profile_news.saturating_sub(1);
        }
        self.rotation = self.rotation.wrapping_add(1);
    }

    /// Returns the suspicions to publish. If there are more than `limit`, members that are not down yet come first, and
    /// the rest rotate. Each reporter omits different members, so that every suspect still gets two reporters.
    fn suspects(&self, limit: usize) -> Vec<Suspicion> {
        let suspected = self.members.values().filter(|member| member.suspected);
        let own = self.info.member.node.0;
        let mut ranked: Vec<_> = suspected
            .map(|member| {
                let turn = if member.down { self.published.heartbeat.counter } else { 0 };
                let node = member.info.member.node.0;
                let mut text = [0; 24];
                for (part, number) in text.as_chunks_mut::<8>().0.iter_mut().zip([own, node, turn])
                {
                    part.copy_from_slice(&number.to_be_bytes());
                }
                (member.down, moim_core::fingerprint(&text), member.suspicion())
            })
            .collect();
        ranked.sort_unstable();
        ranked.truncate(limit);
        ranked.into_iter().map(|(_, _, suspicion)| suspicion).collect()
    }

    /// Returns the recipients for this round: the next live member in id order, some random peers, and occasionally a
    /// dead member.
    ///
    /// The fixed successor ensures that every member receives gossip in every period. With only random targets, one
    /// member in twenty would hear nothing for a period, and some for several, so silence would be weak evidence.
    fn targets(&mut self, reach: &impl Fn(NodeId) -> Reach, options: &Options) -> Vec<NodeId> {
        let (mut living, mut dead) = (Vec::new(), Vec::new());
        for (&node, member) in &self.members {
            match reach(node) {
                Reach::Talking if member.state != MemberState::Down => living.push(node),
                Reach::Talking | Reach::Doubtful => dead.push(node),
                Reach::Lost => {}
            }
        }
        let own = self.info.member.node;
        let mut targets = Vec::with_capacity(options.gossip_fanout + 1);
        if !living.is_empty() {
            let next = living.partition_point(|&node| node < own) % living.len();
            targets.push(living.remove(next));
        }
        let drawn = options.gossip_fanout.saturating_sub(1);
        targets.extend(self.random.draw(&mut living, drawn));
        if targets.is_empty() || self.random.below(DEAD_ONE_IN) == 0 {
            targets.extend(self.random.draw(&mut dead, 1));
        }
        let most = options.gossip_fanout.max(1) + 1;
        debug_assert!(targets.len() <= most, "a heartbeat has too many targets");
        targets
    }

    /// Returns this node's entry, the recently updated entries, and a few of the others in rotation.
    fn fresh_entries(&self, mono_ms: u64, options: &Options) -> Vec<GossipEntry> {
        let news_ms = u64::from(self.news_rounds()) * u64::from(options.gossip_period_ms);
        let is_fresh = |grown_mono_ms: u64| mono_ms.saturating_sub(grown_mono_ms) <= news_ms;
        let heard = || self.members.values().filter(|m| m.published.heartbeat.generation > 0);
        let mut entries = vec![self.own_entry(self.profile_news > 0)];
        let fresh = heard().filter(|member| is_fresh(member.grown_mono_ms));
        entries.extend(fresh.map(|member| member.entry(member.profile_news > 0)));
        trim_profiles(&mut entries, options.gossip_profiles_max);
        let old: Vec<_> = heard().filter(|member| !is_fresh(member.grown_mono_ms)).collect();
        entries.extend(by_turns(&old, self.rotation, OLD_ENTRIES).map(|member| member.entry(true)));
        let moved: Vec<_> = heard().filter(|member| member.profile_generation > 0).collect();
        let profiles = by_turns(&moved, self.rotation, OLD_PROFILES);
        entries.extend(profiles.map(|member| member.entry(true)));
        entries
    }

    pub(super) fn own_entry(&self, with_profile: bool) -> GossipEntry {
        GossipEntry {
            member: self.info.member.node,
            published: self.published.clone(),
            durable: self.durable,
            profile: with_profile.then(|| Box::new(self.info.clone())),
        }
    }
}

/// Returns `count` elements, starting further along with each `turn` and wrapping around.
fn by_turns<T>(all: &[T], turn: usize, count: usize) -> impl Iterator<Item = &T> {
    let start = turn.wrapping_mul(count) % all.len().max(1);
    all.iter().cycle().skip(start).take(count.min(all.len()))
}

/// Removes the profiles beyond `limit`. The rotation sends them later.
fn trim_profiles(entries: &mut [GossipEntry], limit: usize) {
    for entry in entries.iter_mut().filter(|entry| entry.profile.is_some()).skip(limit) {
        entry.profile = None;
    }
}

/// Splits a list into messages within the size limit. Every message has at least one entry.
fn messages(to: NodeId, entries: &[GossipEntry], options: &Options) -> Vec<GossipMessage> {
    let mut messages: Vec<GossipMessage> = Vec::new();
    let mut bytes = usize::MAX;
    for entry in entries {
        bytes = bytes.saturating_add(entry.bytes());
        if bytes > options.gossip_message_bytes_max {
            bytes = entry.bytes();
            messages.push(GossipMessage { to, entries: Vec::new() });
        }
        messages.last_mut().expect("the first entry begins a message").entries.push(entry.clone());
    }
    messages
}
