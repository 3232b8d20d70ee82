//! The coordinator's part in a fenced step. The step reads and runs as usual, and then proposes its writes
//! and replies to its group (`fence`) instead of sending them to the replicas.

use moim_commands::Edit;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::hidden::Region;
use moim_core::quorum::Level;
use moim_protocol::message::fence::{Check, FenceMessage, Replies, StepWrite};
use moim_protocol::route::Voting;
use moim_protocol::wire::FRAME_BYTES_MAX;
use moim_protocol::wire::submission::{encode_outcome, withhold};
use moim_replication::quorums::{Job, Origin, Quorums};
use moim_state::admitted::AdmittedRequest;
use moim_state::fence_tasks::{FenceTask, Proposal};
use moim_state::node_state::NodeState;
use moim_state::owners::majority;

use super::kind::{Fenced, Phase, StepKind};
use super::queues::Queues;
use super::ranks::ranks_at_creation;
use super::step::{Step, StepKey};
use super::waiter::Waiter;

/// An entry does not keep an outcome that would make it larger than this many bytes. A retry of that request gets a timeout.
const ENTRY_BYTES_MAX: usize = FRAME_BYTES_MAX - (8 << 20);

/// A step whose commands are estimated at this many nanoseconds is announced to the peers.
const LONG_WORK_NS: u64 = 20_000_000;

/// The peers allow such a step this many times its estimate.
const BUSY_FACTOR: u64 = 10;

/// The rank of the version that a step has read.
fn rank_read(step_key: Option<&StepKey>) -> (Hlc, NodeId) {
    let base = step_key.and_then(|it| it.held.as_ref()?.base());
    base.map_or((Hlc::ZERO, NodeId(0)), |it| (it.written, it.dot.actor.node))
}

impl Step {
    /// Whether the next step of the group may begin while this one waits for further copies. It could replace the state
    /// of a large collection that an owner still has to fetch. But no step waits for another region.
    pub(super) fn may_leave_queue(&self) -> bool {
        let is_small = |write: &StepWrite| write.stored.header.large().is_none();
        self.kind.fenced().is_some_and(|it| it.group.is_regional || it.writes.iter().all(is_small))
    }

    /// Tells the peers if making and storing the step's objects will take long, so that they do not depose this node.
    /// Returns whether the step must pause, because the message leaves only when the turn ends.
    pub(super) fn announces_long_commit(&mut self, state: &mut NodeState) -> bool {
        let work_ns = self.kind.fenced_mut().map_or(0, |it| std::mem::take(&mut it.work_ns));
        let is_long = work_ns >= LONG_WORK_NS && self.keys.has_edits();
        if is_long {
            let busy_ms = u32::try_from(work_ns / 1_000_000 * BUSY_FACTOR).unwrap_or(u32::MAX);
            state.announces_long_work(busy_ms.into());
            for peer in state.peers.connected() {
                state.send_fence(peer, FenceMessage::Busy(busy_ms));
            }
        }
        is_long
    }
}

impl Waiter {
    /// How long after the deadline the owners may vote for the request's writes, if it can have any.
    fn overtime_ms(&self) -> Option<u32> {
        let Origin::Fenced(ticket) = &self.origin else { return None };
        self.may_write().then_some(ticket.overtime_ms)
    }
}

/// Makes a request read and load at a majority of the owners, or more. Fallbacks do not know the finished entries.
pub(crate) fn use_majority(admitted: &mut AdmittedRequest, voting: Voting, state: &NodeState) {
    Quorums::enter_group(admitted, voting, state);
    let copies = admitted.sets.in_force;
    let AdmittedRequest { owners, sets, centres, r, .. } = &*admitted;
    let needs_fallbacks =
        admitted.sloppy && !sets.is_reached(*r, centres, owners, |it| state.can_ask(it));
    if needs_fallbacks || r.is_local() || r.resolve(copies) < majority(copies) {
        admitted.r = voting.majority();
    }
    if admitted.w.is_local() || admitted.w.resolve(copies) < majority(copies) {
        admitted.w = voting.majority();
    }
    // The step builds on what it reads, so a majority must keep that, even if the namespace's reads are weak.
    if !admitted.is_strong(copies) {
        admitted.usual.0 = Level::Quorum;
    }
    admitted.is_fenced = true;
}

/// Drops the outcomes that would make an entry too large.
fn limit_replies(replies: &mut Replies, writes: &[StepWrite]) {
    let mut bytes: usize =
        writes.iter().map(|it| it.target.data_key.len() + it.stored.encoded.len()).sum();
    for (_, outcome) in replies {
        if bytes + outcome.len() > ENTRY_BYTES_MAX {
            outcome.clear();
        }
        bytes += outcome.len();
    }
}

impl Queues {
    /// Proposes a fenced step. If its edits were rejected, only the requests that ran before them go on.
    pub(super) fn propose(
        &mut self,
        step: &mut Step,
        mut edits: Vec<Edit>,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        let Some(&Fenced { group, step: id, before_edits, .. }) = step.kind.fenced() else {
            return;
        };
        debug_assert!(step.admitted.is_fenced, "a fenced step reads a majority");
        debug_assert!(
            step.ran.iter().all(|waiter| waiter.ballot() == Some(id.ballot)),
            "the requests of a step were admitted under its ballot"
        );
        let spares_others = !step.culprits.is_empty();
        if let Some(failed) = step.failed.take_if(|_| before_edits > 0 && !spares_others) {
            for waiter in step.ran.split_off(before_edits) {
                self.answer_waiter(waiter, failed.clone(), quorums, state);
            }
            step.expiries.discard_messages();
            edits.clear();
        }
        if step.failed.is_some() || (step.ran.is_empty() && edits.is_empty()) {
            return;
        }
        let frees_room = step.frees_room(&edits, state);
        let write = |edit: Edit| {
            let step_key = step.step_key(&edit.key);
            let target =
                step_key.map_or_else(|| step.target_of(&edit.key, state), |it| it.target.clone());
            let creates = step_key.is_some_and(|it| ranks_at_creation(it, state));
            let read = (edit.independent || creates).then(|| rank_read(step_key));
            let stored = Self::lww_object(step, (&target, step_key), edit, quorums, state);
            StepWrite { target, stored, frees_room, read }
        };
        let writes: Vec<StepWrite> = edits.into_iter().map(write).collect();
        let reply = |(at, waiter): (usize, &Waiter)| {
            let id = waiter.kept_id(at >= before_edits, state)?;
            let outcome = encode_outcome(&waiter.kept_outcome());
            let is_kept = waiter.may_complete(writes.iter().map(|it| it.target.key()));
            Some((id, if is_kept { outcome } else { withhold(&outcome, state.feature_level()) }))
        };
        let mut replies: Replies = step.ran.iter().enumerate().filter_map(reply).collect();
        limit_replies(&mut replies, &writes);
        let key_id = step.key_id(0, false);
        let admitted = &step.admitted;
        let fenced = step.kind.fenced_mut().expect("a step keeps its kind");
        if admitted.placing.wider_levels.is_some_and(|(_, w)| !w.is_local()) {
            let shared = writes.iter().filter(|it| Region::of_key(it.target.key()).is_none());
            fenced.writes = shared.cloned().collect();
        } else if admitted.sets.is_single() {
            let large = writes.iter().filter(|it| it.stored.header.large().is_some());
            fenced.large_keys = large.map(|it| it.target.shared_key()).collect();
        } else if !admitted.sets.majority_reaches(admitted.w, &admitted.centres) {
            fenced.writes.clone_from(&writes);
        }
        let overtime_ms = step.ran.iter().filter_map(Waiter::overtime_ms).min();
        let mut check = fenced.propose(&writes, admitted, state);
        check.replies_early &= !writes.is_empty() || !replies.is_empty();
        let op = state.next_op();
        self.awaited.insert(op, key_id);
        state.queue_fence(FenceTask::Propose(Proposal {
            op,
            group,
            ballot: id.ballot,
            begun: admitted.begun,
            deadline_mono_ms: admitted.deadline_mono_ms + u64::from(overtime_ms.unwrap_or(0)),
            keys_read: step.key_reads.len(),
            reveals: fenced.reveals,
            has_remote_latches: fenced.has_remote_latches(),
            check,
            writes,
            replies,
        }));
        step.enter(Phase::Proposed { mono_ms: state.now.mono_ms });
        step.awaited = 1;
    }

    /// Writes the objects of a finished step again if its level needs more copies. Returns whether the step must wait.
    pub(super) fn complete_level(
        step: &mut Step,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) -> bool {
        let StepKind::Fenced(fenced) = &mut step.kind else { return false };
        let mut writes = std::mem::take(&mut fenced.writes);
        let is_regional = fenced.group.is_regional;
        if writes.is_empty() {
            return false;
        }
        Quorums::widen(&mut step.admitted, state);
        let Phase::Decided(holders) = step.phase() else { return false };
        let AdmittedRequest { owners, sets, centres, w, .. } = &step.admitted;
        if sets.is_reached(*w, centres, owners, |it| holders.contains(&it)) {
            return false;
        }
        step.enter(Phase::Completing);
        step.awaited = writes.len();
        // The keys of a regional group can have different owners in the other regions.
        let owners_of = |it: &StepWrite, state: &NodeState| {
            is_regional.then(|| state.placement.group_of(it.target.place(), Voting::Global))
        };
        writes.sort_by_key(|it| owners_of(it, state));
        let together: Vec<_> = writes
            .chunk_by(|one, other| owners_of(one, state) == owners_of(other, state))
            .collect();
        let mut counts_misses = true;
        for writes in together {
            let atomic = (writes.len() > 1).then(|| quorums.next_atomic_write());
            for StepWrite { target, stored, frees_room, .. } in writes.iter().cloned() {
                let mut admitted = AdmittedRequest {
                    target,
                    atomic,
                    frees_room,
                    counts_misses: std::mem::take(&mut counts_misses),
                    ..step.admitted.clone()
                };
                if is_regional {
                    Quorums::place_anew(&mut admitted, state);
                }
                quorums.begin_write(
                    Job { origin: Origin::Step(step.key_id(0, false)), admitted },
                    stored,
                    None,
                    state,
                );
            }
        }
        true
    }
}

impl Fenced {
    /// Returns the reads for the step's proposal.
    ///
    /// The reply must wait until the entry is stored if two votes do not make it durable and visible. A vote lacks the
    /// elements of a large collection. Plain requests find a lock only in a stored table. Full disks cannot settle a vote.
    /// After an early reply, the next round waits for the leader's disk, so that disk must be fast.
    pub(super) fn propose(
        &mut self,
        writes: &[StepWrite],
        admitted: &AdmittedRequest,
        state: &NodeState,
    ) -> Check {
        let is_ordinary = |write: &StepWrite| {
            write.stored.header.large().is_none()
                && !moim_core::hidden::Hidden::Locks.matches(write.target.key())
        };
        Check {
            step: self.step.number,
            ran_wall_ms: self.ran_wall_ms.unwrap_or(state.now.wall_ms),
            reads: std::mem::take(&mut self.reads),
            replies_early: admitted.sets.are_few()
                && admitted.sets.majority_reaches(admitted.w, &admitted.centres)
                && writes.iter().all(is_ordinary)
                && !state.has_slow_commit()
                && !state.has_full_disk(admitted.owners.iter().copied()),
        }
    }
}
