//! Crashes servers while they found the cluster.

use crate::plan::LevelPlan;
use crate::world::World;

/// The runs per thousand whose founding is interrupted.
const INTERRUPTED_RUNS: u32 = 300;

impl World {
    /// In some runs, crashes one founder or all of them, at the latest when the first has the
    /// record. The founding must then end without a refill, because no disk has lost anything.
    pub(crate) fn interrupt_founding(&mut self, limit_us: u64) {
        // A restarted founder would report the latest protocol, and change the cluster's level.
        if self.plan.level != LevelPlan::Latest || !self.chance.founding.chance(INTERRUPTED_RUNS) {
            return;
        }
        let founders = self.plan.nodes;
        let has_record = |world: &Self| world.nodes().any(|node| node.record().is_some());
        let have_met =
            |world: &Self| world.servers.iter().any(|it| it.peers.len() + 1 == world.common.nodes);
        self.run_until(limit_us, have_met);
        let is_early = self.chance.founding.chance(400);
        let wait_us = if is_early { self.chance.founding.delay(5_000, 500_000) } else { limit_us };
        self.run_until(wait_us, has_record);

        self.count_fault("interrupted foundings");
        let one = self.chance.founding.index(founders);
        let victims = if self.chance.founding.chance(300) { one..one + 1 } else { 0..founders };
        for node in victims {
            let lasts_us = self.chance.founding.between(10_000, 800_000);
            self.crash(node, lasts_us);
        }
    }
}
