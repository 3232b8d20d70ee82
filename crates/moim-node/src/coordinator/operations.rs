//! What is under way and waits for other replicas, by id. Late answers find nothing here and count for nothing.

use foldhash::fast::FixedState;
use moim_core::clock::Hlc;

use super::{counting, heat, holders, idle, listing, staleness, update, write};
use crate::message::OpId;
use crate::stored::Stored;
use crate::target::Target;

/// Something under way that waits for other replicas. All are boxed: the table of operations is met at every step of each,
/// and stays in the processor's cache only while its places are small.
#[derive(Debug)]
pub(crate) enum Operation {
    Write(Box<write::WriteOp>),
    Read(Box<holders::ReadOp>),
    Forward(Box<update::ForwardOp>),
    Listing(Box<listing::ListingOp>),
    Inspect(Box<listing::InspectOp>),
    Counting(Box<counting::CountingOp>),
    Idle(Box<idle::IdleOp>),
    Heat(Box<heat::HeatOp>),
    Staleness(Box<staleness::StalenessOp>),
}

impl Operation {
    /// What it writes, and where, if it is a write.
    pub(crate) fn written(&self) -> Option<(&Target, &Stored)> {
        match self {
            Self::Write(write) => Some((&write.admitted.target, &write.stored)),
            _ => None,
        }
    }

    /// Where the key lies that it reads, if it is a read.
    pub(crate) fn read(&self) -> Option<&Target> {
        match self {
            Self::Read(read) => Some(&read.admitted().target),
            _ => None,
        }
    }

    /// Where the key lies, if its owners are asked for their votes or copies.
    pub(super) fn target(&self) -> Option<&Target> {
        self.written().map(|(target, _)| target).or_else(|| self.read())
    }

    fn is_grouped(&self) -> bool {
        matches!(self, Self::Write(write) if write.admitted.group.is_some())
    }

    /// When it began, if it may send objects.
    fn begun(&self) -> Option<Hlc> {
        match self {
            Self::Write(write) => Some(write.begun()),
            Self::Read(read) => Some(read.begun()),
            Self::Forward(_)
            | Self::Listing(_)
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
    reason = "the hasher is seeded by an argument; whoever iterates sorts"
)]
type Map = std::collections::HashMap<OpId, Operation, FixedState>;

/// Operations under way, by id.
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
        self.grouped += usize::from(operation.is_grouped());
        let replaced = self.by_id.insert(id, operation);
        assert!(replaced.is_none(), "an operation id was used twice");
    }

    pub(crate) fn remove(&mut self, id: OpId) -> Option<Operation> {
        let operation = self.by_id.remove(&id)?;
        self.grouped -= usize::from(operation.is_grouped());
        Some(operation)
    }

    /// Writes of steps with several keys. One large request makes many, so they do not count as requests.
    pub(crate) fn grouped(&self) -> usize {
        self.grouped
    }

    pub(crate) fn get(&self, id: OpId) -> Option<&Operation> {
        self.by_id.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: OpId) -> Option<&mut Operation> {
        self.by_id.get_mut(&id)
    }

    /// An answer to this one is about to come: brings what it changes into the processor's cache. What is read is
    /// returned, so that it is read.
    pub(crate) fn prefetch(&self, id: OpId) -> usize {
        match self.by_id.get(&id) {
            Some(Operation::Write(write)) => write.prefetch(),
            Some(Operation::Read(read)) => read.prefetch(),
            _ => 0,
        }
    }

    /// When the oldest request began that may still send objects.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        self.by_id.values().filter_map(Operation::begun).min()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// All ids, in order.
    pub(crate) fn ids(&self) -> Vec<OpId> {
        let mut ids: Vec<_> = self.by_id.keys().copied().collect();
        ids.sort_unstable();
        ids
    }
}
