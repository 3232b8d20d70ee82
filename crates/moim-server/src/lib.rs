//! A server from start to stop. It takes a configuration, runs each of its nodes on a thread, and
//! shuts them down in order.
//!
//! At startup it converts data of earlier versions, and then opens the ports, the data directory,
//! the identity, the storage engine, the node, the peer links and the client listeners.
//!
//! At shutdown it first announces the stop and keeps serving (`notice`). Then it stops accepting
//! clients, disconnects the existing ones, rejects new requests and finishes those in progress.
//! Finally it flushes the links, stops the committer and closes the engine.

mod added_shards;
mod chores;
mod clients;
mod clones;
mod compaction_waits;
mod copies;
mod data_loss_log;
mod descriptors;
mod directory;
mod disk_watch;
mod divergence_log;
mod engine;
mod error;
mod event_loop;
mod file_size;
mod growth;
mod home;
mod listeners;
mod log;
mod log_queue;
mod node;
mod notice;
mod ownership;
mod probe;
mod process_size;
mod reload;
mod removal;
mod reserve;
mod retired_level;
mod ring_change_log;
mod run_marker;
mod salvage;
mod scrub;
mod session;
mod settings;
mod shard_count;
mod space;
mod stopping;
mod transfer_log;
mod upgrade;
mod usage;
mod wrong_cluster;

use std::future::Future;
use std::sync::Arc;
use std::thread::JoinHandle;

pub use moim_protocol::membership::PROTOCOL as PEER_PROTOCOL;
use moim_runtime::config::{Allowance, Config, Overrides};
use moim_runtime::net::Certificates;
use moim_runtime::shards::Shards;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tracing::{error, info, warn};

pub use self::clones::Start;
pub use self::directory::DISK_FORMAT;
pub use self::disk_watch::limit_shutdown;
pub use self::error::ServerError;
use self::home::Home;
pub use self::listeners::{Addresses, Listeners};
pub use self::log::{flush_log, start_log};
use self::node::ShardServer;
pub use self::notice::StopNotice;
pub use self::stopping::Stop;
use self::stopping::{StopGuard, Stopping};

/// The most memory that a process was seen to use beyond a small budget.
const BESIDE_BUDGET_BYTES: u64 = 105 << 20;

/// Budgets of at least this size use pages of 2 MiB, which save a read 5 to 15 % of its time.
/// Partly used pages waste 30 to 45 MB at any budget, which would break a smaller one.
const LARGE_PAGES_FROM_BYTES: u64 = 512 << 20;

/// A server whose ports and data are open, and which does not serve yet.
pub struct Server {
    nodes: Vec<ShardServer>,
    certificates: Option<Arc<Certificates>>,
    notice: StopNotice,
    // The lock of the shards' parent directory. It must be dropped last.
    _home: Option<moim_storage::files::lock::Lock>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("addresses", &self.addresses()).finish_non_exhaustive()
    }
}

/// Prepares this process for a server, and opens the server's ports and data. Logs to stderr.
pub fn start(mut config: Config) -> Result<Server, ServerError> {
    // The data stays private even in a directory that others can enter.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    start_log();
    if !config.node.log_level.is_empty() {
        log::set_level(&config.node.log_level);
    }
    file_size::handle_limit();
    for warning in config.warnings() {
        warn!("{warning}");
    }
    shard_count::settle(&mut config)
        .map_err(|error| ownership::explain(error, &config.node.data_dir))?;
    descriptors::provide(&mut config.node);
    compare_memory(config.node.memory_bytes);
    if config.node.memory_bytes < LARGE_PAGES_FROM_BYTES {
        do_without_large_pages();
    }
    process_size::limit(&config.node);
    let directory = config.node.data_dir.clone();
    ownership::warn_of_root(&directory);
    Server::open(config).map_err(|error| ownership::explain(error, &directory))
}

/// Serves on this thread until SIGTERM or SIGINT. SIGHUP reloads the TLS files and a few settings.
/// `overrides` are the flags from which the configuration was loaded.
pub fn run(server: Server, overrides: Overrides) -> Result<(), ServerError> {
    let certificates = server.certificates.clone();
    let notice = server.stop_notice();
    server.serve(async {
        tokio::spawn(reload::on_hangup(certificates, overrides));
        let signals = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
        let (Ok(mut terminate), Ok(mut interrupt)) = signals else {
            warn!("failed to install signal handlers: this server will stop without waiting for requests in progress");
            return std::future::pending().await;
        };
        disk_watch::limit_shutdown_after_signal();
        tokio::select! {
            _ = terminate.recv() => info!("SIGTERM: stopping"),
            _ = interrupt.recv() => info!("SIGINT: stopping"),
        }
        tokio::spawn(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            info!("second signal: closing the ports now");
            notice.end();
        });
        Stop::Gently
    })
}

/// Logs the process's memory limit and its budget, and warns if the budget does not fit.
fn compare_memory(budget_bytes: u64) {
    let Some(Allowance { bytes, source }) = Allowance::of_this_process() else { return };
    let (budget_mib, allowed_mib, source) = (budget_bytes >> 20, bytes >> 20, source.display());
    info!(budget_mib, allowed_mib, %source, "memory");
    if budget_bytes > bytes / 5 * 4 || budget_bytes + BESIDE_BUDGET_BYTES > bytes {
        warn!(
            "the memory budget is {budget_mib} MiB and the process needs more than its budget, but the system kills \
             it above {allowed_mib} MiB ({source}). Allow it twice node.memory_bytes, or lower that setting"
        );
    }
}

/// Disables transparent huge pages for the whole process. Existing pages are not affected.
fn do_without_large_pages() {
    if let Err(error) = moim_runtime::platform::disable_huge_pages() {
        warn!(%error, "failed to disable transparent huge pages: this process may exceed its memory budget by a few \
         dozen MB");
    }
}

/// A server that runs on its own thread. Dropping it stops the server gracefully.
#[derive(Debug)]
pub struct Running {
    addresses: Addresses,
    stop: Option<oneshot::Sender<Stop>>,
    thread: Option<JoinHandle<Result<(), ServerError>>>,
}

impl Running {
    /// Where it listens.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Stops it and waits for its end.
    pub fn stop(mut self, how: Stop) -> Result<(), ServerError> {
        self.end(how)
    }

    fn end(&mut self, how: Stop) -> Result<(), ServerError> {
        let Some(thread) = self.thread.take() else { return Ok(()) };
        if let Some(stop) = self.stop.take() {
            // Sending fails if the server has ended already. `join` then returns its result.
            stop.send(how).ok();
        }
        thread
            .join()
            .unwrap_or_else(|_panic| Err(ServerError::Crashed("its thread panicked".to_owned())))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Err(error) = self.end(Stop::Gently) {
            warn!("a server stopped with an error: {error}");
        }
    }
}

impl Server {
    /// Opens the ports and the data that a configuration names.
    pub fn open(config: Config) -> Result<Self, ServerError> {
        // The upgrade may take minutes. The ports are still closed, so clients go to other nodes at
        // once.
        engine::upgrade(&config)?;
        let listeners = Listeners::open(&config.node)?;
        Self::with_listeners(config, listeners)
    }

    /// Like [`Self::open`], with ports that are already open.
    pub fn with_listeners(config: Config, listeners: Listeners) -> Result<Self, ServerError> {
        let certificates = Certificates::load(&config.node)?;
        let (mut home, server) = (Home::open(&config.node)?, config.node.clone());
        clones::check_marker(&server.data_dir)?;
        let mut directories = std::mem::take(&mut home.directories).into_iter();
        let mut nodes = Vec::<ShardServer>::new();
        for (mut config, (ports, addresses)) in config.into_shards().zip(listeners.into_nodes()) {
            if directories.len() == 0 {
                let (machine, obstacle) =
                    (nodes[0].directory.identity.machine, added_shards::obstacle(&nodes[0]));
                directories = home.add_shards(&server, machine, obstacle)?.into_iter();
            }
            let directory = directories.next().expect("each shard has a directory");
            directory.path().clone_into(&mut config.node.data_dir);
            nodes.push(ShardServer::open(
                config,
                directory,
                ports,
                addresses,
                certificates.clone(),
            )?);
        }
        for at in home.first_shards as usize..nodes.len() {
            nodes[at].added_to = added_shards::Host::of(&nodes[0]);
        }
        Ok(Self { nodes, certificates, notice: StopNotice::default(), _home: home.lock })
    }

    /// Where its first node listens.
    pub fn addresses(&self) -> Addresses {
        self.nodes[0].addresses
    }

    /// Returns a handle for the time between the announcement of a stop and the closing of the ports.
    pub fn stop_notice(&self) -> StopNotice {
        self.notice.clone()
    }

    /// Serves on a thread of its own.
    pub fn spawn(self) -> Result<Running, ServerError> {
        let addresses = self.addresses();
        let (stop, stopped) = oneshot::channel();
        let serve = move || self.serve(async { stopped.await.unwrap_or(Stop::Gently) });
        let thread = std::thread::Builder::new().name("moim-node".to_owned()).spawn(serve);
        let thread =
            thread.map_err(|error| ServerError::System { what: "start a thread", error })?;
        Ok(Running { addresses, stop: Some(stop), thread: Some(thread) })
    }

    /// Serves until `stop` is ready. The first node runs on this thread, and each other node has its own thread. If one
    /// node ends, all nodes stop.
    pub fn serve(self, stop: impl Future<Output = Stop>) -> Result<(), ServerError> {
        let shards = Shards::new(self.nodes.iter().map(ShardServer::id).collect());
        let stopping = Stopping::new(self.notice);
        let ended = std::thread::scope(|scope| {
            // If anything fails here, the running nodes must not wait forever.
            let guard = StopGuard(&stopping);
            let mut nodes = self.nodes.into_iter().enumerate();
            let first = nodes.next();
            let mut threads = Vec::new();
            for (number, node) in nodes {
                let (shard, stopping) = (shards.shard(number), &stopping);
                let serve = move || {
                    let _guard = StopGuard(stopping);
                    node.serve(&shard, stopping, stopping.clone().told())
                };
                let thread = std::thread::Builder::new().name(format!("moim-node-{number}"));
                let thread = thread.spawn_scoped(scope, serve);
                threads.push(
                    thread
                        .map_err(|error| ServerError::System { what: "start a thread", error })?,
                );
            }
            let told = stopping.clone().told();
            let stop = async {
                if let Some(certificates) = self.certificates {
                    tokio::spawn(certificates.watch());
                }
                tokio::select! {
                    how = stop => how,
                    how = told => how,
                }
            };
            let first =
                first.map(|(number, node)| node.serve(&shards.shard(number), &stopping, stop));
            drop(guard);
            let crashed = || ServerError::Crashed("its thread panicked".to_owned());
            let others = threads
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|_panic| Err(crashed())));
            Ok::<Vec<_>, ServerError>(first.into_iter().chain(others).collect())
        })?;
        info!("stopped");
        outcome(ended)
    }
}

/// Returns the first error, and logs the others.
fn outcome(ended: Vec<Result<(), ServerError>>) -> Result<(), ServerError> {
    let mut errors = ended.into_iter().filter_map(Result::err);
    let first = errors.next();
    errors.for_each(|other| error!("another node of this server stopped with an error: {other}"));
    first.map_or(Ok(()), Err)
}
