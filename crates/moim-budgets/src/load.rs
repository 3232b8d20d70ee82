//! The description of a load.

use moim_core::quorum::Level;
use moim_protocol::namespace::{Namespace, NamespaceOrder};

use crate::cluster::Layout;
use crate::commands::Script;
use crate::counts::Count;

/// A larger collection takes minutes to fill under Valgrind, even without instrumentation.
const PROFILED_ELEMENTS_MAX: u64 = 100_000;

/// The node to which a client sends its request.
#[derive(Clone, Copy)]
pub(crate) enum Entry {
    /// Each node in turn.
    Any,
    /// Always the same node.
    First,
    /// The leader of the request's first key.
    Leader,
    /// Another owner of that key.
    Follower,
}

/// Requests of one kind. They run once as a warm-up, and are measured when they run again.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) name: &'static str,
    pub(crate) layout: Layout,
    /// Changes the default policy of the namespace.
    pub(crate) policy: fn(Namespace) -> Namespace,
    /// Creates the data before the warm-up.
    pub(crate) fill: Option<Script>,
    pub(crate) request: Script,
    /// Reads the data after the measurement, if the replies do not show that the writes were stored.
    pub(crate) check: Option<Script>,
    pub(crate) requests: u64,
    /// The keys of each request.
    pub(crate) keys: usize,
    /// The size of the collection, or the number of other keys, that the fill creates. It is 0 if it fills the requests' keys.
    pub(crate) elements: u64,
    /// The clients that send in each round, and the requests that each of them sends at once.
    pub(crate) clients: usize,
    pub(crate) pipeline: usize,
    pub(crate) entry: Entry,
    /// Whether the cluster finishes its deferred work after each round.
    pub(crate) pauses: bool,
    /// The most that a request should cost.
    pub(crate) aims: &'static [(Count, f64)],
    /// A special count that the guard checks although it has no aim.
    pub(crate) guarded: Option<Count>,
}

impl Load {
    /// 48 clients of three nodes.
    pub(crate) const fn new(name: &'static str, request: Script) -> Self {
        Self {
            name,
            layout: Layout { servers: 3, shards: 1 },
            policy: |policy| policy,
            fill: None,
            request,
            check: None,
            requests: 480,
            keys: 1,
            elements: 0,
            clients: 48,
            pipeline: 1,
            entry: Entry::Any,
            pauses: false,
            aims: &[],
            guarded: None,
        }
    }

    pub(crate) const fn after(self, fill: Script) -> Self {
        Self { fill: Some(fill), ..self }
    }

    pub(crate) const fn checked_by(self, check: Script) -> Self {
        Self { check: Some(check), ..self }
    }

    pub(crate) const fn requests(self, requests: u64) -> Self {
        Self { requests, ..self }
    }

    pub(crate) const fn keys(self, keys: usize) -> Self {
        Self { keys, ..self }
    }

    pub(crate) const fn collection(self, fill: Script, elements: u64) -> Self {
        Self { elements, ..self.after(fill) }
    }

    /// Each client sends 16 requests at once.
    pub(crate) const fn pipelined(self) -> Self {
        Self { pipeline: 16, requests: 1_536, ..self }
    }

    /// One client that never pauses.
    pub(crate) const fn alone(self) -> Self {
        Self { clients: 1, ..self }
    }

    /// Each request finds the cluster idle.
    pub(crate) const fn idle_at(self, entry: Entry) -> Self {
        Self { entry, pauses: true, requests: 12, ..self.alone() }
    }

    /// Each request finds the cluster idle, and arrives at a node that does not lead its first key.
    pub(crate) const fn idle(self) -> Self {
        self.idle_at(Entry::Follower)
    }

    pub(crate) const fn cluster(self, servers: u64, shards: u64) -> Self {
        Self { layout: Layout { servers, shards }, ..self }
    }

    pub(crate) const fn consistent(self) -> Self {
        Self { policy: Namespace::consistent, ..self }
    }

    pub(crate) const fn unordered(self) -> Self {
        Self {
            policy: |policy| Namespace { pipeline_order: NamespaceOrder::Slot, ..policy },
            ..self
        }
    }

    pub(crate) const fn leased(self) -> Self {
        Self { policy: |policy| Namespace { read_leases: true, ..policy }, ..self }
    }

    pub(crate) const fn at_level_one(self) -> Self {
        Self { policy: |policy| Namespace { r: Level::ONE, ..policy }, ..self }
    }

    pub(crate) const fn aims(self, aims: &'static [(Count, f64)]) -> Self {
        Self { aims, ..self }
    }

    pub(crate) const fn guards(self, count: Count) -> Self {
        Self { guarded: Some(count), ..self }
    }

    /// Whether the load runs under Callgrind.
    pub(crate) fn counts_instructions(&self) -> bool {
        self.elements <= PROFILED_ELEMENTS_MAX
    }

    /// Whether the report has this count. A special count needs an aim or [`Self::guards`].
    pub(crate) fn reports(&self, count: Count) -> bool {
        match count {
            Count::MessagesBeforeReply
            | Count::ReplicaRequests
            | Count::UnbatchedPercent
            | Count::CacheBytes
            | Count::PageInstructions => {
                self.guarded == Some(count) || self.aims.iter().any(|(aimed, _)| *aimed == count)
            }
            _ => true,
        }
    }
}
