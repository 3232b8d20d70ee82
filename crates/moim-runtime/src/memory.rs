//! The memory that each part of a node uses, for comparison with its budget.

use std::fmt;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use moim_storage::Engine;

use crate::config::Memory;
use crate::handle::NodeHandle;
use crate::links::Links;
use crate::metrics::{self, Metric, MetricKind, Sample, count};

/// Reports the memory usage of each part. It does not keep the engine open when the server stops.
#[derive(Clone)]
pub struct Ledger {
    /// Each part's share of the memory.
    pub budget: Memory,
    handle: NodeHandle,
    engine: Weak<dyn Engine>,
    links: Rc<Links>,
}

/// The memory that each part holds, in bytes of allocated blocks. The process's resident memory
/// also includes hints, gossip, flush and compaction buffers, and the allocator's reserves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Used {
    /// Objects in memory.
    pub objects: u64,
    /// The storage engine, without values that are among the objects.
    pub engine: u64,
    /// Writes that wait for their sync.
    pub unsynced: u64,
    /// Copies owed to nodes that do not answer.
    pub owed: u64,
    /// Buffers and subscriptions of Redis clients' connections.
    pub clients: u64,
    /// Messages that wait for peers to read them, and published messages that wait to be delivered.
    pub peers: u64,
    /// Merkle trees.
    pub trees: u64,
    /// The mapped parts of the executable and its libraries.
    pub program: u64,
}

impl Used {
    /// Returns the parts with their names. A part that has a budget has the same name there.
    pub fn parts(&self) -> [(&'static str, u64); 8] {
        [
            ("objects", self.objects),
            ("engine", self.engine),
            ("unsynced", self.unsynced),
            ("owed", self.owed),
            ("clients", self.clients),
            ("peers", self.peers),
            ("trees", self.trees),
            ("program", self.program),
        ]
    }

    /// Returns the total of all parts.
    pub fn sum(&self) -> u64 {
        self.parts().iter().map(|(_, bytes)| bytes).sum()
    }
}

impl fmt::Debug for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ledger").field("budget", &self.budget).finish_non_exhaustive()
    }
}

impl Ledger {
    /// Creates the ledger of one node. It does not keep the engine open.
    pub fn new(
        budget: Memory,
        handle: NodeHandle,
        engine: &Arc<dyn Engine>,
        links: Rc<Links>,
    ) -> Self {
        Self { budget, handle, engine: Arc::downgrade(engine), links }
    }

    /// Returns the current usage. The caller supplies the size of the clients' buffers.
    pub fn used(&self, clients: u64) -> Used {
        let stats = self.handle.view(moim_protocol::NodeApi::stats);
        let objects = stats.cache_bytes;
        let engine = self.engine.upgrade().map_or(0, |engine| {
            // The engine shares the allocations of recent writes with the object cache.
            engine.memory_bytes().saturating_sub(engine.shared_bytes().min(objects))
        });
        let queued_bytes = self.handle.view(moim_protocol::NodeApi::queued_message_bytes);
        Used {
            objects,
            engine,
            unsynced: stats.unsynced_bytes,
            owed: stats.tasks_bytes,
            clients,
            peers: (self.links.stats().waiting_bytes + queued_bytes) as u64,
            trees: stats.tree_bytes,
            program: metrics::program_bytes(),
        }
    }

    /// Returns the usage and the budget as metrics. `clients` is the size of the clients' buffers.
    pub fn metrics(&self, clients: u64) -> Vec<Metric> {
        let by_part = |name, help, parts: &[(&'static str, u64)]| Metric {
            name,
            help,
            kind: MetricKind::Gauge,
            samples: parts
                .iter()
                .map(|&(part, bytes)| Sample::new(count(bytes)).label("part", part))
                .collect(),
        };
        vec![
            by_part(
                "moim_memory_bytes",
                "Memory that each part of this node uses.",
                &self.used(clients).parts(),
            ),
            by_part(
                "moim_memory_limit_bytes",
                "Memory budget of each part of this node. The budgets add up to node.memory_bytes.",
                &self.budget.parts(),
            ),
        ]
    }
}
