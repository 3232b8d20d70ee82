//! Notices that this node is cut off, so that its subscribers can move to another node before the network heals.

use moim_state::node_state::NodeState;

use super::routes::Route;

#[derive(Debug, Default)]
pub(super) struct Isolation {
    /// The number of ticks in a row at which this node was cut off.
    ticks: u32,
}

impl Isolation {
    /// Returns true once for each outage, when it has lasted for a request timeout.
    pub(super) fn on_tick(&mut self, has_subscribers: bool, state: &NodeState) -> bool {
        let is_watched = has_subscribers || self.ticks > 0;
        self.ticks = if is_watched && is_cut_off(state) { self.ticks.saturating_add(1) } else { 0 };
        self.ticks == state.options.request_timeout_ms / state.options.ping_interval_ms.max(1) + 1
    }
}

/// Whether this node has no route to some member that is probably alive. That holds if a peer reaches the member, or if most
/// members have no route.
fn is_cut_off(state: &NodeState) -> bool {
    let Some(record) = state.record() else { return false };
    let members = record.members.iter().map(|info| info.member.node);
    let lost: Vec<_> =
        members.filter(|&it| it != state.own() && Route::find(it, state).is_none()).collect();
    let is_reached = |&node| state.is_reached_by_a_peer(node);
    // In a large cluster, a peer can take seconds to report a lost member.
    2 * lost.len() > record.members.len()
        || (!state.peers.is_large() && lost.iter().any(is_reached))
}
