//! A real Redis server as the other end of a migration.

use std::env;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::{Cluster, Connection, eventually, needs};

/// A Redis server. It has the ports of a spare server of the cluster, and is killed when it is dropped.
pub(crate) struct Redis {
    pub(crate) address: SocketAddr,
    process: Background,
}

impl Redis {
    /// Starts the program that `REDIS_SERVER` names, or `redis-server`. Its snapshot is `redis-NUMBER.rdb`.
    pub(crate) fn start(cluster: &Cluster, number: u16, flags: &str) -> Result<Self> {
        let usual = format!("--dbfilename redis-{number}.rdb --repl-diskless-sync-delay 0");
        let words = usual.split(' ').chain(flags.split_whitespace()).chain(["--save", ""]);
        Self::start_with(cluster, number, &words.collect::<Vec<_>>())
    }

    pub(crate) fn start_sentinel(cluster: &Cluster, number: u16) -> Result<Self> {
        cluster.write_file("sentinel.conf", "")?;
        Self::start_with(cluster, number, &["sentinel.conf", "--sentinel"])
    }

    fn start_with(cluster: &Cluster, number: u16, words: &[&str]) -> Result<Self> {
        let program = env::var("REDIS_SERVER").unwrap_or_else(|_| "redis-server".to_owned());
        needs::program(&program)?;
        let address = cluster.addresses(number).redis;
        let mut command = cluster.command(program);
        command.args(words).args(["--port", &address.port().to_string(), "--bind", "127.0.0.1"]);
        let process = Background::start(&mut command)?;
        eventually("Redis serves", || {
            let reply = Connection::open(address)?.call(&["PING"])?;
            ensure!(reply.error().is_none(), "{reply}");
            Ok(())
        })
        .map_err(|error| error.context(process.stdout().unwrap_or_default()))?;
        Ok(Self { address, process })
    }

    pub(crate) fn connect(&self) -> Result<Connection> {
        Ok(Connection::open(self.address)?)
    }

    /// Runs a command whose words are separated by spaces.
    pub(crate) fn run(&self, command: &str) -> Result<()> {
        self.connect()?.expect(&command.split(' ').collect::<Vec<_>>()).map(drop)
    }

    /// Shuts the server down, and returns its log.
    pub(crate) fn shut_down(self) -> Result<String> {
        // The server closes the connection instead of replying.
        drop(self.connect()?.call(&["SHUTDOWN", "NOSAVE"]));
        Ok(self.process.wait(moim_e2e::TIMEOUT)?.stdout)
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://{}", self.address)
    }
}
