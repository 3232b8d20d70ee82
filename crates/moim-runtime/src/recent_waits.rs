//! [`RecentWaits`]: how long a node has usually waited for its disk or for a peer.
//!
//! `moim doctor` compares these figures to find a slow server. A figure must therefore ignore a
//! single stall, but notice delays that recur among many short waits.

use std::time::{Duration, Instant};

/// The number of seconds that are remembered.
const WINDOW_S: usize = 20;

/// One wait counts in at most this many seconds, so one stall cannot look like a lasting delay.
const WAIT_S_MAX: u64 = 5;

/// The waits of the last [`WINDOW_S`] seconds.
#[derive(Debug)]
pub(crate) struct RecentWaits {
    origin: Instant,
    seconds: [Second; WINDOW_S],
}

/// The waits that overlap one second.
#[derive(Clone, Copy, Debug, Default)]
struct Second {
    /// The seconds since the origin.
    number: u64,
    sum_ms: u64,
    sum_of_squares: u64,
}

impl Default for RecentWaits {
    fn default() -> Self {
        Self { origin: Instant::now(), seconds: [Second::default(); WINDOW_S] }
    }
}

impl RecentWaits {
    /// Records a wait that has just ended.
    pub(crate) fn record(&mut self, took: Duration, now: Instant) {
        let ms = u64::from(u32::try_from(took.as_millis()).unwrap_or(u32::MAX)).max(1);
        let age = now.saturating_duration_since(self.origin);
        let last = age.as_secs();
        let first = age.saturating_sub(took).as_secs().max(last.saturating_sub(WAIT_S_MAX - 1));
        for number in first..=last {
            let second = &mut self.seconds[usize::try_from(number).unwrap_or(0) % WINDOW_S];
            if second.number != number {
                *second = Second { number, ..Second::default() };
            }
            second.sum_ms += ms;
            second.sum_of_squares = second.sum_of_squares.saturating_add(ms * ms);
        }
    }

    /// Returns the average wait that this many seconds have reached, in milliseconds. The average
    /// weights each wait by its length. Returns `None` if fewer seconds had any wait.
    pub(crate) fn reached_ms(&self, seconds: usize, now: Instant) -> Option<u64> {
        debug_assert!(seconds as u64 > WAIT_S_MAX, "one wait must not decide the figure");
        let last = now.saturating_duration_since(self.origin).as_secs();
        let recent = self.seconds.iter().filter(|it| it.number + WINDOW_S as u64 > last);
        let mut averages: Vec<u64> =
            recent.filter_map(|it| it.sum_of_squares.checked_div(it.sum_ms)).collect();
        averages.sort_unstable();
        averages.into_iter().nth_back(seconds - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records consecutive waits, and returns the usual wait after `idle_s` more seconds.
    fn usual_ms(waits_ms: &[u64], idle_s: u64) -> Option<u64> {
        let mut waits = RecentWaits::default();
        let mut now = waits.origin;
        for took in waits_ms.iter().copied().map(Duration::from_millis) {
            now += took;
            waits.record(took, now);
        }
        waits.reached_ms(10, now + Duration::from_secs(idle_s))
    }

    #[test]
    fn one_stall_of_any_length_is_ignored() {
        let fast = vec![2; 10_000];
        assert_eq!(usual_ms(&[&fast[..], &[4_000]].concat(), 0), Some(2));
        assert_eq!(usual_ms(&[&fast[..], &[600_000]].concat(), 0), None);
    }

    #[test]
    fn recurring_delays_outweigh_many_short_waits() {
        let second = [vec![1; 500], vec![500]].concat();
        assert!(usual_ms(&second.repeat(20), 0) >= Some(250));
    }

    #[test]
    fn waits_of_several_seconds_count_until_they_leave_the_window() {
        assert_eq!(usual_ms(&[3_000; 10], 0), Some(3_000));
        assert_eq!(usual_ms(&[3_000; 10], 11), None);
    }
}
