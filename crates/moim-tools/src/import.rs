//! `moim import`: copies keys from Redis or from a file into the cluster.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, ValueEnum};
use moim_transfer::Job;
use moim_transfer::import::file::{self, Table, TableValue};
use moim_transfer::import::live::{self, Access, Consent, Role, Verification};
use moim_transfer::import::{self, Report};
use moim_transfer::text::{counted, visible};
use serde_json::json;

use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::transfer::{self, Bandwidth, Login};
use crate::{Ended, print};

/// The most keys that the summary names for each reason why keys were left out.
const EXAMPLES_MAX: usize = 10;

/// `moim import`.
#[derive(Debug, Args)]
pub struct Import {
    #[arg(
        long,
        value_name = "SOURCE",
        help = "A server as redis[s]://[user@]HOST:PORT[/DB], an RDB, JSON Lines or CSV file, or - for standard input"
    )]
    from: OsString,
    /// The namespace for all keys. By default, each database goes to the namespace with its number.
    #[arg(short, long, value_name = "NAMESPACE", env = "MOIM_NAMESPACE")]
    namespace: Option<String>,
    /// Exit with 0 even if keys were left out because Moim cannot hold them.
    #[arg(long)]
    skip_unsupported: bool,
    /// Begin again, instead of resuming an unfinished import.
    #[arg(long)]
    restart: bool,
    /// The directory for temporary files and saved progress. The default is ~/.local/state/moim.
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    #[command(flatten)]
    bandwidth: Bandwidth,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    server: ServerFlags,
    #[command(flatten)]
    file: FileFlags,
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "From a server")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
struct ServerFlags {
    /// Keep copying changes. To cut over, stop the source's writers and press Ctrl-C.
    #[arg(long)]
    follow: bool,
    /// Compare the source with Moim, and change nothing. The exit code is 1 if they differ.
    #[arg(long, conflicts_with_all = ["follow", "restart", "trust_source"])]
    verify: bool,
    /// Exit with 0 even if clients still write to the source during the cut-over, or if it is a replica that has lost its master.
    #[arg(long)]
    allow_stale: bool,
    /// Resume although the source has restarted. Imported keys that the source has lost are deleted in Moim.
    #[arg(long)]
    trust_source: bool,
    /// A file with the source's password. Without it, the variable `MOIM_SOURCE_PASSWORD` is used.
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// Trust the authorities in this file for the source, instead of the system's.
    #[arg(long, value_name = "FILE")]
    source_tls_ca: Option<PathBuf>,
    /// Also accept a certificate for this name. By default, it is the host in --from.
    #[arg(long, value_name = "NAME")]
    source_tls_name: Option<String>,
    /// Accept exactly the certificates in this file, whatever their names, dates and authorities.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["source_tls_ca", "source_tls_name"])]
    source_tls_pin: Option<PathBuf>,
    /// A file with a client certificate for the source.
    #[arg(long, value_name = "FILE", requires = "source_tls_key")]
    source_tls_cert: Option<PathBuf>,
    /// A file with the private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "source_tls_cert")]
    source_tls_key: Option<PathBuf>,
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "From a file")]
struct FileFlags {
    /// The format. By default, it is recognised from the file's name and contents.
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<Format>,
    /// Import only this database or namespace of the file.
    #[arg(long, value_name = "DB")]
    only: Option<String>,
    /// Read an ordinary table, whose keys are in this column. If the flag is repeated, the cells are joined by colons.
    #[arg(long, value_name = "COLUMN")]
    key_column: Vec<String>,
    /// Put this text before each key of a table.
    #[arg(long, value_name = "TEXT", requires = "key_column")]
    key_prefix: Option<String>,
    /// Store only this column of a table, as a string. By default, a row becomes a hash.
    #[arg(long, value_name = "COLUMN", requires = "key_column")]
    value_column: Option<String>,
    /// Store each row of a table as a string with a JSON object.
    #[arg(long, requires = "key_column", conflicts_with = "value_column")]
    as_json: bool,
    /// The encoding of a file that is neither UTF-8 nor UTF-16, such as windows-1252 or cp949.
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// The separator of a CSV file. A comma, semicolon, tab or vertical bar is recognised without it.
    #[arg(long, value_name = "CHARACTER", value_parser = separator)]
    separator: Option<char>,
    /// The line of a CSV file's header. By default, it is the first line that has the needed columns.
    #[arg(long, value_name = "LINE", value_parser = clap::value_parser!(u64).range(1..))]
    header_line: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Rdb,
    #[value(alias = "ndjson", alias = "json")]
    Jsonl,
    #[value(alias = "tsv")]
    Csv,
}

fn separator(text: &str) -> Result<char, String> {
    match text.parse() {
        _ if matches!(text, "tab" | "\\t") => Ok('\t'),
        Ok('"' | '\r' | '\n') | Err(_) => {
            Err("expected one character other than a quote, or tab".into())
        }
        Ok(separator) => Ok(separator),
    }
}

impl Import {
    /// Runs the command.
    pub fn run(self) -> Ended {
        transfer::run(self.bandwidth, self.connection.output, |job| {
            let report = match self.from.to_str().filter(|from| from.contains("://")) {
                Some(url) if self.server.verify => return self.verify(url, job),
                Some(url) => self.import_server(url, job),
                None => self.import_file(job),
            }?;
            job.progress.finish();
            self.conclude(&report)
        })
    }

    fn access(&self, url: &str) -> Result<(Access, Consent), Trouble> {
        let access = self.server.access(url)?;
        if self.file != FileFlags::default() {
            return Err(Trouble::usage("the flags for files do not apply to a server; see --help"));
        }
        let ServerFlags { allow_stale, trust_source, .. } = self.server;
        Ok((access, Consent { allows_stale: allow_stale, trusts_source: trust_source }))
    }

    fn verify(&self, url: &str, job: &Job) -> Ended {
        let (access, consent) = self.access(url)?;
        let result = live::verify(&self.prepare(job)?, &access, consent)?;
        job.progress.finish();
        let is_accepted = |kind: &str| self.skip_unsupported && kind == Verification::UNSUPPORTED;
        let counts = result.differences.iter().filter(|(kind, _)| !is_accepted(kind));
        let differences: u64 = counts.map(|(_, differing)| differing.count).sum();
        if self.connection.output.json {
            print::json(&json!(result))?;
        } else {
            let (equal, differences) =
                (counted(result.equal, "equal key"), counted(differences, "difference"));
            print::line(&format!("found {equal} and {differences}"))?;
            for (kind, differing) in &result.differences {
                print::line(&describe_differing(kind, differing))?;
            }
        }
        Ok(if differences == 0 { Ending::Done } else { Ending::Failed })
    }

    fn import_server(&self, url: &str, job: &Job) -> Result<Report, Trouble> {
        let (access, consent) = self.access(url)?;
        if !self.server.follow {
            return Ok(live::import(&self.prepare(job)?, &access, consent, None)?);
        }
        let work = transfer::until_cut_over(job);
        Ok(live::import(&self.prepare(&work)?, &access, consent, Some(&job.interrupt))?)
    }

    fn import_file(&self, job: &Job) -> Result<Report, Trouble> {
        if self.server != ServerFlags::default() {
            return Err(Trouble::usage(
                "--follow, --verify and the other flags for a server need --from redis://HOST:PORT",
            ));
        }
        let path = (self.from != "-").then(|| PathBuf::from(&self.from));
        Ok(file::import(&self.prepare(job)?, path, &self.file.options())?)
    }

    fn prepare(&self, job: &Job) -> Result<import::Import, Trouble> {
        let cluster = transfer::connect(&self.connection, job)?;
        if !self.server.verify {
            cluster.await_hung_members()?;
        }
        Ok(import::Import {
            state_directory: transfer::chosen_state_directory(self.state_dir.as_deref())?,
            target: Arc::new(cluster),
            job: job.clone(),
            namespace: self.namespace.clone(),
            restart: self.restart,
        })
    }

    fn conclude(&self, report: &Report) -> Ended {
        let is_complete = report.omitted() == 0 || self.skip_unsupported;
        if self.connection.output.json {
            print::json(&json!({
                "keys": report.keys,
                "expired": report.expired,
                "shortened": report.shortened,
                "changes": report.changes,
                "libraries": report.libraries,
                "left_out": report.omissions(),
            }))?;
            return Ok(if is_complete { Ending::Done } else { Ending::Failed });
        }
        print::line(&summary(report))?;
        for omissions in report.omissions() {
            print::note(&describe(&omissions));
        }
        if is_complete {
            return Ok(Ending::Done);
        }
        Err(Trouble::failed(format!(
            "the import is incomplete: {} left out; --skip-unsupported accepts that",
            report.omitted()
        )))
    }
}

impl ServerFlags {
    fn access(&self, url: &str) -> Result<Access, Trouble> {
        let login = Login {
            password_file: self.source_password_file.as_deref(),
            authority: self.source_tls_ca.as_deref(),
            name: self.source_tls_name.as_deref(),
            pinned: self.source_tls_pin.as_deref(),
            own: self.source_tls_cert.as_deref().zip(self.source_tls_key.as_deref()),
        };
        login.access(url, Role::SOURCE)
    }
}

impl FileFlags {
    fn options(&self) -> file::Options {
        let table = Table {
            key_columns: self.key_column.clone(),
            key_prefix: self.key_prefix.clone().unwrap_or_default(),
            value: match &self.value_column {
                Some(column) => TableValue::Column(column.clone()),
                None if self.as_json => TableValue::Json,
                None => TableValue::Hash,
            },
        };
        file::Options {
            format: self.format.map(|format| match format {
                Format::Rdb => file::Format::Rdb,
                Format::Jsonl => file::Format::JsonLines,
                Format::Csv => file::Format::Csv,
            }),
            encoding: self.encoding.clone(),
            separator: self.separator,
            header_line: self.header_line,
            only: self.only.clone(),
            table: (!self.key_column.is_empty()).then_some(table),
        }
    }
}

fn summary(report: &Report) -> String {
    let mut text = format!("imported {}", counted(report.keys, "key"));
    match report.libraries {
        0 => {}
        1 => text.push_str(" and 1 function library"),
        count => write!(text, " and {count} function libraries").unwrap_or_default(),
    }
    if report.changes > 0 {
        write!(text, "; copied {}", counted(report.changes, "later change")).ok();
    }
    if report.shortened > 0 {
        write!(text, "; max_ttl_ms shortened the life of {}", counted(report.shortened, "key"))
            .ok();
    }
    if report.expired > 0 {
        write!(text, "; dropped {}", counted(report.expired, "expired key")).ok();
    }
    text
}

fn describe(omissions: &import::Omissions) -> String {
    let mut text = format!("left out {} ({}):", omissions.count, omissions.reason);
    for example in omissions.keys.iter().take(EXAMPLES_MAX) {
        write!(text, "\n  {}", example.key).ok();
        if !example.namespace.is_empty() {
            write!(text, " for the namespace {}", visible(example.namespace.as_bytes())).ok();
        }
        if let Some(place) = &example.place {
            write!(text, ", {place}").ok();
        }
        write!(text, ": {}", example.detail).ok();
    }
    if omissions.count > EXAMPLES_MAX as u64 {
        text.push_str("\n  … and more, which --json lists");
    }
    text
}

fn describe_differing(kind: &str, differing: &live::Differing) -> String {
    let mut text = format!("{kind}: {}", differing.count);
    for named in differing.keys.iter().take(EXAMPLES_MAX) {
        write!(text, "\n  {}", named.key).ok();
        if !named.namespace.is_empty() {
            write!(text, " in the namespace {}", visible(named.namespace.as_bytes())).ok();
        }
    }
    if differing.count > EXAMPLES_MAX as u64 {
        text.push_str("\n  … and more, which --json lists");
    }
    text
}
