//! The clock by which a leader stamps writes and judges expiry.
//!
//! A group's time never goes back. If one leader's clock were an hour ahead, every lease would end at once, and the next
//! ones would last an hour. Each vote therefore carries the voter's clock, and a leader that is far from the majority
//! uses the majority's time.

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::consensus::Round;
use moim_state::turn::Turn;
use smallvec::SmallVec;

use super::voters::Voters;

/// For each peer, its wall clock and this node's monotonic clock at the same moment.
#[derive(Debug, Default)]
pub(super) struct Clocks(VecMap<NodeId, (u64, u64)>);

impl Clocks {
    /// Records the clock in a vote, unless the vote took so long that the reading says little.
    pub(super) fn note(&mut self, voter: NodeId, round: &Round, wall_ms: u64, turn: &Turn) {
        let trip_ms = turn.now.mono_ms.saturating_sub(round.sent_mono_ms);
        if round.ballot.run == turn.run && trip_ms <= turn.options.max_clock_skew_ms / 2 {
            self.0.insert(voter, (wall_ms, turn.now.mono_ms));
        }
    }

    /// The time for a group with these voters, in Unix milliseconds.
    pub(super) fn now_ms(&self, voters: &Voters, turn: &Turn) -> u64 {
        let clock = |node: NodeId| match self.0.get(&node) {
            _ if node == turn.own() => Some(turn.now.wall_ms),
            known => known.map(|(wall_ms, mono_ms)| wall_ms + (turn.now.mono_ms - mono_ms)),
        };
        let clocks = voters.all().filter_map(clock).collect();
        corrected(turn.now.wall_ms, clocks, turn.options.max_clock_skew_ms)
    }
}

/// Returns `own_ms`, unless it is more than `skew_ms` away from the time that most of `clocks` have reached.
fn corrected(own_ms: u64, mut clocks: SmallVec<[u64; 8]>, skew_ms: u64) -> u64 {
    clocks.sort_unstable();
    let reached = clocks.get(clocks.len().saturating_sub(1) / 2).copied();
    reached.filter(|reached_ms| reached_ms.abs_diff(own_ms) > skew_ms).unwrap_or(own_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(own_ms: u64, others: &[u64]) -> u64 {
        corrected(own_ms, others.iter().copied().chain([own_ms]).collect(), 10)
    }

    #[test]
    fn a_leader_near_the_majority_uses_its_own_clock() {
        assert_eq!(time(105, &[100, 900]), 105);
        assert_eq!(time(105, &[100, 1]), 105);
        assert_eq!(time(105, &[]), 105);
    }

    #[test]
    fn a_leader_far_from_the_majority_uses_the_majoritys_clock() {
        assert_eq!(time(900, &[100, 101]), 101);
        assert_eq!(time(1, &[100, 101]), 100);
    }

    #[test]
    fn of_two_clocks_that_disagree_the_earlier_counts() {
        assert_eq!(time(900, &[100]), 100);
        assert_eq!(time(100, &[900]), 100);
    }
}
