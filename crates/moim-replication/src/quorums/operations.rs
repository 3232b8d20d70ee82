//! The table of operations that are waiting for replicas, by id. A reply that arrives after its
//! operation has ended finds no entry and is ignored.

use foldhash::fast::FixedState;
use moim_core::clock::Hlc;
use moim_protocol::message::OpId;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;

use super::{
    counting, heat, holders, idle, inspection, listing, objects, owner_loads, staleness, write,
};

/// An operation that is waiting for replicas. All variants are boxed, because every reply accesses
/// the table, and small entries keep it in the CPU cache.
#[derive(Debug)]
pub(crate) enum Operation {
    Write(Box<write::WriteOp>),
    Read(Box<holders::ReadOp>),
    Listing(Box<listing::ListingOp>),
    Inspect(Box<inspection::InspectOp>),
    Counting(Box<counting::CountingOp>),
    Objects(Box<objects::ObjectsOp>),
    Idle(Box<idle::IdleOp>),
    Heat(Box<heat::HeatOp>),
    Staleness(Box<staleness::StalenessOp>),
    Load(Box<owner_loads::LoadOp>),
}

impl Operation {
    /// The target and the object, if this is a write.
    pub(crate) fn written(&self) -> Option<(&Target, &StoredObject)> {
        match self {
            Self::Write(write) => Some((&write.admitted.target, &write.stored)),
            _ => None,
        }
    }

    /// The target, if this is a read.
    pub(crate) fn read(&self) -> Option<&Target> {
        match self {
            Self::Read(read) => Some(&read.admitted().target),
            _ => None,
        }
    }

    /// The target, if this is a read or a write.
    pub(super) fn target(&self) -> Option<&Target> {
        self.written().map(|(target, _)| target).or_else(|| self.read())
    }

    fn is_atomic(&self) -> bool {
        matches!(self, Self::Write(write) if write.admitted.atomic.is_some())
    }

    /// When the operation began, if it may send objects or compares copies that it reads at different times.
    fn begun(&self) -> Option<Hlc> {
        match self {
            Self::Write(write) => Some(write.begun()),
            Self::Read(read) => Some(read.begun()),
            Self::Load(load) => Some(load.begun()),
            Self::Objects(objects) => objects.begun(),
            Self::Listing(_)
            | Self::Inspect(_)
            | Self::Counting(_)
            | Self::Idle(_)
            | Self::Heat(_)
            | Self::Staleness(_) => None,
        }
    }
}

#[expect(
    clippy::disallowed_types,
    reason = "the hasher is seeded by an argument; every iteration sorts"
)]
type Map = std::collections::HashMap<OpId, Operation, FixedState>;

/// The operations in progress, by id.
#[derive(Debug)]
pub(crate) struct Operations {
    by_id: Map,
    grouped: usize,
}

impl Operations {
    pub(crate) fn new(seed: u64) -> Self {
        Self { by_id: Map::with_hasher(FixedState::with_seed(seed)), grouped: 0 }
    }

    pub(crate) fn insert(&mut self, id: OpId, operation: Operation) {
        self.grouped += usize::from(operation.is_atomic());
        let replaced = self.by_id.insert(id, operation);
        assert!(replaced.is_none(), "an operation id was used twice");
    }

    pub(crate) fn remove(&mut self, id: OpId) -> Option<Operation> {
        let operation = self.by_id.remove(&id)?;
        self.grouped -= usize::from(operation.is_atomic());
        Some(operation)
    }

    /// The number of writes that belong to steps with several keys. One large request causes many
    /// of them, so they do not count as requests.
    pub(crate) fn grouped(&self) -> usize {
        self.grouped
    }

    pub(crate) fn get(&self, id: OpId) -> Option<&Operation> {
        self.by_id.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: OpId) -> Option<&mut Operation> {
        self.by_id.get_mut(&id)
    }

    /// Loads an operation into the CPU cache before its reply is handled. The return value only
    /// keeps the compiler from removing the loads.
    pub(crate) fn prefetch(&self, id: OpId) -> usize {
        match self.by_id.get(&id) {
            Some(Operation::Write(write)) => write.prefetch(),
            Some(Operation::Read(read)) => read.prefetch(),
            _ => 0,
        }
    }

    /// The start time of the oldest request that may still send objects.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        self.by_id.values().filter_map(Operation::begun).min()
    }

    pub(crate) fn oldest_write(&self) -> Option<Hlc> {
        self.by_id.values().filter(|it| it.written().is_some()).filter_map(Operation::begun).min()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// All ids, in order.
    pub(crate) fn ids(&self) -> Vec<OpId> {
        self.ids_where(|_| true)
    }

    /// The ids of the operations that match `is_such`, in order.
    pub(crate) fn ids_where(&self, is_such: impl Fn(&Operation) -> bool) -> Vec<OpId> {
        let mut ids: Vec<_> =
            self.by_id.iter().filter(|it| is_such(it.1)).map(|it| *it.0).collect();
        ids.sort_unstable();
        ids
    }
}
