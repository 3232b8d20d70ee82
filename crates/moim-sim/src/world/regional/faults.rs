//! Injects one fault at a time into the home region, and any faults into the long link.

use super::{CALM_US, Due, MS};
use crate::regional::LongLink;
use crate::world::faults::Sequel;
use crate::world::{Event, World};

impl World {
    /// Returns a founder in the region of `node` instead of `drawn`, if the run is regional.
    pub(in crate::world) fn local_peer(&self, node: usize, drawn: usize) -> usize {
        if self.plan.regional.is_none() {
            return drawn;
        }
        let mut peers = self.home_founders();
        peers.retain(|&it| self.server_of(it) != self.server_of(node));
        peers[drawn % peers.len()]
    }

    /// Postpones the next local fault while the home region has not recovered from the last one.
    pub(super) fn watch_home(&mut self) {
        let home: Vec<_> = (0..self.plan.nodes).filter(|&it| self.is_home(it)).collect();
        for &node in &home {
            let server = &self.servers[node];
            let is_refilling = self.failed_copies.contains(&node) && !server.is_whole();
            let is_connected = home.iter().all(|it| *it == node || server.peers.contains_key(it));
            if is_refilling || !is_connected {
                self.regional.next_fault_us =
                    self.regional.next_fault_us.max(self.now_us + CALM_US);
            }
            if is_refilling {
                self.excuse(node, self.now_us + CALM_US);
            }
        }
    }

    /// Allows errors for the requests that a node gets until this time.
    pub(super) fn excuse(&mut self, node: usize, until_us: u64) {
        let known_us = self.regional.faulty_until_us.entry(node).or_default();
        *known_us = until_us.max(*known_us);
    }

    /// If a local fault is due, lets it strike during a request that `node` now gets for `key`.
    pub(in crate::world) fn plan_local_fault(&mut self, node: usize, key: &[u8]) {
        let Some(plan) = self.plan.regional else { return };
        if self.now_us < self.regional.next_fault_us {
            return;
        }
        let founders = self.home_founders();
        let leaders =
            self.servers[node].node.iter().flat_map(|it| it.leaders_of(plan.namespace, key));
        let leader = leaders.filter_map(|it| self.index_of(it)).find(|it| founders.contains(it));
        let random = &mut self.regional.random;
        let any = *random.pick(&founders);
        let victim = random.weighted(&[(3, leader.unwrap_or(any)), (1, node), (2, any)]);
        let fuse_us = random.between(0, 6 * (self.plan.latency_us.0 + self.plan.sync_us.0));
        if founders.contains(&victim) {
            self.queue.plan(self.now_us + fuse_us, Event::Regional(Due::LocalFault(victim)));
        }
    }

    pub(super) fn fail_locally(&mut self, node: usize) {
        self.watch_home();
        if !self.faults_on || self.now_us < self.regional.next_fault_us || self.alternate_levels() {
            return;
        }
        self.count_fault("regional: local faults");
        let longest_us = *self.regional.random.pick(&[800 * MS, 3_000 * MS]);
        let lasts_us = self.regional.random.between(50 * MS, longest_us);
        self.regional.next_fault_us = self.now_us + lasts_us + CALM_US;
        for faulty in self.fail_node_or_link(node, lasts_us) {
            self.excuse(faulty, self.regional.next_fault_us);
        }
    }

    /// Starts the next fault of the long link, if it is due.
    pub(super) fn disturb_long_link(&mut self) {
        let state = self.regional_plan().long_link;
        if state == LongLink::Healthy || self.now_us < self.regional.next_link_fault_us {
            return;
        }
        let mut random = self.regional.random.fork("long link");
        let lasts_us = random.between(200 * MS, 5_000 * MS);
        self.regional.next_link_fault_us = self.now_us + lasts_us + random.between(1, 2_500 * MS);
        let mut links = self.all_links();
        links.retain(|&link| self.network.wan.carries(link));
        let name = match (state, random.index(8)) {
            (_, 0) => return self.regional.next_link_fault_us = self.now_us + lasts_us / 2,
            (LongLink::Slow, 1..=4) => {
                let rate = *random.pick(&[5_000, 20_000, 100_000]);
                self.network.wan.set_bandwidth(self.now_us, Some(rate));
                self.queue.plan(self.now_us + lasts_us, Event::Regional(Due::FullBandwidth));
                "regional: narrow long links"
            }
            (LongLink::Slow, _) => {
                let slow_us = random.between(50 * MS, 1_500 * MS);
                for &link in &links {
                    self.network.slow(link, slow_us);
                }
                self.plan_sequel(lasts_us, Sequel::Quicken(links));
                "regional: delayed long links"
            }
            (_, 1) => {
                for node in 0..self.plan.nodes {
                    if !self.is_home(node) {
                        self.excuse(node, self.now_us + lasts_us + 2 * CALM_US);
                        if self.shards_of(node).start == node {
                            let away_us = random.between(lasts_us / 2, lasts_us);
                            self.take_server_away(node, true, away_us);
                        }
                    }
                }
                "regional: outages of the other regions"
            }
            (_, kind) => {
                let is_outgoing = random.chance(500);
                links.retain(|&(from, _)| match kind {
                    2 => self.is_home(from) == is_outgoing,
                    3 => random.chance(500),
                    _ => true,
                });
                self.cut(links, lasts_us);
                "regional: cut long links"
            }
        };
        self.trace.line(self.now_us, format_args!("fault: {name} for {lasts_us} us"));
        self.count_fault(name);
    }
}
