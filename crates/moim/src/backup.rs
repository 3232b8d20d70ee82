//! `moim backup`: creates, lists, verifies, restores and prunes backups.

use clap::{Args, Subcommand};
use moim_transfer::Job;
use moim_transfer::backup::{self, CreateOptions, Place, RestoreOptions, Retention, Summary};

use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::{Connection, Output};
use crate::print;
use crate::transfer::{self, Bandwidth};

const PLACE_HELP: &str = "The place of the backups: a directory, s3://BUCKET/PREFIX, \
                          gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";

/// `moim backup`.
#[derive(Debug, Args)]
pub(crate) struct Backup {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Back up a running cluster.
    ///
    /// The backup has every write that was acknowledged before it began. If the command is
    /// interrupted, run it again to continue.
    Create(Create),
    /// List the backups in a place.
    List(List),
    /// Read all files of a backup, and name those that are missing or damaged.
    Verify(Verify),
    /// Restore a backup into empty namespaces of a running cluster of any size.
    ///
    /// All files are verified first. Clients get -LOADING from these namespaces until the restore
    /// has finished. If the command is interrupted, run it again to continue.
    Restore(Restore),
    /// Remove old backups, and the files that no backup uses.
    ///
    /// The rules apply separately to each cluster, and to each namespace that was backed up alone.
    /// The newest backup always stays. A backup may run at the same time.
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
        Ok(Place::open(&self.from, self.credentials.instance_credentials, &job.interrupt)?)
    }
}

#[derive(Debug, Args)]
struct Create {
    #[arg(long, value_name = "PLACE", help = PLACE_HELP)]
    to: String,
    /// Back up only this namespace, without users, scripts and functions.
    #[arg(short, long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Go on if too few nodes answer. The backup may then lack acknowledged writes.
    #[arg(long)]
    allow_incomplete: bool,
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
struct Verify {
    #[command(flatten)]
    source: Source,
    /// The id of the backup. The default is the newest backup.
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    #[command(flatten)]
    bandwidth: Bandwidth,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Args)]
struct Restore {
    #[command(flatten)]
    source: Source,
    /// The id of the backup. The default is the newest backup.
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
    pub(crate) fn run(self) -> Ended {
        let unlimited = Bandwidth { bytes_per_second: None };
        match self.verb {
            Verb::Create(it) => {
                transfer::run(it.bandwidth, it.connection.output, |job| it.run(job))
            }
            Verb::List(it) => transfer::run(unlimited, it.output, |job| it.run(job)),
            Verb::Verify(it) => transfer::run(it.bandwidth, it.output, |job| it.run(job)),
            Verb::Restore(it) => {
                transfer::run(it.bandwidth, it.connection.output, |job| it.run(job))
            }
            Verb::Prune(it) => transfer::run(unlimited, it.output, |job| it.run(job)),
        }
    }
}

impl Create {
    fn run(&self, job: &Job) -> Ended {
        let place = Place::open(&self.to, self.credentials.instance_credentials, &job.interrupt)?;
        let cluster = transfer::connect(&self.connection, job)?;
        let (namespace, allow_incomplete) = (self.namespace.clone(), self.allow_incomplete);
        let options = CreateOptions { namespace, allow_incomplete, ..CreateOptions::default() };
        let created = backup::create(&cluster, &place, &options, job)?;
        job.progress.finish();
        warn_of_gaps(&created.backup);
        let reused = match created.reused_files {
            0 => String::new(),
            count => format!(", {count} of them shared with the previous backup"),
        };
        let text = format!("created backup {}{reused}", describe(&created.backup));
        finish(self.connection.output, &created, &text)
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

impl Verify {
    fn run(&self, job: &Job) -> Ended {
        let backup = backup::verify(&self.source.open(job)?, self.id.as_deref(), job)?;
        job.progress.finish();
        warn_of_gaps(&backup);
        finish(self.output, &backup, &format!("verified backup {}", describe(&backup)))
    }
}

impl Restore {
    fn run(&self, job: &Job) -> Ended {
        let place = self.source.open(job)?;
        let cluster = transfer::connect(&self.connection, job)?;
        let options = RestoreOptions {
            id: self.id.clone(),
            namespace: self.namespace.clone(),
            into: self.into.clone(),
            users: self.users,
            ..RestoreOptions::default()
        };
        let restored = backup::restore(&cluster, &place, &options, job)?;
        job.progress.finish();
        let mut parts = vec![format!(
            "{} in {}",
            print::counted(restored.keys, "key"),
            print::counted(restored.namespaces.len(), "namespace")
        )];
        parts.extend(
            (restored.expired > 0).then(|| format!("{} of them expired", restored.expired)),
        );
        parts.extend(self.users.then(|| print::counted(restored.users, "user")));
        let text = format!("restored backup {}: {}", restored.id, parts.join(", "));
        finish(self.connection.output, &restored, &text)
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
        if self.yes {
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

fn warn_of_gaps(backup: &Summary) {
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
