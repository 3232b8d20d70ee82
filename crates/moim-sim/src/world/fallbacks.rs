//! Finds the requests whose quorum may have included fallbacks, which have weaker guarantees. It
//! uses the same counters that operators are told to watch (`moim_sloppy_writes_total`,
//! `moim_sloppy_reads_total`). All other requests in a sloppy namespace must keep the guarantees of
//! a strict one.

use super::World;
use crate::history::{Call, Operation};

/// A node's count since it started, and the true time of its last increase, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FallbackCount {
    requests: u64,
    grew_us: Option<u64>,
}

impl World {
    /// A node has had a turn.
    pub(super) fn watch_fallbacks(&mut self, node: usize) {
        if !self.plan.spaces.contains(&true) {
            return;
        }
        let server = &mut self.servers[node];
        let stats = server.node.as_ref().map_or_default(moim_node::Node::stats);
        let requests = stats.sloppy_reads + stats.sloppy_writes;
        let count = &mut server.fallback_count;
        // A lower count means that the node has restarted.
        if requests != count.requests && requests > 0 {
            count.grew_us = Some(self.now_us);
        }
        count.requests = requests;
    }

    /// Whether fallbacks may have counted in a request that is being answered. That is so if its
    /// coordinator used one meanwhile. For an update any node counts, because it may be coordinated
    /// elsewhere.
    pub(super) fn may_count_fallbacks(&self, entry: &Operation) -> bool {
        let grew = |node: usize| {
            let grew_us = self.servers[node].fallback_count.grew_us;
            grew_us.is_some_and(|grew_us| grew_us >= entry.start.at_us)
        };
        let is_read = entry.call == Call::Read;
        entry.key.sloppy
            && if is_read { grew(entry.coordinator) } else { (0..self.servers.len()).any(grew) }
    }
}
