//! A small trait for an engine's files, so that recovery can be tested against every kind of disk fault without a disk.
//!
//! [`disk::DiskFiles`] is a real directory. [`memory::MemoryFiles`] is an in-memory one that loses, tears, reorders and
//! corrupts writes on demand.
//!
//! Invariants:
//!
//! - A write is durable only after a later [`File::sync`] has succeeded.
//! - A new file is certain to survive a crash only after [`Files::sync`].
//! - After a failed sync, it is unknown which writes are durable. A second, successful sync does not settle that,
//!   because the operating system may have dropped the pages in between.

pub(crate) mod blocks;
pub mod disk;
pub(crate) mod interrupted;
pub mod lock;
pub mod memory;

use std::path::Path;
use std::sync::Arc;

use crate::StorageError;

/// A directory of files that only the engine touches.
pub trait Files: Send + Sync + Sized {
    /// An open file.
    type File: File;

    /// The names of all files, in order.
    fn list(&self) -> Result<Vec<String>, StorageError>;

    /// Creates a file of `bytes` zeros, and preallocates it if the disk supports that. After [`StorageError::Full`],
    /// the file does not exist.
    fn create(&self, name: &str, bytes: u64) -> Result<Arc<Self::File>, StorageError>;

    /// The free bytes of the file system, if they are known.
    fn available_bytes(&self) -> Option<u64> {
        None
    }

    /// Opens an existing file.
    fn open(&self, name: &str) -> Result<Arc<Self::File>, StorageError>;

    /// Removes a file.
    fn remove(&self, name: &str) -> Result<(), StorageError>;

    /// Renames a file and atomically replaces any file called `to`. The rename is durable after [`Self::sync`].
    fn rename(&self, from: &str, to: &str) -> Result<(), StorageError>;

    /// Makes the directory's entries durable.
    fn sync(&self) -> Result<(), StorageError>;

    /// Creates the corresponding empty directory for a copy of the engine in `directory`.
    fn beside(&self, directory: &Path) -> Result<Self, StorageError>;

    /// Adds a file to `other` under the same name, by a hard link if possible. The file must not be written afterwards.
    fn link(&self, name: &str, other: &Self) -> Result<(), StorageError>;
}

/// An open file with positional reads and writes.
pub trait File: Send + Sync {
    /// Its length in bytes.
    fn bytes(&self) -> Result<u64, StorageError>;

    /// Reads `bytes` bytes at `offset`, fewer only where the file ends.
    fn read(&self, offset: u64, bytes: usize) -> Result<Vec<u8>, StorageError>;

    /// Reads at `offset` from the page cache only. Returns whether all of `content` was filled.
    fn read_cached(&self, _offset: u64, _content: &mut [u8]) -> bool {
        false
    }

    /// Writes at `offset`. After an error any part of `bytes` may be in the file.
    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError>;

    /// Makes all earlier writes durable.
    fn sync(&self) -> Result<(), StorageError>;

    /// Writes durably at `offset`. Earlier unsynced writes may remain unsynced. Whole blocks that are aligned in memory
    /// (`Blocks`) are cheapest. After an error, any part of `bytes` may be in the file.
    fn write_through(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.write(offset, bytes)?;
        self.sync()
    }

    /// Frees the space of a removed file in small steps, so that other I/O does not stall. The file must have no
    /// readers. Does nothing if the file still has a link ([`Files::link`]).
    fn release(&self) {}
}
