//! Repairs the keys that a step has read on this owner, if the owner may have skipped that step's entry.
//!
//! A plain write that the step has missed may already be on an owner that the step has not read. If this owner stored it
//! before the step's own write, it would be acknowledged with a timestamp below that write, and would be lost.

use moim_protocol::message::fence::{Previous, RoundId, StepId};
use moim_protocol::rule::FenceRule;
use moim_protocol::target::Target;
use moim_state::turn::Turn;

use super::group::FencedGroup;

/// The quorum reads of other leaders whose marks have not ended.
#[derive(Debug, Default)]
pub(super) struct MarkingReads {
    keys: Vec<(StepId, Target)>,
    /// The end of the marks up to this step does not show whether this owner has missed an entry.
    doubtful: StepId,
    /// The number of repairs that these reads have caused.
    pub(super) repairs: u64,
}

impl MarkingReads {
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
}

impl FencedGroup {
    /// Ends the marks of a step. The leader sends this unasked only for a step without an entry.
    pub(super) fn on_release(&mut self, step: StepId, turn: &mut Turn) {
        if step > self.marking_reads.doubtful {
            self.marking_reads.settle(step);
        }
        self.release(step, turn);
    }

    /// Ends the marks that a round names.
    pub(super) fn release_previous(&mut self, round: RoundId, previous: Previous, turn: &mut Turn) {
        let Some(number) = previous.released else { return };
        let (step, chosen) =
            (StepId { number, ..round }, RoundId { number: previous.chosen, ..round });
        if previous.chosen == 0 || (self.voted >= chosen && self.open_vote().is_none()) {
            let MarkingReads { keys, doubtful, .. } = &mut self.marking_reads;
            keys.retain(|it| it.0.ballot != round.ballot || it.0 > step || it.0 <= *doubtful);
        }
        self.release(step, turn);
    }

    /// Holds and repairs the keys of the unsettled steps whose marks end.
    pub(super) fn repair_skipped(&mut self, ends: impl Fn(StepId) -> bool, turn: &mut Turn) {
        let reads = &mut self.marking_reads;
        let keys = reads.keys.extract_if(.., |it| ends(it.0)).map(|it| it.1);
        let keys: Vec<Target> = keys.filter(|it| turn.placement.owns(it)).collect();
        if !keys.is_empty() && turn.keeps(FenceRule::RepairFirst) {
            // These numbers count down, so that they differ from those of votes.
            reads.repairs += 1;
            let serial = u64::MAX - reads.repairs;
            self.hold_for_repair(serial, keys, turn);
        }
    }
}
