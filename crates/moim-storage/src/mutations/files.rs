//! A simulated machine for mutation tests. Its in-memory directories crash together. A layer between them and the
//! engine can skip a sync or reorder operations while still reporting success.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};

use crate::StorageError;
use crate::files::disk::{LOG_DIRECTORY, TABLES_DIRECTORY};
use crate::files::memory::{Fate, Fault, MemoryFile, MemoryFiles, SECTOR_BYTES};
use crate::files::{File, Files};

/// One way to handle the disk wrongly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileMutation {
    /// Records are acknowledged before they are durable.
    RecordsUnsynced,
    /// A segment of the log is in use before its header is durable.
    HeaderUnsynced,
    /// A segment is in use before its name is durable.
    SegmentNamesUnsynced,
    /// Segments are started and reused before the control file's update is durable.
    ControlUnsynced,
    /// The control file has one slot, which is written over.
    ControlInOneSlot,
    /// A table is used before its bytes are durable.
    TableUnsynced,
    /// The manifest names tables before their names are durable.
    TableNamesUnsynced,
    /// The manifest is renamed before its bytes are durable.
    ManifestUnsynced,
    /// A change takes effect before the manifest's rename is durable.
    RenameUnsynced,
    /// The manifest has one of its two copies.
    ManifestOnce,
    /// Tables are removed while the current manifest still lists them.
    RemovedEarly,
    /// A checkpoint returns before its directory entries are durable.
    CheckpointUnsynced,
    /// Writes to the log lose their last block.
    RecordsCutShort,
    /// Writes to tables lose their last sector.
    TableCutShort,
    /// A file's reported length is one block too short.
    LengthStale,
    /// A failed sync is retried, and the retry is trusted.
    SyncTriedAgain,
    /// A start assumes that the directory entries are durable.
    NamesFoundUnsynced,
    /// A start assumes that the control file is durable.
    ControlFoundUnsynced,
}

const BLOCK_BYTES: usize = crate::files::blocks::BLOCK_BYTES;
const MANIFEST: &str = crate::tables::MANIFEST;
const NEW_MANIFEST: &str = "manifest.new";
const CONTROL: &str = crate::log::CONTROL_NAME;
/// The significant bits in one slot of the control file.
const CONTROL_BITS: usize = 44 * 8;

/// A simulated machine. Clones are handles to the same machine.
#[derive(Clone, Default)]
pub(super) struct Machine {
    state: Arc<Mutex<MachineState>>,
    mutation: Option<FileMutation>,
}

#[derive(Default)]
struct MachineState {
    directories: BTreeMap<String, MemoryFiles>,
    /// The number of changes until the disk stops, if it is set to stop.
    changes_left: Option<u64>,
    /// Whether the next sync fails.
    fails_sync: bool,
    /// The position of an unsynced write to the control file.
    control_write: Option<(String, u64)>,
    crashes: usize,
}

impl Machine {
    pub(super) fn new(mutation: Option<FileMutation>) -> Self {
        Self { mutation, ..Self::default() }
    }

    /// The tables of an engine on this machine, and its log.
    pub(super) fn engine(&self, home: &str) -> [Directory; 2] {
        [TABLES_DIRECTORY, LOG_DIRECTORY].map(|name| self.directory(&format!("{home}/{name}")))
    }

    fn directory(&self, path: &str) -> Directory {
        let files = self.lock().directories.entry(path.to_owned()).or_default().clone();
        let (machine, path) = (self.clone(), path.to_owned());
        Directory { machine, path, files, is_synced: Arc::default() }
    }

    /// Stops the disk after this many changes, until [`Self::revive`] or [`Self::crash`].
    pub(super) fn stop_after(&self, changes: u64) {
        self.lock().changes_left = Some(changes);
    }

    /// Makes the next sync fail and marks its pages as clean.
    pub(super) fn fail_sync(&self) {
        self.lock().fails_sync = true;
    }

    /// Restarts only the process, so unsynced writes remain visible.
    pub(super) fn revive(&self) {
        let mut state = self.lock();
        (state.changes_left, state.fails_sync) = (None, false);
    }

    /// The machine dies, and starts again.
    pub(super) fn crash(&self, fate: Fate, chance: &mut impl FnMut(u64) -> u64) {
        self.revive();
        let mut state = self.lock();
        for files in state.directories.values() {
            files.crash(fate, &mut *chance);
        }
        state.crashes += 1;
        // Corrupt the sector that was being written. The damage survives later crashes.
        if let Some((path, offset)) = state.control_write.take()
            && fate == Fate::Torn
        {
            let bit = 8 * usize::try_from(offset).unwrap() + state.crashes % CONTROL_BITS;
            state.directories[&path].flip(CONTROL, bit);
        }
    }

    fn lock(&self) -> MutexGuard<'_, MachineState> {
        self.state.lock()
    }

    /// Checks that the disk accepts another change, and counts it.
    fn change(&self) -> Result<(), StorageError> {
        if let Some(left) = &mut self.lock().changes_left {
            let after = left.checked_sub(1);
            *left = after.ok_or_else(|| StorageError::Io("the machine has died".to_owned()))?;
        }
        Ok(())
    }

    /// A sync that fails if it was told to.
    fn sync(
        &self,
        files: &MemoryFiles,
        sync: impl Fn() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.change()?;
        if !std::mem::take(&mut self.lock().fails_sync) {
            return sync();
        }
        files.fail(Some(Fault::Writeback));
        let outcome = sync();
        files.fail(None);
        if self.has(FileMutation::SyncTriedAgain) { sync() } else { outcome }
    }

    fn has(&self, mutation: FileMutation) -> bool {
        self.mutation == Some(mutation)
    }
}

/// A directory of a machine.
#[derive(Clone)]
pub(super) struct Directory {
    machine: Machine,
    path: String,
    pub(super) files: MemoryFiles,
    /// Whether it was synced since it was opened.
    is_synced: Arc<AtomicBool>,
}

impl Directory {
    fn file(&self, name: &str, file: Arc<MemoryFile>) -> Arc<MachineFile> {
        let (directory, name) = (self.clone(), name.to_owned());
        Arc::new(MachineFile { directory, name, file, has_header: AtomicBool::new(false) })
    }

    /// Whether the sync of the directory is left out.
    fn is_sync_skipped(&self) -> bool {
        let is_prepared = self.files.open(NEW_MANIFEST).is_ok();
        match self.machine.mutation {
            Some(FileMutation::SegmentNamesUnsynced) => self.path.ends_with(LOG_DIRECTORY),
            Some(FileMutation::TableNamesUnsynced) => is_prepared,
            Some(FileMutation::RenameUnsynced) => {
                self.path.ends_with(TABLES_DIRECTORY) && !is_prepared
            }
            Some(FileMutation::CheckpointUnsynced) => self.path.starts_with("copy"),
            Some(FileMutation::NamesFoundUnsynced) => self.is_first_sync(),
            _ => false,
        }
    }

    fn is_first_sync(&self) -> bool {
        !self.is_synced.swap(true, Ordering::Relaxed)
    }

    /// Removes the tables that the manifest names and its successor does not.
    fn remove_early(&self) -> Result<(), StorageError> {
        let files: BTreeMap<String, Vec<u8>> = self.files.contents().into_iter().collect();
        let Some(manifest) = files.get(MANIFEST) else { return Ok(()) };
        for (name, content) in &files {
            let Some(number) = name.strip_suffix(".table") else { continue };
            let number: u64 = number.parse().unwrap();
            let entry = [number.to_be_bytes(), (content.len() as u64).to_be_bytes()].concat();
            let names = |manifest: &[u8]| manifest.windows(16).any(|part| part == entry);
            if names(manifest) && !names(&files[NEW_MANIFEST]) {
                self.remove(name)?;
            }
        }
        Ok(())
    }
}

impl Files for Directory {
    type File = MachineFile;

    fn list(&self) -> Result<Vec<String>, StorageError> {
        self.files.list()
    }

    fn create(&self, name: &str, bytes: u64) -> Result<Arc<MachineFile>, StorageError> {
        self.machine.change()?;
        if name == CONTROL {
            // This process created the directory's files.
            self.is_synced.store(true, Ordering::Relaxed);
        }
        Ok(self.file(name, self.files.create(name, bytes)?))
    }

    fn open(&self, name: &str) -> Result<Arc<MachineFile>, StorageError> {
        Ok(self.file(name, self.files.open(name)?))
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        self.machine.change()?;
        self.files.remove(name)
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), StorageError> {
        if self.machine.has(FileMutation::RemovedEarly) {
            self.remove_early()?;
        }
        self.machine.change()?;
        self.files.rename(from, to)
    }

    fn sync(&self) -> Result<(), StorageError> {
        if self.is_sync_skipped() {
            return Ok(());
        }
        self.machine.sync(&self.files, || Files::sync(&self.files))
    }

    fn beside(&self, directory: &Path) -> Result<Self, StorageError> {
        let name = self.path.rsplit('/').next().unwrap();
        Ok(self.machine.directory(&format!("{}/{name}", directory.display())))
    }

    fn link(&self, name: &str, other: &Self) -> Result<(), StorageError> {
        self.machine.change()?;
        self.files.link(name, &other.files)
    }
}

/// A file of a machine.
pub(super) struct MachineFile {
    directory: Directory,
    name: String,
    file: Arc<MemoryFile>,
    /// Whether the last write was that of a segment's header.
    has_header: AtomicBool,
}

impl MachineFile {
    fn has(&self, mutation: FileMutation) -> bool {
        self.directory.machine.has(mutation)
    }

    fn is_segment(&self) -> bool {
        self.name.starts_with("segment")
    }

    fn is_table(&self) -> bool {
        self.name.strip_suffix(".table").is_some()
    }

    /// Where a write goes, and how much of it.
    fn misdirect<'a>(&self, offset: u64, bytes: &'a [u8]) -> (u64, &'a [u8]) {
        let without = |lost: usize| &bytes[..bytes.len().saturating_sub(lost)];
        match self.directory.machine.mutation {
            Some(FileMutation::ControlInOneSlot) if self.name == CONTROL => (0, bytes),
            Some(FileMutation::ManifestOnce) if self.name == NEW_MANIFEST && offset > 0 => {
                (offset, &[])
            }
            Some(FileMutation::RecordsCutShort) if self.is_segment() && offset > 0 => {
                (offset, without(BLOCK_BYTES))
            }
            Some(FileMutation::TableCutShort) if self.is_table() => (offset, without(SECTOR_BYTES)),
            _ => (offset, bytes),
        }
    }

    /// Whether a sync of the file is left out.
    fn is_sync_skipped(&self, is_header: bool) -> bool {
        match self.directory.machine.mutation {
            Some(FileMutation::RecordsUnsynced) => self.is_segment() && !is_header,
            Some(FileMutation::HeaderUnsynced) => is_header,
            Some(FileMutation::ControlUnsynced) => self.name == CONTROL,
            Some(FileMutation::ControlFoundUnsynced) => {
                self.name == CONTROL && self.directory.is_first_sync()
            }
            Some(FileMutation::TableUnsynced) => self.is_table(),
            Some(FileMutation::ManifestUnsynced) => self.name == NEW_MANIFEST,
            _ => false,
        }
    }

    /// Notes a write to the control file. A write that changes no bytes cannot tear.
    fn note_control(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        if self.name == CONTROL && self.file.read(offset, bytes.len())? != bytes {
            let write = (self.directory.path.clone(), offset);
            self.directory.machine.lock().control_write = Some(write);
        }
        Ok(())
    }
}

impl File for MachineFile {
    fn bytes(&self) -> Result<u64, StorageError> {
        let stale = if self.has(FileMutation::LengthStale) { BLOCK_BYTES as u64 } else { 0 };
        Ok(self.file.bytes()?.saturating_sub(stale))
    }

    fn read(&self, offset: u64, bytes: usize) -> Result<Vec<u8>, StorageError> {
        self.file.read(offset, bytes)
    }

    fn read_cached(&self, offset: u64, content: &mut [u8]) -> bool {
        self.file.read_cached(offset, content)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.directory.machine.change()?;
        let (offset, bytes) = self.misdirect(offset, bytes);
        self.note_control(offset, bytes)?;
        self.has_header.store(self.is_segment() && offset == 0, Ordering::Relaxed);
        self.file.write(offset, bytes)
    }

    fn sync(&self) -> Result<(), StorageError> {
        let is_header = self.has_header.swap(false, Ordering::Relaxed);
        if self.is_sync_skipped(is_header) {
            return Ok(());
        }
        self.directory.machine.sync(&self.directory.files, || {
            if self.name == CONTROL {
                self.directory.machine.lock().control_write = None;
            }
            self.file.sync()
        })
    }

    fn write_through(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        if self.is_sync_skipped(false) {
            return self.write(offset, bytes);
        }
        let (offset, bytes) = self.misdirect(offset, bytes);
        let write = || self.file.write_through(offset, bytes);
        self.directory.machine.sync(&self.directory.files, write)
    }
}
