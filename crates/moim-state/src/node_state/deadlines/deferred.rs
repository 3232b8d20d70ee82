//! Keeps one announcer of `expired` while several regions run steps.
//!
//! A step that finds an expired key leaves the event to the examiner, if that is in another region.
//! But the step may overwrite the key before the examiner has got the expired value. So this node
//! announces the expiry after all if its row vanishes without a report.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use moim_commands::events::Class;
use moim_protocol::keyspace;
use moim_protocol::rule::RegionRule;

use super::{NodeState, Target};

/// How long an expiry waits for the examiner's report, in milliseconds.
const WAIT_MS: u64 = 2_000;

/// The memory for waiting rows, in bytes. Beyond it, an expiry may be announced twice.
const BYTES_MAX: usize = 8 << 20;

/// The memory of a waiting row in addition to its bytes.
const ROW_OVERHEAD_BYTES: usize = 128;

/// The rows of the expiries that wait.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    rows: BTreeSet<Bytes>,
    /// The same rows, each with the monotonic time at which its wait ends.
    order: VecDeque<(u64, Bytes)>,
    bytes: usize,
}

impl NodeState {
    /// Leaves an expiry to an examiner in another region. Returns whether it has done so.
    pub(super) fn defers_expiry(&mut self, row: &Bytes, target: &Target) -> bool {
        let placement = &self.placement;
        let is_remote = |examiner| self.remote_region_of(examiner).is_some();
        let defers =
            placement.policy(target.namespace).is_some_and(|it| placement.has_regional_groups(it))
                && !self.deadlines.checking.contains(row)
                && self.deadline_examiner(&placement.examiners(target)).is_some_and(is_remote)
                && self.deadlines.deferred.bytes < BYTES_MAX
                && self.keeps(RegionRule::OneAnnouncer);
        let deferred = &mut self.deadlines.deferred;
        if defers && deferred.rows.insert(row.clone()) {
            deferred.bytes += ROW_OVERHEAD_BYTES + row.len();
            deferred.order.push_back((self.now.mono_ms + WAIT_MS, row.clone()));
        }
        defers
    }

    /// Whether a write has removed this row while its key was being examined. The write may come from a
    /// step of another region that has seen the expiry. That region announces it unless the row counts as handled.
    pub(super) fn may_be_deferred(&self, row: &Bytes, target: &Target) -> bool {
        self.deadlines.window.has(row) == Some(false)
            && self
                .placement
                .policy(target.namespace)
                .is_some_and(|it| self.placement.has_regional_groups(it))
    }

    /// Ends the waits that are over. A row that still exists waits again, because its key may be
    /// overwritten later.
    pub(super) fn announce_deferred(&mut self) {
        let now_ms = self.now.mono_ms;
        while let Some((_, row)) = self.deadlines.deferred.order.pop_front_if(|it| it.0 <= now_ms) {
            let deferred = &mut self.deadlines.deferred;
            if self.deadlines.window.has(&row) == Some(true) {
                deferred.order.push_back((now_ms + WAIT_MS, row));
                continue;
            }
            deferred.rows.remove(&row);
            deferred.bytes -= ROW_OVERHEAD_BYTES + row.len();
            if !self.deadlines.announced.remembers(&row)
                && let Some(target) =
                    self.placement.target_of(&keyspace::split_deadline_row(&row).1)
                && let Some(notifier) = self.notifier(target.namespace)
            {
                self.end_row(row, &target);
                self.outbox.publish(notifier.messages(Class::Expired, "expired", target.key()));
            }
        }
    }
}
