//! Chooses the coordinator of a write. That is this node if possible, an owner if the write
//! requires one, and a fallback if no owner is reachable.

use moim_core::NodeId;
use moim_protocol::api::{Action, Failure, NotReady};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Conflict;
use moim_protocol::rule::Safeguard;
use moim_replication::quorums::{Job, Origin, Quorums};
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

use super::Delivery;

impl Delivery {
    /// The reason to reject a forwarded write before doing any of it, if there is one.
    pub(super) fn refusal(
        &self,
        admitted: &AdmittedRequest,
        action: &Action,
        state: &NodeState,
    ) -> Option<Failure> {
        let is_queued = action.is_serialised() && self.queues.has(&admitted.target, state);
        if state.is_ahead() || (state.is_stopping() && !is_queued) {
            return Some(Failure::NotReady(NotReady::Stopping));
        }
        if Self::may_serve(admitted, action, state) { None } else { state.readiness().err() }
    }

    /// The next node to coordinate a write, among those that have not rejected it.
    ///
    /// - An update goes to the key's first reachable owner, which serialises it.
    /// - A `siblings` write goes to an owner that has all acknowledged writes, preferably this
    ///   node.
    /// - Any other write stays on this node, unless its disk is full.
    /// - If no owner is reachable, the write goes to the first fallback.
    ///
    /// A request that was forwarded to this node stays here unless it needs an owner. In that case
    /// it moves only to an owner that precedes this node, so that forwarding ends. It never returns
    /// to its sender, and skips owners that currently reject updates. A `siblings` write moves on
    /// only if this node is not an owner, which happens when the sender's ring is different.
    pub(super) fn next_coordinator(
        &self,
        job: &Job,
        action: &Action,
        refused: &[NodeId],
        state: &NodeState,
    ) -> Option<NodeId> {
        let Origin::Forwarded(from, _) = job.origin else {
            return Self::choose_coordinator(&job.admitted, action, refused, state);
        };
        let own = state.own();
        let admitted = &job.admitted;
        let is_for_owners = admitted.conflict == Conflict::Siblings
            && !admitted.owners.contains(&own)
            && state.keeps(Safeguard::SiblingsToOwners);
        if !(action.is_serialised() || is_for_owners) || state.is_stopping() {
            return Some(own);
        }
        let is_able = |node| {
            node != from
                && Self::can_take(node, admitted, action, state)
                && !self.handover.is_refused_by(node)
        };
        let before = admitted.owners.iter().copied().take_while(|&owner| owner != own);
        { before }.find(|&owner| is_able(owner)).or(Some(own))
    }

    /// Chooses the coordinator for a write from a local client, among the nodes that have not
    /// rejected it. Returns `None` if no node qualifies, in which case the caller may still try
    /// this node.
    fn choose_coordinator(
        admitted: &AdmittedRequest,
        action: &Action,
        refused: &[NodeId],
        state: &NodeState,
    ) -> Option<NodeId> {
        let own = state.own();
        let is_able = |node: NodeId| {
            let is_able = if node == own {
                state.has_room_for(admitted, action)
                    && Self::may_serve(admitted, action, state)
                    && !state.is_ahead()
            } else {
                Self::can_take(node, admitted, action, state)
            };
            is_able && !refused.contains(&node)
        };
        let serialised = action.is_serialised() && !state.has_bug(Mutation::UpdatesAnywhere);
        let here = admitted.conflict == Conflict::Lww || admitted.owners.contains(&own);
        if !serialised && here && is_able(own) {
            return Some(own);
        }
        let owner = admitted.owners.iter().copied().find(|&node| is_able(node));
        let is_out =
            |node| refused.contains(&node) || !Self::can_take(node, admitted, action, state);
        let other = owner.or_else(|| Quorums::next_fallback(admitted, is_out, state));
        if other.is_some() || !state.is_ahead() || admitted.conflict != Conflict::Lww {
            return other;
        }
        // This node's clock is too far ahead, so use any peer whose timestamps the owners accept.
        state.peers.connected().into_iter().find(|&node| !is_out(node))
    }

    /// Whether a peer can coordinate this request. A request with a local level
    /// must stay in this data centre, because a remote coordinator would count its own.
    fn can_take(
        node: NodeId,
        admitted: &AdmittedRequest,
        action: &Action,
        state: &NodeState,
    ) -> bool {
        let is_local = admitted.w.is_local() || (action.is_serialised() && admitted.r.is_local());
        let is_near = || state.placement.may_be_fallback(node, state.own(), &admitted.target);
        state.can_ask(node) && (!(is_local && admitted.has_near_owners()) || is_near())
    }

    /// Whether this node may coordinate a write of this key. A node that is not an owner always
    /// may.
    ///
    /// An owner creates no `siblings` version while it may lack acknowledged writes (INV-6). Its
    /// dots would be valid, but it does not count towards W, so an owner that does count serves the
    /// client sooner.
    ///
    /// An owner serialises no updates until its rejoin check has finished. Its own copies do not
    /// count yet, so its decisions would depend on which peers it has reached. Peers that have not
    /// reached it would meanwhile serialise the key elsewhere.
    pub(super) fn may_serve(
        admitted: &AdmittedRequest,
        action: &Action,
        state: &NodeState,
    ) -> bool {
        // Only its own region may change a lock table or a part.
        if action.is_serialised() && state.store.locks.is_foreign(admitted.target.key()) {
            return false;
        }
        let is_owner = admitted.owners.contains(&state.own());
        match admitted.conflict {
            _ if !is_owner || (action.is_read() && !action.is_serialised()) => true,
            Conflict::Siblings => {
                state.completeness.serves(admitted.target.partition, admitted.target.namespace)
            }
            Conflict::Lww => !action.is_serialised() || !state.completeness.is_rejoining(),
        }
    }
}
