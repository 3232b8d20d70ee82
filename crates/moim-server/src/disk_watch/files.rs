//! Checks that an engine's files are still at their paths. Writes to an open file succeed after it was deleted, moved or
//! hidden by a mount, but the next start would not find them.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use moim_storage::EngineStats;
use moim_storage::files::disk::{LOG_DIRECTORY, TABLES_DIRECTORY};

use crate::directory::{Directory, LOCK_FILE, fault};
use crate::error::ServerError;

pub(super) struct EngineFiles {
    log: OpenDirectory,
    tables: OpenDirectory,
    /// The target of test writes. Its content has no meaning.
    lock: File,
}

struct OpenDirectory {
    path: PathBuf,
    /// The device and the inode.
    id: (u64, u64),
    /// Keeps a new directory from getting the same inode.
    _handle: File,
}

impl OpenDirectory {
    fn open(path: PathBuf) -> Result<Self, ServerError> {
        let handle = File::open(&path).map_err(|error| fault(&path, &error))?;
        let metadata = handle.metadata().map_err(|error| fault(&path, &error))?;
        Ok(Self { path, id: (metadata.dev(), metadata.ino()), _handle: handle })
    }

    fn check(&self) -> Result<(), String> {
        let what = match fs::metadata(&self.path) {
            Ok(found) if (found.dev(), found.ino()) != self.id => "replaced",
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                "deleted, moved or unmounted"
            }
            // Other errors may pass, and the engine's own calls report those that last.
            _ => return Ok(()),
        };
        Err(format!("{} was {what} while the server was running", self.path.display()))
    }
}

impl EngineFiles {
    pub(super) fn open(directory: &Directory) -> Result<Self, ServerError> {
        let lock = directory.path().join(LOCK_FILE);
        Ok(Self {
            log: OpenDirectory::open(directory.engine().join(LOG_DIRECTORY))?,
            tables: OpenDirectory::open(directory.engine().join(TABLES_DIRECTORY))?,
            lock: File::options().write(true).open(&lock).map_err(|error| fault(&lock, &error))?,
        })
    }

    pub(super) fn check_log(&self) -> Result<(), String> {
        self.log.check()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        self.log.check()?;
        self.tables.check()
    }

    /// Describes the loss if the log lacks its control file or all its segments.
    pub(super) fn missing_log(&self, stats: &EngineStats) -> Option<String> {
        let path = &self.log.path;
        (has_fewer(path, "control", 1) || has_fewer(path, "segment-", stats.log_live_bytes.min(1)))
            .then(|| {
                format!("files in {} were deleted while the server was running", path.display())
            })
    }

    /// Describes the loss if the tables lack their manifest, or files that the engine uses.
    pub(super) fn missing_tables(
        &self,
        stats: &EngineStats,
        count: &mut TableCount,
    ) -> Option<String> {
        let path = &self.tables.path;
        (count.was_short(stats, count_files(path, ".table")) || has_fewer(path, "manifest", 1))
            .then(|| format!("files in {} were deleted", path.display()))
    }

    /// Returns when the disk has answered. An error is an answer too.
    pub(super) fn test_write(&self) {
        self.lock.write_all_at(b"\n", 0).and_then(|()| self.lock.sync_data()).ok();
    }
}

/// Compares the number of table files with the engine's statistics. Those are older than the
/// listing, and the engine may have removed tables since. Only the next statistics tell.
#[derive(Default)]
pub(super) struct TableCount {
    /// The last listing was complete if the engine has retired this many tables.
    retired_min: u64,
}

impl TableCount {
    /// Records the files that were `found` after `stats`. Returns whether the previous listing lacked any.
    fn was_short(&mut self, stats: &EngineStats, found: Option<u64>) -> bool {
        let missing = found.map_or(0, |found| stats.tables.saturating_sub(found));
        stats.retired_tables
            < std::mem::replace(&mut self.retired_min, stats.retired_tables + missing)
    }
}

/// Whether a directory certainly has fewer than `count` files whose names contain `pattern`.
fn has_fewer(directory: &Path, pattern: &str, count: u64) -> bool {
    count_files(directory, pattern).is_some_and(|found| found < count)
}

fn count_files(directory: &Path, pattern: &str) -> Option<u64> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<Result<Vec<_>, _>>).ok()?;
    let found =
        entries.iter().filter(|entry| entry.file_name().to_string_lossy().contains(pattern));
    Some(found.count() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each check has the engine's tables, its retired tables, and the files found afterwards.
    fn verdicts(checks: [(u64, u64, u64); 4]) -> [bool; 4] {
        let mut count = TableCount::default();
        checks.map(|(tables, retired_tables, found)| {
            let stats = EngineStats { tables, retired_tables, ..EngineStats::default() };
            count.was_short(&stats, Some(found))
        })
    }

    #[test]
    fn tables_that_the_engine_keeps_removing_are_not_missing() {
        assert_eq!(verdicts([(20, 0, 17), (17, 3, 15), (14, 6, 11), (11, 9, 10)]), [false; 4]);
        assert_eq!(verdicts([(20, 0, 17), (20, 3, 17), (20, 6, 17), (20, 9, 17)]), [false; 4]);
    }

    #[test]
    fn deleted_tables_are_missing() {
        assert_eq!(verdicts([(20, 5, 19); 4]), [false, true, true, true]);
        assert_eq!(
            verdicts([(20, 0, 0), (19, 2, 1), (18, 4, 2), (17, 6, 3)]),
            [false, true, true, true]
        );
    }
}
