//! Keeps backups in a directory. Only their owner can read the files and folders that it creates.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use moim_api::record::Bytes;

use super::{FileInfo, Folder, Store};
use crate::durable::sync;
use crate::{Error, Result};

/// The end of the name of a file that is being written.
const PARTIAL: &str = ".moim-partial";

/// A partial file of this age is no longer being written.
const PARTIAL_MS_MAX: u64 = 60 * 60 * 1_000;

#[derive(Debug)]
pub(super) struct Directory {
    root: PathBuf,
}

impl Directory {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    fn folder(&self, folder: Folder) -> PathBuf {
        self.root.join(folder.name())
    }

    /// All files of a folder, including partial ones.
    fn files(&self, folder: Folder) -> io::Result<Vec<FileInfo>> {
        let mut files = Vec::new();
        for entry in if_found(fs::read_dir(self.folder(folder)))?.into_iter().flatten() {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            // Another command may have removed the file meanwhile.
            let Some(metadata) = if_found(fs::metadata(entry.path()))? else { continue };
            let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
            let modified_ms = u64::try_from(modified.as_millis()).unwrap_or(u64::MAX);
            if metadata.is_file() {
                files.push(FileInfo { name, bytes: metadata.len(), modified_ms });
            }
        }
        Ok(files)
    }
}

impl Store for Directory {
    fn list(&self, folder: Folder) -> Result<Vec<FileInfo>> {
        let mut files = self.files(folder).map_err(failed)?;
        files.retain(|file| !file.name.ends_with(PARTIAL));
        Ok(files)
    }

    fn get(&self, folder: Folder, name: &str) -> Result<Option<Bytes>> {
        Ok(if_found(fs::read(self.folder(folder).join(name))).map_err(failed)?.map(Bytes::from))
    }

    fn put(&self, folder: Folder, name: &str, content: Bytes) -> Result<()> {
        let folder = self.folder(folder);
        create_durably(&folder).map_err(failed)?;
        let partial = folder.join(format!("{name}.{:x}{PARTIAL}", fastrand::u64(..)));
        let write = || {
            let mut file =
                File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
            file.write_all(&content)?;
            sync(&file)?;
            fs::rename(&partial, folder.join(name))?;
            sync(&File::open(&folder)?)
        };
        write().inspect_err(|_| drop(fs::remove_file(&partial))).map_err(failed)
    }

    fn delete(&self, folder: Folder, name: &str) -> Result<()> {
        let path = self.folder(folder);
        let was_removed = if_found(fs::remove_file(path.join(name))).map_err(failed)?.is_some();
        // A manifest must not reappear after a power failure, when its data files are gone.
        if was_removed && folder == Folder::Backups {
            File::open(path).and_then(|folder| sync(&folder)).map_err(failed)?;
        }
        Ok(())
    }

    fn remove_leftovers(&self) -> Result<()> {
        for folder in [Folder::Data, Folder::Backups, Folder::Runs] {
            for file in self.files(folder).map_err(failed)? {
                let age_ms = (self.now_us() / 1_000).saturating_sub(file.modified_ms);
                if file.name.ends_with(PARTIAL) && age_ms > PARTIAL_MS_MAX {
                    self.delete(folder, &file.name)?;
                }
            }
        }
        Ok(())
    }
}

/// Creates a directory and its missing parents, and syncs their entries.
fn create_durably(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.map(create_durably).transpose()?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    sync(&File::open(parent.unwrap_or_else(|| Path::new(".")))?)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
fn failed(error: io::Error) -> Error {
    Error::failed(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn files_are_private_and_can_be_replaced() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path().join("a/b"));
        assert!(directory.list(Folder::Data).unwrap().is_empty());
        directory.put(Folder::Data, "x", "one".into()).unwrap();
        directory.put(Folder::Data, "x", "two".into()).unwrap();
        assert_eq!(directory.get(Folder::Data, "x"), Ok(Some("two".into())));
        for path in ["a", "a/b/data", "a/b/data/x"] {
            let mode = fs::metadata(temporary.path().join(path)).unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{path}");
        }
        directory.delete(Folder::Data, "x").unwrap();
        directory.delete(Folder::Data, "x").unwrap();
        assert_eq!(directory.get(Folder::Data, "x"), Ok(None));
    }

    #[test]
    fn partial_files_are_hidden_and_removed_when_they_are_old() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path().to_owned());
        directory.put(Folder::Data, "whole", "x".into()).unwrap();
        let create = |name: &str| File::create(temporary.path().join("data").join(name)).unwrap();
        create("new.moim-partial");
        create("old.moim-partial").set_modified(UNIX_EPOCH).unwrap();
        assert_eq!(directory.list(Folder::Data).unwrap().len(), 1);
        directory.remove_leftovers().unwrap();
        assert!(directory.get(Folder::Data, "new.moim-partial").unwrap().is_some());
        assert_eq!(directory.get(Folder::Data, "old.moim-partial"), Ok(None));
    }
}
