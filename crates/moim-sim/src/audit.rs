//! The final checks of a run, after all faults have healed. All owners must hold the same data,
//! that data must include every acknowledged write, and every request must succeed again.

use std::collections::BTreeSet;

use moim_core::object::Object;
use moim_core::quorum::Level;
use moim_protocol::api::{Inspection, ReplicaCopy};

use crate::check::{Property, bundle, by_key};
use crate::collection::Change;
use crate::history::{Answer, Call, Key, Operation, Use, Value};
use crate::run::Stage;
use crate::workload::Intention;
use crate::world::World;

/// How long after healing owners may still differ, in microseconds.
const CONVERGENCE_US_MAX: u64 = 60_000_000;

/// How long after convergence the owners' version vectors may still exceed their size limit, in microseconds.
/// Watermarks lag by twice the tolerated clock skew, and the owners are then compared twice.
const PRUNING_US_MAX: u64 = 120_000_000;

/// No client sets a deadline further ahead than this, the difference of clocks included, in microseconds.
const DEADLINES_US_MAX: u64 = 15_000_000;

/// The number of retries, and the delay between them, for limits so tight that two concurrent
/// requests reach them.
/// `docs/errors.md` says: "A queue is full."
const OVERLOADS_MAX: usize = 5;

/// The timeout of a read that may have to copy a collection in tiny pages.
const TINY_PAGES_TIMEOUT_MS: u32 = 2_800;
const AFTER_OVERLOAD_US: u64 = 100_000;

/// Exceeds the number of probes. The values of a probe's attempts are this far apart.
const PROBES_MAX: u64 = 1_000;

/// A key that one node writes and another reads, to see that they can.
struct Probe {
    node: usize,
    key: Key,
}

impl Stage {
    /// Checks that all owners hold the same data, and that it includes the acknowledged writes.
    pub(crate) fn audit(&mut self) -> Option<()> {
        if self.world.plan.keeps_owed() && self.world.copies_given_up() == 0 {
            self.check_arrival()?;
        }
        // No client reads meanwhile, so the owners must find the differences themselves.
        self.converge()?;
        self.clear_deleted()?;
        self.end_repairs()?;
        self.audit_from = self.world.made() as u64;
        self.read_everything()?;
        self.read_everything()?;
        self.read_collections()?;
        self.converge()?;
        self.agree()?;
        self.check_bundles();
        self.compare_collections();
        self.keep_clocks_small()
    }

    /// Reads the elements of every collection from all copies, so that the checkers see its final state.
    fn read_collections(&mut self) -> Option<()> {
        let used = by_key(&self.world.history).into_keys();
        let keys: Vec<Key> = used.filter(|key| key.usage.layout().is_some()).cloned().collect();
        let r = Some(self.world.plan.all_copies());
        for (key, node) in keys.into_iter().zip(self.world.members().into_iter().cycle()) {
            self.must_succeed(&Intention {
                r,
                ..Intention::new(key, node, Call::Change(Change::Get))
            })?;
        }
        Some(())
    }

    /// Owners compare only the heads of collections. This checks that copies with equal heads have equal elements.
    fn compare_collections(&mut self) {
        if let Some(what) = self.world.oversized.take() {
            self.fail(Property::WritesStaySmall, what);
        }
        if let Some(what) = self.world.orphaned_rows() {
            self.fail(Property::DeletedIsGone, what);
        }
        for key in self.keys.clone().into_iter().filter(|key| key.usage.layout().is_some()) {
            let copies = self.world.copies_of(&key, &key.name).into_iter();
            let held: Vec<Object> = copies
                .filter_map(|(_, held)| held)
                .filter(|held| held.collection(0).is_some())
                .collect();
            let differ =
                |pair: &[Object]| pair[0].digest() == pair[1].digest() && pair[0] != pair[1];
            if held.windows(2).any(differ) || held.iter().any(|held| held.stub().is_some()) {
                self.fail(
                    Property::CopiesConverge,
                    format!("the owners of {key} hold different elements: {held:?}"),
                );
            }
        }
    }

    /// The keys that a program wrote are all there, or none is.
    fn check_bundles(&mut self) {
        let levels = self.conditions().levels;
        for (key, operations) in by_key(&self.world.history) {
            if matches!(key.usage, Use::Bundle | Use::SiblingBundle) {
                let left = |part: &str| self.world.left_of(key, part);
                bundle::check(&operations, (&left, levels), &mut self.findings);
            }
        }
    }

    /// Checks that the data of deleted namespaces disappears from all disks in time.
    fn clear_deleted(&mut self) -> Option<()> {
        let is_clear = |world: &World| world.left_of_deleted().is_none();
        let clear = self.world.run_until_nodes(CONVERGENCE_US_MAX, is_clear);
        if let Some(what) = self.world.left_of_deleted().filter(|_| !clear) {
            self.fail(Property::DeletedIsGone, what);
        }
        clear.then_some(())
    }

    /// Waits until each requested repair has covered all remaining members.
    fn end_repairs(&mut self) -> Option<()> {
        let is_done = |world: &World| world.unended_repair().is_none();
        let done = self.world.run_until_nodes(CONVERGENCE_US_MAX, is_done);
        if let Some(what) = self.world.unended_repair().filter(|_| !done) {
            self.fail(Property::RepairsEnd, what);
        }
        done.then_some(())
    }

    /// Checks that the owners' Merkle trees agree in time. Otherwise repair would never end.
    fn agree(&mut self) -> Option<()> {
        let end_us = self.world.now_us() + CONVERGENCE_US_MAX;
        while let Some(what) = self.world.tree_difference() {
            if self.world.now_us() >= end_us || self.world.broken.is_some() {
                self.fail(Property::TreesAgree, format!("the owners' Merkle trees differ: {what}"));
                return None;
            }
            self.world.run_until(500_000, |_| false);
        }
        Some(())
    }

    /// Checks that vector clocks shrink to their bound once all nodes are back and have passed
    /// their entries.
    fn keep_clocks_small(&mut self) -> Option<()> {
        let end_us = self.world.now_us() + PRUNING_US_MAX;
        while let Some(what) = self.world.long_clock() {
            if self.world.now_us() >= end_us || self.world.broken.is_some() {
                self.fail(Property::ClocksAreSmall, what);
                return None;
            }
            self.world.run_until(500_000, |_| false);
        }
        Some(())
    }

    /// Reads every key at all copies through every node.
    pub(crate) fn read_everything(&mut self) -> Option<()> {
        for key in self.keys.clone() {
            for node in self.world.members() {
                let mut intention = Intention::new(key.clone(), node, Call::Read);
                intention.r = Some(self.world.plan.all_copies());
                self.must_succeed(&intention)?;
            }
        }
        Some(())
    }

    /// Reads every key through every node. Timestamps from the `wrong` clock must not block access
    /// to other data. A read that would need all copies asks for one fewer, because only the others
    /// can answer.
    pub(crate) fn read_at_usual_levels(&mut self, wrong: usize) -> Option<()> {
        for key in self.keys.clone() {
            let rest = self.world.copies_least(&key) - 1;
            let r = (rest < self.world.plan.shape.r).then_some(Level::Count(rest));
            let wrong = self.world.shards_of(wrong);
            for node in self.world.members().into_iter().filter(|node| !wrong.contains(node)) {
                self.must_succeed(&Intention {
                    r,
                    ..Intention::new(key.clone(), node, Call::Read)
                })?;
            }
        }
        Some(())
    }

    pub(crate) fn must_succeed(&mut self, intention: &Intention) -> Option<Operation> {
        let mut intention = intention.clone();
        // With tiny pages, a node needs two round trips and a sync for each element that it copies.
        if self.world.plan.pages.is_some() && intention.call.is_read() {
            intention.timeout_ms.get_or_insert(TINY_PAGES_TIMEOUT_MS);
        }
        let mut operation = self.world.ask_and_wait(intention.clone());
        for _ in 0..OVERLOADS_MAX {
            if !self.world.plan.tight || !operation.met_overload() {
                break;
            }
            self.world.run_until(AFTER_OVERLOAD_US, |_| false);
            // The previous attempt may have been stored, and stays a sibling of the new value.
            if let Call::Put { value, .. } = &mut intention.call {
                value.0 += PROBES_MAX;
            }
            operation = self.world.ask_and_wait(intention.clone());
        }
        let failed = operation.has_failed();
        if failed {
            let what = "a request failed although everything had healed".to_owned();
            self.findings.add(true, Property::RequestsSucceed, what, &[&operation]);
        }
        (!failed).then_some(operation)
    }

    /// Checks that the copies of every key converge in time.
    pub(crate) fn converge(&mut self) -> Option<()> {
        let end_us = self.world.now_us() + CONVERGENCE_US_MAX;
        for (at, key) in self.keys.clone().into_iter().enumerate() {
            loop {
                let copies = self.world.inspect(at % self.world.plan.nodes, &key);
                if copies.as_ref().is_some_and(|copies| self.are_equal(copies)) {
                    break;
                }
                if self.world.now_us() >= end_us || self.world.broken.is_some() {
                    let what = format!("the owners of {key} hold different data: {copies:?}");
                    self.fail(Property::CopiesConverge, what);
                    return None;
                }
                self.world.run_until(500_000, |_| false);
            }
        }
        Some(())
    }

    /// Whether all owners show the same values. They may remove deleted or expired versions at
    /// different times. A value near its deadline may have expired on only some clocks.
    fn are_equal(&self, inspection: &Inspection) -> bool {
        let soon_ms = self.world.wall_ms_max() + CONVERGENCE_US_MAX / 1_000;
        let content = |copy: &ReplicaCopy| match copy {
            ReplicaCopy::Missing => Some(BTreeSet::new()),
            ReplicaCopy::Held(_, versions, _) => {
                let live = versions.iter().filter(|version| version.is_live(soon_ms));
                Some(live.map(|version| (version.written, version.dot)).collect())
            }
            ReplicaCopy::Unknown(_) => None,
        };
        let held: Option<Vec<_>> = inspection.copies.iter().map(|of| content(&of.1)).collect();
        held.is_some_and(|held| held.windows(2).all(|pair| pair[0] == pair[1]))
    }

    /// Checks that every owner has the acknowledged writes without a read. Unless it crashes, no
    /// node forgets its write retries.
    fn check_arrival(&mut self) -> Option<()> {
        let is_register = |key: &Key| key.usage == Use::Register && !key.sloppy;
        for key in self.keys.clone().into_iter().filter(is_register) {
            let newest = self.world.history.iter().filter(|operation| operation.key == key);
            let newest = newest.filter_map(|operation| match operation.answer {
                Answer::Written { version, .. } => Some((version, operation.clone())),
                _ => None,
            });
            let Some((version, write)) = newest.max_by_key(|&(version, _)| version) else {
                continue;
            };
            let Some(inspection) = self.world.inspect(0, &key) else { continue };
            // A value that has expired everywhere need not arrive.
            let is_over = !leaves_a_value(&write);
            let now_ms = self.world.wall_ms_max();
            let has = |copy: &ReplicaCopy| match copy {
                ReplicaCopy::Held(_, versions, _) => {
                    versions.iter().any(|held| held.base().written >= version)
                        || (is_over && !versions.iter().any(|held| held.is_live(now_ms)))
                }
                ReplicaCopy::Missing => is_over,
                ReplicaCopy::Unknown(_) => true,
            };
            if let Some((owner, copy)) = inspection.copies.iter().find(|(_, copy)| !has(copy)) {
                let what = format!("owner {owner} never received the write: {copy:?}");
                self.findings.add(true, Property::CopiesArrive, what, &[&write]);
                return None;
            }
        }
        Some(())
    }

    /// Every node can write, and every other one reads it.
    pub(crate) fn probe(&mut self) -> Option<()> {
        for probe in self.probes() {
            let node = probe.node;
            let value = Value(1_000_000 + node as u64);
            let put = Call::Put { value, expires_ms: 0, covers: None };
            let mut intention = Intention::new(probe.key.clone(), node, put);
            intention.w = Some(self.world.plan.all_copies());
            self.must_succeed(&intention)?;
            let reader = (node + 1) % self.world.plan.nodes;
            self.must_succeed(&Intention::new(probe.key, reader, Call::Read))?;
        }
        Some(())
    }

    /// A key for each node and namespace, in one partition, so that its listing has several pages.
    fn probes(&self) -> Vec<Probe> {
        let (members, spaces) = (self.world.members(), self.world.plan.spaces);
        let probe = |node, usage, sloppy| {
            let name = format!("{{probe}}-{node}");
            Probe { node, key: Key { usage, sloppy, made: 0, name } }
        };
        let of_node = |node| {
            let uses = [Use::Register, Use::Cart].into_iter();
            uses.flat_map(move |usage| spaces.iter().map(move |&sloppy| probe(node, usage, sloppy)))
        };
        members.into_iter().flat_map(of_node).collect()
    }

    /// Checks that exactly the live keys are listed. Deadlines are at most a few seconds ahead, so
    /// all clocks soon agree on them.
    pub(crate) fn check_listings(&mut self) -> Option<()> {
        let over_us = self.worked_until_us + DEADLINES_US_MAX;
        self.world.run_until(over_us.saturating_sub(self.world.now_us()), |_| false);
        for (at, key) in self.keys.clone().into_iter().enumerate() {
            let node = at % self.world.plan.nodes;
            let mut intention = Intention::new(key.clone(), node, Call::Read);
            intention.r = Some(self.world.plan.all_copies());
            let read = self.must_succeed(&intention)?;
            let is_live = matches!(read.answer, Answer::Read { seen, .. } if !seen.is_empty());
            self.check_listing(node, &key, is_live)?;
        }
        for Probe { node, key } in self.probes() {
            self.check_listing(node, &key, true)?;
        }
        Some(())
    }

    fn check_listing(&mut self, node: usize, key: &Key, is_live: bool) -> Option<()> {
        let listed = self.world.list(node, key);
        let times =
            listed.as_ref().map(|keys| keys.iter().filter(|listed| **listed == key.name).count());
        if times != Some(usize::from(is_live)) {
            let what = format!("n{node} lists {key} {times:?} times, live: {is_live}: {listed:?}");
            self.fail(Property::ListingsAreRight, what);
            return None;
        }
        Some(())
    }
}

/// Whether a write stores a value that never expires.
fn leaves_a_value(write: &Operation) -> bool {
    write.written().is_some() && write.expires_ms() == 0
}
