//! Writes the changes that a step has made.
//!
//! While two nodes serve the same slot, the other node's revision may supersede this step's write.
//! A step that writes one key then runs again on the current value. If a reader may have seen the
//! step's write, the current value may be based on it, so the step ends with an unknown outcome
//! instead. A step that writes several keys never runs again, because it would apply its other
//! writes twice. Its superseded write gets a later timestamp.

use moim_commands::{Edit, NewValue};
use moim_core::object::{Header, Version};
use moim_protocol::api::{Intent, Outcome, ReplicaError};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Conflict;
use moim_replication::quorums::{Job, Origin, Quorums, seen_in};
use moim_state::admitted::{AdmittedRequest, NewVersion, unavailable};
use moim_state::node_state::{NodeState, Task};

use super::kind::{Phase, SingleWrite, StepKind};
use super::queues::Queues;
use super::stamping::{is_collection, observe, version_of};
use super::step::{Step, StepKey};

impl Step {
    /// The failure for a revision of a version that is stamped too far ahead. The revision would
    /// need a later stamp, and this node's clock must not follow that far.
    fn ahead_of_clock(&mut self, edits: &[Edit], state: &NodeState) -> Option<Outcome> {
        let admitted = &self.admitted;
        let revised = edits.iter().filter(|edit| {
            admitted.conflict == Conflict::Lww
                && (admitted.is_fenced || !edit.independent || is_collection(edit))
        });
        let is_ahead = |step_key: &StepKey| {
            step_key.held.as_ref().is_some_and(|it| !state.is_plausible(it.written()))
        };
        if !self.key_reads.iter().any(is_ahead) {
            return None;
        }
        let mut stamps =
            revised.filter_map(|edit| Some((&edit.key, self.held(&edit.key)?.written())));
        let (key, ahead) = stamps.find(|&(_, written)| !state.is_plausible(written))?;
        self.culprits.push(self.positions[key]);
        let why = ReplicaError::ClockSkew(ahead.millis().saturating_sub(state.now.wall_ms));
        let needed = admitted.w.resolve(admitted.sets.in_force);
        Some(unavailable(
            Intent::Write,
            admitted.w,
            (needed, 0),
            std::iter::once((state.own(), why)),
        ))
    }

    fn job(&self, key: &[u8], runs_again: bool, state: &NodeState) -> Job {
        let origin = Origin::Step(self.key_id(0, runs_again));
        Job {
            origin,
            admitted: AdmittedRequest {
                target: self.target_of(key, state),
                ..self.admitted.clone()
            },
        }
    }
}

impl Queues {
    /// Starts the writes of everything that the step's requests have changed.
    pub(super) fn commit(&mut self, step: &mut Step, quorums: &mut Quorums, state: &mut NodeState) {
        debug_assert!(!step.is_waiting(), "a step commits only after its reads have ended");
        let conflict = step.admitted.conflict;
        step.release_unchanged(state);
        // In `siblings` a deletion covers the versions that were read, so deleting nothing writes
        // nothing.
        let is_stored = |edit: &Edit| edit.changed || conflict == Conflict::Lww;
        let edits = std::mem::take(&mut step.keys).into_edits().filter(is_stored);
        let as_stored = |edit| step.as_removal(step.as_counter(edit, state), state);
        let edits: Vec<Edit> = edits.map(as_stored).collect();
        step.enter(Phase::Stamping);
        step.failed =
            Self::rejection(step, &edits, state).or_else(|| step.revise_paged(&edits, state));
        if step.failed.is_none() {
            self.wake_ups.note_keys(step.queue.0, &step.locks.awaited, state);
            let filled = edits.iter().filter(|edit| edit.value != NewValue::Deleted);
            self.wake_ups.wake(step.queue.0, filled.map(|edit| &edit.key), state);
        }
        if step.kind.is_fenced() {
            self.propose(step, edits, quorums, state);
        } else if step.failed.is_none() {
            Self::write_edits(step, edits, quorums, state);
        }
    }

    /// Sends the edits of a merging step to the replicas.
    fn write_edits(
        step: &mut Step,
        edits: Vec<Edit>,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        step.enter(Phase::Writing);
        let is_atomic = edits.len() > 1 && !state.has_bug(Mutation::StepsKeyByKey);
        let atomic = is_atomic.then(|| quorums.next_atomic_write());
        let frees_room = step.frees_room(&edits, state);
        step.awaited = edits.len();
        let (is_alone, mut siblings) = (edits.len() == 1, Vec::new());
        for (at, edit) in edits.into_iter().enumerate() {
            let runs_again = is_alone && !edit.independent && !is_collection(&edit);
            let mut job = step.job(&edit.key, runs_again, state);
            (job.admitted.atomic, job.admitted.counts_misses) = (atomic, at == 0);
            job.admitted.frees_room = frees_room;
            if step.admitted.conflict == Conflict::Lww {
                let dot = quorums.next_lww_dot(state);
                if let StepKind::Merging(merging) = &mut step.kind {
                    merging.written = runs_again.then(|| SingleWrite::new(edit.key.clone(), dot));
                }
                let key = (&job.admitted.target, step.step_key(&edit.key));
                let stored = Self::lww_object(step, key, edit, quorums, state);
                quorums.begin_write(job, stored, None, state);
                continue;
            }
            let (held, new) = (step.held(&edit.key), version_of(edit.value));
            observe(held, state);
            if is_atomic {
                siblings.push(quorums.want_sibling(job, new, seen_in(held), state));
            } else {
                quorums.begin_sibling_write(job, new, held.map(Header::context), state);
            }
        }
        if !siblings.is_empty() {
            state.tasks.push_back(Task::MakeSiblings(siblings));
        }
    }

    /// The failure for edits that cannot be written now.
    fn rejection(step: &mut Step, edits: &[Edit], state: &mut NodeState) -> Option<Outcome> {
        let adds = step.needs_room(edits);
        step.ahead_of_clock(edits, state)
            .or_else(|| adds.then(|| Quorums::lack_of_room(&step.admitted, state)).flatten())
    }

    /// Writes the previous attempt's version again with a new timestamp. It is the current version,
    /// but too few replicas stored it.
    pub(super) fn write_again(
        step: &mut Step,
        own: Version,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        step.enter(Phase::Stamping);
        let Some(written) = step.kind.written() else { return };
        written.dot = quorums.next_lww_dot(state);
        let key = written.key.clone();
        let mut new = NewVersion::deletion();
        if own.is_live(state.now.wall_ms) {
            (new.content, new.expires_ms, new.item) = (own.content, own.expires_ms, own.item);
        }
        new.base = own.base.map(|base| *base);
        step.enter(Phase::Writing);
        step.awaited = 1;
        quorums.begin_lww(step.job(&key, true, state), new, state);
    }
}
