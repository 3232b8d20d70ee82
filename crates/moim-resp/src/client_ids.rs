//! The ids of connections, which are unique in the cluster.
//!
//! The upper bits of an id are a hash of its node's id, and the lower bits are a counter. The counter starts at a random
//! value. That separates the runs of one node, and the rare nodes with the same hash. An id has 53 bits, so that
//! JavaScript and Lua represent it exactly.

use std::cell::Cell;

use moim_core::NodeId;

const COUNTER_BITS: u32 = 32;
const NODE_BITS: u32 = 21;
const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;

/// Issues the ids of one node. It counts from 1 until [`Self::start`] is called.
#[derive(Debug, Default)]
pub(crate) struct ClientIds {
    last: Cell<u64>,
}

impl ClientIds {
    /// Moves to the node's range. At least two billion ids follow before the counter wraps.
    pub(crate) fn start(&self, node: NodeId, random: u64) {
        self.last.set((prefix_of(node) << COUNTER_BITS) | (random & (COUNTER_MASK >> 1)));
    }

    /// Returns the next id that is not in use.
    pub(crate) fn issue(&self, is_in_use: impl Fn(u64) -> bool) -> u64 {
        loop {
            let last = self.last.get();
            let id = (last & !COUNTER_MASK) | ((last + 1) & COUNTER_MASK);
            self.last.set(id);
            if !is_in_use(id) {
                return id;
            }
        }
    }
}

/// Whether a client id is in the range of a node. In a large cluster, two nodes may share a range.
pub(crate) fn is_of_node(id: u64, node: NodeId) -> bool {
    id >> COUNTER_BITS == prefix_of(node)
}

fn prefix_of(node: NodeId) -> u64 {
    (moim_core::fingerprint(&node.0.to_be_bytes()) >> (u64::BITS - NODE_BITS)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_stay_in_the_range_of_their_node_and_skip_open_connections() {
        let ids = ClientIds::default();
        ids.start(NodeId(1), u64::MAX);
        let first = ids.issue(|_| false);
        assert!(first < 1 << 53 && is_of_node(first, NodeId(1)) && !is_of_node(first, NodeId(2)));
        ids.last.set(first | COUNTER_MASK);
        let lowest = first & !COUNTER_MASK;
        assert_eq!(ids.issue(|id| id == lowest), lowest + 1);
    }
}
