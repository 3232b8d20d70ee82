//! The check at startup for an outdated disk, such as a restored backup or a machine snapshot.
//!
//! A node cannot tell by itself that its disk is an old copy. Its co-owners send the last state that they have seen in
//! their hellos (`disk_history`). Every peer also has the node's highest durable batch in memory, and includes it in the
//! first gossip message on each connection.
//!
//! Until all peers have reported, the node answers *not ready* for its own replicas, because its answers or votes could
//! contradict acknowledged writes (INV-6). Meanwhile it stores incoming writes and coordinates requests, but does not
//! serialise updates. It waits at most [`REJOIN_CHECK_MS`] for unreachable members, so that a lone survivor can serve.
//! A peer that connects later is still heard before the two count towards a quorum.

use moim_core::NodeId;
use moim_core::maps::VecSet;
use moim_protocol::membership::ClusterRecord;

/// How long to wait for members that do not report.
const REJOIN_CHECK_MS: u64 = 1_000;

/// The members that have not yet reported what they remember about this node.
#[derive(Debug)]
pub struct RejoinCheck {
    awaited: VecSet<NodeId>,
    until_mono_ms: u64,
}

impl RejoinCheck {
    /// Starts the check. Returns `None` if the node has no peers.
    pub fn new(own: NodeId, record: Option<&ClusterRecord>, mono_ms: u64) -> Option<Self> {
        let members = record?.members.iter().map(|info| info.member.node);
        let awaited: VecSet<_> = members.filter(|&node| node != own).collect();
        (!awaited.is_empty()).then_some(Self { awaited, until_mono_ms: mono_ms + REJOIN_CHECK_MS })
    }

    /// Records that a member has sent its gossip, which includes what it remembers about this node.
    pub fn answered(&mut self, from: NodeId) {
        self.awaited.remove(&from);
    }

    /// Whether all members have reported or the timeout has passed.
    pub fn is_over(&self, mono_ms: u64) -> bool {
        self.awaited.is_empty() || self.until_mono_ms <= mono_ms
    }

    /// Returns the number of members that have not reported yet.
    pub(crate) fn awaited(&self) -> usize {
        self.awaited.len()
    }
}
