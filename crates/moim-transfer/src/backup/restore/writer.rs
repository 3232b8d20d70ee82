//! Writes the records of a backup, and keeps the list of the data that is left out.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use moim_api::document::SavedUser;
use moim_api::record::{BATCH_RECORDS_MAX, KeyRecord, SCRIPTS};
use serde::Serialize;

use super::{RestoreOptions, Restored};
use crate::backup::contents::{Contents, Reader};
use crate::backup::database::Database;
use crate::backup::manifest::{SavedNamespace, Shared, files_of};
use crate::{Error, ErrorKind, Job, Result, text};

/// The size of the payload of `FUNCTION DUMP` if there is no library.
const NO_FUNCTIONS_BYTES: usize = 10;

/// The most causes that a result lists. The command prints all of them while it runs.
const CAUSES_MAX: usize = 1_000;

/// The data of a backup that a restore has left out.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Missing {
    /// The number of keys, including those in damaged files.
    pub keys: u64,
    /// The first 1,000 causes. Each names a key, a file, a user or the functions.
    pub causes: Vec<String>,
}

pub(super) struct Writer<'a> {
    pub(super) database: &'a dyn Database,
    pub(super) reader: Reader<'a>,
    pub(super) options: &'a RestoreOptions,
    pub(super) job: &'a Job,
    pub(super) result: Restored,
    /// The key whose remaining parts are skipped, because the server has rejected one.
    pub(super) rejected_key: Option<Bytes>,
}

impl Writer<'_> {
    /// Writes the records of one file that `select` keeps. `position` is that of the namespace's
    /// mark. Returns whether every record was stored as it is.
    pub(super) fn write_file(
        &mut self,
        namespace: &str,
        position: Option<u64>,
        contents: &Contents<'_>,
        index: usize,
        mut select: impl FnMut(&KeyRecord) -> bool,
    ) -> Result<bool> {
        let mut records = match contents.records(index)? {
            Ok(records) => records,
            Err(error) => {
                let keys = contents.file(index).keys;
                let lost = format!("{} of namespace '{namespace}'", text::counted(keys, "key"));
                return self.leave_out(keys, error.context(lost)).map(|()| false);
            }
        };
        records.retain(|record| select(record));
        let (mut rest, mut is_exact) = (&records[..], true);
        while !rest.is_empty() {
            let (batch, after) = rest.split_at(batch_length(rest, self.database.batch_bytes()));
            is_exact &= self.write_batch(namespace, position, batch)?;
            rest = after;
        }
        Ok(is_exact)
    }

    fn write_batch(
        &mut self,
        namespace: &str,
        position: Option<u64>,
        batch: &[KeyRecord],
    ) -> Result<bool> {
        if let [record] = batch
            && !record.starts_key()
            && self.rejected_key.as_ref() == Some(&record.key)
        {
            return self.job.advance(0, record.bytes() as u64).map(|()| false);
        }
        let written = if self.options.only_missing {
            self.database.write_missing(namespace, batch)?
        } else {
            self.database.write_records(namespace, batch, position)?
        };
        let rejected_part =
            batch.first().filter(|it| it.part.is_some() && !written.rejected.is_empty());
        self.rejected_key = rejected_part.map(|it| Bytes::copy_from_slice(&it.key));
        // A key in parts is counted with its last part, or with its first rejected part.
        if let [record] = batch
            && record.part.is_some_and(|part| !part.is_last)
            && written.rejected.is_empty()
        {
            return self.job.advance(0, record.bytes() as u64).map(|()| true);
        }
        for rejected in &written.rejected {
            let key = batch.get(rejected.index).map_or(&[][..], |record| &record.key[..]);
            let cause = format!(
                "namespace '{namespace}' rejects the key '{}': {}",
                text::visible(&key[..key.len().min(1_024)]),
                text::visible(rejected.detail.as_bytes())
            );
            self.leave_out(1, Error::failed(cause))?;
        }
        // The server gives each stored script a deadline of its own.
        let shortened = if namespace == SCRIPTS { 0 } else { written.shortened };
        self.result.kept += written.kept;
        self.result.expired += written.expired;
        self.result.shortened += shortened;
        let bytes: usize = batch.iter().map(KeyRecord::bytes).sum();
        self.job.advance(batch.len() as u64, bytes as u64)?;
        Ok(written.rejected.is_empty() && shortened == 0)
    }

    /// Sets `notify-keyspace-events` in the namespaces that have no value yet. Listeners may rely on an existing value.
    pub(super) fn write_events(&mut self, sources: &[SavedNamespace]) -> Result<()> {
        for saved in sources {
            let Some(classes) = &saved.events else { continue };
            let name = self.options.into.as_ref().unwrap_or(&saved.policy.name);
            let restored = self.database.events().and_then(|existing| match existing.get(name) {
                None => self.database.restore_events(name, classes),
                Some(other) if other == classes => Ok(()),
                Some(_) => Err(Error::failed("it already has another value")),
            });
            match restored {
Err(error) if error.kind() == ErrorKind::Failed => self.job.progress.note(&format!(
"warning: namespace '{name}' does not get notify-keyspace-events {classes}: {error}"
)),
other => other?,
}
        }
        Ok(())
    }

    /// Writes the scripts and the functions.
    pub(super) fn write_code(&mut self, shared: &Shared) -> Result<()> {
        self.job.progress.begin("restoring the scripts");
        let files: Vec<_> = files_of(&shared.scripts).collect();
        let contents = Contents::open(self.reader, &files)?;
        for index in 0..files.len() {
            self.write_file(SCRIPTS, None, &contents, index, |_| true)?;
        }
        let restored = match STANDARD.decode(&shared.functions) {
            Ok(functions) if functions.len() <= NO_FUNCTIONS_BYTES => Ok(()),
            Ok(functions) => self.database.restore_functions(&functions),
            Err(_) => Err(Error::failed("the manifest's functions are invalid")),
        };
        restored.or_else(|error| self.leave_out(0, error.context("cannot restore the functions")))
    }

    pub(super) fn write_user(&mut self, user: &SavedUser) -> Result<()> {
        let name = text::visible(user.name.as_bytes());
        match self.database.restore_user(user) {
            Ok(()) => self.result.users += 1,
            Err(error) => {
                self.leave_out(0, error.context(format!("cannot restore the user '{name}'")))?;
            }
        }
        Ok(())
    }

    /// Lists data as missing if the operator allows that, and fails otherwise.
    fn leave_out(&mut self, keys: u64, cause: Error) -> Result<()> {
        if cause.kind() != ErrorKind::Failed {
            return Err(cause);
        }
        if !self.options.allow_incomplete {
            return Err(cause.with_remedy("--allow-incomplete restores all the rest"));
        }
        self.note_missing(keys, &cause.to_string());
        Ok(())
    }

    pub(super) fn note_missing(&mut self, keys: u64, cause: &str) {
        self.job.progress.note(&format!("missing: {cause}"));
        let missing = &mut self.result.missing;
        missing.keys += keys;
        if missing.causes.len() < CAUSES_MAX {
            missing.causes.push(cause.to_owned());
        }
    }
}

/// The number of records at the start of a list that fill a batch. A large record or a part goes alone.
fn batch_length(records: &[KeyRecord], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fitting = records.iter().take(BATCH_RECORDS_MAX).take_while(|record| {
        bytes += record.bytes();
        bytes <= bytes_max && record.part.is_none()
    });
    fitting.count().max(1)
}
