//! Decides which peers to ping.
//!
//! A node of a small cluster *watches* all peers: it pings each one that is quiet for `ping_interval_ms`. In a large
//! cluster it watches only its co-owners, the peers that it has just worked with, and those that have missed a ping.
//! The cost of an idle node then hardly grows with the cluster.

use moim_core::NodeId;
use moim_protocol::options::Options;
use moim_protocol::status::PeerState;

use super::{Peer, Peers};

/// A peer that is not watched is pinged when it has been quiet for this many milliseconds.
const UNWATCHED_INTERVAL_MS: u64 = 10_000;

/// A peer is watched for this many ping intervals after a request or reply.
const WATCHED_INTERVALS: u64 = 3;

/// The shortest time between two rounds of pings to all peers, in milliseconds.
const ROLL_CALL_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Pings {
    /// The interval for watched peers at the last tick. It grows with their number.
    interval_ms: u64,
    next_roll_call_mono_ms: u64,
}

impl Peers {
    /// Watches a peer for a short time, because this node needs to know soon if it fails.
    #[inline]
    pub fn watch(&mut self, node: NodeId, mono_ms: u64) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.used_mono_ms = Some(mono_ms);
        }
    }

    /// How many milliseconds longer than a watched peer any healthy peer can be quiet.
    pub fn extra_quiet_ms(&self) -> u64 {
        if self.is_large() { UNWATCHED_INTERVAL_MS } else { 0 }
    }

    /// Updates the state of every peer, and returns the connected peers that should be pinged. `always_watched` is sorted.
    pub fn tick(
        &mut self,
        always_watched: &[NodeId],
        mono_ms: u64,
        options: &Options,
    ) -> Vec<NodeId> {
        let (is_small, watched_ms) = (!self.is_large(), WATCHED_INTERVALS * self.pings.interval_ms);
        let is_watched = |node: &NodeId, peer: &Peer| {
            is_small
                || peer.pinged_mono_ms.is_some()
                || peer.state != PeerState::Up
                || peer.used_mono_ms.is_some_and(|used_ms| mono_ms <= used_ms + watched_ms)
                || always_watched.binary_search(node).is_ok()
        };
        let watched = self.by_id.iter().filter(|(node, it)| it.connected && is_watched(node, it));
        let least_ms =
            watched.count() as u64 * 1_000 / u64::from(options.pings_per_second_max.max(1));
        self.pings.interval_ms = u64::from(options.ping_interval_ms).max(least_ms);
        let is_roll_call = !is_small && self.begins_roll_call(mono_ms, options);
        let (mut quiet, allowed_stall_ms) = (Vec::new(), self.allowed_stall_ms());
        for (node, peer) in &mut self.by_id {
            let interval_ms = if is_roll_call || is_watched(node, peer) {
                self.pings.interval_ms
            } else {
                UNWATCHED_INTERVAL_MS
            };
            if peer.connected && mono_ms >= peer.heard_mono_ms + interval_ms {
                peer.pinged_mono_ms.get_or_insert_with(|| mono_ms.max(peer.excused_mono_ms));
                quiet.push(*node);
            }
            peer.judge(mono_ms, allowed_stall_ms, options);
        }
        // This comes last, because this node may have stalled itself.
        self.stalls.retain(|&(_, until_ms)| mono_ms < until_ms);
        quiet
    }

    /// Whether to ping all peers now, because two machines are falling silent. This node may be the one that is cut off,
    /// and must not count on the peers that it does not watch.
    fn begins_roll_call(&mut self, mono_ms: u64, options: &Options) -> bool {
        let limit_ms = u64::from(options.silence_ms) * 2 / 3;
        let is_overdue = |peer: &&Peer| {
            peer.connected && peer.pinged_mono_ms.is_some_and(|at_ms| mono_ms >= at_ms + limit_ms)
        };
        let mut overdue = self.by_id.values().filter(is_overdue);
        let Some(new) = overdue.clone().find(|it| it.state == PeerState::Up) else { return false };
        let begins = mono_ms >= self.pings.next_roll_call_mono_ms
            && overdue.any(|other| other.info.member.machine != new.info.member.machine);
        if begins {
            self.pings.next_roll_call_mono_ms = mono_ms + ROLL_CALL_MS;
        }
        begins
    }
}
