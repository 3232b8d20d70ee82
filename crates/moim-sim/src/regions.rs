//! The regions of a run: their copies, and the distance between them. A region is a data centre.

use crate::history::CENTRES;
use crate::profile::{Profile, Shape};
use crate::random::Random;
use crate::settings::Workload;

/// The runs per thousand that have several regions, among those with three copies.
const SEVERAL: u32 = 150;

/// The runs per thousand that have three regions, among those with several.
const THREE: u32 = 330;

/// The runs per thousand of [`Regions::Always`] that use local levels, if their workload can.
const LOCAL_LEVELS: u32 = 650;

/// How a run chooses its regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Regions {
    /// A fixed scenario has at most two regions, with no distance between them.
    Adjacent,
    /// The seed chooses one to three regions, and their distance.
    Drawn,
    /// The seed chooses two or three regions, and their distance.
    Always,
}

/// The link between any two regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Distance {
    /// The time that the link adds to a round trip, in microseconds.
    pub trip_us: u64,
    /// The bandwidth of each direction, or `None` if it has no limit.
    pub bytes_per_second: Option<u64>,
}

impl Regions {
    /// Returns a drawn profile, or a substitute if the run must have several regions.
    pub(crate) fn fit_profile(
        self,
        drawn: Profile,
        workload: Option<Workload>,
        seed: u64,
    ) -> Profile {
        if self != Self::Always {
            return drawn;
        }
        let allows_local_levels = matches!(
            workload,
            None | Some(
                Workload::Usual | Workload::Rivals | Workload::Steps | Workload::Collections
            )
        );
        if allows_local_levels && Random::new(seed).fork("local levels").chance(LOCAL_LEVELS) {
            Profile::Centres
        } else if drawn.shape().n == 3 {
            drawn
        } else {
            Profile::Nemesis
        }
    }

    /// Whether a run with several regions has three.
    pub(crate) fn has_three(self, seed: u64) -> bool {
        self != Self::Adjacent && Random::new(seed).fork("three regions").chance(THREE)
    }

    /// Chooses the copies in each region. Returns zeros if the run has one region.
    pub(crate) fn draw_copies(self, shape: &Shape, seed: u64, random: &Random) -> [u8; CENTRES] {
        let has_several = self == Self::Always || random.fork("data centres").chance(SEVERAL);
        match shape.n {
            9 => [3, 3, 3],
            6 => [3, 3, 0],
            3 if has_several && self.has_three(seed) => [1, 1, 1],
            3 if has_several => [2, 1, 0],
            _ => [0; CENTRES],
        }
    }

    /// Chooses the distance between the regions.
    pub(crate) fn draw_distance(self, profile: Profile, seed: u64) -> Distance {
        let mut random = Random::new(seed).fork("distance");
        let (trips_ms, rates): (&[u64], &[u64]) = match profile {
            _ if self == Self::Adjacent => return Distance::default(),
            Profile::Centres => (&[10, 40, 100, 100], &[250_000, 1_000_000, 100_000_000]),
            // These runs allow no timeout, although many requests queue for the same keys.
            Profile::Calm | Profile::Contention => (&[1, 2], &[100_000_000]),
            // Most requests of the other runs cross the link, and many cross it several times.
            _ => (&[2, 10, 30], &[2_000_000, 100_000_000]),
        };
        Distance {
            trip_us: random.pick(trips_ms) * 1_000,
            bytes_per_second: Some(*random.pick(rates)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::plan::{Plan, Settings};

    #[test]
    fn every_workload_can_be_limited_to_several_regions_with_and_without_shards() {
        for workload in Workload::ALL.map(Some) {
            let regions = |seed| {
                let settings =
                    Settings { workload, regions: Regions::Always, ..Settings::of_seed(seed) };
                let plan = Plan::draw(&settings.with_all_drawn(), &mut Random::new(seed));
                assert!(plan.distance.trip_us > 0);
                (plan.regions(), plan.shards)
            };
            let drawn: BTreeSet<_> = (1..=200).map(regions).collect();
            assert!(drawn.is_superset(&[(2, 1), (2, 2), (3, 1)].into()), "{workload:?}: {drawn:?}");
            assert!(drawn.iter().all(|(regions, _)| *regions > 1), "{workload:?}: {drawn:?}");
        }
    }
}
