//! Hedged reads: decides when a slow read asks an additional replica, and limits how often that
//! happens (Dean and Barroso, "The Tail at Scale").
//!
//! The coordinator tracks the p95 of each replica's recent response times. A read can ask another
//! replica at three points:
//!
//! 1. After that p95, or after the *usual* p95 in this data centre if that is shorter. Such a *hedge*
//!    adds work just when the cluster may be overloaded, so hedges are limited to a twentieth of all
//!    reads. The limit does not apply while the replica sends nothing at all.
//! 2. After `read_retry_ms`. This *retry* always happens if the replica has sent nothing since it
//!    was asked, because it may be dead. If the replica is only slow, retries are limited to a
//!    fifth of all reads.
//! 3. At half of the read's timeout, without any limit.
//!
//! A replica whose p95 has reached `read_retry_ms` is asked last, until its measurements expire.
//! One that takes three times as long as usual is asked last within its data centre.

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::options::Options;
use moim_state::latency::{FADE_AT, Latencies};

/// The number of samples needed before the p95 is used.
const SAMPLES_MIN: u32 = 20;

const _: () = assert!(SAMPLES_MIN < FADE_AT / 4, "fading would leave too few samples");

/// A replica's measurements expire this many milliseconds after its last answer, which gives a slow
/// replica a new chance.
const MEMORY_MS: u64 = 5_000;

/// The interval at which the usual p95 is computed, in milliseconds.
const USUAL_INTERVAL_MS: u64 = 100;

/// A replica lags if its p95 is this many times the usual one.
const LAG_FACTOR: u32 = 3;

/// The cost of one hedge or retry. Each read earns credit in hundredths of this.
const WHOLE: u32 = 100;
const HEDGE_SHARE: u32 = 5;
const RETRY_SHARE: u32 = 20;

/// The maximum number of hedges, and of retries, that can be saved up.
const SAVED_MAX: u32 = 10;

/// The measured latencies of replicas, and the remaining credit for hedges and retries.
#[derive(Debug)]
pub(crate) struct Hedging {
    by_node: VecMap<NodeId, ReplicaLatencies>,
    hedges: u32,
    retries: u32,
    /// The median p95 of the peers in this data centre. One slow peer cannot raise it.
    usual_ms: Option<u32>,
    usual_mono_ms: u64,
}

/// How fast a replica answers reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    Usual,
    /// Much slower than the peers in this data centre.
    Lagging,
    /// Slower than `read_retry_ms`.
    Slow,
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
        Self {
            by_node: VecMap::new(),
            hedges: saved,
            retries: saved,
            usual_ms: None,
            usual_mono_ms: 0,
        }
    }
}

impl Hedging {
    /// Adds the credit that one read earns.
    #[inline]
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

    /// Computes the usual p95 again, if that is due.
    pub(crate) fn review(&mut self, mono_ms: u64, is_near: impl Fn(NodeId) -> bool) {
        if mono_ms < self.usual_mono_ms + USUAL_INTERVAL_MS {
            return;
        }
        let peers = self.by_node.keys().copied().filter(|&node| is_near(node));
        let mut near: Vec<u32> = peers.filter_map(|node| self.p95_ms(node, mono_ms)).collect();
        near.sort_unstable();
        self.usual_ms = near.get(near.len().saturating_sub(1) / 2).copied();
        self.usual_mono_ms = mono_ms;
    }

    /// How many milliseconds a read waits for this replica before it asks another.
    pub(crate) fn delay_ms(
        &self,
        node: NodeId,
        is_near: impl FnOnce() -> bool,
        mono_ms: u64,
        options: &Options,
    ) -> u32 {
        let own_ms = self.p95_ms(node, mono_ms);
        let is_shorter = |usual_ms: &u32| own_ms.is_none_or(|own_ms| *usual_ms < own_ms);
        match self.usual_ms.filter(|it| is_shorter(it) && is_near()).or(own_ms) {
            // Add a millisecond for the resolution of the clock.
            Some(p95_ms) => (p95_ms + 1)
                .clamp(options.read_hedge_ms_min.min(options.read_retry_ms), options.read_retry_ms),
            None => options.read_retry_ms,
        }
    }

    /// How fast a replica has answered lately.
    pub(crate) fn pace(&self, node: NodeId, mono_ms: u64, options: &Options) -> Pace {
        match (self.p95_ms(node, mono_ms), self.usual_ms) {
            (Some(p95_ms), _) if p95_ms >= options.read_retry_ms => Pace::Slow,
            (Some(p95_ms), Some(usual_ms)) if p95_ms >= LAG_FACTOR * (usual_ms + 1) => {
                Pace::Lagging
            }
            _ => Pace::Usual,
        }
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
        assert_eq!(
            hedging.delay_ms(NODE, || true, 0, &options),
            options.read_retry_ms,
            "nothing known"
        );
        for at_ms in 0..100 {
            hedging.observe(NODE, at_ms, if at_ms % 10 == 0 { 12 } else { 3 });
        }
        assert_eq!(hedging.delay_ms(NODE, || true, 100, &options), 13);
        for at_ms in 100..3_000 {
            hedging.observe(NODE, at_ms, 0);
        }
        assert_eq!(hedging.delay_ms(NODE, || true, 3_000, &options), options.read_hedge_ms_min);
        for at_ms in 3_000..4_000 {
            hedging.observe(NODE, at_ms, 400);
        }
        assert_eq!(hedging.delay_ms(NODE, || true, 4_000, &options), options.read_retry_ms);
        assert_eq!(hedging.pace(NODE, 4_000, &options), Pace::Slow);
        assert_eq!(hedging.pace(NODE, 4_000 + MEMORY_MS, &options), Pace::Usual, "a new chance");
    }

    #[test]
    fn a_lagging_replica_does_not_raise_its_own_delay_unless_it_is_far_away() {
        let (mut hedging, options) = (Hedging::default(), Options::default());
        for at_ms in 0..100 {
            hedging.observe(NODE, at_ms, 15);
            hedging.observe(NodeId(2), at_ms, 3);
        }
        hedging.review(100, |_| true);
        let delay_ms = |is_near| hedging.delay_ms(NODE, || is_near, 100, &options);
        assert_eq!([true, false].map(delay_ms), [4, 16]);
        let pace = |node| hedging.pace(node, 100, &options);
        assert_eq!([NODE, NodeId(2)].map(pace), [Pace::Lagging, Pace::Usual]);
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
