//! Decides which nodes clients may be sent to. The Sentinel and the slot table share this rule.
//!
//! The rule follows this node's own links, and does not wait for the members to agree. A client
//! asks just after a failure, and backs off if it gets the failed server again.
//!
//! The slot table lists a node again if only the link to it has failed. The nodes divide `SCAN` and
//! `FLUSHDB` by their own tables, so those commands return `-TRYAGAIN` until then.

use moim_core::NodeId;
use moim_protocol::NodeApi;
use moim_protocol::status::MemberState;

use super::redis_server::RedisServer;

/// The last heartbeat of a failed node may still arrive through other members for this long.
const LATE_HEARTBEAT_MS: u64 = 2_000;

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

    /// Whether the link to a peer has failed, but other members reach it and its heartbeats have continued to arrive.
    pub(crate) fn is_alive_without_link(&self, peer: NodeId) -> bool {
        let local = &self.node;
        let may_be_alive = matches!(local.agreed(peer), MemberState::Alive | MemberState::Suspect);
        if local.is_up(peer) || !may_be_alive || !self.is_reached_only_by_others(peer) {
            return false;
        }
        let Some(link) = local.peers().into_iter().find(|it| it.info.member.node == peer) else {
            return false;
        };
        // Compare recorded times. A heartbeat's age dates from the last turn, and comparing it with the clock makes the table flicker.
        let late_until_ms = link.since_mono_ms + LATE_HEARTBEAT_MS;
        let members = local.handle().view(NodeApi::members);
        members.iter().any(|it| it.info.member.node == peer && it.heartbeat_mono_ms > late_until_ms)
    }

    /// Whether this node has lost a peer that other members still reach, and therefore list.
    pub(crate) fn is_reached_only_by_others(&self, peer: NodeId) -> bool {
        self.is_staying(peer) && self.node.handle().view(|it| it.is_reached_only_by_others(peer))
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
