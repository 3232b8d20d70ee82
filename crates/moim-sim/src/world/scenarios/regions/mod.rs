//! Scenarios with distant regions, and their common setup.
//!
//! The regions are named `dc0`, `dc1` and `dc2`. Node `n` is in the region `n % regions`.

mod collections;
mod groups;
mod messages;
mod omitted_values;
mod queue;
mod repair;
mod requests;
mod updates;

use std::ops::Range;

use moim_core::NamespaceId;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::{Outcome, Request, keyspace};
use moim_storage::Family;

use super::{SECOND_US, poll, wait};
use crate::plan::{Plan, Settings, Workload};
use crate::profile::{Profile, Shape};
use crate::random::Random;
use crate::regions::Distance;
use crate::world::World;
use crate::world::network::Cut;

/// The time of a round trip between two regions.
const TRIP_US: u64 = 100_000;

const SESSION: [u8; 2_048] = [b's'; 2_048];
const SESSION_BYTES: u64 = SESSION.len() as u64;

/// Founds regions with three servers and three copies each, at `LOCAL_QUORUM`.
fn founded(regions: u8) -> World {
    started(planned(regions, |_| {}))
}

/// The same before the nodes start, so that a test can still change `world.common`.
fn planned(regions: u8, adjust: impl FnOnce(&mut Plan)) -> World {
    let settings = Settings {
        profile: Some(Profile::Centres),
        workload: Some(Workload::Usual),
        ring_changes: Some(false),
        ..Settings::of_seed(1)
    };
    let drawn = Plan::draw(&settings, &mut Random::new(1));
    let n = 3 * regions;
    let mut plan = Plan {
        shape: Shape { n, r: n / 2 + 1, w: n / 2 + 1, ..drawn.shape },
        nodes: n.into(),
        by_centre: [0, 1, 2].map(|region| if region < regions { 3 } else { 0 }),
        distance: Distance { trip_us: TRIP_US, bytes_per_second: None },
        idle_copies: None,
        latency_us: (200, 500),
        sync_us: (150, 500),
        cache_bytes: 256 << 20,
        clock_pairs_max: 32,
        logged: false,
        tight: false,
        ..drawn
    };
    adjust(&mut plan);
    plan.clocks = vec![(0, 0); plan.nodes + plan.spares];
    World::with_plan(&settings, plan)
}

/// Runs a planned world until its cluster is founded and at rest.
fn started(mut world: World) -> World {
    assert!(poll(&mut world, 60, World::is_ready), "{}", world.unready());
    wait(&mut world, 2 * SECOND_US);
    world
}

fn session_key(number: u64) -> String {
    format!("session:{number}")
}

impl World {
    /// Returns the founders in a region.
    fn nodes_in(&self, region: usize) -> Vec<usize> {
        (region..self.plan.nodes).step_by(self.plan.regions()).collect()
    }

    /// Limits each direction between two regions.
    fn set_bandwidth(&mut self, bytes_per_second: u64) {
        self.network.wan.set_bandwidth(self.now_us, Some(bytes_per_second));
    }

    /// Cuts the links between all regions, and closes their connections.
    fn cut_regions(&mut self) {
        for link in self.all_links() {
            if self.network.wan.carries(link) {
                self.network.cut(link, Cut::Lose);
                self.close(link, true, (0, 1_000));
            }
        }
    }

    fn heal_regions(&mut self) {
        for link in self.network.cuts() {
            self.heal(link);
        }
    }

    /// Writes sessions through the running nodes of a region in turn. Each write must succeed.
    fn write_sessions(&mut self, region: usize, numbers: Range<u64>, per_second: u64) {
        let mut nodes = self.nodes_in(region);
        nodes.retain(|&node| self.servers[node].is_up());
        let mut writes = Vec::new();
        for (number, &node) in numbers.zip(nodes.iter().cycle()) {
            let value = bytes::Bytes::from_static(&SESSION).into();
            let request = Request {
                namespace: NamespaceId(0),
                key: session_key(number).into(),
                action: Action::Put { value, expiry: Expiry::Never, context: None },
                r: None,
                w: None,
                timeout_ms: None,
            };
            writes.push(self.begin_request(node, request));
            wait(self, SECOND_US / per_second);
        }
        for write in writes {
            self.run_until(10 * SECOND_US, |world| world.looked.contains_key(&write));
            let outcome = self.looked.remove(&write);
            assert!(matches!(outcome, Some(Outcome::Written { .. })), "{outcome:?}");
        }
    }

    /// Counts the sessions that have all their copies on the disks of a region.
    fn sessions_in(&self, region: usize, numbers: Range<u64>) -> u64 {
        let record = self.latest_record().expect("the cluster is founded");
        let is_held = |number: &u64| {
            let key = session_key(*number);
            let partition = record.partition_of(NamespaceId(0), key.as_bytes());
            let key = keyspace::data_key(partition, NamespaceId(0), key.as_bytes());
            let servers = self.servers.iter().skip(region).step_by(self.plan.regions());
            let copies = servers.filter(|it| it.disk.get(Family::Data, &key).is_some()).count();
            copies >= self.plan.by_centre[region].into()
        };
        numbers.filter(is_held).count() as u64
    }

    /// Runs some work, and returns its costs.
    fn wan_cost(&mut self, work: impl FnOnce(&mut Self)) -> WanCost {
        let began_us = self.now_us;
        let bytes_before = self.network.wan.bytes;
        self.network.wan.longest_wait_us = 0;
        work(self);
        WanCost {
            trips: (self.now_us - began_us) / self.plan.distance.trip_us,
            bytes: self.network.wan.bytes - bytes_before,
            longest_wait_ms: self.network.wan.longest_wait_us / 1_000,
        }
    }
}

/// The costs of some work on the links between regions.
#[derive(Clone, Copy, Debug)]
struct WanCost {
    /// The work's duration in whole round trips.
    trips: u64,
    /// The bytes in all directions, including pings and gossip.
    bytes: u64,
    /// The longest time that a message waited for bandwidth.
    longest_wait_ms: u64,
}
