//! Decides which work has to wait for the elements of a large collection, and continues it afterwards.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::paged::PagedVersion;
use moim_core::object::{Collection, Header, JoinError, JoinResult};
use moim_protocol::api::ReplicaError;
use moim_protocol::message::OpId;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::{NodeState, Task};

use super::{Job, JobResult, QueueId, Waiter};
use crate::replica::{Replica, Work};

/// A repair of a paged collection goes on for this many milliseconds after its exchange has stopped waiting. The next exchange
/// would not wait long enough either.
pub(super) const REPAIR_MS: u64 = 24 * 3_600_000;

/// The elements that must be in memory.
#[derive(Debug)]
pub(in crate::replica) enum Need {
    /// Those of this node's copy.
    Own,
    /// Those of this stub.
    Incoming(Collection),
    /// Those of the join of this object with this node's copy, which is too much work for one turn.
    Join(Header),
    /// None yet. An atomic write waits until another one has joined its collections.
    Turn,
}

impl Need {
    /// Returns what joining `incoming` into `held` has to wait for. Gives `incoming` its elements if they are at hand.
    /// If it `may_merge`, it can become its join with `held` instead. A vote needs the exact state.
    pub(in crate::replica) fn of_join(
        key: &Bytes,
        held: Option<&Header>,
        incoming: &mut StoredObject,
        may_merge: bool,
        state: &mut NodeState,
    ) -> Option<Self> {
        if incoming
            .header
            .large()
            .and_then(Collection::base_version)
            .is_some_and(PagedVersion::is_revoked)
            && let Ok(stub) = StoredObject::decode(incoming.encoded.clone())
        {
            *incoming = stub;
        }
        if let Some(stub) = incoming.header.stub() {
            if held.is_some_and(|held| held.covers(&incoming.header)) {
                return None;
            }
            let copy = if may_merge { held } else { None };
            let Ok(Some(whole)) = state.store.large.merge_or_complete(key, copy, stub, &mut None)
            else {
                return Some(Self::Incoming(stub.clone()));
            };
            incoming.header = Header::Collection(whole);
        }
        // A write that began before the conversion to pages has its elements in memory.
        if let Some(own) = held.and_then(Header::large)
            && incoming
                .header
                .large()
                .is_some_and(|it| it.is_resident() && state.belongs_in_pages(it))
        {
            state.store.apply_to_pages(key, own, incoming);
        }
        let unloaded =
            held.filter(|held| held.stub().is_some() && state.store.large.filled(held).is_none());
        match unloaded.map(|held| held.join(&incoming.header)) {
            Some(Err(JoinError::NeedsElements)) => Some(Self::Own),
            // With the old elements in memory, only the rows that differ are written.
            Some(Ok(JoinResult::Incoming)) if incoming.header.large().is_some() => Some(Self::Own),
            _ => state
                .join_paged(key, held, &incoming.header)
                .is_err()
                .then(|| Self::Join(incoming.header.clone())),
        }
    }
}

impl Replica {
    /// Returns the work if it can run on the copy `held` now. Otherwise it waits for elements.
    pub(in crate::replica) fn unless_lacking(
        &mut self,
        mut work: Work,
        held: Option<&Header>,
        state: &mut NodeState,
    ) -> Option<Work> {
        // A step at a low level reads only this copy, and must not miss the write of the last step.
        if let Work::Read { asker, target, .. } = &work
            && asker.node == state.own()
            && held.and_then(Header::large).is_none_or(|it| !it.is_paged())
            && let Some(target) = self.target_of_waiting_write(asker.node, target)
        {
            let (target, limits) = (target.apart(), (asker.until_mono_ms, 0));
            self.await_elements(&target, (Need::Own, Waiter::Work(Box::new(work))), limits, state);
            return None;
        }
        let is_repair = matches!(work, Work::Merge { .. });
        let (Work::Join { asker, target, incoming, .. }
        | Work::Merge { asker, target, incoming, .. }) = &mut work
        else {
            return Some(work);
        };
        let Some(need) = Need::of_join(&target.data_key, held, incoming, true, state) else {
            return Some(work);
        };
        if is_repair
            && held
                .into_iter()
                .chain([&incoming.header])
                .filter_map(Header::large)
                .any(|it| state.belongs_in_pages(it))
        {
            asker.until_mono_ms = state.now.mono_ms + REPAIR_MS;
        }
        let (target, limits) = (target.apart(), (asker.until_mono_ms, incoming.encoded.len()));
        self.await_elements(&target, (need, Waiter::Work(Box::new(work))), limits, state);
        None
    }

    /// Whether an atomic write waits for a join of this key.
    pub(in crate::replica) fn has_atomic_join(&self, key: &Bytes) -> bool {
        let is_atomic_join =
            |job: &Job| matches!((&job.need, &job.waiter), (Need::Join(_), Waiter::Atomic(..)));
        self.collection_transfers
            .keys
            .get(&QueueId::local(key))
            .is_some_and(|it| it.jobs.iter().any(is_atomic_join))
    }

    /// If this coordinator's write of `read` waits until pages are built, returns the key of those pages.
    fn target_of_waiting_write<'a>(&'a self, node: NodeId, read: &'a Target) -> Option<&'a Target> {
        if self.collection_transfers.keys.is_empty() {
            return None;
        }
        let waiters = |target: &Target| {
            let jobs = self
                .collection_transfers
                .keys
                .get(&QueueId::local(&target.data_key))
                .into_iter()
                .flat_map(|it| &it.jobs);
            jobs.filter(|job| matches!(job.need, Need::Join(_) | Need::Turn)).map(|job| &job.waiter)
        };
        let is_own_write = |waiter: &Waiter| matches!(waiter, Waiter::Work(work) if matches!(**work, Work::Join { asker, .. } if asker.node == node));
        if waiters(read).any(is_own_write) {
            return Some(read);
        }
        self.atomic_writes.targets_beside(node, &read.data_key).find_map(|(number, target)| {
            waiters(target)
                .any(|it| matches!(it, Waiter::Atomic(of, _) if *of == number))
                .then_some(target)
        })
    }

    /// Gets the elements of a stub that `holder` has returned to a read of this node's coordinator.
    pub fn fetch_for_read(
        &mut self,
        op: OpId,
        holder: NodeId,
        (target, stub, until_mono_ms): (Target, Collection, u64),
        state: &mut NodeState,
    ) {
        let job = (Need::Incoming(stub), Waiter::Read(op, holder));
        self.await_elements(&target, job, (until_mono_ms, 0), state);
    }

    pub(super) fn resume_job(
        &mut self,
        target: &Target,
        job: Job,
        result: JobResult,
        state: &mut NodeState,
    ) {
        let checked = |result: JobResult, state: &mut NodeState| {
            // The sender has chosen this node by a ring that has changed since.
            if !state.placement.is_known_at(job.record, target.partition) {
                return Err(ReplicaError::NotReady);
            }
            // The source may have supplied a later state than the one that was admitted.
            let whole = result?;
            whole.iter().try_for_each(|whole| Self::check_skew(whole.written(), state))?;
            Ok(whole)
        };
        match job.waiter {
            Waiter::Read(op, holder) => {
                let whole = result.and_then(|whole| whole.ok_or(ReplicaError::CatchUp));
                state.tasks.push_back(Task::Fetched(op, holder, whole));
            }
            Waiter::Load(asker) => match (checked(result, state), job.need) {
                _ if asker.until_mono_ms <= state.now.mono_ms => {}
                (Ok(whole), Need::Incoming(stub)) => {
                    self.hold(asker, &target.data_key, whole.unwrap_or(stub), state);
                }
                (Ok(_), Need::Own | Need::Join(_) | Need::Turn) => {
                    unreachable!("a request to load names a state")
                }
                (Err(why), _) => Self::refuse_write(asker, why, state),
            },
            Waiter::Atomic(number, at) => match checked(result, state) {
                Ok(whole) => self.resume_atomic(number, whole.map(|whole| (at, whole)), state),
                Err(why) => self.refuse_atomic(number, &why, state),
            },
            Waiter::Work(mut work) => match checked(result, state) {
                Ok(whole) => {
                    if let Work::Join { incoming, .. } | Work::Merge { incoming, .. } = &mut *work
                        && let Some(whole) = whole
                    {
                        incoming.header = Header::Collection(whole);
                    }
                    self.work(*work, state);
                }
                Err(why) => self.refuse(*work, why, state),
            },
        }
    }
}
