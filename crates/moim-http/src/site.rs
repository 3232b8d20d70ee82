//! The state that all handlers share: the [`Context`] from the server, and the HTTP server's counters.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Instant;

use moim_core::NodeId;
use moim_core::sort::CompactSort as _;
use moim_protocol::api::{Failure, Intent, NotReady};
use moim_resp::RedisServer;
use moim_router::keyspace::pager::PageBudget;
use moim_runtime::handle::NodeHandle;
use moim_runtime::identity::Identity;
use moim_runtime::links::{Cut, Links};
use moim_runtime::metrics::{Histogram, Metric, RecentTotals, Totals};
use moim_runtime::net::{ConnectionLimit, Transport};
use moim_runtime::shards::Shard;
use moim_runtime::stats::DiskStats;
use moim_storage::Engine;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::failure;
use super::history::Recorder;
use super::memory::Budget;
use super::objects::Transfers;
use super::overview::{Results, Streams};
use super::problem::{Kind, Refusal};
use super::readiness::{self, LastChange};
use super::settings::Settings;
use super::watch::Watchers;

/// The most listings of keys that run at once. Further ones wait.
const LISTINGS_AT_ONCE: usize = 8;

/// The dependencies of the HTTP server.
pub struct Context {
    /// The node of this thread.
    pub handle: NodeHandle,
    /// Its disk, for stats only.
    pub engine: Arc<dyn Engine>,
    /// The stats of its commits.
    pub disk: Arc<DiskStats>,
    /// Stats of the other parts of the server, for `/metrics`.
    pub front_stats: Rc<dyn Fn() -> Vec<Metric>>,
    /// Bytes left on the file system of the data directory, and its size.
    pub disk_space: Rc<dyn Fn() -> (u64, u64)>,
    /// The recent growth of its usage, in bytes per hour.
    pub disk_growth: Rc<dyn Fn() -> u64>,
    /// Returns the authentication failure that keeps peers from linking, if there is one.
    pub distrust: Rc<dyn Fn() -> Option<String>>,
    /// The time at which each remaining damaged directory was set aside, in Unix seconds.
    pub set_aside_s: Vec<u64>,
    /// Whether the node was a member of a cluster, and has started without its record.
    pub is_former_member: bool,
    /// When the earlier runs began, in Unix milliseconds. It is empty if the previous run stopped cleanly.
    pub starts_before_crash_ms: Vec<u64>,
    /// When the process started.
    pub started: Instant,
    /// Limits.
    pub settings: Settings,
    /// The hooks for experiments, if they are enabled. Without them, the paths `/v1/dev/…` do not exist.
    pub experiments: Option<Experiments>,
    /// Where the other nodes of this server are found.
    pub shard: Shard,
    /// This node's use of TLS.
    pub transport: Rc<Transport>,
    /// This node's connections to its peers.
    pub links: Rc<Links>,
    /// This node's Redis server, for its connections and its slow log.
    pub redis: Weak<RedisServer>,
    /// The limit on its Redis and Memcached connections.
    pub redis_limit: Rc<ConnectionLimit>,
}

impl Context {
    /// Returns the number of this node's Redis and Memcached connections.
    pub(super) fn connections(&self) -> Option<u64> {
        self.redis.upgrade().map(|redis| redis.connections() as u64)
    }
}

/// The faults that a request can inject.
#[derive(Clone)]
pub struct Experiments {
    /// Cuts or restores some or all of this node's peer links.
    pub cut: Rc<dyn Fn(Cut)>,
    /// Adds latency to each disk read and each commit, in milliseconds.
    pub slow_disk: Rc<dyn Fn(u64, u64)>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("started", &self.started).finish_non_exhaustive()
    }
}

/// The HTTP server's context and state.
pub(crate) struct Site {
    pub(super) context: Rc<Context>,
    pub(super) identity: Identity,
    pub(super) traffic: Traffic,
    pub(super) memory: Arc<Budget>,
    pub(super) transfers: Transfers,
    pub(super) rates: RefCell<RecentTotals>,
    pub(super) history: RefCell<Recorder>,
    pub(super) readiness: LastChange,
    pub(super) results: Results,
    pub(super) streams: Streams,
    pub(super) watchers: Watchers,
    /// Becomes true when the server stops, so that streams of events do not delay its shutdown.
    pub(super) ends_streams: watch::Sender<bool>,
    gatherings: Arc<Semaphore>,
    /// A separate limit, so that a client that does not read its reply cannot block the stats for
    /// others.
    reports: Arc<Semaphore>,
    /// Listings wait here before they take a permit, so that they leave permits for other requests.
    pub(super) listing_turns: Semaphore,
    pub(super) page_budget: PageBudget,
}

/// Stats of the HTTP server.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// The number of replies in each status class, from 1xx to 5xx.
    pub(super) replies: [Cell<u64>; 5],
    pub(super) durations: Histogram,
    pub(super) connections: Rc<ConnectionLimit>,
    pub(super) connections_refused: Cell<u64>,
}

/// A permit for one request that collects much data. Dropping it releases it.
pub(super) type GatheringPermit = OwnedSemaphorePermit;

impl Site {
    pub(super) fn new(context: Rc<Context>) -> Self {
        let room = || Arc::new(Semaphore::new(context.settings.gatherings_max));
        let (gatherings, reports) = (room(), room());
        let Settings { password, has_peer_secret, .. } = &context.settings;
        let Settings { connections_max, connections_reserved, .. } = context.settings;
        let connections = ConnectionLimit::new(connections_max, connections_reserved);
        Self {
            identity: Identity::new(password.clone(), *has_peer_secret)
                .recovering(context.settings.recovers_access),
            memory: Budget::new(context.settings.values_bytes_max, context.settings.body_patience),
            readiness: LastChange::new(context.started),
            context,
            traffic: Traffic { connections, ..Traffic::default() },
            transfers: Transfers::default(),
            rates: RefCell::default(),
            history: RefCell::default(),
            results: Results::default(),
            streams: Streams::default(),
            watchers: Watchers::new(connections_max),
            ends_streams: watch::Sender::new(false),
            gatherings,
            reports,
            listing_turns: Semaphore::new(LISTINGS_AT_ONCE),
            page_budget: PageBudget::default(),
        }
    }

    /// Samples the node's readiness, and its counters for its rates and its history. It is called once a second.
    pub(super) fn sample(&self) {
        let handle = &self.context.handle;
        let stats = handle.view(moim_protocol::NodeApi::stats);
        self.readiness.observe(readiness::check(self).is_ok());
        self.history.borrow_mut().sample(&self.context, &stats);
        self.rates.borrow_mut().sample(Totals {
            mono_ms: handle.now().mono_ms,
            reads: stats.reads,
            writes: stats.writes,
            failures: stats.unavailable + stats.timeouts + stats.overloaded + stats.no_quorum,
        });
    }

    /// Acquires a permit for a listing or a batch, to hold until the response is sent. Fails if none is free.
    pub(super) fn gather(&self) -> Result<GatheringPermit, Refusal> {
        self.room(
            &self.gatherings,
            "key listings, batches and reads of large collections are in progress",
        )
    }

    /// Acquires a permit for building a report. Fails if none is free.
    pub(super) fn report(&self) -> Result<GatheringPermit, Refusal> {
        self.room(&self.reports, "reports are in progress")
    }

    fn room(&self, room: &Arc<Semaphore>, taken_by: &str) -> Result<GatheringPermit, Refusal> {
        Arc::clone(room).try_acquire_owned().map_err(|_none_left| {
            let limit = self.context.settings.gatherings_max;
            let mut problem = Kind::Overloaded
                .because(format!("{limit} {taken_by}, which is the limit; retry later"));
            problem.retry_after_s = Some(1);
            problem
        })
    }

    /// Appends the known problems with peer links to the reason why this node is not ready.
    pub(super) fn explain(&self, reason: &mut String) {
        if let Some(why) = (self.context.distrust)() {
            reason.push_str("; ");
            reason.push_str(&why);
        }
    }

    /// Checks that the node is ready. A node that is only catching up in consistent namespaces passes, because it serves.
    pub(super) fn check_serving(&self, intent: Intent) -> Result<(), Refusal> {
        match self.context.handle.readiness() {
            Ok(()) | Err(Failure::NotReady(NotReady::CatchingUp { .. })) => Ok(()),
            Err(failure) => Err(self.refuse(&failure, intent)),
        }
    }

    /// Converts a node's failure to an HTTP error.
    pub(super) fn refuse(&self, failed: &Failure, intent: Intent) -> Refusal {
        failure::problem(failed, intent, |node| self.peer_address(node))
    }

    /// Where peers reach a member, if it is known.
    pub(super) fn peer_address(&self, node: NodeId) -> Option<String> {
        self.context.handle.view(|own| {
            let info = own.record().and_then(|record| record.member(node));
            info.map(|member| member.peer_address.clone())
        })
    }

    /// HTTP addresses of all members, this one included; nodes of one server have the same.
    pub(super) fn http_addresses(&self) -> Vec<String> {
        let mut addresses: Vec<String> = self.context.handle.view(|node| {
            let members = node.record().map_or_default(|record| record.members.as_slice());
            let others = members.iter().map(|member| member.http_address.clone());
            others.chain([node.info().http_address.clone()]).collect()
        });
        addresses.compact_sort();
        addresses.dedup();
        addresses
    }
}
