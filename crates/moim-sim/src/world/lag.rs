//! Checks that no node reports a replication lag that is too low.
//!
//! Each acknowledged put or deletion is pending for each other region, until the synced disks there
//! have it on one owner of every majority. A node's lag must not be below the age of such a write.

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::object::{Context, Object};
use moim_protocol::{Outcome, keyspace};
use moim_storage::Family;

use super::World;
use super::clients::namespace;
use crate::history::Call;

/// The shortest interval between two checks, in microseconds.
const INTERVAL_US: u64 = 20_000;

#[derive(Debug, Default)]
pub(super) struct LagCheck {
    pending: Vec<PendingWrite>,
    next_us: u64,
    found: Option<String>,
}

#[derive(Clone, Debug)]
struct PendingWrite {
    operation: u64,
    context: Context,
    version: Hlc,
    acknowledged_us: u64,
    /// The region that must get it.
    region: usize,
}

impl World {
    /// Begins to watch a write that `node` acknowledges now.
    pub(super) fn watch_lag_of(&mut self, node: usize, operation: u64, outcome: &Outcome) {
        let (Outcome::Written { context, version }, 2..) = (outcome, self.plan.regions()) else {
            return;
        };
        let Some(entry) = self.entry(operation) else { return };
        let home = self.plan.region_of(node);
        let write = PendingWrite {
            operation,
            context: context.clone(),
            version: *version,
            acknowledged_us: self.now_us,
            region: home,
        };
        // At other levels, the node may have forwarded the write to another region.
        let is_own = |copy: &Object| {
            entry.w.by_centre[home] > 0
                || matches!(copy, Object::Lww(it)
                    if it.written == *version && it.dot.actor.node == self.servers[node].id())
        };
        // The lag omits a write on fewer owners while all of them are absent.
        let copies = self.regional_copies(&write);
        let held = copies.iter().flatten().filter(|it| is_own(it) && self.includes(&write, it));
        if held.count() > copies.len() / 2 {
            let others = (0..self.plan.regions()).filter(|&region| region != home);
            self.lag.pending.extend(others.map(|region| PendingWrite { region, ..write.clone() }));
        }
    }

    /// Checks the lag of a node that has just run a turn.
    pub(super) fn check_lag(&mut self, node: usize) {
        if self.lag.pending.is_empty() || self.now_us < self.lag.next_us {
            return;
        }
        self.lag.next_us = self.now_us + INTERVAL_US;
        let Some(running) = &self.servers[node].node else { return };
        let lags = running.replication_lags();
        let mut pending = std::mem::take(&mut self.lag.pending);
        let lag_ms = |write: &PendingWrite| {
            let from = self.plan.centre(self.entry(write.operation)?.coordinator);
            lags.iter().find(|lag| lag.from == from).map(|lag| lag.lag_ms)
        };
        let is_due = |write: &mut PendingWrite| {
            let age_ms = (self.now_us - write.acknowledged_us) / 1_000;
            write.region == self.plan.region_of(node) && lag_ms(write).is_some_and(|it| it < age_ms)
        };
        let due: Vec<PendingWrite> = pending.extract_if(.., is_due).collect();
        let missing = due.iter().find(|write| !self.has_arrived(write));
        if let Some(entry) = missing.and_then(|write| self.entry(write.operation)) {
            let at_us = self.now_us;
            let text =
                format!("n{node} reports {lags:?} at {at_us} us, but its region lacks {entry}");
            self.lag.found.get_or_insert(text);
        }
        *self.tally.entry("writes checked against the lag").or_default() += due.len() as u64;
        self.lag.pending = pending;
    }

    /// Describes the first lag that was too low.
    pub(crate) fn take_low_lag(&mut self) -> Option<String> {
        self.lag.found.take()
    }

    fn has_arrived(&self, write: &PendingWrite) -> bool {
        let Some(entry) = self.entry(write.operation) else { return true };
        // A lost disk may have had the write.
        if self.disk_lost_us.is_some_and(|lost_us| lost_us >= entry.start.at_us) {
            return true;
        }
        // A key that is gone needs no copy.
        let is_live = |copy: &Object| copy.created_ms(self.wall_ms_max()).is_some();
        let at_home =
            PendingWrite { region: self.plan.region_of(entry.coordinator), ..write.clone() };
        let at_home = self.regional_copies(&at_home);
        // Neither does a deleted sibling, if the copy has the same values as one that has had it.
        let values =
            |copy: &Object| copy.live(self.wall_ms_max()).map(|it| it.dot).collect::<Vec<_>>();
        let is_like_home = |copy: &Object| {
            let is_same = |it: &Object| self.includes(write, it) && values(it) == values(copy);
            matches!(copy, Object::Siblings(_))
                && is_live(copy)
                && at_home.iter().flatten().any(is_same)
        };
        // A copy without siblings has all that a deletion does, even if its home has a later value.
        let is_deleted = |copy: &Object| {
            matches!((&entry.call, copy), (Call::Delete { .. }, Object::Siblings(_)))
                && !is_live(copy)
        };
        let is_gone = at_home.iter().any(|it| !it.as_ref().is_some_and(is_live))
            || (1..=self.wall_ms_max()).contains(&entry.expires_ms());
        let has_write = |copy: &&Option<Object>| match copy {
            Some(copy) => {
                self.includes(write, copy)
                    || (is_gone && !is_live(copy))
                    || is_like_home(copy)
                    || is_deleted(copy)
            }
            None => is_gone,
        };
        let copies = self.regional_copies(write);
        copies.iter().filter(has_write).count() >= copies.len().div_ceil(2)
    }

    fn includes(&self, write: &PendingWrite, copy: &Object) -> bool {
        let entry = self.entry(write.operation);
        entry.is_some_and(|entry| self.has_write(copy, &entry.key, &write.context, write.version))
    }

    /// Returns the synced copy of each current owner in the write's region.
    fn regional_copies(&self, write: &PendingWrite) -> Vec<Option<Object>> {
        let copies = || {
            let key = &self.entry(write.operation)?.key;
            let name = Bytes::from(key.name.clone());
            let node = self.nodes().max_by_key(|node| node.record().map(|it| it.version))?;
            let record = node.record()?;
            let policy = node.namespaces().get(namespace(key))?;
            let partition = record.partition_of(policy.id(), &name);
            let data_key = keyspace::data_key(partition, policy.id(), &name);
            let owners = record.ring.holders_of(partition, &policy.n);
            let owners = owners.filter(|it| !record.gone.contains(it));
            let there = owners.filter_map(|it| self.index_of(it));
            let there = there.filter(|&it| self.plan.region_of(it) == write.region);
            let stored = there.map(|it| self.servers[it].disk.get_synced(Family::Data, &data_key));
            Some(stored.map(|bytes| Object::decode(bytes?).ok()).collect())
        };
        copies().unwrap_or_default()
    }
}
