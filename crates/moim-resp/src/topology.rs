//! The slot table that this node shows to cluster clients, and its history.
//!
//! The table is flat: every healthy node (`health`) is a master, and each slot is led by the first
//! such node in its partition's order (`slot_order`). All 16384 slots are always covered, by this
//! node if need be. Clients miscount nodes that play two roles, and reject a table with gaps.
//!
//! Any node can serve any key, so a table that names the wrong node costs a hop but never an
//! answer. A node that is cut off from the majority also lists the members that it cannot reach. A
//! table that named only this node would keep clients where there is no quorum.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_core::ring::{Copies, Partition, PartitionCount, Slot};
use moim_protocol::membership::{ClusterRecord, MemberInfo};
use moim_protocol::namespace::Namespace;

use super::node::ServerNode;
use super::outdated_tables::Versions;
use super::redis_server::RedisServer;
use super::slot_order;
use super::slot_replies::SlotReplies;

/// The newest slot table of a node.
#[derive(Debug, Default)]
pub(crate) struct Topology {
    newest: RefCell<Option<Rc<SlotTable>>>,
}

impl Topology {
    /// The table as it is now; `None` before there is a ring.
    pub(crate) fn table(&self, server: &RedisServer) -> Option<Rc<SlotTable>> {
        let node = &server.node;
        node.record(|record| {
            let record = record?;
            let source = Source::of(server, record);
            let mut newest = self.newest.borrow_mut();
            if newest.as_ref().is_none_or(|table| table.source != source) {
                *newest = Some(Rc::new(SlotTable::new(node, record, source, newest.as_deref())));
            }
            newest.clone()
        })
    }

    /// The newest table, if it has all members of the current record. This is cheaper than
    /// [`Self::table`], but the table may name a node that has just failed.
    pub(crate) fn complete_table(&self, node: &ServerNode) -> Option<Rc<SlotTable>> {
        let record = node.borrow_record()?;
        self.newest.borrow().clone().filter(|table| {
            table.source.record == record.version
                && table.source.ring == record.ring.version()
                && table.source.present.len() == record.members.len()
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

/// The inputs of a table.
#[derive(Debug, PartialEq, Eq)]
struct Source {
    /// The versions of the cluster record and of its ring.
    record: u64,
    ring: u64,
    /// The nodes that may lead slots.
    present: BTreeSet<NodeId>,
    redirects_own_slots: bool,
}

impl Source {
    fn of(server: &RedisServer, record: &ClusterRecord) -> Self {
        let present = if server.is_cut_off() {
            server.node.present().into_iter().collect()
        } else {
            let members = record.members.iter().map(|info| info.member.node);
            members
                .filter(|it| server.is_healthy(*it) || server.is_alive_without_link(*it))
                .collect()
        };
        Self {
            record: record.version,
            ring: record.ring.version(),
            present,
            redirects_own_slots: server.redirects_own_slots.get(),
        }
    }
}

/// Which node leads each slot, at one moment.
#[derive(Debug)]
pub(crate) struct SlotTable {
    source: Source,
    own: NodeId,
    /// The members that clients are told of, in the record's order. This node is among them even
    /// without slots, because Lettuce rejects a table that lacks its sender.
    pub(crate) members: Vec<MemberInfo>,
    /// The other members that would be listed if they were healthy.
    pub(crate) omitted: Vec<NodeId>,
    partitions: PartitionCount,
    /// The leader of each partition.
    leaders: Vec<NodeId>,
    /// For each partition, whether this node leads it, or would lead it if it were healthy.
    is_own: Vec<bool>,
    replies: OnceCell<SlotReplies>,
    /// Counts this node's tables from 1.
    pub(crate) serial: u64,
    /// For each partition, the serial of the last table in which this node could not redirect it, or 0.
    last_led: Vec<u64>,
    /// The epoch of this table: the Unix time in seconds at which it was made, or one more than the epoch before if that
    /// is larger. A counter would begin again after a restart, and repeat an epoch for other slots.
    pub(crate) epoch: u64,
    /// For each node, the epoch in which it last gained or lost slots.
    node_epochs: VecMap<NodeId, u64>,
    /// How often a node has come into the table.
    arrivals: u64,
    /// The version of the first table with this ring.
    ring_since: u64,
}

impl SlotTable {
    /// Where copies are counted by data centre, only nodes of this data centre lead slots, so that clients stay in it.
    fn new(
        local: &ServerNode,
        record: &ClusterRecord,
        source: Source,
        previous: Option<&Self>,
    ) -> Self {
        let own = local.own_id();
        let is_by_centre = |policy: &Namespace| matches!(policy.n, Copies::Within(_));
        let by_centre = local.namespaces(|all| all.by_name("0").is_some_and(is_by_centre));
        let centre = record.member(own).filter(|_| by_centre).map(|info| &info.member.dc);
        let ring = centre.and_then(|centre| record.ring.within(centre)).unwrap_or(&record.ring);
        let is_listed = |node: NodeId| node == own || source.present.contains(&node);
        let near = record.members.iter().filter(|it| centre.is_none_or(|dc| *dc == it.member.dc));
        let members: Vec<_> =
            near.clone().filter(|it| is_listed(it.member.node)).cloned().collect();
        let omitted = near.map(|it| it.member.node).filter(|node| !is_listed(*node)).collect();
        let listed: BTreeSet<NodeId> = members.iter().map(|info| info.member.node).collect();
        let serial = previous.map_or(1, |table| table.serial + 1);
        let mut leaders = Vec::new();
        let mut is_own = Vec::new();
        let mut last_led = previous.map_or_default(|table| table.last_led.clone());
        let orders = local.namespaces(|all| slot_order::orders(record, ring, all.by_name("0")));
        last_led.resize(orders.len(), 0);
        for (mut order, last_led) in orders.into_iter().zip(&mut last_led) {
            order.retain(|node| listed.contains(node));
            let is_first = order.first().is_none_or(|first| *first == own);
            let leader =
                order.into_iter().find(|node| source.present.contains(node)).unwrap_or(own);
            if leader == own || (is_first && !source.redirects_own_slots) {
                *last_led = serial;
            }
            leaders.push(leader);
            is_own.push(is_first);
        }
        let arrivals = previous.map_or(0, |table| {
            let is_new = |node| !table.source.present.contains(node);
            table.arrivals + u64::from(source.present.iter().any(is_new))
        });
        let same_ring = previous.filter(|table| table.source.ring == source.ring);
        let ring_since = same_ring.map_or(source.ring + arrivals, |table| table.ring_since);
        let epoch = (local.now().wall_ms / 1_000).max(previous.map_or(1, |table| table.epoch + 1));
        let node_epochs = node_epochs(&members, &leaders, epoch, previous);
        Self {
            source,
            own,
            members,
            omitted,
            partitions: ring.partitions(),
            leaders,
            is_own,
            replies: OnceCell::new(),
            serial,
            last_led,
            epoch,
            node_epochs,
            arrivals,
            ring_since,
        }
    }

    /// The table in the forms that clients read.
    pub(crate) fn replies(&self) -> &SlotReplies {
        self.replies.get_or_init(|| SlotReplies::new(self))
    }

    /// The epoch in which a node last gained or lost slots. The cluster scan of valkey-glide compares it before and after
    /// it scans the node, to learn whether it has seen all keys of the slots that the node leads at the end.
    pub(crate) fn epoch_of(&self, node: NodeId) -> u64 {
        self.node_epochs.get(&node).copied().unwrap_or(self.epoch)
    }

    /// Grows with each new ring, and with each node that has come back. A departure moves no slot
    /// away from a healthy node, so that node has nothing to redirect.
    pub(crate) fn version(&self) -> u64 {
        self.source.ring + self.arrivals
    }

    /// The versions by which an outdated table is recognised.
    pub(crate) fn versions(&self) -> Versions {
        (self.version(), self.ring_since)
    }

    /// This node.
    pub(crate) fn own(&self) -> NodeId {
        self.own
    }

    /// The partitions that a command about all keys covers on this node's cluster port. They stay
    /// when the node leaves its table, so that a client with an older table misses no key.
    pub(crate) fn own_partitions(&self) -> impl Iterator<Item = Partition> {
        self.partitions.all().filter(|partition| self.is_own[usize::from(partition.get())])
    }

    /// Whether this node redirects every slot that another node can lead.
    pub(crate) fn redirects_own_slots(&self) -> bool {
        self.source.redirects_own_slots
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

    /// The leader of a slot, if this node may redirect the slot.
    pub(crate) fn other_leader(&self, slot: Slot) -> Option<&MemberInfo> {
        let at = self.index(slot);
        if self.last_led[at] == self.serial { None } else { self.member(self.leaders[at]) }
    }

    /// Whether this node has led a slot in any table after the one with this serial.
    pub(crate) fn has_led_after(&self, slot: Slot, serial: u64) -> bool {
        self.last_led[self.index(slot)] > serial
    }

    fn index(&self, slot: Slot) -> usize {
        usize::from(self.partitions.of(slot).get())
    }
}

/// The epoch of each member: the new one if its slots have changed since the previous table.
fn node_epochs(
    members: &[MemberInfo],
    leaders: &[NodeId],
    epoch: u64,
    previous: Option<&SlotTable>,
) -> VecMap<NodeId, u64> {
    let mut unchanged = previous.map_or_default(|table| table.node_epochs.clone());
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
