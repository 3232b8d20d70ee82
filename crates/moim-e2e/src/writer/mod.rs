//! Clients that write in the background and remember every acknowledged write.
//!
//! Each key has one client, which writes numbered versions. After an error the client retries the
//! same version until it is acknowledged. A later quorum read must therefore return the last
//! acknowledged version, or the next one if the writer stopped while that was still unanswered.

mod client;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use parking_lot::Mutex;

use self::client::Client;
use crate::redis::{self, Connection, Reply};
use crate::wait::{eventually, wait_until};
use crate::{Cluster, Server, step};

/// Keys in one pipeline, unless the workload sets another number.
const BATCH_KEYS: usize = 16;

/// What a [`Writer`] writes.
#[derive(Clone, Debug)]
pub struct Workload {
    /// Keys are named `PREFIX:0`, `PREFIX:1` and so on.
    pub prefix: &'static str,
    /// The number of keys. They are overwritten in turn until the writer stops.
    pub keys: u32,
    /// The size of a value. Values are random, so they do not compress.
    pub value_bytes: usize,
    /// The namespace, as `SELECT` takes it.
    pub namespace: &'static str,
    /// The consistency level of writes; `None` for the namespace's default.
    pub level: Option<&'static str>,
    /// The number of clients. Each has its own thread and connection.
    pub clients: usize,
    /// The number of writes in one pipeline.
    pub pipeline: usize,
    /// How long a client sleeps after each pipeline.
    pub pause: Duration,
    /// Whether a client reads each acknowledged write back at once through the next server.
    pub read_back: bool,
}

impl Default for Workload {
    /// A light load of at most a few hundred writes a second.
    fn default() -> Self {
        Self {
            prefix: "key",
            keys: 500,
            value_bytes: 2_048,
            namespace: "0",
            level: None,
            clients: 3,
            pipeline: BATCH_KEYS,
            pause: Duration::from_millis(100),
            read_back: false,
        }
    }
}

impl Workload {
    /// The name of a key.
    pub fn key(&self, index: u32) -> String {
        format!("{}:{index}", self.prefix)
    }

    fn value(&self, index: u32, version: u32) -> Vec<u8> {
        let mut value = format!("{} version {version};", self.key(index)).into_bytes();
        let header_bytes = value.len();
        value.resize(self.value_bytes.max(header_bytes), 0);
        let seed = (u64::from(index) << 32) | u64::from(version);
        fastrand::Rng::with_seed(seed).fill(&mut value[header_bytes..]);
        value
    }

    /// Connects to a server, authenticates and selects the namespace.
    fn connect(&self, server: &Server) -> Result<Connection> {
        let mut connection = Connection::open(server.addresses.redis)?;
        if let Some(password) = &server.password {
            connection.expect(&["AUTH", password])?;
        }
        if self.namespace != "0" {
            connection.expect(&["SELECT", self.namespace])?;
        }
        Ok(connection)
    }

    /// Reads keys in one pipeline.
    fn read(&self, connection: &mut Connection, batch: &[u32]) -> Result<Vec<Reply>> {
        let commands = batch.iter().map(|index| redis::command(&["GET", &self.key(*index)]));
        connection.send(&commands.collect::<Vec<_>>().concat())?;
        batch.iter().map(|_| Ok(connection.receive()?)).collect()
    }
}

/// An error reply or a connection error that a client saw.
#[derive(Clone, Debug)]
pub struct RequestError {
    /// When the client saw it.
    pub at: Instant,
    /// The server that the client was using.
    pub server: u16,
    /// The error reply, which starts with its code, or `connection: …`.
    pub message: String,
    /// False if the connection was refused or closed before the client sent its writes.
    pub was_sent: bool,
}

/// The state that the clients share.
struct State {
    workload: Workload,
    servers: Vec<Server>,
    /// For each key, the last acknowledged version. 0 means none.
    acknowledged: Vec<AtomicU32>,
    /// For each key, the last version that was sent.
    sent: Vec<AtomicU32>,
    writes: AtomicU64,
    errors: Mutex<Vec<RequestError>>,
    /// Raised to send the clients back to their first servers.
    rebalances: AtomicU64,
    is_stopping: AtomicBool,
}

/// Clients that are writing. After a connection error, a client moves on to the next server.
pub struct Writer {
    state: Arc<State>,
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Writer {
    /// Starts clients that are spread over `servers`.
    pub fn start(cluster: &Cluster, servers: &[u16], workload: Workload) -> Self {
        let versions = || (0..workload.keys).map(|_| AtomicU32::new(0)).collect();
        let state = Arc::new(State {
            servers: servers.iter().map(|server| cluster.server(*server)).collect(),
            acknowledged: versions(),
            sent: versions(),
            writes: AtomicU64::new(0),
            errors: Mutex::default(),
            rebalances: AtomicU64::new(0),
            is_stopping: AtomicBool::new(false),
            workload,
        });
        let spawn = |number| {
            let state = Arc::clone(&state);
            thread::spawn(move || Client::new(&state, number).run())
        };
        let threads = (0..state.workload.clients).map(spawn).collect();
        Self { state, threads }
    }

    /// Writes every key at least once, without pauses, and then stops.
    pub fn fill(cluster: &Cluster, servers: &[u16], mut workload: Workload) -> Result<Written> {
        workload.pause = Duration::ZERO;
        Self::start(cluster, servers, workload).finish()
    }

    /// The number of acknowledged writes so far.
    pub fn writes(&self) -> u64 {
        self.state.writes.load(SeqCst)
    }

    /// The errors so far.
    pub fn errors(&self) -> Vec<RequestError> {
        self.state.errors.lock().clone()
    }

    /// Waits until `count` more writes have been acknowledged.
    pub fn await_writes(&self, count: u64) -> Result<()> {
        let goal = self.writes() + count;
        self.await_progress(|| self.writes() >= goal)
    }

    /// Sends each client back to the server that it started with, such as after a restart.
    pub fn rebalance(&self) {
        self.state.rebalances.fetch_add(1, SeqCst);
    }

    /// Waits until every key has been written at least once, and then stops.
    pub fn finish(self) -> Result<Written> {
        let is_written = |version: &AtomicU32| version.load(SeqCst) > 0;
        self.await_progress(|| self.state.acknowledged.iter().all(is_written))?;
        self.stop()
    }

    /// Stops the clients, even if the cluster rejects their writes. Fails if a read-back was stale.
    pub fn stop(mut self) -> Result<Written> {
        self.state.is_stopping.store(true, SeqCst);
        for thread in self.threads.drain(..) {
            thread.join().map_err(|_panic| anyhow!("a client panicked"))??;
        }
        step!(
            "{} writes were acknowledged, {} requests failed",
            self.writes(),
            self.errors().len()
        );
        Ok(Written(Arc::clone(&self.state)))
    }

    /// Waits until `is_done`. The timeout restarts with every acknowledged write.
    fn await_progress(&self, is_done: impl Fn() -> bool) -> Result<()> {
        // A client exits early only after a stale read, which `stop` reports.
        let is_over = || is_done() || self.threads.iter().any(JoinHandle::is_finished);
        while !is_over() {
            let before = self.writes();
            let waited = wait_until("a write succeeds", || Ok(is_over() || self.writes() > before));
            waited.map_err(|error| anyhow!("{error}; last error: {:?}", self.errors().last()))?;
        }
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The threads are not joined, because they may be waiting for a paused server.
        self.state.is_stopping.store(true, SeqCst);
    }
}

/// What a stopped [`Writer`] has written.
pub struct Written(Arc<State>);

impl Written {
    /// The number of acknowledged writes.
    pub fn writes(&self) -> u64 {
        self.0.writes.load(SeqCst)
    }

    /// The errors that the clients saw.
    pub fn errors(&self) -> Vec<RequestError> {
        self.0.errors.lock().clone()
    }

    /// Fails if any request failed.
    pub fn ensure_no_errors(&self) -> Result<()> {
        let errors = self.errors();
        ensure!(errors.is_empty(), "{} requests failed, first: {:?}", errors.len(), errors[0]);
        Ok(())
    }

    /// The keys that have an acknowledged write.
    pub fn keys(&self) -> Vec<String> {
        self.indexes().into_iter().map(|index| self.0.workload.key(index)).collect()
    }

    /// Reads every key through each of `servers` at the default level. Fails if an acknowledged
    /// write is missing. An error reply is retried, but a wrong value is not.
    pub fn verify(&self, cluster: &Cluster, servers: &[u16]) -> Result<()> {
        self.verify_with(cluster, servers, None)
    }

    /// Like [`Self::verify`], at a consistency level such as `ONE`.
    pub fn verify_at(&self, cluster: &Cluster, servers: &[u16], level: &str) -> Result<()> {
        self.verify_with(cluster, servers, Some(level))
    }

    /// The keys whose acknowledged write one server does not return at a consistency level.
    pub fn lost_keys(
        &self,
        cluster: &Cluster,
        server: u16,
        level: &str,
    ) -> Result<BTreeSet<String>> {
        let wrong = self.wrong_replies(&cluster.server(server), Some(level))?;
        Ok(wrong.into_iter().map(|(index, _)| self.0.workload.key(index)).collect())
    }

    fn verify_with(&self, cluster: &Cluster, servers: &[u16], level: Option<&str>) -> Result<()> {
        ensure!(self.writes() > 0, "no write was acknowledged, so there is nothing to verify");
        for server in servers {
            let wrong = self.wrong_replies(&cluster.server(*server), level)?;
            if let Some((index, reply)) = wrong.first() {
                bail!(
                    "server {server} returns wrong values for {} keys: {} should have version {}, \
                     but is {}",
                    wrong.len(),
                    self.0.workload.key(*index),
                    self.0.acknowledged[*index as usize].load(SeqCst),
                    describe(reply)
                );
            }
        }
        step!("servers {servers:?} return every acknowledged write");
        Ok(())
    }

    fn wrong_replies(&self, server: &Server, level: Option<&str>) -> Result<Vec<(u32, Reply)>> {
        let State { workload, acknowledged, sent, .. } = &*self.0;
        let (mut wrong, mut kept) = (Vec::new(), None);
        for batch in self.indexes().chunks(BATCH_KEYS) {
            let replies = eventually(&format!("server {} serves reads", server.number), || {
                let mut connection = kept.take().map_or_else(|| workload.connect(server), Ok)?;
                if let Some(level) = level {
                    connection.expect(&["MOIM.LEVEL", "READ", level])?;
                }
                let replies = workload.read(&mut connection, batch)?;
                kept = Some(connection);
                match replies.iter().find_map(Reply::error) {
                    Some(error) => bail!("{error}"),
                    None => Ok(replies),
                }
            })?;
            for (&index, reply) in batch.iter().zip(replies) {
                let at = index as usize;
                let mut versions = acknowledged[at].load(SeqCst)..=sent[at].load(SeqCst);
                if !versions.any(|version| reply.bytes() == Some(&workload.value(index, version))) {
                    wrong.push((index, reply));
                }
            }
        }
        Ok(wrong)
    }

    fn indexes(&self) -> Vec<u32> {
        let versions = (0..).zip(&self.0.acknowledged);
        versions.filter(|(_, version)| version.load(SeqCst) > 0).map(|(index, _)| index).collect()
    }
}

/// Describes a reply, showing only the header of a value.
fn describe(reply: &Reply) -> String {
    let Some(bytes) = reply.bytes() else { return reply.to_string() };
    let header: Vec<u8> = bytes.iter().copied().take_while(|byte| *byte != b';').take(60).collect();
    format!("'{}' ({} bytes)", header.escape_ascii(), bytes.len())
}
