//! The kinds of step and their phases.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::clock::Dot;
use moim_core::object::{Object, Version};
use moim_protocol::api::BatchId;
use moim_protocol::consensus::Ballot;
use moim_protocol::message::fence::{CheckedRead, Pass, StepId, StepWrite};
use moim_protocol::scope::{GroupId, Scope};
use moim_protocol::stored::StoredObject;
use moim_state::admitted::AdmittedRequest;
use moim_state::owners::Owners;
use moim_state::turn::{NOTHING, Turn};

/// The state of a step that marks its keys.
#[derive(Debug)]
pub(super) struct Checking {
    pub(super) group: GroupId,
    pub(super) scope: Scope,
    pub(super) step: StepId,
    pub(super) uses_own_copies: bool,
    /// How often the owners have refused the step.
    pub(super) refusals: u8,
    pub(super) reads: Vec<CheckedRead>,
    pub(super) key_bytes: usize,
    /// The last batch that has written one of the copies in `reads`.
    pub(super) reveals: BatchId,
    /// When the first program ran, in Unix milliseconds.
    pub(super) ran_wall_ms: Option<u64>,
    /// The pass of its quorum reads, if it has made any.
    pub(super) pass: Option<Arc<Pass>>,
    /// Whether the leader has the step, and will therefore end its marks.
    pub(super) is_proposed: bool,
    pub(super) proposed_mono_ms: u64,
    /// When the step stops waiting for the keys that it reads from this node's disk.
    pub(super) loads_until_mono_ms: Option<u64>,
}

impl Checking {
    pub(super) fn new(
        group: GroupId,
        step: StepId,
        admitted: &AdmittedRequest,
        turn: &Turn,
    ) -> Box<Self> {
        let AdmittedRequest { target, sets, centres, r, .. } = admitted;
        Box::new(Self {
            group,
            scope: turn.placement.scope_of(target.place()),
            step,
            uses_own_copies: sets.is_single()
                || (sets.are_few()
                    && sets.majority_reaches(*r, centres)
                    && !turn.is_full(turn.own())
                    && !turn.has_slow_commit()),
            refusals: 0,
            reads: Vec::new(),
            key_bytes: 0,
            reveals: NOTHING,
            ran_wall_ms: None,
            pass: None,
            is_proposed: false,
            proposed_mono_ms: 0,
            loads_until_mono_ms: None,
        })
    }

    /// The pass for a quorum read of the step.
    pub(super) fn pass(&mut self) -> Arc<Pass> {
        Arc::clone(self.pass.get_or_insert_with(|| Arc::new(Pass::Step(self.group, self.step))))
    }

    pub(super) fn has_remote_marks(&self) -> bool {
        self.pass.is_some()
    }

    pub(super) fn note_run(&mut self, turn: &Turn) {
        self.ran_wall_ms.get_or_insert(turn.now.wall_ms);
    }

    /// Prepares the step to run again. Its marks stay, so this node's copies are still the same.
    pub(super) fn refuse(&mut self) {
        self.refusals += 1;
        self.uses_own_copies &= self.refusals < 2;
        (self.key_bytes, self.ran_wall_ms, self.is_proposed) = (0, None, false);
    }
}

/// The state of a step that is fenced.
#[derive(Debug)]
pub(super) struct Fencing {
    pub(super) group: GroupId,
    pub(super) ballot: Ballot,
    /// The number of requests that ran before the step's first edit.
    pub(super) before_edits: usize,
    /// The estimated processor time of the step's commands, in nanoseconds, until the peers have been told of it.
    pub(super) work_ns: u64,
    /// The step's writes, if its level may need more owners than a majority.
    writes: Vec<StepWrite>,
    /// The owners that had stored the writes when the entry was finished.
    pub(super) holders: Owners,
    /// The batch that the replies of a single voter wait for.
    pub(super) unsynced: BatchId,
}

impl Fencing {
    pub(super) fn new(group: GroupId, ballot: Ballot) -> Self {
        Self {
            group,
            ballot,
            before_edits: 0,
            work_ns: 0,
            writes: Vec::new(),
            holders: Owners::new(),
            unsynced: NOTHING,
        }
    }
}

/// The write of a step that changes a single key and may therefore run again.
#[derive(Debug)]
pub(super) struct SingleWrite {
    pub(super) key: Bytes,
    pub(super) dot: Dot,
    /// Whether a reader may have seen the write before it was superseded.
    pub(super) may_be_read: bool,
    /// The version itself, if the next attempt has found it again.
    pub(super) own: Option<Version>,
}

impl SingleWrite {
    pub(super) fn new(key: Bytes, dot: Dot) -> Self {
        Self { key, dot, may_be_read: false, own: None }
    }

    /// Records the object that the next attempt has read.
    pub(super) fn note_read(&mut self, stored: Option<&StoredObject>) {
        self.own = match stored.map(StoredObject::whole) {
            Some(Object::Lww(version)) if version.dot == self.dot => Some(version),
            Some(Object::Lww(_) | Object::Siblings(_) | Object::Collection(_)) | None => None,
        };
    }

    pub(super) fn take_own(&mut self) -> Option<Version> {
        self.own.take()
    }
}
