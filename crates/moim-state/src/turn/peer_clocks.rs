//! Estimates the time on most of the cluster's clocks, so that a node with a fast clock does not
//! reclaim live values.
//!
//! A machine's clock can be hours ahead, for example because of a wrong time zone. Values that have
//! expired by that clock are still alive on all other nodes, and if one owner reclaims a value,
//! anti-entropy removes it from the others too. A node whose clock is far ahead of the majority
//! therefore uses the majority's time. After a start or a clock jump, it reclaims nothing until a
//! peer has reported its time.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_protocol::api::Now;

#[derive(Debug)]
pub(super) struct PeerClocks {
    /// How many milliseconds each peer's clock is behind this node's. Negative if it is ahead.
    behind_ms: VecMap<NodeId, i64>,
    /// The time of the latest turn.
    last: Now,
    /// The largest tolerated difference between clocks.
    skew_ms: u64,
}

impl PeerClocks {
    pub(super) fn new(now: Now, skew_ms: u64) -> Self {
        Self { behind_ms: VecMap::new(), last: now, skew_ms }
    }

    /// Advances to the time of a new turn, and forgets the peers' times if the clock has jumped.
    pub(super) fn pass(&mut self, now: Now) {
        let expected_ms = self.last.wall_ms + now.mono_ms.saturating_sub(self.last.mono_ms);
        if now.wall_ms.abs_diff(expected_ms) > self.skew_ms {
            self.behind_ms.clear();
        }
        self.last = now;
    }

    /// Records the time that a peer reported.
    pub(super) fn hear(&mut self, peer: NodeId, time: Hlc) {
        let difference = i128::from(self.last.wall_ms) - i128::from(time.millis());
        self.behind_ms.insert(peer, i64::try_from(difference).unwrap_or(i64::MAX));
    }

    /// Forgets the times of the peers that no longer report.
    pub(super) fn keep(&mut self, peers: &[NodeId]) {
        self.behind_ms.retain(|peer, _| peers.contains(peer));
    }

    /// How far this node's clock was ahead of a peer's when that last reported its time, in
    /// milliseconds.
    pub(super) fn lead_ms(&self, peer: NodeId) -> Option<u64> {
        self.behind_ms.get(&peer).map(|&behind_ms| u64::try_from(behind_ms).unwrap_or(0))
    }

    /// The time that most clocks have reached, in Unix milliseconds, or 0 if that is unknown.
    pub(super) fn passed_ms(&self, is_alone: bool) -> u64 {
        if self.behind_ms.is_empty() {
            return if is_alone { self.last.wall_ms } else { 0 };
        }
        let mut behind: Vec<i64> = self.behind_ms.values().copied().chain([0]).collect();
        behind.sort_unstable();
        let most = u64::try_from(behind[behind.len() / 2]).unwrap_or(0);
        self.last.wall_ms.saturating_sub(if most > self.skew_ms { most } else { 0 })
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
