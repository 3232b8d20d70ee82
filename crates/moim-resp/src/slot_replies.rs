//! One slot table as the replies to `CLUSTER SLOTS`, `SHARDS` and `NODES`.
//!
//! A table can have thousands of ranges, and all clients ask for it after a failure. So each reply
//! is built once for a table, without an allocation for each range.

use std::cell::OnceCell;
use std::fmt::Write as _;

use moim_commands::{EncodedReply, Protocol, Reply};
use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_core::ring::SLOTS;

use super::topology::{SlotTable, host_and_port, is_name};

const WRITABLE: &str = "writing to a string cannot fail";

/// A node's name in Redis Cluster: forty hexadecimal digits, of which ours are the first sixteen.
pub(crate) fn node_name(node: NodeId) -> String {
    format!("{node}{:024}", 0)
}

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct SlotReplies {
    own: NodeId,
    masters: Vec<Master>,
    /// All slots in order, as the first and last slot of each range and its leader.
    ranges: Vec<([u16; 2], NodeId)>,
    /// This reply is the same in both protocols.
    slots: OnceCell<EncodedReply>,
    /// The replies in RESP2 and RESP3.
    shards: [OnceCell<EncodedReply>; 2],
    /// Each master's line of `CLUSTER NODES`, before and after the current time.
    lines: OnceCell<Vec<[String; 2]>>,
}

/// A member of the table.
#[derive(Debug)]
struct Master {
    node: NodeId,
    host: String,
    port: i64,
    peer_port: i64,
    epoch: u64,
    ranges: Vec<[u16; 2]>,
}

impl SlotReplies {
    pub(crate) fn new(table: &SlotTable) -> Self {
        let ranges = ranges(table);
        let mut by_leader = VecMap::<NodeId, Vec<[u16; 2]>>::new();
        for &(range, leader) in &ranges {
            by_leader.entry(leader).or_default().push(range);
        }
        let masters = table.members.iter().map(|info| {
            let node = info.member.node;
            let (host, port) = host_and_port(&info.cluster_address);
            Master {
                node,
                host: host.to_owned(),
                port,
                peer_port: host_and_port(&info.peer_address).1,
                epoch: table.epoch_of(node),
                ranges: by_leader.remove(&node).unwrap_or_default(),
            }
        });
        Self {
            own: table.own(),
            masters: masters.collect(),
            ranges,
            slots: OnceCell::new(),
            shards: Default::default(),
            lines: OnceCell::new(),
        }
    }

    /// The number of members that lead a slot.
    pub(crate) fn leading_nodes(&self) -> usize {
        self.masters.iter().filter(|master| !master.ranges.is_empty()).count()
    }

    pub(crate) fn slots(&self) -> &EncodedReply {
        self.slots.get_or_init(|| {
            let mut endpoints: VecMap<_, _> = self
                .masters
                .iter()
                .map(|it| (it.node, endpoint(it.node, &it.host, it.port)))
                .collect();
            let mut out = Vec::new();
            Reply::put_array_header(&mut out, self.ranges.len());
            for &(range, leader) in &self.ranges {
                Reply::put_array_header(&mut out, 3);
                for slot in range {
                    Reply::count(slot).encode(Protocol::Resp2, &mut out);
                }
                // This node leads the slots that no other node can lead, even if it is no member.
                let encoded = endpoints.entry(leader).or_insert_with(|| endpoint(leader, "", 0));
                out.extend_from_slice(encoded.as_bytes());
            }
            out.into()
        })
    }

    pub(crate) fn shards(&self, protocol: Protocol) -> &EncodedReply {
        self.shards[usize::from(protocol == Protocol::Resp3)].get_or_init(|| {
            EncodedReply::of(
                &Reply::Array(self.masters.iter().map(Master::shard).collect()),
                protocol,
            )
        })
    }

    /// The text of `CLUSTER NODES`, in which all other nodes have last answered at `wall_ms`.
    pub(crate) fn nodes(&self, wall_ms: u64) -> String {
        let lines =
            self.lines.get_or_init(|| self.masters.iter().map(|it| it.line(self.own)).collect());
        let now = wall_ms.to_string();
        let mut text = String::new();
        for (master, [start, end]) in self.masters.iter().zip(lines) {
            text.push_str(start);
            text.push_str(if master.node == self.own { "0" } else { &now });
            text.push_str(end);
        }
        text
    }
}

/// Joins neighbouring partitions with the same leader.
fn ranges(table: &SlotTable) -> Vec<([u16; 2], NodeId)> {
    let mut ranges: Vec<([u16; 2], NodeId)> = Vec::new();
    for (partition, node) in table.leaders() {
        let (first, last) = table.partitions().slots(partition);
        match ranges.last_mut() {
            Some(([_, end], leader)) if *leader == node => *end = last.get(),
            _ => ranges.push(([first.get(), last.get()], node)),
        }
    }
    assert_eq!(ranges.last().map(|([_, end], _)| *end), Some(SLOTS - 1), "every slot has a leader");
    ranges
}

/// A node as `CLUSTER SLOTS` shows it.
fn endpoint(node: NodeId, host: &str, port: i64) -> EncodedReply {
    let fields = vec![
        Reply::text(host),
        Reply::Integer(port),
        Reply::text(node_name(node)),
        Reply::Array(Vec::new()),
    ];
    EncodedReply::of(&Reply::Array(fields), Protocol::Resp2)
}

impl Master {
    fn shard(&self) -> Reply {
        let host = Reply::text(&self.host);
        let mut node = vec![
            (Reply::word("id"), Reply::text(node_name(self.node))),
            (Reply::word("port"), Reply::Integer(self.port)),
            (Reply::word("ip"), host.clone()),
            (Reply::word("endpoint"), host.clone()),
            (Reply::word("role"), Reply::word("master")),
            (Reply::word("replication-offset"), Reply::Integer(0)),
            (Reply::word("health"), Reply::word("online")),
        ];
        if is_name(&self.host) {
            node.push((Reply::word("hostname"), host));
        }
        let slots = self.ranges.as_flattened().iter().copied().map(Reply::count);
        Reply::map([
            ("slots", Reply::Array(slots.collect())),
            ("nodes", Reply::Array(vec![Reply::Map(node)])),
        ])
    }

    fn line(&self, own: NodeId) -> [String; 2] {
        let Self { node, host, port, peer_port, epoch, ranges } = self;
        let name = if is_name(host) { format!(",{host}") } else { String::new() };
        let flags = if *node == own { "myself,master" } else { "master" };
        let start = format!("{} {host}:{port}@{peer_port}{name} {flags} - 0 ", node_name(*node));
        let mut end = format!(" {epoch} connected");
        for [first, last] in ranges {
            write!(end, " {first}").expect(WRITABLE);
            if first != last {
                write!(end, "-{last}").expect(WRITABLE);
            }
        }
        end.push('\n');
        [start, end]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_a_name_of_forty_digits() {
        assert_eq!(node_name(NodeId(0xab)).len(), 40);
        assert!(node_name(NodeId(0xab)).starts_with("00000000000000ab"));
    }
}
