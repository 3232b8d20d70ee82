//! Starts Redis and a Moim cluster. The harness of `moim-e2e` reserves their ports, and stops them even if this program
//! is killed.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use moim_e2e::process::{run, tail};
use moim_e2e::{Cluster, TIMEOUT, eventually};

use crate::resp::Connection;

/// Moim's nodes are the founders of the cluster. Each Redis takes the place of a spare server.
pub(crate) struct Servers {
    cluster: Cluster,
    nodes: u16,
    /// The highest server number in use.
    last: u16,
}

impl Servers {
    pub(crate) fn new(moim: Option<&Path>, nodes: u16) -> Result<Self> {
        let moim = program(moim.unwrap_or_else(|| Path::new("moim")))?;
        Ok(Self { cluster: Cluster::with_program(&moim, nodes, 1)?, nodes, last: nodes })
    }

    pub(crate) fn start_redis(&mut self, binary: &Path, more: &[String]) -> Result<SocketAddr> {
        self.last += 1;
        let port = self.cluster.addresses(self.last).redis.port().to_string();
        let mut command = self.cluster.command(program(binary)?);
        command.args(["--bind", "127.0.0.1", "--port", &port, "--save", ""]);
        // Redis notices the timeouts of blocking commands `hz` times a second. `SORT ALPHA` depends on the locale.
        command.args(["--hz", "100"]).env("LC_ALL", "C");
        self.cluster.launch_command(self.last, command.args(more)).context(
            "install Redis 7.0 (`scripts/bootstrap --checks` does), or set REDIS_SERVER to its path",
        )?;
        self.await_ready(self.last)
    }

    /// Starts a cluster and returns the plain Redis address of each node.
    pub(crate) fn start_moim(
        &self,
        more: &[String],
        one_slot_database: Option<u8>,
    ) -> Result<Vec<SocketAddr>> {
        self.cluster.configure_all(|server| {
            // The long timeout keeps a busy machine from causing errors.
            server.set("node.request_timeout_ms", 60_000);
            // Nodes never crash in this test, so they need not wait for the disk.
            server.set("node.durability", "interval");
            server.settings.remove("node.experiments");
            server.flags.extend_from_slice(more);
        });
        (1..=self.nodes).try_for_each(|node| self.cluster.launch(node))?;
        let addresses =
            (1..=self.nodes).map(|node| self.await_ready(node)).collect::<Result<_>>()?;
        if let Some(database) = one_slot_database {
            let first = self.cluster.server(1);
            let mut command = self.cluster.command(first.program);
            command.args(["namespace", "set", &database.to_string(), "slots=one"]);
            run(command.arg(format!("--addr={}", first.addresses.http)), TIMEOUT)?
                .successful()
                .context("use `--without one-slot` for a binary that lacks the setting `slots`")?;
        }
        Ok(addresses)
    }

    /// Fails with the end of a server's log if that server has exited.
    pub(crate) fn check_running(&self) -> Result<()> {
        for server in 1..=self.last {
            if let Some(status) = self.cluster.exit_status(server) {
                let name = if server <= self.nodes { "Moim" } else { "Redis" };
                let address = self.cluster.addresses(server).redis;
                let log = tail(&self.cluster.log(server));
                bail!("{name} at {address} exited ({status}). Its log ends with:\n{log}");
            }
        }
        Ok(())
    }

    /// Waits until a server runs commands, and returns its address.
    fn await_ready(&self, server: u16) -> Result<SocketAddr> {
        let address = self.cluster.addresses(server).redis;
        let probe = || {
            // The test deletes all data, so it must not use a server that took the port first.
            let (found, id) = (info_field(address, "process_id")?, self.cluster.pid(server)?);
            ensure!(found == id.to_string(), "another process listens on {address}");
            let mut connection = Connection::open(address)?;
            // DBSIZE needs replicas of every partition, and a conditional write needs an owner.
            connection.require("DBSIZE")?;
            connection.require("SET ready 1 XX")
        };
        // An exit ends the wait at once.
        eventually(&format!("{address} is ready"), || {
            if self.check_running().is_ok() { probe().map(drop) } else { Ok(()) }
        })?;
        self.check_running().map(|()| address)
    }
}

/// Makes a path absolute, because servers run in another directory. A bare name is left to `PATH`.
fn program(binary: &Path) -> Result<PathBuf> {
    let is_bare = binary.components().count() == 1;
    Ok(if is_bare { binary.into() } else { std::path::absolute(binary)? })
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
