//! `moim export`: writes keys to a file, to standard output or to a Redis server.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use clap::Args;
use moim_transfer::Job;
use moim_transfer::export::{
    Consent, DATABASES, Format, RDB_VERSIONS, Report, Request, export, live, readers_of_rdb,
};
use moim_transfer::import::live::Role;

use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::print;
use crate::transfer::{self, Bandwidth, Login};

/// The arguments of `moim export`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[arg(
        long,
        value_name = "TARGET",
        help = "A server as redis[s]://[user@]HOST:PORT[/DB], or a file whose extension chooses the format: .jsonl, .csv, .rdb \
                or .parquet. The default is standard output"
    )]
    to: Option<PathBuf>,
    /// The format: jsonl, csv, rdb or parquet. The default for standard output is jsonl.
    #[arg(long, value_parser = format)]
    format: Option<Format>,
    /// Export only the keys that start with this text.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<OsString>,
    /// The namespace: 0 to 15, or a name. The default is all namespaces.
    #[arg(short, long, value_name = "NAMESPACE", env = "MOIM_NAMESPACE")]
    namespace: Option<String>,
    /// The version of an RDB file: 9 for Redis 5 and 6, 10 for 7.0, 11 for 7.2, 12 for 7.4, or 80 for Valkey 9. The
    /// default is the lowest version that holds the keys.
    #[arg(long, value_name = "VERSION", value_parser = rdb_version)]
    rdb_version: Option<u16>,
    /// Put a namespace into this database of an RDB file or a server, such as jobs=1. Repeat it for several namespaces.
    #[arg(long, value_name = "NAME=NUMBER", value_parser = database)]
    database: Vec<(String, u8)>,
    /// Exit with 0 even if an RDB file or a server cannot hold some keys.
    #[arg(long)]
    skip_unsupported: bool,
    /// Continue even if so many nodes are down that acknowledged writes may be missing.
    #[arg(long)]
    allow_incomplete: bool,
    /// Read the keys one after the other, not at one moment, and keep the rows of an export that was interrupted in the last hour. With
    /// --follow, exit with 0 even if clients still write during the cut-over.
    #[arg(long)]
    allow_stale: bool,
    #[command(flatten)]
    bandwidth: Bandwidth,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    server: TargetFlags,
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "To a server")]
struct TargetFlags {
    /// Keep copying changes. To cut over, stop Moim's writers and press Ctrl-C.
    #[arg(long)]
    follow: bool,
    /// Accept a database that has keys, and replace the target's keys and function libraries that have the same names as Moim's.
    #[arg(long)]
    overwrite: bool,
    /// Forget which keys an unfinished export has written.
    #[arg(long)]
    restart: bool,
    /// The directory for temporary files and saved progress. The default is ~/.local/state/moim.
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// The plain Redis port of Moim, from which --follow reads changes. By default, it uses the addresses that the nodes advertise.
    #[arg(long, value_name = "HOST:PORT", requires = "follow")]
    redis_addr: Option<String>,
    /// A file with the target's password. Without it, the variable `MOIM_TARGET_PASSWORD` is used.
    #[arg(long, value_name = "FILE")]
    target_password_file: Option<PathBuf>,
    /// Trust the authorities in this file for the target, instead of the system's.
    #[arg(long, value_name = "FILE")]
    target_tls_ca: Option<PathBuf>,
    /// Also accept a certificate for this name. By default, it is the host in --to.
    #[arg(long, value_name = "NAME")]
    target_tls_name: Option<String>,
    /// Accept exactly the certificates in this file, whatever their names, dates and authorities.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["target_tls_ca", "target_tls_name"])]
    target_tls_pin: Option<PathBuf>,
    /// A file with a client certificate for the target.
    #[arg(long, value_name = "FILE", requires = "target_tls_key")]
    target_tls_cert: Option<PathBuf>,
    /// A file with the private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "target_tls_cert")]
    target_tls_key: Option<PathBuf>,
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
            let text = to.as_ref().and_then(|it| it.to_str());
            if let Some(url) = text.filter(|it| it.contains("://")) {
                return self.export_to_server(url, job);
            }
            let request = self.file_request(to.as_ref())?;
            let cluster = transfer::connect(&self.connection, job)?;
            let consent = Consent {
                allows_incomplete: self.allow_incomplete,
                allows_stale: self.allow_stale,
            };
            let report = export(&cluster, job, &request, to.as_deref(), consent)?;
            job.progress.finish();
            self.show(&report, to.as_ref().map(|path| path.display().to_string()))
        })
    }

    fn export_to_server(&self, url: &str, job: &Job) -> Ended {
        let flags = &self.server;
        let login = Login {
            password_file: flags.target_password_file.as_deref(),
            authority: flags.target_tls_ca.as_deref(),
            name: flags.target_tls_name.as_deref(),
            pinned: flags.target_tls_pin.as_deref(),
            own: flags.target_tls_cert.as_deref().zip(flags.target_tls_key.as_deref()),
        };
        let target = login.access(url, Role::TARGET)?;
        let options = live::Options {
            request: self.server_request(target.url.database)?,
            target,
            state_directory: transfer::chosen_state_directory(flags.state_dir.as_deref())?,
            redis_address: flags.redis_addr.clone(),
            restart: flags.restart,
            overwrites: flags.overwrite,
            allows_stale: self.allow_stale,
            skips_unsupported: self.skip_unsupported,
        };
        let work = if flags.follow { transfer::until_cut_over(job) } else { job.clone() };
        let cluster = transfer::connect(&self.connection, &work)?;
        let report =
            live::export(&cluster, &work, &options, flags.follow.then_some(&job.interrupt))?;
        job.progress.finish();
        self.show(&report, Some(options.target.url.address))
    }

    /// `database` is the one in the server's URL.
    fn server_request(&self, database: Option<u32>) -> Result<Request, Trouble> {
        if self.format.is_some() || self.rdb_version.is_some() || self.allow_incomplete {
            return Err(Trouble::usage(
                "--format, --rdb-version and --allow-incomplete apply only to a file",
            ));
        }
        let Some(number) = database else {
            return Ok(self.request(Format::Rdb, self.namespace.clone()));
        };
        if !self.database.is_empty() {
            return Err(Trouble::usage(
                "/DB in --to takes one namespace; omit it, or omit --database",
            ));
        }
        let name = self.namespace.clone().unwrap_or_else(|| number.to_string());
        let number = u8::try_from(number)
            .map_err(|_large| Trouble::usage("/DB in --to must be a number from 0 to 255"))?;
        Ok(Request {
            databases: [(name.clone(), number)].into(),
            ..self.request(Format::Rdb, Some(name))
        })
    }

    fn file_request(&self, to: Option<&PathBuf>) -> Result<Request, Trouble> {
        if self.server != TargetFlags::default() {
            return Err(Trouble::usage(
                "--follow and the other flags for a server need --to redis://HOST:PORT",
            ));
        }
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
            return Err(Trouble::usage("--database applies only to an RDB file or a server"));
        }
        Ok(self.request(format, self.namespace.clone()))
    }

    fn request(&self, format: Format, namespace: Option<String>) -> Request {
        Request {
            format,
            namespace,
            prefix: self.prefix.clone().unwrap_or_default().into_vec(),
            rdb_version: self.rdb_version,
            databases: self.database.iter().cloned().collect(),
        }
    }

    /// Prints the result. It goes to standard error if standard output has the keys.
    fn show(&self, report: &Report, to: Option<String>) -> Ended {
        let has_failed = !report.left_out.is_empty() && !self.skip_unsupported;
        if self.connection.output.json {
            match to {
                Some(_) => drop(print::json(report)?),
                None => print::note(&serde_json::json!(report).to_string()),
            }
            return Ok(if has_failed { Ending::Failed } else { Ending::Done });
        }
        if let Some(to) = to {
            let readers = report.rdb_version.and_then(|it| Some((it, readers_of_rdb(it)?)));
            let version = readers.map_or_else(String::new, |(version, readers)| {
                format!(" It has RDB version {version}, for {readers}.")
            });
            let keys = print::counted(report.keys, "key");
            let changes = match report.changes {
                0 => String::new(),
                count => format!(" Copied {}.", print::counted(count, "later change")),
            };
            print::line(&format!("Exported {keys} to {to}.{version}{changes}"))?;
        }
        if report.rdb_version == Some(12) {
            print::note(
                "warning: Valkey cannot load RDB version 12; for Valkey 9, use --rdb-version 80",
            );
        }
        for warning in report.warnings() {
            print::note(&warning);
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
