//! Turns a node's counters into one point for each period, and keeps an hour of points.
//!
//! Periods begin at multiples of [`STEP_MS`] on the wall clock, so the points of different nodes can
//! be added up.

use std::collections::VecDeque;
use std::time::Duration;

use moim_api::document::Point;
use moim_protocol::Now;
use moim_protocol::status::NodeStats;
use moim_runtime::latency::Snapshot;
use moim_runtime::metrics::count;

/// The length of a period, in milliseconds.
pub(super) const STEP_MS: u64 = 5_000;

/// The number of points in an hour. They take less than 250 KB.
pub(super) const POINTS_MAX: usize = 720;

/// A node's counters at one moment.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) now: Now,
    pub(super) stats: NodeStats,
    pub(super) replication_lag_ms: Option<u64>,
    pub(super) reads: Snapshot,
    pub(super) writes: Snapshot,
    pub(super) resources: Resources,
}

/// The figures that come from outside the node.
#[derive(Debug, Default)]
pub(super) struct Resources {
    /// The CPU time of the process since it started.
    pub(super) cpu: Option<Duration>,
    pub(super) memory_bytes: Option<u64>,
    pub(super) connections: Option<u64>,
}

/// The points of one node, oldest first.
#[derive(Debug, Default)]
pub(super) struct Points {
    last: Option<Reading>,
    points: VecDeque<Point>,
}

impl Points {
    /// Whether a period has ended since the last reading.
    pub(super) fn is_due(&self, wall_ms: u64) -> bool {
        self.last.as_ref().is_none_or(|last| last.now.wall_ms / STEP_MS != wall_ms / STEP_MS)
    }

    /// Adds the point for the time since the last reading.
    pub(super) fn record(&mut self, reading: Reading) {
        if let Some(last) = &self.last {
            let point = between(last, &reading);
            // If the clock was set back, the points after its new time are replaced.
            while self.points.back().is_some_and(|newest| newest.time_ms >= point.time_ms) {
                self.points.pop_back();
            }
            if self.points.len() == POINTS_MAX {
                self.points.pop_front();
            }
            self.points.push_back(point);
        }
        self.last = Some(reading);
    }

    pub(super) fn newest(&self) -> Option<&Point> {
        self.points.back()
    }

    pub(super) fn since(&self, since_ms: u64) -> Vec<Point> {
        self.points.iter().filter(|point| point.time_ms >= since_ms).copied().collect()
    }
}

fn between(before: &Reading, after: &Reading) -> Point {
    let seconds = count(after.now.mono_ms.saturating_sub(before.now.mono_ms).max(1)) / 1_000.0;
    let rate = |counter: fn(&NodeStats) -> u64| {
        rounded(count(counter(&after.stats).saturating_sub(counter(&before.stats))) / seconds)
    };
    let (reads, writes) = (after.reads.since(&before.reads), after.writes.since(&before.writes));
    let cpu = after.resources.cpu.zip(before.resources.cpu);
    Point {
        time_ms: after.now.wall_ms / STEP_MS * STEP_MS,
        nodes: 1,
        reads: rate(|stats| stats.reads),
        writes: rate(|stats| stats.writes),
        unavailable: rate(|stats| stats.unavailable),
        timeouts: rate(|stats| stats.timeouts),
        overloaded: rate(|stats| stats.overloaded),
        read_p50_us: reads.percentile_us(50),
        read_p99_us: reads.percentile_us(99),
        write_p50_us: writes.percentile_us(50),
        write_p99_us: writes.percentile_us(99),
        hints: after.stats.hints,
        write_retries: after.stats.tasks,
        replication_lag_ms: after.replication_lag_ms,
        read_repairs: rate(|stats| stats.read_repairs),
        exchanged_keys: rate(|stats| stats.exchanged_keys),
        commits: rate(|stats| stats.commits),
        cache_hits: rate(|stats| stats.cache_hits),
        cache_misses: rate(|stats| stats.cache_misses),
        cpu_cores: cpu
            .map(|(after, before)| rounded(after.saturating_sub(before).as_secs_f64() / seconds)),
        memory_bytes: after.resources.memory_bytes,
        connections: after.resources.connections,
    }
}

/// Rounds a rate to two decimals, which keeps the JSON short.
pub(super) fn rounded(rate: f64) -> f64 {
    (rate * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use moim_runtime::latency::Latencies;

    use super::*;

    /// Samples a node that serves ten reads a second.
    fn sample(points: &mut Points, mono_ms: u64, wall_ms: u64) {
        if points.is_due(wall_ms) {
            let stats = NodeStats { reads: mono_ms / 100, ..NodeStats::default() };
            let none = || Latencies::default().snapshot();
            let now = Now { mono_ms, wall_ms };
            points.record(Reading {
                now,
                stats,
                replication_lag_ms: None,
                reads: none(),
                writes: none(),
                resources: Resources::default(),
            });
        }
    }

    #[test]
    fn only_the_last_hour_is_kept() {
        let mut points = Points::default();
        (0..=7_200).for_each(|second| sample(&mut points, second * 1_000, second * 1_000 + 300));
        let all = points.since(0);
        assert_eq!((all.len(), all[0].time_ms), (POINTS_MAX, 3_605_000));
        let newest = Point { time_ms: 7_200_000, nodes: 1, reads: 10.0, ..Point::default() };
        assert_eq!(points.since(7_200_000), [newest]);
    }

    #[test]
    fn points_stay_in_order_when_the_clock_is_set_back() {
        let mut points = Points::default();
        for (second, wall_s) in (0..).zip((0..=30).chain(12..=20)) {
            sample(&mut points, second * 1_000, wall_s * 1_000);
        }
        let expected = [5_000, 10_000, 15_000, 20_000].map(|time_ms| Point {
            time_ms,
            nodes: 1,
            reads: 10.0,
            ..Point::default()
        });
        assert_eq!(points.since(0), expected);
    }
}
