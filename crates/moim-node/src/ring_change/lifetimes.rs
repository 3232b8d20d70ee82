//! Decides when `max_ttl_ms` may bound the tombstones of a namespace. The record's part is in
//! [`moim_protocol::membership::Lifetime`]. Members send each other one report for two purposes.
//!
//! **A first or lower limit** becomes the lifetime when these conditions hold:
//!
//! 1. Every member has adopted the limit, and has since found no value that outlives it. The expiry
//!    slices of the Merkle trees show that without a read.
//! 2. Every member is stable up to the time from which the first condition has held. So no longer
//!    value is in a hint or in flight, and the owners reject one from an old disk.
//!
//! **A higher limit** applies at once, and a node may not have heard of it. That node must not
//! forget a tombstone by the former lifetime. So a node also needs to know that its record was still
//! the latest when the tombstone was written. It knows that once half of the voters have reported
//! that they had accepted no next version.

use std::collections::BTreeSet;

use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::sort::CompactSort as _;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::consensus::RequestKey;
use moim_protocol::membership::{ClusterRecord, Lifetime, LifetimeFinding, LifetimeReport};
use moim_protocol::message::{MembershipMessage, Message};
use moim_protocol::rule::Safeguard;
use moim_state::node_state::NodeState;

use super::plan;

/// The interval between two reports, in milliseconds.
const REPORT_MS: u64 = 1_000;

/// The same in a large cluster.
const LARGE_REPORT_MS: u64 = 4_000;

/// This node's checks, and the members' reports for the adopted record.
#[derive(Debug, Default)]
pub(super) struct Lifetimes {
    checks: VecMap<NamespaceId, Check>,
    reports: VecMap<NodeId, LifetimeReport>,
    next_mono_ms: u64,
}

/// A generation in which this node finds no value that outlives the limit.
#[derive(Debug)]
struct Check {
    limit_ms: u64,
    finding: LifetimeFinding,
    /// The wide steps that were open when the check began. They may still write such a value.
    older_steps: Vec<RequestKey>,
}

impl Lifetimes {
    /// Drops the reports, and the checks that the adopted record has outdated.
    pub(super) fn record_changed(&mut self, before: u64, state: &NodeState) {
        self.reports.clear();
        // A skipped version may have had a higher limit.
        let is_next = state.placement.version() == before + 1;
        let limit_ms = |id| state.placement.policy(id).and_then(|policy| policy.max_ttl_ms);
        self.checks.retain(|&id, check| is_next && limit_ms(id) == Some(check.limit_ms));
    }

    /// Checks this node's values and sends its report, if that is due. `is_unchanged` says that the
    /// node has a vote and has accepted no next version.
    pub(super) fn report(
        &mut self,
        record: &ClusterRecord,
        is_unchanged: bool,
        state: &mut NodeState,
    ) {
        let is_due = state.now.mono_ms >= self.next_mono_ms;
        if !is_due || state.avoids_stamps() {
            return;
        }
        let interval_ms = if state.peers.is_large() { LARGE_REPORT_MS } else { REPORT_MS };
        self.next_mono_ms = state.now.mono_ms + interval_ms;
        if state.placement.namespaces().all().all(|it| it.tombstone_limit_ms().is_none()) {
            return;
        }
        self.check(record, state);
        let ready = self.checks.iter().filter(|(_, check)| check.older_steps.is_empty());
        let report = LifetimeReport {
            version: record.version,
            unchanged_ms: if is_unchanged { state.passed_ms() } else { 0 },
            stable: if self.checks.is_empty() { Hlc::ZERO } else { least_stable(record, state) },
            findings: ready.map(|(&id, check)| (id, check.finding)).collect(),
        };
        for peer in state.peers.connected() {
            let message = MembershipMessage::Lifetimes(Box::new(report.clone()));
            state.send_plain(peer, Message::Membership(message));
        }
        self.on_report(state.own(), report, state);
    }

    fn check(&mut self, record: &ClusterRecord, state: &mut NodeState) {
        let found = latest_deadlines(record, state);
        self.checks.retain(|id, _| found.contains_key(id));
        for (id, (limit_ms, until_ms)) in found {
            let open = open_steps(id, state);
            let check = self.checks.entry(id).or_insert_with(|| Check {
                limit_ms,
                finding: LifetimeFinding { since: state.stamp(), until_ms },
                older_steps: open.clone(),
            });
            if !check.older_steps.is_empty() {
                check.older_steps.retain(|step| open.contains(step));
                check.finding.since = state.stamp();
            }
            check.finding.until_ms = check.finding.until_ms.max(until_ms);
        }
    }

    /// Records a member's report, and advances the time at which the record was the latest.
    pub(super) fn on_report(
        &mut self,
        from: NodeId,
        report: LifetimeReport,
        state: &mut NodeState,
    ) {
        let is_current = |it: &&ClusterRecord| it.version == report.version;
        let Some(record) = state.record().filter(is_current) else { return };
        self.reports.insert(from, report);
        if from != state.own() {
            return;
        }
        let unchanged_ms = |voter| self.reports.get(&voter).map_or(0, |it| it.unchanged_ms);
        let mut times: Vec<u64> = record.voters().into_iter().map(unchanged_ms).collect();
        times.compact_sort();
        // The voters before this position are no majority.
        let blocked_ms = times.get(times.len() / 2).copied().unwrap_or(0);
        state.record_latest_ms = state.record_latest_ms.max(blocked_ms.min(state.passed_ms()));
    }

    /// Returns the next record if a limit is confirmed, or if a new configuration has raised one.
    pub(super) fn decided(
        &self,
        record: &ClusterRecord,
        state: &NodeState,
    ) -> Option<ClusterRecord> {
        let all = state.placement.namespaces();
        let is_raised = |(&id, lifetime): (&NamespaceId, &Lifetime)| {
            all.get(id).is_some_and(|it| it.max_ttl_ms.unwrap_or(u64::MAX) > lifetime.longest_ms)
        };
        let confirm = |(&id, check): (&NamespaceId, &Check)| {
            let older_until_ms = self.confirmed_until_ms(id, record, state)?;
            let forgotten_until_ms =
                record.lifetimes.get(&id).map_or(0, |it| it.forgotten_until_ms);
            Some((id, Lifetime { longest_ms: check.limit_ms, older_until_ms, forgotten_until_ms }))
        };
        let confirmed: Vec<_> = self.checks.iter().filter_map(confirm).collect();
        if confirmed.is_empty() && !record.lifetimes.iter().any(is_raised) {
            return None;
        }
        let mut next = ClusterRecord { version: record.version + 1, ..record.clone() };
        next.lifetimes.extend(confirmed);
        next.follow_limits(all, |_| false);
        next.date_raised_lifetimes(record, state.now.wall_ms);
        Some(next)
    }

    /// Returns the latest deadline that the members have found, if they confirm a limit.
    fn confirmed_until_ms(
        &self,
        id: NamespaceId,
        record: &ClusterRecord,
        state: &NodeState,
    ) -> Option<u64> {
        let mut all = LifetimeFinding { since: Hlc::ZERO, until_ms: 0 };
        let mut stable = Hlc::from_u64(u64::MAX);
        for member in plan::awaited(record) {
            let report = self.reports.get(&member)?;
            let finding = report.findings.get(&id)?;
            all.since = all.since.max(finding.since);
            all.until_ms = all.until_ms.max(finding.until_ms);
            stable = stable.min(report.stable);
        }
        (stable >= all.since || !state.keeps(Safeguard::StableLimit)).then_some(all.until_ms)
    }
}

/// Returns the limit and the latest deadline of each generation whose limit is unconfirmed, unless
/// this node may store a value that outlives the limit.
fn latest_deadlines(record: &ClusterRecord, state: &NodeState) -> VecMap<NamespaceId, (u64, u64)> {
    // A value may be on its way to a new owner, or on a removed node that can still return.
    if record.next.is_some() || !state.completeness.has_all() {
        return VecMap::new();
    }
    let lost: BTreeSet<_> = record.losses.iter().flat_map(|it| &it.namespaces).collect();
    let policies = state.placement.namespaces().generations().filter(|it| !lost.contains(&it.id()));
    let mut found: VecMap<_, _> =
        policies.filter_map(|it| Some((it.id(), (record.unconfirmed_limit_ms(it)?, 0)))).collect();
    let partitions = || record.ring.partitions().all();
    let Some((first, last)) = partitions().next().zip(partitions().last()) else { return found };
    let trees = state.store.trees();
    let latest_clock_ms = state.now.wall_ms.saturating_add(2 * state.options.max_clock_skew_ms);
    for place in trees.places(first..=last) {
        if found.is_empty() {
            break;
        }
        let Some((limit_ms, until_ms)) = found.get_mut(&place.namespace) else { continue };
        let mut outlives = false;
        for (slice, _) in trees.slices(place, 0).filter(|(_, cell)| cell.count > 0) {
            outlives |= slice.end_ms() == u64::MAX
                || slice.begin_ms() > latest_clock_ms.saturating_add(*limit_ms);
            if state.keeps(Safeguard::CheckedLimit) {
                *until_ms = slice.end_ms().max(*until_ms);
            }
        }
        if outlives && state.keeps(Safeguard::CheckedLimit) {
            found.remove(&place.namespace);
        }
    }
    found
}

/// Returns the wide steps that hold a lock or an open part in a generation.
fn open_steps(id: NamespaceId, state: &NodeState) -> Vec<RequestKey> {
    let locks = &state.store.locks;
    let tables = locks.tables().filter(|(place, ..)| place.namespace == id);
    let parts = locks.parts.open().filter(|part| part.place.namespace == id);
    let locking = tables.flat_map(|(.., table)| &table.0).map(|lock| lock.id);
    locking.chain(parts.map(|part| part.head.id)).collect()
}

/// Returns the time up to which all partitions of this node are stable.
fn least_stable(record: &ClusterRecord, state: &NodeState) -> Hlc {
    let owned = record.ring.partitions().all().filter(|&it| state.placement.is_in_force_in_any(it));
    let stable =
        |partition| state.completeness.progress.get(&partition).map_or(Hlc::ZERO, |it| it.stable);
    let least = owned.map(stable).min();
    least.unwrap_or_else(|| state.clock.last())
}
