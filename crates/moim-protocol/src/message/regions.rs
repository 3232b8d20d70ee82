//! Messages between data centres.
//!
//! A time is sent as its age in milliseconds, so that no wall clock matters.

use moim_core::NodeId;

use super::AtomicWrite;
use super::fence::ClockReading;

/// The writes of one step, which an owner passes on to the other owners in its data centre.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayedStep {
    /// The node that gets each owner's reply.
    pub asker: NodeId,
    /// The other owners in the receiver's data centre.
    pub pass_to: Vec<NodeId>,
    /// The positions of the writes whose objects are [abridged](crate::abridged).
    pub abridged: Vec<u32>,
    /// The writes.
    pub step: AtomicWrite,
}

/// A message with which the nodes of a data centre find out how far it is behind the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LagMessage {
    /// Asks for a report.
    Question {
        /// The asker's clock, which the answer repeats.
        asked: ClockReading,
        /// Whether a local node should examine its comparisons, which takes a pass over the ring.
        wants_comparisons: bool,
    },
    /// The answer of a node in another data centre.
    Sent(ClockReading, SenderReport),
    /// The answer of a node in the same data centre, with one report for each other data centre.
    Received(ClockReading, Vec<ReceiverReport>),
}

/// The writes that a node has delivered to the asker's data centre.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SenderReport {
    /// The version of the sender's cluster record.
    pub record: u64,
    /// The sender has left older writes to repair. It is `None` if there are no such writes.
    pub gap_age_ms: Option<u64>,
    /// The sender has delivered all other writes that it acknowledged longer ago than this.
    pub delivered_age_ms: Option<u64>,
    /// Whether the sender may hold writes as a fallback, which comparisons do not find.
    pub has_hints: bool,
    /// Whether writes wait for the link.
    pub has_backlog: bool,
}

/// A node's knowledge of the writes from one other data centre.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiverReport {
    /// The other data centre.
    pub region: String,
    /// The version of the node's cluster record.
    pub record: u64,
    /// The lag, if the node knows it.
    pub lag_ms: Option<u64>,
    /// Comparisons have brought the node all writes of its partitions that are older than this.
    pub compared_age_ms: Option<u64>,
    /// No node of either data centre had a backlog for the other one so long ago.
    pub idle_age_ms: Option<u64>,
    /// Whether the node's own writes wait for the link.
    pub has_backlog: bool,
}
