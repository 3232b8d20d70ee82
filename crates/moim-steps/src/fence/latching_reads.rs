//! Repairs the keys that a step has read on this owner, if the owner may have skipped that step's entry.
//!
//! A plain write that the step has missed may already be on an owner that the step has not read. If this owner stored it
//! before the step's own write, it would be acknowledged with a timestamp below that write, and would be lost.

use moim_protocol::consensus::Ballot;
use moim_protocol::message::fence::{Entry, Previous, RoundId, StepId};
use moim_protocol::rule::FenceRule;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

use super::group::FencedGroup;
use super::round::Batch;

/// The latched keys that a step may write without this owner.
#[derive(Debug, Default)]
pub(super) struct LatchingReads {
    keys: Vec<(StepId, Target)>,
    /// The end of the latches up to this step does not show whether this owner has missed an entry.
    doubtful: StepId,
    /// The number of repairs that these reads have caused.
    pub(super) repairs: u64,
}

impl LatchingReads {
    pub(super) fn add(&mut self, step: StepId, target: &Target) {
        self.keys.push((step, target.apart()));
    }

    /// Records that this owner asks about a step. The answer does not say whether that step had an entry.
    pub(super) fn note_question(&mut self, step: StepId) {
        self.doubtful = self.doubtful.max(step);
    }

    /// Records that this owner advances to a round without having seen the rounds before it.
    pub(super) fn note_gap(&mut self) {
        self.doubtful = self.keys.iter().map(|it| it.0).fold(self.doubtful, StepId::max);
    }

    /// Forgets the reads of a step that had no entry, or whose entry this owner has stored.
    pub(super) fn settle(&mut self, step: StepId) {
        self.keys.retain(|it| it.0 != step);
    }

    /// Forgets the entries that this leader has given up, because it has replaced them.
    pub(super) fn settle_own(&mut self, ballot: Ballot) {
        self.keys.retain(|it| it.0.ballot != ballot);
    }
}

impl FencedGroup {
    /// Records the keys that an entry overwrites. Its other writes rank below every plain write that the step has missed.
    pub(super) fn note_overwrites(&mut self, step: StepId, entry: &Entry, state: &NodeState) {
        for write in entry.writes.iter().filter(|it| it.read.is_some()) {
            let target = self.locate(&write.key, state);
            self.latching_reads.add(step, &target);
        }
    }

    /// Records that this leader gives up a round. Another leader may still finish the round's entry.
    pub(super) fn note_given_up(
        &mut self,
        ballot: Ballot,
        batch: Option<&Batch>,
        state: &NodeState,
    ) {
        let Some(batch) = batch else { return };
        let batch = batch.refusal.as_ref().map_or(batch, |refusal| &refusal.batch);
        let step = batch.serial().map(|number| StepId { ballot, number });
        if let (Some(step), Some(entry)) = (step.filter(|&it| it > self.released), &batch.entry) {
            self.note_overwrites(step, entry, state);
        }
    }

    /// Ends the latches of a step. The leader sends this unasked only for a step without an entry.
    pub(super) fn on_release(&mut self, step: StepId, state: &mut NodeState) {
        if step > self.latching_reads.doubtful {
            self.latching_reads.settle(step);
        }
        self.release(step, state);
    }

    /// Ends the latches that a round names.
    pub(super) fn release_previous(
        &mut self,
        round: RoundId,
        previous: Previous,
        state: &mut NodeState,
    ) {
        let Some(number) = previous.released else { return };
        let (step, chosen) =
            (StepId { number, ..round }, RoundId { number: previous.chosen, ..round });
        if previous.chosen == 0 || (self.voted >= chosen && self.open_vote().is_none()) {
            let LatchingReads { keys, doubtful, .. } = &mut self.latching_reads;
            keys.retain(|it| it.0.ballot != round.ballot || it.0 > step || it.0 <= *doubtful);
        }
        self.release(step, state);
    }

    /// Holds and repairs the keys of the unsettled steps whose latches end.
    pub(super) fn repair_skipped(&mut self, ends: impl Fn(StepId) -> bool, state: &mut NodeState) {
        let keys = self.latching_reads.keys.extract_if(.., |it| ends(it.0)).map(|it| it.1);
        let keys: Vec<Target> = keys.filter(|it| state.placement.owns(it)).collect();
        if !keys.is_empty() && state.keeps(FenceRule::RepairFirst) && !self.repeat_repair(&keys) {
            let reads = &mut self.latching_reads;
            // These numbers count down, so that they differ from those of votes.
            reads.repairs += 1;
            let serial = u64::MAX - reads.repairs;
            self.hold_for_repair(serial, keys, state);
        }
    }
}
