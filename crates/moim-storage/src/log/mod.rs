//! The commit log. Every group of batches is appended here, in order, before it counts as applied.
//!
//! The log is a chain of fixed-size segment files (`segment`) that contain records (`record`). A small control file
//! (`control`) says which segments are live.
//!
//! A segment is reused once all its data is in tables or in later segments. Syncing blocks that have been written
//! before costs half as much as syncing newly allocated ones, and still works when the disk is full. Segments are
//! therefore kept while the log is busy, and removed only after it has been idle for a long time ([`CommitLog::trim`]).
//! Until there is a segment to reuse, the next one can be filled with zeros in advance (`prepare`).
//!
//! # Replay
//!
//! Recovery (`replay`) follows these rules:
//!
//! - Records are replayed up to the first one that is missing or damaged.
//! - If a later record in the chain or the control file shows that this record was durable, acknowledged writes have
//!   been lost. The log then refuses to open ([`StorageError::Corruption`]).
//! - Otherwise the rest of the log consists of unsynced writes that a crash left whole, torn or reordered, and is
//!   discarded. Discarded records never come back, because the next segment states the sequence number at which the log
//!   continues.
//! - The log also refuses to open if a segment shows that the control file is an earlier version. A segment with the highest
//!   life therefore stays on disk as long as any other segment does.
//! - A clean shutdown appends a close mark, which shows that the last records were durable. After a crash of the
//!   process, the control file shows that. A power failure can lose its last update, so damage to the last synced group
//!   can then look like a torn write. `salvage` recognises the damage that no torn write explains.
//!
//! # Direct writes
//!
//! Writes that must be durable at once bypass the page cache and go out in whole blocks (`files::blocks`). The block in
//! which the previous record ends is written again with the new record, as it would be by a sync of the page cache. A
//! record starts at the next block boundary if it then touches one block fewer. A session that is synced on its own
//! thus costs one block instead of one and a half. The padding is always smaller than the record.
//!
//! # Invariants
//!
//! - A record is acknowledged as synced only after a later sync of its file, or after it and all earlier records have
//!   been written through to the disk.
//! - Nothing is written after a failed sync.
//! - The total size of the segments never exceeds its limit.
//!
//! The log starts no threads, and knows nothing about its payload except that it consists of batches.

mod control;
mod prepare;
mod record;
mod replay;
mod salvage;
mod segment;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) use self::control::NAME as CONTROL_NAME;

pub(crate) use self::prepare::Prepared;
pub(crate) use self::salvage::{Salvaged, check_tail, salvage, tables_generation};

use self::control::Control;
use self::record::{HEAD_BYTES, Kind, PAYLOAD_BYTES_MAX};
use self::segment::{HEADER_BLOCK_BYTES, Header, Segment};
use crate::files::blocks::{BLOCK_BYTES, Blocks};
use crate::files::{File, Files};
use crate::{Batch, Durability, StorageError};

/// The write buffer is freed if a large group has grown it beyond this size.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// The size of a segment when the disk has no room for one of the usual size.
const SMALL_SEGMENT_BYTES: u64 = 256 << 10;

/// While the disk is short of space, the segments of one memory table take at most this part of the free space.
const SHORT_PART: u64 = 16;

/// Sizes of a log, and its seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogOptions {
    /// Bytes of a segment. One larger group gets a segment of its own size.
    pub(crate) segment_bytes: u64,
    /// The limit on the total size of the segments in use.
    pub(crate) log_bytes_max: u64,
    /// The seed for the salt of each life.
    pub(crate) seed: u64,
}

/// The write-ahead log.
#[derive(Debug)]
pub(crate) struct CommitLog<F: Files> {
    files: Arc<F>,
    options: LogOptions,
    control: Control<F::File>,
    /// Oldest first; records go to the last one unless it is sealed.
    segments: VecDeque<Segment<F::File>>,
    is_sealed: bool,
    /// The segments that can be reused.
    free: Vec<Segment<F::File>>,
    /// The newest segment, if it is released but cannot be reused. It stays until the next segment has begun, because
    /// it reveals a control file that is older than the log.
    retired: Option<Segment<F::File>>,
    /// Whether a segment was started since the last [`Self::take_has_begun`].
    has_begun: bool,
    /// The last life during which the log tried to prepare a segment.
    prepared_in: u64,
    /// Bytes of a segment that is being prepared.
    preparing_bytes: u64,
    /// Segments that a crash has left after the last valid record. They must stay unchanged while the control file
    /// names one of them as the newest.
    void: Vec<Segment<F::File>>,
    /// The next unused numbers for files and lives.
    next_name: u64,
    next_life: u64,
    /// The number of the next record.
    next: u64,
    /// All records below this number are durable.
    synced: u64,
    /// The error that has stopped all writes.
    failed: Option<StorageError>,
    buffer: Blocks,
    /// The content of the current block so far. It is rewritten together with the next record.
    block: Vec<u8>,
    written_bytes: u64,
    syncs: u64,
}

/// Whether the log has room for the next record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    /// The record fits.
    Ready,
    /// The log has reached its size limit, so segments must be released first.
    Capped,
}

/// The files to sync, and the records that will be durable afterwards.
pub(crate) struct Unsynced<F> {
    files: Vec<Arc<F>>,
    through: u64,
}

impl<F: File> Unsynced<F> {
    /// Syncs the files.
    pub(crate) fn sync(&self) -> Result<(), StorageError> {
        self.files.iter().try_for_each(|file| file.sync())
    }
}

/// Selects some of the free segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spare {
    /// The segments that were prepared but never used, and so may not be needed.
    Blank,
    Any,
}

impl Spare {
    fn has<F>(self, segment: &Segment<F>) -> bool {
        self == Self::Any || segment.life == 0
    }
}

impl<F: Files> CommitLog<F> {
    /// Opens or creates the log in `files`, and passes each of its groups to `apply` in order.
    pub(crate) fn open(
        files: F,
        options: LogOptions,
        apply: impl FnMut(Batch),
    ) -> Result<Self, StorageError> {
        replay::open(files, options, apply)
    }

    /// Makes room for a record with these batches. Returns [`StorageError::Full`] if the disk has no space for another
    /// segment. Releasing segments then helps.
    pub(crate) fn make_room(&mut self, batches: &[Batch]) -> Result<Room, StorageError> {
        self.make_room_in(batches, self.options.segment_bytes)
    }

    /// Like [`Self::make_room`], but a new segment is small. For a disk that is almost full.
    pub(crate) fn make_small_room(&mut self, batches: &[Batch]) -> Result<Room, StorageError> {
        self.make_room_in(batches, self.options.segment_bytes.min(SMALL_SEGMENT_BYTES))
    }

    /// Like [`Self::make_room`], but leaves most of the free space to flushes and compactions. The segments up to the life
    /// `frozen` are being flushed. The log can always have one small segment after them.
    pub(crate) fn make_scarce_room(
        &mut self,
        batches: &[Batch],
        frozen: u64,
    ) -> Result<Room, StorageError> {
        if self.fits(record::payload_bytes(batches)) {
            return self.make_room(batches);
        }
        let used_bytes = self.bytes_after(frozen);
        let bytes_max = self.files.available_bytes().map_or(u64::MAX, |bytes| bytes / SHORT_PART);
        if used_bytes + self.options.segment_bytes <= bytes_max {
            match self.make_room(batches) {
                // A quota can be lower than the free space.
                Err(StorageError::Full(_)) => self.make_small_room(batches),
                room => room,
            }
        } else if used_bytes == 0
            || used_bytes + SMALL_SEGMENT_BYTES <= bytes_max
            || self.has_spare_for(batches)
        {
            self.make_small_room(batches)
        } else {
            Ok(Room::Capped)
        }
    }

    /// Whether [`Self::make_small_room`] would reuse a free segment that needs no new space.
    fn has_spare_for(&self, batches: &[Batch]) -> bool {
        let needed = HEADER_BLOCK_BYTES as u64 + needed_bytes(record::payload_bytes(batches));
        let bytes = needed.max(self.options.segment_bytes.min(SMALL_SEGMENT_BYTES));
        self.free.iter().any(|segment| segment.is_filled && segment.bytes >= bytes)
    }

    /// Whether the current segment has room for a record with this payload.
    fn fits(&self, payload_bytes: usize) -> bool {
        let last = self.segments.back().filter(|_| !self.is_sealed);
        last.is_some_and(|last| last.position + needed_bytes(payload_bytes) <= last.bytes)
    }

    fn make_room_in(
        &mut self,
        batches: &[Batch],
        segment_bytes: u64,
    ) -> Result<Room, StorageError> {
        self.check()?;
        let payload_bytes = record::payload_bytes(batches);
        if payload_bytes > PAYLOAD_BYTES_MAX {
            let why = format!("a group of {payload_bytes} bytes; {PAYLOAD_BYTES_MAX} are allowed");
            return Err(StorageError::Io(why));
        }
        if self.fits(payload_bytes) {
            return Ok(Room::Ready);
        }
        let bytes = segment_bytes.max(HEADER_BLOCK_BYTES as u64 + needed_bytes(payload_bytes));
        let bytes = bytes.next_multiple_of(BLOCK_BYTES as u64);
        let in_use_bytes = self.in_use_bytes() + self.preparing_bytes;
        if !self.segments.is_empty() && in_use_bytes + bytes > self.options.log_bytes_max {
            return Ok(Room::Capped);
        }
        self.begin(bytes).map(|()| Room::Ready)
    }

    /// Appends a record, for which there must be room. After [`StorageError::Full`], nothing is appended. A durable
    /// record is written synchronously if all earlier records are durable. Otherwise it waits for the sync that they
    /// need anyway.
    pub(crate) fn append(
        &mut self,
        batches: &[Batch],
        durability: Durability,
    ) -> Result<(), StorageError> {
        let durability = if self.is_synced() { durability } else { Durability::Written };
        self.write(Kind::Group, batches, durability)
    }

    /// Makes everything durable.
    pub(crate) fn sync(&mut self) -> Result<(), StorageError> {
        let unsynced = self.unsynced()?;
        let outcome = unsynced.sync();
        self.note_synced(&unsynced, outcome)
    }

    /// Whether everything is durable.
    pub(crate) fn is_synced(&self) -> bool {
        self.synced == self.next
    }

    /// Returns the work of a sync, so that it can run while other threads append.
    pub(crate) fn unsynced(&self) -> Result<Unsynced<F::File>, StorageError> {
        self.check()?;
        let dirty = self.segments.iter().filter(|segment| segment.end > self.synced);
        let mut files: Vec<_> = dirty.map(|segment| Arc::clone(&segment.file)).collect();
        if files.is_empty() {
            // An explicit sync always reaches the disk.
            files.extend(self.segments.back().map(|last| Arc::clone(&last.file)));
        }
        Ok(Unsynced { files, through: self.next })
    }

    /// Records the result of a sync. A failure stops all writes.
    pub(crate) fn note_synced(
        &mut self,
        unsynced: &Unsynced<F::File>,
        outcome: Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        outcome.map_err(|error| self.fail(error))?;
        self.syncs += 1;
        self.raise_synced(unsynced.through);
        Ok(())
    }

    fn raise_synced(&mut self, synced: u64) {
        if synced > self.synced && self.failed.is_none() {
            self.control.note_synced(synced);
        }
        self.synced = self.synced.max(synced);
    }

    /// Ends the current segment, so that the next record starts a new one. Returns the last life so far.
    pub(crate) fn seal(&mut self) -> u64 {
        self.is_sealed = true;
        self.segments.back().map_or(0, |last| last.life)
    }

    /// Notes the durable generation of the tables. The control file has it before any more segments are freed.
    pub(crate) fn note_tables(&mut self, generation: u64) {
        self.control.tables_generation = generation;
    }

    /// Frees the segments up to and including this life. Their data must be durable in tables or in later segments.
    pub(crate) fn release(&mut self, life: u64) -> Result<(), StorageError> {
        self.check()?;
        if self.segments.front().is_none_or(|first| first.life > life) {
            return Ok(());
        }
        let left = self.segments.iter().find(|segment| segment.life > life);
        let newest = self.control.state.newest;
        let oldest = left.map_or(newest + 1, |segment| segment.life);
        self.set_control(newest, oldest)?;
        if oldest > newest {
            self.free_void()?;
        }
        while let Some(segment) = self.segments.pop_front_if(|segment| segment.life <= life) {
            self.set_free(segment)?;
        }
        Ok(())
    }

    /// Returns the bytes in the live segments, without their unused space.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.position).sum()
    }

    /// Whether a segment was started since the last call.
    pub(crate) fn take_has_begun(&mut self) -> bool {
        std::mem::take(&mut self.has_begun)
    }

    /// The number of free segments of this kind.
    pub(crate) fn spare(&self, which: Spare) -> usize {
        self.free.iter().filter(|segment| which.has(segment)).count()
    }

    /// Deletes one free segment, and returns whether it did. The last one is kept, so that the log can continue on a
    /// full disk. Each deletion blocks writers for milliseconds.
    ///
    /// The newest segment goes last, because it reveals a control file that is older than the log.
    pub(crate) fn trim(&mut self, which: Spare) -> Result<bool, StorageError> {
        self.check()?;
        let spare = self.free.iter().enumerate().filter(|(_, segment)| which.has(segment));
        let oldest = spare.min_by_key(|(_, segment)| segment.life);
        let Some((at, _)) = oldest.filter(|_| self.free.len() > 1) else { return Ok(false) };
        self.files.remove(&self.free[at].name)?;
        self.free.remove(at);
        Ok(true)
    }

    /// Writes the mark of a clean shutdown.
    pub(crate) fn close(&mut self) -> Result<(), StorageError> {
        self.sync()?;
        // If nothing was written since the start, leave the log unchanged.
        if !self.segments.back().is_some_and(|last| last.is_clean) {
            return Ok(());
        }
        self.write(Kind::Closed, &[], Durability::Written)?;
        self.sync()
    }

    /// An empty log for a copy of the engine in another directory.
    pub(crate) fn create_beside(&self, directory: &Path) -> Result<(), StorageError> {
        let files = self.files.beside(directory)?;
        Self::open(files, self.options, |_| {}).map(drop)
    }

    /// Bytes of the segments in use.
    pub(crate) fn in_use_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Returns the size of the segments in use whose life number is above `life`.
    pub(crate) fn bytes_after(&self, life: u64) -> u64 {
        let after = self.segments.iter().filter(|segment| segment.life > life);
        after.map(|segment| segment.bytes).sum()
    }

    /// Bytes of records written so far.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Syncs so far.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs
    }

    /// Returns the error that has stopped all writes, if any.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        self.failed.clone().map_or(Ok(()), Err)
    }

    /// Records a failure that leaves the state on disk unknown.
    pub(crate) fn fail(&mut self, error: StorageError) -> StorageError {
        // The operating system may have dropped the data that did not fit, and would not report that again.
        let error = match error {
            StorageError::Full(what) => StorageError::Io(what),
            other => other,
        };
        self.failed.get_or_insert(error).clone()
    }

    /// Writes the next record, either synchronously or into the page cache.
    fn write(
        &mut self,
        kind: Kind,
        batches: &[Batch],
        durability: Durability,
    ) -> Result<(), StorageError> {
        self.check()?;
        let record_bytes = record::record_bytes(record::payload_bytes(batches));
        if durability == Durability::Synced {
            self.spare_block(record_bytes);
        }
        let buffer = self.buffer.reset(BLOCK_BYTES + record_bytes);
        // Its first block holds the end of the last record.
        buffer.extend_from_slice(&self.block);
        record::encode(buffer, batches);
        let last = self.segments.back_mut().expect("there is a place for it");
        let before = self.block.len();
        record::seal(self.buffer.filled(before), last.checksums(), kind, (self.next, self.synced));
        let bytes = self.buffer.content().len() - before;
        // Always write whole blocks. For a partial write, the operating system would first read an uncached block.
        let start = last.position - before as u64;
        let written = match durability {
            Durability::Synced => last.file.write_through(start, self.buffer.whole()),
            Durability::Written => last.file.write(start, self.buffer.whole()),
        };
        match written {
            Ok(()) => {}
            Err(StorageError::Full(what)) => {
                last.is_clean = false;
                self.is_sealed = true;
                return Err(StorageError::Full(what));
            }
            Err(error) => return Err(self.fail(error)),
        }
        let all = before + bytes;
        self.block.clear();
        self.block.extend_from_slice(&self.buffer.content()[all - all % BLOCK_BYTES..all]);
        if self.buffer.capacity() > BUFFER_BYTES_MAX {
            self.buffer = Blocks::default();
        }
        self.next += 1;
        last.position += bytes as u64;
        last.end = self.next;
        self.written_bytes += bytes as u64;
        if durability == Durability::Synced {
            self.syncs += 1;
            self.raise_synced(self.next);
        }
        Ok(())
    }

    /// Skips to the next block if the record then touches fewer blocks and still leaves room for a closing mark.
    fn spare_block(&mut self, record_bytes: usize) {
        let last = self.segments.back_mut().expect("there is a place for it");
        let blocks = |before: usize| (before + record_bytes).div_ceil(BLOCK_BYTES);
        let next = last.position.next_multiple_of(BLOCK_BYTES as u64);
        let has_room = next + (record_bytes + HEAD_BYTES) as u64 <= last.bytes;
        if has_room && blocks(0) < blocks(self.block.len()) {
            last.position = next;
            self.block.clear();
        }
    }

    /// Begins a segment.
    fn begin(&mut self, bytes: u64) -> Result<(), StorageError> {
        let mut segment = self.take_segment(bytes)?;
        let previous = self.segments.back().map_or(0, |last| last.life);
        let life = self.next_life;
        let salt = xxh3_64_with_seed(&life.to_be_bytes(), self.options.seed);
        let (first, synced) = (self.next, self.synced);
        let header = Header { life, previous, first, synced, bytes: segment.bytes, salt };
        match segment.file.write(0, &header.encode()) {
            Ok(()) => {}
            // On a copy-on-write file system, even this write needs space.
            Err(StorageError::Full(what)) => {
                self.free.push(segment);
                return Err(StorageError::Full(what));
            }
            Err(error) => return Err(self.fail(error)),
        }
        segment.file.sync().map_err(|error| self.fail(error))?;
        let oldest = self.segments.front().map_or(life, |first| first.life);
        // The segment's header now has this life, so the number must not be reused even after a failure.
        self.next_life += 1;
        if let Err(error) = self.set_control(life, oldest) {
            self.free.push(segment);
            return Err(error);
        }
        self.has_begun = true;
        self.remove_retired()?;
        self.free_void()?;
        segment.begin(&header);
        segment.end = self.next;
        segment.is_clean = true;
        self.segments.push_back(segment);
        self.block.clear();
        self.is_sealed = false;
        Ok(())
    }

    /// A free file of this size, or a new one.
    fn take_segment(&mut self, bytes: u64) -> Result<Segment<F::File>, StorageError> {
        let fitting = self.free.iter().enumerate().filter(|(_, segment)| segment.bytes >= bytes);
        if let Some((at, _)) = fitting.min_by_key(|(_, segment)| !segment.is_filled) {
            return Ok(self.free.swap_remove(at));
        }
        let name = replay::segment_name(self.next_name);
        let file = match self.files.create(&name, bytes) {
            Err(StorageError::Full(_)) if self.retired.is_some() && self.preparing_bytes == 0 => {
                // The retired segment can make room once no older segment is left.
                while let Some(older) = self.free.pop() {
                    self.files.remove(&older.name).map_err(|error| self.fail(error))?;
                }
                self.files.sync().map_err(|error| self.fail(error))?;
                self.remove_retired()?;
                self.files.create(&name, bytes)
            }
            created => created,
        }?;
        self.next_name += 1;
        self.files.sync().map_err(|error| self.fail(error))?;
        Ok(Segment::blank(name, file, bytes))
    }

    /// Keeps a segment for reuse if it has the standard size.
    fn set_free(&mut self, mut segment: Segment<F::File>) -> Result<(), StorageError> {
        if segment.bytes == self.options.segment_bytes {
            segment.is_filled |= segment.position >= segment.bytes / 8 * 7;
            self.free.push(segment);
            return Ok(());
        }
        if segment.life == self.control.state.newest && segment.life > 0 {
            self.retired = Some(segment);
            return Ok(());
        }
        self.files.remove(&segment.name).map_err(|error| self.fail(error))
    }

    fn remove_retired(&mut self) -> Result<(), StorageError> {
        let Some(retired) = self.retired.take() else { return Ok(()) };
        self.files.remove(&retired.name).map_err(|error| self.fail(error))
    }

    fn free_void(&mut self) -> Result<(), StorageError> {
        std::mem::take(&mut self.void).into_iter().try_for_each(|segment| self.set_free(segment))
    }

    fn set_control(&mut self, newest: u64, oldest: u64) -> Result<(), StorageError> {
        self.control.set(newest, oldest, self.synced).map_err(|error| match error {
            StorageError::Full(_) => error,
            error => self.fail(error),
        })
    }
}

/// Returns the room that a record needs, including the room for a closing mark after it.
fn needed_bytes(payload_bytes: usize) -> u64 {
    (payload_bytes + 3 * HEAD_BYTES) as u64
}
