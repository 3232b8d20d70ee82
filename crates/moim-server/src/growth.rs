//! Estimates how fast a file system fills.

use std::collections::VecDeque;

/// The estimate covers at least and at most this many whole minutes.
const MINUTES_MIN: usize = 6;
const MINUTES_MAX: usize = 30;

/// The lowest usage in each recent minute. The peaks of compactions do not count.
#[derive(Debug, Default)]
pub(super) struct Growth(VecDeque<(u64, u64)>);

impl Growth {
    /// Records a measurement in this minute of a monotonic clock.
    pub(super) fn note(&mut self, minute: u64, used_bytes: u64) {
        match self.0.back_mut() {
            Some((last, lowest)) if *last == minute => *lowest = used_bytes.min(*lowest),
            _ => self.0.push_back((minute, used_bytes)),
        }
        if self.0.len() > MINUTES_MAX + 1 {
            self.0.pop_front();
        }
    }

    /// Returns the growth, or 0 if there is none or it is not known yet.
    pub(super) fn bytes_per_hour(&self) -> u64 {
        if self.0.len() <= MINUTES_MIN {
            return 0;
        }
        let (first_minute, first_bytes) = self.0[0];
        let (last_minute, last_bytes) = self.0[self.0.len() - 2];
        last_bytes.saturating_sub(first_bytes).saturating_mul(60) / (last_minute - first_minute)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_ignores_peaks_and_forgets_old_growth() {
        let mut growth = Growth::default();
        for minute in 0..40 {
            growth.note(minute, 1_000_000);
            assert_eq!(growth.bytes_per_hour(), if minute < 6 { 0 } else { 600 });
            growth.note(minute, 10 * minute);
        }
        for minute in 40..71 {
            growth.note(minute, 400);
        }
        assert_eq!(growth.bytes_per_hour(), 0);
    }
}
