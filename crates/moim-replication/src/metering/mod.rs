//! Estimates the size of each namespace in the whole cluster, and adds up its counters.
//!
//! Every node reports the size of its partitions to its peers. A namespace's size is the mean size of the reported
//! partitions times the number of its partitions. That needs no leader, and also holds in a network split.
//!
//! | file | contents |
//! |---|---|
//! | `recounts` | when trees are counted from the disk |

mod recounts;

use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::ring::{Copies, Partition};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::limits::{LimitMessage, NamespaceUsage, Traffic, UsageReport, scaled};
use moim_protocol::namespace::Namespace;
use moim_state::node_state::NodeState;

use self::recounts::Recounts;

/// The shortest interval between two reports, in milliseconds.
const INTERVAL_MS: u64 = 300;
/// The interval grows with each multiple of this many peers, and of this many namespaces.
const PEERS_PER_INTERVAL: usize = 32;
const NAMESPACES_PER_INTERVAL: usize = 128;
/// A report that has not changed is repeated after this many intervals, because it may have been lost.
const REPEAT_INTERVALS: u64 = 30;

type Reports = VecMap<NamespaceId, UsageReport>;

/// The number of keys in a consistent group, if this node has them.
pub(crate) type GroupKeys<'a> = &'a dyn Fn(Place) -> Option<u64>;

/// The latest reports of this node and its peers.
#[derive(Debug, Default)]
pub struct Metering {
    own: Reports,
    peers: VecMap<NodeId, Reports>,
    /// The version of the record, and whether this node had all its data, when `measured` and `owned` were computed.
    basis: (u64, bool),
    /// For each namespace, the number of changes that the last report includes.
    measured: VecMap<NamespaceId, u64>,
    /// The number of partitions that this node owns, for each replication factor.
    owned: VecMap<Copies, u64>,
    /// The peers that have the current report.
    informed: Vec<NodeId>,
    due_mono_ms: u64,
    repeat_mono_ms: u64,
    recounts: Recounts,
}

impl Metering {
    /// Stores a peer's report. A namespace rejects writes as soon as its figures show that it is full.
    pub fn on_report(
        &mut self,
        from: NodeId,
        reports: Vec<(NamespaceId, UsageReport)>,
        state: &mut NodeState,
    ) {
        self.peers.insert(from, reports.into_iter().collect());
        for &id in self.own.keys() {
            if state.placement.policy(id).is_some_and(|it| it.max_bytes.is_some() && !it.evicts()) {
                state.limits.meter(id).bytes = self.usage(id, state).bytes;
            }
        }
    }

    /// Continues the recounts. If a report is due, sends it and updates the estimates.
    pub fn on_tick(&mut self, group_keys: GroupKeys<'_>, state: &mut NodeState) {
        state.store.start_counting();
        self.recounts.on_tick(state);
        let now_ms = state.now.mono_ms;
        if now_ms < self.due_mono_ms {
            return;
        }
        let (own, mut peers) = (self.measure_all(group_keys, state), state.peers.connected());
        peers.retain(|&peer| state.can_ask(peer));
        let factor =
            (1 + peers.len() / PEERS_PER_INTERVAL) * (1 + own.len() / NAMESPACES_PER_INTERVAL);
        self.due_mono_ms = now_ms + INTERVAL_MS * factor as u64;
        if own != self.own || peers != self.informed || now_ms >= self.repeat_mono_ms {
            self.repeat_mono_ms = now_ms + REPEAT_INTERVALS * (self.due_mono_ms - now_ms);
            for &peer in &peers {
                state.send_limits(peer, LimitMessage::Usage(own.clone().into_iter().collect()));
            }
        }
        (self.own, self.informed) = (own, peers);
        self.peers.retain(|&peer, _| state.peers.is_connected(peer));
        state.limits.meters.retain(|&id, _| state.placement.policy(id).is_some());
        for &id in self.own.keys() {
            let bytes = self.usage(id, state).bytes;
            state.limits.meter(id).bytes = bytes;
        }
    }

    pub fn usage(&self, id: NamespaceId, state: &NodeState) -> NamespaceUsage {
        let peers = self
            .peers
            .iter()
            .filter(|(peer, _)| state.peers.is_up(**peer))
            .filter_map(|(_, it)| it.get(&id));
        let sum = |field: fn(&UsageReport) -> u64| {
            peers.clone().chain(self.own.get(&id)).map(field).fold(0, u64::saturating_add)
        };
        let has_one_slot = state.placement.policy(id).and_then(Namespace::only_slot).is_some();
        let partitions = if has_one_slot { 1 } else { state.placement.partition_count().into() };
        let (reported, meter) = (sum(|it| it.partitions), state.limits.meters.get(&id));
        let own = meter.map_or_default(|it| it.traffic);
        NamespaceUsage {
            keys: scaled(sum(|it| it.keys), partitions, reported),
            bytes: scaled(sum(|it| it.bytes), partitions, reported),
            is_partial: reported < partitions,
            cluster: peers.clone().map(|it| it.traffic).fold(own, Traffic::plus),
            own,
            stored_bytes: state.store.sizes.of(id).stored_bytes,
            evicted_age_ms: meter.map_or(0, |it| it.evicted_age_ms),
        }
    }

    fn measure_all(&mut self, group_keys: GroupKeys<'_>, state: &NodeState) -> Reports {
        let basis = (state.placement.version(), state.completeness.has_all());
        if std::mem::replace(&mut self.basis, basis) != basis {
            self.measured.clear();
            self.owned.clear();
        }
        let report = |policy: &Namespace| {
            let id = policy.id();
            // A group can delete a key without a change of the sizes.
            let applied = if policy.is_consistent() { state.stats.entries_applied } else { 0 };
            let changes = state.store.sizes.of(id).changes + applied;
            let is_current = self.measured.insert(id, changes) == Some(changes);
            let sizes = match self.own.get(&id) {
                _ if !state.completeness.has_all() => UsageReport::default(),
                Some(report) if is_current => *report,
                _ => self.measure(policy, group_keys, state),
            };
            (
                id,
                UsageReport {
                    traffic: state.limits.meters.get(&id).map_or_default(|it| it.traffic),
                    ..sizes
                },
            )
        };
        state.placement.namespaces().all().map(report).collect()
    }

    /// Adds up the partitions that this node owns now. Hints and partitions that are moving here do not count.
    fn measure(
        &mut self,
        policy: &Namespace,
        group_keys: GroupKeys<'_>,
        state: &NodeState,
    ) -> UsageReport {
        let (all, namespace) = (state.partitions_in_force(), policy.id());
        let is_own = |at: &Partition| state.placement.is_in_force(*at, policy);
        let partitions = match policy.only_slot() {
            Some(slot) => is_own(&all.of(slot)).into(),
            None => *self
                .owned
                .entry(policy.n.clone())
                .or_insert_with(|| all.all().filter(is_own).count() as u64),
        };
        let mut report = UsageReport { partitions, ..UsageReport::default() };
        for (&partition, tree) in
            state.store.sizes.of(namespace).trees.iter().filter(|(at, _)| is_own(at))
        {
            let (place, counted) = (Place { partition, namespace }, tree.keys());
            let mut bytes = if policy.evicts() { tree.stored_bytes() } else { tree.live_bytes() };
            let keys =
                if policy.is_consistent() { group_keys(place).unwrap_or(counted) } else { counted };
            if keys != counted {
                bytes = scaled(bytes, keys, counted);
                self.recounts.request(place);
            }
            report.keys = report.keys.saturating_add(keys);
            report.bytes = report.bytes.saturating_add(bytes);
        }
        report
    }
}
