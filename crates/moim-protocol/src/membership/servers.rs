//! The members that are shards of one server, and the weights of a server that adds shards.

use moim_core::NodeId;
use moim_core::ring::Member;
use moim_core::sort::CompactSort as _;

use super::ClusterRecord;

/// The weight with which an added shard asks to join. It gets a part of its server's weight instead.
pub const SHARED_WEIGHT: u32 = 0;

impl ClusterRecord {
    /// The members in the same process as `node`, including itself. They share a machine and an HTTP port.
    pub fn server_of(&self, node: NodeId) -> Vec<NodeId> {
        let Some(own) = self.member(node) else { return Vec::new() };
        let shards = self.members.iter().filter(|it| {
            it.member.machine == own.member.machine && it.http_address == own.http_address
        });
        shards.map(|it| it.member.node).collect()
    }

    /// Whether the running change adds shards to the server of `node`. That cannot be undone, because the server's directory
    /// has them already.
    pub fn adds_shards_beside(&self, node: NodeId) -> bool {
        let Some(next) = &self.next else { return false };
        let mut shards = self.server_of(node);
        shards.retain(|&it| next.member(it).is_some());
        shards.iter().any(|&it| self.is_in_force(it))
            && shards.iter().any(|&it| !self.is_in_force(it))
    }

    /// Divides the weight of a server among its shards in `members`, if `joiner` has been added to that server.
    pub fn share_weight(&self, joiner: &Member, members: &mut [Member]) {
        if joiner.weight != SHARED_WEIGHT {
            return;
        }
        let server = self.server_of(joiner.node);
        let mut shards: Vec<_> =
            members.iter_mut().filter(|it| server.contains(&it.node)).collect();
        let total = shards.iter().fold(0_u32, |total, it| total.saturating_add(it.weight));
        let count = u32::try_from(shards.len()).unwrap_or(u32::MAX);
        shards.compact_sort_by_key(|it| (!self.is_in_force(it.node), it.node));
        for (at, shard) in (0..).zip(shards) {
            shard.weight = (total / count + u32::from(at < total % count)).max(1);
        }
    }
}
