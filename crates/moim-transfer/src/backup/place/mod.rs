//! The directory or bucket that holds backups.

#[cfg(feature = "full")]
mod bucket;
#[cfg(test)]
#[cfg(feature = "full")]
mod bucket_tests;
#[cfg(feature = "full")]
mod credentials;
mod directory;
mod name;
#[cfg(feature = "full")]
mod retry;

use std::fmt;

use moim_api::record::Bytes;

use self::directory::Directory;
use super::id;
use crate::{Error, Job, Result, text};

/// A folder of a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Folder {
    Data,
    Backups,
    Runs,
}

impl Folder {
    fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Backups => "backups",
            Self::Runs => "runs",
        }
    }
}

/// A file in a folder.
#[derive(Debug)]
pub(super) struct FileInfo {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) modified_ms: u64,
}

/// The operations on the files of a place.
pub(super) trait Store {
    /// The files of a folder, in any order. A folder that does not exist is empty.
    fn list(&self, folder: Folder) -> Result<Vec<FileInfo>>;
    /// Reads a file, or returns `None` if it does not exist.
    fn get(&self, folder: Folder, name: &str) -> Result<Option<Bytes>>;
    /// Creates or replaces a file. It appears whole, and it is durable when this returns.
    fn put(&self, folder: Folder, name: &str, content: Bytes) -> Result<()>;
    /// Removes a file, if it exists.
    fn delete(&self, folder: Folder, name: &str) -> Result<()>;
    /// Removes the remains of writes that were killed.
    fn remove_leftovers(&self) -> Result<()> {
        Ok(())
    }
    /// The time by which the age of files is judged, in Unix microseconds.
    fn now_us(&self) -> u64 {
        id::now_us()
    }
}

/// A directory, or a prefix in a bucket of S3, Google Cloud Storage or Azure.
pub struct Place {
    /// The place as the operator has named it.
    name: String,
    store: Box<dyn Store>,
}

impl Place {
    /// Opens a directory, or an `s3://`, `gs://` or `az://` URL. It sends no request.
    ///
    /// The credentials for a bucket come from the environment. The machine's metadata service is
    /// used only if `instance_credentials` is set.
    pub fn open(name: &str, instance_credentials: bool, job: &Job) -> Result<Self> {
        let store: Box<dyn Store> = match name.split_once("://") {
            _ if name.is_empty() => return Err(Error::usage("the place of the backups is empty")),
            None => {
                name::check_directory(name)?;
                Box::new(Directory::new(name.into()))
            }
            Some(("file", path)) if path.starts_with('/') => Box::new(Directory::new(path.into())),
            Some((scheme @ ("s3" | "gs" | "az"), path)) => {
                open_bucket(scheme, path, instance_credentials, job)?
            }
            Some((scheme, _)) => {
                return Err(Error::usage(format!(
                    "backups cannot be kept at {}://; use a directory, s3://, gs:// or az://",
                    text::visible(scheme.as_bytes())
                )));
            }
        };
        Ok(Self::with_store(name, store))
    }

    pub(super) fn with_store(name: &str, store: Box<dyn Store>) -> Self {
        Self { name: text::visible(name.as_bytes()), store }
    }

    /// The path of a file, for messages.
    pub(super) fn path(&self, folder: Folder, name: &str) -> String {
        format!("{}/{}/{name}", self.name.trim_end_matches('/'), folder.name())
    }

    /// The files of a folder, sorted by name.
    pub(super) fn list(&self, folder: Folder) -> Result<Vec<FileInfo>> {
        let mut files = self.store.list(folder).map_err(self.failure("list", folder, ""))?;
        files.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(files)
    }

    pub(super) fn get(&self, folder: Folder, name: &str) -> Result<Option<Bytes>> {
        self.store.get(folder, name).map_err(self.failure("read", folder, name))
    }

    pub(super) fn now_us(&self) -> u64 {
        self.store.now_us()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.now_us() / 1_000
    }

    pub(super) fn put(&self, folder: Folder, name: &str, content: Bytes) -> Result<()> {
        self.store.put(folder, name, content).map_err(self.failure("write", folder, name))
    }

    pub(super) fn delete(&self, folder: Folder, name: &str) -> Result<()> {
        self.store.delete(folder, name).map_err(self.failure("delete", folder, name))
    }

    pub(super) fn remove_leftovers(&self) -> Result<()> {
        self.store.remove_leftovers().map_err(|error| error.context(format!("cannot clean {self}")))
    }

    fn failure(&self, verb: &str, folder: Folder, name: &str) -> impl FnOnce(Error) -> Error {
        move |error| error.context(format!("cannot {verb} {}", self.path(folder, name)))
    }
}

#[cfg(feature = "full")]
fn open_bucket(
    scheme: &str,
    path: &str,
    instance_credentials: bool,
    job: &Job,
) -> Result<Box<dyn Store>> {
    let environment = credentials::Environment::of_process(instance_credentials);
    Ok(Box::new(bucket::Bucket::open(scheme, path, &environment, retry::Limits::default(), job)?))
}

#[cfg(not(feature = "full"))]
fn open_bucket(scheme: &str, _: &str, _: bool, _: &Job) -> Result<Box<dyn Store>> {
    Err(Error::failed(format!(
        "this program was built without support for {scheme}://; use a directory, or build the \
         full program with `cargo build --release -p moim`"
    )))
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Place").field(&self.name).finish()
    }
}
