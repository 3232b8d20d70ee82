//! Decides which nodes clients may be sent to. The Sentinel and the slot table share this rule.
//!
//! The rule follows this node's own links, and does not wait for the members to agree. A client
//! asks just after a failure, and backs off if it gets the failed server again. Leaving out a
//! healthy node costs at most a hop.

use moim_core::NodeId;
use moim_protocol::status::MemberState;

use super::redis_server::RedisServer;

impl RedisServer {
    /// Whether clients may be sent to a node.
    pub(crate) fn is_healthy(&self, node: NodeId) -> bool {
        let local = &self.node;
        if !self.is_responsive(node) {
            return false;
        }
        if node == local.own_id() {
            return !self.is_stop_announced()
                && local.outage().is_none()
                && local.admission().is_ok();
        }
        self.is_staying(node)
    }

    /// Whether a node is connected, and neither silent nor waiting for its disk.
    pub(crate) fn is_responsive(&self, node: NodeId) -> bool {
        self.node.is_up(node) && !self.node.is_stuck(node)
    }

    /// Whether another server could take this server's clients. A brief silence does not count.
    pub fn has_successor(&self) -> bool {
        let own = self.node.own().member.machine;
        let Some(record) = self.node.borrow_record() else { return false };
        let mut members = record.members.iter().map(|info| &info.member);
        members.any(|it| it.machine != own && self.node.is_up(it.node) && self.is_staying(it.node))
    }

    /// A halted node keeps its links, so only gossip shows that it is down.
    fn is_staying(&self, peer: NodeId) -> bool {
        !matches!(self.node.agreed(peer), MemberState::Stopping | MemberState::Down)
    }
}
