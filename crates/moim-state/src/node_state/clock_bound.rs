//! Keeps the hybrid clock from moving backwards across a restart.
//!
//! The node persists an upper bound on its timestamps, slightly ahead of the clock, and starts
//! above that bound after a restart. A message with a timestamp is held back until a bound that
//! covers the timestamp is durable.

use bytes::{BufMut, Bytes, BytesMut};
use moim_core::clock::Hlc;
use moim_protocol::api::BatchId;
use moim_protocol::keyspace;
use moim_storage::{Family, Write};

use super::{NOTHING, NodeState};

/// A bound on the clock, and the batch that persists it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockBound {
    until_ms: u64,
    batch: BatchId,
}

impl ClockBound {
    /// A bound that was read from disk.
    pub(crate) fn stored(until_ms: u64) -> Self {
        Self { until_ms, batch: NOTHING }
    }
}

impl NodeState {
    /// Returns a timestamp above all that the node has seen, and keeps the persisted bound ahead of
    /// it.
    pub fn stamp(&mut self) -> Hlc {
        let written = self.clock.tick(self.now.wall_ms);
        self.latest_wall_ms = self.latest_wall_ms.max(self.now.wall_ms);
        self.extend_clock_bound(written);
        let bound = self.clock_bounds.last();
        let is_covered = bound.is_some_and(|bound| written.millis() < bound.until_ms);
        debug_assert!(is_covered, "the timestamp is above the clock bound");
        written
    }

    /// Whether the node has issued a timestamp above its stored bound since its start.
    pub fn has_stamped(&self) -> bool {
        self.clock_bounds.last().is_some_and(|bound| bound.batch != NOTHING)
    }

    /// Whether new timestamps are above those of all earlier runs. A lost or old disk lacks the last bound, so the clock must
    /// then first pass every timestamp that peers may have accepted.
    pub fn is_clock_above_earlier_runs(&self) -> bool {
        (self.had_clock_bound
            && self.stats.fillings == 0
            && self.completeness.rejoin_check.is_none())
            || self.uptime_ms() / 2 > self.options.max_clock_skew_ms
    }

    /// Persists a later bound when a timestamp comes close to the current one.
    fn extend_clock_bound(&mut self, stamp: Hlc) {
        let ahead_ms = self.options.clock_bound_ahead_ms;
        if self
            .clock_bounds
            .last()
            .is_some_and(|bound| stamp.millis() + ahead_ms / 2 < bound.until_ms)
        {
            return;
        }
        let until_ms = stamp.millis() + ahead_ms;
        let mut value = BytesMut::with_capacity(8);
        value.put_u64(until_ms);
        let key = Bytes::from_static(keyspace::META_CLOCK_BOUND);
        let batch =
            self.store.write(Write::Put { family: Family::Meta, key, value: value.freeze() });
        self.clock_bounds.retain(|bound| bound.until_ms > stamp.millis());
        let before = self.clock_bounds.last();
        let is_later = before.is_none_or(|before| before.until_ms <= until_ms);
        debug_assert!(is_later, "clock bounds must be in order");
        self.clock_bounds.push(ClockBound { until_ms, batch });
    }

    /// The batch that must be durable before a message with this timestamp is sent: the earliest
    /// whose bound is above it.
    #[inline]
    pub fn clock_bound_batch(&self, stamp: Hlc) -> BatchId {
        let covering = self.clock_bounds.iter().find(|bound| stamp.millis() < bound.until_ms);
        covering.or_else(|| self.clock_bounds.last()).map_or(NOTHING, |bound| bound.batch)
    }
}
