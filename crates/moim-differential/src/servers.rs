//! Starts Redis and a Moim cluster on free loopback ports, and stops them again.
//!
//! Dropping [`Servers`] kills the processes. If this program is interrupted or killed instead, a
//! watchdog shell sees its input close and ends the process group that it shares with the servers.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use crate::resp::Connection;

const NODES: usize = 3;
const START_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LOG_LINES_SHOWN: usize = 20;
const WATCHDOG: &str =
    r#"trap '' TERM; read -r line; kill -TERM 0; sleep 2; rm -rf "$0"; kill -KILL 0"#;

/// The long timeout keeps a busy machine from causing errors. Nodes never crash in this test, so
/// they need not wait for the disk.
const MOIM_SETTINGS: [&str; 4] = [
    "node.request_timeout_ms=60000",
    "node.durability=interval",
    "node.memory_bytes=268435456",
    "node.disk_used_percent_max=100",
];

pub(crate) struct Servers {
    /// Ports that have not been tried yet, in random order.
    ports: Vec<u16>,
    processes: Vec<Process>,
    watchdog: Child,
    directory: TempDir,
}

struct Process {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Servers {
    pub(crate) fn new(ports: &RangeInclusive<u16>) -> Result<Self> {
        let directory = TempDir::with_prefix("moim-differential-")?;
        let watchdog = Command::new("sh")
            .args(["-c", WATCHDOG])
            .arg(directory.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .context("cannot start sh")?;
        let mut ports: Vec<_> = ports.clone().collect();
        fastrand::shuffle(&mut ports);
        Ok(Self { ports, processes: Vec::new(), watchdog, directory })
    }

    pub(crate) fn start_redis(&mut self, binary: &Path, more: &[String]) -> Result<SocketAddr> {
        let address = self.free_address()?;
        let mut command = Command::new(program(binary)?);
        command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string(), "--save", ""]);
        // Redis notices the timeouts of blocking commands `hz` times a second. `SORT ALPHA` depends on the locale.
        command.args(["--hz", "100"]).env("LC_ALL", "C");
        let id = self.spawn(format!("redis-{}", address.port()), command.args(more)).context(
            "install Redis 7.0 (`scripts/bootstrap --checks` does), or set REDIS_SERVER to its path",
        )?;
        self.wait_until_ready(address, id)?;
        Ok(address)
    }

    /// Starts a cluster and returns the plain Redis address of each node.
    pub(crate) fn start_moim(
        &mut self,
        binary: &Path,
        more: &[String],
        one_slot_database: Option<u8>,
    ) -> Result<Vec<SocketAddr>> {
        let mut addresses = || (0..NODES).map(|_| self.free_address()).collect::<Result<Vec<_>>>();
        let (redis, cluster, http, peer) = (addresses()?, addresses()?, addresses()?, addresses()?);
        let founders: Vec<_> = peer.iter().map(SocketAddr::to_string).collect();
        let mut ids = Vec::new();
        for node in 0..NODES {
            let mut command = moim(binary)?;
            command.args(["server", "--data", "data", "--shards", "1"]);
            command.args(["--found", &founders.join(",")]);
            for (name, all) in
                [("redis", &redis), ("cluster", &cluster), ("http", &http), ("peer", &peer)]
            {
                command.arg(format!("--listen-{name}={}", all[node]));
            }
            command.args(MOIM_SETTINGS.map(|setting| format!("--set={setting}"))).args(more);
            ids.push(self.spawn(format!("moim-{}", redis[node].port()), &mut command)?);
        }
        for (address, id) in redis.iter().zip(ids) {
            self.wait_until_ready(*address, id)?;
        }
        if let Some(database) = one_slot_database {
            let output = moim(binary)?
                .args(["namespace", "set", &database.to_string(), "slots=one"])
                .arg(format!("--addr={}", http[0]))
                .output()?;
            ensure!(
                output.status.success(),
                "`moim namespace set {database} slots=one` failed: {}\n\
                 Use `--without one-slot` for a binary that lacks this setting.",
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        Ok(redis)
    }

    /// Fails with the end of a server's log if that server has exited.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        for Process { name, child, log } in &mut self.processes {
            if let Some(status) = child.try_wait()? {
                let log = fs::read(log)?;
                let log = String::from_utf8_lossy(&log);
                let lines: Vec<_> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
                bail!("{name} exited ({status}). Its log ends with:\n{tail}");
            }
        }
        Ok(())
    }

    fn free_address(&mut self) -> Result<SocketAddr> {
        std::iter::from_fn(|| self.ports.pop())
            .map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
            .find(|address| TcpListener::bind(address).is_ok())
            .context("too few ports are free; give a wider range with --ports")
    }

    /// Starts a server in a directory of its own and returns its process id.
    fn spawn(&mut self, name: String, command: &mut Command) -> Result<u32> {
        let directory = self.directory.path().join(&name);
        fs::create_dir(&directory)?;
        let log = directory.join("log");
        let output = File::create(&log)?;
        let child = command
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(self.watchdog.id().try_into()?)
            .spawn()
            .with_context(|| format!("cannot start {}", command.get_program().display()))?;
        let id = child.id();
        self.processes.push(Process { name, child, log });
        Ok(id)
    }

    fn wait_until_ready(&mut self, address: SocketAddr, id: u32) -> Result<()> {
        let probe = || {
            // The test deletes all data, so it must not use a server that took the port first.
            let found = info_field(address, "process_id")?;
            ensure!(found == id.to_string(), "another process listens on {address}");
            let mut connection = Connection::open(address)?;
            // DBSIZE needs replicas of every partition, and a conditional write needs an owner.
            connection.require("DBSIZE")?;
            connection.require("SET ready 1 XX")
        };
        let started = Instant::now();
        while let Err(error) = probe() {
            self.check_running()?;
            if started.elapsed() > START_TIMEOUT {
                return Err(error.context(format!("{address} was not ready in {START_TIMEOUT:?}")));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        let servers = self.processes.iter_mut().map(|process| &mut process.child);
        for child in servers.chain([&mut self.watchdog]) {
            if let Err(error) = child.kill().and_then(|()| child.wait()) {
                eprintln!("cannot stop process {}: {error}", child.id());
            }
        }
    }
}

/// Prepares to run Moim without the settings in the user's environment.
fn moim(binary: &Path) -> Result<Command> {
    let mut command = Command::new(program(binary)?);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"MOIM_") {
            command.env_remove(name);
        }
    }
    Ok(command)
}

/// Makes a path absolute, because servers run in other directories. A bare name is left to `PATH`.
fn program(binary: &Path) -> Result<OsString> {
    let is_bare = binary.components().count() == 1;
    Ok(if is_bare { binary.into() } else { std::path::absolute(binary)?.into() })
}

fn info(address: SocketAddr, section: &str) -> Result<String> {
    let reply = Connection::open(address)?.require(&format!("INFO {section}"))?;
    Ok(String::from_utf8_lossy(reply.as_blob().unwrap_or_default()).into_owned())
}

/// Returns a field of `INFO server`.
pub(crate) fn info_field(address: SocketAddr, field: &str) -> Result<String> {
    let info = info(address, "server")?;
    let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.map(str::to_owned).with_context(|| format!("INFO of {address} has no {field}"))
}

/// Rejects a server that holds data, because the test would delete it.
pub(crate) fn require_empty(address: SocketAddr) -> Result<SocketAddr> {
    let info = info(address, "keyspace")?;
    let used = info.lines().find(|line| line.contains(":keys=") && !line.contains(":keys=0,"));
    if let Some(line) = used {
        bail!("{address} holds data ({line}) that the test would delete; empty it with FLUSHALL");
    }
    Ok(address)
}
