//! [`Tray`]: the requests and outcomes that wait for one node of a server.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use moim_protocol::{Outcome, Request, RequestId};
use parking_lot::Mutex;

/// It needs no limit, because each connection limits its requests in progress.
#[derive(Debug, Default)]
pub(crate) struct Tray {
    /// Whether the node takes requests.
    pub(crate) is_open: AtomicBool,
    /// How often the node's loop has ended.
    pub(crate) run: AtomicU64,
    /// Rises while the loop is running.
    pub(crate) turns: AtomicU64,
    pub(crate) requests: Mutex<Vec<(Ticket, Request)>>,
    /// The node's own requests whose clients have left during its latest stall. The other nodes read them.
    pub(crate) abandoned: Mutex<BTreeSet<RequestId>>,
    pub(crate) outcomes: Mutex<Vec<(Ticket, Outcome)>>,
}

/// Identifies a request on the node that has handed it over.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(crate) shard: usize,
    pub(crate) run: u64,
    pub(crate) id: RequestId,
    pub(crate) sent_mono_ms: u64,
    /// The same time for the owner, whose monotonic clock has another origin.
    pub(crate) sent: Instant,
}
