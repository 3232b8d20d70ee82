//! The layout of a run: its number of servers, and the number of shards in each.
//!
//! A shard is a node. The shards of a server have adjacent numbers, and share its machine id and
//! its clock. `world/shards.rs` says which faults strike them together.
//!
//! One or two servers have the default namespaces, with three copies at `QUORUM`. Each key then has
//! one copy on each server, and gets more if further servers join.

use std::fmt;
use std::str::FromStr;

use crate::nemesis::{Fault, Nemesis};
use crate::profile::{Profile, Shape};
use crate::random::Random;

/// The most shards of a server.
pub const SHARDS_MAX: usize = 4;

/// The most founders of a run with shards. A run's time grows with the square of its nodes.
const FOUNDERS_MAX: usize = 12;

/// The most nodes of a run with shards, including those that join later.
const NODES_MAX: usize = 16;

/// The profiles that need three servers neither for their levels nor for their faults.
const SMALL_PROFILES: [Profile; 15] = [
    Profile::Calm,
    Profile::Lossy,
    Profile::Partitions,
    Profile::Restarts,
    Profile::Crashes,
    Profile::Blackouts,
    Profile::Hanging,
    Profile::Clocks,
    Profile::LostDisks,
    Profile::Mixed,
    Profile::Nemesis,
    Profile::Contention,
    Profile::FullDisks,
    Profile::Cancellations,
    Profile::SlowLoads,
];

/// One of these profiles replaces a drawn one that needs three servers.
const SUBSTITUTES: [Profile; 4] =
    [Profile::Nemesis, Profile::Mixed, Profile::Calm, Profile::Blackouts];

/// The faults that destroy a copy. They would destroy the only copy of a single server.
const LOSSES: [Fault; 4] = [Fault::LostDisk, Fault::OldDisk, Fault::DamagedDisks, Fault::Remove];

/// The number of servers that found the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Servers {
    /// One server.
    One,
    /// Two servers.
    Two,
    /// Three or more, as the profile says.
    Many,
}

/// The servers and shards of a run. Its text is `1x4`, `2x1` or `Nx2`, for example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The number of founding servers.
    pub servers: Servers,
    /// The shards of each server. A run with many servers may have fewer.
    pub shards: usize,
}

impl Layout {
    /// Three or more servers with one shard each.
    pub const UNSHARDED: Self = Self { servers: Servers::Many, shards: 1 };

    /// Draws a layout.
    pub(crate) fn draw(random: &mut Random) -> Self {
        let servers =
            random.weighted(&[(15, Servers::One), (10, Servers::Two), (75, Servers::Many)]);
        let shards = random.weighted(&match servers {
            Servers::One => [(7, 1), (5, 2), (3, 3), (5, 4)],
            Servers::Two => [(10, 1), (5, 2), (2, 3), (3, 4)],
            Servers::Many => [(40, 1), (6, 2), (2, 3), (2, 4)],
        });
        Self { servers, shards }
    }

    /// Draws the layout of a run that must have several regions. One in ten has two shards.
    pub(crate) fn draw_for_regions(random: &mut Random) -> Self {
        Self { servers: Servers::Many, shards: random.weighted(&[(9, 1), (1, 2)]) }
    }

    /// Returns a drawn profile, or a substitute if that profile needs more servers.
    pub(crate) fn fit_profile(self, drawn: Profile, seed: u64) -> Profile {
        if self.servers == Servers::Many || SMALL_PROFILES.contains(&drawn) {
            return drawn;
        }
        *Random::new(seed).fork("substitute profile").pick(&SUBSTITUTES)
    }

    /// Returns the number of servers, if there are fewer than three and the profile allows that.
    pub(crate) fn few_servers(self, profile: Profile) -> Option<u8> {
        match self.servers {
            _ if !SMALL_PROFILES.contains(&profile) => None,
            Servers::One => Some(1),
            Servers::Two => Some(2),
            Servers::Many => None,
        }
    }

    /// Returns the shards of each of so many servers.
    pub(crate) fn shards_on(self, servers: usize) -> usize {
        self.shards.min(FOUNDERS_MAX / servers).max(1)
    }
}

/// Returns how many of the `wanted` servers may join so many founders.
pub(crate) fn spare_servers(wanted: usize, founders: usize, shards: usize) -> usize {
    if shards == 1 { wanted } else { wanted.min((NODES_MAX - founders) / shards) }
}

/// Returns a profile's parameters for one or two servers. `QUORUM` then means every copy.
pub(crate) fn shape_on(servers: u8, shape: Shape) -> Shape {
    let nodes: &[usize] = if servers == 1 { &[1] } else { &[2] };
    Shape { nodes, n: servers, r: servers, w: servers, ..shape }
}

/// Removes the faults that a single server cannot survive.
pub(crate) fn spare_the_only_copy(nemesis: &mut Nemesis) {
    nemesis.faults.retain(|(_, fault)| !LOSSES.contains(fault));
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers = match self.servers {
            Servers::One => "1",
            Servers::Two => "2",
            Servers::Many => "N",
        };
        write!(f, "{servers}x{}", self.shards)
    }
}

impl FromStr for Layout {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let with_shards = |servers| (1..=SHARDS_MAX).map(move |shards| Self { servers, shards });
        let mut all = [Servers::One, Servers::Two, Servers::Many].into_iter().flat_map(with_shards);
        all.find(|layout| layout.to_string() == text).ok_or_else(|| {
            format!(
                "unknown layout '{text}': use SERVERSxSHARDS with 1, 2 or N servers and 1 to \
                 {SHARDS_MAX} shards, such as 1x4"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::plan::{LevelPlan, Plan, Settings, Workload};

    fn plans(workload: Workload) -> impl Iterator<Item = Plan> {
        (1..=600).map(move |seed| {
            let settings = Settings { workload: Some(workload), ..Settings::of_seed(seed) };
            Plan::draw(&settings.with_all_drawn(), &mut Random::new(seed))
        })
    }

    #[test]
    fn every_workload_draws_every_layout_with_and_without_joins() {
        // A regional run has many servers, and at most two shards.
        for workload in Workload::ALL.into_iter().filter(|&it| it != Workload::Regional) {
            let layout = |plan: Plan| (plan.servers().min(3), plan.shards, plan.spares > 0);
            let drawn: BTreeSet<_> = plans(workload).map(layout).collect();
            for servers in 1..=3 {
                for shards in 1..=SHARDS_MAX {
                    let is_drawn = drawn.iter().any(|it| (it.0, it.1) == (servers, shards));
                    assert!(is_drawn, "{workload} has no {servers}x{shards}");
                }
                let joins = drawn.iter().any(|it| it.0 == servers && it.1 > 1 && it.2);
                assert!(joins, "no server joins {servers} servers of {workload}");
            }
        }
    }

    #[test]
    fn a_tenth_of_the_seeds_keep_rows() {
        let rows = plans(Workload::Collections).filter(|plan| plan.options(None).keeps_rows);
        assert!((30..90).contains(&rows.count()));
    }

    #[test]
    fn every_level_is_drawn() {
        let levels: Vec<_> = plans(Workload::Usual).map(|plan| plan.level).collect();
        for level in [LevelPlan::Base, LevelPlan::Latest, LevelPlan::Upgrade] {
            assert!(levels.contains(&level), "{level:?}");
        }
    }
}
