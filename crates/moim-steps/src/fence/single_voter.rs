//! The shortcuts of a group with one voter, as on a single server.
//!
//! Such a group runs the ordinary rounds, and sends their messages to itself. But it has no second
//! disk that must agree with the first:
//!
//! - It logs no vote for a step. The entry's objects are stored in one batch, so a crash leaves all
//!   of them or none.
//! - Its rounds do not wait for the disk. Batches become durable in order, so the next step may
//!   build on an unsynced one. Only the replies wait (`Decision::Unsynced`).

use moim_protocol::api::BatchId;
use moim_protocol::message::fence::RoundId;
use moim_state::node_state::NodeState;

use super::Context;
use super::group::FencedGroup;
use super::round::Phase;

impl FencedGroup {
    #[inline]
    pub(super) fn has_single_voter(&self) -> bool {
        self.is_current && self.voters.sets.is_single()
    }

    /// Whether this owner's vote is for a step that it decides alone. The entry of a takeover may
    /// be acknowledged already, so its vote must be logged.
    pub(super) fn decides_alone(&self, state: &NodeState) -> bool {
        self.has_single_voter()
            && self.voted.ballot.record == state.placement.version()
            && self.vote.as_ref().is_none_or(|vote| vote.step.number > 0)
    }

    /// Finishes a round whose entry the only voter has stored in this batch. Returns whether the
    /// round was of that kind.
    pub(super) fn finish_alone(
        &mut self,
        round: RoundId,
        stored_in: BatchId,
        cx: &mut Context<'_>,
    ) -> bool {
        if !self.decides_alone(cx.state) {
            return false;
        }
        let Some(lead) = self.lead.as_mut().filter(|it| it.round.id == round) else { return false };
        let Phase::Storing(batch) = &mut lead.phase else { return false };
        batch.reveals = batch.reveals.max(stored_in);
        self.on_stored_by(cx.state.own(), round, cx);
        self.notice_mono_ms = None;
        self.replace_vote(round, None, cx);
        true
    }
}
