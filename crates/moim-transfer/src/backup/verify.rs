//! Checks that the files of a backup are present and undamaged.

use super::data_file::{self, DataFile};
use super::manifest::{Manifest, Summary};
use super::place::Place;
use crate::{Error, Job, Result, text};

/// The most damaged files that one error names. The check ends when it has found that many.
const DAMAGED_MAX: usize = 100;

/// Reads and decodes every file of the backup with this id, or of the newest one. The error names
/// the files that are missing or damaged.
pub fn verify(place: &Place, id: Option<&str>, job: &Job) -> Result<Summary> {
    let manifest = Manifest::choose(place, id)?;
    verify_files(place, &manifest.id, &manifest.files().collect::<Vec<_>>(), job)?;
    Ok(manifest.summary())
}

pub(super) fn verify_files(place: &Place, id: &str, files: &[&DataFile], job: &Job) -> Result<()> {
    job.progress.begin("verifying");
    let (mut done, total) = (0, files.iter().map(|file| file.bytes).sum());
    let mut damaged = Vec::new();
    for file in files {
        job.progress.set_position(done, total);
        if let Err(error) = file.fetch(place)?.and_then(|bytes| decode(place, file, &bytes)) {
            damaged.push(format!("\n  {error}"));
        }
        if damaged.len() == DAMAGED_MAX {
            break;
        }
        done += file.bytes;
        job.advance(file.keys, file.bytes)?;
    }
    if damaged.is_empty() {
        return Ok(());
    }
    let count = text::counted(damaged.len(), "bad file");
    let at_least = if damaged.len() == DAMAGED_MAX { "at least " } else { "" };
    Err(Error::failed(format!(
        "backup {id} has {at_least}{count}; use another copy or another backup:{}",
        damaged.concat()
    )))
}

fn decode(place: &Place, file: &DataFile, bytes: &[u8]) -> Result<()> {
    let keys = data_file::blocks(bytes).map(|block| block.map(|records| records.len() as u64));
    match keys.sum::<Result<u64, _>>() {
        Ok(keys) if keys == file.keys => Ok(()),
        Ok(_) => Err(file.damaged(place, "its number of keys differs from the manifest")),
        Err(cause) => Err(file.damaged(place, cause)),
    }
}
