//! The request rate of the progress line.

use std::cell::Cell;
use std::time::Duration;

/// The rate is measured over intervals of at least this length.
const INTERVAL: Duration = Duration::from_secs(1);

/// The rate of the last complete interval.
#[derive(Debug, Default)]
pub(super) struct RecentRate {
    /// The time and the number of requests when the current interval began.
    start: Cell<(Duration, u64)>,
    per_second: Cell<f64>,
}

impl RecentRate {
    /// Takes the totals since the benchmark began, and returns the requests per second.
    #[expect(clippy::cast_precision_loss, reason = "the rate is only displayed")]
    pub(super) fn update(&self, elapsed: Duration, requests: u64) -> f64 {
        let (began, before) = self.start.get();
        let length = elapsed.saturating_sub(began);
        if length >= INTERVAL {
            self.per_second.set((requests - before) as f64 / length.as_secs_f64());
            self.start.set((elapsed, requests));
        }
        self.per_second.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slowdown_shows_after_one_interval() {
        let rate = RecentRate::default();
        let shown = [(10_000, 3_000), (10_500, 3_025), (11_000, 3_050)]
            .map(|(ms, requests)| rate.update(Duration::from_millis(ms), requests).to_string());
        assert_eq!(shown, ["300", "300", "50"]);
    }
}
