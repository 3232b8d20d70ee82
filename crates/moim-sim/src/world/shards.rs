//! The shards of a server. They are separate nodes in one process on one machine.
//!
//! | fault | strikes |
//! |---|---|
//! | a crash, a restart, a wrong clock, a slow, full, lost or old disk | all shards of a server |
//! | a join, a leave, a removal, a new weight | all shards of a server |
//! | a cut | all links from one server to another, and no link within a server |
//! | a pause | usually all shards, and sometimes one thread |
//! | a long turn, failed reads, a failed sync | one shard |

use std::collections::BTreeSet;
use std::ops::Range;

use super::World;
use super::network::Link;
use crate::nemesis::Fault;

impl World {
    /// Returns the number of a node's server.
    pub(crate) fn server_of(&self, node: usize) -> usize {
        node / self.plan.shards
    }

    /// Returns all shards of a node's server.
    pub(crate) fn shards_of(&self, node: usize) -> Range<usize> {
        let first = self.server_of(node) * self.plan.shards;
        first..self.servers.len().min(first + self.plan.shards)
    }

    /// Counts the servers of these nodes.
    pub(super) fn count_servers(&self, nodes: &BTreeSet<usize>) -> usize {
        nodes.iter().map(|&node| self.server_of(node)).collect::<BTreeSet<_>>().len()
    }

    /// Returns the nodes into which a fault is injected. The first shard stands for its server.
    pub(super) fn targets_of(&self, fault: Fault, node: usize) -> Range<usize> {
        let shards = self.shards_of(node);
        match fault {
            Fault::SlowDisk | Fault::FullDisk | Fault::LowDisk | Fault::LostDisk => shards,
            Fault::Pause
            | Fault::LongTurn
            | Fault::SlowLoads
            | Fault::ReadErrors
            | Fault::DiskFailure
            | Fault::PickyLinks
            | Fault::SlowLink
            | Fault::Cancel
            | Fault::Repair => node..node + 1,
            _ => shards.start..shards.start + 1,
        }
    }

    /// Gives each shard the clock of its server's first shard.
    pub(super) fn share_clocks(&mut self) {
        for node in 0..self.servers.len() {
            let first = self.shards_of(node).start;
            if node != first {
                self.servers[node].clock = self.servers[first].clock.clone();
            }
        }
    }

    /// Gives a shard that has not started the machine id of its server.
    pub(super) fn share_machine(&mut self, node: usize) {
        let mut shards = self.shards_of(node);
        let used = shards.find(|&shard| self.servers[shard].is_used()).unwrap_or(node);
        self.servers[node].info.member.machine = self.servers[used].info.member.machine;
    }

    /// Returns all links between the servers that these links connect.
    pub(super) fn between_servers(&self, links: Vec<Link>) -> Vec<Link> {
        if self.plan.shards == 1 {
            return links;
        }
        let servers = |&(from, to): &Link| (self.server_of(from), self.server_of(to));
        let pairs: BTreeSet<_> = links.iter().map(servers).filter(|(a, b)| a != b).collect();
        self.all_links().into_iter().filter(|link| pairs.contains(&servers(link))).collect()
    }
}
