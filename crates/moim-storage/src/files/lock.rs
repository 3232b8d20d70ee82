//! A lock file that gives one process at a time exclusive use of a directory.

use std::fs::{File, TryLockError};
use std::path::Path;

use super::interrupted::retried;

/// A locked file. Dropping it releases the lock.
#[derive(Debug)]
pub struct Lock(File);

impl Lock {
    /// Locks the file, and creates it if it is missing.
    pub fn take(path: &Path) -> Result<Self, TryLockError> {
        let file = File::options().create(true).truncate(false).write(true).open(path);
        let file = file.map_err(TryLockError::Error)?;
        let locked = retried(|| match file.try_lock() {
            Err(TryLockError::Error(error)) => Err(error),
            outcome => Ok(outcome),
        });
        locked.map_err(TryLockError::Error)??;
        Ok(Self(file))
    }
}

impl Drop for Lock {
    /// Unlocks explicitly. Closing is not enough, because a child process that another thread has just forked shares
    /// the file until its `exec`.
    fn drop(&mut self) {
        // If unlocking fails, the lock ends with the process.
        drop(self.0.unlock());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_free_once_dropped_though_a_child_still_has_it_open() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("lock");
        let lock = Lock::take(&path).unwrap();
        assert!(matches!(Lock::take(&path), Err(TryLockError::WouldBlock)));
        let of_a_child = lock.0.try_clone().unwrap();
        drop(lock);
        Lock::take(&path).unwrap();
        drop(of_a_child);
    }
}
