//! Checks that the files of a backup are present and undamaged.

use std::path::PathBuf;

use super::bookmark::Bookmark;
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

/// The options of [`verify`].
#[derive(Clone, Debug, Default)]
pub struct VerifyOptions {
    /// The backup's id, or `None` for the newest backup.
    pub id: Option<String>,
    /// The keys of an encrypted backup. Without them, only its checksums are compared.
    pub identities: Identities,
    /// The directory in which an interrupted check keeps its position.
    pub state_directory: Option<PathBuf>,
    /// Whether to ignore that position.
    pub restart: bool,
}

/// Reads and decodes every file of a backup. The error names the files that are missing or damaged.
pub fn verify(place: &Place, options: &VerifyOptions, job: &Job) -> Result<Summary> {
    let VerifyOptions { id, identities, state_directory, restart } = options;
    let mut manifest = Manifest::named_or_newest(place, id.as_deref())?;
    let check = if identities.is_empty() {
        Check::without_key(place, &manifest)
    } else {
        Check::Records(manifest.unlock(place, identities)?)
    };
    let files: Vec<_> = manifest.files().collect();
    let decodes = matches!(check, Check::Records(_));
    let bookmark =
        state_directory.as_ref().map(|it| Bookmark::new(it, place, &files, decodes)).transpose()?;
    let saved = bookmark.as_ref().filter(|_| !restart).and_then(Bookmark::good_files);
    let skipped = saved.unwrap_or(0).min(files.len());
    if skipped > 0 {
        let count = text::counted(skipped, "file");
        job.progress.note(&format!("continuing after {count}; --restart would begin again"));
    }
    let remedy = "use another copy or another backup";
    let verdict = verify_files_with(check, &manifest.id, &files[skipped..], remedy, job, |good| {
        if let Some(bookmark) = &bookmark {
            bookmark.save(skipped + good);
        }
        Ok(())
    })?;
    if let Some(bookmark) = &bookmark {
        bookmark.remove();
    }
    verdict.map(|()| manifest.summary())
}

/// Checks files of a backup. The inner error names the files that are missing or damaged. The outer
/// error means that the place cannot be read.
pub(super) fn verify_files(
    check: Check<'_>,
    id: &str,
    files: &[&DataFile],
    remedy: &str,
    job: &Job,
) -> Result<Result<()>> {
    verify_files_with(check, id, files, remedy, job, |_| Ok(()))
}

/// Like [`verify_files`], and calls `before_file` before it reads each file. The argument is the
/// number of good files before the first damaged one.
pub(super) fn verify_files_with(
    check: Check<'_>,
    id: &str,
    files: &[&DataFile],
    remedy: &str,
    job: &Job,
    before_file: impl Fn(usize) -> Result<()>,
) -> Result<Result<()>> {
    job.progress.begin("verifying");
    let (mut done, total) = (0, files.iter().map(|file| file.bytes).sum());
    let (mut good, mut damaged) = (0, Vec::new());
    for file in files {
        before_file(good)?;
        job.progress.set_position(done, total);
        let error = match check {
            Check::Checksum(place) => file.fetch(place)?.err(),
            Check::Records(reader) => reader.records(file)?.err(),
        };
        damaged.extend(error.map(|error| format!("\n  {error}")));
        if damaged.len() == DAMAGED_MAX {
            break;
        }
        good += usize::from(damaged.is_empty());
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
