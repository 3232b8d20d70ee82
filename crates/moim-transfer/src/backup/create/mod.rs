//! Creates a backup, or continues one that was interrupted.

mod segments;
mod unchanged;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use moim_api::document::Namespace;
use moim_api::record::SCRIPTS;
use serde::Serialize;

use self::segments::Copier;
use super::database::Database;
use super::id;
use super::journal::{self, Entry, Header};
use super::manifest::{self, FORMAT, Manifest, SavedNamespace, Scope, Shared, Summary};
use super::place::{Folder, Place};
use crate::{Error, Job, Result, text};

/// A run is continued only if it was active this recently. A daily backup must not consist of the
/// data that yesterday's failed run has read.
const RESUME_WITHIN_MS: u64 = 12 * 60 * 60 * 1_000;

/// The options of [`create`].
#[derive(Clone, Debug)]
pub struct CreateOptions {
    /// The only namespace to back up, or `None` for the whole cluster.
    pub namespace: Option<String>,
    /// Whether to go on if too few nodes answer.
    pub allow_incomplete: bool,
    /// The uncompressed size at which a data file ends. It bounds the command's memory.
    pub file_bytes: usize,
    /// The intended number of keys in a segment.
    pub segment_keys: u64,
}

impl Default for CreateOptions {
    fn default() -> Self {
        Self { namespace: None, allow_incomplete: false, file_bytes: 8 << 20, segment_keys: 32_768 }
    }
}

/// The result of [`create`].
#[derive(Debug, Serialize)]
pub struct Created {
    /// The new backup.
    #[serde(flatten)]
    pub backup: Summary,
    /// Whether an interrupted run was continued.
    pub resumed: bool,
    /// The number of files that it shares with the previous backup.
    pub reused_files: usize,
}

/// Backs up a cluster. If a recent run with the same scope was interrupted, it is continued.
pub fn create(
    database: &dyn Database,
    place: &Place,
    options: &CreateOptions,
    job: &Job,
) -> Result<Created> {
    let scope = Scope { cluster: database.cluster_id()?, namespace: options.namespace.clone() };
    let policies = choose_namespaces(database, options.namespace.as_deref())?;
    let Start { header, base, entries } = Start::find(place, scope, job)?;
    let resumed = entries.is_some();
    let mut copier = Copier::new(database, place, options, job, &header.id);
    copier.continue_from(base.as_ref(), entries.unwrap_or_default())?;
    let remedy =
        |error: Error| error.with_remedy("run the same command again to continue the backup");

    let mut namespaces = Vec::new();
    for policy in policies {
        let segments = copier.copy(&policy.name).map_err(remedy)?;
        namespaces.push(SavedNamespace { policy, segments });
    }
    let shared = options.namespace.is_none().then(|| {
        let scripts = copier.copy(SCRIPTS)?;
        let functions = STANDARD.encode(database.functions()?);
        Ok(Shared { scripts, functions, users: database.users()? })
    });
    let shared = shared.transpose().map_err(remedy)?;
    let (id, scope, started_ms) = (header.id.clone(), header.scope.clone(), header.started_ms);
    let finished_ms = id::now_ms();
    let manifest =
        Manifest { format: FORMAT, id, scope, started_ms, finished_ms, namespaces, shared };
    commit(place, &manifest).map_err(remedy)?;

    let backup = manifest.summary();
    if let Err(error) = clean_up(database, place, &backup) {
        job.progress.note(&format!("warning: the backup is finished, but: {error}"));
    }
    let reused_files = manifest.files().filter(|file| copier.is_in_base(&file.sha256)).count();
    Ok(Created { backup, resumed, reused_files })
}

fn choose_namespaces(database: &dyn Database, only: Option<&str>) -> Result<Vec<Namespace>> {
    let mut policies = database.namespaces()?;
    policies.retain(|policy| only.is_none_or(|name| name == policy.name));
    if let Some(name) = only.filter(|_| policies.is_empty()) {
        let name = text::visible(name.as_bytes());
        return Err(Error::failed(format!("there is no namespace '{name}'")));
    }
    for Namespace { name, .. } in &policies {
        if database.restore_mark(name)?.backup.is_some() {
            return Err(Error::failed(format!(
                "namespace '{name}' is being restored, so a backup would have only a part of it; \
                 finish the restore first, or back up other namespaces with -n"
            )));
        }
    }
    Ok(policies)
}

/// The state from which a run starts.
struct Start {
    header: Header,
    base: Option<Manifest>,
    /// The journal's entries, if the run continues an interrupted one.
    entries: Option<Vec<Entry>>,
}

impl Start {
    /// Continues a journal, or writes the header of a new one.
    fn find(place: &Place, scope: Scope, job: &Job) -> Result<Self> {
        let ids = manifest::ids(place)?;
        let base = newest_of_scope(place, &ids, &scope, job)?;
        let base_id = base.as_ref().map(|base| base.id.clone());
        for run in journal::runs(place)?.iter().rev() {
            let is_recent = id::now_ms().saturating_sub(run.active_ms) < RESUME_WITHIN_MS;
            if !is_recent || ids.contains(&run.id) || Some(&run.id) < base_id.as_ref() {
                continue;
            }
            if let Some(header) = run.header(place)?.filter(|header| header.scope == scope) {
                job.progress.note(&format!("continuing the interrupted backup {}", header.id));
                let base = base.filter(|_| header.base == base_id);
                return Ok(Self { header, base, entries: Some(run.entries(place)?) });
            }
        }
        // The new backup must sort last, even if this machine's clock is behind.
        let (now_us, newest_us) = (id::now_us(), ids.last().and_then(|newest| id::parse(newest)));
        let id = id::format(now_us.max(newest_us.map_or(0, |newest_us| newest_us + 1)));
        let header = Header { id, scope, started_ms: now_us / 1_000, base: base_id };
        header.write(place)?;
        // If another backup finished before the header was there, a prune may be removing the base.
        let base = if manifest::ids(place)? == ids { base } else { None };
        Ok(Self { header, base, entries: None })
    }
}

fn newest_of_scope(
    place: &Place,
    ids: &[String],
    scope: &Scope,
    job: &Job,
) -> Result<Option<Manifest>> {
    for id in ids.iter().rev() {
        match Manifest::fetch(place, id)? {
            Ok(manifest) if manifest.scope == *scope => return Ok(Some(manifest)),
            Ok(_) => {}
            Err(error) => job.progress.note(&format!("warning: {error}")),
        }
    }
    Ok(None)
}

/// The size of each data file in a place, by name.
fn stored_sizes(place: &Place) -> Result<BTreeMap<String, u64>> {
    Ok(place.list(Folder::Data)?.into_iter().map(|file| (file.name, file.bytes)).collect())
}

/// Writes the manifest if all its files are present. A prune removes the files of a run that was
/// suspended for days.
fn commit(place: &Place, manifest: &Manifest) -> Result<()> {
    let sizes = stored_sizes(place)?;
    match manifest.files().find(|file| sizes.get(&file.sha256) != Some(&file.bytes)) {
        Some(file) => Err(file.damaged(place, "it was removed or changed during the backup")),
        None => manifest.write(place),
    }
}

/// Tells the cluster about a complete backup, and removes the journal.
fn clean_up(database: &dyn Database, place: &Place, backup: &Summary) -> Result<()> {
    let reported = if backup.complete { database.report_backup(backup.started_ms) } else { Ok(()) };
    for run in journal::runs(place)?.iter().filter(|run| run.id == backup.id) {
        run.remove(place)?;
    }
    reported.map_err(|error| error.context("cannot update the cluster's backup metric"))
}
