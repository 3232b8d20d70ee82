//! Chooses the shard of this server that should coordinate a plain request.

use moim_core::NodeId;
use moim_protocol::api::{Action, Request};
use moim_state::owners::majority;

use super::Node;

impl Node {
    /// Returns the other shard of this server that coordinates a request's key, if that shard can take the request now.
    pub fn owning_shard(&self, request: &Request) -> Option<NodeId> {
        let (state, namespace) = (&self.state, request.namespace);
        let placement = &state.placement;
        let is_write = match request.action {
            // The other shard could not tell that a deadline comes from a wrong time.
            _ if placement.other_shards().is_empty() || state.lacks_time() => return None,
            Action::Get | Action::Peek => false,
            Action::Put { .. } | Action::Delete { .. } => true,
            _ => return None,
        };
        let policy = placement.policy(namespace).filter(|it| !it.is_consistent())?;
        let partition = placement.partition_of(namespace, &request.key)?;
        let (shard, copies) = placement.coordinating_shard(partition, policy)?;
        // Only a connection's own node keeps its weak writes and its notifications in order.
        let keeps_order = || {
            request.w.unwrap_or(policy.w).resolve(copies) >= majority(copies)
                && state.notifier(namespace).is_none()
        };
        (state.can_ask(shard)
            && state.peers.record_of(shard) == placement.version()
            && (!is_write || (keeps_order() && !state.is_full(shard))))
        .then_some(shard)
    }
}
