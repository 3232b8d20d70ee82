//! The delay between attempts to dial a peer.
//!
//! An attempt that reaches no node costs little, and is retried soon. A handshake that times
//! out has cost both nodes CPU time. If all peers retried such handshakes every second, a slow
//! node would finish none of them in time. So the delay after one grows with the number of peers.

use std::time::Duration;

/// The first wait.
const FIRST: Duration = Duration::from_millis(50);

/// The longest delay while a peer does not answer. A node that comes back is dialed within this time.
const LONGEST: Duration = Duration::from_secs(1);

/// Each dialed peer adds this much to the longest delay after an unfinished handshake.
const UNFINISHED_PER_PEER: Duration = Duration::from_millis(250);

/// The longest delay after an unfinished handshake, in a cluster of any size.
const UNFINISHED_LONGEST: Duration = Duration::from_secs(30);

/// A delay that doubles with each attempt. Half of it is random, so that nodes that lost a link
/// together do not redial together.
#[derive(Debug)]
pub(super) struct Backoff {
    next: Duration,
}

impl Backoff {
    pub(super) fn new() -> Self {
        Self { next: FIRST }
    }

    /// The wait before the next attempt. It includes `extra`, but never exceeds [`LONGEST`].
    pub(super) fn next(&mut self, extra: Duration) -> Duration {
        (self.next_up_to(LONGEST) + extra).min(LONGEST)
    }

    /// The wait after an unfinished handshake, on a node that dials this many peers. `took` is the
    /// duration of the attempt. A slow failure suggests an overload, so the delay starts at that duration.
    pub(super) fn next_after_unfinished(&mut self, took: Duration, peers: usize) -> Duration {
        let longest = UNFINISHED_PER_PEER.saturating_mul(peers.try_into().unwrap_or(u32::MAX));
        self.next = self.next.max(took);
        self.next_up_to(longest.clamp(LONGEST, UNFINISHED_LONGEST))
    }

    fn next_up_to(&mut self, longest: Duration) -> Duration {
        let wait = self.next.min(longest);
        // A short wait does not reset the delay that unfinished handshakes have reached.
        self.next = self.next.max((wait * 2).min(longest));
        wait.mul_f64(0.5 + fastrand::f64() / 2.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_a_second_and_are_spread() {
        let mut backoff = Backoff::new();
        let mut expected = FIRST;
        for _ in 0..10 {
            let wait = backoff.next(Duration::ZERO);
            assert!(wait >= expected / 2 && wait < expected, "{wait:?} for {expected:?}");
            expected = (expected * 2).min(LONGEST);
        }
        assert_ne!(Backoff::new().next(Duration::ZERO), Backoff::new().next(Duration::ZERO));
    }

    #[test]
    fn an_extra_wait_does_not_exceed_the_second_that_a_founder_relies_on() {
        let (mut backoff, extra) = (Backoff::new(), Duration::from_millis(500));
        for _ in 0..10 {
            let wait = backoff.next(extra);
            assert!(wait > extra && wait <= Duration::from_secs(1), "{wait:?}");
        }
    }

    fn assert_up_to(wait: Duration, seconds: u64) {
        let expected = Duration::from_secs(seconds);
        assert!(wait >= expected / 2 && wait <= expected, "{wait:?} for {expected:?}");
    }

    #[test]
    fn waits_after_unfinished_handshakes_grow_with_the_number_of_peers() {
        for (peers, waits) in [
            (0, [1, 1, 1, 1, 1]),
            (4, [1, 1, 1, 1, 1]),
            (88, [3, 6, 12, 22, 22]),
            (usize::MAX, [3, 6, 12, 24, 30]),
        ] {
            let mut backoff = Backoff::new();
            for seconds in waits {
                assert_up_to(backoff.next_after_unfinished(Duration::from_secs(3), peers), seconds);
            }
        }
    }

    #[test]
    fn an_unreachable_peer_is_redialed_within_a_second_after_unfinished_handshakes() {
        let mut backoff = Backoff::new();
        assert_up_to(backoff.next_after_unfinished(Duration::from_secs(3), 88), 3);
        assert_up_to(backoff.next(Duration::ZERO), 1);
        assert_up_to(backoff.next_after_unfinished(Duration::from_secs(3), 88), 6);
    }
}
