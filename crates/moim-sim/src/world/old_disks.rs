//! Keeps the snapshots that replace disks, and tracks the nodes that have not noticed theirs.
//!
//! A snapshot is put back only if every other member has heard of a later state of that disk, and
//! has written its clock bound since. That is the premise of the nodes' rule, so the checkers excuse
//! no quorum. This module watches the gossip, and does not ask the nodes what they remember.
//!
//! One excuse remains. A node that reaches no peer serves its own copies after a second, so a
//! request that asks only one replica may miss an acknowledged write.
//! `docs/reference/namespaces.md` says: "A server that is cut off serves requests at `ONE` from its own
//! copy"

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_node::Node;
use moim_protocol::Input;
use moim_protocol::keyspace::{META_BATCH, META_CLOCK_BOUND, META_RECORD, META_VOTES};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::message::Message;
use moim_storage::Family;

use super::World;
use super::disk::Disk;
use crate::history::Operation;
use crate::nemesis::Fault;

/// The snapshots, and the disks that they have replaced.
#[derive(Debug, Default)]
pub(super) struct OldDisks {
    snapshots: BTreeMap<usize, Snapshot>,
    unnoticed: BTreeMap<usize, Unnoticed>,
    /// Each node that served from an undetected old disk, and when that ended.
    served: Vec<(usize, u64)>,
}

/// A copy of a node's disk.
#[derive(Debug)]
struct Snapshot {
    disk: Disk,
    /// Its last batch.
    batch: u64,
    /// The peers that have heard of a later batch.
    witnesses: BTreeMap<usize, Witness>,
}

#[derive(Debug)]
struct Witness {
    /// The version of the owners at that time. A peer remembers only its co-owners.
    owners: u64,
    /// Its run and its clock bound at that time, until a later bound of that run is durable.
    unsynced: Option<(u32, u64)>,
}

/// An old disk whose node has not dropped its votes yet.
#[derive(Debug)]
struct Unnoticed {
    /// The name of the disk in those votes.
    name: u64,
    has_served: bool,
}

impl OldDisks {
    fn end(&mut self, node: usize, now_us: u64) {
        if self.unnoticed.remove(&node).is_some_and(|it| it.has_served) {
            self.served.push((node, now_us));
        }
    }
}

/// The number with which a stored value begins, or 0.
fn number(stored: Option<Bytes>) -> u64 {
    stored.and_then(|it| it.first_chunk().copied()).map_or(0, u64::from_be_bytes)
}

fn synced_number(disk: &Disk, key: &[u8]) -> u64 {
    number(disk.get_synced(Family::Meta, key))
}

impl World {
    /// Takes a snapshot of each member that has none, and a new one of `renewed`.
    pub(super) fn take_snapshots(&mut self, renewed: Option<usize>) {
        if !self.plan.nemesis.has_any(&[Fault::OldDisk]) {
            return;
        }
        for (node, server) in self.servers.iter().enumerate() {
            let is_due = renewed == Some(node) || !self.old_disks.snapshots.contains_key(&node);
            if is_due && server.disk.get_synced(Family::Meta, META_RECORD).is_some() {
                let disk = server.disk.copy();
                let batch = synced_number(&disk, META_BATCH);
                let snapshot = Snapshot { disk, batch, witnesses: BTreeMap::new() };
                self.old_disks.snapshots.insert(node, snapshot);
            }
        }
    }

    /// Returns the peers whose gossip tells `node` of a batch that their snapshots lack.
    pub(super) fn peers_past_their_snapshots(&self, node: usize, inputs: &[Input]) -> Vec<usize> {
        let Some(record) = self.servers[node].node.as_ref().and_then(Node::record) else {
            return Vec::new();
        };
        let is_past = |input: &Input| {
            let Input::Peer(from, Message::Gossip(entries)) = input else { return None };
            let peer = self.index_of(*from)?;
            let batch = self.old_disks.snapshots.get(&peer)?.batch;
            let is_heard = record.member(*from).is_some()
                && entries.iter().any(|it| it.member == *from && it.durable.0 > batch);
            is_heard.then_some(peer)
        };
        inputs.iter().filter_map(is_past).collect()
    }

    /// Updates the witnesses after a turn of `node`, in which it has heard of later batches of `peers`.
    pub(super) fn watch_witness(&mut self, node: usize, peers: &[usize]) {
        let server = &self.servers[node];
        let Some(record) = server.node.as_ref().and_then(Node::record) else { return };
        let owners = self.version_of_owners(record);
        for (peer, snapshot) in &mut self.old_disks.snapshots {
            let known = snapshot.witnesses.get_mut(&node).filter(|it| {
                it.owners == owners && it.unsynced.is_none_or(|it| it.0 == server.starts)
            });
            if let Some(witness) = known {
                witness.unsynced.take_if(|it| synced_number(&server.disk, META_CLOCK_BOUND) > it.1);
            } else if peers.contains(peer) {
                let bound_ms = number(server.disk.get(Family::Meta, META_CLOCK_BOUND));
                let unsynced = Some((server.starts, bound_ms));
                snapshot.witnesses.insert(node, Witness { owners, unsynced });
            }
        }
    }

    /// Returns a number that changes whenever a node may get another co-owner.
    fn version_of_owners(&self, record: &ClusterRecord) -> u64 {
        let has_other_copies = self.plan.nemesis.has_any(&[Fault::Copies, Fault::Namespace]);
        if has_other_copies || record.next.is_some() {
            record.version
        } else {
            record.ring.version()
        }
    }

    /// Whether a node has a snapshot, and all members on other servers know that it is old.
    pub(super) fn has_known_snapshot(&self, node: usize) -> bool {
        let (Some(snapshot), Some(record)) =
            (self.old_disks.snapshots.get(&node), self.latest_record())
        else {
            return false;
        };
        let owners = self.version_of_owners(record);
        let knows = |peer: usize| {
            let witness = snapshot.witnesses.get(&peer);
            witness.is_some_and(|it| it.owners == owners && it.unsynced.is_none())
        };
        let members = record.members.iter().filter_map(|info| self.index_of(info.member.node));
        let mut peers = members.filter(|&peer| self.server_of(peer) != self.server_of(node));
        // A node with the only copy of its keys has no co-owner.
        self.plan.shape.n > 1 && peers.all(knows)
    }

    /// Replaces the disk of a node that is down with its snapshot, or with an empty disk.
    pub(super) fn replace_disk(&mut self, node: usize, by_snapshot: bool) {
        let snapshot = self.old_disks.snapshots.remove(&node);
        self.forget_disk(node);
        match snapshot {
            Some(Snapshot { disk, .. }) if by_snapshot => {
                let name = synced_number(&disk, META_VOTES);
                self.old_disks.unnoticed.insert(node, Unnoticed { name, has_served: false });
                self.servers[node].disk.replace(disk);
            }
            _ => self.servers[node].disk.replace(Disk::default()),
        }
    }

    /// Forgets all that depends on a machine's disk, because it has another one.
    pub(super) fn forget_disk(&mut self, node: usize) {
        self.old_disks.end(node, self.now_us);
        self.old_disks.snapshots.remove(&node);
        self.forget_witness(node);
    }

    /// Records that a node may have lost its memory of the other disks.
    pub(super) fn forget_witness(&mut self, node: usize) {
        for snapshot in self.old_disks.snapshots.values_mut() {
            snapshot.witnesses.remove(&node);
        }
    }

    /// Whether a node's disk is an old copy, and no peer has told the node.
    pub(super) fn has_unnoticed_disk(&self, node: usize) -> bool {
        self.old_disks.unnoticed.contains_key(&node)
    }

    /// Checks after a turn whether a node has learned of its old disk, or serves without knowing.
    pub(super) fn watch_old_disk(&mut self, node: usize) {
        let Some(unnoticed) = self.old_disks.unnoticed.get_mut(&node) else { return };
        let server = &self.servers[node];
        if synced_number(&server.disk, META_VOTES) != unnoticed.name {
            self.old_disks.end(node, self.now_us);
        } else if server.node.as_ref().is_some_and(|it| it.stats().old_disks == 0) {
            unnoticed.has_served |= server.serves();
        }
    }

    /// Whether an owner of a request's key has served from an undetected old disk since the request
    /// began.
    pub(super) fn may_meet_old_disk(&self, entry: &Operation) -> bool {
        let OldDisks { unnoticed, served, .. } = &self.old_disks;
        let serving = unnoticed.iter().filter(|(_, it)| it.has_served).map(|(&node, _)| node);
        let ended = served.iter().filter(|&&(_, until_us)| until_us >= entry.start.at_us);
        let nodes: Vec<usize> = serving.chain(ended.map(|&(node, _)| node)).collect();
        if nodes.is_empty() {
            return false;
        }
        let Some(record) = self.nodes().find_map(Node::record) else { return true };
        let partition =
            record.partition_of(super::clients::namespace(&entry.key), entry.key.name.as_bytes());
        let copies = self.plan.copies();
        let mut owners = record.ring.holders_of(partition, &copies);
        owners.any(|owner| self.index_of(owner).is_some_and(|of| nodes.contains(&of)))
    }
}
