//! The operator of a regional run raises the feature level, and changes the ring, the copies and
//! the levels.

use moim_core::quorum::Level;
use moim_node::Node;
use moim_protocol::Input;
use moim_protocol::membership::{Change, FeatureLevel};
use moim_protocol::namespace::Namespace;

use super::{CALM_US, MS, Verdict};
use crate::check::Property;
use crate::regional::{Operation, Switch};
use crate::run::SETTLING_US_MAX;
use crate::world::World;
use crate::world::server::Part;

/// The faults of a switch end after this many microseconds, so that a blocked change can finish.
const FAULTY_US_MAX: u64 = 3_000 * MS;

/// A node waits at most this many microseconds for the former voters.
const HOLD_US: u64 = 2_000 * MS;

impl World {
    /// Keeps the servers of a region that joins later out of the founding.
    pub(in crate::world) fn hold_back_new_region(&mut self) {
        let Some(plan) = self.plan.regional else { return };
        if plan.operation == Some(Operation::NewRegion) {
            for (node, server) in self.servers.iter_mut().enumerate() {
                if self.plan.region_of(node) == plan.new_region() {
                    server.part = Part::Spare;
                    self.common.nodes -= 1;
                }
            }
        }
    }

    /// Gives the home region its groups under load, if the run begins without them.
    pub(super) fn switch(&mut self) -> Verdict {
        let plan = self.regional_plan();
        let Some(switch) = plan.switch else { return Ok(()) };
        self.regional.is_switching = true;
        self.faults_on = plan.has_faulty_switch;
        match switch {
            Switch::Upgrade => self.insist(
                "regional: upgrades",
                |world| world.ask_at_home(Change::Raise(FeatureLevel::LATEST)),
                |world| world.nodes().all(|node| node.feature_level() == FeatureLevel::LATEST),
            )?,
            Switch::Copies(_) => {
                self.insist(
                    "regional: third copies",
                    Self::ask_for_copies,
                    Self::has_planned_copies,
                )?;
            }
            Switch::Levels => {
                for level in [Level::Quorum, Level::LocalQuorum] {
                    self.insist(
                        "regional: changes of level during faults",
                        |world| world.ask_for_level(level),
                        |world| world.all_policies(|it| it.w == level),
                    )?;
                }
            }
        }
        if plan.has_faulty_switch {
            self.run_until(300 * MS, |_| false);
            self.faults_on = false;
            let healed_us = self.regional.next_fault_us.max(self.now_us + HOLD_US);
            self.regional.is_switching = false;
            for node in 0..self.servers.len() {
                self.excuse(node, healed_us);
            }
            self.run_until(healed_us - self.now_us, |_| false);
        }
        self.regional.is_switching = false;
        Ok(())
    }

    /// Lets the clients work for a moment, and then repeats a request until it has taken effect.
    fn insist(
        &mut self,
        name: &'static str,
        ask: impl Fn(&mut Self),
        is_done: impl Fn(&Self) -> bool,
    ) -> Verdict {
        self.count_fault(name);
        let pause_us = self.regional.random.between(300 * MS, 1_200 * MS);
        self.run_until(pause_us, |_| false);
        let began_us = self.now_us;
        while self.now_us < began_us + SETTLING_US_MAX && self.broken.is_none() {
            self.faults_on &= self.now_us < began_us + FAULTY_US_MAX;
            ask(self);
            let are_all_done = |it: &Self| it.nodes().count() == it.plan.nodes && is_done(it);
            if self.run_until_nodes(700 * MS, are_all_done) {
                return Ok(());
            }
        }
        Err((Property::NodesRun, format!("the switch has not ended: {}", self.unready())))
    }

    /// Continues the planned change of the ring, if that is due.
    pub(super) fn operate(&mut self) {
        if self.regional.is_switching || self.now_us < self.regional.next_operation_us {
            return;
        }
        if self.regional_plan().operation == Some(Operation::Ring) {
            // The nemesis makes the later changes.
            self.regional.next_operation_us = u64::MAX;
            self.join();
        } else {
            self.regional.next_operation_us = self.now_us + 500 * MS;
            self.add_region();
        }
    }

    /// Takes the next step towards the copies of a new region, if the run has one.
    pub(super) fn add_region(&mut self) {
        if self.has_planned_copies() {
            return;
        }
        while self.servers.iter().any(|server| server.part == Part::Spare) {
            self.join();
        }
        let has_joined = |node: &Node| {
            let ring = node.record().map(|record| &record.ring);
            ring.is_some_and(|ring| self.servers.iter().all(|it| ring.member(it.id()).is_some()))
        };
        if self.nodes().all(has_joined) {
            self.ask_for_copies();
        }
    }

    /// Sometimes changes the levels in place of a local fault. Returns whether it has done so.
    pub(super) fn alternate_levels(&mut self) -> bool {
        if self.regional_plan().operation != Some(Operation::Levels)
            || self.regional.random.chance(300)
        {
            return false;
        }
        self.count_fault("regional: changes of level");
        let is_local = self.all_policies(|it| it.w == Level::LocalQuorum);
        self.ask_for_level(if is_local { Level::Quorum } else { Level::LocalQuorum });
        self.regional.next_fault_us = self.now_us + CALM_US / 2;
        true
    }

    pub(super) fn has_planned_copies(&self) -> bool {
        let copies = self.plan.copies();
        self.all_policies(|it| it.n == copies)
    }

    /// Whether the clients' namespace meets a condition on every running node.
    fn all_policies(&self, holds: impl Fn(&Namespace) -> bool) -> bool {
        let namespace = self.regional_plan().namespace;
        self.nodes().filter_map(|node| node.namespaces().get(namespace)).all(holds)
    }

    fn ask_for_copies(&mut self) {
        let n = self.plan.copies();
        self.redefine(|known| Namespace { n, ..known });
    }

    fn ask_for_level(&mut self, level: Level) {
        self.redefine(|known| Namespace { r: level, w: level, ..known });
    }

    fn redefine(&mut self, change: impl FnOnce(Namespace) -> Namespace) {
        let namespace = self.regional_plan().namespace;
        let known = self.latest_node().and_then(|node| node.namespaces().get(namespace));
        let Some(known) = known.map(Namespace::wanted) else { return };
        let wanted = change(known.clone());
        if wanted != known {
            self.ask_at_home(Change::Define(Box::new(wanted)));
        }
    }

    /// Always asks the same node, so that a repeated request cannot undo a later change.
    fn ask_at_home(&mut self, change: Change) {
        let node = self.regional_plan().home * self.plan.shards;
        let accepts = |it: &Node| it.changes_asked().is_empty() && it.check_change(&change).is_ok();
        if self.servers[node].node.as_ref().is_some_and(accepts) {
            self.trace.line(self.now_us, format_args!("operator: {change:?}"));
            self.hand(node, Input::ChangeRing(change));
        }
    }
}
