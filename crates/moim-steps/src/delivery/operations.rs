//! The table of requests that wait for another node, by id. An answer that arrives after its operation has ended finds no
//! entry and is ignored.

use foldhash::fast::FixedState;
use moim_protocol::message::OpId;

use super::attempts::AttemptOp;
use super::forward::ForwardOp;
use super::remote_reads::RemoteReadOp;
use super::snapshot_reads::SnapshotOp;
use super::submission::SubmissionOp;

/// A request that waits for another node.
#[derive(Debug)]
pub(super) enum Operation {
    Forward(Box<ForwardOp>),
    Submission(Box<SubmissionOp>),
    Attempt(Box<AttemptOp>),
    Snapshot(Box<SnapshotOp>),
    RemoteRead(Box<RemoteReadOp>),
}

#[expect(
    clippy::disallowed_types,
    reason = "the hasher is seeded by an argument; every iteration sorts"
)]
type Map = std::collections::HashMap<OpId, Operation, FixedState>;

/// The operations in progress, by id.
#[derive(Debug)]
pub(super) struct Operations(Map);

impl Operations {
    pub(super) fn new(seed: u64) -> Self {
        Self(Map::with_hasher(FixedState::with_seed(seed)))
    }

    pub(super) fn insert(&mut self, id: OpId, operation: Operation) {
        let replaced = self.0.insert(id, operation);
        assert!(replaced.is_none(), "an operation id was used twice");
    }

    /// Most ids belong to quorum operations, so an empty table does not hash them.
    pub(super) fn remove(&mut self, id: OpId) -> Option<Operation> {
        if self.0.is_empty() { None } else { self.0.remove(&id) }
    }

    pub(super) fn get(&self, id: OpId) -> Option<&Operation> {
        self.0.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: OpId) -> Option<&mut Operation> {
        self.0.get_mut(&id)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// All ids, in order.
    pub(super) fn ids(&self) -> Vec<OpId> {
        self.ids_where(|_| true)
    }

    /// The ids of the operations that match `is_such`, in order.
    pub(super) fn ids_where(&self, is_such: impl Fn(&Operation) -> bool) -> Vec<OpId> {
        let mut ids: Vec<_> = self.0.iter().filter(|it| is_such(it.1)).map(|it| *it.0).collect();
        ids.sort_unstable();
        ids
    }
}
