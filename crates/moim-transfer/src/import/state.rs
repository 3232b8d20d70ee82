//! The files in which an unfinished import, or an export to a server, keeps its progress.
//!
//! Each import has a directory, which is named after its source, its settings and the cluster. The same command
//! therefore finds it again. A finished import removes the directory.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_128;

use super::Import;
use crate::durable::sync;
use crate::{Error, Result};

/// The directory of one import. It is locked while the import runs.
pub(crate) struct State {
    directory: PathBuf,
    _lock: File,
}

impl State {
    /// Opens the directory of the import from this source.
    pub(super) fn open(import: &Import, source: &str) -> Result<Self> {
        let identity = format!("{:?}", (import.target.id(), &import.namespace, source));
        Self::open_in(&import.state_directory, "import", &identity, import.restart)
    }

    /// Opens the directory of the command with this identity. `restart` empties it.
    pub(crate) fn open_in(
        base: &Path,
        command: &str,
        identity: &str,
        restart: bool,
    ) -> Result<Self> {
        let directory = base.join(format!("{command}-{:032x}", xxh3_128(identity.as_bytes())));
        create(&directory)?;
        let lock = File::open(&directory).map_err(failed(&directory))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                Error::failed(format!("the same {command} is already running"))
            }
            TryLockError::Error(error) => failed(&directory)(error),
        })?;
        if restart {
            for file in fs::read_dir(&directory).map_err(failed(&directory))? {
                file.and_then(|file| fs::remove_file(file.path())).map_err(failed(&directory))?;
            }
        }
        Ok(Self { directory, _lock: lock })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The contents of a file, if it exists.
    pub(super) fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        match fs::read(self.directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(Some).map_err(failed(&self.directory)),
        }
    }

    /// Replaces a file atomically.
    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let new = self.directory.join("new");
        File::create(&new)
            .and_then(|mut file| file.write_all(bytes).and_then(|()| sync(&file)))
            .and_then(|()| fs::rename(&new, self.directory.join(name)))
            .map_err(failed(&self.directory))
    }

    /// Removes the directory of a finished import.
    pub(crate) fn remove(self) -> Result<()> {
        fs::remove_dir_all(&self.directory).map_err(failed(&self.directory))
    }
}

/// Creates a file without a name, which disappears when it is closed.
pub(super) fn temporary_file(directory: &Path) -> Result<File> {
    create(directory)?;
    tempfile::tempfile_in(directory).map_err(failed(directory))
}

/// Only the owner may enter the directory, because its files contain keys.
fn create(directory: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed(directory))
}

/// Describes an error of a file in this directory.
pub(super) fn failed(directory: &Path) -> impl Fn(io::Error) -> Error {
    move |error| {
        Error::failed(format!("cannot use the directory {}: {error}", directory.display()))
            .with_remedy("choose another with --state-dir")
    }
}
