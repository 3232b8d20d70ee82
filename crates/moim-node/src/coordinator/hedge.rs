//! Hedged reads: decides when a slow read asks an additional replica, and limits how often that
//! happens (Dean and Barroso, "The Tail at Scale").
//!
//! The coordinator tracks the p95 of each replica's recent response times. A read can ask another
//! replica at three points:
//!
//! 1. After that p95. Such a *hedge* adds work just when the cluster may be overloaded, so hedges
//!    are limited to a twentieth of all reads.
//! 2. After `read_retry_ms`. This *retry* always happens if the replica has sent nothing since it
//!    was asked, because it may be dead. If the replica is only slow, retries are limited to a
//!    fifth of all reads.
//! 3. At half of the read's timeout, without any limit.
//!
//! A replica whose p95 has reached `read_retry_ms` is asked last, until its measurements expire.

use std::collections::BTreeMap;

use moim_core::NodeId;

use crate::latency::{FADE_AT, Latencies};
use crate::options::Options;

/// The number of samples needed before the p95 is used.
const SAMPLES_MIN: u32 = 20;

const _: () = assert!(SAMPLES_MIN < FADE_AT / 4, "fading would leave too few samples");

/// A replica's measurements expire this many milliseconds after its last answer, which gives a slow
/// replica a new chance.
const MEMORY_MS: u64 = 5_000;

/// The cost of one hedge or retry. Each read earns credit in hundredths of this.
const WHOLE: u32 = 100;
const HEDGE_SHARE: u32 = 5;
const RETRY_SHARE: u32 = 20;

/// The maximum number of hedges, and of retries, that can be saved up.
const SAVED_MAX: u32 = 10;

/// The measured latencies of replicas, and the remaining credit for hedges and retries.
#[derive(Debug)]
pub(crate) struct Hedging {
    by_node: BTreeMap<NodeId, ReplicaLatencies>,
    hedges: u32,
    retries: u32,
}

/// The measurements of one replica. There is one for each member that was ever asked.
#[derive(Debug, Default)]
struct ReplicaLatencies {
    latencies: Latencies,
    last_mono_ms: u64,
}

impl Default for Hedging {
    fn default() -> Self {
        let saved = SAVED_MAX * WHOLE;
        Self { by_node: BTreeMap::new(), hedges: saved, retries: saved }
    }
}

impl Hedging {
    /// Adds the credit that one read earns.
    pub(crate) fn earn(&mut self) {
        let earn = |saved: &mut u32, share: u32| *saved = (*saved + share).min(SAVED_MAX * WHOLE);
        earn(&mut self.hedges, HEDGE_SHARE);
        earn(&mut self.retries, RETRY_SHARE);
    }

    /// Spends the credit for one hedge. Returns whether there was enough.
    pub(crate) fn take_hedge(&mut self) -> bool {
        take(&mut self.hedges)
    }

    /// Spends the credit for one retry. Returns whether there was enough.
    pub(crate) fn take_retry(&mut self) -> bool {
        take(&mut self.retries)
    }

    /// Records how long a replica took to answer, or how long it has been silent so far.
    pub(crate) fn observe(&mut self, node: NodeId, mono_ms: u64, latency_ms: u64) {
        let replica = self.by_node.entry(node).or_default();
        if mono_ms.saturating_sub(replica.last_mono_ms) > MEMORY_MS {
            replica.latencies.clear();
        }
        replica.last_mono_ms = mono_ms;
        replica.latencies.record(latency_ms);
    }

    /// How many milliseconds a read waits for this replica before it asks another.
    pub(crate) fn delay_ms(&self, node: NodeId, mono_ms: u64, options: &Options) -> u32 {
        match self.p95_ms(node, mono_ms) {
            // Add a millisecond for the resolution of the clock.
            Some(p95_ms) => (p95_ms + 1)
                .clamp(options.read_hedge_ms_min.min(options.read_retry_ms), options.read_retry_ms),
            None => options.read_retry_ms,
        }
    }

    /// Whether the replica is so slow that others should be asked first.
    pub(crate) fn is_slow(&self, node: NodeId, mono_ms: u64, options: &Options) -> bool {
        self.p95_ms(node, mono_ms).is_some_and(|p95_ms| p95_ms >= options.read_retry_ms)
    }

    /// The p95 of the replica's recent response times in milliseconds, if there are enough samples.
    pub(crate) fn p95_ms(&self, node: NodeId, mono_ms: u64) -> Option<u32> {
        let replica = self.by_node.get(&node)?;
        let fresh = mono_ms.saturating_sub(replica.last_mono_ms) <= MEMORY_MS;
        let enough = replica.latencies.count() >= SAMPLES_MIN;
        if fresh && enough { replica.latencies.quantile_ms(950) } else { None }
    }
}

fn take(saved: &mut u32) -> bool {
    let left = saved.checked_sub(WHOLE);
    *saved = left.unwrap_or(*saved);
    left.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);

    #[test]
    fn the_delay_follows_the_p95_between_its_bounds() {
        let (mut hedging, options) = (Hedging::default(), Options::default());
        assert_eq!(hedging.delay_ms(NODE, 0, &options), options.read_retry_ms, "nothing known");
        for at_ms in 0..100 {
            hedging.observe(NODE, at_ms, if at_ms % 10 == 0 { 12 } else { 3 });
        }
        assert_eq!(hedging.delay_ms(NODE, 100, &options), 13);
        for at_ms in 100..3_000 {
            hedging.observe(NODE, at_ms, 0);
        }
        assert_eq!(hedging.delay_ms(NODE, 3_000, &options), options.read_hedge_ms_min);
        for at_ms in 3_000..4_000 {
            hedging.observe(NODE, at_ms, 400);
        }
        assert_eq!(hedging.delay_ms(NODE, 4_000, &options), options.read_retry_ms);
        assert!(hedging.is_slow(NODE, 4_000, &options));
        assert!(!hedging.is_slow(NODE, 4_000 + MEMORY_MS, &options), "it gets a new chance");
    }

    #[test]
    fn hedges_are_a_twentieth_of_reads_and_retries_a_fifth() {
        let mut hedging = Hedging::default();
        let (mut hedges, mut retries) = (0, 0);
        for _ in 0..10_000 {
            hedging.earn();
            hedges += u32::from(hedging.take_hedge());
            retries += u32::from(hedging.take_retry());
        }
        assert!((500..=500 + SAVED_MAX).contains(&hedges), "{hedges}");
        assert!((2_000..=2_000 + SAVED_MAX).contains(&retries), "{retries}");
    }
}
