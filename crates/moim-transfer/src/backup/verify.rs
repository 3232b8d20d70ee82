//! Checks that the files of a backup are present and undamaged.

use super::contents::Reader;
use super::data_file::DataFile;
use super::encryption::Identities;
use super::manifest::{Manifest, Summary};
use super::place::Place;
use crate::{Error, Job, Result, text};

/// The most damaged files that one error names. The check ends when it has found that many.
const DAMAGED_MAX: usize = 100;

/// How thoroughly a file is checked.
#[derive(Clone, Copy)]
pub(super) enum Check<'a> {
    /// Only its checksum. This needs no key.
    Checksum(&'a Place),
    /// Its checksum and all its records.
    Records(Reader<'a>),
}

impl<'a> Check<'a> {
    /// The most thorough check of a backup that is possible without a key.
    pub(super) fn without_key(place: &'a Place, manifest: &Manifest) -> Self {
        if manifest.recipients.is_empty() {
            Self::Records(Reader { place, identities: None })
        } else {
            Self::Checksum(place)
        }
    }
}

/// Reads and decodes every file of the backup with this id, or of the newest one. Without
/// identities, it compares only the checksums of an encrypted backup. The error names the files that
/// are missing or damaged.
pub fn verify(
    place: &Place,
    id: Option<&str>,
    identities: &Identities,
    job: &Job,
) -> Result<Summary> {
    let mut manifest = Manifest::named_or_newest(place, id)?;
    let check = if identities.is_empty() {
        Check::without_key(place, &manifest)
    } else {
        Check::Records(manifest.unlock(place, identities)?)
    };
    let files: Vec<_> = manifest.files().collect();
    verify_files(check, (&manifest.id, &files), "use another copy or another backup", job)??;
    Ok(manifest.summary())
}

/// Checks files of a backup. The inner error names the files that are missing or damaged. The outer
/// error means that the place cannot be read.
pub(super) fn verify_files(
    check: Check<'_>,
    (id, files): (&str, &[&DataFile]),
    remedy: &str,
    job: &Job,
) -> Result<Result<()>> {
    verify_files_with(check, (id, files), remedy, job, || Ok(()))
}

/// Like [`verify_files`], and calls `before_file` before it reads each file.
pub(super) fn verify_files_with(
    check: Check<'_>,
    (id, files): (&str, &[&DataFile]),
    remedy: &str,
    job: &Job,
    before_file: impl Fn() -> Result<()>,
) -> Result<Result<()>> {
    job.progress.begin("verifying");
    let (mut done, total) = (0, files.iter().map(|file| file.bytes).sum());
    let mut damaged = Vec::new();
    for file in files {
        before_file()?;
        job.progress.set_position(done, total);
        let error = match check {
            Check::Checksum(place) => file.fetch(place)?.err(),
            Check::Records(reader) => reader.records(file)?.err(),
        };
        damaged.extend(error.map(|error| format!("\n  {error}")));
        if damaged.len() == DAMAGED_MAX {
            break;
        }
        done += file.bytes;
        job.advance(file.keys, file.bytes)?;
    }
    if damaged.is_empty() {
        return Ok(Ok(()));
    }
    let count = text::counted(damaged.len(), "bad file");
    let at_least = if damaged.len() == DAMAGED_MAX { "at least " } else { "" };
    let files = damaged.concat();
    Ok(Err(Error::failed(format!("backup {id} has {at_least}{count}; {remedy}:{files}"))))
}
