//! Opens the engine on disk, with one subdirectory for the commit log and one for the sorted tables.
//!
//! Losing either one is reported as corruption instead of being mistaken for a fresh start. The tables are marked as
//! soon as they have a log, so a missing log is detected. The tables are created before the log, so missing tables are
//! detected too. The log also records the generation of the tables, which reveals an earlier version of the manifest.

use std::path::Path;

use super::{LsmEngine, LsmOptions};
use crate::files::disk::{DiskFiles, LOG_DIRECTORY, TABLES_DIRECTORY};
use crate::files::interrupted::is_file;
use crate::log;
use crate::tables::{MANIFEST, TableEngine, TableOptions, check_generation};
use crate::{ReclaimRule, StorageError, format1};

/// The engine that servers run.
pub type DiskLsm = LsmEngine<DiskFiles, TableEngine<DiskFiles>>;

impl DiskLsm {
    /// Opens or creates the engine in `directory`, and starts its flush and compaction threads. Replaying the log takes
    /// about a second for each 500 MB. Flushes and compactions apply `rule`.
    pub fn open_directory(
        directory: &Path,
        tables: &TableOptions,
        options: LsmOptions,
        rule: Option<ReclaimRule>,
    ) -> Result<Self, StorageError> {
        if format1::is_in(directory) {
            return Err(StorageError::Io(format!(
                "{} holds tables of disk format 1, which must be converted first",
                directory.display()
            )));
        }
        let log_directory = directory.join(LOG_DIRECTORY);
        let tables_directory = directory.join(TABLES_DIRECTORY);
        let (control, manifest) =
            (log_directory.join(log::CONTROL_NAME), tables_directory.join(MANIFEST));
        if is_file(&control) && !is_file(&manifest) {
            return Err(StorageError::Corruption(format!("{} is gone", manifest.display())));
        }
        let files = DiskFiles::open_alone(&tables_directory)?;
        if is_file(&control) {
            check_generation(&files, log::tables_generation(&DiskFiles::open(&log_directory)?)?)?;
        }
        let run_bytes = options.memtable_bytes as u64;
        let mut tables =
            TableEngine::open(files, TableOptions { run_bytes, ..tables.clone() }, rule.clone())?;
        let has_log = tables.has_log();
        if has_log && !is_file(&control) {
            return Err(StorageError::Corruption(format!("{} is gone", control.display())));
        }
        tables.start_compactor()?;
        let mut engine = Self::open(DiskFiles::open(&log_directory)?, tables, options, rule)?;
        if !has_log {
            engine.tables().note_log()?;
        }
        engine.start_flusher()?;
        Ok(engine)
    }
}
