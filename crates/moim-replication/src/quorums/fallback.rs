//! Sloppy quorums: fallback nodes stand in for owners that cannot be reached (Dynamo, section 4.6).
//!
//! The coordinator prefers owners. It asks a fallback only when too few owners are reachable, when
//! a round can no longer succeed, or when an owner has not answered within `stand_in_after_ms`. The
//! guarantees of strict quorums therefore still hold whenever W, or R, owners answer. In one round,
//! a fallback stands in for a single owner and is never an owner itself. The failure that cut off
//! the owners may have cut off a fallback too, so the request checks again after the same delay and
//! asks the next fallback. A plain write also needs evidence that its owners have failed (`owners_first`).
//!
//! In a read, a fallback that holds the key counts towards R like an owner. A fallback without the
//! key counts only together with a current owner or a node that has the key. A key is therefore
//! never reported as missing just because all nodes that could know it were away.

use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::ReplicaError;
use moim_protocol::lease::STAND_IN_MS_MIN;
use moim_protocol::message::{Message, OpId, ReadPart};
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::{FenceRule, LeaseRule};
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{NodeState, Timer};

use super::failed_writes::OwnCopy;
use super::holders::{CopyState, Holder, HolderReply, ReadOp};
use super::votes::{Vote, VoteSummary};
use super::write::WriteOp;
use super::{Operation, Quorums};

/// After this many milliseconds, the state of a link is no longer taken for the start or end of this node's own outage.
const SETTLED_MS: u64 = 3_000;

/// Whether the link with a node has kept its state for [`SETTLED_MS`].
pub(super) fn is_settled(node: NodeId, state: &NodeState) -> bool {
    state.link_changed_mono_ms(node).is_none_or(|at_ms| at_ms + SETTLED_MS <= state.now.mono_ms)
}

impl ReadOp {
    /// Whether the read needs a fallback only because this node has just been cut off. The fallback then reaches the
    /// silent owners, and they have writes that the result would miss.
    pub(super) fn distrusts_fallbacks(&self, state: &NodeState) -> bool {
        let admitted = self.admitted();
        if self.holders.last().is_none_or(|last| !last.is_fallback)
            || !(self.is_sloppy() && admitted.asks_voters() && admitted.sets.in_force > 1)
            || !state.keeps(FenceRule::Consent)
        {
            return false;
        }
        let is_settled = |node| is_settled(node, state);
        let answered = || self.holders.iter().filter(|it| it.reply.state() != CopyState::Unknown);
        // If this node is its own fallback, the owners that have answered must tell whom they reach.
        let is_own_fallback = answered().any(|it| it.is_fallback && it.node == state.own());
        let witnesses =
            answered().filter(|it| it.node != state.own() && (it.is_fallback || is_own_fallback));
        witnesses.map(|it| it.node).any(|witness| {
            let is_cut_off = |owner: &&Holder| match owner.reply {
                HolderReply::Failed(ReplicaError::Unreachable | ReplicaError::NoAnswer(_)) => {
                    !(is_settled(witness) && is_settled(owner.node))
                }
                // The owner has sent a different digest, and its object is on the way.
                HolderReply::Asked(ReadPart::Object, _) if self.mismatch => true,
                // An owner may also be late because its disk is slow, so the read usually tries only once more.
                HolderReply::Asked(_, asked_ms) => {
                    asked_ms < admitted.started_mono_ms + u64::from(state.options.stand_in_after_ms)
                        || !(is_settled(witness) && is_settled(owner.node))
                }
                _ => false,
            };
            let owners = self.holders.iter().filter(|holder| !holder.is_fallback);
            owners.filter(is_cut_off).any(|owner| state.peer_reaches(witness, owner.node))
        })
    }
}

impl Quorums {
    /// Lets a read start again after a pause, unless an owner answers first.
    pub(super) fn read_again_soon(id: OpId, state: &mut NodeState) {
        state
            .timers
            .set(state.now.mono_ms + u64::from(state.options.read_retry_ms), Timer::ReadAgain(id));
    }

    pub fn on_read_again(&mut self, id: OpId, state: &mut NodeState) {
        if let Some(Operation::Read(read)) = self.operations.remove(id) {
            self.restart_read(id, read, state);
        }
    }

    /// The first reachable fallback for this key for which `asked` returns `false`.
    pub fn next_fallback(
        admitted: &AdmittedRequest,
        asked: impl Fn(NodeId) -> bool,
        state: &NodeState,
    ) -> Option<NodeId> {
        if !admitted.sloppy || !state.placement.has_others(&admitted.owners) {
            return None;
        }
        let mut fallbacks = state.placement.fallbacks_of(&admitted.target);
        // A request that began under an earlier ring may count one of today's fallbacks as an owner.
        fallbacks.find(|&node| {
            state.can_ask(node)
                && (!admitted.placing.is_narrow || state.remote_region_of(node).is_none())
                && !admitted.owners.contains(&node)
                && !asked(node)
        })
    }

    /// Sets the timer after which a request treats silent owners as late.
    pub(super) fn watch_owners(id: OpId, namespace: NamespaceId, state: &mut NodeState) {
        state.timers.set(Self::late_mono_ms(namespace, state), Timer::OwnersLate(id));
    }

    /// Whether a request that starts now could use a fallback if an owner is late.
    pub(super) fn may_seek_fallbacks(admitted: &AdmittedRequest, state: &NodeState) -> bool {
        admitted.sloppy
            && Self::late_mono_ms(admitted.target.namespace, state) < admitted.deadline_mono_ms
            && Self::next_fallback(admitted, |_| false, state).is_some()
    }

    /// The time at which owners that are asked now count as late.
    fn late_mono_ms(namespace: NamespaceId, state: &NodeState) -> u64 {
        let usual_ms = u64::from(state.options.stand_in_after_ms);
        let awaits_recalls = usual_ms < STAND_IN_MS_MIN
            && state.has_leases(namespace)
            && state.keeps(LeaseRule::Fallbacks);
        state.now.mono_ms + if awaits_recalls { STAND_IN_MS_MIN } else { usual_ms }
    }

    /// Asks fallbacks in place of the owners, and of the earlier fallbacks, that have not answered
    /// yet.
    pub fn on_owners_late(&mut self, id: OpId, state: &mut NodeState) {
        match self.operations.get_mut(id) {
            // An owner holds a later version, so restamp the write before asking any fallback.
            Some(Operation::Write(op)) if op.is_open() && op.votes.is_contested() => {
                self.begin_anew(id, state);
            }
            Some(Operation::Write(op)) if op.is_open() => {
                op.votes.owners_are_late();
                self.replace_silent_fallbacks(id, state);
                self.seek_fallbacks(id, state);
            }
            Some(Operation::Read(read)) => {
                let waited_ms = u64::from(state.options.stand_in_after_ms);
                read.are_late(state.now.mono_ms.saturating_sub(waited_ms));
                self.drive_read(id, state);
            }
            Some(Operation::Objects(_)) => return self.on_objects_late(id, state),
            _ => return,
        }
        let waiting = match self.operations.get(id) {
            Some(Operation::Write(op)) if op.is_open() => &op.admitted,
            Some(Operation::Read(read)) => read.admitted(),
            _ => return,
        };
        if Self::may_seek_fallbacks(waiting, state) {
            Self::watch_owners(id, waiting.target.namespace, state);
        }
    }

    /// A fallback for this owner that the write has not asked yet.
    fn write_fallback(op: &WriteOp, owner: NodeId, state: &NodeState) -> Option<NodeId> {
        let target = &op.admitted.target;
        let asked = |node| {
            op.votes.has_asked(node) || !state.placement.may_be_fallback(node, owner, target)
        };
        Self::next_fallback(&op.admitted, asked, state)
    }

    /// Asks as many fallbacks as the write needs to reach its level. Returns whether it waits for its owners instead.
    pub(super) fn seek_fallbacks(&mut self, id: OpId, state: &mut NodeState) -> bool {
        while let Some(Operation::Write(op)) = self.operations.get_mut(id) {
            let VoteSummary { shortage, short, .. } = op.votes.standing();
            if shortage == 0 {
                break;
            }
            // Some owners may have no fallback, for example if all nodes of their data centre are
            // owners.
            let fallback = |owner| Some((Self::write_fallback(op, owner, state)?, owner));
            // This node's replica is not late if it has not been asked yet.
            let is_asked =
                |&owner: &NodeId| owner != state.own() || !matches!(op.own_copy, OwnCopy::Last(_));
            let found = op.votes.vacant(short).filter(is_asked).find_map(fallback);
            let Some((node, owner)) = found else { break };
            if op.needs_owners_first(state) {
                return op.await_owners(id, state);
            }
            self.ask_write_fallback(id, node, owner, state);
        }
        false
    }

    /// Replaces the fallbacks of a write that have become unreachable, if others are available. A
    /// fallback that is merely slow is kept, because it will probably answer sooner than a new one.
    fn replace_silent_fallbacks(&mut self, id: OpId, state: &mut NodeState) {
        while let Some(Operation::Write(op)) = self.operations.get_mut(id) {
            let replacement = op.votes.awaited_fallbacks().find_map(|(node, owner)| {
                let next =
                    Self::write_fallback(op, owner, state).filter(|_| !state.can_ask(node))?;
                Some((node, next, owner))
            });
            let Some((silent, next, owner)) = replacement else { return };
            op.votes.vote(silent, Vote::Failed(state.why_not(silent)));
            self.ask_write_fallback(id, next, owner, state);
        }
    }

    fn ask_write_fallback(&mut self, id: OpId, node: NodeId, owner: NodeId, state: &mut NodeState) {
        let Some(Operation::Write(op)) = self.operations.get_mut(id) else { return };
        op.votes.appoint(node, owner);
        if let Some(atomic) = op.admitted.atomic {
            return self.outbox.add((id, op), (atomic, node, Some(owner)), state);
        }
        let (target, object) = (op.admitted.target.clone(), op.stored.encoded.clone());
        let (deadline, written) = (op.admitted.deadline_mono_ms, op.stored.header.written());
        let budget_ms = state.budget_ms(deadline);
        let (namespace, key) = (target.namespace, target.shared_key());
        let message = Message::Hint { op: id, namespace, key, owner, object, budget_ms };
        match &mut op.own_copy {
            OwnCopy::Last(waiting) if node == state.own() => *waiting = Some(message),
            _ => state.send(node, state.clock_bound_batch(written), message),
        }
    }

    /// Asks one more fallback for the key of a read. Returns whether there was one.
    pub(super) fn ask_read_fallback(&mut self, id: OpId, state: &mut NodeState) -> bool {
        let Some(Operation::Read(read)) = self.operations.get(id) else { return false };
        let target = &read.admitted().target;
        let asked = |node| {
            let may_be_fallback = |owner| state.placement.may_be_fallback(node, owner, target);
            read.has_asked(node) || !read.away().any(may_be_fallback)
        };
        let Some(node) = Self::next_fallback(read.admitted(), asked, state) else { return false };
        if let Some(Operation::Read(read)) = self.operations.get_mut(id) {
            read.add_fallback(node);
            if state.has_bug(Mutation::FallbacksKnowAbsence) {
                read.holders.iter_mut().for_each(|holder| holder.is_fallback = false);
            }
        }
        self.ask(id, node, ReadPart::Hinted, state);
        true
    }
}
