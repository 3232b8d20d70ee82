//! The rescue of a cluster whose disks are full, which ends the runs of the `full-disks` profile.
//!
//! All other faults have healed. The disk of every founder becomes low and stays so, and a node with room joins. The
//! ring change must finish unless it needs room on a founder, and every key must stay readable in either case.

use crate::check::Property;
use crate::history::Call;
use crate::run::{NOTICE_US, SETTLING_US_MAX, Stage};
use crate::workload::Intention;
use crate::world::World;

impl Stage {
    /// Plays the rescue, and then gives the disks room again.
    pub(crate) fn rescue(&mut self) -> Option<()> {
        self.world.begin_rescue();
        let has_ended = self.world.run_until(SETTLING_US_MAX, World::is_ready);
        if has_ended {
            self.world.count_rescue();
        } else if self.world.broken.is_none() && !self.world.change_needs_founders_room() {
            let what = format!("a ring change waits for full disks: {}", self.world.unready());
            self.fail(Property::FullDisksAreRescued, what);
        }
        self.world.run_until(NOTICE_US, |_| false);
        for key in self.keys.clone() {
            for founder in 0..self.world.plan.nodes {
                self.must_succeed(&Intention::new(key.clone(), founder, Call::Read))?;
            }
        }
        self.world.end_rescue();
        Some(())
    }
}
