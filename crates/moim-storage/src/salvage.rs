//! Builds a new engine from the readable parts of a damaged one, and reports what is lost.
//!
//! The damaged directory is only read. Intact tables are hard-linked, so the new directory needs space only for the
//! damaged tables and for the log's contents.
//!
//! | damage | result |
//! |---|---|
//! | one flipped bit in a header of the log | corrected; nothing is lost |
//! | one flipped bit in a log record or a block of up to 11 KiB | corrected, and reported as a [`Guess`] |
//! | a block of a table | the keys between the neighbouring blocks are lost |
//! | the index of a table, or a truncated table | the blocks are found by their checksums; keys after the last one are lost |
//! | a missing table | any key of its family may be lost |
//! | a log record, a segment, the control file, both copies of the manifest, or an earlier version of one of them | any key may be lost |
//!
//! A lost key may be absent or have an older value. A batch may be applied in part. The caller must therefore check
//! the result against its own invariants before it uses the engine.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;

use crate::files::disk::{DiskFiles, LOG_DIRECTORY, TABLES_DIRECTORY};
use crate::files::interrupted::is_dir;
use crate::log::Salvaged;
use crate::lsm::{DiskLsm, LsmOptions};
use crate::tables::TableOptions;
use crate::{Batch, Durability, Engine, Family, StorageError, Write, excerpt, log, patch, tables};

/// The most findings that a report describes in words.
const FINDINGS_MAX: usize = 20;

/// The caller's knowledge of the stored data, and its view of the progress.
pub trait Owner {
    /// Whether the blocks of this table must be checked. Other tables are only opened.
    fn suspects(&self, _table: u64) -> bool {
        true
    }

    /// Returns the family of an entry. Only the manifest records that for a table.
    fn family_of(&self, key: &Bytes, value: &Bytes) -> Family;

    /// Returns the writes that a lost part of the log probably contained. `meta` has the entries of [`Family::Meta`]
    /// that the log had written until then.
    fn redo(&self, meta: &BTreeMap<Bytes, Bytes>) -> Batch;

    /// Called where part of the log is lost. `damaged` has the lost writes if they can still be decoded. Some of their
    /// keys or values are wrong, so they are not applied.
    fn skipped(&mut self, damaged: Option<&Batch>);

    /// Called with each batch that is taken from the log.
    fn replayed(&mut self, batch: &Batch);

    /// Called before `engine` gets a batch. `is_intact` is false for a guess, and for the result of [`Self::redo`].
    fn before_batch(
        &mut self,
        batch: &Batch,
        is_intact: bool,
        engine: &dyn Engine,
    ) -> Result<(), StorageError>;

    /// Called for each table and each batch that is read, with its number of bytes.
    fn progress(&mut self, bytes: u64);
}

/// Keys that may have been lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostRange {
    /// Their family.
    pub family: Family,
    /// The lowest key.
    pub first: Bytes,
    /// The highest key, or `None` if the range reaches to the end of the family.
    pub last: Option<Bytes>,
}

/// A block or a log record in which one bit was corrected. Wider damage can have the checksum of one flipped bit, in one
/// of 500,000 cases for each KiB. Its keys and values may therefore still be wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guess {
    /// The keys that a block can have had. A log record can have had any key.
    pub range: Option<LostRange>,
    /// The corrected writes, which the new engine has.
    pub writes: Batch,
}

/// The damage that a salvage has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of faults that were repaired without a loss.
    pub corrected: u64,
    /// The corrections that may be wrong. They count in `corrected` too.
    pub guesses: Vec<Guess>,
    /// The losses whose keys are known.
    pub lost_ranges: Vec<LostRange>,
    /// Whether part of the log may have been lost, and with it any key of any family.
    pub has_unknown_loss: bool,
    /// The first faults, in words.
    pub findings: Vec<String>,
}

impl Report {
    /// Whether the damage was found, and the new engine has exactly the data of the old one if all guesses are right.
    pub fn is_lossless(&self) -> bool {
        self.corrected > 0 && self.lost_ranges.is_empty() && !self.has_unknown_loss
    }

    /// Returns the report that holds if all guesses are wrong.
    #[must_use]
    pub fn with_wrong_guesses(&self) -> Self {
        let mut report = self.clone();
        report.lost_ranges.extend(self.guesses.iter().filter_map(|guess| guess.range.clone()));
        report.has_unknown_loss |= self.guesses.iter().any(|guess| guess.range.is_none());
        report
    }

    pub(crate) fn note_corrected(&mut self, finding: String) {
        self.corrected += 1;
        self.describe(finding);
    }

    pub(crate) fn note_lost(&mut self, range: LostRange, finding: String) {
        self.lost_ranges.push(range);
        self.describe(finding);
    }

    pub(crate) fn note_unknown_loss(&mut self, finding: String) {
        self.has_unknown_loss = true;
        self.describe(finding);
    }

    pub(crate) fn describe(&mut self, finding: String) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(finding);
        }
    }
}

/// How the last process that used an engine has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The machine has kept running, so no write was torn within a block.
    MachineKeptRunning,
    /// The machine may have lost power.
    Unknown,
}

/// Returns [`StorageError::Corruption`] if the last record of the log is damaged in a way that no interrupted write
/// explains. Opening the engine would discard that record as unacknowledged.
pub fn check_log_tail(directory: &Path, ending: Ending) -> Result<(), StorageError> {
    let directory = directory.join(LOG_DIRECTORY);
    if is_dir(&directory) { log::check_tail(&DiskFiles::open(&directory)?, ending) } else { Ok(()) }
}

/// Returns the number of the table that the text of a [`StorageError::Corruption`] names.
pub fn table_named_in(error: &str) -> Option<u64> {
    let number = match error.rsplit_once(".table") {
        Some((path, _)) => path.rsplit(['/', ' ']).next()?,
        None => error.split_once(", at ")?.0.rsplit_once("table ")?.1,
    };
    number.parse().ok()
}

/// Salvages the engine in `from` into the new directory `to`, and returns the new engine. Its data is durable.
pub fn salvage(
    (from, to): (&Path, &Path),
    (table_options, options): (&TableOptions, LsmOptions),
    ending: Ending,
    owner: &mut dyn Owner,
) -> Result<(DiskLsm, Report), StorageError> {
    let mut report = Report::default();
    let old_log = DiskFiles::open(&from.join(LOG_DIRECTORY))?;
    let old = DiskFiles::open(&from.join(TABLES_DIRECTORY))?;
    let new = DiskFiles::open(&to.join(TABLES_DIRECTORY))?;
    let needed = log::tables_generation(&old_log)?;
    tables::salvage((&old, &new), (table_options.block_bytes, needed), owner, &mut report)?;
    let engine = DiskLsm::open_directory(to, table_options, options, None)?;
    let mut meta = BTreeMap::new();
    let mut has_bases = true;
    let mut guesses = Vec::new();
    log::salvage(&old_log, ending, &mut report, &mut |salvaged| {
        let is_intact = matches!(salvaged, Salvaged::Batch(_));
        let is_guess = matches!(salvaged, Salvaged::Guess(_));
        let mut batch = match salvaged {
            Salvaged::Batch(batch) | Salvaged::Guess(batch) => batch,
            Salvaged::Gap(damaged) => {
                owner.skipped(damaged.as_ref());
                owner.redo(&meta)
            }
        };
        has_bases &= patch::expand(&mut batch, &mut 0, |key| engine.get(Family::Data, key))?;
        has_bases &= excerpt::expand(&mut batch, |key| engine.get(Family::Meta, key))?;
        guesses.extend(is_guess.then(|| Guess { range: None, writes: batch.clone() }));
        for write in &batch {
            note_meta(&mut meta, write);
        }
        owner.replayed(&batch);
        owner.before_batch(&batch, is_intact, &engine)?;
        owner.progress(batch.iter().map(|write| write.bytes() as u64).sum());
        engine.exchange(&mut [batch], Durability::Written)
    })?;
    report.guesses.extend(guesses);
    if !has_bases {
        report.note_unknown_loss(patch::LOST_BASE.to_owned());
    }
    engine.sync()?;
    Ok((engine, report))
}

fn note_meta(meta: &mut BTreeMap<Bytes, Bytes>, write: &Write) {
    match write {
        Write::Put { family: Family::Meta, key, value } => {
            meta.insert(key.clone(), value.clone());
        }
        Write::Delete { family: Family::Meta, key } => {
            meta.remove(key);
        }
        _ => {}
    }
}
