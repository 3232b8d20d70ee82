//! A cluster of `moim server` processes. This file creates it and cleans it up.
//!
//! `lifecycle` starts and stops servers, `clients` talks to them, `membership` changes and watches
//! the ring, `replicas` compares the copies of keys, and `faults` breaks links and disks.

mod clients;
mod faults;
mod lifecycle;
mod membership;
mod replicas;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::{env, fs};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;

use crate::cleanup::{Cleanup, quote};
use crate::network::Network;
use crate::ports::{Addresses, Ports, SERVERS_MAX};
use crate::process::tail;
use crate::server::Server;
use crate::{moim_binary, step};

/// Memory for each shard. All servers share one machine.
const MEMORY_BYTES: u64 = 256 << 20;

/// The variable with which the harness turns off the limit on the usage of the host's disk.
const DISK_LIMIT_VARIABLE: &str = "MOIM_NODE_DISK_USED_PERCENT_MAX";

/// Servers on this machine, numbered from 1. Dropping the cluster kills them and removes their data.
///
/// The first servers found the cluster. Every higher number, up to [`SERVERS_MAX`], is a spare
/// server that joins the founders when it is started.
pub struct Cluster {
    founders: u16,
    servers: Mutex<BTreeMap<u16, Server>>,
    /// The last process of each server that has been started. It may have exited.
    processes: Mutex<BTreeMap<u16, Child>>,
    root: PathBuf,
    network: Option<Network>,
    cleanup: Cleanup,
    /// Dropped last, so the ports are released after the processes are gone.
    ports: Ports,
}

impl Cluster {
    /// Starts a cluster with default settings, and waits until all servers are ready.
    pub fn start(founders: u16) -> Result<Self> {
        Self::start_with(founders, |_| {})
    }

    /// Like [`Self::start`], but first applies `configure` to every server, including the spares.
    pub fn start_with(founders: u16, configure: impl Fn(&mut Server)) -> Result<Self> {
        let cluster = Self::new(founders)?;
        cluster.configure_all(configure);
        cluster.start_founders()?;
        Ok(cluster)
    }

    /// Reserves ports and a directory, and starts nothing. Mount disks and configure servers, then
    /// call [`Self::start_founders`].
    pub fn new(founders: u16) -> Result<Self> {
        Self::with_shards(founders, 1)
    }

    /// Like [`Self::new`], with several nodes in each server.
    pub fn with_shards(founders: u16, shards: u16) -> Result<Self> {
        Self::with_program(&moim_binary()?, founders, shards)
    }

    /// Like [`Self::with_shards`], with another binary under test: an absolute path, or a name in `PATH`.
    pub fn with_program(program: &Path, founders: u16, shards: u16) -> Result<Self> {
        let (ports, cleanup) = (Ports::reserve()?, Cleanup::new()?);
        let root = tempfile::Builder::new().prefix("moim-e2e-").tempdir()?.keep();
        cleanup.defer(&format!("rm -rf {}", quote(&root)))?;
        cleanup.defer(&cleanup.kill_command())?;
        fs::create_dir(root.join("bin"))?;
        if program.is_absolute() {
            symlink(program, root.join("bin/moim"))?;
        }
        let peers: Vec<_> = (1..=founders).map(|it| ports.addresses(it, shards).peer).collect();
        let server = |number| {
            let mut server = Server {
                number,
                program: program.to_owned(),
                wrapper: Vec::new(),
                directory: root.join(format!("server-{number}")),
                addresses: ports.addresses(number, shards),
                found: if number <= founders { peers.clone() } else { Vec::new() },
                join: if number <= founders { Vec::new() } else { peers.clone() },
                password: None,
                has_own_disk: false,
                settings: BTreeMap::new(),
                flags: Vec::new(),
                environment: BTreeMap::new(),
            };
            server.set("node.memory_bytes", MEMORY_BYTES * u64::from(shards));
            server.set("node.experiments", true);
            if shards > 1 {
                server.set("node.shards", shards);
            }
            (number, server)
        };
        let servers = Mutex::new((1..=SERVERS_MAX).map(server).collect());
        let processes = Mutex::default();
        Ok(Self { founders, servers, processes, root, network: None, cleanup, ports })
    }

    /// Changes how a server is started from now on.
    pub fn configure(&self, server: u16, change: impl FnOnce(&mut Server)) {
        // The lock is not held during `change`, which may read other servers' addresses.
        let mut changed = self.server(server);
        change(&mut changed);
        self.servers.lock().insert(server, changed);
    }

    /// Changes how every server is started from now on, including the spares.
    pub fn configure_all(&self, change: impl Fn(&mut Server)) {
        let numbers: Vec<u16> = self.servers.lock().keys().copied().collect();
        for number in numbers {
            self.configure(number, &change);
        }
    }

    /// A copy of a server's configuration.
    pub fn server(&self, server: u16) -> Server {
        self.servers.lock().get(&server).expect("the server number is in range").clone()
    }

    /// The numbers of the founders.
    pub fn founders(&self) -> Vec<u16> {
        (1..=self.founders).collect()
    }

    /// The addresses that a server listens on.
    pub fn addresses(&self, server: u16) -> Addresses {
        self.server(server).addresses
    }

    /// A server's `--data` directory.
    pub fn directory(&self, server: u16) -> PathBuf {
        self.server(server).directory
    }

    /// The scenario's temporary directory. Commands and servers run in it.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Writes a file into the scenario's directory, and returns its path.
    pub fn write_file(&self, name: &str, content: impl AsRef<[u8]>) -> Result<PathBuf> {
        let path = self.root.join(name);
        fs::write(&path, content).with_context(|| format!("write {}", path.display()))?;
        Ok(path)
    }

    /// The `--base-port` that gives `moim dev` the same addresses as this cluster's servers.
    pub fn base_port(&self) -> u16 {
        self.ports.base
    }

    /// Adds a line of shell that runs when the scenario ends, even if the test is killed.
    pub fn defer(&self, line: &str) -> Result<()> {
        self.cleanup.defer(line)
    }

    /// A command that runs in the scenario's directory and is killed when the scenario ends.
    ///
    /// It inherits no `MOIM_…` variable, and finds the binary under test as `moim` in its `PATH`.
    /// A server that it starts accepts values however full the host's disk is.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        for (name, _) in env::vars_os() {
            if name.to_string_lossy().starts_with("MOIM_") {
                command.env_remove(name);
            }
        }
        let mut path = self.root.join("bin").into_os_string();
        path.push(":");
        path.push(env::var_os("PATH").unwrap_or_default());
        command.env("PATH", path).env(DISK_LIMIT_VARIABLE, "100").current_dir(&self.root);
        command.env("XDG_STATE_HOME", self.root.join("state-home"));
        self.cleanup.adopt(&mut command);
        command
    }

    /// Everything that a server has logged, in all of its runs.
    pub fn log(&self, server: u16) -> String {
        String::from_utf8_lossy(&fs::read(self.log_path(server)).unwrap_or_default()).into_owned()
    }

    fn log_path(&self, server: u16) -> PathBuf {
        self.root.join(format!("server-{server}.log"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let mut processes = std::mem::take(self.processes.get_mut());
        // A drop cannot tell whether the test failed. The test runner shows this only if it did.
        for (server, process) in &mut processes {
            step!("end of the log of server {server}:\n{}", tail(&self.log(*server)));
            drop(process.kill());
        }
        for process in processes.values_mut() {
            drop(process.wait());
        }
    }
}
