//! Loads the groups from disk, and keeps them in step with the cluster record and with this node's disk.
//!
//! A node whose disk was lost or restored has forgotten votes. It does not vote at all until a record names its new disk.
//! That record makes every leader prepare again. The node then marks the groups that it owns: it may accept entries
//! there, but its promises count only after it has applied an entry that was made under such a record.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::codec::Reader;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_protocol::api::ListedPage;
use moim_protocol::keyspace;
use moim_protocol::rule::Rule;
use moim_state::node_state::NodeState;
use moim_storage::{Family, Write};

use super::Consensus;
use super::copy::CopyProgress;
use super::group::Group;
use super::hard_state::{self, HardState};
use super::learners::Learners;
use super::postponed::delete_marked;
use super::shared::{Context, Read};

/// The most stored states and entries that are read at once.
const PAGE_KEYS: usize = 1_024;

/// The record and the disk that the groups follow.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    loading: Loading,
    /// The record's version and the disk's name when they were last looked at.
    followed: Option<(u64, u64)>,
    /// Whether votes were lost and the groups have not been marked yet.
    has_unmarked_loss: bool,
}

#[derive(Debug, Default)]
enum Loading {
    /// The cluster has no consistent namespace.
    #[default]
    Unused,
    /// The stored states and entries that have been read so far, and the start of the next page.
    Reading(Vec<(Bytes, Bytes)>, Bytes),
    Done,
}

impl Ownership {
    pub(super) fn is_used(&self) -> bool {
        !matches!(self.loading, Loading::Unused)
    }

    pub(super) fn is_loaded(&self) -> bool {
        matches!(self.loading, Loading::Done)
    }
}

impl Consensus {
    /// Reacts to a new cluster record, or to a new name of this node's disk. It is cheap if there is neither.
    pub fn follow(&mut self, disk: u64, state: &mut NodeState) {
        let Some(record) = state.record() else { return };
        if self.ownership.followed.replace((record.version, disk)) == Some((record.version, disk)) {
            return;
        }
        let is_named = record.disks.get(&state.own()).copied().unwrap_or(0) == disk;
        self.ownership.has_unmarked_loss |= !is_named;
        self.shared.is_disk_named = false;
        let is_used = state.placement.has_groups();
        match self.ownership.loading {
            Loading::Unused if is_used => {
                self.ownership.loading = Loading::Reading(Vec::new(), keyspace::groups_range().0);
                state.groups_moving = 1;
                self.read_groups(state);
            }
            Loading::Unused if is_named => self.mark_loss(state),
            Loading::Unused | Loading::Reading(..) => {}
            Loading::Done => {
                self.drop_groups(state);
                if is_named {
                    self.mark_loss(state);
                } else {
                    self.date_damaged_keys(state);
                }
                self.shared.is_disk_named = is_named;
                self.record_changed(state);
            }
        }
    }

    /// Records that this node has just discarded its votes. The record is durable until the groups are marked.
    pub fn note_lost_votes(&mut self, state: &mut NodeState) {
        (self.ownership.has_unmarked_loss, self.shared.is_disk_named) = (true, false);
        if self.ownership.is_loaded() {
            self.upkeep.starting = Some((u32::MAX, state.now.mono_ms));
        }
        let key = Bytes::from_static(keyspace::META_GROUPS);
        state.store.write(Write::Put { family: Family::Meta, key, value: Bytes::new() });
    }

    fn read_groups(&mut self, state: &mut NodeState) {
        let Loading::Reading(_, from) = &self.ownership.loading else { return };
        let (from, to) = (from.clone(), keyspace::groups_range().1);
        self.shared.list(Read::Groups, Family::Meta, from, to, PAGE_KEYS, state);
    }

    pub(super) fn on_groups_listed(&mut self, page: Option<ListedPage>, state: &mut NodeState) {
        let Loading::Reading(stored, next) = &mut self.ownership.loading else { return };
        let is_last = page.as_ref().is_some_and(|page| !page.more);
        let entries = page.unwrap_or_default().entries;
        if let Some((last, _)) = entries.last() {
            *next = keyspace::after(last);
        }
        stored.extend(entries.into_iter().filter(|(key, _)| !delete_marked(key, state)));
        if !is_last {
            return self.read_groups(state);
        }
        let mut by_place = SlabMap::<Place, Vec<Bytes>>::new();
        for (key, value) in std::mem::take(stored) {
            let mut name = Reader::new(key.slice(keyspace::META_GROUPS.len()..));
            match moim_protocol::wire::consensus::place(&mut name) {
                Ok(place) => {
                    by_place.entry(place).or_default().push(Bytes::copy_from_slice(&value));
                }
                // Only the record of lost votes has no place.
                Err(_) => self.ownership.has_unmarked_loss = true,
            }
        }
        self.ownership.loading = Loading::Done;
        for (place, stored) in by_place {
            self.restore(place, &stored, state);
        }
        self.start_upkeep(state);
        if let Some((_, disk)) = self.ownership.followed.take() {
            self.follow(disk, state);
        }
    }

    /// Restores a group from its state and its entries.
    fn restore(&mut self, place: Place, stored: &[Bytes], state: &mut NodeState) {
        let mut group = Box::new(Group::new(place));
        if let Some((encoded, slots)) = stored.split_first()
            && let Ok((hard, last)) = HardState::decode(encoded.clone(), slots)
        {
            group.hard = hard;
            if let Some(last) = last {
                group.append(&last, &mut Context { shared: &mut self.shared, state });
            }
        } else {
            // Neither the votes nor the keys can be trusted.
            state.stats.undecodable += 1;
            (group.hard.is_copying, group.hard.lost_until) = (true, state.placement.version() + 1);
        }
        group.copy_progress =
            group.hard.is_copying.then(|| Box::new(CopyProgress::new(state.now.mono_ms)));
        self.groups.insert(place, group);
    }

    /// Marks every group in which this node may have voted with its earlier disk.
    fn mark_loss(&mut self, state: &mut NodeState) {
        if !std::mem::take(&mut self.ownership.has_unmarked_loss) {
            return;
        }
        let version = state.placement.version();
        for place in state.placement.owned_groups().collect::<Vec<_>>() {
            let policy = state.placement.policy(place.namespace);
            if policy.is_some_and(|policy| state.placement.is_in_force(place.partition, policy)) {
                self.with_group(place, state, |group, cx| {
                    group.hard.lost_until = version;
                    group.hard.store(place, &mut cx.state.store);
                });
            }
        }
        let key = Bytes::from_static(keyspace::META_GROUPS);
        state.store.write(Write::Delete { family: Family::Meta, key });
    }

    /// Deletes the groups that this node no longer owns. Their keys and their states go in one batch.
    fn drop_groups(&mut self, state: &mut NodeState) {
        let placement = &state.placement;
        let is_known = |place: Place| {
            placement.is_consistent(place.namespace) || placement.is_abandoned(place)
        };
        let is_gone = |place: &Place| !placement.owns_group(*place) && is_known(*place);
        let gone: BTreeSet<Place> = self.groups.keys().copied().filter(is_gone).collect();
        let mut with_keys = BTreeSet::new();
        for place in gone {
            let Some(mut group) = self.groups.remove(&place) else { continue };
            let cx = &mut Context { shared: &mut self.shared, state };
            group.refuse_all(cx);
            group.end_fetch(cx);
            group.end_copy(cx);
            group.log.clear(&mut state.store.log_bytes);
            // A node that has left keeps its disk as it is.
            if !state.has_left() {
                group.clear_damage(state);
                group.forget_rows(state);
                hard_state::delete(place, &mut state.store);
                with_keys.extend((group.applied() > 0 || group.hard.is_copying).then_some(place));
            }
        }
        if !with_keys.is_empty() {
            state.store.drop_places(with_keys);
            state.end_batch();
        }
    }

    /// Makes the leaders prepare again, and creates the groups that need an entry under the new record.
    fn record_changed(&mut self, state: &mut NodeState) {
        for place in state.placement.owned_groups().collect::<Vec<_>>() {
            if self.groups.contains_key(&place) || Group::new(place).needs_entry(state) {
                self.with_group(place, state, |group, cx| {
                    group.start_over(cx);
                    (group.served, group.asked) = (None, (0, 0));
                    group.learners = Learners::default();
                });
            }
        }
        self.count_moving(state);
    }

    /// Counts the groups that keep the running ring change from ending.
    pub(super) fn count_moving(&self, state: &mut NodeState) {
        let is_moving = state.record().is_some_and(|record| record.next.is_some());
        let groups = self.groups.values().filter(|_| is_moving && state.keeps(Rule::MoveWaits));
        let is_late = |group: &Group| {
            group.hard.applied.record < state.placement.version()
                || group.record_batch > state.durable()
        };
        let late =
            groups.filter(|group| is_late(group) && state.placement.awaits_group(group.place));
        state.groups_moving = late.count() as u64;
    }
}
