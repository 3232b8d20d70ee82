//! Creates a backup from a cut. It takes over the files of an interrupted run that are still current.
//!
//! | file | contents |
//! |---|---|
//! | `start` | the id, and the files that the run may reuse |
//! | `caches` | the evicting namespaces whose keys are saved |
//! | `segments` | copying a namespace, one range of partitions after the other |

mod caches;
mod segments;
mod start;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use moim_api::document::Namespace;
use moim_api::record::SCRIPTS;
use serde::Serialize;

pub use self::caches::Caches;
use self::segments::Copier;
use self::start::Start;
use super::data_file::Sizes;
use super::database::Database;
use super::encryption::Recipients;
use super::journal::Journal;
use super::loss::Loss;
use super::manifest::{self, Manifest, SavedNamespace, Scope, Segment, Shared, Summary};
use super::place::{Folder, Place};
use super::verify::{Check, verify_files_with};
use crate::moment::{Consent, read_at_one_moment};
use crate::{Error, ErrorKind, Job, Result, text};

const HOW_TO_CONTINUE: &str = "run the same command again to continue the backup";

/// The options of [`create`].
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command")]
pub struct CreateOptions {
    /// The only namespace to back up, or `None` for the whole cluster.
    pub namespace: Option<String>,
    /// Whether to leave out users, scripts and functions.
    pub keys_only: bool,
    /// The evicting namespaces whose keys are saved.
    pub caches: Caches,
    /// Whether to go on if too few nodes answer.
    pub allow_incomplete: bool,
    /// Whether to read without a cut, and to keep the files of an interrupted run even if their keys have changed since.
    pub allow_stale: bool,
    /// Whether to read all files back before the backup is finished.
    pub verify: bool,
    /// The public keys for which the backup is encrypted.
    pub recipients: Recipients,
    /// The uncompressed size at which a data file ends. It bounds the command's memory.
    pub file_bytes: usize,
    /// The intended number of keys in a segment.
    pub segment_keys: u64,
}

impl Default for CreateOptions {
    fn default() -> Self {
        Self {
            namespace: None,
            keys_only: false,
            caches: Caches::default(),
            allow_incomplete: false,
            allow_stale: false,
            verify: false,
            recipients: Recipients::default(),
            file_bytes: 8 << 20,
            segment_keys: 32_768,
        }
    }
}

/// The result of [`create`].
#[derive(Debug, Serialize)]
pub struct Created {
    /// The new backup.
    #[serde(flatten)]
    pub backup: Summary,
    /// Whether the run has continued from the journal of another run.
    pub resumed: bool,
    /// The number of files that it shares with the previous backup.
    pub reused_files: usize,
    /// Whether all files were read back.
    pub verified: bool,
}

/// Backs up a cluster.
pub fn create(
    database: &dyn Database,
    place: &Place,
    options: &CreateOptions,
    job: &Job,
) -> Result<Created> {
    let only = options.namespace.as_deref();
    // A wrong name or a missing right is reported before any client has to wait.
    choose_namespaces(database, only)?;
    let is_whole = only.is_none() && !options.keys_only;
    let read_shared = || is_whole.then(|| read_shared(database)).transpose();
    read_shared()?;
    let consent =
        Consent { allows_incomplete: options.allow_incomplete, allows_stale: options.allow_stale };
    let created = read_at_one_moment(database, only, (consent, true), job, |cut_ms| {
        save(database, place, (options, cut_ms), read_shared()?, job)
    })?;
    let backup = &created.backup;
    if backup.complete
        && let Err(error) = database.report_backup(backup.started_ms)
    {
        job.progress.note(&format!(
            "warning: the backup is finished, but the cluster's metric is not updated: {error}"
        ));
    }
    Ok(created)
}

/// Saves the cut that has this time, or else the current data.
fn save(
    database: &dyn Database,
    place: &Place,
    (options, cut_ms): (&CreateOptions, Option<u64>),
    shared: Option<Shared>,
    job: &Job,
) -> Result<Created> {
    let scope = Scope {
        cluster: database.cluster_id()?,
        namespace: options.namespace.clone(),
        keys_only: options.keys_only && options.namespace.is_none(),
    };
    let policies = choose_namespaces(database, options.namespace.as_deref())?;
    let events = database.events()?;
    let started_ms = cut_ms.unwrap_or_else(|| database.now_ms());
    let start = Start::begin(place, scope, (started_ms, cut_ms.is_some()), options, job)?;
    let mut copier = Copier::new(database, place, options, job, &start);
    let saved = policies.iter().filter(|it| !options.caches.excludes(it));
    copier.prefetch(&saved.map(|it| it.name.clone()).collect::<Vec<_>>());
    let mut manifest = Manifest::new(&start.header, shared);
    let mut finish = || {
        for policy in &policies {
            let name = &policy.name;
            let (segments, is_partial) = if options.caches.excludes(policy) {
                job.progress.note(&format!(
"namespace '{name}' evicts keys, so only its settings are saved; --include-caches saves its keys"
));
                (Vec::new(), false)
            } else if caches::is_limited_cache(policy) {
                let options = CreateOptions { allow_incomplete: true, ..options.clone() };
                copy_cache(Copier::new(database, place, &options, job, &start), name)?
            } else {
                (copier.copy(name)?, false)
            };
            let events = events.get(name).cloned();
            let (policy, level) = (policy.clone(), database.level());
            let is_stale = cut_ms.is_none();
            let segments =
                segments.into_iter().map(|it| Segment { is_snapshot: !is_stale, ..it }).collect();
            let saved = SavedNamespace { policy, events, is_partial, is_stale, level, segments };
            manifest.namespaces.push(saved);
        }
        if let Some(shared) = &mut manifest.shared {
            shared.scripts = copier.copy(SCRIPTS)?;
        }
        reject_restores(database, &policies)?;
        database.end_cut();
        manifest.lock(&options.recipients)?;
        commit((database, place), &mut manifest, &start.journal, options, job)
    };
    finish().map_err(|error| error.with_remedy(HOW_TO_CONTINUE))?;

    let backup = manifest.summary();
    if let Some(base) = &start.base {
        for loss in Loss::between(&base.summary(), &backup) {
            job.progress.note(&format!("warning: {loss}"));
        }
    }
    if let Err(error) = start.journal.remove() {
        job.progress.note(&format!("warning: the backup is finished, but: {error}"));
    }
    let reused_files = manifest.files().filter(|file| copier.is_in_base(file)).count();
    let resumed = !start.header.inherited.is_empty();
    Ok(Created { backup, resumed, reused_files, verified: options.verify })
}

/// Copies the reachable keys of a cache, and returns whether some may be missing. A cache may lose keys in a fault, so its
/// segments never make the backup incomplete.
fn copy_cache(mut copier: Copier<'_>, name: &str) -> Result<(Vec<Segment>, bool)> {
    let segments = copier.copy(name)?;
    let is_partial = segments.iter().any(|segment| segment.incomplete);
    Ok((segments.into_iter().map(|it| Segment { incomplete: false, ..it }).collect(), is_partial))
}

fn choose_namespaces(database: &dyn Database, only: Option<&str>) -> Result<Vec<Namespace>> {
    let mut policies = database.namespaces()?;
    policies.retain(|policy| only.is_none_or(|name| name == policy.name));
    if let Some(name) = only.filter(|_| policies.is_empty()) {
        let name = text::visible(name.as_bytes());
        return Err(Error::failed(format!("there is no namespace '{name}'")));
    }
    reject_restores(database, &policies)?;
    Ok(policies)
}

fn reject_restores(database: &dyn Database, policies: &[Namespace]) -> Result<()> {
    for Namespace { name, .. } in policies {
        if database.restore_mark(name)?.backup.is_some() {
            return Err(Error::failed(format!(
                "namespace '{name}' is being restored, so a backup would have only a part of it; \
                 finish the restore first, or back up other namespaces with -n"
            )));
        }
    }
    Ok(())
}

/// Reads the functions and the users, and checks that the scripts can be read.
fn read_shared(database: &dyn Database) -> Result<Shared> {
    let read = || -> Result<Shared> {
        database.fingerprint(SCRIPTS, Some(0..1))?;
        let functions = STANDARD.encode(database.functions()?);
        Ok(Shared { scripts: Vec::new(), functions, users: database.users()? })
    };
    read().map_err(|error| match error.kind() {
        ErrorKind::Failed => {
            error.context("cannot read the scripts, functions and users").with_remedy(
                "a whole backup needs the rules +moim.admin|backup +function|dump +acl|list, and \
             --keys-only works without them",
            )
        }
        _ => error,
    })
}

/// Checks the files, and writes the manifest.
fn commit(
    (database, place): (&dyn Database, &Place),
    manifest: &mut Manifest,
    journal: &Journal<'_>,
    options: &CreateOptions,
    job: &Job,
) -> Result<()> {
    if options.verify {
        let files: Vec<_> = manifest.files().collect();
        let check = Check::without_key(place, manifest);
        let remedy = "check the disk or the bucket";
        verify_files_with(check, &manifest.id, &files, remedy, job, |_| journal.keep_alive())??;
    }
    check_files(place, manifest)??;
    journal.check_active()?;
    manifest.finish(database.now_ms());
    manifest.write(place)?;
    // A prune may have removed the files while this process was suspended before the write.
    if let Err(error) = journal.check_active() {
        if check_files(place, manifest)?.is_err() {
            place.delete(Folder::Backups, &manifest::file_name(&manifest.id))?;
        }
        return Err(error);
    }
    if options.verify
        && let Some(stored) = Manifest::fetch_if_present(place, &manifest.id)?
    {
        stored?;
    }
    Ok(())
}

/// The inner error names a file that is not in the place.
fn check_files(place: &Place, manifest: &Manifest) -> Result<Result<()>> {
    let stored = Sizes::list(place)?;
    Ok(match manifest.files().find(|file| !stored.has(file)) {
        Some(file) => Err(file.damaged(place, "it was removed or changed during the backup")),
        None => Ok(()),
    })
}
