//! Founds a cluster at feature level 6, and raises it to the latest level as `moim upgrade finish`
//! does.
//!
//! Every node runs the same code. The founders only report the peer protocol of version 0.7.0 in
//! their first hellos.

use moim_node::Node;
use moim_protocol::Input;
use moim_protocol::membership::{Change, FeatureLevel, Hello};

use super::server::Part;
use super::{Event, World};
use crate::plan::{LevelPlan, Workload};
use crate::run::SETTLING_US_MAX;

/// The range of the operator's pause while the upgrade is not due or not possible, in microseconds.
const POLL_US: (u64, u64) = (5_000, 50_000);

/// The range of the operator's pause after a node has accepted the request, in microseconds.
const RETRY_US: (u64, u64) = (500_000, 3_000_000);

/// The progress of an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Upgrade {
    /// The run keeps the level at which it is founded.
    NotPlanned,
    /// The founders' connections have the older protocol.
    Founding,
    /// All nodes support the latest level.
    Possible,
    /// The operator raises the level after this many requests, or when the faults end.
    DueAfter(u64),
}

impl Upgrade {
    pub(super) fn of(level: LevelPlan) -> Self {
        if level.is_upgrade() { Self::Founding } else { Self::NotPlanned }
    }
}

impl World {
    /// The hello of a running node.
    pub(super) fn hello_of(&self, node: usize) -> Option<Hello> {
        let server = &self.servers[node];
        let hello = server.node.as_ref()?.hello();
        let is_founding =
            server.part == Part::Founder && server.starts == 1 && hello.cluster.is_none();
        let is_old = is_founding && self.plan.level != LevelPlan::Latest;
        Some(if is_old {
            Hello { protocol: self.plan.level.founded().protocol(), ..hello }
        } else {
            hello
        })
    }

    /// Closes the founders' connections once all of them have the first record. They reconnect with the current protocol.
    pub(super) fn upgrade_founders(&mut self) {
        let founders = self.plan.nodes;
        let is_founded = || self.servers[..founders].iter().all(|it| it.record_version > 0);
        if self.upgrade != Upgrade::Founding || !is_founded() {
            return;
        }
        self.upgrade = Upgrade::Possible;
        for (a, b) in (0..founders).flat_map(|a| (a + 1..founders).map(move |b| (a, b))) {
            if let Some(connection) = self.network.close(self.now_us, (a, b), false) {
                self.down(a, b, connection);
                self.down(b, a, connection);
            }
        }
    }

    /// Chooses the moment of the upgrade among the clients' requests.
    pub(super) fn plan_upgrade(&mut self) {
        if self.upgrade != Upgrade::Possible {
            return;
        }
        let operations = self.budget as u64;
        let latest = match self.plan.workload {
            // A request of these workloads counts as several operations.
            Workload::Across | Workload::Cache => operations / 10,
            _ => operations * 2 / 3,
        };
        self.upgrade = Upgrade::DueAfter(self.chance.upgrade.between(0, latest));
        self.queue.plan(self.now_us, Event::Upgrade);
    }

    /// Asks a random node to raise the level if that is due. The event repeats until a node has adopted the level.
    pub(super) fn try_upgrade(&mut self) {
        let Upgrade::DueAfter(requests) = self.upgrade else { return };
        if self.nodes().any(is_raised) {
            if self.faults_on {
                self.count_fault("levels raised");
            }
            return;
        }
        let is_due = !self.faults_on || self.history.len() as u64 + self.looks >= requests;
        let node = self.chance.upgrade.index(self.servers.len());
        let (least_us, most_us) =
            if is_due && self.ask_to_raise(node) { RETRY_US } else { POLL_US };
        let at_us = self.now_us + self.chance.upgrade.between(least_us, most_us);
        self.queue.plan(at_us, Event::Upgrade);
    }

    /// Asks a node to raise the level, and does not wait. Returns whether the node accepts the request.
    pub(super) fn ask_to_raise(&mut self, node: usize) -> bool {
        let change = Change::Raise(FeatureLevel::LATEST);
        let accepts = |node: &Node| node.check_change(&change).is_ok();
        let is_accepted = self.servers[node].node.as_ref().is_some_and(accepts);
        if is_accepted {
            self.trace.line(self.now_us, format_args!("n{node} is asked to raise the level"));
            self.hand(node, Input::ChangeRing(change));
        }
        is_accepted
    }

    /// Raises the level now. Returns whether all running members adopt it in time.
    pub(crate) fn raise_level(&mut self) -> bool {
        assert!(self.plan.level.is_upgrade(), "the run has no upgrade");
        self.queue.plan(self.now_us, Event::Upgrade);
        self.upgrade = Upgrade::DueAfter(0);
        let is_member = |node: &&Node| node.record().is_some() && !node.has_left();
        self.run_until_nodes(SETTLING_US_MAX, |world| {
            world.nodes().filter(is_member).all(is_raised)
        })
    }
}

fn is_raised(node: &Node) -> bool {
    node.feature_level() == FeatureLevel::LATEST
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Settings;
    use crate::profile::Profile;

    #[test]
    fn a_scenario_is_founded_at_its_level_and_raised_only_on_request() {
        for (level, founded) in [
            (None, FeatureLevel::LATEST),
            (Some(LevelPlan::Base), FeatureLevel::BASE),
            (Some(LevelPlan::Upgrade), FeatureLevel::BASE),
        ] {
            let (profile, ring_changes) = (Some(Profile::Calm), Some(false));
            let mut world =
                World::new(&Settings { profile, ring_changes, level, ..Settings::of_seed(1) });
            assert!(world.run_until(20_000_000, World::is_ready));
            world.run_until(3_000_000, |_| false);
            assert!(world.nodes().all(|node| node.feature_level() == founded), "{level:?}");
            if level.is_some_and(LevelPlan::is_upgrade) {
                assert!(world.raise_level() && world.nodes().all(is_raised));
            }
        }
    }
}
