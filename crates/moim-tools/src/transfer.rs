//! Connects the long commands of `moim-transfer` to the command line.

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use moim_api::client::Call;
use moim_api::document::Status;
use moim_runtime::config::read_password;
use moim_tls::Expected;
use moim_transfer::import::live::{Access, Role, Url};
use moim_transfer::{Cluster, Error, ErrorKind, Interrupt, Job, Progress};

use crate::Ended;
use crate::client::node::Node;
use crate::ending::{Ending, Trouble};
use crate::options::{Connection, Output};

/// The bandwidth limit of a long command.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Bandwidth {
    /// Transfer at most this many bytes per second, such as 20MB or 512KiB.
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub(crate) bytes_per_second: Option<NonZeroU64>,
}

fn rate(text: &str) -> Result<NonZeroU64, String> {
    NonZeroU64::new(moim_api::size::parse_bytes(text)?)
        .ok_or_else(|| "the limit must be at least 1 byte; omit the flag for no limit".to_owned())
}

/// Runs a long command. The job shows its progress, and Ctrl-C interrupts it. The command must call
/// `job.progress.finish()` before it prints its result.
pub(crate) fn run(
    bandwidth: Bandwidth,
    output: Output,
    command: impl FnOnce(&Job) -> Ended,
) -> Ended {
    let interrupt = Interrupt::from_signals()?;
    let job = Job::new(interrupt, Progress::on_stderr(), bandwidth.bytes_per_second);
    let ended = command(&job);
    job.progress.finish();
    ended.map_err(|trouble| trouble.for_output(output.json))
}

/// The job of a command with `--follow`. The first Ctrl-C starts the cut-over, so it must not interrupt the work.
pub(crate) fn until_cut_over(job: &Job) -> Job {
    let mut work = job.clone();
    work.interrupt = Interrupt::default();
    let watched = job.clone();
    std::thread::spawn(move || {
        while watched.interrupt.sleep(Duration::from_hours(1)).is_ok() {}
        watched.progress.note("cutting over once all is copied; a second Ctrl-C would abort");
    });
    work
}

/// The flags for the password and TLS of a Redis server.
#[derive(Clone, Copy)]
pub(crate) struct Login<'a> {
    pub(crate) password_file: Option<&'a Path>,
    pub(crate) authority: Option<&'a Path>,
    pub(crate) name: Option<&'a str>,
    pub(crate) pinned: Option<&'a Path>,
    /// The client's certificate and its key.
    pub(crate) own: Option<(&'a Path, &'a Path)>,
}

impl Login<'_> {
    pub(crate) fn access(self, url: &str, role: Role) -> Result<Access, Trouble> {
        let Self { password_file, authority, name, pinned, own } = self;
        let (url, flags) = (Url::parse(url, role)?, role.flags);
        let password = match password_file {
            Some(path) => Some(
                read_password(path)
                    .map_err(|why| Trouble::usage(format!("{flags}password-file {why}")))?,
            ),
            None => std::env::var(role.variable).ok().filter(|it| !it.is_empty()),
        };
        if !url.uses_tls && (authority.or(pinned).is_some() || name.is_some() || own.is_some()) {
            return Err(Trouble::usage(format!(
                "the {flags}tls flags need an address with rediss://"
            )));
        }
        // A cluster may announce IP addresses, although its certificate has only the name in the URL.
        let named = Expected::Name { authority, name: name.unwrap_or_else(|| url.host()) };
        let expected = pinned.map_or(named, Expected::Pinned);
        let tls = url.uses_tls.then(|| moim_tls::foreign_client_config(expected, own));
        Ok(Access { url, role, password, tls: tls.transpose().map_err(Trouble::usage)? })
    }
}

/// Connects to the cluster that the command line names.
pub(crate) fn connect(connection: &Connection, job: &Job) -> Result<Cluster, Trouble> {
    let node = Node::choose(connection)?;
    // `Node` explains a wrong address, password or certificate in terms of the command's flags.
    let reply = node.call(Call { path: "/v1/status".to_owned(), ..Call::default() })?;
    // A user who may only read keys cannot see the status, and does not need it.
    if reply.status != 403 {
        node.document::<Status>(&reply)?;
    }
    Ok(Cluster::connect(node.client(), job)?)
}

/// The default directory for saved progress.
pub(crate) fn state_directory() -> Option<PathBuf> {
    let base = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
    Some(base.or_else(|| Some(std::env::home_dir()?.join(".local/state")))?.join("moim"))
}

/// The directory that `--state-dir` names, or the default one.
pub(crate) fn chosen_state_directory(flag: Option<&Path>) -> Result<PathBuf, Trouble> {
    let directory = flag.map(Path::to_owned).or_else(state_directory);
    directory.ok_or_else(|| Trouble::usage("there is no home directory; add --state-dir DIR"))
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Self {
        let ending = match error.kind() {
            ErrorKind::Failed | ErrorKind::Interrupted => Ending::Failed,
            ErrorKind::Usage => Ending::Usage,
            ErrorKind::Unavailable | ErrorKind::Gone => Ending::Unavailable,
        };
        Self::new(ending, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_has_a_unit_and_is_not_zero() {
        assert_eq!(rate("1000").map(NonZeroU64::get), Ok(1_000));
        assert_eq!(rate("1.5MB").map(NonZeroU64::get), Ok(1_500_000));
        assert_eq!(rate("2 KiB").map(NonZeroU64::get), Ok(2_048));
        for wrong in ["0", "0.5", "-1", "fast", ""] {
            assert!(rate(wrong).is_err(), "{wrong}");
        }
    }
}
