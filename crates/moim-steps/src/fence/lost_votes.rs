//! Ends the time in which a node's lost votes matter.
//!
//! An acknowledged entry may have had only two votes, and a lost disk may have had one of them. A
//! takeover that relies on the new disk therefore waits for all owners (`takeover`). That must not
//! last for ever, or one unreachable owner would block a group that has been idle since the loss.
//!
//! So the node asks its co-owners whether they still have a vote from before the loss. Once each
//! has said no, all those entries are finished or replaced, and the node counts like any other.

use moim_core::NodeId;
use moim_protocol::message::Message;
use moim_protocol::message::fence::{FenceMessage, VoteLoss};
use moim_protocol::rule::FenceRule;
use moim_state::node_state::NodeState;

use super::Fence;

/// The `lost_before` of a node whose lost votes no longer matter. No record is older. It is not 0,
/// because the node still does not know which requests have run.
pub(super) const SETTLED: u64 = 1;

impl Fence {
    /// Whether this node has lost its votes with its disk, and does not have them back.
    pub fn has_lost_votes(&self) -> bool {
        self.shared.ownership.is_unnamed || self.shared.ownership.lost_before > SETTLED
    }

    /// Whether this node has lost its votes, and is about to count like any other again.
    pub fn awaits_vote(&self, state: &NodeState) -> bool {
        let ownership = &self.shared.ownership;
        let may_answer = |&owner: &NodeId| state.can_ask(owner) || state.placement.is_gone(owner);
        ownership.is_unnamed
            || (ownership.lost_before > SETTLED
                && state.placement.co_owners().iter().all(may_answer))
    }

    /// Asks the co-owners about their earlier votes, if this node has lost its own. It is called
    /// periodically.
    pub fn ask_for_earlier_votes(&mut self, state: &mut NodeState) {
        let ownership = &mut self.shared.ownership;
        if ownership.lost_before <= SETTLED
            || ownership.is_unnamed
            || !state.keeps(FenceRule::LossEnds)
        {
            return;
        }
        let mut awaited = state.placement.co_owners().to_vec();
        awaited.retain(|&it| !state.placement.is_gone(it) && !ownership.settled_on.contains(&it));
        if awaited.is_empty() {
            return ownership.lose_votes_before(SETTLED, state);
        }
        let loss = VoteLoss { before: ownership.lost_before, record: state.placement.version() };
        for owner in awaited {
            if state.can_ask(owner) {
                state.send_fence(owner, FenceMessage::VotesLost(loss));
            }
        }
    }

    /// Answers a node that has lost its votes, if this node has none that are as old. Under an older
    /// record, it could still give one.
    pub fn on_votes_lost(&self, from: NodeId, loss: VoteLoss, state: &mut NodeState) {
        let has_earlier_vote = self.busy_groups().any(|group| group.has_vote_before(loss.before))
            && state.keeps(FenceRule::EarlierVotes);
        if !has_earlier_vote && state.record().is_some_and(|it| it.version >= loss.record) {
            // The end of the last such vote must survive a crash.
            let message = Box::new(FenceMessage::NoEarlierVotes(loss));
            state.send(from, state.store.last_batch(), Message::Fence(message));
        }
    }

    /// Records a co-owner's answer.
    pub fn on_no_earlier_votes(&mut self, from: NodeId, loss: VoteLoss, state: &NodeState) {
        let ownership = &mut self.shared.ownership;
        if loss == (VoteLoss { before: ownership.lost_before, record: state.placement.version() }) {
            ownership.settled_on.insert(from);
        }
    }
}
