//! The slot table that this node shows to cluster clients, and its history.
//!
//! The table is flat: every node that is not down is a master, each slot is led by the first such node of its partition's
//! preference list, and all 16384 slots are always covered, by this node if need be. Clients miscount nodes that play two
//! roles, and reject a table with gaps. Any node can serve any key, so a table that names the wrong node costs a hop but
//! never an answer. A node that may be cut off from the majority leaves no member out: a table that named only this node
//! would keep clients where there is no quorum.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;

use moim_core::NodeId;
use moim_core::quorum::COPIES_MAX;
use moim_core::ring::{Copies, Partition, PartitionCount, Slot};
use moim_protocol::membership::{ClusterRecord, MemberInfo};
use moim_protocol::namespace::Namespace;

use super::node::ServerNode;

/// The newest slot table of a node.
#[derive(Debug, Default)]
pub(crate) struct Topology {
    newest: RefCell<Option<Rc<SlotTable>>>,
}

impl Topology {
    /// The table as it is now; `None` before there is a ring.
    pub(crate) fn table(&self, node: &ServerNode) -> Option<Rc<SlotTable>> {
        let present = node.present();
        node.record(|record| {
            let record = record?;
            let source = Source { record: record.version, ring: record.ring.version(), present };
            let mut newest = self.newest.borrow_mut();
            if newest.as_ref().is_none_or(|table| table.source != source) {
                *newest = Some(Rc::new(SlotTable::new(node, record, source, newest.as_deref())));
            }
            newest.clone()
        })
    }

    /// [`SlotTable::version`], or 0 before there is a ring. This is cheaper than [`Self::table`], but counts a node that has
    /// come back only after the next call of that.
    pub(crate) fn version(&self, node: &ServerNode) -> u64 {
        let arrivals = self.newest.borrow().as_ref().map_or(0, |table| table.arrivals);
        match node.ring_version() {
            0 => 0,
            ring => ring + arrivals,
        }
    }
}

/// The inputs of a table: versions of the cluster record and its ring, and the nodes that are not down, this one first.
#[derive(Debug, PartialEq, Eq)]
struct Source {
    record: u64,
    ring: u64,
    present: Vec<NodeId>,
}

/// Which node leads each slot, at one moment.
#[derive(Debug)]
pub(crate) struct SlotTable {
    source: Source,
    /// The members that clients are told of, in the record's order.
    pub(crate) members: Vec<MemberInfo>,
    partitions: PartitionCount,
    /// The leader of each partition.
    leaders: Vec<NodeId>,
    /// Counts this node's tables from 1.
    pub(crate) serial: u64,
    /// For each partition, the serial of the last table in which this node led it; 0 if it never did.
    last_led: Vec<u64>,
    /// The epoch of this table: the Unix time in seconds at which it was made, or one more than the epoch before if that
    /// is larger. A counter would begin again after a restart, and repeat an epoch for other slots.
    pub(crate) epoch: u64,
    /// For each node, the epoch in which it last gained or lost slots.
    node_epochs: BTreeMap<NodeId, u64>,
    /// How often a node has come into the table.
    arrivals: u64,
}

impl SlotTable {
    /// Where copies are counted by data centre, only nodes of this data centre lead slots, so that clients stay in it.
    fn new(
        local: &ServerNode,
        record: &ClusterRecord,
        source: Source,
        previous: Option<&Self>,
    ) -> Self {
        let own = source.present[0];
        let is_by_centre = |policy: &Namespace| matches!(policy.n, Copies::Within(_));
        let by_centre = local.namespaces(|all| all.by_name("0").is_some_and(is_by_centre));
        let centre = record.member(own).filter(|_| by_centre).map(|info| &info.member.dc);
        let ring = centre.and_then(|centre| record.ring.within(centre)).unwrap_or(&record.ring);
        let is_listed = |info: &&MemberInfo| {
            source.present.contains(&info.member.node)
                && centre.is_none_or(|centre| *centre == info.member.dc)
        };
        let members: Vec<_> = record.members.iter().filter(is_listed).cloned().collect();
        let listed: BTreeSet<NodeId> = members.iter().map(|info| info.member.node).collect();
        let copies = local.namespaces(|all| Some(all.by_name("0")?.n.clone()));
        // The first reachable owner leads a consistent group, so clients should go there.
        let is_consistent =
            local.namespaces(|all| all.by_name("0").is_some_and(Namespace::is_consistent));
        let mut successions = Successions::default();
        let mut leader = |partition| {
            let mut owners: Vec<NodeId> = ring.owners_of(partition, COPIES_MAX).collect();
            if let Some(copies) = &copies {
                record.order_successors(partition, copies, &mut owners);
                // All versions in a cluster must use this order, or redirections would loop.
                if !is_consistent {
                    let holders: Vec<NodeId> = record.ring.holders_of(partition, copies).collect();
                    let count = owners.iter().take_while(|it| holders.contains(it)).count();
                    successions.spread(&mut owners[..count]);
                }
            }
            owners.into_iter().find(|owner| listed.contains(owner))
        };
        let partitions = ring.partitions();
        let leaders: Vec<_> = partitions.all().map(|each| leader(each).unwrap_or(own)).collect();

        let serial = previous.map_or(1, |table| table.serial + 1);
        let led_before = |at| previous.and_then(|table| table.last_led.get(at).copied());
        let last_led = |(at, leader): (usize, &NodeId)| {
            if *leader == own { serial } else { led_before(at).unwrap_or(0) }
        };
        let last_led = leaders.iter().enumerate().map(last_led).collect();
        let arrivals = previous.map_or(0, |table| {
            let is_new = |node| !table.source.present.contains(node);
            table.arrivals + u64::from(source.present.iter().any(is_new))
        });
        let epoch = (local.now().wall_ms / 1_000).max(previous.map_or(1, |table| table.epoch + 1));
        let node_epochs = node_epochs(&members, &leaders, epoch, previous);
        Self {
            source,
            members,
            partitions,
            leaders,
            serial,
            last_led,
            epoch,
            node_epochs,
            arrivals,
        }
    }

    /// The epoch in which a node last gained or lost slots. The cluster scan of valkey-glide compares it before and after
    /// it scans the node, to learn whether it has seen all keys of the slots that the node leads at the end.
    pub(crate) fn epoch_of(&self, node: NodeId) -> u64 {
        self.node_epochs.get(&node).copied().unwrap_or(self.epoch)
    }

    /// Grows with each change that clients do not notice by themselves: a new ring, or a node that has come back. They
    /// notice a node that has gone, because their connection to it fails.
    pub(crate) fn version(&self) -> u64 {
        self.source.ring + self.arrivals
    }

    /// This node.
    pub(crate) fn own(&self) -> NodeId {
        self.source.present[0]
    }

    /// Every partition with its leader, in the order of the slots.
    pub(crate) fn leaders(&self) -> impl Iterator<Item = (Partition, NodeId)> {
        self.partitions.all().zip(self.leaders.iter().copied())
    }

    /// How slots are grouped into partitions.
    pub(crate) fn partitions(&self) -> PartitionCount {
        self.partitions
    }

    /// A member of the table.
    pub(crate) fn member(&self, node: NodeId) -> Option<&MemberInfo> {
        self.members.iter().find(|info| info.member.node == node)
    }

    /// The leader of a slot, unless that is this node.
    pub(crate) fn other_leader(&self, slot: Slot) -> Option<&MemberInfo> {
        let leader = self.leaders[self.index(slot)];
        if leader == self.own() { None } else { self.member(leader) }
    }

    /// Whether this node has led a slot in any table after the one with this serial.
    pub(crate) fn has_led_after(&self, slot: Slot, serial: u64) -> bool {
        self.last_led[self.index(slot)] > serial
    }

    fn index(&self, slot: Slot) -> usize {
        usize::from(self.partitions.of(slot).get())
    }
}

/// For each pair of nodes, the number of partitions that the second takes over if the first is down.
#[derive(Default)]
struct Successions(BTreeMap<(NodeId, NodeId), u32>);

impl Successions {
    /// Gives the second place to the owner that takes over the fewest partitions of the first owner so far.
    fn spread(&mut self, owners: &mut [NodeId]) {
        let [first, others @ ..] = owners else { return };
        others.sort_by_key(|&other| self.0.get(&(*first, other)).copied());
        if let Some(&second) = others.first() {
            *self.0.entry((*first, second)).or_default() += 1;
        }
    }
}

/// The epoch of each member: the new one if its slots have changed since the previous table.
fn node_epochs(
    members: &[MemberInfo],
    leaders: &[NodeId],
    epoch: u64,
    previous: Option<&SlotTable>,
) -> BTreeMap<NodeId, u64> {
    let mut unchanged = previous.map(|table| table.node_epochs.clone()).unwrap_or_default();
    let before = previous.map_or(&[][..], |table| &table.leaders);
    for (old, new) in before.iter().zip(leaders).filter(|(old, new)| old != new) {
        unchanged.remove(old);
        unchanged.remove(new);
    }
    let nodes = members.iter().map(|info| info.member.node);
    nodes.map(|node| (node, unchanged.get(&node).copied().unwrap_or(epoch))).collect()
}

/// Splits an address into host and port, and removes the brackets of an IPv6 host.
pub(crate) fn host_and_port(address: &str) -> (&str, i64) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    (host, port.parse().unwrap_or(0))
}

/// Whether a host is a name and not an IP address.
pub(crate) fn is_name(host: &str) -> bool {
    host.parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_taken_apart() {
        assert_eq!(host_and_port("127.0.0.1:7101"), ("127.0.0.1", 7101));
        assert_eq!(host_and_port("[::1]:7101"), ("::1", 7101));
        assert_eq!(host_and_port("kv-0.kv.svc:6479"), ("kv-0.kv.svc", 6479));
        assert!(is_name("kv-0.kv.svc") && !is_name("::1") && !is_name("10.0.0.1"));
    }
}
