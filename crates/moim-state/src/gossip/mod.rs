//! Failure detection by gossip. Members relay each other's heartbeats, and a member is declared down when two others
//! suspect it.
//!
//! Every `gossip_period_ms`, each member increments its heartbeat counter and sends the latest states of all members to
//! `gossip_fanout` random peers. Occasionally it also sends them to a member that it believes is dead. A newly
//! connected peer is greeted with such a list, so that both sides of a healed network partition catch up (Demers et
//! al., 1987; van Renesse, Minsky and Hayden, 1998).
//!
//! When a member's counter stops increasing, the [`phi`] accrual detector makes this node suspect it. A node publishes
//! its suspicions as part of its own state, so they spread and expire together with its heartbeat.
//!
//! Invariants:
//!
//! - Lists are joined member by member, in any order and any number of times (INV-4).
//! - Only a member changes its own state.
//! - A suspicion refers to one heartbeat, and the next heartbeat cancels it.
//! - A member is *down* when two live reporters on different machines suspect the same heartbeat, or one if no other
//!   witness is alive. It stays down until a newer heartbeat arrives.
//! - If this node itself pauses, the pause does not count as anyone's silence, and verdicts are suspended for one
//!   period.
//! - Marking a member down never changes ownership.
//! - The bytes, suspicions and profiles in a message are limited (INV-8).
//!
//! This module does not open connections. The server keeps dialling every disconnected member, which is how dead
//! members and seeds are found again. Nor does it decide which peers a request should skip; `peers` does that locally
//! and faster.
//!
//! | module | contents |
//! |---|---|
//! | `member` | this node's view of one member |
//! | [`phi`] | how long a silence must be to raise suspicion |
//! | `spread` | which entries to send to which peers |
//! | `verdict` | counting suspicions and declaring members down |
//! | `duplicate` | detecting two live processes with one id |

mod duplicate;
mod member;
pub mod phi;
mod random;
mod spread;
mod verdict;

#[cfg(test)]
mod tests;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::{VecMap, VecSet};
use moim_protocol::api::BatchId;
use moim_protocol::membership::{Duplicate, MemberInfo, RunMark};
use moim_protocol::message::gossip::{GossipEntry, Heartbeat, PublishedState};
use moim_protocol::mutations::Mutation;
use moim_protocol::options::Options;

use self::duplicate::OtherRun;
use self::member::Member;
use self::phi::Thresholds;
use self::random::SplitMix64;

pub use self::spread::GossipMessage;

/// Each gossip hop adds the period divided by this number to the minimum deviation of the phi detector. In measurements
/// with less, about one heartbeat in ten thousand was late enough to raise a suspicion.
const SPREAD_PER_PERIOD: u32 = 10;

/// Repeated pauses suspend verdicts for at most this many periods of running time. A starved node pauses all the time.
const FROZEN_PERIODS_MAX: u64 = 3;

/// The state of this node's own connection to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The member is connected and responding.
    Talking,
    /// The member is connected but not responding.
    Doubtful,
    /// The member is not connected.
    Lost,
}

/// The values that this node publishes with its next heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnState {
    /// The node will send nothing with a timestamp earlier than this.
    pub low_watermark: Hlc,
    /// Its highest durable batch.
    pub durable: BatchId,
    /// The number of requests that it is coordinating.
    pub load: u32,
    /// Whether it has stopped accepting new requests.
    pub stopping: bool,
    /// Whether it has lost its data and is refilling.
    pub refilling: bool,
}

/// The consequences of a received list that the caller must act on.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct News {
    /// Members whose addresses have changed.
    pub moved: Vec<MemberInfo>,
    /// Whether this node raised its generation. It must be persisted before the next state is sent.
    pub raised: bool,
    /// Set if another process is running with this node's id and this one must give way.
    pub duplicate: Option<Duplicate>,
}

/// One node's view of all members.
#[derive(Debug)]
pub struct Gossip {
    info: MemberInfo,
    /// The generation with which this run started.
    first_generation: u64,
    published: PublishedState,
    durable: BatchId,
    /// The highest durable batch that peers remember for this node, if it exceeded what this run had published at the
    /// time.
    heard_durable: Option<BatchId>,
    profile_news: u32,
    other_run: Option<OtherRun>,
    /// All other members.
    members: VecMap<NodeId, Member>,
    /// The members that this node suspects or that suspect another member. While this is empty, no member's state
    /// depends on reports from others, so counting reporters can be skipped.
    doubts: VecSet<NodeId>,
    /// No connected, unsuspected member can become suspect before this time.
    quiet_until_mono_ms: u64,
    thresholds: Thresholds,
    fanout: usize,
    random: SplitMix64,
    /// The position in the rotation through old entries and profiles.
    rotation: usize,
    /// Whether verdicts are suspended because this node has just been paused.
    is_frozen: bool,
    frozen_until_mono_ms: u64,
    /// The latest end of the suspension. Each further pause moves it by its own length.
    thaws_by_mono_ms: u64,
    /// A deliberate bug for the simulator: one reporter is enough, whichever heartbeat it suspects.
    is_credulous: bool,
}

impl Gossip {
    /// Creates a view without other members. `generation` must exceed that of every earlier run, `run` is this run's
    /// random number, and `seed` drives the random choices.
    pub fn new(info: MemberInfo, generation: u64, run: u64, seed: u64, options: &Options) -> Self {
        let [a, b, c, d, ..] = run.to_be_bytes();
        let published = PublishedState {
            heartbeat: Heartbeat { generation: generation.max(1), counter: 0 },
            run: u32::from_be_bytes([a, b, c, d]),
            ..PublishedState::default()
        };
        Self {
            info,
            first_generation: published.heartbeat.generation,
            published,
            durable: BatchId::default(),
            heard_durable: None,
            profile_news: 0,
            other_run: None,
            members: VecMap::new(),
            doubts: VecSet::new(),
            quiet_until_mono_ms: 0,
            thresholds: Thresholds::new(
                options.gossip_period_ms,
                options.suspicion_deviation_min_ms,
                options.suspicion_phi,
                options.suspicion_phi_lost,
            ),
            fanout: options.gossip_fanout.max(1),
            random: SplitMix64::new(seed),
            rotation: 0,
            is_frozen: false,
            frozen_until_mono_ms: 0,
            thaws_by_mono_ms: 0,
            is_credulous: options.has_bug(Mutation::OneReporter),
        }
    }

    /// Sets the durable batch that earlier runs left on disk, before the first state is published.
    #[must_use]
    pub fn with_durable(mut self, durable: BatchId) -> Self {
        self.durable = durable;
        self
    }

    /// Whether another member said in its latest heartbeat that it is refilling.
    pub fn is_refilling(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.published.refilling)
    }

    /// Replaces the set of members with those of the cluster record. The list may include this node.
    pub fn set_members(&mut self, members: &[MemberInfo], mono_ms: u64) {
        let own = self.info.member.node;
        self.members.retain(|node, _| members.iter().any(|info| info.member.node == *node));
        self.doubts.retain(|node| self.members.contains_key(node));
        for info in members.iter().filter(|info| info.member.node != own) {
            let member = || Member::new(info, &self.thresholds, mono_ms);
            self.members.entry(info.member.node).or_insert_with(member);
        }
        assert!(!self.members.contains_key(&own), "a node would suspect itself");
        self.profile_news = self.news_rounds();
        // Heartbeats that travel more hops arrive less regularly, so silence means less.
        let hops = self.members.len().max(1).ilog(self.fanout + 1);
        self.thresholds.spread_ms = hops * self.thresholds.period_ms / SPREAD_PER_PERIOD;
        self.quiet_until_mono_ms = 0;
        self.assess(mono_ms);
    }

    /// Joins a list of entries received from a peer.
    pub fn hear(&mut self, entries: &[GossipEntry], mono_ms: u64) -> News {
        let mut news = News::default();
        let rounds = self.news_rounds();
        let was_calm = self.doubts.is_empty();
        for entry in entries {
            if entry.member == self.info.member.node {
                self.hear_of_self(entry, &mut news);
                continue;
            }
            // Ignore nodes that are not members in this node's record.
            let Some(member) = self.members.get_mut(&entry.member) else { continue };
            member.join(entry, &self.thresholds, mono_ms);
            self.quiet_until_mono_ms = self.quiet_until_mono_ms.min(member.suspicious_mono_ms());
            if member.is_doubtful() {
                self.doubts.insert(entry.member);
            } else {
                self.doubts.remove(&entry.member);
            }
            if was_calm {
                member.settle(0, mono_ms);
            }
            let generation = entry.published.heartbeat.generation;
            if let Some(info) = entry.profile.as_deref().filter(|info| fits(entry.member, info))
                && member.take_profile(info, generation, rounds)
            {
                news.moved.push(info.clone());
            }
        }
        // With a thousand members, assessing all of them would dominate the cost of a list.
        if !was_calm || !self.doubts.is_empty() {
            self.assess(mono_ms);
        }
        news
    }

    /// Adopts the description that a member sent in its hello, which is always current. Returns whether its addresses
    /// changed.
    pub fn meet(&mut self, info: &MemberInfo) -> bool {
        let rounds = self.news_rounds();
        let Some(member) = self.members.get_mut(&info.member.node) else { return false };
        let generation = member.published.heartbeat.generation;
        let moved = !member::same_addresses(&member.info, info);
        if member.info != *info {
            member.info = info.clone();
            member.profile_generation = generation.max(1);
            member.profile_news = rounds;
        }
        moved
    }

    /// Accounts for a pause of this node, such as a stopped process or a suspended machine. The gap does not count as
    /// silence of other members, and verdicts are suspended until the node has had time to read its messages.
    pub fn pause(&mut self, gap_ms: u64, mono_ms: u64) {
        for member in self.members.values_mut() {
            member.grown_mono_ms = (member.grown_mono_ms + gap_ms).min(mono_ms);
        }
        let period_ms = u64::from(self.thresholds.period_ms);
        self.thaws_by_mono_ms = if std::mem::replace(&mut self.is_frozen, true) {
            self.thaws_by_mono_ms + gap_ms
        } else {
            mono_ms + FROZEN_PERIODS_MAX * period_ms
        };
        self.frozen_until_mono_ms = self.thaws_by_mono_ms.min(mono_ms + period_ms);
    }

    /// Returns this run and its last published batch, as peers remember them.
    pub(crate) fn own_mark(&self) -> RunMark {
        self.own_entry(false).mark()
    }

    /// Returns the heartbeat that this node last published.
    pub fn heartbeat(&self) -> Heartbeat {
        self.published.heartbeat
    }

    /// Returns the latest heartbeat received for a member.
    pub fn heartbeat_of(&self, node: NodeId) -> Option<Heartbeat> {
        self.members.get(&node).map(|member| member.published.heartbeat)
    }

    /// Returns the lowest low watermark that these members have published: none of them will send anything with an
    /// earlier timestamp. A member that is down counts with its last state. A member that was never heard from makes
    /// the result zero.
    pub fn low_watermark(&self, members: impl IntoIterator<Item = NodeId>) -> Hlc {
        let low_watermark = |node: NodeId| match self.members.get(&node) {
            Some(member) => member.published.low_watermark,
            None if node == self.info.member.node => self.published.low_watermark,
            None => Hlc::default(),
        };
        members.into_iter().map(low_watermark).min().unwrap_or_default()
    }

    /// Returns the highest batch that a node is known to have reported as durable, in any generation.
    ///
    /// For this node itself, it returns a batch only if peers remember a higher one than this run had published at the
    /// time. Any result other than `None` then means that the disk has lost acknowledged batches.
    #[inline]
    pub fn heard_durable(&self, node: NodeId) -> Option<BatchId> {
        if node == self.info.member.node {
            return self.heard_durable;
        }
        self.members.get(&node).and_then(|member| member.durable)
    }

    /// Returns the number of heartbeats for which new information is relayed, which is enough to reach all members.
    fn news_rounds(&self) -> u32 {
        2 * (self.members.len() + 1).ilog2() + 4
    }
}

/// Returns the first generation of a run. It exceeds the stored one and, if the clock is right, those of runs whose
/// disk was lost. If the clock is wrong, gossip raises it later.
pub(crate) fn first_generation(stored: u64, wall_ms: u64) -> u64 {
    wall_ms.max(stored.saturating_add(1))
}

/// Whether a profile describes the member whose entry carries it.
fn fits(node: NodeId, info: &MemberInfo) -> bool {
    info.member.node == node
}
