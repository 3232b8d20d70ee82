//! [`Router`]: the state that all connections of one node share.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::LocalNode;
use crate::blocking::Waits;
use crate::generations::Table;
use crate::keyspace::counts::SharedCounts;
use crate::keyspace::pager::PageBudget;
use crate::script::Scripts;
use crate::sync::FairLock;

/// Which commands of one connection keep their order (`docs/clients.md#pipelines`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PipelineOrder {
    /// Those within a slot, and those that locks depend on.
    Slot,
    /// All of them. On the cluster port and at weak levels, only transactions are added to those of [`Self::Slot`].
    Full,
}

/// The limits and policies of a router.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Which commands of one connection keep their order.
    pub pipeline_order: PipelineOrder,
    /// The most bytes of a program, including the texts of its scripts.
    pub query_bytes_max: usize,
    /// The most bytes of a reply.
    pub output_bytes_max: usize,
    /// The memory for the buffers of all clients. Blocked commands may take a part of it.
    pub buffers_bytes_max: usize,
    /// The most bytes of the commands that one `MULTI` queues.
    pub transaction_bytes_max: usize,
    /// The most keys that `DBSIZE` lists on one node to leave out those that have just expired.
    pub dbsize_keys_max: u64,
    /// The memory of the values that a command on keys of several slots may load.
    pub loaded_bytes_max: u64,
    /// The timeout of commands in a pipeline or on a busy node.
    pub long_timeout_ms: u32,
}

/// The router of one node.
#[derive(Debug)]
pub struct Router {
    /// The node that receives its requests.
    pub node: LocalNode,
    /// The clients that wait for keys. The host must pass the node's wake-ups to them.
    pub waits: Waits,
    /// The scripts that this node has seen.
    pub scripts: RefCell<Scripts>,
    /// The size of the largest recent value, if the host knows it.
    pub largest_value_bytes: Cell<usize>,
    pub(crate) settings: Settings,
    pub(crate) generations: RefCell<Table>,
    /// Held by the one command that may collect a large reply key by key, or take the whole room for replies.
    pub(crate) large_reply: FairLock,
    pub(crate) reply_parts: crate::reply_room::Part,
    /// Held while a program runs on a connection, and during the pause that may follow.
    pub(crate) local_work: FairLock,
    /// The time that such programs have run since the last pause, in nanoseconds.
    pub(crate) local_work_ns: Cell<u64>,
    pub(crate) page_budget: PageBudget,
    pub(crate) counts: SharedCounts,
    random: Cell<u64>,
}

impl Router {
    /// Creates a router whose random numbers follow from `seed`.
    pub fn new(node: LocalNode, settings: Settings, seed: u64) -> Rc<Self> {
        Rc::new(Self {
            node,
            waits: Waits::default(),
            scripts: RefCell::default(),
            largest_value_bytes: Cell::default(),
            settings,
            generations: RefCell::default(),
            large_reply: FairLock::default(),
            reply_parts: Rc::default(),
            local_work: FairLock::default(),
            local_work_ns: Cell::default(),
            page_budget: PageBudget::default(),
            counts: SharedCounts::default(),
            random: Cell::new(seed),
        })
    }

    /// Returns a pseudo-random number, which must not be used for secrets.
    pub fn draw(&self) -> u64 {
        self.random.update(|last| moim_core::fingerprint(&last.to_be_bytes()));
        self.random.get()
    }
}
