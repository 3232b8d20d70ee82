//! Calculates how many servers a workload needs, from the workload, the machines and the cost of operations.
//!
//! For each resource, the model finds the smallest number of servers that keeps its use below a limit. The largest of
//! these numbers is the answer. All servers are assumed to be equal, to have a machine each, and to get equal shares of
//! data and load.

use serde::Serialize;

/// Servers at the most: gossip and connections among more are not measured.
pub(super) const SERVERS_MAX: u32 = 1_000;

/// Nodes at the most: of a server, and of a cluster.
const SHARDS_MAX: f64 = 100.0;
const NODES_MAX: u32 = 1_000;

/// What a copy takes in memory besides key and value (docs/operations/sizing.md: 0.5 to 1 KB).
const MEMORY_BYTES_BESIDES: f64 = 1_000.0;

/// What a copy takes on disk besides key and value, for header, index and filter: tables of 20,000 pairs that cannot be
/// compressed had 2,178 bytes for each 2,068 (`moim_storage_tables_bytes`).
const DISK_BYTES_BESIDES: f64 = 110.0;

/// The part of a machine's memory that a server may be given, and that of it which keeps objects
/// (docs/operations/sizing.md).
const MEMORY_OF_SERVER: f64 = 0.5;
const MEMORY_OF_OBJECTS: f64 = 5.0 / 16.0;

/// The commit log takes as much as the memory budget (docs/operations/sizing.md).
const LOG_OF_MEMORY: f64 = 1.0;

/// What a GET costs, relative to one from memory, by the part of the reads that memory cannot answer: uniform keys, 1, 1.25 and
/// 4 times as much data as memory, within what docs/performance.md has with pipelines and without. The last is the line through
/// those two, drawn on.
const READ_COST_BY_MISSES: [(f64, f64); 4] =
    [(0.0, 1.0), (0.2, 45.0 / 36.0), (0.75, 58.0 / 36.0), (1.0, 64.0 / 36.0)];

/// What clients cost that ask any node, an owner or not, relative to those that ask an owner (docs/performance.md, Rules of
/// thumb: two to three times as much).
const ANY_NODE_COST: f64 = 3.0;

/// What is asked of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Workload {
    pub(super) reads_per_second: f64,
    pub(super) writes_per_second: f64,
    /// Key and value together.
    pub(super) pair_bytes: f64,
    pub(super) data: Data,
    pub(super) copies: u32,
    /// The least part of the data that memory is to hold.
    pub(super) in_memory: f64,
    /// Clients that do not know who owns what.
    pub(super) ask_any_node: bool,
}

/// How much is to be kept.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Data {
    /// So many keys.
    Keys(f64),
    /// What all disks together hold, copies and commit logs included.
    UsedBytes(f64),
}

/// A machine, and how much of it may be in use.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Machine {
    pub(super) cores: f64,
    pub(super) memory_bytes: f64,
    pub(super) disk_bytes: f64,
    pub(super) processors_used_max: f64,
    pub(super) disk_used_max: f64,
}

/// Processor time of all servers together for an operation, in microseconds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Costs {
    pub(super) read_us: f64,
    pub(super) write_us: f64,
    /// Where they come from.
    pub(super) source: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Resource {
    Processors,
    Memory,
    Disk,
    /// Copies lie on distinct machines, and in zones that are alike.
    Copies,
}

/// What a resource asks for.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Need {
    pub(super) resource: Resource,
    /// The least number of servers that is enough for it; nothing if [`SERVERS_MAX`] are not.
    pub(super) servers: Option<u32>,
}

/// What so many servers have to do.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Usage {
    pub(super) servers: u32,
    /// Cores of each server that have a node to use them.
    pub(super) cores: f64,
    /// Parts of these and of each server's disk that are in use.
    pub(super) processors_used: f64,
    pub(super) disk_used: f64,
    /// The part of the data that memory holds.
    pub(super) in_memory: f64,
    /// Bytes a second that each server sends or receives, whichever is more.
    pub(super) network_bytes_per_second: f64,
}

/// All that the model is about.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Model {
    pub(super) workload: Workload,
    /// Bytes by which the disks of all servers together will fill up, copies included.
    pub(super) grows_by_bytes: f64,
    pub(super) machine: Machine,
    pub(super) zones: u32,
    pub(super) costs: Costs,
}

impl Model {
    /// What each resource asks for.
    pub(super) fn needs(&self) -> Vec<Need> {
        let machine = &self.machine;
        let need = |resource, is_enough: &dyn Fn(&Usage) -> bool| {
            let servers = (1..=SERVERS_MAX).find(|&servers| is_enough(&self.usage(servers)));
            Need { resource, servers }
        };
        vec![
            need(Resource::Processors, &|it| it.processors_used <= machine.processors_used_max),
            need(Resource::Memory, &|it| it.in_memory >= self.workload.in_memory),
            need(Resource::Disk, &|it| it.disk_used <= machine.disk_used_max),
            Need { resource: Resource::Copies, servers: Some(self.workload.copies) },
        ]
    }

    /// The number of servers that is enough for all, and what decides it.
    pub(super) fn least(&self) -> Result<(u32, Resource), Resource> {
        let mut least = (0, Resource::Copies);
        for Need { resource, servers } in self.needs() {
            let servers = servers.ok_or(resource)?;
            if servers > least.0 {
                least = (servers, resource);
            }
        }
        // A zone that has fewer servers than others has more to do on each. Many servers may have too few nodes each.
        let alike = least.0.next_multiple_of(self.zones);
        let mut enough = (alike..=SERVERS_MAX).step_by(self.zones as usize);
        let is_enough = |servers: &u32| {
            self.usage(*servers).processors_used <= self.machine.processors_used_max
        };
        enough.find(is_enough).map(|servers| (servers, least.1)).ok_or(Resource::Processors)
    }

    /// What so many servers have to do.
    pub(super) fn usage(&self, servers: u32) -> Usage {
        let (Workload { reads_per_second, writes_per_second, .. }, machine) =
            (&self.workload, &self.machine);
        let each = 1.0 / f64::from(servers);
        let in_memory = self.in_memory(servers);
        let cores = machine.cores.min(SHARDS_MAX).min(f64::from(NODES_MAX / servers));
        let clients = if self.workload.ask_any_node { ANY_NODE_COST } else { 1.0 };
        let read_us = self.costs.read_us * read_cost(1.0 - in_memory) * clients;
        let write_us = self.costs.write_us * clients;
        let busy = (reads_per_second * read_us + writes_per_second * write_us) / 1e6;
        Usage {
            servers,
            cores,
            processors_used: busy * each / cores,
            disk_used: (self.stored_bytes() * each + self.log_bytes()) / machine.disk_bytes,
            in_memory,
            network_bytes_per_second: self.network() * each,
        }
    }

    /// The part of the processors that is in use while one zone is away; without zones, while one server is.
    pub(super) fn without_a_zone(&self, usage: &Usage) -> f64 {
        let all = f64::from(usage.servers);
        let away = if self.zones > 1 { all / f64::from(self.zones) } else { 1.0 };
        usage.processors_used * all / (all - away).max(1.0)
    }

    /// What all disks together hold, copies included.
    fn stored_bytes(&self) -> f64 {
        let today = match self.workload.data {
            Data::Keys(keys) => keys * f64::from(self.workload.copies) * self.copy_bytes(),
            Data::UsedBytes(bytes) => bytes,
        };
        today + self.grows_by_bytes
    }

    fn copy_bytes(&self) -> f64 {
        self.workload.pair_bytes + DISK_BYTES_BESIDES
    }

    /// What the commit log of each server takes, where it is not among what is stored.
    fn log_bytes(&self) -> f64 {
        match self.workload.data {
            Data::Keys(_) => self.server_memory_bytes() * LOG_OF_MEMORY,
            Data::UsedBytes(_) => 0.0,
        }
    }

    /// What `node.memory_bytes` is to be.
    pub(super) fn server_memory_bytes(&self) -> f64 {
        self.machine.memory_bytes * MEMORY_OF_SERVER
    }

    fn in_memory(&self, servers: u32) -> f64 {
        let copies = self.stored_bytes() / self.copy_bytes();
        let wanted = copies * (self.workload.pair_bytes + MEMORY_BYTES_BESIDES);
        let there = self.server_memory_bytes() * MEMORY_OF_OBJECTS * f64::from(servers);
        if wanted > there { there / wanted } else { 1.0 }
    }

    /// Bytes a second that all servers together send, or receive if that is more. Owners that a read compares send digests,
    /// which hardly count; who is not an owner has to fetch or pass on the value first.
    fn network(&self) -> f64 {
        let Workload { reads_per_second: reads, writes_per_second: writes, pair_bytes, .. } =
            self.workload;
        let copies = f64::from(self.workload.copies);
        let forwarded = if self.workload.ask_any_node { 1.0 } else { 0.0 };
        let sent = reads * (1.0 + forwarded) + writes * (copies - 1.0 + forwarded);
        let received = reads * forwarded + writes * (copies + forwarded);
        sent.max(received) * pair_bytes
    }
}

/// What a read costs if so many of them cannot be answered from memory, relative to one that can.
fn read_cost(misses: f64) -> f64 {
    let pairs = READ_COST_BY_MISSES.iter().zip(&READ_COST_BY_MISSES[1..]);
    let mut costs = pairs
        .filter(|(_, (until, _))| misses <= *until)
        .map(|((from, low), (until, high))| low + (high - low) * (misses - from) / (until - from));
    costs.next().unwrap_or(READ_COST_BY_MISSES[3].1)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A million reads and 200,000 writes a second of 50 million sessions.
    pub(in crate::capacity) fn sessions() -> Model {
        Model {
            workload: Workload {
                reads_per_second: 1e6,
                writes_per_second: 2e5,
                pair_bytes: 2e3,
                data: Data::Keys(5e7),
                copies: 3,
                in_memory: 0.0,
                ask_any_node: false,
            },
            grows_by_bytes: 0.0,
            machine: Machine {
                cores: 16.0,
                memory_bytes: 64e9,
                disk_bytes: 1e12,
                processors_used_max: 0.45,
                disk_used_max: 0.8,
            },
            zones: 1,
            costs: Costs { read_us: 36.0, write_us: 72.0, source: String::new() },
        }
    }

    /// Five servers with disks of 500 GB hold 2 TB.
    fn growing() -> Model {
        let mut model = sessions();
        (model.workload.reads_per_second, model.workload.writes_per_second) = (0.0, 0.0);
        model.workload.data = Data::UsedBytes(2e12);
        model.machine.disk_bytes = 5e11;
        model
    }

    fn is_near(found: f64, expected: f64) {
        assert!((found - expected).abs() < 1e-6, "{found} and {expected}");
    }

    #[test]
    fn disks_fill_up_as_on_the_back_of_an_envelope() {
        let mut model = growing();
        assert_eq!(model.least(), Ok((5, Resource::Disk)));
        is_near(model.usage(5).disk_used, 0.8);
        is_near(model.usage(10).disk_used, 0.4);
        model.grows_by_bytes = 3e12;
        is_near(model.usage(10).disk_used, 1.0);
        assert_eq!(model.least(), Ok((13, Resource::Disk)));
    }

    #[test]
    fn processors_are_what_sessions_need() {
        let model = sessions();
        // 36 cores for reads from memory and 14.4 for writes, of which 45 % may be used: seven machines, and with what
        // memory cannot answer eleven.
        assert_eq!(model.least(), Ok((11, Resource::Processors)));
        let usage = model.usage(11);
        assert!(usage.processors_used > 0.4 && usage.in_memory < 0.3, "{usage:?}");
        is_near(usage.network_bytes_per_second, 1.4e6 * 2e3 / 11.0);
        let mut roomy = model;
        roomy.machine.memory_bytes = 1e12;
        roomy.machine.disk_bytes = 1e13;
        assert_eq!(roomy.least(), Ok((7, Resource::Processors)));
        is_near(roomy.usage(7).processors_used, 50.4 / 112.0);
    }

    #[test]
    fn a_cluster_has_a_thousand_nodes_at_the_most() {
        let mut model = sessions();
        for (servers, cores) in [(1, 16.0), (62, 16.0), (250, 4.0), (1_000, 1.0)] {
            is_near(model.usage(servers).cores, cores);
        }
        model.machine.cores = 128.0;
        // A server has no more.
        is_near(model.usage(1).cores, 100.0);
        model.workload.reads_per_second = 1e8;
        assert_eq!(model.least(), Err(Resource::Processors));
    }

    #[test]
    fn each_resource_can_decide() {
        let mut model = sessions();
        model.workload.in_memory = 1.0;
        assert_eq!(model.least(), Ok((45, Resource::Memory)));
        model.workload = Workload {
            in_memory: 0.0,
            data: Data::Keys(10.0),
            reads_per_second: 1.0,
            writes_per_second: 1.0,
            ..model.workload
        };
        assert_eq!(model.least(), Ok((3, Resource::Copies)));
        model.zones = 2;
        assert_eq!(model.least(), Ok((4, Resource::Copies)));
        model.machine.disk_bytes = 1e9;
        assert_eq!(model.least(), Err(Resource::Disk), "the log alone is larger");
    }

    #[test]
    fn reads_cost_what_was_measured() {
        for (misses, us) in [(0.0, 36.0), (0.2, 45.0), (0.75, 58.0), (1.0, 64.0)] {
            is_near(read_cost(misses) * 36.0, us);
        }
        is_near(read_cost(0.1) * 36.0, 40.5);
    }

    proptest! {
        /// More to do never needs fewer servers, and what is enough is enough for everything.
        #[test]
        fn the_least_is_enough(reads in 0.0..1e6, writes in 0.0..1e5, keys in 1.0..1e8, more in 1.0..3.0) {
            let mut model = sessions();
            (model.workload.reads_per_second, model.workload.writes_per_second) = (reads, writes);
            model.workload.data = Data::Keys(keys);
            let (least, _) = model.least().unwrap();
            let usage = model.usage(least);
            prop_assert!(usage.processors_used <= 0.45 && usage.disk_used <= 0.8);
            model.workload.reads_per_second *= more;
            prop_assert!(model.least().unwrap().0 >= least);
        }
    }
}
