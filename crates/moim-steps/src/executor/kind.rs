//! The kinds of step and their phases.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::clock::Dot;
use moim_core::object::{Object, Version};
use moim_protocol::api::BatchId;
use moim_protocol::message::fence::{CheckedRead, Pass, StepId, StepWrite};
use moim_protocol::scope::{GroupId, Scope};
use moim_protocol::stored::StoredObject;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{NOTHING, NodeState};
use moim_state::owners::Owners;

/// How a step is kept apart from the steps of other nodes.
#[derive(Debug)]
pub(super) enum StepKind {
    /// The step serves a group, whose owners vote on its writes.
    Fenced(Box<Fenced>),
    /// The step serves one slot, and writes without a vote.
    Merging(Merging),
}

/// How a fenced step reads its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reads {
    /// It reads this node's copies where it can, and the other owners check them when they vote.
    Checked,
    /// The same, but the owners have refused the step once.
    CheckedAgain,
    Majority,
}

/// The progress of a step. [`Self::may_follow`] has the transitions.
#[derive(Debug)]
pub(super) enum Phase {
    /// The step reads its keys and runs its requests.
    Running,
    /// It has stopped waiting for a load, and only writes what it has run.
    CutShort,
    /// It has left its queue without any effect. It may still wait for a load.
    Abandoned,
    /// It turns its edits into objects. It ends here if they are rejected.
    Stamping,
    /// The replicas store the writes of a merging step.
    Writing,
    /// The leader has had the step since this time, and will end its latches.
    Proposed { mono_ms: u64 },
    /// The step has taken effect, and these owners have stored it.
    Decided(Owners),
    /// A single voter has decided the step, whose replies reveal this batch.
    Unsynced(BatchId),
    /// The step writes the further copies that its level needs.
    Completing,
}

impl Phase {
    /// Whether a step may enter this phase from `last`.
    pub(super) fn may_follow(&self, last: &Self, is_fenced: bool) -> bool {
        match self {
            Self::Running => matches!(last, Self::Writing | Self::Proposed { .. }),
            Self::CutShort => matches!(last, Self::Running),
            Self::Abandoned => matches!(last, Self::Running | Self::CutShort | Self::Stamping),
            Self::Stamping => matches!(last, Self::Running | Self::CutShort),
            Self::Writing => matches!(last, Self::Stamping) && !is_fenced,
            Self::Proposed { .. } => matches!(last, Self::Stamping) && is_fenced,
            Self::Decided(_) | Self::Unsynced(_) => matches!(last, Self::Proposed { .. }),
            Self::Completing => matches!(last, Self::Decided(_)),
        }
    }

    /// Whether the step has run its last request, and has begun to write.
    pub(super) fn is_writing(&self) -> bool {
        !matches!(self, Self::Running | Self::CutShort | Self::Abandoned)
    }
}

impl StepKind {
    pub(super) fn fenced(&self) -> Option<&Fenced> {
        if let Self::Fenced(it) = self { Some(it) } else { None }
    }

    pub(super) fn fenced_mut(&mut self) -> Option<&mut Fenced> {
        if let Self::Fenced(it) = self { Some(it) } else { None }
    }

    pub(super) fn is_fenced(&self) -> bool {
        matches!(self, Self::Fenced(_))
    }

    /// How often another node's revision has superseded the write of a merging step.
    pub(super) fn superseded(&self) -> u32 {
        if let Self::Merging(it) = self { it.superseded } else { 0 }
    }

    /// The last write of a merging step that may run again.
    pub(super) fn written(&mut self) -> Option<&mut SingleWrite> {
        if let Self::Merging(it) = self { it.written.as_mut() } else { None }
    }
}

/// The state of a fenced step.
#[derive(Debug)]
pub(super) struct Fenced {
    pub(super) group: GroupId,
    pub(super) scope: Scope,
    pub(super) step: StepId,
    pub(super) reading: Reads,
    /// The reads that the other owners must confirm, and the size of their keys.
    pub(super) reads: Vec<CheckedRead>,
    pub(super) key_bytes: usize,
    /// The last batch that has written one of the copies in `reads`.
    pub(super) reveals: BatchId,
    /// When the first program ran, in Unix milliseconds.
    pub(super) ran_wall_ms: Option<u64>,
    /// The pass of its quorum reads, if it has made any.
    pass: Option<Arc<Pass>>,
    /// When the step stops waiting for the keys that it reads from this node's disk.
    pub(super) loads_until_mono_ms: Option<u64>,
    /// The number of requests that ran before the step's first edit.
    pub(super) before_edits: usize,
    /// The estimated processor time of the step's commands, until the peers have been told of it.
    pub(super) work_ns: u64,
    /// The step's writes, if its level may need more owners than a majority.
    pub(super) writes: Vec<StepWrite>,
    /// The large collections that the step of a single voter writes.
    pub(super) large_keys: Vec<Bytes>,
}

impl Fenced {
    pub(super) fn new(
        group: GroupId,
        step: StepId,
        admitted: &AdmittedRequest,
        state: &NodeState,
    ) -> Box<Self> {
        let AdmittedRequest { target, sets, centres, r, .. } = admitted;
        let is_checked = sets.is_single()
            || (sets.are_few()
                && sets.majority_reaches(*r, centres)
                && !state.is_full(state.own())
                && !state.has_slow_commit());
        Box::new(Self {
            group,
            scope: state.placement.scope_of(target.place(), group.voting()),
            step,
            reading: if is_checked { Reads::Checked } else { Reads::Majority },
            reads: Vec::new(),
            key_bytes: 0,
            reveals: NOTHING,
            ran_wall_ms: None,
            pass: None,
            loads_until_mono_ms: None,
            before_edits: 0,
            work_ns: 0,
            writes: Vec::new(),
            large_keys: Vec::new(),
        })
    }

    /// The pass for a quorum read of the step.
    pub(super) fn pass(&mut self) -> Arc<Pass> {
        Arc::clone(self.pass.get_or_insert_with(|| Arc::new(Pass::Step(self.group, self.step))))
    }

    pub(super) fn has_remote_latches(&self) -> bool {
        self.pass.is_some()
    }

    pub(super) fn note_run(&mut self, state: &NodeState) {
        self.ran_wall_ms.get_or_insert(state.now.wall_ms);
    }

    /// Prepares the step to run again. Its latches stay, so this node's copies are still the same.
    pub(super) fn refuse(&mut self) {
        self.reading =
            if self.reading == Reads::Checked { Reads::CheckedAgain } else { Reads::Majority };
        self.key_bytes = 0;
        self.ran_wall_ms = None;
        self.before_edits = 0;
        self.work_ns = 0;
        self.writes.clear();
    }
}

/// The state of a merging step.
#[derive(Debug, Default)]
pub(super) struct Merging {
    /// The last write, if the step writes one key and runs again when that write is superseded.
    pub(super) written: Option<SingleWrite>,
    pub(super) superseded: u32,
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
