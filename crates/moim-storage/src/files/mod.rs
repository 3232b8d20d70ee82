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

    /// Makes a file of `bytes` bytes with its space set aside as far as the disk can do that. What is in it is zeros.
    /// After [`StorageError::Full`] there is no such file.
    fn create(&self, name: &str, bytes: u64) -> Result<Arc<Self::File>, StorageError>;

    /// The free bytes of the file system, if they are known.
    fn available_bytes(&self) -> Option<u64> {
        None
    }

    /// Opens a file that is there.
    fn open(&self, name: &str) -> Result<Arc<Self::File>, StorageError>;

    /// Removes a file.
    fn remove(&self, name: &str) -> Result<(), StorageError>;

    /// Gives a file another name, in place of the file that has it: after a crash one of the two is there, whole. Which of
    /// them is certain after [`Self::sync`].
    fn rename(&self, from: &str, to: &str) -> Result<(), StorageError>;

    /// Makes durable which files there are.
    fn sync(&self) -> Result<(), StorageError>;

    /// The files that a copy of the engine in another directory will have: none so far.
    fn beside(&self, directory: &Path) -> Result<Self, StorageError>;

    /// Gives `other` a file of these by the same name, without a copy of its bytes where the disk can do that. Neither may
    /// write to it any more.
    fn link(&self, name: &str, other: &Self) -> Result<(), StorageError>;
}

/// An open file; reads and writes name their place.
pub trait File: Send + Sync {
    /// Its length in bytes.
    fn bytes(&self) -> Result<u64, StorageError>;

    /// Reads `bytes` bytes at `offset`, fewer only where the file ends.
    fn read(&self, offset: u64, bytes: usize) -> Result<Vec<u8>, StorageError>;

    /// Fills `content` with what is at `offset`, if the operating system has it all in memory. Answers whether it has.
    fn read_cached(&self, _offset: u64, _content: &mut [u8]) -> bool {
        false
    }

    /// Writes at `offset`. After an error any part of `bytes` may be in the file.
    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError>;

    /// Makes durable what has been written so far.
    fn sync(&self) -> Result<(), StorageError>;

    /// Writes at `offset`, durably. What was written before and not synced need not be durable then. Whole blocks that lie
    /// at a block's beginning in memory too (`Blocks`) cost a disk least. After an error any part of `bytes` may be
    /// in the file.
    fn write_through(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.write(offset, bytes)?;
        self.sync()
    }

    /// Gives the disk back the space of a file that was removed and that nobody reads any more, so that others need not wait for
    /// it long. Does nothing to a file that still has a name anywhere ([`Files::link`]).
    fn release(&self) {}
}
