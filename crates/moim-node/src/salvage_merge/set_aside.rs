//! Restores or discards the objects that a salvage has set aside, once their partition has been compared.
//!
//! If enough intact owners have supplied the partition, it has every acknowledged write, and the objects are discarded.
//! After a forced recovery, an object is restored unless an owner has an intact copy that includes it. A large collection
//! is first merged with the copies that the other owners have set aside.
//!
//! All owners do this independently. An owner deletes its damaged copy only after it has stored the result. So each other
//! owner either reads that copy, or finds the result.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use moim_core::object::{Collection, Header, Location, Object};
use moim_core::ring::Partition;
use moim_protocol::keyspace;
use moim_protocol::recovery::{RawChunk, RawRead, RawRecords};
use moim_protocol::stored::StoredObject;
use moim_state::lost_writes;
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;
use moim_storage::{Family, Write};

use super::Next;
use super::collection::{Merge, Source};
use super::reads::next_key;

/// One pass over the objects that are set aside.
#[derive(Debug)]
pub(super) struct SetAsideJob {
    /// The partitions that the pass finishes.
    partitions: BTreeSet<Partition>,
    /// The rest of the current chunk, and the start of the next one.
    listed: Vec<(Bytes, Bytes)>,
    next: Option<Bytes>,
    current: Option<Restore>,
}

impl SetAsideJob {
    /// Returns `None` if no partition waits for a pass.
    pub(super) fn new(state: &NodeState) -> Option<Self> {
        let partitions = state.completeness.refill.as_ref()?.unmerged().clone();
        (!partitions.is_empty()).then(|| Self {
            partitions,
            listed: Vec::new(),
            next: Some(Bytes::new()),
            current: None,
        })
    }

    pub(super) fn advance(&mut self, mut chunks: Vec<RawChunk>, state: &mut NodeState) -> Next {
        if let Some(restore) = &mut self.current {
            if let Some(next) = restore.advance(chunks, state) {
                return next;
            }
            discard(&restore.key, &restore.own, state);
            self.current = None;
        } else if let Some(RawChunk { listed, .. }) = chunks.pop() {
            (self.next, self.listed) = (next_key(&listed), listed.entries);
        }
        while let Some((key, value)) = self.listed.pop() {
            self.current = self.examine(key, value, state);
            if let Some(restore) = &self.current {
                return restore.read(RawRecords::SetAside);
            }
        }
        if let Some(from) = self.next.take() {
            let read = RawRead { records: RawRecords::SetAside, from, to: keyspace::data_end() };
            return Next::Read(vec![(state.own(), read)]);
        }
        if let Some(refill) = &mut state.completeness.refill {
            for &partition in &self.partitions {
                refill.end_salvage_merge(partition);
            }
        }
        Next::End(None)
    }

    /// Leaves the partition of the current object to the next pass, because a phase has failed.
    pub(super) fn skip(&mut self) -> Next {
        let Some(restore) = self.current.take() else { return Next::End(None) };
        self.partitions.remove(&restore.partition);
        Next::Yield
    }

    /// Discards an object, leaves it to a later pass, or starts to restore it.
    fn examine(&mut self, key: Bytes, value: Bytes, state: &mut NodeState) -> Option<Restore> {
        let (place, own) = (keyspace::place_of(&key)?.0, StoredObject::decode(value).ok()?);
        let (refill, partition) = (state.completeness.refill.as_ref()?, place.partition);
        if refill.lacks(partition)
            && !(refill.unmerged().contains(&partition) && self.partitions.contains(&partition))
        {
            self.partitions.remove(&partition);
            return None;
        }
        let is_needed =
            refill.terms.accepts_loss && refill.lacks(partition) && state.placement.repairs(place);
        let Some(policy) = state.placement.policy(place.namespace).filter(|_| is_needed) else {
            discard(&key, &own, state);
            return None;
        };
        let others = state.placement.other_owners(partition, policy).into_iter();
        let owners: Owners = std::iter::once(state.own())
            .chain(others.filter(|&it| !state.placement.is_gone(it)))
            .collect();
        if !owners.iter().all(|&owner| state.can_ask(owner)) {
            self.partitions.remove(&partition);
            return None;
        }
        Some(Restore {
            key,
            partition,
            own,
            owners,
            phase: Phase::SetAside,
            read_rows: Vec::new(),
            merged: None,
        })
    }
}

fn discard(key: &Bytes, object: &StoredObject, state: &mut NodeState) {
    state.store.write(Write::Delete { family: Family::Meta, key: keyspace::set_aside_key(key) });
    if let Some((from, to)) = object.header.large().map(|stub| keyspace::rows_of_stub(key, stub)) {
        state.store.write(lost_writes::delete(&(from.clone()..to.clone())));
        state.store.write(Write::DeleteRange { family: Family::Data, from, to });
    }
    if let Some(refill) = &mut state.completeness.refill {
        refill.note_merged(object.total_bytes());
    }
}

/// An object that is being restored.
#[derive(Debug)]
struct Restore {
    key: Bytes,
    partition: Partition,
    own: StoredObject,
    /// The owners, starting with this node.
    owners: Owners,
    phase: Phase,
    /// The rows that the last merge has read, with their digests. Its result counts only if they are unchanged afterwards.
    read_rows: Vec<(Location, u128)>,
    merged: Option<Collection>,
}

#[derive(Debug)]
enum Phase {
    /// The owners are asked for the copies that they have set aside.
    SetAside,
    /// They have answered with these copies, and are asked for their intact ones.
    Intact(Vec<Option<StoredObject>>),
    Merge(Box<Merge>),
    Join,
}

impl Restore {
    fn read(&self, records: RawRecords) -> Next {
        let read = RawRead { records, from: self.key.clone(), to: keyspace::after(&self.key) };
        Next::Read(self.owners.iter().map(|&owner| (owner, read.clone())).collect())
    }

    /// Returns `None` when the damaged copy is no longer needed.
    fn advance(&mut self, mut chunks: Vec<RawChunk>, state: &mut NodeState) -> Option<Next> {
        let objects = |chunks: Vec<RawChunk>| -> Vec<_> {
            chunks
                .into_iter()
                .map(|mut it| StoredObject::decode(it.listed.entries.pop()?.1).ok())
                .collect()
        };
        match std::mem::replace(&mut self.phase, Phase::Join) {
            Phase::SetAside => {
                self.phase = Phase::Intact(objects(chunks));
                Some(self.read(RawRecords::Data))
            }
            Phase::Intact(damaged) => self.choose(&damaged, &objects(chunks), state),
            Phase::Merge(mut merge) => match merge.advance(chunks.pop(), state) {
                ControlFlow::Continue(next) => {
                    self.phase = Phase::Merge(merge);
                    Some(next)
                }
                ControlFlow::Break(merged) => {
                    if merged.is_err() {
                        self.read_rows.clear();
                    }
                    (self.merged, self.phase) = (merged.ok().flatten(), Phase::SetAside);
                    Some(self.read(RawRecords::SetAside))
                }
            },
            Phase::Join => None,
        }
    }

    /// Chooses the object that replaces the damaged copy, or starts the merge that makes it.
    fn choose(
        &mut self,
        damaged: &[Option<StoredObject>],
        intact: &[Option<StoredObject>],
        state: &mut NodeState,
    ) -> Option<Next> {
        let better = intact.iter().flatten().find(|it| it.header.covers(&self.own.header));
        if let Some(object) =
            better.or_else(|| self.own.header.large().is_none().then_some(&self.own))
        {
            return Some(Next::Join(self.key.clone(), object.encoded.clone()));
        }
        // The refill has joined all intact copies into that of this node.
        let damaged = self.owners.iter().zip(damaged).map(|it| (it, false));
        let copies = damaged.chain(self.owners.iter().zip(intact).take(1).map(|it| (it, true)));
        let sources =
            copies.filter_map(|((&owner, object), is_intact)| match &object.as_ref()?.header {
                Header::Collection(copy) if !copy.is_remnant() => {
                    Some(Source { owner, copy: copy.clone(), is_intact })
                }
                _ => None,
            });
        let sources: Vec<_> = sources.collect();
        let rows: Vec<_> =
            sources.iter().filter_map(|it| Some((it.copy.location()?, it.copy.digest()))).collect();
        if rows != self.read_rows {
            let merge = Merge::new(self.key.clone(), RawRecords::Data, sources);
            (self.read_rows, self.merged, self.phase) = (rows, None, Phase::Merge(Box::new(merge)));
            return Some(Next::Yield);
        }
        let merged = self.merged.clone()?;
        state.store.large.keep_unstored(&self.key, &merged);
        Some(Next::Join(self.key.clone(), Object::Collection(merged).encode()))
    }
}
