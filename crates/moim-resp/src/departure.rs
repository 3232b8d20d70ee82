//! Moves Sentinel and cluster clients to other servers before this node stops.
//!
//! The node redirects its own slots only after its peers have heard of the stop. Until then, a peer
//! could redirect the client back.

use std::time::Duration;

use moim_core::NodeId;
use moim_protocol::status::MemberState;

use super::arguments::{Arguments, OwnedArguments};
use super::encode::Reply;
use super::redis_server::RedisServer;

/// The pause between two rounds of questions to the peers.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How long one round waits for its replies.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

impl RedisServer {
    /// Leaves this node's Sentinel answers and slot table, and keeps serving. Returns when the
    /// cluster port has begun to redirect all slots.
    pub async fn announce_stop(&self) {
        self.node.handle().shared().is_stop_announced.set(true);
        self.look_at_peers();
        self.await_informed_peers().await;
        self.redirects_own_slots.set(true);
        self.slot_table();
    }

    /// Whether this node is stopping, or will stop soon.
    pub(crate) fn is_stop_announced(&self) -> bool {
        self.node.handle().shared().is_stop_announced.get()
            || self.ends_after_replies()
            || self.is_draining()
    }

    async fn await_informed_peers(&self) {
        let own = self.node.own_id().0.to_string();
        let question = |_| OwnedArguments::of(&["cluster", "replicas", &own]);
        let mut peers = self.node.callable_peers();
        // Only members appear in slot tables.
        self.node.record(|record| {
            peers.retain(|peer| record.is_some_and(|it| it.member(*peer).is_some()));
        });
        while !peers.is_empty() {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let replies = self.call_peers(peers.clone(), question, PEER_TIMEOUT).await.replies;
            let is_informed = |reply: &Reply| reply.integer() != Some(0);
            peers.retain(|it| self.node.is_up(*it) && !replies.get(it).is_some_and(is_informed));
        }
    }

    /// Answers a stopping peer: 1 if this node no longer sends clients to it, and otherwise 0.
    pub(crate) fn confirm_departure(&self, question: Arguments<'_>) -> Reply {
        self.slot_table();
        let peer = String::from_utf8_lossy(question.get(2)).parse().map(NodeId);
        let is_known = peer.is_ok_and(|peer| self.node.agreed(peer) == MemberState::Stopping);
        Reply::Integer(is_known.into())
    }
}
