//! Finds the most requested keys in fixed memory, using the Space-Saving algorithm (Metwally, Agrawal, El Abbadi 2005).
//!
//! The sketch has [`COUNTERS`] counters. A key without a counter takes over the one with the lowest count and continues
//! from that count, which is recorded as its maximum error. A count is therefore never too low, and is too high by at
//! most its error. Any key that gets more than one in [`COUNTERS`] of all requests has a counter. This still holds when
//! counts decay, because all decay at the same rate. Reports show the count minus its error.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::ring::Partition;
use moim_core::sort::CompactSort as _;
use moim_protocol::status::heat::{HotKey, KEY_BYTES_MAX, KEYS_MAX, keep_hottest};

/// The number of keys that are tracked.
const COUNTERS: usize = 128;

const _: () = assert!(KEYS_MAX <= COUNTERS, "every reported key needs a counter");

/// A tracked key and the maximum error of its count.
#[derive(Debug)]
struct Counter {
    namespace: NamespaceId,
    partition: Partition,
    /// The first bytes of the key. The allocation is reused for the next key.
    key: Vec<u8>,
    key_bytes: usize,
    error: u64,
}

/// The sketch. See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct SpaceSaving {
    /// Stored separately from the counters, because every sample scans them.
    fingerprints: Vec<u64>,
    counts: Vec<u64>,
    counters: Vec<Counter>,
    /// No count is below `floor`, and the counts before the position `cursor` are above it.
    floor: u64,
    cursor: usize,
}

impl SpaceSaving {
    pub(super) fn add(
        &mut self,
        namespace: NamespaceId,
        key: &[u8],
        partition: Partition,
        weight: u64,
    ) {
        let fingerprint = moim_protocol::status::heat::fingerprint(namespace, key);
        // Most keys are not tracked, and `contains` compares several at once.
        if self.fingerprints.contains(&fingerprint)
            && let Some(at) = self.fingerprints.iter().position(|&known| known == fingerprint)
        {
            self.counts[at] += weight;
            return;
        }
        let mut counter =
            Counter { namespace, partition, key: Vec::new(), key_bytes: key.len(), error: 0 };
        let kept = &key[..key.len().min(KEY_BYTES_MAX)];
        if self.counts.len() == COUNTERS {
            let at = self.lowest();
            let count = self.counts[at];
            debug_assert_eq!(
                self.counts.iter().min(),
                Some(&count),
                "the lowest count is replaced"
            );
            debug_assert!(self.counters[at].error <= count, "a count is at least its error");
            counter.error = count;
            counter.key = std::mem::take(&mut self.counters[at].key);
            counter.key.clear();
            counter.key.extend_from_slice(kept);
            self.fingerprints[at] = fingerprint;
            self.counts[at] += weight;
            self.counters[at] = counter;
        } else {
            counter.key.extend_from_slice(kept);
            self.fingerprints.push(fingerprint);
            self.counts.push(weight);
            self.counters.push(counter);
        }
        debug_assert!(self.counts.len() <= COUNTERS, "there are too many counters");
        let sizes = [self.fingerprints.len(), self.counters.len()];
        debug_assert_eq!(sizes, [self.counts.len(); 2], "the parallel lists differ in length");
    }

    /// Returns the first position with the lowest count. Between two decays counts only rise, so the last search continues.
    fn lowest(&mut self) -> usize {
        loop {
            if let Some(ahead) = self.counts[self.cursor..].iter().position(|&it| it == self.floor)
            {
                self.cursor += ahead;
                return self.cursor;
            }
            self.floor = self.counts.iter().copied().min().expect("all counters are in use");
            self.cursor = 0;
        }
    }

    /// Returns all values that decay: the counts and their errors.
    pub(super) fn counts_mut(&mut self) -> impl Iterator<Item = &mut u64> {
        (self.floor, self.cursor) = (0, 0);
        self.counts.iter_mut().chain(self.counters.iter_mut().map(|counter| &mut counter.error))
    }

    /// Returns the hottest keys of each namespace, hottest first.
    pub(super) fn hottest(&self, keys_max: usize, rate: impl Fn(u64) -> u64) -> Vec<HotKey> {
        let all = self.fingerprints.iter().zip(&self.counts).zip(&self.counters);
        let hot = all.map(|((&fingerprint, &count), counter)| HotKey {
            namespace: counter.namespace,
            partition: counter.partition,
            fingerprint,
            key: Bytes::copy_from_slice(&counter.key),
            key_bytes: counter.key_bytes as u64,
            rate: rate(count.saturating_sub(counter.error)),
        });
        let mut hot: Vec<_> = hot.filter(|key| key.rate > 0).collect();
        hot.compact_sort_by_key(|key| (std::cmp::Reverse(key.rate), key.fingerprint));
        keep_hottest(&mut hot, keys_max, |key| key.namespace);
        hot
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Checks the paper's error bounds on a stream with a few frequent keys.
    #[test]
    fn counts_overestimate_by_at_most_their_error() {
        let partition = moim_protocol::keyspace::partition(0).unwrap();
        let (mut sketch, mut exact) = (SpaceSaving::default(), BTreeMap::<Vec<u8>, u64>::new());
        let (mut drawn, total) = (1_u64, 50_000);
        for _ in 0..total {
            drawn = drawn.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            // Draw from a skewed distribution, in which low keys are much more frequent.
            let key = (drawn >> 40) % (1 << (1 + (drawn >> 33) % 14));
            let key = key.to_string().into_bytes();
            sketch.add(NamespaceId(0), &key, partition, 1);
            *exact.entry(key).or_default() += 1;
        }
        let least = total / COUNTERS as u64;
        let mut found = 0;
        for (count, counter) in sketch.counts.iter().zip(&sketch.counters) {
            let true_count = exact[&counter.key];
            assert!(*count >= true_count && count - counter.error <= true_count, "{counter:?}");
            assert!(counter.error <= least);
            found += usize::from(true_count > least);
        }
        assert_eq!(found, exact.values().filter(|&&count| count > least).count());
    }

    #[test]
    fn long_keys_are_truncated_but_counted_separately() {
        let partition = moim_protocol::keyspace::partition(0).unwrap();
        let mut sketch = SpaceSaving::default();
        for end in ["a", "b"] {
            let key = format!("{}{end}", "x".repeat(KEY_BYTES_MAX));
            sketch.add(NamespaceId(0), key.as_bytes(), partition, 1);
        }
        let hot = sketch.hottest(9, |count| count);
        assert_eq!((hot.len(), hot[0].key.len()), (2, KEY_BYTES_MAX));
        assert_eq!(hot[0].key_bytes, KEY_BYTES_MAX as u64 + 1);
    }
}
