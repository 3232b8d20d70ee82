//! Simulates a rolling upgrade. The cluster is founded at the lowest feature level, its founders
//! restart one by one, and then the level is raised.
//!
//! Every node runs the same code. An "older" node only reports an older protocol version in its
//! hello.

use moim_node::membership::{Change, FeatureLevel, Hello};

use crate::world::World;
use crate::world::server::Part;

impl World {
    /// The hello of a node that is up.
    pub(in crate::world) fn hello_of(&self, node: usize) -> Option<Hello> {
        let hello = self.servers[node].node.as_ref()?.hello();
        let protocol =
            if self.is_old(node) { FeatureLevel::LEVEL_2.protocol() - 1 } else { hello.protocol };
        Some(Hello { protocol, ..hello })
    }

    /// A founder is upgraded by its first restart after the founding.
    fn is_old(&self, node: usize) -> bool {
        let server = &self.servers[node];
        self.plan.upgrades
            && server.part == Part::Founder
            && (server.starts == 1 || self.latest_record().is_none())
    }

    /// The next older node restarts. If there is none, a node is asked to raise the level.
    pub(super) fn upgrade(&mut self, lasts_us: u64) {
        let is_raised = self.latest_record().is_some_and(|it| it.level == FeatureLevel::LATEST);
        match (0..self.servers.len()).find(|&node| self.is_old(node)) {
            Some(node) => self.restart(node, lasts_us),
            None if is_raised => {}
            None => self.ask_for_change("levels raised", Change::Raise(FeatureLevel::LATEST)),
        }
    }
}
