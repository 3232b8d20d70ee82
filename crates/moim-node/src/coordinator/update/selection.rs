//! Which node coordinates a change: this one, if it may; an owner, if only owners can; who may stand in for one, if none is there.

use moim_core::NodeId;

use crate::admitted::Admitted;
use crate::api::{Action, Failure, NotReady};
use crate::coordinator::{Coordinator, Job, Origin};
use crate::membership::REVISIONS_SINCE;
use crate::namespace::Conflict;
use crate::turn::Turn;

impl Coordinator {
    /// Why a forwarded change is not coordinated here, if it is not: nothing of it has been done then.
    pub(in crate::coordinator) fn refusal(
        &self,
        admitted: &Admitted,
        action: &Action,
        turn: &Turn,
    ) -> Option<Failure> {
        let is_queued = action.is_serialised() && self.updates.has(&admitted.target, turn);
        if turn.is_ahead() || (turn.is_stopping() && !is_queued) {
            return Some(Failure::NotReady(NotReady::Stopping));
        }
        if Self::may_serve(admitted, action, turn) { None } else { turn.readiness().err() }
    }

    /// Who is to coordinate a change next, of those that have not refused it: an update the key's first reachable owner, which
    /// serialises them; in `siblings` any owner that has what was acknowledged, and this node if it is one; another one if this
    /// node's disk is full. Where no owner can be reached, the first that may stand in.
    ///
    /// What was forwarded to this node stays here, but for what an owner has to take. That goes on only to owners before this
    /// one, so that it comes to rest; not back to who sent it, and not to who refuses at present. In `siblings` it goes on only
    /// if this node is no owner, as when it was one by the ring of who sent it.
    pub(in crate::coordinator) fn next_coordinator(
        &self,
        job: &Job,
        action: &Action,
        refused: &[NodeId],
        turn: &Turn,
    ) -> Option<NodeId> {
        let Origin::Forwarded(from, _) = job.origin else {
            return Self::choose_coordinator(&job.admitted, action, refused, turn);
        };
        let own = turn.own();
        let admitted = &job.admitted;
        let is_for_owners =
            admitted.conflict == Conflict::Siblings && !admitted.owners.contains(&own);
        if !(action.is_serialised() || is_for_owners) || turn.is_stopping() {
            return Some(own);
        }
        let is_able = |node| {
            node != from
                && Self::can_take(node, admitted, action, turn)
                && !self.handover.is_refused_by(node)
        };
        let before = admitted.owners.iter().copied().take_while(|&owner| owner != own);
        { before }.find(|&owner| is_able(owner)).or(Some(own))
    }

    /// Who is to coordinate a change, of those that have not refused it; `None` if nobody else than perhaps this node.
    fn choose_coordinator(
        admitted: &Admitted,
        action: &Action,
        refused: &[NodeId],
        turn: &Turn,
    ) -> Option<NodeId> {
        let own = turn.own();
        let is_able = |node: NodeId| {
            let is_able = if node == own {
                turn.has_room_for(admitted.conflict, action)
                    && Self::may_serve(admitted, action, turn)
                    && !turn.is_ahead()
            } else {
                Self::can_take(node, admitted, action, turn)
            };
            is_able && !refused.contains(&node)
        };
        let serialised = action.is_serialised();
        let here = admitted.conflict == Conflict::Lww || admitted.owners.contains(&own);
        if !serialised && here && is_able(own) {
            return Some(own);
        }
        let owner = admitted.owners.iter().copied().find(|&node| is_able(node));
        let is_out =
            |node| refused.contains(&node) || !Self::can_take(node, admitted, action, turn);
        let other = owner.or_else(|| Self::next_fallback(admitted, is_out, turn));
        if other.is_some() || !turn.is_ahead() || admitted.conflict != Conflict::Lww {
            return other;
        }
        // Any clock will do that the owners follow.
        turn.peers.connected().into_iter().find(|&node| !is_out(node))
    }

    /// Whether a peer can be asked for this. Older versions do not know programs: while members are upgraded one after the
    /// other, the first owner that does takes them. A level that counts the owners of this data centre would count those of its own
    /// in another.
    fn can_take(node: NodeId, admitted: &Admitted, action: &Action, turn: &Turn) -> bool {
        let is_known = action.programs().is_empty() || turn.peers.speaks(node, REVISIONS_SINCE);
        let is_local = admitted.w.is_local() || (action.is_serialised() && admitted.r.is_local());
        let is_near = || turn.placement.may_be_fallback(node, turn.own(), &admitted.target);
        turn.can_ask(node) && is_known && (!(is_local && admitted.has_near_owners()) || is_near())
    }

    /// Whether this node may coordinate a change of a key that it owns; others may always.
    ///
    /// It makes no versions of a `siblings` object while it does not have what was acknowledged (INV-6). Its dots would
    /// be as good as any, but it does not count among W, so that the client waits for others while there are owners that
    /// count. It serialises nothing before all members have spoken after its start: its own copies do not count yet, so
    /// what it decided on would depend on having met the others, and those that have not met it serialise elsewhere.
    pub(in crate::coordinator) fn may_serve(
        admitted: &Admitted,
        action: &Action,
        turn: &Turn,
    ) -> bool {
        let is_owner = admitted.owners.contains(&turn.own());
        match admitted.conflict {
            _ if !is_owner || (action.is_read() && !action.is_serialised()) => true,
            Conflict::Siblings => turn.copies.is_filled(admitted.target.partition),
            Conflict::Lww => !action.is_serialised() || !turn.copies.is_rejoining(),
        }
    }
}
