//! `moim export`: writes keys to a file or to standard output.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use clap::Args;
use moim_transfer::export::{
    Consent, DATABASES, Format, RDB_VERSIONS, Report, Request, export, readers_of_rdb,
};

use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::{Connection, InNamespace};
use crate::print;
use crate::transfer::{self, Bandwidth};

/// The arguments of `moim export`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Arguments {
    /// The file to write. Its extension chooses the format: .jsonl, .csv, .rdb or .parquet. The default is standard
    /// output.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// The format: jsonl, csv, rdb or parquet. The default for standard output is jsonl.
    #[arg(long, value_parser = format)]
    format: Option<Format>,
    /// Export only the keys that start with this text.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<OsString>,
    #[command(flatten)]
    namespace: InNamespace,
    /// Export every namespace, instead of the one that -n names.
    #[arg(long)]
    all_namespaces: bool,
    /// The version of an RDB file: 9 for Redis 5 and 6, 10 for 7.0, 11 for 7.2, 12 for 7.4, or 80 for Valkey 9. The
    /// default is the lowest version that holds the keys.
    #[arg(long, value_name = "VERSION", value_parser = rdb_version)]
    rdb_version: Option<u16>,
    /// Put a namespace into this database of an RDB file, such as jobs=1. Repeat it for several namespaces.
    #[arg(long, value_name = "NAME=NUMBER", value_parser = database)]
    database: Vec<(String, u8)>,
    /// Exit with 0 even if an RDB file cannot hold some keys.
    #[arg(long)]
    skip_unsupported: bool,
    /// Continue even if so many nodes are down that acknowledged writes may be missing.
    #[arg(long)]
    allow_incomplete: bool,
    /// Keep the rows of an export that was interrupted in the last hour, even if keys have changed since.
    #[arg(long)]
    allow_stale: bool,
    #[command(flatten)]
    bandwidth: Bandwidth,
    #[command(flatten)]
    connection: Connection,
}

fn format(text: &str) -> Result<Format, String> {
    Format::named(text).ok_or_else(|| "use jsonl, csv, rdb or parquet".to_owned())
}

fn database(text: &str) -> Result<(String, u8), String> {
    match text.split_once('=').map(|(name, number)| (name, number.parse())) {
        Some((name, Ok(number))) if number < DATABASES => Ok((name.to_owned(), number)),
        _ => Err(format!("use a name and a number from 0 to {}, such as jobs=1", DATABASES - 1)),
    }
}

fn rdb_version(text: &str) -> Result<u16, String> {
    text.parse().ok().filter(|version| readers_of_rdb(*version).is_some()).ok_or_else(|| {
        let versions = RDB_VERSIONS.map(|(version, readers)| format!("{version} ({readers})"));
        format!("use one of {}", versions.join(", "))
    })
}

impl Arguments {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let to = self.to.clone().filter(|path| path.as_os_str() != "-");
        transfer::run(self.bandwidth, self.connection.output, |job| {
            let request = self.request(to.as_ref())?;
            let cluster = transfer::connect(&self.connection, job)?;
            let consent = Consent {
                allows_incomplete: self.allow_incomplete,
                allows_stale: self.allow_stale,
            };
            let report = export(&cluster, job, &request, to.clone(), consent)?;
            job.progress.finish();
            self.show(&report, to.as_ref())
        })
    }

    fn request(&self, to: Option<&PathBuf>) -> Result<Request, Trouble> {
        let format = match (self.format, to) {
            (Some(format), _) => format,
            (None, None) => Format::JsonLines,
            (None, Some(path)) => Format::of_path(path).ok_or_else(|| {
                Trouble::usage(format!(
                    "the name {} does not tell the format; end it with .jsonl, .csv, .rdb or .parquet, or add --format",
                    path.display()
                ))
            })?,
        };
        if to.is_none() && !format.is_text() && print::is_terminal() {
            return Err(Trouble::usage("this format is binary; name a file with --to"));
        }
        if self.rdb_version.is_some() && format != Format::Rdb {
            return Err(Trouble::usage("--rdb-version applies only to an RDB file"));
        }
        if !self.database.is_empty() && format != Format::Rdb {
            return Err(Trouble::usage("--database applies only to an RDB file"));
        }
        Ok(Request {
            format,
            namespace: (!self.all_namespaces).then(|| self.namespace.namespace.clone()),
            prefix: self.prefix.clone().unwrap_or_default().into_vec(),
            rdb_version: self.rdb_version,
            databases: self.database.iter().cloned().collect(),
        })
    }

    /// Prints the result. It goes to standard error if standard output has the keys.
    fn show(&self, report: &Report, to: Option<&PathBuf>) -> Ended {
        let has_failed = !report.left_out.is_empty() && !self.skip_unsupported;
        if self.connection.output.json {
            match to {
                Some(_) => drop(print::json(report)?),
                None => print::note(&serde_json::json!(report).to_string()),
            }
            return Ok(if has_failed { Ending::Failed } else { Ending::Done });
        }
        if let Some(path) = to {
            let readers = report.rdb_version.and_then(|it| Some((it, readers_of_rdb(it)?)));
            let version = readers.map_or_else(String::new, |(version, readers)| {
                format!(" It has RDB version {version}, for {readers}.")
            });
            let keys = print::counted(report.keys, "key");
            print::line(&format!("Exported {keys} to {}.{version}", path.display()))?;
        }
        for (tallies, verb) in [(&report.simplified, "simplified"), (&report.left_out, "left out")]
        {
            for (reason, tally) in tallies {
                let keys = print::counted(tally.count, "key");
                print::note(&format!(
                    "warning: {verb} {keys}, such as {}: {reason}",
                    tally.example
                ));
            }
        }
        if report.incomplete {
            print::note("warning: too few nodes answered, so acknowledged writes may be missing");
        }
        if has_failed {
            return Err(Trouble::failed(
                "the export lacks some keys; add --skip-unsupported to accept that",
            ));
        }
        Ok(Ending::Done)
    }
}
