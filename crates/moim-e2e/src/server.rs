//! The configuration of one server: its program, directory, addresses, flags and environment.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::ports::Addresses;

/// How a server is started. A change takes effect at the server's next start.
#[derive(Clone, Debug)]
pub struct Server {
    /// The server's number in its cluster, from 1.
    pub number: u16,
    /// The `moim` binary.
    pub program: PathBuf,
    /// A command that the server runs under, such as `prlimit --nofile=256`. It must `exec` it.
    pub wrapper: Vec<String>,
    /// `--data`.
    pub directory: PathBuf,
    /// Whether the directory is a file system that the scenario has mounted. Only then does the
    /// default of `node.disk_used_percent_max` apply.
    pub has_own_disk: bool,
    /// The `--listen-…` flags.
    pub addresses: Addresses,
    /// `--found`. For founders, the default is the peer addresses of all founders.
    pub found: Vec<SocketAddr>,
    /// `--join`. For other servers, the default is the peer addresses of all founders.
    pub join: Vec<SocketAddr>,
    /// The password. It is passed in a `--password-file`, and the cluster's clients use it.
    pub password: Option<String>,
    /// The `--set` flags. By default they limit `node.memory_bytes` to 256 MiB and enable
    /// `node.experiments`, which [`crate::Cluster::cut`] needs.
    pub settings: BTreeMap<String, String>,
    /// Other flags.
    pub flags: Vec<String>,
    /// Environment variables. A server inherits no `MOIM_…` variable from the test.
    pub environment: BTreeMap<String, String>,
}

impl Server {
    /// Sets a setting, such as `node.memtable_bytes`.
    pub fn set(&mut self, key: &str, value: impl std::fmt::Display) {
        self.settings.insert(key.to_owned(), value.to_string());
    }

    /// Adds a flag with its value.
    pub fn flag(&mut self, name: &str, value: impl std::fmt::Display) {
        self.flags.extend([name.to_owned(), value.to_string()]);
    }

    /// Sets an environment variable.
    pub fn env(&mut self, name: &str, value: impl std::fmt::Display) {
        self.environment.insert(name.to_owned(), value.to_string());
    }

    /// Turns the Memcached port on.
    pub fn serve_memcached(&mut self) {
        self.flag("--listen-memcached", self.addresses.memcached());
    }

    /// Raises the timeouts, so that a stall of the machine fails no request.
    ///
    /// Peers still notice a killed or cut-off server at once, because its connections close. They
    /// take 5 s to notice a paused one.
    pub fn long_timeouts(&mut self) {
        self.set("node.request_timeout_ms", 60_000);
        self.set("node.stand_in_after_ms", 30_000);
        self.set("node.silence_ms", 30_000);
    }

    /// Gives database 0 the preset `sessions`. Fallbacks then stand in for its owners, and both sides of a split serve it.
    pub fn store_sessions(&mut self) {
        self.flag("--namespace", "0:preset=sessions");
    }

    /// Places odd servers in one data centre and even ones in another, `round_trip_ms` apart.
    /// Each data centre has three zones and three replicas, and requests use `LOCAL_QUORUM`.
    /// That level makes all databases sloppy.
    pub fn in_two_data_centres(&mut self, round_trip_ms: u32) {
        self.set("node.dc", format!("dc-{}", (self.number - 1) % 2 + 1));
        self.set("node.zone", format!("zone-{}", (self.number - 1) / 2 % 3 + 1));
        self.set("node.far_delay_ms", round_trip_ms / 2);
        self.set("cluster.n", "dc-1:3,dc-2:3");
        self.set("cluster.r", "LOCAL_QUORUM");
        self.set("cluster.w", "LOCAL_QUORUM");
    }

    /// The whole command line, except for the password file.
    pub(crate) fn command_line(&self) -> Vec<OsString> {
        let mut words: Vec<OsString> = self.wrapper.iter().map(OsString::from).collect();
        words.extend([self.program.clone().into(), "server".into()]);
        words.extend(["--data".into(), self.directory.clone().into()]);
        let mut add = |flag: &str, value: String| words.extend([flag.into(), value.into()]);
        for (name, address) in self.addresses.named() {
            add(&format!("--listen-{name}"), address.to_string());
        }
        for (flag, peers) in [("--found", &self.found), ("--join", &self.join)] {
            if !peers.is_empty() {
                add(flag, peers.iter().map(ToString::to_string).collect::<Vec<_>>().join(","));
            }
        }
        for (key, value) in &self.settings {
            add("--set", format!("{key}={value}"));
        }
        words.extend(self.flags.iter().map(OsString::from));
        words
    }

    /// The directory, addresses and settings as environment variables, followed by `environment`.
    pub(crate) fn as_variables(&self) -> Vec<(String, String)> {
        let listeners = self.addresses.named().into_iter();
        let mut settings: Vec<_> =
            listeners.map(|(name, at)| (format!("node.listen_{name}"), at.to_string())).collect();
        settings.push(("node.data_dir".to_owned(), self.directory.display().to_string()));
        settings.extend(self.settings.clone());
        let variables = settings.into_iter().map(|(key, value)| (variable(&key), value));
        variables.chain(self.environment.clone()).collect()
    }
}

/// The environment variable for a setting.
pub(crate) fn variable(setting: &str) -> String {
    format!("MOIM_{}", setting.replace('.', "_").to_uppercase())
}
