//! Keeps a plain write that has failed from taking effect much later, in a namespace whose steps are fenced.
//!
//! A write that only one owner holds is invisible to most reads. It appears when repair spreads it, and then replaces all
//! revisions of the older value. So a coordinator stores its own copy only after another node has answered, and a node
//! that is cut off keeps nothing. If the coordinator is lost halfway, the owners repair its last keys (`replica/orphans`).

use moim_protocol::api::{Intent, ReplicaError};
use moim_protocol::message::{Message, OpId};
use moim_protocol::rule::FenceRule;
use moim_state::node_state::NodeState;

use super::votes::Vote;
use super::write::WriteOp;
use super::{Operation, Origin, Quorums};

/// When the coordinator's own replica gets a write.
#[derive(Debug)]
pub(super) enum OwnCopy {
    AtOnce,
    /// No other node has answered yet. This message waits, if this node is an owner or a fallback.
    Last(Option<Message>),
    /// The replica got the write at this time on the monotonic clock, after another node had answered.
    Released(u64),
}

impl OwnCopy {
    /// Drops the message of an earlier round. Returns whether that of the next one must wait.
    pub(super) fn begin_round(&mut self) -> bool {
        let Self::Last(waiting) = self else { return false };
        *waiting = None;
        true
    }
}

impl WriteOp {
    /// Makes a client's write reach another node before this one, if its level needs another node anyway.
    pub(super) fn store_own_copy_last(&mut self, state: &NodeState) {
        let applies = self.intent == Intent::Write
            && !matches!(self.origin, Some(Origin::Step(_)))
            && self.votes.needed() > 1
            && self.admitted.asks_voters()
            && state.keeps(FenceRule::OwnLast);
        if applies {
            self.own_copy = OwnCopy::Last(None);
        }
    }

    /// Lets this node store the write at once if one copy is enough under a new cluster record. It may now be the only owner.
    pub(super) fn stop_holding_sufficient_copy(&mut self) {
        if self.votes.needed() <= 1 {
            self.own_copy = OwnCopy::AtOnce;
        }
    }

    /// Sends the waiting write to this node's replica once another node has answered.
    pub(super) fn advance_own_copy(&mut self, state: &mut NodeState) {
        let OwnCopy::Last(waiting) = &mut self.own_copy else { return };
        if self.votes.got() > 0 || self.votes.is_contested() {
            if let Some(message) = waiting.take() {
                state.send(state.own(), self.reveals(state), message);
            }
            self.own_copy = OwnCopy::Released(state.now.mono_ms);
        }
    }

    /// Drops the waiting write if no other node will answer. Returns whether it has done so.
    pub(super) fn drop_own_copy(&mut self, state: &NodeState) -> bool {
        let OwnCopy::Last(waiting @ Some(_)) = &mut self.own_copy else { return false };
        let fallbacks = self.votes.awaited_fallbacks().map(|(node, _)| node);
        if self.votes.awaited().chain(fallbacks).any(|node| node != state.own()) {
            return false;
        }
        *waiting = None;
        self.votes.vote(state.own(), Vote::Failed(ReplicaError::Alone))
    }
}

impl Quorums {
    /// Keeps the message for this node's replica until another node has answered.
    pub(super) fn hold_own_copy(&mut self, id: OpId, message: Message) {
        if let Some(Operation::Write(op)) = self.operations.get_mut(id) {
            op.own_copy = OwnCopy::Last(Some(message));
        }
    }
}
