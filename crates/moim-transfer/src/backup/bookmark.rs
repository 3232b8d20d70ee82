//! The position of an interrupted `verify`.
//!
//! It is a local file, because the command may have no right to write to the place. If that file
//! cannot be read or written, the next run only starts from the beginning.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::data_file::DataFile;
use super::place::{Folder, Place};
use super::sealed::{self, sha256};
use crate::Result;

/// A check starts again after a longer pause, because its files may have decayed since.
const PAUSE_MS_MAX: u64 = 3_600_000;

#[derive(Serialize, Deserialize)]
struct Saved {
    listing: String,
    time_ms: u64,
    good_files: usize,
}

pub(super) struct Bookmark<'a> {
    place: &'a Place,
    path: PathBuf,
    /// A checksum of the names, sizes and modification times that the backup's files have in the place.
    listing: String,
}

impl<'a> Bookmark<'a> {
    /// Each place has one bookmark for checks that decode the records, and one for those that do not.
    pub(super) fn new(
        directory: &Path,
        place: &'a Place,
        files: &[&DataFile],
        decodes: bool,
    ) -> Result<Self> {
        let names: BTreeSet<&str> = files.iter().map(|file| &*file.sha256).collect();
        let mut listing: String = files.iter().map(|file| &*file.sha256).collect();
        for file in place.list(Folder::Data)?.iter().filter(|file| names.contains(&*file.name)) {
            write!(listing, " {} {} {}", file.name, file.bytes, file.modified_ms).ok();
        }
        let name = fs::canonicalize(place.to_string()).unwrap_or_else(|_| place.to_string().into());
        let id = sha256(format!("{} {decodes}", name.display()).as_bytes());
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).ok();
        let path = directory.join(format!("verify-{id}.json"));
        Ok(Self { place, path, listing: sha256(listing.as_bytes()) })
    }

    /// The number of files that a recent run has found good, unless any file has changed since.
    pub(super) fn good_files(&self) -> Option<usize> {
        let saved: Saved = sealed::decode(&fs::read(&self.path).ok()?)?;
        let pause_ms = self.place.now_ms().checked_sub(saved.time_ms)?;
        (saved.listing == self.listing && pause_ms <= PAUSE_MS_MAX).then_some(saved.good_files)
    }

    pub(super) fn save(&self, good_files: usize) {
        let saved =
            Saved { listing: self.listing.clone(), time_ms: self.place.now_ms(), good_files };
        fs::write(&self.path, sealed::encode(&saved)).ok();
    }

    pub(super) fn remove(&self) {
        fs::remove_file(&self.path).ok();
    }
}
