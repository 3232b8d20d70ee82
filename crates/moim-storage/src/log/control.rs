//! The commit log's control file. It records the newest segment, the oldest segment that is still needed, and how much
//! of the log was durable at the time. Segments are identified by their *life*, a number that is new each time a
//! segment file is reused.
//!
//! Without this file, losing the newest segment would look like a log that simply ended earlier. So would damage to
//! the last synced record. After each sync of the log, the file is therefore updated without a sync of its own.
//!
//! The file has two slots in separate blocks. They are written alternately, so that a torn write leaves one intact. A
//! slot holds `MoimCtl1`, the write count (u64), the newest life (u64), the oldest needed life (u64), `synced` (u64, as
//! in a record) and a CRC-32 (u32).
//!
//! The upper half of the write count is the [generation](crate::lsm::Tables::generation) of the tables that have the data of
//! the released segments. It reveals a manifest that is older than the log. Version 0.6.0 and earlier only increment the count,
//! so they leave a generation that is too low, but still true.
//!
//! Invariant: records are appended to a segment only after this file durably names its life as the newest. A segment is
//! reused only after this file durably names a later life as the oldest.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::segment::Header;
use crate::StorageError;
use crate::files::{File, Files};

/// The name of the control file.
pub(crate) const NAME: &str = "control";

const MAGIC: &[u8; 8] = b"MoimCtl1";
const SLOT_BYTES: usize = 4 << 10;
const STATE_BYTES: usize = 44;

/// A higher generation is stored as this one, so that the write count cannot overflow.
const GENERATION_MAX: u64 = 1 << 31;

/// The content of the control file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogState {
    count: u64,
    /// The life of the newest segment, or 0 if there is none yet.
    pub(crate) newest: u64,
    pub(crate) oldest: u64,
    /// All records below this number were durable.
    pub(crate) synced: u64,
}

impl LogState {
    /// The lowest generation of the tables that fits this log.
    pub(crate) fn tables_generation(&self) -> u64 {
        self.count >> 32
    }

    /// Whether the header of a later segment shows that this state is outdated, and would replay too little. A crash can
    /// leave such a header before the control file names it, but it then follows one of this state's segments.
    pub(super) fn is_outdated_by(&self, later: &Header) -> bool {
        self.oldest <= self.newest && !(1..=self.newest).contains(&later.previous)
    }

    /// The next write count. It selects the other slot, and includes the generation.
    fn next_count(&self, generation: u64) -> u64 {
        let next = self.count + 1;
        next.max((generation.min(GENERATION_MAX) << 32) | (next % 2))
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        for field in [self.count, self.newest, self.oldest, self.synced] {
            bytes.put_u64(field);
        }
        bytes.put_u32(crc32fast::hash(&bytes));
        bytes
    }

    /// The offset of this state's slot.
    fn offset(&self) -> u64 {
        if self.count.is_multiple_of(2) { 0 } else { SLOT_BYTES as u64 }
    }

    /// Returns the newer slot of a damaged file, and whether a bit had to be corrected in either slot.
    pub(super) fn salvage(content: &[u8]) -> (Option<Self>, bool) {
        let slots = [0, SLOT_BYTES].into_iter().filter_map(|at| content.get(at..));
        let damaged = slots.clone().filter(|slot| Self::parse(slot).is_none());
        let correct = |slot| crate::crc::parse_with_one_flip(slot, STATE_BYTES, Self::parse);
        let corrected: Vec<_> = damaged.filter_map(correct).collect();
        let states = slots.filter_map(Self::parse).chain(corrected.iter().copied());
        (states.max_by_key(|state| state.count), !corrected.is_empty())
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (covered, crc) = bytes.get(..STATE_BYTES)?.split_at(STATE_BYTES - 4);
        let (magic, mut fields) = covered.split_at(MAGIC.len());
        if magic != MAGIC || crc != crc32fast::hash(covered).to_be_bytes() {
            return None;
        }
        let mut next = || fields.get_u64();
        Some(Self { count: next(), newest: next(), oldest: next(), synced: next() })
    }
}

/// The open control file.
#[derive(Debug)]
pub(crate) struct Control<F> {
    file: Arc<F>,
    pub(crate) state: LogState,
    /// The generation of the tables that the next state records.
    pub(crate) tables_generation: u64,
}

impl<F: File> Control<F> {
    /// Creates the control file.
    pub(crate) fn create(files: &impl Files<File = F>) -> Result<Self, StorageError> {
        let file = files.create(NAME, 2 * SLOT_BYTES as u64)?;
        let mut control = Self { file, state: LogState::default(), tables_generation: 0 };
        control.set(0, 1, 1)?;
        files.sync()?;
        Ok(control)
    }

    /// Opens the control file. Returns `None` if it is incomplete or damaged. The state is rewritten first, because the
    /// previous process may not have made it durable. Otherwise a later crash could restore an older state that needs
    /// segments which have been reused.
    pub(crate) fn open(files: &impl Files<File = F>) -> Result<Option<Self>, StorageError> {
        let file = files.open(NAME)?;
        let content = file.read(0, 2 * SLOT_BYTES)?;
        let slots = [0, SLOT_BYTES].map(|at| content.get(at..).and_then(LogState::parse));
        let newest = slots.into_iter().flatten().max_by_key(|state| state.count);
        let Some(state) = newest else { return Ok(None) };
        match file.write(state.offset(), &state.encode()) {
            // A full copy-on-write file system rejects the rewrite, so use the file as it is.
            Ok(()) | Err(StorageError::Full(_)) => {}
            Err(error) => return Err(error),
        }
        file.sync()?;
        Ok(Some(Self { file, state, tables_generation: 0 }))
    }

    /// Records that all records below `synced` are durable, without a sync. It uses the older slot, so a torn write is harmless.
    pub(crate) fn note_synced(&self, synced: u64) {
        let state = LogState { count: self.state.count + 1, synced, ..self.state };
        // If this fails, the next start just has a lower bound.
        drop(self.file.write(state.offset(), &state.encode()));
    }

    /// Writes a new state durably. After [`StorageError::Full`], which a copy-on-write file system can return, the old
    /// state remains.
    pub(crate) fn set(
        &mut self,
        newest: u64,
        oldest: u64,
        synced: u64,
    ) -> Result<(), StorageError> {
        let count = self.state.next_count(self.tables_generation);
        let state = LogState { count, newest, oldest, synced };
        self.file.write(state.offset(), &state.encode())?;
        self.file.sync().map_err(|error| match error {
            // The file's content is now unknown.
            StorageError::Full(what) => StorageError::Io(what),
            error => error,
        })?;
        self.state = state;
        Ok(())
    }
}
