//! Ends the read latches of steps ([`moim_state::read_latches`]), and admits the quorum reads that
//! set them.
//!
//! A step's latches end when the step can no longer take effect unseen: this owner has stored its
//! entry, or a later round is chosen. The leader says so with its next round or in a message of its
//! own. An owner that hears nothing asks.

use moim_core::NodeId;
use moim_protocol::api::{BatchId, DiskRoom, ReplicaError};
use moim_protocol::message::fence::{Entry, GroupMessage, StepId};
use moim_protocol::rule::FenceRule;
use moim_protocol::scope::GroupId;
use moim_protocol::target::{Asker, Target};
use moim_state::node_state::{NOTHING, NodeState};
use moim_state::read_latches::Reason;

use super::group::FencedGroup;
use super::settling::Settling;
use super::{Context, Fence, held_reads};

/// A leader's state concerning the latches of its steps.
#[derive(Debug, Default)]
pub(super) struct Releases {
    /// The serial number of the last step that has ended.
    ended: u64,
    /// The last step that has ended before the latest chosen round.
    pub(super) released: Option<u64>,
    /// The step up to which other owners have latches that no entry will end. It has no entry
    /// itself.
    pub(super) due: Option<u64>,
}

/// The fate of a step's quorum read on this owner.
#[derive(Debug)]
pub enum LatchingRead {
    /// The key is latched, so the replica may answer.
    Latched,
    /// The read must come again when this batch is durable. It has the promise from which a restart
    /// learns of the latches.
    After(BatchId),
    Refused,
}

impl Fence {
    /// Latches the key of a step's quorum read.
    pub fn latch_read(
        &mut self,
        asker: Asker,
        (id, step): (GroupId, StepId),
        target: &Target,
        state: &mut NodeState,
    ) -> LatchingRead {
        self.open_group(id.into(), state);
        let result = self.with_group(id, state, |group, cx| group.latch_read(step, target, cx));
        let result = result.unwrap_or(LatchingRead::Refused);
        if let LatchingRead::Refused = result {
            held_reads::refuse(asker, ReplicaError::NotReady, state);
        }
        result
    }

    /// Ends the latches of a step that has never been proposed.
    pub fn on_abandoned(&mut self, id: GroupId, step: StepId, state: &mut NodeState) {
        state.end_latches(id, |reason| reason == Reason::Step(step));
        self.with_group(id, state, |group, cx| {
            if group.lead.as_ref().is_some_and(|lead| lead.ballot() == step.ballot) {
                group.end_step(Some(step.number), None, true, cx);
            }
        });
    }
}

impl FencedGroup {
    fn latch_read(&mut self, step: StepId, target: &Target, cx: &mut Context<'_>) -> LatchingRead {
        let needs_promise = step.ballot > self.promised || self.scope_batch.is_none();
        if self.rejects_ballot(step, cx)
            || step.ballot.record > cx.state.placement.version()
            || (needs_promise && cx.state.disk_room == DiskRoom::Exhausted)
        {
            return LatchingRead::Refused;
        }
        if self.lead.as_ref().is_some_and(|lead| lead.ballot() < step.ballot) {
            self.resign(None, cx);
        }
        self.promise(step.ballot, cx.state);
        if let Some(batch) = self.scope_batch.filter(|&batch| cx.state.holds_back(batch)) {
            return LatchingRead::After(batch);
        }
        if step > self.released && cx.state.keeps(FenceRule::ReadMarks) {
            let now_ms = cx.state.now.mono_ms;
            cx.state.read_latches.add(
                (self.id, Reason::Step(step)),
                std::iter::once(target),
                now_ms,
            );
            if step.ballot.node != cx.state.own() {
                self.latching_reads.add(step, target);
            }
        }
        LatchingRead::Latched
    }

    /// Latches the keys that a restored vote writes.
    pub(super) fn latch_vote(&self, state: &mut NodeState) {
        if let Some(vote) = &self.vote {
            let keys: Vec<_> =
                vote.entry.writes.iter().map(|it| self.locate(&it.key, state)).collect();
            state.read_latches.add(
                (self.id, Reason::Step(vote.step)),
                keys.iter(),
                state.now.mono_ms,
            );
        }
    }

    /// Ends the latches of a step and of all earlier ones.
    pub(super) fn release(&mut self, step: StepId, state: &mut NodeState) {
        if step > self.released {
            self.released = step;
            self.end_released_latches(state);
        }
    }

    /// Ends the latches up to [`Self::released`]. Those of an open vote stay, because a write must
    /// meet the vote's entry.
    pub(super) fn end_released_latches(&mut self, state: &mut NodeState) {
        let (released, open) = (self.released, self.open_vote().map(|vote| vote.step));
        if state.read_latches.has(self.id) {
            let ends = |step| step <= released && Some(step) != open;
            self.repair_skipped(ends, state);
            state.end_latches(self.id, |it| matches!(it, Reason::Step(step) if ends(step)));
            self.unlatching = Settling::default();
        }
    }

    /// Records that a step of this leader has ended, or that a round without a step is chosen. `entry` is the step's finished entry.
    pub(super) fn end_step(
        &mut self,
        serial: Option<u64>,
        entry: Option<&Entry>,
        needs_message: bool,
        cx: &mut Context<'_>,
    ) {
        let Some(lead) = &mut self.lead else { return };
        let releases = &mut lead.releases;
        releases.ended = releases.ended.max(serial.unwrap_or(0));
        if !lead.is_sealed || releases.released == Some(releases.ended) {
            return;
        }
        if needs_message {
            releases.due = Some(releases.ended);
        } else if releases.released.is_none() {
            // The first chosen round of a ballot ends the latches of all earlier ones.
            releases.due = Some(0);
        }
        let step = StepId {
            ballot: lead.round.id.ballot,
            number: *releases.released.insert(releases.ended),
        };
        // The other owners can finish an entry before their leader has voted for it.
        let skipped = entry.filter(|_| self.voted < lead.round.id);
        cx.shared.ready.push(self.id);
        self.latching_reads.settle_own(step.ballot);
        if let Some(entry) = skipped {
            self.note_overwrites(step, entry, cx.state);
        }
        self.release(step, cx.state);
    }

    /// Tells the other owners that latches have ended, unless a round has done so.
    pub(super) fn announce_release(&mut self, state: &mut NodeState) {
        let Some(lead) = &mut self.lead else { return };
        if let Some(number) = lead.releases.due.take() {
            let (step, own) = (StepId { ballot: lead.ballot(), number }, state.own());
            for owner in self.voters.all().filter(|&owner| owner != own) {
                if state.can_ask(owner) {
                    self.send((owner, NOTHING), step, GroupMessage::Release, state);
                }
            }
        }
    }

    /// Asks about latches that have lasted long, and lets requests pass those that will not end.
    pub(super) fn watch_latches(&mut self, cx: &mut Context<'_>) {
        self.release(cx.neighbours.released, cx.state);
        // The step of a deposed leader can latch keys after its latches have ended.
        let is_released = |it| matches!(it, (Reason::Step(step), _) if step <= self.released);
        if self.open_vote().is_none() && cx.state.read_latches.reasons(self.id).any(is_released) {
            self.end_released_latches(cx.state);
        }
        let latches = &cx.state.read_latches;
        let since_ms = latches
            .reasons(self.id)
            .map(|(_, since_ms)| since_ms)
            .chain(self.restarted_mono_ms())
            .min();
        let Some(since_ms) = since_ms else { return };
        let steps = latches.reasons(self.id).filter_map(|(reason, since_ms)| match reason {
            Reason::Step(step) => Some((step, since_ms)),
            Reason::Repair(_) | Reason::Restart => None,
        });
        let oldest = steps.min().filter(|_| self.open_vote().is_none());
        cx.state.set_latches_overdue(self.id, !self.will_settle(since_ms, cx));
        if let Some((step, since_ms)) = oldest {
            let (mut unlatching, is_urgent) = (self.unlatching, cx.state.read_latches.waiting > 0);
            if let Some(owner) = self.next_to_ask(&mut unlatching, since_ms, is_urgent, cx.state) {
                self.latching_reads.note_question(step);
                self.send((owner, NOTHING), step, GroupMessage::Unmark, cx.state);
            }
            self.unlatching = unlatching;
        }
    }

    /// Handles an owner's request to end the latches of a step.
    pub(super) fn on_unmark(&mut self, from: NodeId, step: StepId, cx: &mut Context<'_>) {
        let released = self.released.max(cx.neighbours.released);
        if released >= step {
            // The leader ends its own latches before its vote is durable.
            let after = (from, cx.state.store.last_batch());
            // The answer names no later step, because the owner would conclude that the later step had no entry.
            self.send(after, step, GroupMessage::Release, cx.state);
        } else {
            self.seal_for(from, step, cx);
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_core::clock::Hlc;
    use moim_protocol::message::OpId;
    use moim_protocol::message::fence::Check;
    use moim_state::fence_tasks::Proposal;

    use super::*;

    #[test]
    fn a_step_of_a_removed_group_leaves_no_latches() {
        let (mut fence, mut state) = (Fence::default(), NodeState::first_of_three());
        let key = state.placement.locate(NamespaceId(0), b"k").unwrap();
        let (group, step) =
            (GroupId::of_one(key.place()), StepId { number: 7, ..StepId::default() });
        state.read_latches.add((group, Reason::Step(step)), std::iter::once(&key), 0);
        let proposal = Proposal {
            op: OpId(1),
            group,
            ballot: step.ballot,
            begun: Hlc::ZERO,
            deadline_mono_ms: 0,
            keys_read: 1,
            writes: Vec::new(),
            replies: Vec::new(),
            check: Check { step: step.number, ..Check::default() },
            reveals: NOTHING,
            has_remote_latches: false,
        };
        fence.on_proposal(proposal, &mut state);
        assert!(state.read_latches.is_empty());
    }
}
