//! `moim backup`: creates, lists, verifies, restores and prunes backups.

use std::ffi::OsString;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use moim_api::record::KeyRecord;
use moim_transfer::backup::{
    self, Caches, CreateOptions, Identities, KeyFilter, KeysOptions, Place, Recipients,
    RestoreOptions, Restored, Retention, Summary, VerifyOptions,
};
use moim_transfer::{Error, ErrorKind, Job};

use crate::Ended;
use crate::client::node::Node;
use crate::ending::{Ending, Trouble};
use crate::options::{Connection, Output};
use crate::print;
use crate::transfer::{self, Bandwidth};

const PLACE_HELP: &str = "The place of the backups: a directory, s3://BUCKET/PREFIX, \
                          gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";

/// `moim backup`.
#[derive(Debug, Args)]
pub struct Backup {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Back up a running cluster.
    ///
    /// The backup shows the whole cluster at one moment. If the command is
    /// interrupted, run it again. It keeps the files whose keys have not changed.
    Create(Create),
    /// List the backups in a place.
    List(List),
    /// List the keys in a backup. This needs no cluster.
    Keys(Keys),
    /// Read all files of a backup, and name those that are missing or damaged.
    ///
    /// If the command is interrupted, run it again within an hour to continue.
    Verify(Verify),
    /// Restore a backup into empty namespaces of a running cluster of any size.
    ///
    /// All files are verified first. Clients get -LOADING from these namespaces until the restore
    /// has finished. If the command is interrupted, run it again to continue. With --missing,
    /// --prefix or --key, the namespace need not be empty, and stays open to clients.
    Restore(Restore),
    /// Remove old backups, and the files that no backup uses.
    ///
    /// The rules apply separately to each cluster, and to each namespace that was backed up alone.
    /// The newest backup always stays, and so does the newest complete one whose files are
    /// undamaged. The last backup before a namespace lost most of its keys stays for the longest
    /// period of the rules. A backup may run at the same time.
    Prune(Prune),
}

#[derive(Clone, Copy, Debug, Args)]
struct Credentials {
    /// If the environment has no keys for the bucket, get them from the metadata service of this
    /// cloud machine or container.
    #[arg(long)]
    instance_credentials: bool,
}

#[derive(Debug, Args)]
struct Source {
    #[arg(long, value_name = "PLACE", help = PLACE_HELP)]
    from: String,
    #[command(flatten)]
    credentials: Credentials,
}

impl Source {
    fn open(&self, job: &Job) -> Result<Place, Trouble> {
        Ok(Place::open(&self.from, self.credentials.instance_credentials, job)?)
    }
}

#[derive(Debug, Args)]
struct Decryption {
    /// A file with the secret key of an encrypted backup, as age-keygen writes it.
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
}

impl Decryption {
    fn read(&self) -> Result<Identities, Trouble> {
        Ok(self.identity.as_deref().map(Identities::read).transpose()?.unwrap_or_default())
    }
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
struct Create {
    #[arg(long, value_name = "PLACE", help = PLACE_HELP)]
    to: String,
    /// Back up only this namespace, without users, scripts and functions.
    #[arg(short, long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Go on if too few nodes answer. The backup may then lack acknowledged writes.
    #[arg(long)]
    allow_incomplete: bool,
    /// If too few nodes answer for 30 seconds, save an incomplete backup, and still exit with 5.
    #[arg(long)]
    save_incomplete: bool,
    /// Leave out users, scripts and functions. The user then needs only the right to read keys.
    #[arg(long)]
    keys_only: bool,
    /// Also save the keys of the named caches that an operator has set up.
    #[arg(long)]
    include_caches: bool,
    /// Leave out the keys of all namespaces that evict, including 0 to 15.
    #[arg(long, conflicts_with = "include_caches")]
    exclude_caches: bool,
    /// Read the keys one after the other, not at one moment, and keep the files of a run that was
    /// interrupted in the last 12 hours. The backup may then have a part of a transaction.
    #[arg(long)]
    allow_stale: bool,
    /// Read all files back, and finish the backup only if they are undamaged.
    #[arg(long)]
    verify: bool,
    /// Encrypt the backup for this public key of age (age1…). Repeat the flag for several keys.
    #[arg(long, value_name = "KEY")]
    encrypt_to: Vec<String>,
    #[command(flatten)]
    bandwidth: Bandwidth,
    #[command(flatten)]
    credentials: Credentials,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Args)]
struct List {
    #[command(flatten)]
    source: Source,
    /// Show only the backup with this id.
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Args)]
struct Keys {
    #[command(flatten)]
    source: Source,
    /// The id of the backup. The default is the backup that a restore would take.
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// List only the keys of this namespace.
    #[arg(short, long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// List only the keys that start with this text.
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    #[command(flatten)]
    decryption: Decryption,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Args)]
struct Verify {
    #[command(flatten)]
    source: Source,
    /// The id of the backup. The default is the newest backup.
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// Begin again, instead of continuing an interrupted check.
    #[arg(long)]
    restart: bool,
    #[command(flatten)]
    decryption: Decryption,
    #[command(flatten)]
    bandwidth: Bandwidth,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
struct Restore {
    #[command(flatten)]
    source: Source,
    /// The id of the backup. The default is the newest backup, unless another one could be meant.
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// Restore only this namespace, without scripts and functions.
    #[arg(short, long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Restore that namespace under another name.
    #[arg(long, value_name = "NAMESPACE", requires = "namespace")]
    into: Option<String>,
    /// Also restore the users. They replace the users with the same names.
    #[arg(long)]
    users: bool,
    /// Restore only the keys of that namespace that start with this text.
    #[arg(long, value_name = "PREFIX", requires = "namespace", group = "selection")]
    prefix: Option<OsString>,
    /// Restore only this key of that namespace.
    #[arg(long, value_name = "KEY", requires = "namespace", group = "selection")]
    key: Option<OsString>,
    /// With --prefix or --key, overwrite the keys that exist. Keys that the backup lacks stay.
    #[arg(long, requires = "selection")]
    replace: bool,
    /// Restore only the keys that are missing, without scripts and functions. Existing keys keep
    /// their values, and clients may write meanwhile.
    #[arg(long, conflicts_with = "replace")]
    missing: bool,
    /// Leave out damaged files and rejected keys, list them, and restore all the rest. The exit
    /// code is 1 if anything is missing.
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    decryption: Decryption,
    #[command(flatten)]
    bandwidth: Bandwidth,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Args)]
struct Prune {
    #[command(flatten)]
    source: Source,
    /// Keep the N newest backups.
    #[arg(long, value_name = "N")]
    keep_last: usize,
    /// Also keep the newest backup of each of the last N days (UTC) that have one.
    #[arg(long, value_name = "N", default_value_t = 0)]
    keep_daily: usize,
    /// Also keep the newest backup of each of the last N weeks that have one.
    #[arg(long, value_name = "N", default_value_t = 0)]
    keep_weekly: usize,
    /// Confirm the removal. Without this flag, the command only shows what it would remove.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    output: Output,
}

impl Backup {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let unlimited = Bandwidth { bytes_per_second: None };
        match self.verb {
            Verb::Create(it) => {
                transfer::run(it.bandwidth, it.connection.output, |job| it.run(job))
            }
            Verb::List(it) => transfer::run(unlimited, it.output, |job| it.run(job)),
            Verb::Keys(it) => transfer::run(unlimited, it.output, |job| it.run(job)),
            Verb::Verify(it) => transfer::run(it.bandwidth, it.output, |job| it.run(job)),
            Verb::Restore(it) => {
                transfer::run(it.bandwidth, it.connection.output, |job| it.run(job))
            }
            Verb::Prune(it) => transfer::run(unlimited, it.output, |job| it.run(job)),
        }
    }
}

/// The timeout for reporting a failed backup. It is short, because the user may have pressed Ctrl-C.
const REPORT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

impl Create {
    fn run(&self, job: &Job) -> Ended {
        let ended = self.create(job);
        if ended.as_ref().is_err_and(|it| !matches!(it.ending, Ending::Usage))
            && let Ok(node) = Node::choose(&self.connection)
        {
            // The user needs the backup's own error. An older or unreachable cluster cannot take the report.
            let node = node.beside(node.address().to_owned(), REPORT_TIMEOUT);
            drop(node.client().report_failed_backup());
        }
        ended
    }

    fn create(&self, job: &Job) -> Ended {
        let place = Place::open(&self.to, self.credentials.instance_credentials, job)?;
        let caches = if self.exclude_caches {
            Caches::None
        } else if self.include_caches {
            Caches::All
        } else {
            Caches::Implicit
        };
        let options = CreateOptions {
            caches,
            namespace: self.namespace.clone(),
            keys_only: self.keys_only,
            allow_incomplete: self.allow_incomplete,
            allow_stale: self.allow_stale,
            verify: self.verify,
            recipients: Recipients::parse(&self.encrypt_to)?,
            ..CreateOptions::default()
        };
        let cluster = transfer::connect(&self.connection, job)?;
        let has_fallback = self.save_incomplete && !self.allow_incomplete;
        let created = match backup::create(&cluster, &place, &options, job) {
            Err(error)
                if has_fallback
                    && matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Gone) =>
            {
                job.progress.note(&format!("warning: {error}"));
                job.progress.note("continuing, even if the backup will be incomplete");
                let options = CreateOptions { allow_incomplete: true, ..options };
                backup::create(&cluster, &place, &options, job)?
            }
            created => created?,
        };
        job.progress.finish();
        warn_of_gaps(&created.backup);
        let reused = match created.reused_files {
            0 => String::new(),
            count => format!(", {count} of them shared with the previous backup"),
        };
        let verb = if created.verified { "created and verified" } else { "created" };
        let text = format!("{verb} backup {}{reused}", describe(&created.backup));
        let ended = finish(self.connection.output, &created, &text)?;
        if has_fallback && !created.backup.complete {
            let why = "the backup is incomplete; start or remove the servers that are down";
            return Err(Trouble::new(Ending::Unavailable, why));
        }
        if has_fallback && !self.allow_stale && !created.backup.without_snapshot.is_empty() {
            return Err(Trouble::new(Ending::Unavailable, "the backup does not show one moment"));
        }
        Ok(ended)
    }
}

impl List {
    fn run(&self, job: &Job) -> Ended {
        let place = self.source.open(job)?;
        let listing = backup::list(&place, self.id.as_deref())?;
        if self.output.json {
            print::json(&listing)?;
        } else if listing.backups.is_empty() {
            print::note(&format!("there is no finished backup in {place}"));
        } else {
            let heading =
                ["id", "keys", "size", "state", "cluster", "namespaces"].map(str::to_owned);
            let rows = [heading.to_vec()].into_iter().chain(listing.backups.iter().map(row));
            print::raw(print::table(&rows.collect::<Vec<_>>()).as_bytes())?;
            for backup in &listing.backups {
                if let Some(start) = backup.earlier_start() {
                    print::note(&format!("backup {} began at {start}", backup.id));
                }
            }
            listing.backups.iter().for_each(warn_of_partial_caches);
            for Summary { id, .. } in
                listing.backups.iter().filter(|it| !it.without_snapshot.is_empty())
            {
                print::note(&format!(
                    "backup {id} is not a snapshot, so it may have a part of a transaction"
                ));
            }
        }
        for id in listing.unfinished.iter().filter(|_| !self.output.json) {
            print::note(&format!("backup {id} is running or was interrupted"));
        }
        if listing.damaged.is_empty() {
            return Ok(Ending::Done);
        }
        Err(Trouble::failed(listing.damaged.join("\n")))
    }
}

fn row(backup: &Summary) -> Vec<String> {
    let namespaces = match &backup.namespace {
        Some(name) => format!("only {name}"),
        None if backup.keys_only => format!("{} (only keys)", backup.namespaces.join(",")),
        None => backup.namespaces.join(","),
    };
    vec![
        backup.id.clone(),
        backup.keys.to_string(),
        print::bytes(backup.bytes),
        if backup.complete { "complete" } else { "incomplete" }.to_owned(),
        print::visible(backup.cluster.as_bytes()),
        print::visible(namespaces.as_bytes()),
    ]
}

impl Keys {
    fn run(&self, job: &Job) -> Ended {
        let options = KeysOptions {
            id: self.id.clone(),
            namespace: self.namespace.clone(),
            prefix: self.prefix.clone().unwrap_or_default().into_encoded_bytes(),
            identities: self.decryption.read()?,
        };
        let mut has_reader = true;
        let listed = backup::keys(&self.source.open(job)?, &options, job, |namespace, records| {
            let lines: String = records.iter().map(|it| self.line(namespace, it)).collect();
            let reader =
                print::raw(lines.as_bytes()).map_err(|it| Error::failed(it.to_string()))?;
            has_reader = matches!(reader, print::Reader::There);
            if has_reader { Ok(()) } else { Err(Error::failed("the output is closed")) }
        });
        if has_reader {
            listed?;
        }
        Ok(Ending::Done)
    }

    fn line(&self, namespace: &str, record: &KeyRecord) -> String {
        let kind = record.value_type.name();
        if !self.output.json {
            let (namespace, key) =
                (print::visible(namespace.as_bytes()), print::visible(&record.key));
            return format!("{namespace}\t{kind}\t{key}\n");
        }
        // A key lasts as long as its longest-lived sibling.
        let deadlines = record.versions.iter().map(|it| Some(it.expires_ms).filter(|ms| *ms > 0));
        let expires_ms = deadlines.reduce(|one, other| Some(one?.max(other?))).flatten();
        let mut line = serde_json::json!({
            "namespace": namespace, "type": kind, "bytes": record.bytes(), "expires_ms": expires_ms
        });
        match str::from_utf8(&record.key) {
            Ok(key) => line["key"] = key.into(),
            Err(_) => line["key_base64"] = STANDARD.encode(&record.key).into(),
        }
        print::json_line(&line)
    }
}

impl Verify {
    fn run(&self, job: &Job) -> Ended {
        let options = VerifyOptions {
            id: self.id.clone(),
            identities: self.decryption.read()?,
            state_directory: transfer::state_directory(),
            restart: self.restart,
        };
        let backup = backup::verify(&self.source.open(job)?, &options, job)?;
        job.progress.finish();
        warn_of_gaps(&backup);
        if options.identities.is_empty() && !backup.encrypted_to.is_empty() {
            print::note(
                "only the checksums were compared; add --identity to decrypt the files too",
            );
        }
        finish(self.output, &backup, &format!("verified backup {}", describe(&backup)))
    }
}

impl Restore {
    fn run(&self, job: &Job) -> Ended {
        let place = self.source.open(job)?;
        let cluster = transfer::connect(&self.connection, job)?;
        let prefix = self.prefix.clone().map(|it| KeyFilter::Prefix(it.into_encoded_bytes()));
        let key = self.key.clone().map(|it| KeyFilter::Key(it.into_encoded_bytes()));
        let options = RestoreOptions {
            id: self.id.clone(),
            namespace: self.namespace.clone(),
            into: self.into.clone(),
            keys: prefix.or(key),
            replace: self.replace,
            only_missing: self.missing,
            users: self.users,
            allow_incomplete: self.allow_incomplete,
            identities: self.decryption.read()?,
            ..RestoreOptions::default()
        };
        cluster.await_hung_members()?;
        let restored = backup::restore(&cluster, &place, &options, job)?;
        job.progress.finish();
        let ended = finish(self.connection.output, &restored, &self.describe(&restored))?;
        if restored.is_complete() {
            return Ok(ended);
        }
        Err(Trouble::failed(
            "the restore has ended, but the data that is listed above is missing; --key and --prefix \
             restore keys from this backup or another one",
        ))
    }

    fn describe(&self, restored: &Restored) -> String {
        let mut parts = vec![format!(
            "{} in {}",
            print::counted(restored.keys, "key"),
            print::counted(restored.namespaces.len(), "namespace")
        )];
        let exceptions = [
            (restored.expired, "expired"),
            (restored.kept, "existed already"),
            (restored.shortened, "expire earlier because of max_ttl_ms"),
            (restored.missing.keys, "missing"),
        ];
        let exceptions = exceptions.into_iter().filter(|(count, _)| *count > 0);
        parts.extend(exceptions.map(|(count, words)| format!("{count} of them {words}")));
        parts.extend(self.users.then(|| print::counted(restored.users, "user")));
        format!("restored backup {}: {}", restored.id, parts.join(", "))
    }
}

impl Prune {
    fn run(&self, job: &Job) -> Ended {
        let place = self.source.open(job)?;
        let retention =
            Retention { last: self.keep_last, daily: self.keep_daily, weekly: self.keep_weekly };
        let plan = backup::plan_prune(&place, retention, job)?;
        if self.yes {
            plan.execute(&place, job)?;
        }
        job.progress.finish();
        let verb = if self.yes { "removed" } else { "would remove" };
        let mut lines: Vec<_> =
            plan.removed.iter().map(|id| format!("{verb} backup {id}")).collect();
        lines.push(format!(
            "{verb} {} ({}), leaving {}",
            print::counted(plan.files, "file"),
            print::bytes(plan.bytes),
            print::counted(plan.kept.len(), "backup")
        ));
        let ended = finish(self.output, &plan, &lines.join("\n"))?;
        if !plan.damaged.is_empty() {
            Err(Trouble::failed(format!(
                "{}\nan older backup stays in its place",
                plan.damaged.join("\n")
            )))
        } else if self.yes {
            Ok(ended)
        } else {
            Err(Trouble::failed("nothing was removed: add --yes to confirm"))
        }
    }
}

fn describe(backup: &Summary) -> String {
    let (keys, files) = (print::counted(backup.keys, "key"), print::counted(backup.files, "file"));
    format!("{}: {keys}, {} in {files}", backup.id, print::bytes(backup.bytes))
}

fn warn_of_partial_caches(backup: &Summary) {
    for name in &backup.partial_caches {
        print::note(&format!(
            "warning: too few nodes answered, so backup {} may lack keys of the cache '{}'",
            backup.id,
            print::visible(name.as_bytes())
        ));
    }
}

fn warn_of_gaps(backup: &Summary) {
    if !backup.without_snapshot.is_empty() {
        print::note(
            "warning: the backup is not a snapshot, so it may have a part of a transaction",
        );
    }
    warn_of_partial_caches(backup);
    if !backup.complete {
        print::note("warning: too few nodes answered, so the backup may lack acknowledged writes");
    } else if backup.complete_for_w > 1 {
        print::note(&format!(
            "warning: not all nodes answered, so the backup may lack writes that fewer than {} nodes acknowledged",
            backup.complete_for_w
        ));
    }
}

/// Prints a result as JSON or as text.
fn finish(output: Output, document: &impl serde::Serialize, text: &str) -> Ended {
    if output.json { print::json(document) } else { print::line(text) }?;
    Ok(Ending::Done)
}
