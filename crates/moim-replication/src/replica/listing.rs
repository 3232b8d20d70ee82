//! Answers a coordinator's requests to list this replica's keys and to count its values, one page
//! at a time.
//!
//! A page of keys is one read from disk, however many partitions it spans. See
//! [`moim_protocol::listing`] for the order of the keys.

use moim_core::NamespaceId;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_protocol::api::{ListedPage, ReadId, ReplicaError};
use moim_protocol::keyspace;
use moim_protocol::listing::{KeyRange, PagePosition};
use moim_protocol::message::{KeyEntries, Message, OverviewMessage, ValueSums};
use moim_protocol::rule::Safeguard;
use moim_protocol::summary::{Summary, SummaryRead};
use moim_protocol::target::Asker;
use moim_state::node_state::NodeState;

use super::Replica;

/// The maximum number of sums in one reply, unless a single partition has more. It bounds the
/// length of a turn and the size of a frame.
const SUMS_PER_PAGE: usize = 4_096;

/// A page of keys that is being read from disk.
#[derive(Debug)]
pub(super) struct KeyListing {
    asker: Asker,
    range: KeyRange,
    unfilled: Vec<Partition>,
}

impl KeyListing {
    fn entries(self, page: &ListedPage, state: &mut NodeState) -> KeyEntries {
        let end = self.end_of(page);
        let mut entries = KeyEntries {
            complete_below: end.map(|(_, hash)| hash),
            end_partition: end
                .map(|(partition, _)| partition)
                .filter(|it| *it != self.range.from.0),
            unfilled: self.unfilled,
            ..KeyEntries::default()
        };
        let sends_tombstones =
            self.range.prefix.is_empty() || state.keeps(Safeguard::PrefixTombstones);
        for (persisted, encoded) in &page.entries {
            let Some((place, hash, key)) = keyspace::place_of(persisted) else { continue };
            if end.is_some_and(|end| (place.partition, hash) >= end)
                || keyspace::is_unlisted(persisted)
            {
                continue;
            }
            let Ok(summary) = Summary::decode(encoded.clone()) else {
                state.stats.undecodable += 1;
                continue;
            };
            let is_live = summary.is_live(state.now.wall_ms);
            if !key.starts_with(&self.range.prefix) {
                entries.omitted += u16::from(is_live);
            } else if is_live || sends_tombstones {
                entries.keys.push((persisted.slice_ref(key), summary.written, is_live));
                if is_live {
                    state.store.key_changes.note_listed(place.namespace, key, &summary);
                }
            }
        }
        entries
    }

    /// Returns the start of the next page. The last hash of a full page may have more keys, so it
    /// is left for the next page, unless it is the only one.
    fn end_of(&self, page: &ListedPage) -> Option<PagePosition> {
        if !page.more {
            return None;
        }
        let places = page.entries.iter().filter_map(|(key, _)| keyspace::place_of(key));
        let mut positions = places.map(|(place, hash, _)| (place.partition, hash));
        let first = positions.next()?;
        match (positions.next_back().filter(|last| *last != first), first.1.checked_add(1)) {
            (Some(last), _) => Some(last),
            (None, Some(hash)) => Some((first.0, hash)),
            (None, None) => Some((self.range.partitions().find(|it| *it > first.0)?, 0)),
        }
    }
}

impl Replica {
    /// Handles a coordinator's request for a page of keys.
    pub fn on_keys(
        &mut self,
        asker: Asker,
        namespace: NamespaceId,
        range: KeyRange,
        state: &mut NodeState,
    ) {
        if asker.until_mono_ms <= state.now.mono_ms {
            state.stats.expired += 1;
            return;
        }
        let is_filled = |&partition: &Partition| {
            state.is_filled(Place { partition, namespace })
                || !state.keeps(Safeguard::UnfilledPartitions)
        };
        let (filled, unfilled): (Vec<_>, Vec<_>) = range.partitions().partition(is_filled);
        let refuse = |why, state: &mut NodeState| {
            let reply = OverviewMessage::KeysReply { op: asker.op, result: Box::new(Err(why)) };
            state.send_plain(asker.node, Message::Overview(reply));
        };
        if state.halted.is_some() {
            return refuse(ReplicaError::Disk, state);
        }
        let (Some(&first), Some(&last), Some(_)) =
            (filled.first(), filled.last(), state.placement.record())
        else {
            return refuse(ReplicaError::NotReady, state);
        };
        let from_hash = if first == range.from.0 { range.from.1 } else { 0 };
        let (from, _) = keyspace::data_range(first, namespace, from_hash);
        let (_, to) = keyspace::data_range(last, namespace, 0);
        let gaps = keyspace::data_gaps(&filled, namespace);
        let read = SummaryRead { gaps, ..SummaryRead::new((from, to), range.keys_max()) };
        let Some(id) = state.list_keys(read) else {
            return refuse(ReplicaError::Overloaded, state);
        };
        self.listings.insert(id, KeyListing { asker, range, unfilled });
    }

    /// Handles a page that was read from disk. Returns whether it was read for a coordinator.
    pub fn on_listed(
        &mut self,
        id: ReadId,
        page: &Result<ListedPage, String>,
        state: &mut NodeState,
    ) -> bool {
        let Some(listing) = self.listings.remove(&id) else { return false };
        let asker = listing.asker;
        if asker.until_mono_ms <= state.now.mono_ms {
            state.stats.expired += 1;
            return true;
        }
        let result = page.as_ref().map(|page| listing.entries(page, state));
        let result = Box::new(result.map_err(|_unreadable| ReplicaError::Disk));
        let reply = OverviewMessage::KeysReply { op: asker.op, result };
        state.send_plain(asker.node, Message::Overview(reply));
        true
    }

    /// Handles a coordinator's request for the number of values.
    pub fn on_count(asker: Asker, namespace: NamespaceId, from: Partition, state: &mut NodeState) {
        let result = match () {
            () if state.halted.is_some() => Err(ReplicaError::Disk),
            () if state.placement.record().is_none()
                || !state.completeness.has_all()
                || state.completeness.lost.iter().any(|place| place.namespace == namespace) =>
            {
                Err(ReplicaError::NotReady)
            }
            () => Ok(Self::value_sums(namespace, from, state)),
        };
        let reveals = state.store.last_batch();
        let reply = OverviewMessage::CountReply { op: asker.op, result };
        state.send(asker.node, reveals, Message::Overview(reply));
    }

    fn value_sums(namespace: NamespaceId, from: Partition, state: &NodeState) -> ValueSums {
        let trees = state.store.trees();
        let mut page = ValueSums::default();
        let partitions =
            state.placement.ring().and_then(|ring| ring.partitions().all().next_back());
        let Some(last) = partitions else { return page };
        for place in trees.places(from..=last).filter(|place| place.namespace == namespace) {
            if page.sums.len() >= SUMS_PER_PAGE {
                page.next = Some(place.partition);
                break;
            }
            let slices = trees.slices(place, state.now.wall_ms);
            page.sums.extend(slices.map(|(slice, sum)| (place.partition, slice, sum)));
        }
        let gets_on = page.next.is_none_or(|next| next > from);
        debug_assert!(gets_on, "the page makes no progress");
        page
    }
}
