//! Restores a backup into empty namespaces.
//!
//! The keys are written anew, with new timestamps. They would therefore override later changes and
//! deletions, which is why a namespace must be empty and closed to clients.
//!
//! 1. Check the target namespaces, and verify the files. Nothing has changed up to here.
//! 2. Create the missing namespaces, and mark all that get keys. Clients now get `-LOADING`.
//! 3. Write the files in order. A namespace's mark counts its files that are written, so the same
//!    command can continue there. Writing a file twice does no harm.
//! 4. Restore scripts, functions and users, and remove the marks.

mod targets;

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use moim_api::document::SavedUser;
use moim_api::record::{BATCH_RECORDS_MAX, Record, SCRIPTS};
use serde::Serialize;

use self::targets::Target;
use super::data_file::{self, DataFile};
use super::database::Database;
use super::manifest::{Manifest, Shared, files_of};
use super::place::Place;
use super::verify::verify_files;
use crate::{Error, Job, Result, text};

/// The size of the payload of `FUNCTION DUMP` if there is no library.
const NO_FUNCTIONS_BYTES: usize = 10;

const HOW_TO_CONTINUE: &str =
    "run the same command again to continue the restore; until then, clients get -LOADING";

/// The options of [`restore`].
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The backup's id, or `None` for the newest backup.
    pub id: Option<String>,
    /// The only namespace to restore, or `None` for everything.
    pub namespace: Option<String>,
    /// Another name for that namespace.
    pub into: Option<String>,
    /// Whether to restore the users.
    pub users: bool,
    /// How often the position is saved. Each time, the cluster record changes.
    pub checkpoint_interval: Duration,
}

impl Default for RestoreOptions {
    fn default() -> Self {
        let checkpoint_interval = Duration::from_secs(10);
        Self { id: None, namespace: None, into: None, users: false, checkpoint_interval }
    }
}

/// The result of [`restore`].
#[derive(Debug, Default, Serialize)]
pub struct Restored {
    /// The backup's id.
    pub id: String,
    /// The namespaces that received keys.
    pub namespaces: Vec<String>,
    /// The number of keys that the backup has for them.
    pub keys: u64,
    /// How many of the keys that this run read had expired, and were left out.
    pub expired: u64,
    /// The number of restored users.
    pub users: usize,
    /// Whether an interrupted restore was continued.
    pub resumed: bool,
}

/// Restores a backup, or continues a restore that was interrupted.
pub fn restore(
    database: &dyn Database,
    place: &Place,
    options: &RestoreOptions,
    job: &Job,
) -> Result<Restored> {
    let manifest = Manifest::choose(place, options.id.as_deref())?;
    let users = choose_users(&manifest, options.users)?;
    // Restoring one namespace beside others in use must not replace their functions.
    let shared = manifest.shared.as_ref().filter(|_| options.namespace.is_none());
    let targets = targets::plan(database, &manifest, options, job)?;
    let resumed = targets.iter().any(|target| target.is_marked);
    if resumed {
        job.progress.note(&format!("continuing the interrupted restore of {}", manifest.id));
    }
    if !manifest.summary().complete {
        job.progress.note("warning: this backup is incomplete, so keys may be missing or old");
    }
    let scripts = shared.into_iter().flat_map(|shared| files_of(&shared.scripts));
    let files: Vec<_> =
        targets.iter().flat_map(Target::files_left).copied().chain(scripts).collect();
    verify_files(place, &manifest.id, &files, job)?;

    targets::prepare(database, &targets, job)?;
    let mut writer = Writer { database, place, options, job, expired: 0 };
    // The command's own user comes last, because its old password or rules may end the command.
    let (own, others): (Vec<_>, Vec<_>) =
        users.iter().partition(|it| it.name == database.own_user());
    writer
        .write_all(&targets, shared, &others)
        .map_err(|error| error.with_remedy(HOW_TO_CONTINUE))?;
    own.into_iter().try_for_each(|user| writer.write_user(user))?;

    let with_keys = || targets.iter().filter(|target| !target.files.is_empty());
    Ok(Restored {
        id: manifest.id.clone(),
        namespaces: with_keys().map(|target| target.policy.name.clone()).collect(),
        keys: with_keys().flat_map(|target| &target.files).map(|file| file.keys).sum(),
        expired: writer.expired,
        users: users.len(),
        resumed,
    })
}

fn choose_users(manifest: &Manifest, wanted: bool) -> Result<&[SavedUser]> {
    match &manifest.shared {
        _ if !wanted => Ok(&[]),
        Some(shared) => Ok(&shared.users),
        None => Err(Error::failed(format!(
            "backup {} has only one namespace and no users; omit --users, or choose another backup",
            manifest.id
        ))),
    }
}

struct Writer<'a> {
    database: &'a dyn Database,
    place: &'a Place,
    options: &'a RestoreOptions,
    job: &'a Job,
    expired: u64,
}

impl Writer<'_> {
    fn write_all(
        &mut self,
        targets: &[Target<'_>],
        shared: Option<&Shared>,
        users: &[&SavedUser],
    ) -> Result<()> {
        let loading = || targets.iter().filter(|target| target.needs_mark());
        loading().try_for_each(|target| self.write_namespace(target))?;
        if let Some(shared) = shared {
            self.job.progress.begin("restoring the scripts");
            files_of(&shared.scripts).try_for_each(|file| self.write_file(SCRIPTS, file))?;
            let functions = STANDARD.decode(&shared.functions);
            let functions = functions
                .ok()
                .ok_or_else(|| Error::failed("the manifest's functions are invalid"))?;
            if functions.len() > NO_FUNCTIONS_BYTES {
                let restored = self.database.restore_functions(&functions);
                restored.map_err(|error| error.context("cannot restore the functions"))?;
            }
        }
        users.iter().try_for_each(|user| self.write_user(user))?;
        loading().try_for_each(|target| self.database.remove_restore_mark(&target.policy.name))
    }

    fn write_namespace(&mut self, target: &Target<'_>) -> Result<()> {
        let (name, total) = (&target.policy.name, target.files.len());
        self.job.progress.begin(format!("restoring namespace {name}"));
        let mut saved_at = Instant::now();
        for (done, file) in (target.position..).zip(target.files_left()) {
            self.job.progress.set_position(done as u64, total as u64);
            self.write_file(name, file)?;
            if done + 1 == total || saved_at.elapsed() >= self.options.checkpoint_interval {
                self.database.set_restore_mark(name, &target.mark, done as u64 + 1)?;
                saved_at = Instant::now();
            }
        }
        Ok(())
    }

    fn write_file(&mut self, namespace: &str, file: &DataFile) -> Result<()> {
        let content = file.fetch(self.place)??;
        for block in data_file::blocks(&content) {
            let records = block.map_err(|cause| file.damaged(self.place, cause))?;
            for batch in records.chunks(BATCH_RECORDS_MAX) {
                self.write_batch(namespace, batch)?;
            }
        }
        Ok(())
    }

    fn write_batch(&mut self, namespace: &str, batch: &[Record]) -> Result<()> {
        let written = self.database.write_records(namespace, batch)?;
        if let Some(rejected) = written.rejected.first() {
            let key = batch.get(rejected.index).map_or(&[][..], |record| &record.key[..]);
            return Err(Error::failed(format!(
                "namespace '{namespace}' rejects the key '{}': {}",
                text::visible(&key[..key.len().min(200)]),
                text::visible(rejected.detail.as_bytes())
            )));
        }
        self.expired += written.expired;
        let bytes: usize = batch.iter().map(Record::bytes).sum();
        self.job.advance(batch.len() as u64, bytes as u64)
    }

    fn write_user(&self, user: &SavedUser) -> Result<()> {
        let name = text::visible(user.name.as_bytes());
        let restored = self.database.restore_user(user);
        restored.map_err(|error| error.context(format!("cannot restore the user '{name}'")))
    }
}
