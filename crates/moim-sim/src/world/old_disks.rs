//! Tracks nodes that serve from an old copy of their disk without knowing it, so that the checkers
//! can allow for them.
//!
//! A node cannot tell by itself that its disk is outdated. Its peers remember its last durable
//! batch, but only in memory, and the node waits just one second for peers that it cannot reach. If
//! all peers that remember are away for longer, or have restarted, the node serves its old data. A
//! quorum that includes it is then one owner short, and may miss an acknowledged write.
//!
//! Such requests are therefore judged as if that owner had not taken part. Its copy counts as lost
//! until the node is refilled, or until the end of the run.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_node::Node;
use moim_protocol::keyspace::META_BATCH;
use moim_storage::Family;

use super::World;
use crate::history::Operation;

/// Tracks the disks that were replaced by old copies.
#[derive(Debug, Default)]
pub(super) struct OldDisks {
    /// The nodes that have not noticed that their disks lack durable batches, each with the time
    /// since which it serves.
    unnoticed: BTreeMap<usize, Option<u64>>,
    /// For each node, the highest durable batch on any disk that it has lost. It is kept because an old copy may
    /// replace an empty disk.
    lost: BTreeMap<usize, u64>,
    /// Each node that served from an undetected old disk, with the period until it noticed or lost
    /// that disk too.
    served: Vec<(usize, u64, u64)>,
}

impl OldDisks {
    fn end(&mut self, node: usize, now_us: u64) {
        if let Some(Some(since_us)) = self.unnoticed.remove(&node) {
            self.served.push((node, since_us, now_us));
        }
    }
}

fn number(stored: &Bytes) -> Option<u64> {
    stored.as_ref().try_into().ok().map(u64::from_be_bytes)
}

impl World {
    /// The number of the last batch that survives a crash of a node.
    pub(super) fn durable_batch(&self, node: usize) -> Option<u64> {
        number(&self.servers[node].disk.get_synced(Family::Meta, META_BATCH)?)
    }

    /// Records that a node's disk was replaced. `before` is the last durable batch of the previous disk. A node notices
    /// an empty disk at once.
    pub(super) fn disk_was_replaced(&mut self, node: usize, before: Option<u64>) {
        self.old_disks.end(node, self.now_us);
        let lost = self.old_disks.lost.entry(node).or_default();
        *lost = before.unwrap_or(0).max(*lost);
        let lost = *lost;
        if self.durable_batch(node).is_some_and(|now| now < lost) {
            self.old_disks.unnoticed.insert(node, None);
        }
    }

    /// Forgets a machine's old disk, because a new node runs there.
    pub(super) fn forget_disk(&mut self, node: usize) {
        self.old_disks.end(node, self.now_us);
        self.old_disks.lost.remove(&node);
    }

    /// Whether a node's disk is an old copy, and no peer has told the node.
    pub(super) fn has_unnoticed_disk(&self, node: usize) -> bool {
        self.old_disks.unnoticed.contains_key(&node)
    }

    /// Returns the last batch that a node has written to an undetected old disk.
    pub(super) fn batch_of_old_disk(&self, node: usize) -> Option<u64> {
        self.old_disks.unnoticed.get(&node)?;
        number(&self.servers[node].disk.get(Family::Meta, META_BATCH)?)
    }

    /// Checks after a turn whether a node has learned of its old disk, or serves without knowing.
    /// The turn wrote `batches` batches, and `before` is the last earlier one. A node that has
    /// learned of it skips batch numbers. A refill is no evidence, because the copy may have been
    /// made during one, and the node then serves its filled partitions.
    pub(super) fn watch_old_disk(&mut self, node: usize, before: Option<u64>, batches: u64) {
        let Some(&since_us) = self.old_disks.unnoticed.get(&node) else { return };
        let begun = |node: &Node| node.stats().fillings > 0;
        let Some(has_begun) = self.servers[node].node.as_ref().map(begun) else { return };
        let skipped = before.zip(self.batch_of_old_disk(node)).map(|(before, now)| now - before);
        if has_begun || skipped.is_some_and(|numbers| numbers > batches) {
            self.old_disks.end(node, self.now_us);
        } else if since_us.is_none() && self.servers[node].serves() {
            self.count("old disks served unnoticed");
            self.old_disks.unnoticed.insert(node, Some(self.now_us));
        }
    }

    /// Counts the owners of a request's key that served from an undetected old disk since the
    /// request began.
    pub(super) fn old_copies(&self, entry: &Operation) -> u8 {
        let begun_us = entry.start.at_us;
        let OldDisks { unnoticed, served, .. } = &self.old_disks;
        let serving = unnoticed.iter().filter(|(_, since_us)| since_us.is_some());
        let ended = served.iter().filter(|&&(.., until_us)| until_us >= begun_us);
        let mut nodes: Vec<usize> =
            serving.map(|(&node, _)| node).chain(ended.map(|&(node, ..)| node)).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let Some(ring) = self.nodes().find_map(Node::record).filter(|_| !nodes.is_empty()) else {
            return u8::try_from(nodes.len()).unwrap_or(u8::MAX);
        };
        let partition =
            ring.partition_of(super::clients::namespace(&entry.key), entry.key.name.as_bytes());
        let copies = self.plan.copies();
        let owners = ring.ring.holders_of(partition, &copies);
        let old =
            owners.filter(|owner| self.index_of(*owner).is_some_and(|of| nodes.contains(&of)));
        u8::try_from(old.count()).unwrap_or(u8::MAX)
    }
}
