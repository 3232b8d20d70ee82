//! Fixed sequences of requests and faults for size limits and eviction, on three nodes.

mod combinations;
mod rules;
mod sizes;

use moim_core::quorum::Level;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::{Namespace, Slots};
use moim_protocol::rule::{EvictionRule, Safeguard};

use super::clients::Flood;
use super::{Act, MS, Variant, Verdict};
use crate::check::Property;
use crate::plan::{Plan, Settings, Workload};
use crate::profile::Profile;
use crate::random::Random;
use crate::world::World;

/// The limit of the cache. It holds about 50 keys of a flood.
const LIMIT: u64 = 14_000;

/// A scenario gets the owners of its cache in order of preference. The cache has one slot.
type Scenario = fn(&mut Act<'_>, [usize; 3]) -> Verdict;

fn play(scenario: Scenario, mutation: Option<Mutation>) -> Verdict {
    play_seed(1, scenario, mutation)
}

fn play_seed(seed: u64, scenario: Scenario, mutation: Option<Mutation>) -> Verdict {
    let (profile, workload) = (Some(Profile::Calm), Some(Workload::Cache));
    let settings = Settings {
        profile,
        workload,
        ring_changes: Some(false),
        mutation,
        ..Settings::of_seed(seed)
    };
    let plan = Plan {
        nodes: 3,
        clocks: vec![(0, 0); 3],
        idle_copies: None,
        by_centre: [0, 0, 0],
        latency_us: (200, 500),
        sync_us: (150, 500),
        cache_bytes: 1 << 20,
        large_collection_bytes: None,
        logged: false,
        ..Plan::draw(&settings, &mut Random::new(seed))
    };
    let mut world = World::with_plan(&settings, plan);
    world.common.options.tolerate_skew();
    world.common.options.sweep_page_keys = 32;
    assert!(world.run_until(20_000 * MS, World::is_ready));
    let mut act = Act::new(&mut world, Random::new(seed));
    act.variant = Variant::Full;
    act.create(Namespace { slots: Slots::One, max_bytes: Some(LIMIT), ..act.policy.clone() })?;
    act.wait(2_500 * MS);
    let owners = act.owners();
    scenario(&mut act, owners)?;
    act.world.network.delay_by(|_| 0);
    act.world.network.calm();
    act.judge()
}

/// Checks that a scenario passes, and that it fails without each of these rules.
#[track_caller]
fn check(rules: &[EvictionRule], scenario: Scenario) {
    assert_eq!(play(scenario, None), Ok(()));
    for &rule in rules {
        let mutation = Mutation::Evicting(rule);
        assert!(play(scenario, Some(mutation)).is_err(), "the scenario passes without {rule:?}");
    }
}

#[track_caller]
fn check_safeguard(safeguard: Safeguard, scenario: Scenario) {
    assert_eq!(play(scenario, None), Ok(()));
    assert!(play(scenario, Some(Mutation::Unguarded(safeguard))).is_err(), "{safeguard:?}");
}

impl Act<'_> {
    /// Continues in a new namespace with this policy.
    fn create(&mut self, policy: Namespace) -> Verdict {
        let made = self.world.latest_record().unwrap().version + 1;
        self.policy = Namespace { name: format!("bounded{made}"), made, ..policy };
        self.define()
    }

    /// Continues in a new namespace whose steps merge, and returns its owners.
    fn let_steps_merge(&mut self) -> Result<[usize; 3], (Property, String)> {
        self.create(Namespace { w: Level::Count(1), ..self.policy.clone() })?;
        self.wait(2_500 * MS);
        Ok(self.owners())
    }

    /// The owners of a cache with one slot, in order of preference.
    fn owners(&self) -> [usize; 3] {
        let record = self.world.latest_record().unwrap();
        let partition = record.partition_of(self.policy.id(), b"");
        let owners = record.ring.holders_of(partition, &self.policy.n);
        let owners: Vec<_> = owners.filter_map(|it| self.world.index_of(it)).collect();
        owners.try_into().unwrap()
    }

    fn evict_at(&mut self, nodes: &[usize], key: usize, age_ms: u32) {
        for &node in nodes {
            self.evict(node, key, age_ms);
        }
        self.wait(30 * MS);
    }

    fn flood_values(&mut self, node: usize, count: usize) {
        for _ in 0..count {
            self.flood(node, Flood::Values);
            self.wait(10 * MS);
        }
    }

    fn start_and_wait(&mut self, node: usize) {
        self.world.start(node);
        assert!(self.world.run_until(30_000 * MS, World::is_ready), "{}", self.world.unready());
        self.wait(300 * MS);
    }

    fn stop(&mut self, node: usize) {
        self.world.crash_now(node, false);
        self.wait(500 * MS);
    }

    fn usage(&self, node: usize) -> moim_protocol::limits::NamespaceUsage {
        self.world.servers[node].node.as_ref().unwrap().namespace_usage(self.policy.id())
    }
}
