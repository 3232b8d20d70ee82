//! In-memory files that fail the way disks do, for property tests of recovery and for the simulator.
//!
//! This module uses no randomness (INV-1). The caller that simulates a crash decides for each sector what survives.
//!
//! Invariants:
//!
//! - Reads see every write.
//! - A crash keeps all synced data. Of the later writes to each sector it keeps a prefix, which may be all or none of
//!   them.
//! - Unless the directory was synced, a crash may lose a new file or bring back a removed one.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::{File, Files};
use crate::StorageError;

/// The unit that a disk writes whole or not at all.
pub const SECTOR_BYTES: usize = 512;

/// A simulated disk. Clones are handles to the same disk.
#[derive(Clone, Debug, Default)]
pub struct MemoryFiles {
    disk: Arc<Mutex<Disk>>,
}

#[derive(Debug, Default)]
struct Disk {
    files: BTreeMap<String, Content>,
    /// Files whose removal is not yet durable.
    removed: BTreeMap<String, Content>,
    /// Files whose replacement is not yet durable.
    replaced: BTreeMap<String, Content>,
    /// The limit on the total size of all files, if any.
    capacity: Option<u64>,
    fails: Option<Fault>,
    /// The number of changes until the disk stops, if it is set to stop.
    changes_left: Option<u64>,
    /// Writes so far.
    writes: u64,
    syncs: u64,
    read_bytes: u64,
}

/// The operations that fail on a faulty disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Writes fail.
    Writes,
    /// Writes fail for lack of space, as on a full copy-on-write file system.
    NoRoom,
    /// Syncs fail and make nothing durable.
    Syncs,
    /// Syncs fail, and the operating system marks the pages as clean. The next sync succeeds without writing them.
    Writeback,
}

#[derive(Clone, Debug, Default)]
struct Content {
    now: Vec<u8>,
    durable: Vec<u8>,
    /// Writes since the last sync, in order.
    pending: Vec<Write>,
    /// Whether the file's directory entry is durable.
    named: bool,
}

#[derive(Clone, Debug)]
struct Write {
    /// Counted over all files.
    number: u64,
    offset: usize,
    bytes: Vec<u8>,
    /// The position of the first byte that the write changes. The bytes before it were rewritten unchanged.
    changes_from: usize,
}

/// The effect of a crash on unsynced writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// All are lost.
    Lost,
    /// All are kept: the process died and the machine did not.
    Kept,
    /// Each sector is kept or lost at random.
    Torn,
    /// The writes before this number (see [`MemoryFiles::writes`]) are kept. The first sector that the next write
    /// changes is lost. The rest is random.
    TornFrom(u64),
}

impl MemoryFiles {
    /// The bytes that all reads so far have returned.
    pub fn read_bytes(&self) -> u64 {
        self.lock().read_bytes
    }

    /// Simulates a power loss. `chance(n)` must return a number below `n`. Open files stay valid and see the surviving
    /// data.
    pub fn crash(&self, fate: Fate, mut chance: impl FnMut(u64) -> u64) {
        let mut disk = self.lock();
        let disk = &mut *disk;
        for (name, before) in std::mem::take(&mut disk.replaced) {
            match disk.files.get_mut(&name) {
                Some(now) if fate == Fate::Kept || (fate != Fate::Lost && chance(2) == 0) => {
                    now.named = true;
                }
                _ => drop(disk.files.insert(name, before)),
            }
        }
        for (name, content) in std::mem::take(&mut disk.removed) {
            if fate == Fate::Lost || (fate != Fate::Kept && chance(2) == 0) {
                disk.files.entry(name).or_insert(content);
            }
        }
        disk.files.retain(|_, content| {
            content.named
                || match fate {
                    Fate::Lost => false,
                    Fate::Kept => true,
                    Fate::Torn | Fate::TornFrom(_) => chance(2) == 0,
                }
        });
        let pending = disk.files.values().flat_map(|content| &content.pending);
        let lost = match fate {
            Fate::TornFrom(from) => {
                pending.map(|write| write.number).filter(|number| *number >= from).min()
            }
            _ => None,
        };
        for content in disk.files.values_mut() {
            match fate {
                Fate::Lost => content.forget(),
                Fate::Kept => content.sync(),
                Fate::Torn => content.tear(0, None, &mut chance),
                Fate::TornFrom(from) => content.tear(from, lost, &mut chance),
            }
            content.named = true;
        }
        disk.fails = None;
        disk.changes_left = None;
    }

    /// Returns an independent copy of the disk, including its unsynced writes.
    #[must_use]
    pub fn contents_clone(&self) -> Self {
        let disk = self.lock();
        let (files, removed) = (disk.files.clone(), disk.removed.clone());
        let (replaced, writes) = (disk.replaced.clone(), disk.writes);
        let disk = Disk { files, removed, replaced, writes, ..Disk::default() };
        Self { disk: Arc::new(Mutex::new(disk)) }
    }

    /// Flips one bit of a file, durably.
    pub fn flip(&self, name: &str, bit: usize) {
        if let Some(content) = self.lock().files.get_mut(name) {
            for bytes in [&mut content.now, &mut content.durable] {
                if let Some(byte) = bytes.get_mut(bit / 8) {
                    *byte ^= 1 << (bit % 8);
                }
            }
        }
    }

    /// Sets or removes the limit on the total size of all files.
    pub fn bound(&self, capacity: Option<u64>) {
        self.lock().capacity = capacity;
    }

    /// Sets or clears the fault.
    pub fn fail(&self, fault: Option<Fault>) {
        self.lock().fails = fault;
    }

    /// Returns the name and content of each file.
    pub fn contents(&self) -> Vec<(String, Vec<u8>)> {
        let disk = self.lock();
        disk.files.iter().map(|(name, content)| (name.clone(), content.now.clone())).collect()
    }

    /// Stops the disk after this many changes, until [`Self::crash`]. A change is a write, a sync, or the creation,
    /// renaming or removal of a file.
    pub fn stop_after(&self, changes: u64) {
        self.lock().changes_left = Some(changes);
    }

    /// Writes so far, synced or not.
    pub fn writes(&self) -> u64 {
        self.lock().writes
    }

    /// The number of file syncs so far.
    pub fn syncs(&self) -> u64 {
        self.lock().syncs
    }

    // Ignores poisoning, because no change under the lock can panic halfway.
    fn lock(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock()
    }
}

impl Disk {
    /// Checks that the disk accepts another change, and counts it.
    fn change(&mut self, fault: Option<Fault>) -> Result<(), StorageError> {
        if let Some(left) = &mut self.changes_left {
            let after = left.checked_sub(1);
            *left = after.ok_or_else(|| StorageError::Io("the machine has died".to_owned()))?;
        }
        fault.map_or(Ok(()), |fault| self.check(fault))
    }

    fn check(&self, fault: Fault) -> Result<(), StorageError> {
        if fault == Fault::Writes && self.fails == Some(Fault::NoRoom) {
            return Err(StorageError::Full("there is no room, as it was told to say".to_owned()));
        }
        if self.fails == Some(fault) {
            return Err(StorageError::Io(format!("{fault:?} fail, as they were told to")));
        }
        Ok(())
    }

    fn check_room(&self, name: &str, bytes: u64) -> Result<(), StorageError> {
        let Some(capacity) = self.capacity.filter(|_| bytes > 0) else { return Ok(()) };
        let used: u64 = self.files.values().map(|content| content.now.len() as u64).sum();
        if used + bytes > capacity {
            return Err(StorageError::Full(format!("{name}: {bytes} bytes are not left")));
        }
        Ok(())
    }

    fn file(&mut self, name: &str) -> Result<&mut Content, StorageError> {
        let gone = || StorageError::Io(format!("{name} does not exist"));
        self.files.get_mut(name).ok_or_else(gone)
    }
}

impl Content {
    fn write(&mut self, (number, offset): (u64, usize), bytes: &[u8]) {
        let end = offset + bytes.len();
        if self.now.len() < end {
            self.now.resize(end, 0);
        }
        let before = &mut self.now[offset..end];
        let same = before.iter().zip(bytes).take_while(|(before, now)| before == now).count();
        before.copy_from_slice(bytes);
        let changes_from = offset + same;
        self.pending.push(Write { number, offset, bytes: bytes.to_vec(), changes_from });
    }

    /// Makes the last write durable, and none before it.
    fn sync_last(&mut self) {
        let Some(last) = self.pending.pop() else { return };
        let end = last.offset + last.bytes.len();
        if self.durable.len() < end {
            self.durable.resize(end, 0);
        }
        self.durable[last.offset..end].copy_from_slice(&last.bytes);
        // Earlier writes that become durable later must not overwrite this one.
        for write in &mut self.pending {
            let (from, to) =
                (write.offset.max(last.offset), end.min(write.offset + write.bytes.len()));
            if from < to {
                write.bytes[from - write.offset..to - write.offset]
                    .copy_from_slice(&last.bytes[from - last.offset..to - last.offset]);
            }
        }
    }

    fn sync(&mut self) {
        self.durable.resize(self.now.len(), 0);
        for write in self.pending.drain(..) {
            let place = write.offset..write.offset + write.bytes.len();
            self.durable[place].copy_from_slice(&write.bytes);
        }
    }

    /// Keeps a random prefix of the writes to each sector. The prefix includes all writes below `from`, and excludes
    /// the first change of the write `lost`.
    fn tear(&mut self, from: u64, lost: Option<u64>, chance: &mut impl FnMut(u64) -> u64) {
        let pending = std::mem::take(&mut self.pending);
        self.durable.resize(self.now.len(), 0);
        let odds = 1 + chance(8);
        for (sector, writes) in by_sector(&pending) {
            let certain = writes.iter().filter(|write| write.number < from).count();
            let is_first = |write: &&Write| {
                lost == Some(write.number) && write.changes_from / SECTOR_BYTES == sector
            };
            let possible = writes.iter().position(is_first).unwrap_or(writes.len());
            let mut kept = certain;
            while kept < possible && chance(8) < odds {
                kept += 1;
            }
            for write in &writes[..kept] {
                self.keep(write, sector);
            }
        }
        self.forget();
    }

    /// Makes one sector of a write durable.
    fn keep(&mut self, write: &Write, sector: usize) {
        let from = write.offset.max(sector * SECTOR_BYTES);
        let to = (write.offset + write.bytes.len()).min((sector + 1) * SECTOR_BYTES);
        let bytes = &write.bytes[from - write.offset..to - write.offset];
        self.durable[from..to].copy_from_slice(bytes);
    }

    fn forget(&mut self) {
        self.pending.clear();
        self.now.clone_from(&self.durable);
    }
}

/// The writes that touch each sector, in order.
fn by_sector(pending: &[Write]) -> BTreeMap<usize, Vec<&Write>> {
    let mut sectors: BTreeMap<usize, Vec<&Write>> = BTreeMap::new();
    for write in pending {
        let end = write.offset + write.bytes.len();
        for sector in write.offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            sectors.entry(sector).or_default().push(write);
        }
    }
    sectors
}

impl Files for MemoryFiles {
    type File = MemoryFile;

    fn list(&self) -> Result<Vec<String>, StorageError> {
        Ok(self.lock().files.keys().cloned().collect())
    }

    fn create(&self, name: &str, bytes: u64) -> Result<Arc<MemoryFile>, StorageError> {
        let mut disk = self.lock();
        disk.change(Some(Fault::Writes))?;
        disk.check_room(name, bytes)?;
        let zeros = vec![0; usize::try_from(bytes).unwrap_or(usize::MAX)];
        let content = Content { now: zeros.clone(), durable: zeros, ..Content::default() };
        disk.files.insert(name.to_owned(), content);
        drop(disk);
        self.open(name)
    }

    fn open(&self, name: &str) -> Result<Arc<MemoryFile>, StorageError> {
        self.lock().file(name)?;
        Ok(Arc::new(MemoryFile { disk: self.clone(), name: name.to_owned() }))
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        let mut disk = self.lock();
        disk.change(None)?;
        disk.file(name)?;
        if let Some(content) = disk.files.remove(name).filter(|content| content.named) {
            disk.removed.insert(name.to_owned(), content);
        }
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), StorageError> {
        let mut disk = self.lock();
        disk.change(Some(Fault::Writes))?;
        disk.file(from)?;
        let Some(content) = disk.files.remove(from) else { return Ok(()) };
        let content = Content { named: false, ..content };
        let before = disk.files.insert(to.to_owned(), content);
        if let Some(before) = before.filter(|before| before.named) {
            disk.replaced.entry(to.to_owned()).or_insert(before);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        let mut disk = self.lock();
        disk.change(Some(Fault::Syncs))?;
        disk.removed.clear();
        disk.replaced.clear();
        disk.files.values_mut().for_each(|content| content.named = true);
        Ok(())
    }

    fn beside(&self, _: &Path) -> Result<Self, StorageError> {
        Err(StorageError::Io("files in memory have no other directory".to_owned()))
    }

    fn link(&self, name: &str, other: &Self) -> Result<(), StorageError> {
        let content = self.lock().file(name)?.clone();
        other.lock().files.insert(name.to_owned(), Content { named: false, ..content });
        Ok(())
    }
}

/// A file on a simulated disk.
#[derive(Debug)]
pub struct MemoryFile {
    disk: MemoryFiles,
    name: String,
}

impl MemoryFile {
    fn sync_as(&self, sync: impl FnOnce(&mut Content)) -> Result<(), StorageError> {
        let mut disk = self.disk.lock();
        disk.change(Some(Fault::Syncs))?;
        if let Err(error) = disk.check(Fault::Writeback) {
            disk.file(&self.name)?.pending.clear();
            return Err(error);
        }
        disk.syncs += 1;
        sync(disk.file(&self.name)?);
        Ok(())
    }
}

impl File for MemoryFile {
    fn bytes(&self) -> Result<u64, StorageError> {
        Ok(self.disk.lock().file(&self.name)?.now.len() as u64)
    }

    fn read(&self, offset: u64, bytes: usize) -> Result<Vec<u8>, StorageError> {
        let mut disk = self.disk.lock();
        let content = &disk.file(&self.name)?.now;
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(content.len());
        let end = start.saturating_add(bytes).min(content.len());
        let read = content[start..end].to_vec();
        disk.read_bytes += read.len() as u64;
        Ok(read)
    }

    /// Treats every second sector as cached, so that tests cover both read paths.
    fn read_cached(&self, offset: u64, content: &mut [u8]) -> bool {
        let is_cached = (offset / SECTOR_BYTES as u64).is_multiple_of(2);
        let read = self.read(offset, content.len()).ok();
        let read = read.filter(|read| is_cached && read.len() == content.len());
        read.map(|read| content.copy_from_slice(&read)).is_some()
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let mut disk = self.disk.lock();
        disk.change(Some(Fault::Writes))?;
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        let grows = (offset + bytes.len()).saturating_sub(disk.file(&self.name)?.now.len());
        disk.check_room(&self.name, grows as u64)?;
        let number = disk.writes;
        disk.writes += 1;
        disk.file(&self.name)?.write((number, offset), bytes);
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.sync_as(Content::sync)
    }

    fn write_through(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.write(offset, bytes)?;
        self.sync_as(Content::sync_last)
    }
}
