//! The parameters of a run in which one region must behave like one Redis.

use moim_core::NamespaceId;
use moim_protocol::namespace::Namespace;

use crate::history::CENTRES;
use crate::layout::Layout;
use crate::plan::{LevelPlan, Plan, Settings, Workload};
use crate::profile::{Profile, Shape};
use crate::random::Random;
use crate::regions::Distance;
use crate::world::SLOPPY;

/// The clients whose keys only the home region writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clients {
    /// The clients of [`Workload::Fenced`].
    Fenced,
    /// The clients of [`Workload::Across`].
    Across,
    /// Connections that send pipelines through the router.
    Pipelines,
}

/// How the home region gets its own groups, before its [`Clients`] start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switch {
    /// The feature level rises from 4 to 5.
    Upgrade,
    /// The levels change to `QUORUM` and back.
    Levels,
    /// The region grows from this number of copies to three.
    Copies(u8),
}

/// An operator's change while the [`Clients`] run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Servers join, leave and change their weight.
    Ring,
    /// Another region gets its first copies.
    NewCopies,
    /// The servers of another region join, and then get their first copies.
    NewRegion,
    /// The levels alternate between `LOCAL_QUORUM` and `QUORUM`, between the local faults.
    Levels,
}

/// The state of the links between the regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LongLink {
    /// The links never fail.
    Healthy,
    /// The links often have little bandwidth or a long delay.
    Slow,
    /// The links are often cut, or servers behind them crash.
    Cut,
}

/// The parameters of a run with the workload [`Workload::Regional`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Regional {
    /// The region that has the local faults, and must behave like one Redis.
    pub home: usize,
    /// The namespace of all clients.
    pub namespace: NamespaceId,
    /// The clients of the home region.
    pub clients: Clients,
    /// The first phase of the run, if it has one.
    pub switch: Option<Switch>,
    /// Whether servers and links fail during the switch.
    pub has_faulty_switch: bool,
    /// The operator's change in the second phase.
    pub operation: Option<Operation>,
    /// The state of the links between the regions.
    pub long_link: LongLink,
    /// The requests per thousand that set their own levels.
    pub own_levels: u32,
    /// Whether the run lasts until every hidden key is deleted, which can take a minute. All runs
    /// wait until no key is locked.
    pub awaits_cleanup: bool,
}

impl Regional {
    fn draw(settings: &Settings, regions: usize, random: &mut Random) -> Self {
        let mut switch = random.weighted(&[
            (40, None),
            (3, Some(Switch::Levels)),
            (1, Some(Switch::Copies(0))),
            (1, Some(Switch::Copies(2))),
        ]);
        if settings.level.is_some_and(LevelPlan::is_upgrade) {
            switch = Some(Switch::Upgrade);
        }
        let drawn = random.weighted(&[
            (7, None),
            (4, Some(Operation::Ring)),
            (2, Some(Operation::NewCopies)),
            (1, Some(Operation::NewRegion)),
            (4, Some(Operation::Levels)),
        ]);
        let operation = match settings.ring_changes {
            Some(true) => Some(Operation::Ring),
            Some(false) if drawn != Some(Operation::Levels) => None,
            _ if switch.is_some() => None,
            _ => drawn,
        };
        let long_link = match operation {
            // A request at `QUORUM` needs the link.
            Some(Operation::Levels) => LongLink::Healthy,
            _ => *random.pick(&[LongLink::Healthy, LongLink::Slow, LongLink::Cut, LongLink::Cut]),
        };
        let clients = [(4, Clients::Fenced), (4, Clients::Across), (1, Clients::Pipelines)];
        Self {
            home: random.index(regions),
            namespace: *random.pick(&[NamespaceId(0), Namespace::new(SLOPPY).id()]),
            clients: random.weighted(&clients),
            switch,
            has_faulty_switch: switch.is_some_and(|it| it == Switch::Levels || random.chance(500)),
            operation,
            long_link,
            own_levels: *random.pick(&[0, 0, 100]),
            awaits_cleanup: random.chance(50),
        }
    }

    /// The region that an [`Operation`] adds.
    pub(crate) fn new_region(self) -> usize {
        usize::from(self.home == 0)
    }

    /// Returns the copies at the founding, given those at the end of the run.
    pub(crate) fn founding_copies(self, mut copies: [u8; CENTRES]) -> [u8; CENTRES] {
        if let Some(Switch::Copies(count)) = self.switch {
            copies[self.home] = count;
        }
        if matches!(self.operation, Some(Operation::NewCopies | Operation::NewRegion)) {
            copies[self.new_region()] = 0;
        }
        copies
    }

    /// Draws the plan of a run with one fault at a time, and spreads its cluster over regions.
    pub(crate) fn draw_plan(settings: &Settings, random: &mut Random) -> Plan {
        let of_regions = &mut random.fork("regional");
        let (regions, servers) = of_regions.weighted(&[
            (16, (2, 6)),
            (4, (2, 7)),
            (3, (2, 8)),
            (1, (2, 9)),
            (2, (3, 9)),
        ]);
        let regional = Self::draw(settings, regions, of_regions);
        let has_spare = regional.operation == Some(Operation::Ring);
        let is_upgrade = regional.switch == Some(Switch::Upgrade);
        let calm = Settings {
            profile: Some(Profile::Calm),
            workload: Some(Workload::Fenced),
            ring_changes: Some(has_spare),
            recovery: Some(false),
            level: Some(if is_upgrade { LevelPlan::Upgrade } else { LevelPlan::Latest }),
            layout: Some(Layout::UNSHARDED),
            ..*settings
        };
        let mut plan = Plan::draw(&calm, random);
        plan.workload = Workload::Regional;
        plan.regional = Some(regional);
        plan.shards = settings.layout().shards.min(2);
        plan.nodes = servers * plan.shards;
        plan.spares = usize::from(has_spare) * plan.shards;
        let clocks =
            plan.clocks.iter().cycle().flat_map(|&it| std::iter::repeat_n(it, plan.shards));
        plan.clocks = clocks.take(plan.nodes + plan.spares).collect();
        plan.idle_copies = None;
        plan.logged = false;
        plan.by_centre = [0; CENTRES];
        plan.by_centre[..regions].fill_with(|| of_regions.weighted(&[(16, 3), (1, 2), (1, 1)]));
        plan.by_centre[regional.home] = 3;
        let n = plan.by_centre.iter().sum();
        plan.shape = Shape { n, r: n / 2 + 1, w: n / 2 + 1, ..plan.shape };
        plan.nemesis.pace.gap_ms = (3_000, 8_000);
        // A failover and a request of several steps must fit into the request timeout.
        plan.latency_us = (plan.latency_us.0.min(500), 3_000);
        plan.sync_us = (plan.sync_us.0.min(500), 3_000);
        let is_near = regional.operation == Some(Operation::Levels);
        let trips_ms: &[u64] = if is_near { &[1, 2] } else { &[4, 20, 100, 100] };
        plan.distance =
            Distance { trip_us: of_regions.pick(trips_ms) * 1_000, bytes_per_second: None };
        plan
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn settings(seed: u64) -> Settings {
        Settings {
            workload: Some(Workload::Regional),
            operations: 1_000,
            ..Settings::of_seed(seed)
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_run_with_each_kind_of_clients_switch_and_operation_passes() {
        let mut covered = BTreeSet::new();
        for seed in 1..=300 {
            let plan =
                Plan::draw(&settings(seed).with_all_drawn(), &mut Random::new(seed).fork("plan"));
            let Regional { clients, switch, operation, long_link, .. } = plan.regional.unwrap();
            let before = covered.len();
            covered.extend([
                format!("{clients:?} {long_link:?}"),
                format!("{switch:?} {operation:?}"),
            ]);
            if covered.len() > before {
                let report = crate::run::run(settings(seed));
                assert!(
                    report.violations.is_empty(),
                    "{}: {}",
                    report.reproduce(),
                    report.violations[0]
                );
            }
        }
        assert_eq!(covered.len(), 3 * 3 + 9, "{covered:?}");
    }
}
