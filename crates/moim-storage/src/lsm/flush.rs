//! Freezes full memory tables, flushes them to sorted tables, and makes writers wait when flushing falls behind.
//!
//! If the disk is full, the flush is retried every [`AGAIN_AFTER`]. Once the log and the active table have reached
//! their limits, writes fail with [`StorageError::Full`]. Any other flush error stops all further writes, as a failed
//! sync does.
//!
//! While the disk is short of space, the flusher returns spare log segments to the file system and flushes deletions
//! within seconds, because they free nothing until a compaction sees them. The log then gets only a small part of the free
//! space. When that is used up, writers wait for a flush, which frees the segments again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::MutexGuard;

use super::clean::Need;
use super::flush_trigger::Look;
use super::tables::{Run, Tables};
use super::{Inner, LsmEngine, Writer};
use crate::files::Files;
use crate::log::{CommitLog, Prepared, Room, Spare};
use crate::memtable::Memtable;
use crate::{Batch, Family, StorageError};

/// The delay before retrying a flush on a full disk. Each failed attempt may write a whole table.
const AGAIN_AFTER: Duration = Duration::from_secs(2);

/// The interval between checks for an idle log. An idle log deletes some of its unused prepared segments at each check.
const TRIM_EVERY: Duration = Duration::from_secs(2);

/// A log is idle if it grows by at most this much between two checks, which is a few writes a second.
const TRICKLE_BYTES: u64 = 32 << 10;

/// A deleted range is flushed after this many checks, because only then is its space in the tables freed.
const ERASED_LOOKS: u32 = 15;

/// The fraction of spare segments deleted at each check. A log that resumes soon still has some.
const TRIM_PART: usize = 4;

/// An idle log is flushed if its table exceeds this fraction of the limit, or if it uses too many segments. Less than
/// that replays quickly.
const IDLE_PART: usize = 16;
const IDLE_SEGMENTS: u64 = 2;

/// The flush of the frozen table becomes urgent when the active table reaches this fraction of its limit.
const URGENT_PART: usize = 4;

/// The pause between two steps of a flush that is not urgent. With [`Run::STEP_BYTES`], that gives about 50 MB/s.
const FLUSH_PAUSE: Duration = Duration::from_millis(4);

/// The pause between two steps of preparing a segment. At about 80 MB/s, it barely delays the syncs of writers.
const PREPARE_PAUSE: Duration = Duration::from_millis(10);

/// The resolution with which write stalls are measured.
const TICK: Duration = Duration::from_millis(1);

/// The state of the current flush and of the flusher's other work.
#[derive(Debug, Default)]
pub(super) struct Flushing {
    frozen: Option<Frozen>,
    /// The segments up to this life were written before the mark. See `clean`.
    pub(super) mark: u64,
    /// The work of replaying the patches since the mark, as bytes of log.
    pub(super) patched_bytes: u64,
    /// The log is to be cleaned, or is being cleaned.
    pub(super) wants_cleaning: bool,
    /// The last check for full memory tables. It is cleared when the tables are switched.
    pub(super) look: Option<Look>,
    /// The error of the last attempt, if it failed.
    failure: Option<StorageError>,
    tries: u64,
    /// The number of consecutive checks that found the log idle.
    idle_looks: u32,
    /// The number of consecutive checks that found a deleted range in the active table.
    erased_looks: u32,
    /// The log's written bytes at the last check.
    seen_bytes: u64,
    /// Whether a flusher thread runs. Otherwise writers flush.
    has_flusher: bool,
    is_closing: bool,
}

/// The parameters of a pending flush.
#[derive(Clone, Copy, Debug)]
struct Frozen {
    /// The life number of the last segment that the frozen table covers.
    life: u64,
    stay: Stay,
}

/// How long a run is likely to stay the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stay {
    /// More runs will follow soon and be compacted with it.
    Brief,
    /// Writers are idle.
    Long,
}

impl Flushing {
    pub(super) fn close(&mut self) {
        self.is_closing = true;
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing
    }

    pub(super) fn has_flusher(&self) -> bool {
        self.has_flusher
    }

    /// Returns the error of the last flush attempt, if it failed.
    pub(super) fn check(&self) -> Result<(), StorageError> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}

/// The flush thread. Dropping this joins it.
pub(super) struct Flusher(Option<JoinHandle<()>>);

impl Drop for Flusher {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            // If the thread panicked, the log still has all data.
            drop(thread.join());
        }
    }
}

impl<F: Files + 'static, T: Tables + 'static> LsmEngine<F, T> {
    /// Starts a flush thread, so that writers wait only when it falls behind. The single-threaded simulator does not
    /// call this.
    pub fn start_flusher(&mut self) -> Result<(), StorageError> {
        let inner = Arc::clone(&self.inner);
        inner.writer.lock().flushing.has_flusher = true;
        let thread = std::thread::Builder::new().name("moim-flush".to_owned());
        match thread.spawn(move || {
            let _guard = PanicGuard(&inner);
            inner.flush_for_ever();
        }) {
            Ok(thread) => {
                self.flusher = Some(Flusher(Some(thread)));
                Ok(())
            }
            Err(error) => Err(StorageError::Io(format!("start a thread: {error}"))),
        }
    }
}

/// Reports a panic of the flusher, so that writers do not wait for ever.
struct PanicGuard<'a, F: Files, T: Tables>(&'a Inner<F, T>);

impl<F: Files, T: Tables> Drop for PanicGuard<'_, F, T> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.writer.lock().log.fail(StorageError::Io("the flusher has died".to_owned()));
            self.0.turned.notify_all();
        }
    }
}

impl<F: Files, T: Tables> Inner<F, T> {
    /// Locks the writer once the log and the active table have room for these batches.
    pub(super) fn with_room(
        &self,
        batches: &[Batch],
    ) -> Result<MutexGuard<'_, Writer<F>>, StorageError> {
        let mut writer = self.writer.lock();
        loop {
            writer.log.check()?;
            writer = self.meet_need(writer)?;
            if !self.is_memory_full(&mut writer) {
                match self.make_log_room(&mut writer, batches, CommitLog::make_room) {
                    Ok(Room::Ready) => {
                        self.ask_for_segment(&writer);
                        return Ok(writer);
                    }
                    Ok(Room::Capped) => {}
                    // A flush frees segments, if any are in use.
                    Err(StorageError::Full(_)) if writer.log.in_use_bytes() > 0 => {}
                    Err(full @ StorageError::Full(_)) => {
                        drop(writer);
                        return self.with_last_room(batches, full);
                    }
                    Err(error) => return Err(error),
                }
            }
            self.freeze(&mut writer, Stay::Brief);
            writer = match self.await_flush(writer) {
                Err(full @ StorageError::Full(_)) => return self.with_last_room(batches, full),
                flushed => flushed?,
            };
        }
    }

    /// Finds room in the log with `make_room`, unless the disk is short of space.
    fn make_log_room(
        &self,
        writer: &mut Writer<F>,
        batches: &[Batch],
        make_room: impl FnOnce(&mut CommitLog<F>, &[Batch]) -> Result<Room, StorageError>,
    ) -> Result<Room, StorageError> {
        if self.is_short_of_space.load(Ordering::Relaxed) {
            writer.log.make_scarce_room(batches, writer.flushing.frozen.map_or(0, |it| it.life))
        } else {
            make_room(&mut writer.log, batches)
        }
    }

    fn wants_segment(&self, writer: &Writer<F>) -> bool {
        !self.is_short_of_space.load(Ordering::Relaxed) && writer.log.wants_segment()
    }

    /// Continues the log in a small segment when the disk has no room for a whole segment or a flush. The writes that
    /// free space, such as deletions, must still get through. Returns `full` if even that does not fit.
    fn with_last_room(
        &self,
        batches: &[Batch],
        full: StorageError,
    ) -> Result<MutexGuard<'_, Writer<F>>, StorageError> {
        let mut writer = self.writer.lock();
        let fits = !self.is_memory_full(&mut writer)
            && self.make_log_room(&mut writer, batches, CommitLog::make_small_room)? == Room::Ready;
        if fits { Ok(writer) } else { Err(full) }
    }

    /// Cleans the log or flushes the active table if that is due. The flusher does the work if there is one.
    fn meet_need<'a>(
        &'a self,
        mut writer: MutexGuard<'a, Writer<F>>,
    ) -> Result<MutexGuard<'a, Writer<F>>, StorageError> {
        let has_flusher = writer.flushing.has_flusher;
        match self.need(&mut writer) {
            Need::Nothing => return Ok(writer),
            Need::Flush => self.freeze(&mut writer, Stay::Brief),
            Need::Cleaning if has_flusher => {
                if !std::mem::replace(&mut writer.flushing.wants_cleaning, true) {
                    self.turned.notify_all();
                }
            }
            Need::Cleaning => writer = self.clean(writer),
        }
        if has_flusher || writer.flushing.frozen.is_none() {
            return Ok(writer);
        }
        self.await_flush(writer)
    }

    /// Wakes the flusher to prepare a segment, unless it is busy with a flush.
    fn ask_for_segment(&self, writer: &Writer<F>) {
        let flushing = &writer.flushing;
        if flushing.has_flusher && flushing.frozen.is_none() && self.wants_segment(writer) {
            self.turned.notify_all();
        }
    }

    /// Flushes all earlier writes.
    pub(super) fn flush(&self) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        if writer.flushing.frozen.is_some() {
            writer = self.await_try(writer)?;
        }
        self.freeze(&mut writer, Stay::Brief);
        if writer.flushing.frozen.is_some() {
            drop(self.await_try(writer)?);
        }
        Ok(())
    }

    /// Freezes the active table, unless a table is already frozen or there is nothing to flush.
    pub(super) fn freeze(&self, writer: &mut Writer<F>, stay: Stay) {
        if writer.flushing.frozen.is_some() {
            return;
        }
        let mut memtables = self.memtables.write();
        if memtables.active.is_empty() && writer.log.in_use_bytes() == 0 {
            return;
        }
        let fresh = Arc::new(Memtable::new(self.options.hash_seed));
        memtables.frozen = Some(std::mem::replace(&mut memtables.active, fresh));
        (writer.flushing.mark, writer.flushing.patched_bytes) = (writer.log.seal(), 0);
        writer.flushing.frozen = Some(Frozen { life: writer.flushing.mark, stay });
        writer.flushing.wants_cleaning = false;
        writer.flushing.look = None;
        self.turned.notify_all();
    }

    /// Waits until no table is frozen. It does not wait for disk space after a failed flush.
    fn await_flush<'a>(
        &'a self,
        writer: MutexGuard<'a, Writer<F>>,
    ) -> Result<MutexGuard<'a, Writer<F>>, StorageError> {
        if writer.flushing.has_flusher {
            writer.flushing.check()?;
        }
        self.await_try(writer)
    }

    /// Waits until no table is frozen, or a new flush attempt has failed.
    fn await_try<'a>(
        &'a self,
        mut writer: MutexGuard<'a, Writer<F>>,
    ) -> Result<MutexGuard<'a, Writer<F>>, StorageError> {
        if !writer.flushing.has_flusher {
            drop(writer);
            self.try_flush();
            writer = self.writer.lock();
            return writer.flushing.check().map(|()| writer);
        }
        let tries = writer.flushing.tries;
        self.counters.stalled.fetch_add(1, Ordering::Relaxed);
        let is_over = |writer: &Writer<F>| {
            let is_tried = writer.flushing.frozen.is_none() || writer.flushing.tries > tries;
            is_tried || writer.log.check().is_err()
        };
        while !is_over(&writer) {
            self.stall(&mut writer);
        }
        self.counters.stalled.fetch_sub(1, Ordering::Relaxed);
        writer.log.check()?;
        writer.flushing.check().map(|()| writer)
    }

    /// Waits for a notification. It measures the wait in ticks, because this crate does not read clocks.
    fn stall(&self, writer: &mut MutexGuard<'_, Writer<F>>) {
        if self.turned.wait_for(writer, TICK).timed_out() {
            let micros = u64::try_from(TICK.as_micros()).unwrap_or(u64::MAX);
            self.counters.stall_micros.fetch_add(micros, Ordering::Relaxed);
        }
    }

    /// The flusher's main loop.
    fn flush_for_ever(&self) {
        let mut writer = self.writer.lock();
        while !writer.flushing.is_closing {
            let is_wanted = writer.flushing.frozen.is_some() && writer.log.check().is_ok();
            if is_wanted && writer.flushing.failure.is_none() {
                drop(writer);
                self.try_flush();
                writer = self.writer.lock();
            } else if is_wanted {
                if self.turned.wait_for(&mut writer, AGAIN_AFTER).timed_out() {
                    let is_full = matches!(writer.flushing.failure, Some(StorageError::Full(_)));
                    // Deleting the log's spare segments may free enough space.
                    while is_full && writer.log.trim(Spare::Any).unwrap_or(false) {}
                    writer.flushing.failure = None;
                }
            } else if writer.flushing.wants_cleaning && writer.log.check().is_ok() {
                writer = self.clean(writer);
            } else if self.wants_segment(&writer) && writer.log.check().is_ok() {
                writer = self.prepare(writer);
            } else if self.turned.wait_for(&mut writer, TRIM_EVERY).timed_out() {
                writer = self.trim(writer);
            }
        }
    }

    /// Prepares the next log segment until it is done or other work is due.
    fn prepare<'a>(&'a self, mut writer: MutexGuard<'a, Writer<F>>) -> MutexGuard<'a, Writer<F>> {
        let Ok(Some(mut preparation)) = writer.log.begin_preparing() else { return writer };
        loop {
            drop(writer);
            let prepared = preparation.step();
            writer = self.writer.lock();
            let flushing = &writer.flushing;
            let is_late =
                flushing.frozen.is_some() || flushing.wants_cleaning || flushing.is_closing;
            if is_late || prepared != Ok(Prepared::InPart) {
                // The log reports a permanent failure to the next writer.
                drop(writer.log.end_preparing(preparation, prepared.map(drop)));
                return writer;
            }
            self.turned.wait_for(&mut writer, PREPARE_PAUSE);
        }
    }

    /// Deletes spare segments of an idle log, and flushes the active table to free the others. Failures are retried
    /// later.
    fn trim<'a>(&'a self, mut writer: MutexGuard<'a, Writer<F>>) -> MutexGuard<'a, Writer<F>> {
        let written_bytes = writer.log.written_bytes();
        let flushing = &mut writer.flushing;
        let grown_bytes = written_bytes - flushing.seen_bytes;
        flushing.seen_bytes = written_bytes;
        flushing.idle_looks =
            if grown_bytes > TRICKLE_BYTES { 0 } else { flushing.idle_looks.saturating_add(1) };
        let is_idle = TRIM_EVERY.saturating_mul(flushing.idle_looks) > self.options.idle_after;
        // Ignore deleted ranges in the trees. They occur with every time slice, and free too little for a flush.
        let has_erased = self.memtables.read().active.erased(Family::Data).next().is_some();
        flushing.erased_looks = if has_erased { flushing.erased_looks + 1 } else { 0 };
        let is_overdue = flushing.erased_looks >= ERASED_LOOKS;
        let is_short = self.is_short_of_space.load(Ordering::Relaxed);
        while is_short && writer.log.trim(Spare::Any).unwrap_or(false) {}
        if is_overdue || (is_short && self.may_free_space(&writer)) {
            self.freeze(&mut writer, Stay::Brief);
            return writer;
        }
        if writer.log.take_has_begun() {
            return writer;
        }
        if is_idle {
            drop(writer);
            self.tables.set_idle(true);
            writer = self.writer.lock();
            if self.is_worth_writing_out(&writer) {
                self.freeze(&mut writer, Stay::Long);
                return writer;
            }
        }
        let which = if is_idle { Spare::Any } else { Spare::Blank };
        for _ in 0..writer.log.spare(which).div_ceil(TRIM_PART) {
            if writer.flushing.is_closing || !writer.log.trim(which).unwrap_or(false) {
                break;
            }
            drop(writer);
            writer = self.writer.lock();
        }
        writer
    }

    /// Whether flushing the active table may let compactions free space. Runs are flushed one at a time, so that they do
    /// not pile up while a long compaction is running.
    fn may_free_space(&self, writer: &Writer<F>) -> bool {
        let memtables = self.memtables.read();
        let active = &memtables.active;
        let has_data = active.len(Family::Data) > 0 || active.erased(Family::Data).next().is_some();
        has_data && !self.tables.has_runs() && writer.log.check().is_ok()
    }

    fn is_worth_writing_out(&self, writer: &Writer<F>) -> bool {
        let memtables = self.memtables.read();
        let is_large = memtables.active.bytes() >= self.options.memtable_bytes / IDLE_PART
            || writer.log.in_use_bytes() > IDLE_SEGMENTS * self.options.log().segment_bytes
            || memtables.active.erased(Family::Data).next().is_some();
        memtables.frozen.is_none() && is_large && writer.log.check().is_ok()
    }

    /// Flushes the frozen table and records the result.
    pub(super) fn try_flush(&self) {
        // Hold the lock until the table is gone. A second flush of the same table could overwrite newer values.
        let alone = self.changing.lock();
        // Another writer may have flushed the table meanwhile. A table frozen after this point belongs to a later
        // flush.
        let Some(frozen) = self.memtables.read().frozen.clone() else { return };
        let outcome = self.sync_if_needed().and_then(|()| self.ingest(&frozen));
        let mut writer = self.writer.lock();
        writer.flushing.tries += 1;
        writer.log.note_tables(self.tables.generation());
        let outcome = outcome.and_then(|()| match writer.flushing.frozen {
            None => Ok(()),
            Some(frozen) => writer.log.release(frozen.life),
        });
        match outcome {
            Ok(()) => {
                writer.flushing.frozen = None;
                writer.flushing.look = None;
                writer.flushing.failure = None;
                self.memtables.write().frozen = None;
                self.taken.clear();
            }
            Err(error) => {
                self.counters.flush_failures.fetch_add(1, Ordering::Relaxed);
                if !matches!(error, StorageError::Full(_)) {
                    writer.log.fail(error.clone());
                }
                writer.flushing.failure = Some(error);
            }
        }
        self.turned.notify_all();
        // Freeing a large table is slow, so release the locks first.
        drop(writer);
        drop(alone);
        drop(frozen);
    }

    /// Pauses the flush, unless a writer waits for it or the active table is filling up.
    fn yield_disk(&self) {
        let is_waited_for = self.counters.stalled.load(Ordering::Relaxed) > 0;
        if is_waited_for
            || self.memtables.read().active.bytes() >= self.options.memtable_bytes / URGENT_PART
        {
            return;
        }
        let mut writer = self.writer.lock();
        if writer.flushing.has_flusher && !writer.flushing.is_closing {
            self.turned.wait_for(&mut writer, FLUSH_PAUSE);
        }
    }

    /// Syncs the log, because tables may hold only writes that are durable in it.
    pub(super) fn sync_if_needed(&self) -> Result<(), StorageError> {
        let is_synced = self.writer.lock().log.is_synced();
        if is_synced { Ok(()) } else { self.sync() }
    }

    fn ingest(&self, table: &Memtable) -> Result<(), StorageError> {
        let rule_panics = &self.counters.rule_panics;
        let frozen = self.writer.lock().flushing.frozen;
        self.tables.set_idle(frozen.is_some_and(|frozen| frozen.stay == Stay::Long));
        let yield_disk = &|| self.yield_disk();
        let is_given_up = &|| self.writer.lock().flushing.is_closing;
        let (rule, taken) = (self.rule.as_ref(), &self.taken);
        let run = Run { table, rule, rule_panics, yield_disk, is_given_up, taken };
        let bytes = self.tables.ingest(&run)?;
        self.counters.flushed_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
}
