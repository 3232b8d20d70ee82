//! Groups whose keys were salvaged from a damaged disk, so that any key may be missing or outdated.
//!
//! The owner of such keys neither serves nor supplies them, and does not vote. It keeps them until another owner has
//! applied at least as much, and then takes a copy.
//!
//! If no such owner exists, the group waits for a forced recovery. `salvage_merge` then completes
//! the keys of the most advanced owner from the other copies, and that owner adopts them under a
//! new history. The other owners take a copy of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::Reader;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_core::object::Header;
use moim_core::ring::Partition;
use moim_protocol::consensus::{ConsensusMessage, Contents, Entry, LoggedKind, State};
use moim_protocol::keyspace;
use moim_protocol::membership::recoveries;
use moim_protocol::message::Message;
use moim_protocol::recovery::GroupCopy;
use moim_protocol::stored::StoredObject;
use moim_state::lost_writes;
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;
use moim_storage::{Batch, Family, Write};

use super::Consensus;
use super::acceptor::{row_write, with_holder};
use super::group::Group;
use super::hard_state::{DamagedKeys, HardState};
use super::shared::Context;

/// The keys of one group that a salvage has kept.
#[derive(Clone, Copy, Debug, Default)]
pub struct Census {
    keys: u64,
    newest: Hlc,
}

impl Census {
    pub fn count(&mut self, object: &Header) {
        (self.keys, self.newest) = (self.keys + 1, self.newest.max(object.written()));
    }
}

/// Returns the group whose state is stored under a meta key.
pub fn place_of_state(key: &Bytes) -> Option<Place> {
    let mut name = Reader::new(key.slice_ref(key.strip_prefix(keyspace::META_GROUPS)?));
    let place = moim_protocol::wire::consensus::place(&mut name).ok()?;
    name.finish().ok().map(|()| place)
}

/// Returns the time up to which a group with this stored state has written its keys. It is zero during a copy.
pub fn time_of_keys(state: Bytes) -> Hlc {
    let hard = HardState::salvage(state, &[]);
    if hard.is_copying && hard.damaged.is_none() { Hlc::ZERO } else { hard.applied.time }
}

/// Whether a group with this stored state is in the middle of a copy.
pub fn is_copying(state: Bytes) -> bool {
    HardState::salvage(state, &[]).is_copying
}

/// Decodes the states among meta entries. An accepted entry that is missing counts as not accepted.
fn states(meta: &BTreeMap<Bytes, Bytes>) -> SlabMap<Place, HardState> {
    let (from, to) = keyspace::groups_range();
    let state = |(key, value): (&Bytes, &Bytes)| {
        let place = place_of_state(key)?;
        let slots = [false, true].map(|is_odd| meta.get(&keyspace::group_key(place, Some(is_odd))));
        let slots: Vec<Bytes> = slots.into_iter().flatten().cloned().collect();
        Some((place, HardState::salvage(value.clone(), &slots)))
    };
    meta.range(from..to).filter_map(state).collect()
}

/// Returns the writes of the entries that were accepted and not applied. The next batch usually applies them.
pub fn redo(meta: &BTreeMap<Bytes, Bytes>, own: NodeId) -> Batch {
    let accepted = states(meta).into_iter().filter(|(_, hard)| !hard.is_copying);
    accepted
        .filter_map(|(place, hard)| Some(writes_of(place, &hard.accepted?.1, own)))
        .flatten()
        .collect()
}

/// Returns the writes of an entry's keys and rows.
fn writes_of(place: Place, entry: &Entry, own: NodeId) -> Batch {
    let (family, mut batch) = (Family::Data, Batch::new());
    let data_key = |key: &[u8]| keyspace::data_key(place.partition, place.namespace, key);
    let put = |key: &[u8], object: &Bytes| {
        let value = with_holder(StoredObject::decode(object.clone()).ok()?, own).encoded;
        Some(Write::Put { family, key: data_key(key), value })
    };
    batch.extend(entry.changes.iter().filter_map(|change| match &change.kind {
        LoggedKind::String(object) => put(&change.key, object),
        LoggedKind::Collection => None,
        LoggedKind::Deleted | LoggedKind::Expired => {
            Some(Write::Delete { family, key: data_key(&change.key) })
        }
    }));
    batch.extend(entry.collections.iter().filter_map(|(key, object)| put(key, object)));
    batch.extend(entry.rows.iter().map(|row| row_write(place, row)));
    batch
}

/// Returns the writes that mark the keys of the groups in the `lacking` partitions as damaged. `stored` has the groups'
/// meta entries, and `record` is the version of the stored cluster record.
///
/// Also returns the marked groups, and whether each was damaged before.
pub fn mark(
    stored: &BTreeMap<Bytes, Bytes>,
    kept: &SlabMap<Place, Census>,
    lacking: &BTreeSet<Partition>,
    record: u64,
) -> (Batch, SlabMap<Place, bool>) {
    let mut marked = SlabMap::new();
    let mut states = states(stored);
    for &place in kept.keys() {
        states.entry(place).or_default();
    }
    states.retain(|place, _| lacking.contains(&place.partition));
    let mark = |(place, mut hard): (Place, HardState)| {
        let Census { keys, newest } = kept.get(&place).copied().unwrap_or_default();
        // The keys of an unfinished copy are dropped anyway.
        let is_useful = !hard.is_copying || hard.damaged.is_some();
        if is_useful && (keys > 0 || hard.applied.index > 0) {
            marked.insert(place, hard.damaged.is_some());
            (hard.is_copying, hard.damaged) = (true, Some(DamagedKeys { record, keys, newest }));
        }
        Write::Put {
            family: Family::Meta,
            key: keyspace::group_key(place, None),
            value: hard.encode(),
        }
    };
    (states.into_iter().map(mark).collect(), marked)
}

impl Group {
    /// Whether this owner keeps damaged keys, and has not found an owner to replace them.
    pub(super) fn keeps_damaged_keys(&self) -> bool {
        self.hard.damaged.is_some() && self.copy.is_none()
    }

    /// Whether this owner keeps damaged keys whose loss a recovery up to the record `version` has accepted.
    fn awaits_salvage_merge(&self, version: u64) -> bool {
        let damaged = self.hard.damaged.filter(|_| self.copy.is_none());
        damaged.is_some_and(|it| recoveries(it.record) < recoveries(version))
    }

    /// Whether this owner's damaged keys may include writes that an owner at this index lacks.
    pub(super) fn has_damaged_keys_beyond(&self, index: u64) -> bool {
        let accepted = self.hard.accepted.as_ref().map_or(0, |(_, entry)| entry.state.index);
        // A recovery may have continued from a lower index since these keys were written.
        let is_current =
            |it: DamagedKeys| recoveries(self.hard.applied.record) >= recoveries(it.record);
        index == 0
            || self.hard.damaged.is_some_and(is_current) && index < self.applied().max(accepted)
    }

    /// Removes the mark of damaged keys, and the records of their losses. The caller must store the state.
    pub(super) fn clear_damage(&mut self, state: &mut NodeState) {
        if self.hard.damaged.take().is_some() {
            for range in keyspace::group_ranges(self.place) {
                state.store.write(lost_writes::delete(&range));
            }
        }
    }

    /// Takes the merged keys as this owner's state, under a time that no other owner has.
    fn adopt_merged_keys(&mut self, state: State, cx: &mut Context<'_>) {
        let rank = self.voters(cx.state).all().take_while(|&owner| owner != cx.state.own()).count();
        let after = Hlc::from_millis(state.time.millis() + 1);
        let time = Hlc::from_u64(after.as_u64() + rank as u64);
        let state = State { index: state.index.max(1), time, ..state };
        let contents = Contents { state, before: time, ..Contents::default() };
        let entry = Arc::new(Entry::decode(contents.encode()).expect("an empty entry is valid"));
        self.hard.is_copying = false;
        self.clear_damage(cx.state);
        self.log.clear(&mut cx.state.store.log_bytes);
        self.append(&entry, cx);
        self.arrive_at(&entry, cx);
        self.copy_progress = None;
        for owner in self.voters(cx.state).reachable_others(cx.state) {
            let progress = ConsensusMessage::Progress(vec![(self.place, state.index)]);
            cx.state.send_plain(owner, Message::Consensus(Box::new(progress)));
        }
    }
}

impl Consensus {
    /// Whether [`Self::copy_of`] knows this node's copies.
    pub fn knows_copies(&self) -> bool {
        self.ownership.is_loaded()
    }

    /// Describes this node's copy of a group, unless it has none or is replacing it.
    pub fn copy_of(&self, place: Place) -> Option<GroupCopy> {
        let hard =
            &self.groups.get(&place).filter(|it| it.has_keys() || it.keeps_damaged_keys())?.hard;
        let (has_accepted, damaged_until) =
            (hard.accepted.is_some(), hard.damaged.map(|it| it.newest));
        Some(GroupCopy { applied: hard.applied, has_accepted, damaged_until })
    }

    /// Applies the accepted entry to a group's damaged keys, because it may have been chosen.
    pub fn apply_to_damaged_keys(&mut self, place: Place, state: &mut NodeState) {
        self.with_group(place, state, |group, cx| {
            if let Some((_, entry)) = group.hard.accepted.clone() {
                let writes = writes_of(place, &entry, cx.state.own());
                for record in lost_writes::records_of(&writes, entry.state.time) {
                    cx.state.store.write(record);
                }
                group.write_keys(&entry, cx);
                group.arrive_at(&entry, cx);
            }
        });
    }

    /// Replaces a group's damaged keys with the intact copy of `source`.
    pub fn replace_damaged_keys(&mut self, place: Place, source: NodeId, state: &mut NodeState) {
        self.with_group(place, state, |group, cx| group.want_copy(source, true, cx));
    }

    /// Continues a group from its merged keys. No key is later than the time in `group_state`.
    pub fn adopt_merged_keys(&mut self, place: Place, group_state: State, state: &mut NodeState) {
        self.with_group(place, state, |group, cx| group.adopt_merged_keys(group_state, cx));
    }

    /// Returns the partitions in which a group still has damaged keys after a forced recovery.
    pub fn unmerged_partitions(&self, state: &NodeState) -> BTreeSet<Partition> {
        let groups =
            self.groups.values().filter(|it| it.awaits_salvage_merge(state.placement.version()));
        groups.map(|group| group.place.partition).collect()
    }

    /// Returns the groups with damaged keys whose loss a forced recovery has accepted. Each comes with the owners whose
    /// copies can be read, in order of preference.
    pub fn groups_to_merge(&self, state: &NodeState) -> Vec<(Place, Owners)> {
        let version = state.placement.version();
        if recoveries(version) == 0 || !self.shared.is_disk_named {
            return Vec::new();
        }
        let due = self.groups.values().filter(|it| it.awaits_salvage_merge(version));
        due.map(|group| (group.place, group.voters(state).all().collect::<Owners>())).collect()
    }

    /// Called with a record that does not name this node's disk. A recovery up to that record has not seen the damage,
    /// so it has not accepted the loss.
    pub(super) fn date_damaged_keys(&mut self, state: &mut NodeState) {
        let version = state.placement.version();
        for group in self.groups.values_mut() {
            let is_older = |it: &&mut DamagedKeys| recoveries(it.record) < recoveries(version);
            if let Some(damaged) = group.hard.damaged.as_mut().filter(is_older) {
                damaged.record = version;
                group.hard.store(group.place, &mut state.store);
            }
        }
    }
}
