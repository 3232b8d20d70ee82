//! Reads keys from one Redis server, or from the masters of a cluster.

use std::collections::btree_map::Entry as MapEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use moim_api::record::{BATCH_BYTES, Bytes, KeyRecord};
use moim_core::ring::Slot;

use super::Access;
use super::connection::{Connection, Reply};
use super::dump::Dump;
use crate::import::entry::Item;
use crate::import::{Import, now_ms};
use crate::text::visible;
use crate::{Error, Interrupt, Result};

/// The most keys of one pipeline. Pipelines of large values are shorter, because the source buffers their replies.
pub(super) const PIPELINE_KEYS_MAX: usize = 1_000;

/// The most times that a key is followed to another master.
const REDIRECTS_MAX: u32 = 8;

/// Receives the keys that were read. A missing key is a record that deletes it.
pub(super) type Emit<'a> = &'a mut dyn FnMut(Item) -> Result<()>;

/// The address of a master, and whether the commands for it need `ASKING`.
type Route = (String, bool);

pub(super) struct Source {
    pub(super) access: Access,
    stop: Interrupt,
    /// The directory for temporary files.
    directory: PathBuf,
    connections: BTreeMap<String, Connection>,
    /// The first slot of each range, with its master. It is empty unless the source is a cluster.
    slots: BTreeMap<i64, String>,
    /// Whether the source has `PEXPIRETIME`. Before Redis 7, deadlines are computed from `PTTL`, and vary a little.
    pub(super) has_exact_deadlines: bool,
    /// Whether a replica without a link to its master is accepted.
    pub(super) allows_stale: bool,
    pipeline_keys: usize,
}

impl Source {
    pub(super) fn connect(access: &Access, import: &Import) -> Result<Self> {
        let mut source = Self {
            access: access.clone(),
            stop: import.job.interrupt.clone(),
            directory: import.state_directory.clone(),
            connections: BTreeMap::new(),
            slots: BTreeMap::new(),
            has_exact_deadlines: true,
            allows_stale: false,
            pipeline_keys: 1,
        };
        source.reject_sentinel(&access.url.address)?;
        source.discover(&access.url.address)?;
        Ok(source)
    }

    /// Closes all connections, and finds the masters again. Any server that is known may tell where they are.
    pub(super) fn reconnect(&mut self) -> Result<()> {
        self.connections.clear();
        let mut result = self.discover(&self.access.url.address.clone());
        for address in self.slots.values().cloned().collect::<BTreeSet<_>>() {
            result = result.or_else(|error| self.discover(&address).or(Err(error)));
        }
        result
    }

    fn discover(&mut self, address: &str) -> Result<()> {
        if self.info(address, "cluster")?.get("cluster_enabled").is_some_and(|it| it == "1") {
            self.read_slots(address)?;
        }
        for master in self.masters() {
            crate::clock::checked_info(self.connection(&master)?, "server")?;
            let reply = self.connection(&master)?.call(&[b"PEXPIRETIME", b""])?;
            // An error about the key, such as a redirection, shows that the command exists.
            if matches!(reply, Reply::Error(error) if error.contains("command")) {
                self.has_exact_deadlines = false;
            }
        }
        Ok(())
    }

    /// Asks a cluster for its masters again. Returns whether they have changed.
    pub(super) fn refresh(&mut self) -> Result<bool> {
        let before = self.masters();
        if self.is_cluster() {
            self.read_slots(&before[0])?;
        }
        Ok(self.masters() != before)
    }

    fn read_slots(&mut self, address: &str) -> Result<()> {
        let connection = self.connection(address)?;
        let (mut slots, mut covered) = (BTreeMap::new(), 0_i64);
        for range in connection.expect(&[b"CLUSTER", b"SLOTS"])?.items() {
            let parsed = || {
                let [first, last, master, ..] = range.items() else { return None };
                let [host, port, ..] = master.items() else { return None };
                let master = announced(&visible(host.bytes()), port.integer()?, address);
                Some((first.integer()?, last.integer()?, master))
            };
            let (first, last, master) =
                parsed().ok_or_else(|| connection.unexpected("CLUSTER SLOTS"))?;
            covered = covered.saturating_add(last.saturating_sub(first)).saturating_add(1);
            slots.insert(first, master);
        }
        if covered < 16_384 {
            return Err(Error::unavailable("some slots of the source cluster have no master"));
        }
        self.slots = slots;
        Ok(())
    }

    pub(super) fn is_cluster(&self) -> bool {
        !self.slots.is_empty()
    }

    pub(super) fn masters(&self) -> Vec<String> {
        if self.slots.is_empty() {
            return vec![self.access.url.address.clone()];
        }
        Vec::from_iter(self.slots.values().cloned().collect::<BTreeSet<_>>())
    }

    pub(super) fn connection(&mut self, address: &str) -> Result<&mut Connection> {
        Ok(match self.connections.entry(address.to_owned()) {
            MapEntry::Occupied(entry) => entry.into_mut(),
            MapEntry::Vacant(entry) => {
                entry.insert(Connection::open(&self.access, address, &self.stop)?)
            }
        })
    }

    pub(super) fn info(
        &mut self,
        address: &str,
        section: &str,
    ) -> Result<BTreeMap<String, String>> {
        self.connection(address)?.info(section)
    }

    /// The databases that have keys, each with the number of its keys. If the source is Moim, its
    /// named namespaces are left out, because the target has none with their numbers as names.
    pub(super) fn databases(&mut self) -> Result<BTreeMap<u32, u64>> {
        let mut databases = BTreeMap::<u32, u64>::new();
        let mut named = Vec::new();
        for master in self.masters() {
            for (name, counts) in self.info(&master, "keyspace")? {
                let namespace = name.strip_prefix("moim_namespace_");
                named.extend(namespace.and_then(moim_commands::database_number::of));
                let keys = counts.split(',').find_map(|it| it.strip_prefix("keys=")?.parse().ok());
                if let Some(number) = name.strip_prefix("db").and_then(|it| it.parse().ok()) {
                    let total = databases.entry(number).or_default();
                    *total = total.saturating_add(keys.unwrap_or(0));
                }
            }
        }
        databases.retain(|number, _| !named.contains(number));
        Ok(databases)
    }

    /// The end of a master's replication stream.
    pub(super) fn offset(&mut self, master: &str) -> Result<Option<u64>> {
        Ok(self
            .info(master, "replication")?
            .get("master_repl_offset")
            .and_then(|it| it.parse().ok()))
    }

    /// The code of each function library, or the error with which the source refuses to list them.
    pub(super) fn libraries(&mut self) -> Result<Result<BTreeSet<Bytes>, String>> {
        let mut codes = BTreeSet::new();
        for master in self.masters() {
            match self.connection(&master)?.libraries()? {
                Ok(found) => codes.extend(found),
                rejected => return Ok(rejected),
            }
        }
        Ok(Ok(codes))
    }

    /// Reads every key of a database. A key that is created or deleted meanwhile may be missed, and a key may be read
    /// twice.
    pub(super) fn scan(&mut self, database: u32, emit: Emit<'_>) -> Result<()> {
        let count = PIPELINE_KEYS_MAX.to_string();
        for master in self.masters() {
            let mut cursor = b"0".to_vec();
            loop {
                let connection = self.connection(&master)?;
                connection.select(database)?;
                let reply = connection.expect(&[b"SCAN", &cursor, b"COUNT", count.as_bytes()])?;
                let [next, keys] = reply.items() else { return Err(connection.unexpected("SCAN")) };
                let keys = keys.items().iter().map(|key| Bytes::copy_from_slice(key.bytes()));
                self.fetch(database, &keys.collect::<Vec<_>>(), emit)?;
                cursor = next.bytes().to_vec();
                if cursor == b"0" {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Reads the current values of keys.
    pub(super) fn fetch(
        &mut self,
        database: u32,
        mut keys: &[Bytes],
        emit: Emit<'_>,
    ) -> Result<()> {
        while !keys.is_empty() {
            let (now, later) = keys.split_at(self.pipeline_keys.min(keys.len()));
            let mut bytes = 1;
            self.fetch_pipeline(database, now, &mut |item| {
                bytes += item.source_bytes();
                emit(item)
            })?;
            let fitting = 2 * BATCH_BYTES * now.len() / bytes;
            self.pipeline_keys = fitting.min(2 * self.pipeline_keys).clamp(1, PIPELINE_KEYS_MAX);
            keys = later;
        }
        Ok(())
    }

    fn fetch_pipeline(&mut self, database: u32, keys: &[Bytes], emit: Emit<'_>) -> Result<()> {
        let mut waiting = BTreeMap::<Route, Vec<Bytes>>::new();
        for key in keys {
            let slot = i64::from(Slot::of_key(key).get());
            let master = self.slots.range(..=slot).next_back().map(|(_, master)| master);
            let master = master.unwrap_or(&self.access.url.address).clone();
            waiting.entry((master, false)).or_default().push(key.clone());
        }
        for _ in 0..REDIRECTS_MAX {
            for (route, keys) in std::mem::take(&mut waiting) {
                for (route, key) in self.fetch_from(&route, database, keys, emit)? {
                    waiting.entry(route).or_default().push(key);
                }
            }
            if waiting.is_empty() {
                return Ok(());
            }
        }
        Err(Error::unavailable("the masters of the source disagree about who owns a slot"))
    }

    /// Reads keys from one master. Returns the keys that it has redirected.
    fn fetch_from(
        &mut self,
        (master, is_asking): &Route,
        database: u32,
        keys: Vec<Bytes>,
        emit: Emit<'_>,
    ) -> Result<Vec<(Route, Bytes)>> {
        let (is_exact, directory) = (self.has_exact_deadlines, self.directory.clone());
        let commands: [&[u8]; 2] = [b"DUMP", if is_exact { b"PEXPIRETIME" } else { b"PTTL" }];
        let connection = self.connection(master)?;
        connection.select(database)?;
        for key in &keys {
            for command in commands {
                if *is_asking {
                    connection.queue(&[b"ASKING"]);
                }
                connection.queue(&[command, key]);
            }
        }
        connection.flush()?;
        let (sent_ms, mut redirected) = (now_ms(), Vec::new());
        for key in keys {
            is_asking.then(|| connection.receive()).transpose()?;
            let dump = Dump::receive(connection, &directory)?;
            is_asking.then(|| connection.receive()).transpose()?;
            match (dump, connection.receive()?) {
                (Dump::Reply(Reply::Error(error)), _) | (_, Reply::Error(error)) => {
                    match redirection(&error, master) {
                        Some(route) => redirected.push((route, key)),
                        None if error.starts_with("NOPERM") && !error.contains("to run the") => {
                            let reason = Item::UNREADABLE;
                            emit(Item::Unsupported { key, reason, detail: error })?;
                        }
                        None => return Err(connection.rejected(b"DUMP or its deadline", &error)),
                    }
                }
                (Dump::Reply(Reply::Null), _) | (_, Reply::Integer(-2)) => {
                    emit(Item::Record(KeyRecord::deletion(key)))?;
                }
                (dump, Reply::Integer(time)) => {
                    let start_ms = if is_exact { 0 } else { sent_ms };
                    let expires_ms = u64::try_from(time).map_or(0, |ms| (start_ms + ms).max(1));
                    emit(
                        dump.into_item(key, expires_ms)
                            .ok_or_else(|| connection.unexpected("DUMP"))?,
                    )?;
                }
                _ => return Err(connection.unexpected("DUMP")),
            }
        }
        Ok(redirected)
    }
}

/// The route that a `MOVED` or `ASK` error names.
fn redirection(error: &str, asked: &str) -> Option<Route> {
    let [code @ ("MOVED" | "ASK"), _slot, address] = error.split(' ').collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let (host, port) = address.rsplit_once(':')?;
    Some((announced(host, port.parse().ok()?, asked), code == "ASK"))
}

/// The address that a cluster announces. Without a host, it is on the same host as the server that was asked.
fn announced(host: &str, port: i64, asked: &str) -> String {
    match host {
        "" | "?" => format!("{}:{port}", asked.rsplit_once(':').map_or(asked, |(host, _)| host)),
        _ if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}
