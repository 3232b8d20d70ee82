//! Reads the records of a backup, and lists its keys.
//!
//! A key can be in several files of a consistent namespace, because patch files hold the writes that
//! arrived while the namespace was read. The last patch of the key decides. It may have several files.

use std::collections::HashMap;

use moim_api::record::{Bytes, KeyRecord};

use super::choice::choose;
use super::data_file::{self, DataFile};
use super::encryption::Identities;
use super::manifest::files_of;
use super::place::Place;
use crate::{Job, Result};

/// Selects keys by their names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyFilter {
    /// The keys that start with these bytes.
    Prefix(Vec<u8>),
    /// Only this key.
    Key(Vec<u8>),
}

impl KeyFilter {
    pub(super) fn prefix(&self) -> &[u8] {
        let (Self::Prefix(bytes) | Self::Key(bytes)) = self;
        bytes
    }

    pub(super) fn matches(&self, key: &[u8]) -> bool {
        match self {
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Key(wanted) => key == wanted,
        }
    }
}

/// Reads, checks and decrypts data files.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) place: &'a Place,
    /// The keys of an encrypted backup.
    pub(super) identities: Option<&'a Identities>,
}

impl Reader<'_> {
    /// Returns all records of a file. The inner error means that the file is missing or damaged, and
    /// the outer one that the place cannot be read.
    pub(super) fn records(self, file: &DataFile) -> Result<Result<Vec<KeyRecord>>> {
        Ok(file.fetch(self.place)?.and_then(|bytes| {
            self.decode(file, bytes).map_err(|cause| file.damaged(self.place, cause))
        }))
    }

    fn decode(self, file: &DataFile, mut bytes: Bytes) -> Result<Vec<KeyRecord>, &'static str> {
        if let Some(identities) = self.identities {
            bytes = identities.decrypt(&bytes).ok_or("it cannot be decrypted")?.into();
        }
        let mut records = Vec::new();
        for block in data_file::blocks(&bytes) {
            records.extend(block?);
        }
        if records.iter().filter(|it| it.starts_key()).count() as u64 != file.keys {
            return Err("its number of keys differs from the manifest");
        }
        Ok(records)
    }
}

/// The files of one namespace.
pub(super) struct Contents<'a> {
    reader: Reader<'a>,
    files: &'a [&'a DataFile],
    /// The index of the file in which the last patch of each key starts.
    patched: HashMap<Vec<u8>, usize>,
}

impl<'a> Contents<'a> {
    /// Reads the patch files. A damaged one is reported when [`Self::records`] reaches it.
    pub(super) fn open(reader: Reader<'a>, files: &'a [&'a DataFile]) -> Result<Self> {
        let mut patched = HashMap::new();
        for (index, file) in files.iter().enumerate().filter(|(_, file)| file.is_patch) {
            let records = reader.records(file)?.unwrap_or_default();
            let starts = records.iter().filter(|record| record.starts_key());
            patched.extend(starts.map(|record| (record.key.to_vec(), index)));
        }
        Ok(Self { reader, files, patched })
    }

    pub(super) fn file(&self, index: usize) -> &DataFile {
        self.files[index]
    }

    /// Returns the records of a file that no other file replaces or deletes. The errors are those of
    /// [`Reader::records`].
    pub(super) fn records(&self, index: usize) -> Result<Result<Vec<KeyRecord>>> {
        Ok(self.reader.records(self.files[index])?.map(|mut records| {
            records.retain(|record| {
                let start = self.patched.get(&record.key[..]);
                let is_last =
                    start.is_none_or(|&start| self.files[index].is_patch && start <= index);
                is_last && !record.versions.is_empty()
            });
            records
        }))
    }
}

/// The options of [`keys`].
#[derive(Clone, Debug, Default)]
pub struct KeysOptions {
    /// The backup's id, or `None` for the backup that a restore would take.
    pub id: Option<String>,
    /// The only namespace to list, or `None` for all.
    pub namespace: Option<String>,
    /// Only keys that start with these bytes are listed.
    pub prefix: Vec<u8>,
    /// The keys of an encrypted backup.
    pub identities: Identities,
}

/// Passes the records of a backup to `each`, one file at a time and with their namespace. It needs
/// no cluster.
pub fn keys(
    place: &Place,
    options: &KeysOptions,
    job: &Job,
    mut each: impl FnMut(&str, &[KeyRecord]) -> Result<()>,
) -> Result<()> {
    let mut manifest = choose(place, options.id.as_deref(), options.namespace.as_deref())?;
    let reader = manifest.unlock(place, &options.identities)?;
    for saved in manifest.namespaces_named(options.namespace.as_deref())? {
        let files: Vec<_> = files_of(&saved.segments).collect();
        let contents = Contents::open(reader, &files)?;
        for (index, file) in files.iter().enumerate() {
            let mut records = contents.records(index)??;
            records.retain(|record| record.starts_key() && record.key.starts_with(&options.prefix));
            each(&saved.policy.name, &records)?;
            job.throttle(file.bytes)?;
        }
    }
    Ok(())
}
