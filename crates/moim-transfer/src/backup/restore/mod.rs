//! Restores a backup into empty namespaces.
//!
//! The keys are written anew, with new timestamps. They would therefore override later changes and
//! deletions, which is why a namespace must be empty and closed to clients.
//!
//! 1. Check the target namespaces, and verify the files. Nothing has changed up to here.
//! 2. Create the missing namespaces, and mark all that get keys. Clients now get `-LOADING`.
//! 3. Write the files in order. A namespace's mark counts its files that are written, so the same
//!    command can continue there. Writing a file twice does no harm.
//! 4. Restore `notify-keyspace-events`, scripts, functions and users, and remove the marks.
//!
//! | file | contents |
//! |---|---|
//! | `targets` | choosing, checking and preparing the namespaces |
//! | `mark` | the progress in a namespace's mark, and its owner |
//! | `writer` | writing records, and the list of missing data |
//! | `selected` | restoring a prefix, one key or the missing keys, without a mark |

mod mark;
mod selected;
mod targets;
mod writer;

use std::time::{Duration, Instant};

use moim_api::document::SavedUser;
use serde::Serialize;

use self::mark::{Claim, Stage};
use self::targets::Target;
pub use self::writer::Missing;
use self::writer::Writer;
use super::choice::choose;
use super::contents::{Contents, KeyFilter};
use super::database::Database;
use super::encryption::Identities;
use super::manifest::{Manifest, SavedNamespace, files_of};
use super::place::Place;
use super::verify::{Check, verify_files};
use crate::{Error, Job, Result};

const HOW_TO_CONTINUE: &str =
    "run the same command again to continue the restore; until then, clients get -LOADING";

/// The options of [`restore`].
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command")]
pub struct RestoreOptions {
    /// The backup's id, or `None` for the newest backup if no other can be meant.
    pub id: Option<String>,
    /// The only namespace to restore, or `None` for everything.
    pub namespace: Option<String>,
    /// Another name for that namespace.
    pub into: Option<String>,
    /// The only keys of that namespace to restore. The namespace then stays open to clients.
    pub keys: Option<KeyFilter>,
    /// Whether those keys may exist already.
    pub replace: bool,
    /// Whether to write only the keys that are missing. The namespaces then stay open to clients.
    pub only_missing: bool,
    /// Whether to restore the users.
    pub users: bool,
    /// Whether to leave out damaged files and rejected keys instead of stopping.
    pub allow_incomplete: bool,
    /// The keys of an encrypted backup.
    pub identities: Identities,
    /// How often the position is saved. Each time, the cluster record changes.
    pub checkpoint_interval: Duration,
}

impl Default for RestoreOptions {
    fn default() -> Self {
        Self {
            id: None,
            namespace: None,
            into: None,
            keys: None,
            replace: false,
            only_missing: false,
            users: false,
            allow_incomplete: false,
            identities: Identities::default(),
            checkpoint_interval: Duration::from_secs(10),
        }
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
    /// How many keys expire earlier than in the backup, because of a namespace's `max_ttl_ms`.
    pub shortened: u64,
    /// How many keys [`RestoreOptions::only_missing`] has left as they were.
    pub kept: u64,
    /// The number of restored users.
    pub users: usize,
    /// Whether an interrupted restore was continued.
    pub resumed: bool,
    /// The data that [`RestoreOptions::allow_incomplete`] has left out.
    pub missing: Missing,
}

impl Restored {
    /// Whether nothing was left out.
    pub fn is_complete(&self) -> bool {
        self.missing.causes.is_empty()
    }
}

/// Restores a backup, or continues a restore that was interrupted.
pub fn restore(
    database: &dyn Database,
    place: &Place,
    options: &RestoreOptions,
    job: &Job,
) -> Result<Restored> {
    // The users are only in a backup of the whole cluster.
    let only = options.namespace.as_deref();
    let mut manifest = choose(place, options.id.as_deref(), only.filter(|_| !options.users))?;
    let reader = manifest.unlock(place, &options.identities)?;
    let users = choose_users(&manifest, options.users)?;
    let sources = manifest.namespaces_named(only)?;
    if !manifest.summary().complete || sources.iter().any(|saved| saved.is_partial) {
        job.progress.note("warning: this backup is incomplete, so keys may be missing or old");
    }
    if sources.iter().any(|saved| saved.keys() > 0 && saved.lacks_snapshot()) {
        job.progress
            .note("warning: this backup is not a snapshot, so it may have a part of a transaction");
    }
    let result = Restored { id: manifest.id.clone(), ..Restored::default() };
    let mut writer = Writer { database, reader, options, job, result, rejected_key: None };
    // The command's own user comes last, because its old password or rules may end the command.
    let (own, mut others): (Vec<_>, Vec<_>) =
        users.iter().partition(|it| it.name == database.own_user());
    match (&options.keys, sources) {
        (None, _) if options.only_missing => {
            for saved in sources.iter().filter(|saved| saved.keys() > 0) {
                selected::restore(&mut writer, saved, &KeyFilter::Prefix(Vec::new()))?;
            }
        }
        (None, _) => restore_namespaces(&mut writer, &manifest, sources, others.drain(..))?,
        (Some(filter), [saved]) => selected::restore(&mut writer, saved, filter)?,
        (Some(_), _) => return Err(Error::usage("name the namespace of the keys with -n")),
    }
    others.into_iter().chain(own).try_for_each(|user| writer.write_user(user))?;
    Ok(writer.result)
}

fn choose_users(manifest: &Manifest, wanted: bool) -> Result<&[SavedUser]> {
    match &manifest.shared {
        _ if !wanted => Ok(&[]),
        Some(shared) => Ok(&shared.users),
        None => Err(Error::failed(format!(
            "backup {} has only keys and no users; omit --users, or choose another backup",
            manifest.id
        ))),
    }
}

fn restore_namespaces<'u>(
    writer: &mut Writer<'_>,
    manifest: &Manifest,
    sources: &[SavedNamespace],
    mut users: impl Iterator<Item = &'u SavedUser>,
) -> Result<()> {
    let (database, reader, options, job) =
        (writer.database, writer.reader, writer.options, writer.job);
    // Restoring one namespace beside others in use must not replace their functions.
    let shared = manifest.shared.as_ref().filter(|_| options.namespace.is_none());
    let targets = targets::plan(writer, sources)?;
    writer.result.resumed = targets.iter().any(|target| target.is_marked);
    if writer.result.resumed {
        job.progress.note(&format!("continuing the interrupted restore of {}", manifest.id));
    }
    if !options.allow_incomplete {
        let scripts = shared.into_iter().flat_map(|shared| files_of(&shared.scripts));
        let files: Vec<_> = targets.iter().flat_map(Target::files_to_read).chain(scripts).collect();
        let remedy =
            "use another copy or another backup, or restore the rest with --allow-incomplete";
        verify_files(Check::Records(reader), &manifest.id, &files, remedy, job)??;
    }
    for target in targets.iter().filter(|target| !target.files.is_empty()) {
        writer.result.namespaces.push(target.policy.name.clone());
        writer.result.keys += target.keys;
    }

    let mut claims = targets::prepare(database, &targets, job)?;
    let mut write_all = || {
        for (target, claim) in &mut claims {
            write_namespace(writer, target, claim)?;
        }
        writer.write_events(sources)?;
        shared.map(|shared| writer.write_code(shared)).transpose()?;
        users.try_for_each(|user| writer.write_user(user))?;
        if claims.iter().any(|(_, claim)| claim.stage == Stage::OpeningWithGaps) {
            writer.note_missing(0, "an earlier run has left out data, and has listed it");
        }
        let stage =
            if writer.result.is_complete() { Stage::Opening } else { Stage::OpeningWithGaps };
        claims.iter_mut().try_for_each(|(_, claim)| claim.advance(stage))?;
        claims.iter().try_for_each(|(_, claim)| claim.release())
    };
    write_all().map_err(|error| error.with_remedy(HOW_TO_CONTINUE))
}

fn write_namespace(
    writer: &mut Writer<'_>,
    target: &Target<'_>,
    claim: &mut Claim<'_>,
) -> Result<()> {
    let (name, total) = (&target.policy.name, target.files.len());
    writer.job.progress.begin(format!("restoring namespace {name}"));
    let contents = Contents::open(writer.reader, &target.files)?;
    // The position stays before a file with missing or shortened keys. A later run then retries
    // those keys, and reports them.
    let (mut is_exact, mut saved_at) = (true, Instant::now());
    for index in claim.stage.files(total)..total {
        writer.job.progress.set_position(index as u64, total as u64);
        is_exact &= writer.write_file(name, Some(claim.position()), &contents, index, |_| true)?;
        if index + 1 == total || saved_at.elapsed() >= writer.options.checkpoint_interval {
            let written = if is_exact { u32::try_from(index + 1).unwrap_or(0) } else { 0 };
            claim.advance(Stage::Written(written))?;
            saved_at = Instant::now();
        }
    }
    Ok(())
}
