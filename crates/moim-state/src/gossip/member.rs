//! This node's view of one other member: the latest state received from it, and when that arrived.

use moim_protocol::api::BatchId;
use moim_protocol::membership::MemberInfo;
use moim_protocol::message::gossip::{GossipEntry, PublishedState, Suspicion};
use moim_protocol::status::MemberState;

use super::phi::{Intervals, Thresholds};

/// The gossip state of one other member.
#[derive(Debug)]
pub(super) struct Member {
    /// The member's description, from the cluster record or from its latest profile.
    pub(super) info: MemberInfo,
    /// The generation that `info` came from, or 0 if it came from the record.
    pub(super) profile_generation: u64,
    /// The number of further local heartbeats that will relay the profile.
    pub(super) profile_news: u32,
    pub(super) published: PublishedState,
    /// The highest batch that it has reported as durable, or `None` if no state has been received.
    pub(super) durable: Option<BatchId>,
    /// When its latest heartbeat arrived, or, before the first, when this node began to wait for one.
    pub(super) grown_mono_ms: u64,
    intervals: Intervals,
    suspect_after_ms: u64,
    lost_after_ms: u64,
    /// Whether this node suspects it at its current heartbeat.
    pub(super) suspected: bool,
    /// Whether enough live reporters have suspected it at its current heartbeat.
    pub(super) down: bool,
    pub(super) state: MemberState,
    pub(super) since_mono_ms: u64,
}

impl Member {
    /// Creates a member that has not been heard from yet.
    pub(super) fn new(info: &MemberInfo, thresholds: &Thresholds, mono_ms: u64) -> Self {
        let intervals = Intervals::default();
        Self {
            info: info.clone(),
            profile_generation: 0,
            profile_news: 0,
            published: PublishedState::default(),
            durable: None,
            grown_mono_ms: mono_ms,
            suspect_after_ms: intervals.suspect_after_ms(thresholds),
            lost_after_ms: intervals.lost_after_ms(thresholds),
            intervals,
            suspected: false,
            down: false,
            state: MemberState::Unknown,
            since_mono_ms: mono_ms,
        }
    }

    /// Joins a gossip entry about the member (INV-4). A newer heartbeat cancels all suspicions.
    pub(super) fn join(&mut self, entry: &GossipEntry, thresholds: &Thresholds, mono_ms: u64) {
        self.durable = self.durable.max(Some(entry.durable));
        if entry.published <= self.published {
            return;
        }
        let (before, after) = (self.published.heartbeat, entry.published.heartbeat);
        debug_assert!(before <= after, "a join moved the heartbeat backwards");
        if after > before {
            if after.generation == before.generation {
                let interval_ms = mono_ms.saturating_sub(self.grown_mono_ms);
                self.intervals.add(interval_ms, thresholds);
                self.suspect_after_ms = self.intervals.suspect_after_ms(thresholds);
                self.lost_after_ms = self.intervals.lost_after_ms(thresholds);
                let is_stricter = self.lost_after_ms <= self.suspect_after_ms;
                debug_assert!(is_stricter, "a disconnected member must be suspected sooner");
            }
            self.grown_mono_ms = mono_ms;
            self.suspected = false;
            self.down = false;
        }
        self.published = entry.published.clone();
    }

    /// Adopts a profile if it is from a later generation. Returns whether the member's addresses changed.
    pub(super) fn take_profile(&mut self, info: &MemberInfo, generation: u64, news: u32) -> bool {
        if generation <= self.profile_generation {
            return false;
        }
        let moved = !same_addresses(&self.info, info);
        self.info = info.clone();
        self.profile_generation = generation;
        self.profile_news = news;
        moved
    }

    /// Whether the member has been silent long enough to be suspected. `lost` means that there is no connection to it.
    pub(super) fn is_suspicious(&self, mono_ms: u64, lost: bool) -> bool {
        let after_ms = if lost { self.lost_after_ms } else { self.suspect_after_ms };
        mono_ms.saturating_sub(self.grown_mono_ms) >= after_ms
    }

    /// Returns when the member will become suspect if it stays connected but silent.
    pub(super) fn suspicious_mono_ms(&self) -> u64 {
        self.grown_mono_ms + self.suspect_after_ms
    }

    /// Whether this node suspects the member, or the member suspects any other.
    pub(super) fn is_doubtful(&self) -> bool {
        self.suspected || !self.published.suspects.is_empty()
    }

    /// Updates the member's state, given the number of reporters that suspect it.
    pub(super) fn settle(&mut self, reporters: usize, mono_ms: u64) {
        let state = match () {
            () if self.down => MemberState::Down,
            () if reporters > 0 => MemberState::Suspect,
            () if self.published.heartbeat.generation == 0 => MemberState::Unknown,
            () if self.published.stopping => MemberState::Stopping,
            () => MemberState::Alive,
        };
        if state != self.state {
            self.state = state;
            self.since_mono_ms = mono_ms;
        }
    }

    pub(super) fn phi(&self, mono_ms: u64, thresholds: &Thresholds) -> f64 {
        self.intervals.phi(mono_ms.saturating_sub(self.grown_mono_ms), thresholds)
    }

    /// Returns a suspicion of the member at its current heartbeat.
    pub(super) fn suspicion(&self) -> Suspicion {
        Suspicion { member: self.info.member.node, heartbeat: self.published.heartbeat }
    }

    /// Whether the member's suspicions count: it has been heard from and appears to be alive.
    pub(super) fn is_witness(&self) -> bool {
        self.published.heartbeat.generation > 0
            && !self.suspected
            && !self.down
            && !self.published.stopping
    }

    /// Returns the entry that this node relays about the member.
    pub(super) fn entry(&self, with_profile: bool) -> GossipEntry {
        GossipEntry {
            member: self.info.member.node,
            published: self.published.clone(),
            durable: self.durable.unwrap_or_default(),
            profile: with_profile.then(|| Box::new(self.info.clone())),
        }
    }
}

/// Whether two descriptions of a member have the same addresses.
pub(super) fn same_addresses(a: &MemberInfo, b: &MemberInfo) -> bool {
    let addresses = |info: &MemberInfo| {
        [
            info.peer_address.clone(),
            info.redis_address.clone(),
            info.cluster_address.clone(),
            info.http_address.clone(),
        ]
    };
    addresses(a) == addresses(b)
}
