//! Tracks the progress of long jobs: the refill after a lost disk, repairs on demand, the handoff of
//! hints, overdue comparisons, and a sweep that cannot read. Each is checked twice a second. A job
//! that makes no progress for [`STALLED_MS`] is reported as stalled. It is still retried
//! indefinitely, but an operator should know.
//!
//! A job has made progress if less work is left than ever before, or if it has moved new bytes. An
//! attempt that repeats earlier work is not progress. Jobs with an unreachable peer are not listed,
//! because they are not running.
//!
//! [`STALLED_MS`]: moim_protocol::status::STALLED_MS

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::status::{ComparisonView, ExchangeReason, TransferReason, TransferView};
use moim_state::completeness::Refill;

use super::Node;

/// A periodic comparison is listed once this many intervals have passed without a complete one.
const OVERDUE_INTERVALS: u64 = 6;

/// The transfers in progress.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    by_name: VecMap<(TransferReason, Option<NodeId>), TransferView>,
}

impl Node {
    /// Updates the progress of all transfers.
    pub(crate) fn watch_transfers(&mut self) {
        let before = std::mem::take(&mut self.transfers.by_name);
        for now in self.transfers_now() {
            let name = (now.reason, now.peer);
            let view = before.get(&name).map_or(now, |known| {
                let moves = now.left < known.left || now.bytes > known.bytes;
                let moved_mono_ms = if moves { now.moved_mono_ms } else { known.moved_mono_ms };
                let (began_mono_ms, total) = (known.began_mono_ms, known.total.max(now.total));
                // A failed exchange makes its partitions count as left again. New hints really are left.
                let left = if now.reason == TransferReason::Hints {
                    now.left
                } else {
                    now.left.min(known.left)
                };
                let bytes = now.bytes.max(known.bytes);
                TransferView { began_mono_ms, moved_mono_ms, left, total, bytes, ..now }
            });
            debug_assert!(view.left <= view.total, "the remaining work exceeds the total");
            self.transfers.by_name.insert(name, view);
        }
    }

    /// The current transfers, each described as if it had just begun.
    fn transfers_now(&self) -> Vec<TransferView> {
        let mono_ms = self.state.now.mono_ms;
        let fresh = |reason, (left, total): (u64, u64), bytes| {
            let (began_mono_ms, moved_mono_ms) = (mono_ms, mono_ms);
            TransferView { reason, peer: None, began_mono_ms, moved_mono_ms, left, total, bytes }
        };
        let mut all = Vec::new();
        let (exchanges, repairs) = self.repairs();
        if let Some(refill) = &self.state.completeness.refill {
            let view = refill.view();
            let running = exchanges.iter().filter(|it| it.reason == ExchangeReason::Fill);
            let bytes = refill.bytes() + running.map(|it| it.new_bytes).sum::<u64>();
            let left = view.partitions - view.filled;
            all.push(fresh(TransferReason::Refill, (left, view.partitions), bytes));
        }
        for repair in repairs.iter().filter(|repair| repair.ended_mono_ms.is_none()) {
            let left = repair.partitions.saturating_sub(repair.partitions_done);
            let reason = TransferReason::Repair(repair.id);
            all.push(fresh(reason, (left, repair.partitions), repair.new_bytes));
        }
        let hinted = self.replica.hinted_owners().into_iter();
        for (owner, left) in hinted.filter(|&(owner, _)| self.state.can_ask(owner)) {
            let view = fresh(TransferReason::Hints, (left, left), 0);
            all.push(TransferView { peer: Some(owner), ..view });
        }
        let overdue_ms = OVERDUE_INTERVALS * u64::from(self.state.options.exchange_interval_ms);
        for overdue in self.comparisons().into_iter().filter(|it| it.age_ms >= overdue_ms) {
            let placement = &self.state.placement;
            let shared = placement.owned().filter(|at| placement.shares(overdue.peer, at.get()));
            let total = shared.count() as u64;
            let left = overdue.left.unwrap_or(total).min(total);
            let view = fresh(TransferReason::Comparison, (left, total), overdue.new_bytes);
            all.push(TransferView { peer: Some(overdue.peer), ..view });
        }
        if let left @ 1.. = self.stability.unswept() {
            all.push(fresh(TransferReason::Sweep, (left, left), 0));
        }
        all
    }

    /// The periodic comparisons that this node starts, with the peers that it can reach. There are
    /// none while the node receives partitions, because that transfer goes first.
    pub fn comparisons(&self) -> Vec<ComparisonView> {
        let is_receiving =
            self.state.completeness.moving.as_ref().is_some_and(Refill::is_receiving);
        if self.state.readiness().is_err() || is_receiving {
            return Vec::new();
        }
        self.anti_entropy.comparisons(&self.state)
    }

    /// The transfers in progress.
    pub fn transfers(&self) -> Vec<TransferView> {
        // These parts track their own progress, because an attempt of theirs may repeat earlier work.
        let tracked = [self.consensus.copy_transfers(), self.replica.collection_transfers()];
        let all = self.transfers.by_name.values().copied().chain(tracked.into_iter().flatten());
        all.map(|mut view| {
            // These transfers wait while damaged copies are merged.
            if matches!(view.reason, TransferReason::Groups | TransferReason::Refill) {
                view.moved_mono_ms = view.moved_mono_ms.max(self.salvage_merge.moved_mono_ms());
            }
            view
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use moim_protocol::status::STALLED_MS;

    use super::*;

    #[test]
    fn a_transfer_without_progress_is_reported_as_stalled() {
        let view = TransferView {
            reason: TransferReason::Refill,
            peer: None,
            began_mono_ms: 5,
            moved_mono_ms: 1_000,
            left: 7,
            total: 9,
            bytes: 0,
        };
        assert!(!view.is_stalled(STALLED_MS) && !view.is_stalled(1_000 + STALLED_MS - 1));
        assert!(view.is_stalled(1_000 + STALLED_MS));
    }
}
