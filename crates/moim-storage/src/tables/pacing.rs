//! Slows writers down evenly while compactions lag behind.
//!
//! Each byte that a write adds to the memory table has a *price*: the bytes that compactions must
//! process for it. A writer that owes too much waits for their progress. Writers therefore follow
//! the real speed of the disk, and the engine needs no clock. The idea is the "spring and gear"
//! scheduler of bLSM (Sears and Ramakrishnan, 2012). The higher of two prices applies:
//!
//! - The first grows with the bytes by which level 0 and the level below it exceed their targets.
//!   That is where a backlog collects, because lower levels are compacted only in the time that is
//!   left. Under a constant overload, this price settles at the write amplification.
//! - The second applies when level 0 has many runs. It spreads the work that remains until they are
//!   merged over the writes that still fit, so that level 0 does not reach [`RUNS_MAX`].
//!
//! Writes are free while no compaction runs, and while the backlog is small.

use super::choose;
use super::schedule::{RUNS_MAX, RUNS_URGENT};
use super::store::Store;
use crate::Family;
use crate::files::Files;

/// The price rises by one for this many runs of excess. A lower value slows bursts down sooner. A
/// higher one makes the compactions of level 0 longer.
const EXCESS_RUNS: u64 = 3;

/// Writers may owe this fraction of a run without waiting. It covers short delays of the compactor.
const CREDIT_PART: u64 = 4;

/// Writers never owe more than this many runs. A huge value thus delays later writes only briefly.
const OWED_RUNS_MAX: u64 = 4;

/// The second price assumes that at least this fraction of a run still fits.
const ROOM_PART_MIN: u64 = 4;

/// Deleting a file counts as compacting this fraction of it.
const DELETION_PART: u64 = 8;

/// The work that waits in a version of the tables.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backlog {
    /// See [`choose::Top::excess_bytes`]. This is the sum over all families.
    excess_bytes: u64,
    crowded: Option<Crowded>,
}

/// The family with the most runs, if it has at least [`RUNS_URGENT`].
#[derive(Clone, Copy, Debug)]
struct Crowded {
    family: Family,
    runs: usize,
    /// The input of the compaction that merges its runs.
    bytes: u64,
}

/// The state of the running compaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Work {
    /// The family whose runs it merges, if any.
    pub(super) runs_of: Option<Family>,
    pub(super) left_bytes: u64,
}

/// The account between writers and compactions.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    run_bytes: u64,
    backlog: Backlog,
    work: Option<Work>,
    owed_bytes: u64,
    /// The growth of the memory table since the last flush.
    grown_bytes: u64,
}

impl Pacer {
    pub(super) fn new(run_bytes: u64) -> Self {
        Self { run_bytes: run_bytes.max(1), ..Self::default() }
    }

    /// Charges writers for the growth of the memory table.
    pub(super) fn charge(&mut self, bytes: u64) {
        self.grown_bytes = self.grown_bytes.saturating_add(bytes);
        let Some(work) = self.work else { return };
        let cost = |work_bytes: u64, written_bytes: u64| {
            let cost =
                u128::from(bytes) * u128::from(work_bytes) / u128::from(written_bytes.max(1));
            u64::try_from(cost).unwrap_or(u64::MAX)
        };
        let for_excess = cost(self.backlog.excess_bytes, self.runs_bytes(EXCESS_RUNS));
        let for_runs = self.backlog.crowded.map_or(0, |crowded| {
            let next_bytes = if work.runs_of == Some(crowded.family) { 0 } else { crowded.bytes };
            cost(work.left_bytes + next_bytes, self.room_bytes(crowded.runs))
        });
        let owed_bytes = self.owed_bytes.saturating_add(for_excess.max(for_runs));
        self.owed_bytes = owed_bytes.min(self.runs_bytes(OWED_RUNS_MAX));
    }

    /// The bytes that can be written until level 0 is full.
    fn room_bytes(&self, runs: usize) -> u64 {
        let free_bytes = self.runs_bytes(RUNS_MAX.saturating_sub(runs) as u64);
        let room_bytes = free_bytes.saturating_sub(self.grown_bytes.min(self.run_bytes));
        room_bytes.max(self.run_bytes / ROOM_PART_MIN)
    }

    fn runs_bytes(&self, runs: u64) -> u64 {
        self.run_bytes.saturating_mul(runs)
    }

    /// Records a step of a compaction that has processed `bytes` of its input.
    pub(super) fn note_progress(&mut self, bytes: u64, work: Work) {
        self.owed_bytes = self.owed_bytes.saturating_sub(bytes);
        self.work = Some(work);
    }

    /// Records the deletion of a table. A compaction of level 0 deletes all its runs at its end,
    /// which can take a second. Writers must keep moving meanwhile.
    pub(super) fn note_deletion(&mut self, bytes: u64) {
        self.owed_bytes = self.owed_bytes.saturating_sub(bytes / DELETION_PART);
    }

    /// Records that no compaction runs, either for lack of work or after an error.
    pub(super) fn note_standstill(&mut self) {
        self.owed_bytes = 0;
        self.work = None;
    }

    pub(super) fn note_backlog(&mut self, backlog: Backlog) {
        self.backlog = backlog;
    }

    pub(super) fn note_flush(&mut self) {
        self.grown_bytes = 0;
    }

    /// Whether writers must wait for compactions.
    pub(super) fn must_wait(&self) -> bool {
        self.owed_bytes > self.run_bytes / CREDIT_PART
    }

    /// Whether writers would soon wait if compactions paused.
    pub(super) fn is_urgent(&self) -> bool {
        self.backlog.crowded.is_some() || self.owed_bytes > self.run_bytes / CREDIT_PART / 2
    }
}

impl<F: Files> Store<F> {
    /// Measures the backlog of the current version.
    pub(super) fn backlog(&self) -> Backlog {
        let version = self.version();
        let mut backlog = Backlog::default();
        for family in Family::ALL {
            let levels = version.of(family);
            let limits = self.limits(family, levels);
            let top = choose::top(levels, limits);
            backlog.excess_bytes += top.excess_bytes;
            let runs = levels.runs().count().saturating_sub(limits.extra_runs);
            if runs >= RUNS_URGENT && backlog.crowded.is_none_or(|other| runs > other.runs) {
                backlog.crowded = Some(Crowded { family, runs, bytes: top.bytes });
            }
        }
        backlog
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_deleted_run_lets_a_waiting_writer_continue_briefly() {
        let run_bytes = 1 << 20;
        let mut pacer = Pacer::new(run_bytes);
        pacer.note_backlog(Backlog { excess_bytes: EXCESS_RUNS * run_bytes, crowded: None });
        pacer.note_progress(0, Work { runs_of: None, left_bytes: 0 });
        pacer.charge(run_bytes / CREDIT_PART);
        for _ in 0..RUNS_URGENT {
            pacer.charge(run_bytes / DELETION_PART);
            assert!(pacer.must_wait());
            pacer.note_deletion(run_bytes);
            assert!(!pacer.must_wait());
        }
    }
}
