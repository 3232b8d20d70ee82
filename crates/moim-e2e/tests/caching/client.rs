//! A RESP3 client with the simplest possible cache. It stays stale if an invalidation is lost or overtakes its reply.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Connection, Reply, wait_until};

/// Stands for the invalidation of all keys.
pub(super) const ALL: &str = "*";

pub(super) struct Client {
    connection: Connection,
    pub(super) cache: BTreeMap<String, Reply>,
    pub(super) invalidated: BTreeSet<String>,
}

impl Client {
    /// Connects and runs `setup`.
    pub(super) fn open(address: SocketAddr, setup: &str) -> Result<Self> {
        let connection = Connection::open(address)?;
        let mut client = Self { connection, cache: BTreeMap::new(), invalidated: BTreeSet::new() };
        client.run(&format!("HELLO 3; {setup}"))?;
        Ok(client)
    }

    pub(super) fn send(&mut self, line: &str) -> Result<()> {
        Ok(self.connection.send(&command(&line.split_whitespace().collect::<Vec<_>>()))?)
    }

    /// Reads one reply or push, and returns it unless it is an invalidation.
    pub(super) fn receive(&mut self) -> Result<Option<Reply>> {
        let reply = self.connection.receive()?;
        let Reply::Array(items) = &reply else { return Ok(Some(reply)) };
        match &items[..] {
            [kind, Reply::Array(keys)] if *kind == "invalidate".into() => {
                for key in keys.iter().filter_map(Reply::text) {
                    self.cache.remove(&key);
                    self.invalidated.insert(key);
                }
            }
            [kind, Reply::Nil] if *kind == "invalidate".into() => {
                self.cache.clear();
                self.invalidated.insert(ALL.to_owned());
            }
            _ => return Ok(Some(reply)),
        }
        Ok(None)
    }

    pub(super) fn reply(&mut self) -> Result<Reply> {
        loop {
            if let Some(reply) = self.receive()? {
                return Ok(reply);
            }
        }
    }

    /// Runs commands that are separated by semicolons, and returns the last reply. Fails on an error reply.
    pub(super) fn run(&mut self, lines: &str) -> Result<Reply> {
        let mut reply = Reply::Nil;
        for line in lines.split(';') {
            self.send(line)?;
            reply = self.reply()?;
            ensure!(reply.error().is_none(), "{line}: {reply}");
        }
        Ok(reply)
    }

    /// Reads the keys that are not cached in one pipeline, with `read` before each key. Errors are not cached.
    pub(super) fn fill(&mut self, read: &str, keys: &[String]) -> Result<()> {
        self.run("PING")?;
        let missing: Vec<_> = keys.iter().filter(|key| !self.cache.contains_key(*key)).collect();
        missing.iter().try_for_each(|key| self.send(&format!("{read} {key}")))?;
        for key in missing {
            let reply = self.reply()?;
            if reply.error().is_none() {
                self.cache.insert(key.clone(), reply);
            }
        }
        Ok(())
    }

    /// Waits for the invalidations of these keys, and fails if others have arrived.
    pub(super) fn expect_invalidations(&mut self, keys: &str) -> Result<()> {
        let keys: BTreeSet<String> = keys.split(' ').map(str::to_owned).collect();
        wait_until(&format!("{keys:?} are invalidated"), || {
            self.run("PING")?;
            ensure!(
                self.invalidated.is_subset(&keys),
                "{:?} instead of {keys:?}",
                self.invalidated
            );
            Ok(self.invalidated == keys)
        })?;
        self.invalidated.clear();
        Ok(())
    }
}
