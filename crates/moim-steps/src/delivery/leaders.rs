//! The rules that all requests for a leader share, in fenced groups (`attempts`) and in consistent ones (`submission`).
//!
//! A request asks the owners in order, and an owner that has stalled or yields last
//! (`node_state/late`). While it waits, it probes a quiet leader, and leaves one that turns out to
//! have stalled. It keeps its id, by which a leader recognises a retry.

use moim_core::NodeId;
use moim_protocol::api::Action;
use moim_protocol::consensus::RequestKey;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

use super::{Delivery, Operation};

/// A request does not leave a stalled leader if it has more bytes than this. It may be the cause of the stall.
const SMALL_BYTES: usize = 64 << 10;

/// Whether a healthy leader answers this action soon.
pub(super) fn is_brief(action: &Action) -> bool {
    let bytes = match action {
        Action::Put { value, .. } => value.value().len(),
        _ => action.programs().iter().map(|it| it.code.weight()).sum(),
    };
    bytes <= SMALL_BYTES && action.watch().is_none()
}

/// Whether a request asks this owner only after the others.
pub(super) fn is_bypassed(owner: NodeId, admitted: &AdmittedRequest, state: &NodeState) -> bool {
    state.is_bypassed_in(admitted.target.namespace, &admitted.owners, owner)
}

/// Whether a brief request should leave its leader for the owner that `next` returns.
pub(super) fn should_leave(
    leader: NodeId,
    next: impl FnOnce() -> Option<NodeId>,
    admitted: &AdmittedRequest,
    state: &NodeState,
) -> bool {
    leader != state.own()
        && is_bypassed(leader, admitted, state)
        && state.now.mono_ms < admitted.deadline_mono_ms
        && next().is_some_and(|it| !is_bypassed(it, admitted, state))
}

/// Probes the leader of a brief request if it has gone quiet.
pub(super) fn probe_if_quiet(leader: NodeId, admitted: &AdmittedRequest, state: &mut NodeState) {
    let AdmittedRequest { target, owners, sets, .. } = admitted;
    let quiet_since_ms = state.now.mono_ms.saturating_sub(state.probe_after_ms() / 2);
    if state.peers.is_silent_since(leader, quiet_since_ms)
        && let Some(witness) = state.witness_against(leader, target.namespace, owners, *sets)
    {
        state.probe(leader, Some(witness));
    }
}

/// The time until the next probe for an attempt that was sent at this time. The probes become rarer.
pub(super) fn next_probe_ms(sent_mono_ms: u64, state: &NodeState) -> u64 {
    state.probe_after_ms().max((state.now.mono_ms - sent_mono_ms) / 2)
}

impl Delivery {
    /// Returns the id for a new request.
    pub(super) fn next_request_key(&mut self, state: &NodeState) -> RequestKey {
        self.last_submission += 1;
        RequestKey { origin: (state.own(), state.run), number: self.last_submission }
    }

    /// Retries the requests whose leader is bypassed, or can no longer be reached on their route.
    pub fn reroute(&mut self, state: &mut NodeState) {
        let is_held_up = |op: &Operation| match op {
            Operation::Attempt(op) => op.needs_other_route(state),
            Operation::Submission(op) => op.needs_other_route(state),
            Operation::Forward(_) | Operation::Snapshot(_) | Operation::RemoteRead(_) => false,
        };
        for id in self.operations.ids_where(is_held_up) {
            self.on_lost(id, state);
        }
    }
}
