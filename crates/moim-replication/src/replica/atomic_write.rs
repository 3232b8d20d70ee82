//! Stores the writes of one step in one batch, or rejects them all. A step is a batch of
//! read-modify-write requests (see `executor`).
//!
//! Joining a write needs the header of the replica's copy. An atomic write therefore waits until the
//! headers of all its keys are in memory, and pins them there meanwhile. In a `siblings` namespace,
//! the coordinator's own replica first creates the new versions, and it waits for the headers in
//! the same way. An atomic write also waits for the elements of large collections (`collections`).

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::{Collection, Header};
use moim_protocol::api::{BatchId, ReplicaError};
use moim_protocol::limits::tombstone;
use moim_protocol::message::fence::StepWrite;
use moim_protocol::message::{AtomicWrite, KeyWrite, Message, OpId, WriteResult};
use moim_protocol::route::Voting;
use moim_protocol::rule::RegionRule;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Passage;
use moim_protocol::target::{Asker, Target};
use moim_state::fence_tasks::{FenceTask, VoteRef};
use moim_state::node_state::{NOTHING, NewSibling, NodeState, Purpose};
use moim_state::read_latches::Hold;

use super::collections::{Need, Waiter};
use super::entries::entry_refusal;
use super::{HintRequest, Replica, Work};

/// Atomic writes that wait for keys to be read from disk, by number.
#[derive(Debug, Default)]
pub(super) struct AtomicWrites {
    waiting: BTreeMap<u64, WaitingWrite>,
    last: u64,
}

impl AtomicWrites {
    /// The node that supplies the elements for an atomic write, if it is not the one that the stubs name.
    pub(super) fn source_of(&self, number: u64) -> Option<NodeId> {
        match self.waiting.get(&number)?.writes {
            Writes::Sent { sender: Sender::Fence { source, .. }, .. } => Some(source),
            Writes::Sent { .. } | Writes::Wanted(_) => None,
        }
    }

    /// Lets a coordinator's write wait until this time. Returns false for any other write.
    pub(super) fn extend(&mut self, number: u64, until_mono_ms: u64) -> bool {
        let Some(atomic) = self.waiting.get_mut(&number) else { return false };
        let is_merging =
            matches!(atomic.writes, Writes::Sent { sender: Sender::Coordinator { .. }, .. });
        if is_merging {
            atomic.until_mono_ms = until_mono_ms;
        }
        is_merging
    }

    /// Returns all keys of this coordinator's waiting writes that include `key`, each with the number of its write.
    pub(super) fn targets_beside(
        &self,
        from: NodeId,
        key: &Bytes,
    ) -> impl Iterator<Item = (u64, &Target)> {
        let including = self.waiting.iter().filter(move |(_, atomic)| {
            matches!(atomic.writes, Writes::Sent { sender: Sender::Coordinator { node, .. }, .. } if node == from)
                && atomic.writes.targets().any(|it| it.data_key == *key)
        });
        including.flat_map(|(&number, atomic)| atomic.writes.targets().map(move |it| (number, it)))
    }

    pub(super) fn waits_for_latches(&self, number: u64) -> bool {
        self.waiting.get(&number).is_some_and(|it| it.waits_for_latches)
    }

    /// When the oldest atomic write arrived.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.waiting.first_key_value().map(|(_, atomic)| atomic.arrived)
    }
}

#[derive(Debug)]
struct WaitingWrite {
    writes: Writes,
    /// The atomic write's deadline, on the monotonic clock.
    until_mono_ms: u64,
    arrived: Hlc,
    /// Whether it comes from the step of another region, and so waits for the steps of this one.
    waits_for_latches: bool,
    /// The number of keys that are being read.
    awaited: usize,
    /// The copies that are large collections. The atomic write keeps their elements in memory until it is stored.
    kept: BTreeMap<usize, Header>,
}

#[derive(Debug)]
pub(super) enum Writes {
    /// Objects that a coordinator has sent.
    Sent { sender: Sender, objects: Vec<(OpId, Target, StoredObject)> },
    /// Sibling versions that this node's coordinator has asked to create.
    Wanted(Vec<NewSibling>),
}

/// The sender of an atomic write's objects.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sender {
    /// The coordinator of a merging step.
    Coordinator { node: NodeId, fallback_for: Option<NodeId> },
    /// This node's `fence`. An entry that is not chosen yet only waits until it could be stored.
    Fence { vote: VoteRef, source: NodeId, is_chosen: bool },
}

impl Writes {
    fn targets(&self) -> impl Iterator<Item = &Target> {
        let (sent, wanted) = match self {
            Self::Sent { objects, .. } => (&objects[..], &[][..]),
            Self::Wanted(wanted) => (&[][..], &wanted[..]),
        };
        let sent = sent.iter().map(|(_, target, _)| target);
        sent.chain(wanted.iter().map(|write| &write.admitted.target))
    }
}

impl Replica {
    /// Handles the writes of one step from a coordinator.
    pub fn on_atomic_write(&mut self, from: NodeId, atomic: &AtomicWrite, state: &mut NodeState) {
        state.stats.replica_requests += atomic.writes.len() as u64;
        let Some(first) = atomic.writes.first() else { return };
        let asker = state.asker(from, first.op, atomic.budget_ms);
        let ops = atomic.writes.iter().map(|write| write.op);
        let mut bytes = 0;
        let writes = atomic.writes.iter().map(|write| {
            bytes += write.object.len();
            self.admit_key_write(asker, atomic, write, bytes, state)
        });
        let writes = match writes.collect::<Result<Vec<_>, _>>() {
            Ok(writes) => writes,
            Err(result) => {
                let reveals = Self::revealed_by(&result, state);
                return answer(from, ops.map(|op| (op, result.clone())), reveals, state);
            }
        };
        let sender = Sender::Coordinator { node: from, fallback_for: atomic.fallback_for };
        let writes = Writes::Sent { sender, objects: writes };
        self.begin_atomic(writes, asker.until_mono_ms, state);
    }

    /// Creates the sibling versions of one step for this node's coordinator.
    pub fn on_atomic_siblings(&mut self, wanted: Vec<NewSibling>, state: &mut NodeState) {
        let Some(first) = wanted.first() else { return };
        let until_mono_ms = first.admitted.deadline_mono_ms;
        self.begin_atomic(Writes::Wanted(wanted), until_mono_ms, state);
    }

    pub(super) fn begin_atomic(
        &mut self,
        writes: Writes,
        until_mono_ms: u64,
        state: &mut NodeState,
    ) {
        writes.targets().for_each(|target| state.store.pin(&target.data_key));
        self.atomic_writes.last += 1;
        let (number, arrived) = (self.atomic_writes.last, state.clock.last());
        let is_remote = matches!(writes, Writes::Sent { sender: Sender::Coordinator { node, .. }, .. } if state.remote_region_of(node).is_some());
        let has_own_steps =
            |it: &Target| state.placement.usual_voting(it.namespace) == Voting::Regional;
        let waits_for_latches = is_remote
            && writes.targets().next().is_some_and(has_own_steps)
            && state.keeps(RegionRule::RemoteWaits);
        let atomic = WaitingWrite {
            writes,
            waits_for_latches,
            until_mono_ms,
            arrived,
            awaited: 0,
            kept: BTreeMap::new(),
        };
        self.atomic_writes.waiting.insert(number, atomic);
        self.advance_atomic(number, state);
    }

    /// Checks one key of an atomic write. `bytes` counts its object and those before it.
    fn admit_key_write(
        &mut self,
        asker: Asker,
        atomic: &AtomicWrite,
        write: &KeyWrite,
        bytes: usize,
        state: &mut NodeState,
    ) -> Result<(OpId, Target, StoredObject), WriteResult> {
        let KeyWrite { op, key, object } = write.clone();
        let namespace = atomic.namespace;
        // A copy, so that a small value in the cache does not keep the whole message in memory.
        let object = if asker.node == state.own() { object } else { object.to_vec().into() };
        let purpose = if atomic.uses_margin { Purpose::WriteBack } else { Purpose::Ordinary };
        let (target, incoming) = match atomic.fallback_for {
            Some(owner) => {
                let request = HintRequest { namespace, key, owner, object };
                self.admit_fallback(asker.until_mono_ms, request, bytes, state)?
            }
            // This node admitted the step while its disk kept up, and its next step builds on its
            // own copy.
            None if asker.node == state.own() => Self::admit(
                Asker { until_mono_ms: u64::MAX, ..asker },
                (namespace, &key),
                object,
                purpose,
                state,
            )
            .map_err(WriteResult::Refused)?,
            None => Self::admit(asker, (namespace, &key), object, purpose, state)
                .map_err(WriteResult::Refused)?,
        };
        Ok((op, target, incoming))
    }

    /// One key of an atomic write has been read from disk.
    pub(super) fn on_atomic_key(&mut self, number: u64, state: &mut NodeState) {
        let Some(atomic) = self.atomic_writes.waiting.get_mut(&number) else { return };
        atomic.awaited -= 1;
        if atomic.awaited == 0 {
            self.advance_atomic(number, state);
        }
    }

    /// Stores an atomic write if all its keys are in memory, and otherwise waits for those that are not.
    fn advance_atomic(&mut self, number: u64, state: &mut NodeState) {
        let Some(atomic) = self.atomic_writes.waiting.get_mut(&number) else { return };
        if atomic.until_mono_ms <= state.now.mono_ms {
            state.stats.expired += 1;
            if self.atomic_writes.source_of(number).is_some() {
                return self.refuse_atomic(number, &ReplicaError::Overloaded, state);
            }
            // A coordinator that sent objects has its own deadline and needs no reply.
            if let Some(Writes::Wanted(wanted)) = self.remove_atomic(number, state) {
                for write in wanted {
                    let waited_ms = write.admitted.waited_ms(state.now.mono_ms);
                    Self::not_made(&write, ReplicaError::NoAnswer(waited_ms), state);
                }
            }
            return;
        }
        if let Writes::Sent { sender: Sender::Fence { .. }, .. } = atomic.writes
            && !atomic.writes.targets().all(|target| state.placement.owns(target))
        {
            return self.refuse_atomic(number, &ReplicaError::NotReady, state);
        }
        let is_absent = |target: &&Target| {
            self.loads.has(&target.data_key)
                || !state.store.knows(&target.data_key)
                || (atomic.waits_for_latches
                    && state.write_hold(target, Passage::Plain) == Hold::Waits)
        };
        let absent: Vec<Target> = atomic.writes.targets().filter(is_absent).cloned().collect();
        atomic.awaited = absent.len();
        if absent.is_empty() {
            self.store_atomic(number, state);
            return state.store.pages.end_renames();
        }
        for target in absent {
            if self.atomic_writes.waiting.contains_key(&number) {
                self.work(Work::AtomicKey { number, target }, state);
            }
        }
    }

    /// Continues an atomic write that has waited for elements. They may be those of the write at a position.
    pub(super) fn resume_atomic(
        &mut self,
        number: u64,
        fetched: Option<(usize, Collection)>,
        state: &mut NodeState,
    ) {
        let writes = self.atomic_writes.waiting.get_mut(&number).map(|atomic| &mut atomic.writes);
        if let (Some(Writes::Sent { objects, .. }), Some((at, whole))) = (writes, fetched) {
            objects[at].2.header = Header::Collection(whole);
        }
        self.advance_atomic(number, state);
    }

    /// Returns the first key of an atomic write that has to wait for elements. The deltas of all writes are applied at once,
    /// because the deltas of later atomic writes depend on them.
    fn first_need(
        &self,
        atomic: &mut WaitingWrite,
        state: &mut NodeState,
    ) -> Option<(usize, Target, Need, usize)> {
        let Writes::Sent { objects, sender } = &mut atomic.writes else { return None };
        let may_merge = matches!(sender, Sender::Coordinator { .. });
        if objects.iter().any(|(.., it)| it.header.large().is_some_and(Collection::is_renamed)) {
            let writes = objects.iter_mut().map(|(_, target, write)| (&target.data_key, write));
            state.store.begin_renames(&mut writes.collect::<Vec<_>>());
            let first = self.first_need_of(objects, &mut atomic.kept, may_merge, state)?;
            state.store.pages.end_renames();
            // A job runs without the renames. If the write needs nothing then, its job would end at once and start again.
            // That write uses the old volume, so the renamed collections are copied instead.
            if self
                .first_need_of(
                    &mut objects[first.0..=first.0],
                    &mut BTreeMap::new(),
                    may_merge,
                    state,
                )
                .is_some()
            {
                return Some(first);
            }
        }
        self.first_need_of(objects, &mut atomic.kept, may_merge, state)
    }

    fn first_need_of(
        &self,
        objects: &mut [(OpId, Target, StoredObject)],
        kept: &mut BTreeMap<usize, Header>,
        may_merge: bool,
        state: &mut NodeState,
    ) -> Option<(usize, Target, Need, usize)> {
        let (mut first, mut bytes) = (None, 0);
        for (at, (_, target, incoming)) in objects.iter_mut().enumerate() {
            let key = &target.data_key;
            let held = self.current_header(key, state);
            if let Some(filled) = held.as_ref().and_then(|held| state.store.large.filled(held)) {
                kept.insert(at, filled);
            }
            let need = Need::of_join(key, held.as_ref(), incoming, may_merge, state);
            first = first.or_else(|| need.map(|need| (at, target.clone(), need)));
            bytes += incoming.encoded.len();
        }
        first.map(|(at, target, need)| (at, target, need, bytes))
    }

    /// Returns a key that another atomic write is joining, if this one must wait for its turn.
    ///
    /// The store keeps one joined result for each key, and an atomic write needs all its results at once.
    /// Two writes of the same keys would otherwise replace each other's results without end.
    fn key_of_rival_join(&self, atomic: &WaitingWrite, need: &Need) -> Option<Target> {
        let (Writes::Sent { objects, .. }, Need::Join(_)) = (&atomic.writes, need) else {
            return None;
        };
        let mut large = objects
            .iter()
            .enumerate()
            .filter(|(at, (.., it))| it.header.large().is_some() || atomic.kept.contains_key(at));
        large.nth(1)?;
        atomic.writes.targets().find(|it| self.has_atomic_join(&it.data_key)).cloned()
    }

    fn store_atomic(&mut self, number: u64, state: &mut NodeState) {
        let Some(mut atomic) = self.atomic_writes.waiting.remove(&number) else { return };
        if let Some((at, target, need, bytes)) = self.first_need(&mut atomic, state) {
            let limits = (atomic.until_mono_ms, bytes);
            let busy = self
                .key_of_rival_join(&atomic, &need)
                .filter(|_| state.keeps(RegionRule::MergesTakeTurns));
            let (target, need) = busy.map_or((target, need), |it| (it, Need::Turn));
            self.atomic_writes.waiting.insert(number, atomic);
            return self.await_elements(&target, (need, Waiter::Atomic(number, at)), limits, state);
        }
        let (sender, objects) = match atomic.writes {
            Writes::Sent { sender: Sender::Fence { vote, is_chosen: false, .. }, objects } => {
                let checked = objects.into_iter().map(|(_, target, stored)| {
                    state.store.unpin(&target.data_key);
                    StepWrite { target, stored, frees_room: false, read: None }
                });
                let checked = FenceTask::Checked(vote, Ok(checked.collect()));
                return state.queue_fence(checked);
            }
            Writes::Sent { sender, objects } => (sender, objects),
            Writes::Wanted(wanted) => {
                let keys: Vec<Bytes> =
                    wanted.iter().map(|write| write.admitted.target.data_key.clone()).collect();
                let held = keys.iter().map(|key| self.pinned_header(key, state).0);
                let writes = wanted.into_iter().zip(held).collect();
                self.make_siblings(writes, state);
                for key in &keys {
                    state.store.unpin(key);
                }
                return;
            }
        };
        let fallback_for =
            if let Sender::Coordinator { fallback_for, .. } = sender { fallback_for } else { None };
        let (mut results, mut reveals) = (Vec::with_capacity(objects.len()), NOTHING);
        let place = objects.first().map(|(_, target, _)| target.place());
        for (op, target, incoming) in objects {
            let key = target.data_key.clone();
            let (held, batch) = self.pinned_header(&key, state);
            let (result, batch) =
                self.join_write(target, fallback_for, (held.as_ref(), batch), incoming, state);
            state.store.unpin(&key);
            results.push((op, result));
            reveals = reveals.max(batch);
        }
        match sender {
            Sender::Coordinator { node, .. } => {
                if let Some(place) = place {
                    state.send_about(place, node, reveals, Message::AtomicWriteReply(results));
                }
            }
            Sender::Fence { vote, .. } => {
                let refusal = results.into_iter().find_map(|(_, result)| entry_refusal(result));
                state.queue_fence(FenceTask::Stored(vote, refusal.map_or(Ok(reveals), Err)));
            }
        }
    }

    /// Returns the header of a pinned key and the batch that wrote it. The key must stay pinned until
    /// it is written, because writing another key may evict it, and the Merkle trees need its old header.
    pub(super) fn pinned_header(
        &mut self,
        key: &Bytes,
        state: &mut NodeState,
    ) -> (Option<Header>, BatchId) {
        self.header_for_join(key, state).expect("the key is pinned in memory")
    }

    /// The same for a key that may not be in memory.
    pub(super) fn header_for_join(
        &mut self,
        key: &Bytes,
        state: &mut NodeState,
    ) -> Option<(Option<Header>, BatchId)> {
        let (held, batch) = state.store.header(key, &mut state.stats)?;
        Some(match state.implied(key, held.as_ref()) {
            Some((until, raised)) => (Some(Header::Lww(tombstone(until))), batch.max(raised)),
            None => (self.unless_left_over(held, key, state), batch),
        })
    }

    /// Rejects an atomic write because one of its keys could not be read.
    pub(super) fn refuse_atomic(&mut self, number: u64, why: &ReplicaError, state: &mut NodeState) {
        match self.remove_atomic(number, state) {
            Some(Writes::Sent { sender: Sender::Fence { vote, is_chosen, .. }, .. }) => {
                state.queue_fence(if is_chosen {
                    FenceTask::Stored(vote, Err(why.clone()))
                } else {
                    FenceTask::Checked(vote, Err(why.clone()))
                });
            }
            Some(Writes::Sent { sender: Sender::Coordinator { node: from, .. }, objects }) => {
                let refused = |(op, ..): &(OpId, _, _)| (*op, WriteResult::Refused(why.clone()));
                answer(from, objects.iter().map(refused), NOTHING, state);
            }
            Some(Writes::Wanted(wanted)) => {
                for write in wanted {
                    Self::not_made(&write, why.clone(), state);
                }
            }
            None => {}
        }
    }

    fn remove_atomic(&mut self, number: u64, state: &mut NodeState) -> Option<Writes> {
        let writes = self.atomic_writes.waiting.remove(&number)?.writes;
        writes.targets().for_each(|target| state.store.unpin(&target.data_key));
        Some(writes)
    }
}

fn answer(
    to: NodeId,
    results: impl Iterator<Item = (OpId, WriteResult)>,
    reveals: BatchId,
    state: &mut NodeState,
) {
    state.send(to, reveals, Message::AtomicWriteReply(results.collect()));
}
