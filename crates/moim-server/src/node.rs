//! One node of a server: its configuration, ports and data, and the thread that runs it.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use moim_core::object::paged::Shape;
use moim_core::ring::Member;
use moim_core::{MachineId, NodeId};
use moim_protocol::keyspace::StoredTrees;
use moim_protocol::membership::{MemberInfo, Settings};
use moim_protocol::options::Options;
use moim_protocol::{Boot, keyspace};
use moim_runtime::config::{Config, DurabilityKind, EngineKind, Memory, NodeConfig};
use moim_runtime::net::Certificates;
use moim_runtime::shards::Shard;
use moim_storage::salvage::Ending;
use moim_storage::{Engine, Family, PageLimit, StorageError};
use tracing::warn;

use super::added_shards::Host;
use super::directory::Directory;
use super::disk_watch::{self, DiskWatch};
use super::engine::PassedTime;
use super::error::ServerError;
use super::listeners::{Addresses, Ports};
use super::run_marker::LastRun;
use super::stopping::{Stop, Stopping};
use super::{clones, copies, engine, run_marker, session, settings};

/// The number of Merkle tree sums in one read at startup, which is about a megabyte.
const TREES_PAGE_ENTRIES: usize = 16_384;

/// How long a stopping node waits for blocking system calls. A hung network file system may never
/// answer.
const SYSTEM_CALLS: Duration = Duration::from_secs(1);

/// How long a founder waits for the members of an existing cluster. Some of them dial the address of a
/// missing member at least once a second.
const FOUNDING_WAIT_MS: u32 = 1_200;

/// A node whose ports and data are open, and which does not serve yet.
pub(super) struct ShardServer {
    /// This node's configuration, with its share of the server's resources.
    pub(super) config: Config,
    ports: Ports,
    certificates: Option<Arc<Certificates>>,
    pub(super) addresses: Addresses,
    engine: Arc<dyn Engine>,
    disk_watch: Arc<DiskWatch>,
    passed: PassedTime,
    last_run: LastRun,
    /// Set if the node was added to a server that belonged to a cluster.
    pub(super) added_to: Option<Host>,
    // Dropped last: the lock is held until the engine is closed.
    pub(super) directory: Directory,
}

impl ShardServer {
    /// Opens its data.
    pub(super) fn open(
        config: Config,
        mut directory: Directory,
        ports: Ports,
        addresses: Addresses,
        certificates: Option<Arc<Certificates>>,
    ) -> Result<Self, ServerError> {
        clones::check_name(&config, &directory, addresses.announced_peer(&config.node))?;
        let (passed, last_run) = (PassedTime::default(), LastRun::read(&directory));
        let engine = engine::open(&config, &mut directory, &passed)?;
        if config.node.engine == EngineKind::Lsm {
            directory.note(engine::has_others(&config, &*engine)?)?;
        }
        let (engine, disk_watch) = disk_watch::start(engine, &config.node, &directory)?;
        Ok(Self {
            config,
            ports,
            certificates,
            addresses,
            engine,
            disk_watch,
            passed,
            last_run,
            added_to: None,
            directory,
        })
    }

    /// The encoded cluster record, if the node has one that it can read.
    pub(super) fn stored_record(&self) -> Option<Bytes> {
        self.engine.get(Family::Meta, keyspace::META_RECORD).ok()?
    }

    pub(super) fn id(&self) -> NodeId {
        self.directory.identity.node
    }

    /// Serves on this thread until `stop` is ready. If the node finds damaged data, it restarts with the
    /// salvaged part, at the same addresses and under the same identity.
    pub(super) fn serve(
        mut self,
        shard: &Shard,
        stopping: &Stopping,
        stop: impl Future<Output = Stop>,
    ) -> Result<(), ServerError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime =
            runtime.map_err(|error| ServerError::System { what: "start the event loop", error })?;
        let mut stop = pin!(stop);
        let ended = loop {
            let parts = self.parts(shard, stopping);
            let ended = parts.and_then(|parts| {
                // The tasks own the disk. Dropping it waits for the last commit and releases the
                // engine.
                super::event_loop::run(&runtime, session::serve(parts, stop.as_mut()))
            });
            let Err(ServerError::Storage(StorageError::Corruption(what))) = ended else {
                break ended;
            };
            if !engine::close(self.engine) {
                return Err(ServerError::Crashed(
                    "the damaged storage engine could not be closed".to_owned(),
                ));
            }
            let renewed = engine::renew(
                &self.config,
                &mut self.directory,
                &self.passed,
                what,
                Ending::MachineKeptRunning,
            )?;
            (self.engine, self.disk_watch) =
                disk_watch::start(renewed, &self.config.node, &self.directory)?;
        };
        runtime.shutdown_timeout(SYSTEM_CALLS);
        // After such a loss, the path may lead to another directory.
        if self.config.node.engine == EngineKind::Lsm && !self.disk_watch.has_lost_files() {
            let has_crashed = matches!(ended, Err(ServerError::Crashed(_)));
            run_marker::end(
                &self.directory,
                &*self.engine,
                self.config.node.durability,
                has_crashed,
            );
        }
        if !engine::close(self.engine) {
            warn!("the storage engine is still in use and will be closed when the process exits");
        }
        drop(self.directory);
        ended
    }

    /// Collects the dependencies of a session.
    fn parts(&self, shard: &Shard, stopping: &Stopping) -> Result<session::Parts, ServerError> {
        let mut boot = boot(&self.config, &self.addresses, &self.directory, &*self.engine)?;
        if let Some(host) = &self.added_to {
            host.adopt(&mut boot);
            shard.set_joining(true);
        }
        let runs = match self.last_run {
            LastRun::Stopped => Vec::new(),
            _ => boot.runs()?.unwrap_or_default().runs,
        };
        Ok(session::Parts {
            boot,
            // A run takes the time of its start as its generation.
            starts_before_crash_ms: runs.iter().map(|run| run.mark.generation).collect(),
            ports: self.ports.duplicate()?,
            certificates: self.certificates.clone(),
            set_aside: self.directory.set_aside(),
            notes: (self.config.node.engine == EngineKind::Lsm).then(|| self.directory.notes()),
            config: self.config.clone(),
            engine: Arc::clone(&self.engine),
            disk_watch: Arc::clone(&self.disk_watch),
            passed: self.passed.clone(),
            shard: shard.clone(),
            stopping: stopping.clone(),
        })
    }
}

/// Returns a random number from the operating system.
pub(super) fn random() -> Result<u64, ServerError> {
    getrandom::u64().map_err(|error| ServerError::System {
        what: "generate random numbers",
        error: std::io::Error::other(error.to_string()),
    })
}

/// Builds the node's initial state.
fn boot(
    config: &Config,
    addresses: &Addresses,
    directory: &Directory,
    engine: &dyn Engine,
) -> Result<Boot, ServerError> {
    let Settings { partitions, max_clock_skew_ms, namespaces } = settings::load(config)?;
    copies::check(engine, &namespaces)?;
    // A former member without a record has lost its data. A new cluster would answer "not found" for all keys.
    let may_found = config.node.engine == EngineKind::Memory || !directory.was_member()?;
    let everything = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let fences = engine.scan(Family::Meta, keyspace::META_FENCES, everything)?;
    Ok(Boot {
        info: info(&config.node, addresses, directory),
        run: random()?,
        seed: random()?,
        stored_record: engine.get(Family::Meta, keyspace::META_RECORD)?,
        stored_founding: engine.get(Family::Meta, keyspace::META_FOUNDING)?,
        stored_clock_bound: engine.get(Family::Meta, keyspace::META_CLOCK_BOUND)?,
        stored_refill: engine.get(Family::Meta, keyspace::META_REFILL)?,
        stored_complete: engine.get(Family::Meta, keyspace::META_COMPLETE)?,
        stored_trees: trees(engine)?,
        stored_generation: engine.get(Family::Meta, keyspace::META_GENERATION)?,
        stored_runs: engine.get(Family::Meta, keyspace::META_RUNS)?,
        stored_seen_runs: engine.get(Family::Meta, keyspace::META_SEEN_RUNS)?,
        stored_batch: engine.get(Family::Meta, keyspace::META_BATCH)?,
        stored_votes: engine.get(Family::Meta, keyspace::META_VOTES)?,
        stored_bookmarks: engine.get(Family::Meta, keyspace::META_BOOKMARKS)?,
        // The session replaces this when it has started the disk.
        pages: Arc::new(moim_core::object::paged::VolumeRows::default()),
        stored_fences: moim_protocol::stored_vote::fill_in(fences.entries, |key| {
            engine.get(Family::Data, key)
        })?,
        stored_leftovers: engine.get(Family::Meta, keyspace::META_LEFTOVERS)?,
        stored_former_record: engine.get(Family::Meta, keyspace::META_FORMER_RECORD)?,
        founding_members: if may_found { config.node.founding_members() } else { 0 },
        partitions,
        strict_databases: config.cluster.strict_databases(&namespaces),
        namespaces,
        options: Options { max_clock_skew_ms, ..options(config) },
    })
}

/// The Merkle trees as the disk kept them, page by page.
fn trees(engine: &dyn Engine) -> Result<StoredTrees, ServerError> {
    let limit = PageLimit { entries_max: TREES_PAGE_ENTRIES, bytes_max: usize::MAX };
    let mut trees = StoredTrees::default();
    let mut from = Bytes::new();
    loop {
        let page = engine.scan(Family::Trees, &from..&keyspace::DEADLINES_END, limit)?;
        trees.add(&page.entries).map_err(|error| {
            StorageError::Corruption(format!("the stored Merkle trees cannot be read: {error}"))
        })?;
        let needs_more = page.more && !trees.has_deadlines();
        let Some((last, _)) = page.entries.last().filter(|_| needs_more) else { return Ok(trees) };
        from = [&last[..], &[0]].concat().into();
    }
}

fn info(node: &NodeConfig, addresses: &Addresses, directory: &Directory) -> MemberInfo {
    let machine =
        u64::from_str_radix(&node.machine_id, 16).map_or(directory.identity.machine, MachineId);
    let member = Member {
        node: directory.identity.node,
        machine,
        zone: node.zone.clone(),
        dc: node.dc.clone(),
        weight: node.weight,
    };
    let mut info = MemberInfo {
        member,
        peer_address: String::new(),
        redis_address: String::new(),
        cluster_address: String::new(),
        http_address: String::new(),
    };
    addresses.announce(node, &mut info);
    info
}

fn options(config: &Config) -> Options {
    let node = &config.node;
    let memory = Memory::of(node);
    let (tasks_bytes_max, exchange_interval_ms) = if node.manual_repair {
        (0, u32::MAX)
    } else {
        (memory.owed_bytes, Options::default().exchange_interval_ms)
    };
    let collection_bytes_max = Options::large_cache_bytes(memory.working_bytes);
    Options {
        founding_wait_ms: FOUNDING_WAIT_MS,
        late_ms: Options::late_ms_for(node.options.silence_ms),
        log_bytes_max: Some(memory.working_bytes / 4),
        cache_bytes: memory.objects_bytes,
        large_collection_bytes: if node.tiny_pages {
            0
        } else {
            Options::default().large_collection_bytes
        },
        pages: if node.tiny_pages {
            Shape { turn_bytes: Shape::DEFAULT.turn_bytes, ..Shape::TINY }
        } else {
            Shape { paged_bytes: node.paged_collection_bytes, ..Shape::DEFAULT }
        },
        keeps_rows: node.paged_collection_bytes > Shape::DEFAULT.paged_bytes,
        collection_bytes_max,
        step_bytes_max: (2 * collection_bytes_max).max(memory.total_bytes / 2),
        catch_up_waiting_bytes_max: memory.unsynced_bytes / 2,
        checks_join_room: node.engine == EngineKind::Lsm && !node.force_join,
        syncs_every_batch: node.engine == EngineKind::Memory
            || node.durability == DurabilityKind::Sync,
        is_volatile: node.engine == EngineKind::Memory,
        unsynced_bytes_max: memory.unsynced_bytes,
        operations_max: usize::try_from(node.operations_max).unwrap_or(usize::MAX),
        tasks_bytes_max,
        exchange_interval_ms,
        ..node.options
    }
}
