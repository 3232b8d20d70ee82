//! How long a cluster takes to grow.

use serde::Serialize;

/// A move takes this many times as long as its data alone would. A second source sends summaries,
/// and the old servers do not send equal shares.
const OVERHEAD: f64 = 1.5;

/// What the rate limiter charges for moving all copies of 4,096 empty partitions. Each takes about three questions.
const EMPTY_CLUSTER_BYTES: f64 = 3.0 * 4_096.0 * 2_000.0;

/// The time for the start, the two votes and the last comparisons.
const FIXED_SECONDS: f64 = 10.0;

/// The default of `node.refill_bytes_per_second_min`.
const SLOWEST_BYTES_PER_SECOND: f64 = 1_048_576.0;

/// A source raises that rate until it could send all its data in this time.
const SLOWEST_SECONDS: f64 = 36_000.0;

/// The move of data to servers that all join at once.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Growth {
    pub(super) from_servers: u32,
    pub(super) moved_bytes: f64,
    /// The limit on each server's background work.
    pub(super) bytes_per_second: f64,
    pub(super) seconds: f64,
    /// The duration if the clients' latency keeps the rate at its minimum.
    pub(super) seconds_at_worst: f64,
}

impl Growth {
    /// The limit applies to senders and receivers, so the smaller of the two groups decides.
    pub(super) fn new(
        from_servers: u32,
        to: u32,
        stored_bytes: f64,
        bytes_per_second: f64,
    ) -> Self {
        let added = to - from_servers;
        let share = f64::from(added) / f64::from(to);
        let moved_bytes = stored_bytes * share;
        let charged_bytes = moved_bytes * OVERHEAD + EMPTY_CLUSTER_BYTES * share;
        let each_bytes = charged_bytes / f64::from(added.min(from_servers));
        let source_bytes = stored_bytes / f64::from(from_servers);
        let slowest = SLOWEST_BYTES_PER_SECOND.max(source_bytes / SLOWEST_SECONDS);
        Self {
            from_servers,
            moved_bytes,
            bytes_per_second,
            seconds: FIXED_SECONDS + each_bytes / bytes_per_second,
            seconds_at_worst: FIXED_SECONDS + each_bytes / bytes_per_second.min(slowest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_senders_slow_down_many_receivers() {
        let seconds = |from, to| Growth::new(from, to, 1e12, 1e8).seconds.round();
        assert_eq!((seconds(5, 10), seconds(9, 10), seconds(2, 10)), (1_510.0, 1_510.0, 6_010.0));
    }
}
