//! The data of a node that learns that it was removed or excluded while it was away.
//!
//! A member that leaves in an orderly way drops its data, because the ring change has copied it. A
//! removed node has no such assurance. It stores the last record in which it was a member, and
//! judges each of its trees by the owners in that record:
//!
//! | the other owners | the node |
//! |---|---|
//! | enough are still members to have every acknowledged write | has nothing to do |
//! | too few are, and the cluster lists the tree as lost | sends every object, tombstones included, to all current owners |
//! | otherwise | keeps the tree on disk, and reports it |
//!
//! Only a tree that is listed as lost may be handed over. In any other tree the cluster may have
//! forgotten deletions since the node went away, and old values would come back (INV-7). The
//! objects travel as ordinary writes, so newer versions win. A consistent group is never listed,
//! because its keys can only come from its log.
//!
//! The node drops nothing while it hands over or keeps a tree. After a restart it resumes at the
//! last chunk that the owners acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_protocol::api::{Effect, ListedPage, ReadId, ReplicaError};
use moim_protocol::membership::{ClusterRecord, Damage, recoveries};
use moim_protocol::message::{Message, OpId, WriteResult};
use moim_protocol::namespace::Namespaces;
use moim_protocol::recovery::{RemovalView, RemovalWait};
use moim_protocol::{keyspace, wire};
use moim_state::node_state::NodeState;
use moim_state::rate_limiter::Grant;
use moim_storage::{Family, Write};

use super::Replica;

/// The objects that are read and sent at once.
const CHUNK_KEYS: usize = 128;

/// How long the owners may take to store a chunk, in milliseconds.
const CHUNK_MS: u32 = 10_000;

/// The pause before a chunk is tried again, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// The hand-over by a removed node.
#[derive(Debug)]
pub(super) struct Removal {
    /// The last record in which this node was a member, and the namespaces that it had then.
    former: ClusterRecord,
    namespaces: Namespaces,
    /// The version of the record by which `lost` and the kept partitions were judged.
    judged: u64,
    /// The trees to hand over.
    lost: BTreeSet<Place>,
    /// The owners have acknowledged all objects of these trees below this persisted key.
    from: Bytes,
    stage: Stage,
    view: RemovalView,
}

#[derive(Debug)]
enum Stage {
    /// The next chunk is read at this time on the monotonic clock.
    Paused(u64),
    Reading(ReadId),
    Sending(SentChunk),
}

#[derive(Debug)]
struct SentChunk {
    /// The writes that are not acknowledged yet, with the owners that they went to.
    awaited: BTreeMap<OpId, NodeId>,
    objects: u64,
    /// The persisted key after the chunk.
    next: Bytes,
    until_mono_ms: u64,
}

impl Removal {
    pub(super) fn new(former: ClusterRecord, state: &NodeState) -> Self {
        Self {
            namespaces: state.placement.configured().in_record(&former),
            former,
            judged: 0,
            lost: BTreeSet::new(),
            from: state.bookmarks.removal.clone(),
            stage: Stage::Paused(0),
            view: RemovalView::default(),
        }
    }

    /// Returns what the cluster with record `now` may lack of this node's copy of a tree.
    fn damage(&self, place: Place, now: &ClusterRecord, own: NodeId) -> Damage {
        let Some(policy) = self.namespaces.get(place.namespace) else { return Damage::None };
        let factors = policy.factors();
        let next = self.former.next.as_ref().map(|ring| (ring, factors.next));
        let rings = [(&self.former.ring, factors.in_force)].into_iter().chain(next);
        let owned = rings.filter(|(ring, copies)| ring.holds(own, place.partition, copies));
        let damage = |ring| Damage::of(ring, place.partition, policy, |node| now.is_outsider(node));
        owned.map(damage).max().unwrap_or(Damage::None)
    }

    /// Returns every tree of the former record, whether it has objects or not.
    fn places(&self) -> impl Iterator<Item = Place> {
        self.former.ring.partitions().all().flat_map(|partition| {
            self.namespaces.every().map(move |namespace| Place { partition, namespace })
        })
    }

    /// Decides by the current record which trees are handed over, and counts the partitions that
    /// are kept.
    fn judge(&mut self, now: &ClusterRecord, state: &NodeState) {
        let own = state.own();
        let is_awaited =
            |place| now.losses.iter().any(|it| it.holders.contains(&own) && it.covers(place));
        let (mut lost, mut kept) = (BTreeSet::new(), BTreeMap::new());
        for place in self.places().filter(|&place| !state.placement.is_abandoned(place)) {
            let damage = self.damage(place, now, own);
            let is_defined = state.placement.policy(place.namespace).is_some();
            if damage > Damage::None && is_defined && is_awaited(place) {
                lost.insert(place);
            } else if damage > Damage::None && has_objects(place, state) {
                let worst = kept.entry(place.partition).or_insert(damage);
                *worst = damage.max(*worst);
            }
        }
        let count = |damage| kept.values().filter(|&&worst| worst == damage).count() as u64;
        self.view.kept_only_copies = count(Damage::Total);
        self.view.kept_newer_copies = count(Damage::Writes);
        // The chunk that is on its way may have other owners now.
        (self.judged, self.lost, self.stage) = (now.version, lost, Stage::Paused(0));
    }

    fn go_on(&mut self, state: &mut NodeState) {
        let Some(now) = state.record().filter(|_| state.has_left() && !self.view.is_done) else {
            return;
        };
        if now.member(state.own()).is_some() {
            // The losses are listed when the partitions of the excluded members have moved.
            self.view.wait = Some(RemovalWait::Recovery);
            return;
        }
        if now.version != self.judged {
            self.judge(now, state);
        }
        match &self.stage {
            Stage::Paused(until) if *until <= state.now.mono_ms => self.read_chunk(state),
            Stage::Sending(chunk) => {
                let is_late = chunk.until_mono_ms <= state.now.mono_ms;
                let mut owners = chunk.awaited.values().copied();
                if let Some(owner) = owners.find(|&it| is_late || !state.peers.is_connected(it)) {
                    let why = if is_late {
                        ReplicaError::NoAnswer(CHUNK_MS)
                    } else {
                        ReplicaError::Unreachable
                    };
                    self.retry(RemovalWait::Owner(owner, why), state);
                }
            }
            Stage::Paused(_) | Stage::Reading(_) => {}
        }
    }

    fn retry(&mut self, wait: RemovalWait, state: &NodeState) {
        (self.view.wait, self.stage) = (Some(wait), Stage::Paused(state.now.mono_ms + RETRY_MS));
    }

    /// Reads a chunk from the next tree that is not finished. The chunk may reach into later trees,
    /// so empty trees cost no read each.
    fn read_chunk(&mut self, state: &mut NodeState) {
        let range = |place: &Place| keyspace::data_range(place.partition, place.namespace, 0);
        while self.lost.first().is_some_and(|place| range(place).1 <= self.from) {
            self.lost.pop_first();
        }
        let Some((start, _)) = self.lost.first().map(range) else { return self.finish(state) };
        if let Grant::Wait(wait_ms) = state.pay_for_scans() {
            self.stage = Stage::Paused(state.now.mono_ms + u64::from(wait_ms));
            return;
        }
        let (id, from) = (state.store.next_read(), start.max(self.from.clone()));
        self.stage = Stage::Reading(id);
        let (family, to) = (Family::Data, keyspace::data_end());
        state.effects.push(Effect::List { id, family, from, to, limit: CHUNK_KEYS });
    }

    fn send_chunk(&mut self, chunk: ListedPage, state: &mut NodeState) {
        state.note_scanned(chunk.read_bytes);
        let last = chunk.entries.last().filter(|_| chunk.more);
        let next = last.map_or_else(keyspace::data_end, |(key, _)| keyspace::after(key));
        let until_mono_ms = state.now.mono_ms + u64::from(CHUNK_MS);
        let mut sent = SentChunk { awaited: BTreeMap::new(), objects: 0, next, until_mono_ms };
        for (persisted, object) in chunk.entries {
            let target = state.placement.target_of(&persisted);
            let Some(target) = target.filter(|it| self.lost.contains(&it.place())) else {
                continue;
            };
            sent.objects += 1;
            for owner in state.placement.handoff_targets(&target) {
                if !state.can_ask(owner) {
                    return self.retry(RemovalWait::Owner(owner, state.why_not(owner)), state);
                }
                let (op, key, object) = (state.next_op(), target.shared_key(), object.clone());
                let (namespace, budget_ms) = (target.namespace, CHUNK_MS);
                sent.awaited.insert(op, owner);
                state.send_plain(owner, Message::Write { op, namespace, key, object, budget_ms });
            }
        }
        self.stage = Stage::Sending(sent);
        self.end_chunk(state);
    }

    /// Goes on to the next chunk if the owners have acknowledged every write of this one.
    fn end_chunk(&mut self, state: &mut NodeState) {
        if let Stage::Sending(chunk) = &self.stage
            && chunk.awaited.is_empty()
        {
            self.view.handed_over += chunk.objects;
            (self.from, self.view.wait) = (chunk.next.clone(), None);
            (state.bookmarks.removal, state.bookmarks.is_changed) = (self.from.clone(), true);
            self.read_chunk(state);
        }
    }

    fn finish(&mut self, state: &mut NodeState) {
        (self.view.is_done, self.view.wait, self.stage) = (true, None, Stage::Paused(u64::MAX));
        (state.bookmarks.removal, state.bookmarks.is_changed) = (Bytes::new(), true);
        if !self.view.keeps_data() {
            let key = Bytes::from_static(keyspace::META_FORMER_RECORD);
            state.store.write(Write::Delete { family: Family::Meta, key });
        }
    }
}

/// Whether this node may hold objects of a place. A consistent group has no Merkle tree, so its
/// sizes decide. A group whose sizes are not counted yet may hold objects.
fn has_objects(place: Place, state: &NodeState) -> bool {
    let sizes = state.store.sizes.of(place.namespace).trees.get(&place.partition);
    let mut trees = state.store.trees().places(place.partition..=place.partition);
    trees.any(|held| held == place)
        || (state.placement.is_consistent(place.namespace)
            && (state.store.counted_keys().is_none()
                || sizes.is_some_and(|it| it.stored_bytes() > 0)))
}

impl Replica {
    /// Stores the current record as the former one, if `later` excludes this node and the cluster
    /// may lack some of its data. Must be called before `later` is stored.
    pub fn prepare_removal(&mut self, later: &ClusterRecord, state: &mut NodeState) {
        let own = state.own();
        let is_outsider = later.is_outsider(own) && !state.has_left() && self.removal.is_none();
        let Some(former) = state.record().filter(|_| is_outsider) else { return };
        if later.version == former.version + 1 && !former.gone.contains(&own) {
            // The ring change has waited for this node, and has copied its data.
            return;
        }
        let removal = Removal::new(former.clone(), state);
        let is_damaged = |place| removal.damage(place, later, own) > Damage::None;
        if removal.is_excluded_by(later) || removal.places().any(is_damaged) {
            let key = Bytes::from_static(keyspace::META_FORMER_RECORD);
            let value = wire::encode_record(former);
            state.store.write(Write::Put { family: Family::Meta, key, value });
            self.removal = Some(Box::new(removal));
        }
    }

    /// Resumes the hand-over of an earlier run.
    pub fn resume_removal(&mut self, former: Option<ClusterRecord>, state: &NodeState) {
        let former = former.filter(|_| state.has_left());
        self.removal = former.map(|former| Box::new(Removal::new(former, state)));
    }

    /// Starts the hand-over, or retries a chunk. Called on every tick.
    pub fn continue_removal(&mut self, state: &mut NodeState) {
        if let Some(removal) = &mut self.removal {
            removal.go_on(state);
        }
    }

    /// Whether the hand-over waits for this read.
    pub fn awaits_removal_chunk(&self, id: ReadId) -> bool {
        self.removal
            .as_ref()
            .is_some_and(|it| matches!(it.stage, Stage::Reading(read) if read == id))
    }

    pub fn on_removal_chunk(&mut self, chunk: Result<ListedPage, String>, state: &mut NodeState) {
        let Some(removal) = &mut self.removal else { return };
        match chunk {
            Ok(chunk) => removal.send_chunk(chunk, state),
            Err(error) => removal.retry(RemovalWait::Disk(error), state),
        }
    }

    /// Handles an owner's answer, if it is for a write of the hand-over.
    pub(super) fn on_removal_reply(
        &mut self,
        op: OpId,
        result: &WriteResult,
        state: &mut NodeState,
    ) {
        let Some(removal) = &mut self.removal else { return };
        let Stage::Sending(chunk) = &mut removal.stage else { return };
        let Some(owner) = chunk.awaited.remove(&op) else { return };
        match result {
            WriteResult::Stored | WriteResult::Superseded { .. } => removal.end_chunk(state),
            WriteResult::Refused(why) => {
                removal.retry(RemovalWait::Owner(owner, why.clone()), state);
            }
        }
    }

    pub fn removal(&self, state: &NodeState) -> Option<RemovalView> {
        let (removal, now) = (self.removal.as_ref()?, state.record().filter(|_| state.has_left())?);
        Some(RemovalView { is_excluded: removal.is_excluded_by(now), ..removal.view.clone() })
    }

    /// Whether this node has learnt that a recovery has excluded it.
    pub(super) fn is_excluded(&self, state: &NodeState) -> bool {
        self.removal(state).is_some_and(|removal| removal.is_excluded)
    }
}

impl Removal {
    fn is_excluded_by(&self, record: &ClusterRecord) -> bool {
        recoveries(record.version) > recoveries(self.former.version)
    }
}
