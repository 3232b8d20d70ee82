//! Switches an empty namespace to one slot, or converts it (`membership/conversion`), while the
//! cluster keeps serving. This takes two versions of the cluster record.
//!
//! 1. The first version lists the namespace as *switching*. A node that has adopted it stores
//!    nothing more in the namespace: its coordinator rejects writes, and its replica rejects
//!    objects.
//! 2. Each member finishes the work that it had already begun. It then checks that it holds no live
//!    value of the namespace and has none to deliver to another node, and reports the result.
//! 3. If all members report that the namespace is empty, the second version makes the change.
//!    Otherwise the second version cancels the switch. Both proposals are for the same version, so
//!    only one is chosen.
//!
//! No acknowledged write is lost. Some member stored it before adopting the first version, so that
//! member reports it.
//!
//! No deleted key comes back. With one slot, the namespace has owners only in the partition of
//! its slot ([`moim_state::placement`]). Every node drops its data in the other partitions, including a
//! node that returns with an old disk. Messages sent under an earlier record are not answered. The
//! remaining partition keeps its owners, keys and tombstones.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{BatchId, ListedPage, ReadId};
use moim_protocol::keyspace;
use moim_protocol::membership::ClusterRecord;
use moim_protocol::message::{MembershipMessage, Message};
use moim_protocol::status::changes::holds_keys;
use moim_protocol::summary::Summary;
use moim_state::node_state::NodeState;

use super::plan;

/// A switch that is not decided within this many milliseconds is cancelled, because the namespace
/// rejects writes meanwhile.
const SWITCH_MS: u64 = 10_000;

/// The number of keys read at once if the trees cannot tell whether all values have expired.
const PAGE_KEYS: usize = 1_024;

/// The pending work in the other parts of the node, which a check has to wait for.
#[derive(Debug)]
pub(crate) struct PendingWork {
    /// The start time of the oldest request or disk read in progress.
    pub(crate) oldest: Option<Hlc>,
    /// The switching namespaces that still have queued updates.
    pub(crate) queued: BTreeSet<NamespaceId>,
    /// The switching namespaces whose consistent groups have keys on this node.
    pub(crate) logged: BTreeSet<NamespaceId>,
    /// Switching namespaces of which this node has hints or write retries. `None` until the hints on disk have been read.
    pub(crate) owed: Option<BTreeSet<NamespaceId>>,
}

/// The switches of the adopted record. They start again with every later record.
#[derive(Debug, Default)]
pub(crate) struct Switches(VecMap<NamespaceId, Switch>);

#[derive(Debug)]
struct Switch {
    cancel_mono_ms: u64,
    check: Check,
    /// Each member's report on whether the namespace is empty.
    reports: VecMap<NodeId, bool>,
}

/// The progress of this node's own check.
#[derive(Debug)]
enum Check {
    /// Waiting for the work that began before this time.
    Draining(Hlc),
    /// Waiting until this batch is durable, so that reads see all of it.
    Syncing(BatchId),
    /// Reading these ranges of persisted keys, from the last to the first.
    Reading(Vec<(Bytes, Bytes)>, Option<ReadId>),
    /// Finished. The value says whether the namespace is empty on this node.
    Done(bool),
}

/// The state of a namespace on this node, according to its Merkle trees.
enum TreeState {
    Live,
    /// Only these trees count values, and all of those may have expired.
    Expiring(Vec<Place>),
}

impl Switches {
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Continues this node's checks. Finished results are sent again, because a peer may have
    /// missed them.
    pub(super) fn check(&mut self, unfinished: &PendingWork, state: &mut NodeState) {
        let Some(record) = state.record() else { return };
        let (version, switching) = (record.version, record.switching.clone());
        for namespace in switching {
            let switch = self.switch(namespace, state);
            switch.check.advance(namespace, unfinished, state);
            let Check::Done(is_empty) = switch.check else { continue };
            switch.reports.insert(state.own(), is_empty);
            for peer in state.peers.connected() {
                let message = MembershipMessage::Checked { version, namespace, is_empty };
                state.send_plain(peer, Message::Membership(message));
            }
        }
    }

    fn switch(&mut self, namespace: NamespaceId, state: &mut NodeState) -> &mut Switch {
        self.0.entry(namespace).or_insert_with(|| Switch {
            cancel_mono_ms: state.now.mono_ms + SWITCH_MS,
            check: Check::Draining(state.stamp()),
            reports: VecMap::new(),
        })
    }

    /// Records a member's report for this version of the record. Returns whether the report is new.
    pub(super) fn on_checked(
        &mut self,
        from: NodeId,
        (version, namespace): (u64, NamespaceId),
        is_empty: bool,
        state: &mut NodeState,
    ) -> bool {
        let is_current =
            |it: &ClusterRecord| it.version == version && it.switching.contains(&namespace);
        state.record().is_some_and(is_current)
            && self.switch(namespace, state).reports.insert(from, is_empty) != Some(is_empty)
    }

    /// Whether the batch that a check waits for is durable now.
    pub(super) fn has_synced(&self, state: &NodeState) -> bool {
        self.0
            .values()
            .any(|it| matches!(it.check, Check::Syncing(batch) if state.durable() >= batch))
    }

    /// Whether a check waits for this page.
    pub(super) fn awaits_page(&self, id: ReadId) -> bool {
        self.0.values().any(|switch| switch.check.awaits_page(id))
    }

    /// Handles a page that was read for a check.
    pub(super) fn on_page(
        &mut self,
        id: ReadId,
        page: &Result<ListedPage, String>,
        state: &NodeState,
    ) {
        let mut checks = self.0.values_mut().map(|switch| &mut switch.check);
        let Some(check) = checks.find(|check| check.awaits_page(id)) else { return };
        let Check::Reading(ranges, read) = check else { return };
        *read = None;
        let is_dead = |(_, encoded): &(Bytes, Bytes)| {
            Summary::decode(encoded.clone()).is_ok_and(|it| !it.is_live(state.now.wall_ms))
        };
        match (page, ranges.pop()) {
            (Ok(page), Some((_, to))) if page.entries.iter().all(is_dead) => {
                let last = page.entries.last().filter(|_| page.more);
                ranges.extend(last.map(|(key, _)| (keyspace::after(key), to)));
            }
            // Data that cannot be read may be a live value.
            _ => *check = Check::Done(false),
        }
    }

    /// The record that completes or cancels the switches that are decided, if any is.
    pub(super) fn decided(
        &self,
        record: &ClusterRecord,
        state: &NodeState,
    ) -> Option<ClusterRecord> {
        if self.0.is_empty() {
            return None;
        }
        debug_assert!(
            self.0.keys().all(|id| record.switching.contains(id)),
            "a report belongs to another record"
        );
        let members = plan::awaited(record);
        let mut next = ClusterRecord { version: record.version + 1, ..record.clone() };
        for (namespace, switch) in &self.0 {
            let report = |member: &NodeId| switch.reports.get(member).copied();
            let cancels = |member: &NodeId| match report(member) {
                Some(is_empty) => !is_empty,
                None => !state.can_ask(*member),
            };
            if members.iter().all(|member| report(member) == Some(true)) {
                next.complete_switch(*namespace, state.placement.configured());
            } else if members.iter().any(cancels) || state.now.mono_ms >= switch.cancel_mono_ms {
                next.switching.remove(namespace);
                next.conversions.remove(namespace);
            }
        }
        (next.switching != record.switching).then_some(next)
    }
}

impl Check {
    fn awaits_page(&self, id: ReadId) -> bool {
        matches!(self, Self::Reading(_, read) if *read == Some(id))
    }

    fn advance(&mut self, namespace: NamespaceId, unfinished: &PendingWork, state: &mut NodeState) {
        debug_assert!(
            state.placement.is_switching(namespace),
            "the namespace still accepts writes"
        );
        if let Self::Draining(since) = *self
            && unfinished.oldest.is_none_or(|oldest| oldest >= since)
            && !unfinished.queued.contains(&namespace)
            && unfinished.owed.is_some()
        {
            *self = Self::Syncing(state.store.last_batch());
        }
        if let Self::Syncing(batch) = *self
            && let Some(owed) = unfinished.owed.as_ref().filter(|_| state.durable() >= batch)
        {
            let has_other_keys =
                owed.contains(&namespace) || unfinished.logged.contains(&namespace);
            *self = match counted(namespace, state) {
                TreeState::Expiring(places) if !has_other_keys => {
                    Self::Reading(keyspace::data_ranges(places.into_iter()), None)
                }
                TreeState::Expiring(_) | TreeState::Live => Self::Done(false),
            };
        }
        if let Self::Reading(ranges, read @ None) = self {
            match ranges.last() {
                None => *self = Self::Done(true),
                Some(range) if state.may_list() => {
                    *read = Some(state.list_summaries(range.clone(), PAGE_KEYS));
                }
                Some(_) => {}
            }
        }
    }
}

fn counted(namespace: NamespaceId, state: &NodeState) -> TreeState {
    let (trees, wall_ms) = (state.store.trees(), state.now.wall_ms);
    let mut expiring = Vec::new();
    for partition in state.placement.ring().into_iter().flat_map(|ring| ring.partitions().all()) {
        let place = Place { partition, namespace };
        let slices = trees.slices(place, wall_ms).filter(|(_, cell)| cell.count > 0);
        match slices.map(|(slice, _)| slice.begin_ms()).max() {
            Some(_) if !state.placement.owns_place(place) => {}
            Some(begin_ms) if begin_ms > wall_ms => return TreeState::Live,
            Some(_) => expiring.push(place),
            None => {}
        }
    }
    TreeState::Expiring(expiring)
}

/// Rejects a switch that this node knows would be cancelled, so that the namespace keeps accepting
/// writes.
pub(super) fn check(namespace: NamespaceId, state: &NodeState) -> Result<(), String> {
    let (Some(record), Some(policy)) = (state.record(), state.placement.policy(namespace)) else {
        return Ok(());
    };
    let name = &policy.name;
    if matches!(counted(namespace, state), TreeState::Live) {
        return Err(holds_keys(name));
    }
    let away = plan::awaited(record).into_iter().filter(|&member| !state.can_ask(member));
    let away: Vec<_> = away.map(|member| member.to_string()).collect();
    if away.is_empty() {
        return Ok(());
    }
    Err(format!(
        "every member must confirm that namespace '{name}' is empty, and these cannot be reached: {}; start them, or remove \
         those that are gone for good (`moim node remove`), and try again",
        away.join(", ")
    ))
}
