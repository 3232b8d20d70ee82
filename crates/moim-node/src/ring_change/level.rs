//! Raising the feature level. It is one change of the cluster record, and needs every member connected with a version that
//! supports the new level.
//!
//! A member can still be rolled back between that check and the decision. Nothing is lost then. The member's vote does not count,
//! the others disconnect it when they adopt the record, and it catches up when it is upgraded again. A member that has voted for the
//! record cannot be rolled back, because the server marks its directory before it stores the vote ([`crate::Node::stored_level`]).

use moim_core::NodeId;
use moim_protocol::membership::{ClusterRecord, FeatureLevel};
use moim_protocol::status::{LevelBlocker, LevelView};
use moim_state::node_state::NodeState;

/// The current level, and the nodes that keep the cluster from reaching the latest one.
pub(crate) fn level_view(state: &NodeState) -> LevelView {
    let (level, latest) = (state.feature_level(), FeatureLevel::LATEST);
    let blockers = if level < latest { blockers(latest, state) } else { Vec::new() };
    LevelView { level, latest, blockers }
}

/// The record that follows one of a retired level. It needs only a majority, because every connected node already runs at
/// the base level.
pub(super) fn raised_to_base(record: &ClusterRecord) -> ClusterRecord {
    ClusterRecord { version: record.version + 1, level: FeatureLevel::BASE, ..record.clone() }
}

/// Rejects a level that some node may not support.
pub(super) fn check(level: FeatureLevel, state: &NodeState) -> Result<(), String> {
    let blockers: Vec<_> = blockers(level, state).iter().map(ToString::to_string).collect();
    if blockers.is_empty() {
        return Ok(());
    }
    Err(format!("the feature level cannot be raised to {level} yet: {}", blockers.join("; ")))
}

/// The members that are not connected, and the connected nodes that are too old. A node that is
/// about to join counts too.
fn blockers(level: FeatureLevel, state: &NodeState) -> Vec<LevelBlocker> {
    let is_awaited = |node: NodeId| {
        state.record().is_some_and(|record| record.member(node).is_some())
            && !state.placement.is_gone(node)
    };
    let mut blockers = Vec::new();
    for (node, peer) in state.peers.iter() {
        let protocol = peer.connected_protocol();
        let blocks = protocol.map_or_else(|| is_awaited(node), |spoken| spoken < level.protocol());
        if blocks {
            blockers.push(LevelBlocker { info: peer.info.clone(), protocol });
        }
    }
    blockers
}
