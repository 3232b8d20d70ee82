//! Measures this node's load in requests per second: in total, per partition, and for the most requested keys.
//!
//! Counts decay by an eighth each second, so rates reflect roughly the last ten seconds and a key that cools down soon
//! disappears. Partitions are counted exactly. Keys are sampled at varying intervals, so that no periodic pattern of
//! requests can hide a key, and each sample is weighted by the requests that were skipped. `space_saving` describes the
//! additional error of the sketch that counts the keys.

mod space_saving;

use moim_core::NamespaceId;
use moim_core::ring::Partition;
use moim_core::sort::CompactSort as _;
use moim_protocol::status::heat::{HeatReport, KEYS_MAX, PARTITIONS_MAX, Usage};
use moim_protocol::target::Target;

use space_saving::SpaceSaving;

/// The weight of one request. Counts are fixed-point numbers, so that decay loses little precision.
const ONE: u64 = 1 << 10;

/// The interval at which counts decay.
const FADE_MS: u64 = 1_000;

/// Each decay subtracts the count shifted right by this many bits, which leaves seven eighths.
const FADE_SHIFT: u32 = 3;

/// After this many decays, almost nothing is left of a count.
const FADES_MAX: u64 = 100;

/// The gap between sampled requests ranges from 1 to 2 to this power.
const GAP_BITS: u32 = 4;

/// The golden ratio as a fraction of 2^64. Its multiples are evenly spread.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// The node's request counters. See the module's documentation.
#[derive(Debug, Default)]
pub struct Heat {
    faded_mono_ms: Option<u64>,
    /// The length of time that the counts cover. It decays along with them.
    span_ms: u64,
    requests: u64,
    replica_requests: u64,
    replica_requests_until: u64,
    partitions: Vec<u64>,
    keys: SpaceSaving,
    /// The number of requests to skip before the next sample. `gap` is the number that the sample will represent.
    left: u32,
    gap: u32,
    looked: u64,
    pub usage: Usage,
}

impl Heat {
    /// Applies any decay that is due. Called at the start of a turn, with the total number of replica requests so far.
    pub fn advance(&mut self, mono_ms: u64, replica_requests: u64) {
        let faded_ms = *self.faded_mono_ms.get_or_insert(mono_ms);
        let times = mono_ms.saturating_sub(faded_ms) / FADE_MS;
        if times == 0 {
            return;
        }
        let since = replica_requests - self.replica_requests_until;
        self.replica_requests_until = replica_requests;
        self.replica_requests += since * ONE;
        for _ in 0..times.min(FADES_MAX) {
            self.fade();
        }
        self.faded_mono_ms = Some(faded_ms + times * FADE_MS);
    }

    fn fade(&mut self) {
        self.span_ms += FADE_MS;
        let Self { span_ms, requests, replica_requests, partitions, keys, .. } = self;
        let totals = [span_ms, requests, replica_requests];
        let keys = keys.counts_mut();
        for count in totals.into_iter().chain(partitions).chain(keys) {
            *count -= *count >> FADE_SHIFT;
        }
    }

    /// Prefetches the counter of a key's partition.
    #[inline]
    pub(crate) fn prefetch(&self, target: &Target) {
        std::hint::black_box(self.partitions.get(usize::from(target.partition.get())).copied());
    }

    /// Counts one client request for a key.
    pub fn count(&mut self, namespace: NamespaceId, key: &[u8], partition: Partition) {
        self.requests += ONE;
        let at = usize::from(partition.get());
        if at >= self.partitions.len() {
            self.partitions.resize(at + 1, 0);
        }
        self.partitions[at] += ONE;
        if self.left > 0 {
            self.left -= 1;
            return;
        }
        self.keys.add(namespace, key, partition, u64::from(self.gap.max(1)) * ONE);
        self.looked = self.looked.wrapping_add(GOLDEN);
        let varied = u32::try_from(self.looked >> (u64::BITS - GAP_BITS)).unwrap_or(0);
        (self.left, self.gap) = (varied, varied + 1);
    }

    /// Returns the current report. The caller fills in the latency and the share of rejected requests.
    pub fn report(&self, mono_ms: u64) -> HeatReport {
        let begun_ms = self.faded_mono_ms.map_or(0, |faded_ms| mono_ms.saturating_sub(faded_ms));
        let span_ms = (self.span_ms + begun_ms).max(FADE_MS);
        let rate = |count: u64| (count / ONE).saturating_mul(1_000_000) / span_ms;
        let mut partitions: Vec<_> =
            (0..).zip(&self.partitions).filter(|&(_, &count)| count >= ONE).collect();
        partitions.compact_sort_by_key(|&(number, &count)| (std::cmp::Reverse(count), number));
        let partition = |(number, &count): (u16, &u64)| {
            Some((moim_protocol::keyspace::partition(number)?, rate(count)))
        };
        HeatReport {
            rate: rate(self.requests),
            // This count excludes the current second.
            replica_rate: (self.replica_requests / ONE).saturating_mul(1_000_000)
                / self.span_ms.max(FADE_MS),
            usage: self.usage,
            keys: self.keys.hottest(KEYS_MAX, rate),
            partitions: { partitions }
                .into_iter()
                .take(PARTITIONS_MAX)
                .filter_map(partition)
                .collect(),
            ..HeatReport::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(heat: &mut Heat, target: &Target) {
        heat.count(target.namespace, target.key(), target.partition);
    }

    fn target(name: &str) -> Target {
        let number = u16::try_from(name.len()).unwrap();
        let partition = moim_protocol::keyspace::partition(number).unwrap();
        Target::new(NamespaceId(0), name.as_bytes(), partition)
    }

    /// Simulates one second with a thousand requests. Every second request is for the hot key, and the rest are for new
    /// keys.
    fn second(heat: &mut Heat, at: u64, hot: &Target) {
        for number in 0..1_000 {
            heat.advance(at * 1_000 + number, 0);
            let cold = target(&format!("cold {at} {number}"));
            count(heat, if number % 2 == 0 { hot } else { &cold });
        }
    }

    #[test]
    fn a_hot_key_is_reported_within_a_second_and_soon_forgotten() {
        let (mut heat, hot) = (Heat::default(), target("hot"));
        second(&mut heat, 1, &hot);
        let report = heat.report(2_000);
        let within = |rate: u64, wanted: u64| rate.abs_diff(wanted) <= wanted / 10;
        assert!(within(report.rate, 1_000_000), "{}", report.rate);
        assert_eq!(report.keys[0].key, "hot");
        // Only about a hundred of its requests have been sampled so far.
        assert!(report.keys[0].rate.abs_diff(500_000) <= 100_000, "{}", report.keys[0].rate);
        assert_eq!(report.partitions[0].0, hot.partition);
        (2..40).for_each(|at| second(&mut heat, at, &target("next")));
        let report = heat.report(40_000);
        assert_eq!(report.keys[0].key, "next");
        assert!(report.keys.iter().all(|key| key.key != "hot"), "{report:?}");
        assert!(within(report.rate, 1_000_000) && within(report.keys[0].rate, 500_000));
    }

    #[test]
    fn periodic_requests_cannot_hide_a_key() {
        for rhythm in 2..=40 {
            let (mut heat, keys) = (Heat::default(), [target("a"), target("b")]);
            (0..20_000).for_each(|at| count(&mut heat, &keys[usize::from(at % rhythm == 0)]));
            let report = heat.report(0);
            let b = report.keys.iter().find(|key| key.key == "b").map_or(0, |key| key.rate);
            let wanted = report.rate / rhythm;
            assert!(b.abs_diff(wanted) <= report.rate / 20, "one in {rhythm}: {b}, not {wanted}");
        }
    }

    #[test]
    fn busier_keys_do_not_hide_the_hottest_key_of_another_namespace() {
        let (mut heat, quiet) = (Heat::default(), target("quiet"));
        for _ in 0..500 {
            (0..120).for_each(|at| count(&mut heat, &target(&format!("busy {}", at % 60))));
            heat.count(NamespaceId(7), quiet.key(), quiet.partition);
        }
        let keys = heat.report(0).keys;
        assert_eq!((keys.len(), &*keys[KEYS_MAX - 1].key), (KEYS_MAX, b"quiet".as_slice()));
    }

    #[test]
    fn all_counts_decay_after_a_long_idle_time() {
        let mut heat = Heat::default();
        second(&mut heat, 1, &target("hot"));
        heat.advance(1_000_000, 0);
        let report = heat.report(1_000_000);
        assert_eq!((report.rate, report.keys.len(), report.partitions.len()), (0, 0, 0));
    }
}
