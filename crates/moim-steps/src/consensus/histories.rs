//! Notices that two owners have applied different entries.
//!
//! The protocol never allows that. It happens when a majority has forgotten acknowledged entries, for example after a disk
//! was restored. One owner then replaces its keys by a copy, which discards acknowledged writes. So each owner that notices
//! the difference reports it, together with the entries in its log.
//!
//! Within one history, the time grows with the index. A state that breaks this order belongs to another history.

use std::collections::VecDeque;
use std::sync::Arc;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_protocol::consensus::{Entry, State};
use moim_protocol::consistent::{DivergedEntry, Divergence};
use moim_protocol::membership::recoveries;

use super::group::Group;
use super::shared::Context;
use super::{Consensus, watch};

/// A report is kept for this many milliseconds, in which the server saves it. The group makes no other report meanwhile.
const KEPT_MS: u64 = 60_000;

/// The most memory that the entries of all reports take, in bytes. The older entries of a report are left out.
const ENTRY_BYTES_MAX: u64 = 32 << 20;

/// The recent reports of all groups.
#[derive(Debug, Default)]
pub(super) struct Divergences {
    /// Each report with the time until which it is kept, and the memory of its entries.
    recent: VecDeque<(Divergence, u64, u64)>,
    /// The number of reports since the node started.
    pub(super) count: u64,
}

impl Divergences {
    pub(super) fn drop_old(&mut self, now_ms: u64) {
        self.recent.retain(|(_, until_ms, _)| *until_ms > now_ms);
    }
}

impl Consensus {
    /// The recent reports whose numbers are above `after`.
    pub fn divergences(&self, after: u64) -> Vec<Divergence> {
        let recent = self.shared.divergences.recent.iter().map(|(report, ..)| report);
        recent.filter(|report| report.number > after).cloned().collect()
    }
}

impl Group {
    /// Compares this owner's history with the state before an entry that `peer` has sent.
    pub(super) fn compare_predecessor(&self, peer: NodeId, entry: &Entry, cx: &mut Context<'_>) {
        let before = State { index: entry.state.index - 1, time: entry.before, ..entry.state };
        self.compare_history(peer, before, cx);
    }

    /// Compares this owner's history with a state that `peer` has applied.
    pub(super) fn compare_history(&self, peer: NodeId, other: State, cx: &mut Context<'_>) {
        let own = self.hard.applied;
        if !self.contradicts(other.index, other.time) || own.index.min(other.index) == 0 {
            return;
        }
        // A forced recovery and a new namespace of the same name both start a new history. After a
        // recovery, salvaged keys have a new time but still name their old record.
        let made = cx.state.placement.policy(self.place.namespace).map_or(0, |policy| policy.made);
        let is_expected = recoveries(own.record) != recoveries(other.record)
            || recoveries(own.record) < recoveries(cx.state.placement.version())
            || own.record.min(other.record) < made;
        let reports = &mut cx.shared.divergences;
        if is_expected || reports.recent.iter().any(|(report, ..)| report.place == self.place) {
            return;
        }
        let dropped = self.copy_progress.iter().flat_map(|progress| &progress.dropped);
        let logged = self.log.entries().filter(|_| !self.hard.is_copying);
        let used_bytes: u64 = reports.recent.iter().map(|(.., bytes)| bytes).sum();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in dropped.chain(logged).rev() {
            if used_bytes + bytes + entry.memory_bytes() > ENTRY_BYTES_MAX {
                break;
            }
            bytes += entry.memory_bytes();
            entries.push(diverged(entry));
        }
        entries.reverse();
        reports.count += 1;
        let report =
            Divergence { number: reports.count, place: self.place, peer, time: own.time, entries };
        reports.recent.push_back((report, cx.state.now.mono_ms + KEPT_MS, bytes));
    }

    /// Whether this owner's history cannot have this time at this index.
    fn contradicts(&self, index: u64, time: Hlc) -> bool {
        let own = self.hard.applied;
        let next = self.log.after(index).next().filter(|_| !self.hard.is_copying);
        index.cmp(&own.index) != time.cmp(&own.time) || next.is_some_and(|next| next.before != time)
    }
}

fn diverged(entry: &Arc<Entry>) -> DivergedEntry {
    DivergedEntry {
        index: entry.state.index,
        changes: entry.changes.iter().map(watch::change).collect(),
        encoded: entry.encoded().clone(),
    }
}
