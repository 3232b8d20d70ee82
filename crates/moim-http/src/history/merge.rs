//! Combines the histories of several nodes or servers.

use std::collections::BTreeMap;

use moim_api::document::{Event, History, Point};
use moim_core::sort::CompactSort as _;

use super::events::EVENTS_MAX;
use super::points::{POINTS_MAX, STEP_MS, rounded};

/// Adds the other histories to this node's own, and omits the points after `until_ms`.
///
/// All members observe the events of the cluster, so only their local events are taken.
pub(crate) fn merge(own: History, others: impl Iterator<Item = History>, until_ms: u64) -> History {
    let mut points = BTreeMap::<u64, Point>::new();
    let (mut local, cluster): (Vec<_>, Vec<_>) = own.events.into_iter().partition(|it| it.local);
    let mut add_points = |added: Vec<Point>| {
        for point in added.into_iter().filter(|point| point.time_ms <= until_ms) {
            points.entry(point.time_ms).and_modify(|sum| *sum = add(sum, &point)).or_insert(point);
        }
    };
    add_points(own.points);
    for other in others.filter(|other| other.step_ms == STEP_MS) {
        add_points(other.points);
        local.extend(other.events.into_iter().filter(|event| event.local));
    }
    local.compact_sort_by_key(|event| event.time_ms);
    let mut events: Vec<Event> = newest(local, EVENTS_MAX).chain(cluster).collect();
    events.compact_sort_by_key(|event| event.time_ms);
    let points = newest(points.into_values().collect(), POINTS_MAX).collect();
    History { step_ms: STEP_MS, points, events }
}

fn newest<T>(items: Vec<T>, limit: usize) -> impl Iterator<Item = T> {
    let skipped = items.len().saturating_sub(limit);
    items.into_iter().skip(skipped)
}

fn add(a: &Point, b: &Point) -> Point {
    let sum = |rate: fn(&Point) -> f64| rounded(rate(a) + rate(b));
    let total = |figure: fn(&Point) -> Option<u64>| {
        figure(a).into_iter().chain(figure(b)).reduce(u64::saturating_add)
    };
    Point {
        time_ms: a.time_ms,
        nodes: a.nodes.saturating_add(b.nodes),
        reads: sum(|point| point.reads),
        writes: sum(|point| point.writes),
        unavailable: sum(|point| point.unavailable),
        timeouts: sum(|point| point.timeouts),
        overloaded: sum(|point| point.overloaded),
        read_p50_us: a.read_p50_us.max(b.read_p50_us),
        read_p99_us: a.read_p99_us.max(b.read_p99_us),
        write_p50_us: a.write_p50_us.max(b.write_p50_us),
        write_p99_us: a.write_p99_us.max(b.write_p99_us),
        hints: a.hints.saturating_add(b.hints),
        write_retries: a.write_retries.saturating_add(b.write_retries),
        replication_lag_ms: a.replication_lag_ms.max(b.replication_lag_ms),
        read_repairs: sum(|point| point.read_repairs),
        exchanged_keys: sum(|point| point.exchanged_keys),
        commits: sum(|point| point.commits),
        cache_hits: sum(|point| point.cache_hits),
        cache_misses: sum(|point| point.cache_misses),
        cpu_cores: a.cpu_cores.into_iter().chain(b.cpu_cores).reduce(|a, b| rounded(a + b)),
        memory_bytes: total(|point| point.memory_bytes),
        connections: total(|point| point.connections),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(time_ms: u64, nodes: u32, reads: f64, read_p99_us: Option<u64>) -> Point {
        Point { time_ms, nodes, reads, read_p99_us, ..Point::default() }
    }

    fn event(time_ms: u64, local: bool) -> Event {
        Event { time_ms, local, ..Event::default() }
    }

    fn history(points: Vec<Point>, events: Vec<Event>) -> History {
        History { step_ms: STEP_MS, points, events }
    }

    #[test]
    fn rates_are_summed_and_the_slowest_latency_is_taken() {
        let own = history(vec![point(10_000, 1, 0.1, None)], Vec::new());
        let other = [5_000, 10_000, 15_000].map(|time_ms| point(time_ms, 2, 0.2, Some(70)));
        let merged = merge(own, [history(other.to_vec(), Vec::new())].into_iter(), 14_999);
        assert_eq!(merged.points, [other[0], point(10_000, 3, 0.3, Some(70))]);
    }

    #[test]
    fn an_event_of_the_cluster_appears_once_and_outlasts_many_local_events() {
        let own = history(Vec::new(), vec![event(1, false)]);
        let local = (10..1_000).map(|time_ms| event(time_ms, true));
        let other = history(Vec::new(), [event(2, false)].into_iter().chain(local).collect());
        let events = merge(own, [other].into_iter(), 0).events;
        assert_eq!(events.len(), 1 + EVENTS_MAX);
        assert_eq!((&events[0], &events[EVENTS_MAX]), (&event(1, false), &event(999, true)));
    }
}
