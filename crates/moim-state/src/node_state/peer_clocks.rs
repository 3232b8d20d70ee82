//! Learns the peers' clocks from the messages of version 0.5.0, while the cluster is below feature
//! level 5. That version answers no question about its clock, so the node cannot correct its time.
//!
//! Two mistakes are still prevented. A node whose clock is far ahead reclaims values only by the
//! majority's timestamps, which anti-entropy reports. The leader of a consistent group uses the
//! majority's time, which the votes report.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::sort::CompactSort as _;
use moim_protocol::api::Now;
use moim_protocol::consensus::Round;

use super::NodeState;

#[derive(Debug)]
pub(super) struct PeerClocks {
    /// How many milliseconds each peer's clock is behind this node's. Negative if it is ahead.
    behind_ms: VecMap<NodeId, i64>,
    /// Each voter's wall clock, and this node's monotonic clock at the same moment.
    votes: VecMap<NodeId, (u64, u64)>,
    /// The time of the latest turn.
    last: Now,
    /// The largest tolerated difference between clocks.
    skew_ms: u64,
}

impl PeerClocks {
    pub(super) fn new(now: Now, skew_ms: u64) -> Self {
        Self { behind_ms: VecMap::new(), votes: VecMap::new(), last: now, skew_ms }
    }

    /// Advances to the time of a new turn, and forgets the peers' times if the clock has jumped.
    pub(super) fn pass(&mut self, now: Now) {
        let expected_ms = self.last.wall_ms + now.mono_ms.saturating_sub(self.last.mono_ms);
        if now.wall_ms.abs_diff(expected_ms) > self.skew_ms {
            self.behind_ms.clear();
        }
        self.last = now;
    }

    fn hear(&mut self, peer: NodeId, time: Hlc) {
        let difference = i128::from(self.last.wall_ms) - i128::from(time.millis());
        self.behind_ms.insert(peer, i64::try_from(difference).unwrap_or(i64::MAX));
    }

    /// This node's time, unless it is far from the time that most voters have reached.
    pub(super) fn voted_ms(&self) -> u64 {
        let Now { mono_ms, wall_ms } = self.last;
        let voted = self.votes.values().map(|(voted_ms, at_ms)| voted_ms + (mono_ms - at_ms));
        let mut clocks: Vec<u64> = voted.chain([wall_ms]).collect();
        clocks.compact_sort();
        let reached_ms = clocks[(clocks.len() - 1) / 2];
        if reached_ms.abs_diff(wall_ms) > self.skew_ms { reached_ms } else { wall_ms }
    }

    /// The time that most clocks have reached, in Unix milliseconds, or 0 if that is unknown.
    pub(super) fn passed_ms(&self, is_alone: bool) -> u64 {
        if self.behind_ms.is_empty() {
            return if is_alone { self.last.wall_ms } else { 0 };
        }
        let mut behind: Vec<i64> = self.behind_ms.values().copied().chain([0]).collect();
        behind.compact_sort();
        let most = u64::try_from(behind[behind.len() / 2]).unwrap_or(0);
        self.last.wall_ms.saturating_sub(if most > self.skew_ms { most } else { 0 })
    }
}

impl NodeState {
    /// Records the timestamp with which a peer has begun a comparison.
    pub fn hear_time(&mut self, peer: NodeId, time: Hlc) {
        self.peer_clocks.hear(peer, time);
    }

    /// Records the clock in a vote, unless the vote took so long that the reading says little.
    pub fn hear_voter_time(&mut self, voter: NodeId, round: &Round, wall_ms: u64) {
        let trip_ms = self.now.mono_ms.saturating_sub(round.sent_mono_ms);
        let is_fresh = round.ballot.run == self.run && trip_ms <= self.peer_clocks.skew_ms / 2;
        if is_fresh && voter != self.own() {
            self.peer_clocks.votes.insert(voter, (wall_ms, self.now.mono_ms));
        }
    }

    /// Forgets the times of all other peers, because this node no longer compares with them.
    pub fn keep_times_of(&mut self, peers: &[NodeId]) {
        self.peer_clocks.behind_ms.retain(|peer, _| peers.contains(peer));
        self.peer_clocks.votes.retain(|peer, _| peers.contains(peer));
    }

    /// How far this node's time was ahead of a peer's last timestamp, in milliseconds.
    pub fn clock_lead_ms(&self, peer: NodeId) -> Option<u64> {
        let behind_ms = self.peer_clocks.behind_ms.get(&peer)?;
        Some(u64::try_from(*behind_ms).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn at(seconds: u64, ahead_ms: u64) -> Now {
        Now { mono_ms: seconds * 1_000, wall_ms: 10 * HOUR_MS + seconds * 1_000 + ahead_ms }
    }

    fn clocks(others: &[u64]) -> PeerClocks {
        let mut clocks = PeerClocks::new(at(0, HOUR_MS), 5_000);
        for (node, &ahead_ms) in (2..).zip(others) {
            clocks.hear(NodeId(node), Hlc::from_millis(at(0, ahead_ms).wall_ms));
        }
        clocks
    }

    #[test]
    fn the_majority_of_clocks_decides() {
        for (others, right) in [
            (&[0, 0][..], 0),
            (&[0], 0),
            (&[0, HOUR_MS], HOUR_MS),
            (&[0, 0, HOUR_MS], 0),
            (&[HOUR_MS - 4_000, HOUR_MS + 4_000], HOUR_MS),
            (&[2 * HOUR_MS, 2 * HOUR_MS], HOUR_MS),
        ] {
            assert_eq!(clocks(others).passed_ms(false), at(0, right).wall_ms, "{others:?}");
        }
    }

    #[test]
    fn a_leader_far_from_its_voters_uses_their_time() {
        for (own_ms, voters, used_ms) in [
            (105, &[100, 900][..], 105),
            (105, &[100, 1], 105),
            (105, &[], 105),
            (900, &[100, 101], 101),
            (1, &[100, 101], 100),
            (900, &[100], 100),
            (100, &[900], 100),
        ] {
            let mut clocks = PeerClocks::new(Now { mono_ms: 0, wall_ms: own_ms }, 10);
            for (node, &wall_ms) in (2..).zip(voters) {
                clocks.votes.insert(NodeId(node), (wall_ms, 0));
            }
            assert_eq!(clocks.voted_ms(), used_ms, "{own_ms} {voters:?}");
        }
    }

    #[test]
    fn a_node_waits_for_peers_after_a_start_or_a_clock_jump() {
        let mut clocks = PeerClocks::new(at(0, 0), 5_000);
        assert_eq!((clocks.passed_ms(false), clocks.passed_ms(true)), (0, at(0, 0).wall_ms));
        clocks.hear(NodeId(2), Hlc::from_millis(at(0, 0).wall_ms));
        clocks.pass(at(9, 100));
        assert_eq!(clocks.passed_ms(false), at(9, 100).wall_ms);
        clocks.pass(at(10, HOUR_MS));
        assert_eq!(clocks.passed_ms(false), 0);
        clocks.pass(at(70, HOUR_MS));
        assert_eq!(clocks.passed_ms(false), 0, "no peer has reported");
        clocks.hear(NodeId(2), Hlc::from_millis(at(70, 0).wall_ms));
        assert_eq!(clocks.passed_ms(false), at(70, 0).wall_ms);
    }
}
