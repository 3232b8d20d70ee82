//! Log cleaning, which frees the older part of the log without flushing the memory table.
//!
//! When keys are overwritten faster than new ones arrive, almost everything in the older log segments is obsolete. The
//! log is then cleaned like a log-structured file system (Rosenblum and Ousterhout, 1991): the entries that are still
//! live are appended again, and the older segments are freed. Hot keys never reach the sorted tables, which saves
//! writing, compacting and removing them (as in TRIAD; Balmau et al., USENIX ATC 2017).
//!
//! A *mark* divides the log into older and newer segments. An entry of the active memory table is *stale* if it has not
//! been written since the mark. Cleaning appends the stale entries, releases the segments up to the mark, and sets a
//! new mark. It runs each time the log has grown by the fraction given by [`ROUND_PART`]. If too much is stale, the
//! whole memory table is flushed instead, because writing that data to the tables once is cheaper than appending it
//! again and again.
//!
//! Invariant: a segment up to the mark is released only when every entry of the active table is durable in a segment
//! after the mark, and no table is frozen. Replaying the remaining log therefore rebuilds the same table.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;

use super::flush::Stay;
use super::tables::Tables;
use super::{Inner, Writer};
use crate::files::Files;
use crate::log::Room;
use crate::memtable::{Stale, StaleCursor};
use crate::{Durability, StorageError};

/// The log grows by this fraction of its limit between two marks. Half of the log is then in use, and the other half is
/// left for writes during a flush.
const ROUND_PART: u64 = 4;

/// Stale entries are appended again only if they are at most this fraction of a round. That adds at most 50% to the
/// log's writes, which is much cheaper than flushing and compacting. The log then reaches three quarters of its limit.
const STALE_PART: u64 = 2;

/// The bytes appended in one step, during which writers wait.
const STEP_BYTES: usize = 128 << 10;

/// The pause between two steps, which lets writers through.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// The action that frees the older part of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    Cleaning,
    /// Flush the active table.
    Flush,
}

impl<F: Files, T: Tables> Inner<F, T> {
    /// Returns the action that is due before the log and the active table grow further.
    pub(super) fn need(&self, writer: &mut Writer<F>) -> Need {
        let is_full = self.is_memory_full(writer);
        let round_bytes = self.options.log().log_bytes_max / ROUND_PART;
        // A patch is short, but a replay copies its whole value.
        let has_grown = writer.log.bytes_after(writer.flushing.mark)
            + writer.flushing.patched_bytes
            > round_bytes;
        let memtables = self.memtables.read();
        let active = &memtables.active;
        match () {
            () if memtables.frozen.is_some() => Need::Nothing,
            () if is_full => Need::Flush,
            () if !has_grown => Need::Nothing,
            // A deleted range also applies to older tables, so it must be flushed.
            () if active.has_erased() => Need::Flush,
            () if active.stale_bytes() as u64 > round_bytes / STALE_PART => Need::Flush,
            () => Need::Cleaning,
        }
    }

    /// Cleans the log. If the stale entries cannot be appended, the active table is frozen instead. A permanent failure
    /// of the log is reported to the next writer.
    pub(super) fn clean<'a>(
        &'a self,
        mut writer: MutexGuard<'a, Writer<F>>,
    ) -> MutexGuard<'a, Writer<F>> {
        let mut from = StaleCursor::default();
        while self.may_clean(&writer) {
            let stale = self.memtables.read().active.stale(from, STEP_BYTES);
            let Some(stale) = stale else {
                writer = self.release(writer);
                break;
            };
            from = stale.next;
            if self.append_again(&mut writer, &stale).is_err() {
                self.freeze(&mut writer, Stay::Brief);
                break;
            }
            if writer.flushing.has_flusher() {
                self.turned.wait_for(&mut writer, STEP_PAUSE);
            }
        }
        writer.flushing.wants_cleaning = false;
        writer
    }

    /// Cleaning stops if the table is frozen meanwhile, because the flush frees more.
    fn may_clean(&self, writer: &Writer<F>) -> bool {
        self.memtables.read().frozen.is_none()
            && !writer.flushing.is_closing()
            && writer.log.check().is_ok()
    }

    fn append_again(&self, writer: &mut Writer<F>, stale: &Stale) -> Result<(), StorageError> {
        let batches = std::slice::from_ref(&stale.batch);
        if writer.log.make_room(batches)? == Room::Capped {
            return Err(StorageError::Full("the commit log has reached its size limit".to_owned()));
        }
        writer.log.append(batches, Durability::Synced)?;
        Arc::make_mut(&mut self.memtables.write().active).refresh(stale);
        Ok(())
    }

    /// Syncs the log and frees its segments up to the mark. The active table must have no stale entries.
    fn release<'a>(&'a self, writer: MutexGuard<'a, Writer<F>>) -> MutexGuard<'a, Writer<F>> {
        let mark = writer.flushing.mark;
        drop(writer);
        let synced = self.sync_if_needed();
        let mut writer = self.writer.lock();
        // Without a flusher, another writer may have moved the mark. The segments up to its mark may still be needed.
        let is_mine = writer.flushing.mark == mark;
        if synced.is_ok() && is_mine && self.may_clean(&writer) {
            // The log itself remembers a failure.
            if writer.log.release(mark).is_ok() {
                (writer.flushing.mark, writer.flushing.patched_bytes) = (writer.log.seal(), 0);
                Arc::make_mut(&mut self.memtables.write().active).mark();
            }
        }
        writer
    }
}
