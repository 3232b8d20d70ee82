//! The costs that are counted.

use std::collections::BTreeMap;

/// The sums that a cluster keeps while it runs. They leave out the messages and writes of periodic work.
#[derive(Clone, Copy, Default)]
pub(crate) struct Totals {
    /// How often a client has waited for replies, and the hops and chained syncs of all those waits.
    pub(crate) waits: u64,
    pub(crate) hops: u64,
    pub(crate) chained_syncs: u64,
    pub(crate) messages: u64,
    pub(crate) messages_before_reply: u64,
    pub(crate) peer_bytes: u64,
    pub(crate) syncs: u64,
    pub(crate) logged_bytes: u64,
    pub(crate) pages: u64,
    pub(crate) engine_allocations: u64,
}

/// A cost of one request, on all nodes together. `docs/internals/budgets.md` defines them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Count {
    RoundTrips,
    Messages,
    MessagesBeforeReply,
    PeerBytes,
    ReplicaRequests,
    UnbatchedPercent,
    Syncs,
    ChainedSyncs,
    LoggedBytes,
    Pages,
    CacheBytes,
    Allocations,
    /// Debug assertions allocate too, so a build that has them is compared with a record of its own.
    DebugAllocations,
    Instructions,
    PageInstructions,
}

/// The count of allocations that this build makes.
pub(crate) const ALLOCATIONS: Count =
    if cfg!(debug_assertions) { Count::DebugAllocations } else { Count::Allocations };

/// The counts of a load. A count that does not apply to the load is missing.
pub(crate) type Counts = BTreeMap<Count, f64>;

/// All counts with their names.
pub(crate) const COUNTS: [(Count, &str); 15] = [
    (Count::RoundTrips, "round trips"),
    (Count::Messages, "peer messages"),
    (Count::MessagesBeforeReply, "messages before the reply"),
    (Count::PeerBytes, "peer bytes"),
    (Count::ReplicaRequests, "replica requests"),
    (Count::UnbatchedPercent, "% of reads not batched"),
    (Count::Syncs, "syncs"),
    (Count::ChainedSyncs, "syncs in a row"),
    (Count::LoggedBytes, "logged bytes"),
    (Count::Pages, "pages"),
    (Count::CacheBytes, "cache bytes per new key"),
    (Count::Allocations, "allocations"),
    (Count::DebugAllocations, "allocations in tests"),
    (Count::Instructions, "instructions"),
    (Count::PageInstructions, "instructions per page"),
];

impl Count {
    pub(crate) fn name(self) -> &'static str {
        COUNTS.iter().find(|(count, _)| *count == self).expect("every count has a name").1
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        COUNTS.iter().find(|(_, other)| *other == name).map(|(count, _)| *count)
    }
}

#[expect(clippy::cast_precision_loss, reason = "the counts are far below 2^52")]
pub(crate) fn ratio(sum: u64, count: u64) -> f64 {
    sum as f64 / count as f64
}

/// Prints a count with at least three digits, and at most two of them after the point.
pub(crate) fn rounded(value: f64) -> String {
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    let text = format!("{value:.decimals$}");
    if decimals == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
}
