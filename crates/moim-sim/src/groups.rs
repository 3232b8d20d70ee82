//! The parameters and the faults of a run on a consistent namespace.

use moim_protocol::options::Options;

use crate::nemesis::{Fault, Pace};
use crate::plan::{Plan, RIGHT_CLOCKS};
use crate::profile::Profile;
use crate::random::Random;

/// The runs in a thousand whose namespace has one slot. A ring change then moves one group instead of 256.
const ONE_SLOT: u32 = 900;

/// The runs in a thousand that end with a forced recovery. It takes five times as long as the rest of a run.
pub(crate) const RECOVERIES: u32 = 30;

/// The runs in a thousand that have ring changes.
pub(crate) const RING_CHANGES: u32 = 450;

/// The runs with faults, in a thousand, that also have some of [`AGAINST_LEADERS`].
const TARGETED: u32 = 650;

/// Faults that make leaders compete, and leave entries half accepted.
const AGAINST_LEADERS: [(u32, Fault); 4] =
    [(6, Fault::PickyLinks), (4, Fault::Duel), (1, Fault::PowerCut), (1, Fault::Crash)];

/// The pace of those runs. Several faults overlap at any time.
const DENSE: Pace = Pace { gap_ms: (50, 500), lasts_ms: (200, 2_000), think_ms: (20, 80) };

/// The consistent namespace of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Groups {
    /// Whether all keys are in one group.
    pub has_one_slot: bool,
    /// The number of owners of a group when the cluster is founded.
    pub owners: u8,
    /// How long entries stay in the log, in milliseconds.
    pub log_keep_ms: u32,
    /// The memory for the logs, in bytes.
    pub log_bytes_max: u64,
}

impl Groups {
    /// Draws a profile. Profiles that differ only in their read and write levels are left out.
    pub(crate) fn draw_profile(random: &mut Random) -> Profile {
        random.weighted(&[
            (1, Profile::Calm),
            (2, Profile::Lossy),
            (4, Profile::Partitions),
            (1, Profile::Restarts),
            (3, Profile::Crashes),
            (3, Profile::Blackouts),
            (3, Profile::Hanging),
            (3, Profile::Clocks),
            (5, Profile::LostDisks),
            (5, Profile::Mixed),
            (14, Profile::Nemesis),
            (2, Profile::N5W3R3),
            (1, Profile::TwoAway),
            (2, Profile::Cancellations),
            (1, Profile::HourOff),
        ])
    }

    /// Adds a consistent namespace to a plan.
    pub(crate) fn add_to(plan: &mut Plan, random: &mut Random) {
        let is_calm = plan.profile == Profile::Calm;
        plan.groups = Some(Self {
            has_one_slot: random.chance(ONE_SLOT),
            owners: if plan.shape.n >= 5 || (plan.servers() >= 5 && random.chance(300)) {
                5
            } else {
                3
            },
            log_keep_ms: *random.pick(&[100, 1_000, 5_000, 300_000]),
            log_bytes_max: *random.pick(&[3_000, 1 << 20, 1 << 20]),
        });
        if let Some(groups) = plan.groups.as_mut().filter(|_| is_calm) {
            (groups.log_keep_ms, groups.log_bytes_max) = (300_000, 1 << 20);
        }
        if random.chance(RIGHT_CLOCKS) {
            plan.clocks.fill((0, 0));
        }
        let faults = &mut plan.nemesis.faults;
        // The profiles of other workloads delete namespaces and keep disks full.
        faults.retain(|(_, it)| !matches!(it, Fault::Namespace | Fault::LowDisk));
        if !is_calm && random.chance(TARGETED) {
            let total = faults.iter().map(|(weight, _)| weight).sum::<u32>().max(1);
            for (weight, _) in faults.iter_mut() {
                *weight *= 4;
            }
            let drawn = AGAINST_LEADERS.into_iter().filter(|_| random.chance(750));
            faults.extend(drawn.map(|(weight, fault)| (weight * total, fault)));
            plan.nemesis.pace = DENSE;
            plan.think_us = random.between(DENSE.think_ms.0 * 1_000, DENSE.think_ms.1 * 1_000);
        }
    }

    /// Applies the limits of the log.
    pub(crate) fn limit(self, options: &mut Options) {
        (options.log_keep_ms, options.log_bytes_max) = (self.log_keep_ms, Some(self.log_bytes_max));
    }
}
