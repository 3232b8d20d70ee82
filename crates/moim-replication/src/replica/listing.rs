//! Answers a coordinator's requests to list this replica's keys and to count its values, one page
//! at a time.
//!
//! Keys are ordered by hash; see [`moim_protocol::keyspace`].

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_protocol::api::{ListedPage, ReadId, ReplicaError};
use moim_protocol::exchange::last_whole_hash;
use moim_protocol::keyspace;
use moim_protocol::message::{KeyEntries, Message, OverviewMessage, ValueSums, clamp_limit};
use moim_protocol::summary::Summary;
use moim_protocol::target::Asker;
use moim_state::node_state::NodeState;

use super::Replica;

/// The maximum number of sums in one reply, unless a single partition has more. It bounds the
/// length of a turn and the size of a frame.
const SUMS_PER_PAGE: usize = 4_096;

impl Replica {
    /// Handles a coordinator's request for a page of keys.
    pub fn on_keys(
        &mut self,
        asker: Asker,
        namespace: NamespaceId,
        page: (Partition, u32, u16),
        state: &mut NodeState,
    ) {
        let (partition, from_hash, limit) = page;
        if asker.until_mono_ms <= state.now.mono_ms {
            state.stats.expired += 1;
            return;
        }
        let refusal = match () {
            () if state.halted.is_some() => Some(ReplicaError::Disk),
            () if state.placement.record().is_none()
                || !state.is_filled(Place { partition, namespace }) =>
            {
                Some(ReplicaError::NotReady)
            }
            () if !state.may_list() => Some(ReplicaError::Overloaded),
            () => None,
        };
        if let Some(why) = refusal {
            let reply =
                Message::Overview(OverviewMessage::KeysReply { op: asker.op, result: Err(why) });
            return state.send_plain(asker.node, reply);
        }
        let range = keyspace::data_range(partition, namespace, from_hash);
        let id = state.list_summaries(range, usize::from(clamp_limit(limit)));
        self.listings.insert(id, asker);
    }

    /// Handles a page that was read from disk. Returns whether it was read for a coordinator.
    pub fn on_listed(
        &mut self,
        id: ReadId,
        page: &mut Result<ListedPage, String>,
        state: &mut NodeState,
    ) -> bool {
        let Some(asker) = self.listings.remove(&id) else { return false };
        if asker.until_mono_ms <= state.now.mono_ms {
            state.stats.expired += 1;
            return true;
        }
        let page = std::mem::replace(page, Ok(ListedPage::default()));
        let result = page
            .map(|page| Self::key_entries(page, state))
            .map_err(|_unreadable| ReplicaError::Disk);
        let reply = OverviewMessage::KeysReply { op: asker.op, result };
        state.send_plain(asker.node, Message::Overview(reply));
        true
    }

    fn key_entries(page: ListedPage, state: &mut NodeState) -> KeyEntries {
        let mut keys: Vec<(u32, (Bytes, Hlc, bool))> = Vec::with_capacity(page.entries.len());
        for (persisted, encoded) in page.entries {
            let Some((_, hash, key)) = keyspace::split_data_key(&persisted) else { continue };
            match Summary::decode(encoded) {
                Ok(summary) => {
                    let live =
                        summary.is_live(state.now.wall_ms) && !keyspace::is_unlisted(&persisted);
                    keys.push((hash, (key, summary.written, live)));
                }
                Err(_) => state.stats.undecodable += 1,
            }
        }
        let complete_below = page.more.then(|| last_whole_hash(&keys)).flatten();
        let kept =
            keys.into_iter().filter(|(hash, _)| complete_below.is_none_or(|end| *hash < end));
        KeyEntries { keys: kept.map(|(_, entry)| entry).collect(), complete_below }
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
        let partitions = state.placement.ring().and_then(|ring| ring.partitions().all().last());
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
