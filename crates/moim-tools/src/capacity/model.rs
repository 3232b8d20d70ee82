//! Calculates how many servers a workload needs, from the workload, the machines and the cost of operations.
//!
//! For each resource, the model finds the smallest number of servers that keeps its use below a limit. The largest of
//! these numbers is the answer. All servers are assumed to be equal, to have a machine each, and to get equal shares of
//! data and load.

use serde::Serialize;

use super::disk_writes::DiskWrites;
use super::memory::{Budget, cached_bytes, index_bytes, tree_bytes};
use super::shard::NodeCost;

/// The maximum number of servers. Gossip and connections have not been measured in larger clusters.
pub(super) const SERVERS_MAX: u32 = 1_000;

/// The maximum number of nodes in a server, and in a cluster.
const SHARDS_MAX: f64 = 100.0;
const NODES_MAX: u32 = 1_000;

/// A shard's loop uses one core. Its committer, flushes, compactions and the kernel use another.
const CORES_PER_SHARD: f64 = 2.0;

/// The most clusters among which the planner divides a load.
const CLUSTERS_MAX: u32 = 100;

/// The disk overhead of a copy, for its header, index and filter. Tables with 20,000 incompressible pairs of 2,068
/// bytes took 2,178 bytes per pair (`moim_storage_tables_bytes`).
pub(super) const DISK_BYTES_BESIDES: f64 = 110.0;

/// A table lists each key with a summary, unless that would add more than this share.
const SUMMARY_BYTES: f64 = 100.0;
const SUMMARY_SHARE_MAX: f64 = 1.0 / 6.0;

/// Expired values wait for their slice to end, and then for a compaction. Both waits are
/// proportional to the lifetime, so they add this share to expiring data of any lifetime.
const EXPIRED_SHARE: f64 = 0.25;

/// The part of a machine's memory that a server gets by default, and the most that it should get.
const BUDGET_USUAL: f64 = 0.5;
const BUDGET_MAX: f64 = 0.8;

/// Each pair has a share of reads that miss the cache, and the cost of a GET relative to one from memory. The first three
/// were measured with uniform keys, at 1, 1.25 and 4 times as much data as memory. The last pair is
/// extrapolated.
const READ_COST_BY_MISSES: [(f64, f64); 4] =
    [(0.0, 1.0), (0.2, 45.0 / 36.0), (0.75, 58.0 / 36.0), (1.0, 64.0 / 36.0)];

/// The load and the data that the cluster must handle.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Workload {
    pub(super) reads_per_second: f64,
    pub(super) writes_per_second: f64,
    /// Key and value together.
    pub(super) pair_bytes: f64,
    /// Whether the values are hashes, which are read and written whole.
    pub(super) is_hash: bool,
    pub(super) data: Data,
    /// The share of the keys that expire.
    pub(super) expiring: f64,
    pub(super) copies: u32,
    /// The minimum share of the data that must fit in memory.
    pub(super) in_memory: f64,
    /// Whether clients send requests to any node, because they do not know a key's owners.
    pub(super) ask_any_node: bool,
}

/// The amount of data to store.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Data {
    /// The number of keys.
    Keys(f64),
    /// The used space of all disks, including copies and commit logs.
    UsedBytes(f64),
}

/// A machine, and how much of it may be in use.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Machine {
    pub(super) cores: f64,
    pub(super) memory_bytes: f64,
    pub(super) disk_bytes: f64,
    pub(super) processors_used_max: f64,
    pub(super) capacity_used_max: f64,
    pub(super) disk_used_max: f64,
    /// The rate of writes that the disk sustains, given its speed and its endurance.
    pub(super) disk_bytes_per_second: f64,
}

/// Processor time of all servers together for an operation, in microseconds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Costs {
    pub(super) read_us: f64,
    pub(super) write_us: f64,
    /// The additional price of a request that arrives at a node without a copy of its key.
    pub(super) forward_us: f64,
    pub(super) node_us: NodeCost,
    /// For readers of the JSON: rates of one node, each with the factor by which five reads and one write cost more than in a
    /// full shard.
    pub(super) by_rate: Vec<(f64, f64)>,
    /// Shares of a shard's capacity, each with the share of a core that the shard then uses. It is empty if the prices are
    /// not those of a full shard.
    pub(super) busy_shares: Vec<(f64, f64)>,
    /// The origin of these costs, as shown in the answer.
    pub(super) source: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Resource {
    Processors,
    Memory,
    Disk,
    DiskWrites,
    /// Each copy needs its own machine, and all zones have the same number of machines.
    Copies,
}

impl Resource {
    const ALL: [Self; 5] =
        [Self::Processors, Self::Memory, Self::Disk, Self::Copies, Self::DiskWrites];
}

/// The number of servers that one resource requires.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Need {
    pub(super) resource: Resource,
    /// The smallest sufficient number of servers, or `None` if [`SERVERS_MAX`] servers are too few.
    pub(super) servers: Option<u32>,
}

/// The resource usage with a given number of servers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Usage {
    pub(super) servers: u32,
    pub(super) usable_cores: f64,
    /// Earlier plans had one shard for each core, which explains its name in the JSON.
    #[serde(rename = "cores")]
    pub(super) shards: f64,
    pub(super) requests_per_node: f64,
    /// The used share of each shard's capacity, if that is known.
    pub(super) capacity_used: Option<f64>,
    /// The used shares of those cores and of each server's disk.
    pub(super) processors_used: f64,
    pub(super) disk_used: f64,
    /// The size of each server's commit logs, unless the data's size includes them.
    pub(super) log_bytes: f64,
    /// Each server's write rate to its commit logs, and its whole rate including padding, flushes and compactions.
    pub(super) log_bytes_per_second: f64,
    pub(super) disk_bytes_per_second_max: f64,
    pub(super) syncs_per_second: f64,
    /// Each server's `node.memory_bytes`.
    pub(super) memory_bytes: f64,
    /// The part of it that the indexes and filters of tables take.
    pub(super) index_bytes: f64,
    /// The part of the data that memory holds.
    pub(super) in_memory: f64,
    /// Bytes a second that each server sends or receives, whichever is more.
    pub(super) network_bytes_per_second: f64,
}

/// The inputs of the calculation.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Model {
    pub(super) workload: Workload,
    /// The expected growth of the data on all disks, including copies.
    pub(super) grows_by_bytes: f64,
    pub(super) machine: Machine,
    pub(super) zones: u32,
    /// The servers, zones and copies are those of each data centre.
    pub(super) data_centres: u32,
    pub(super) costs: Costs,
}

impl Machine {
    fn has_processors_for(&self, usage: &Usage) -> bool {
        usage.processors_used <= self.processors_used_max
            && usage.capacity_used.is_none_or(|used| used <= self.capacity_used_max)
    }
}

impl Model {
    /// Returns the number of servers that each resource requires.
    pub(super) fn needs(&self) -> Vec<Need> {
        let need = |resource: Resource| {
            let servers =
                (1..=self.servers_max()).find(|&servers| self.has_enough(resource, servers));
            Need { resource, servers }
        };
        Resource::ALL.map(need).to_vec()
    }

    fn has_enough(&self, resource: Resource, servers: u32) -> bool {
        let (machine, usage) = (&self.machine, self.usage(servers));
        match resource {
            Resource::Processors => machine.has_processors_for(&usage),
            Resource::Memory => {
                usage.in_memory >= self.workload.in_memory
                    && self.budget(servers, usage.shards).0.holds_indexes
            }
            Resource::Disk => usage.disk_used <= machine.disk_used_max,
            Resource::DiskWrites => {
                usage.disk_bytes_per_second_max <= machine.disk_bytes_per_second
            }
            Resource::Copies => servers >= self.workload.copies,
        }
    }

    pub(super) fn servers_max(&self) -> u32 {
        SERVERS_MAX / self.data_centres
    }

    /// Returns the smallest number of servers that is enough for every resource, and the resource that decides it.
    pub(super) fn least(&self) -> Result<(u32, Resource), Resource> {
        let mut least = (0, Resource::Copies);
        for Need { resource, servers } in self.needs() {
            let servers = servers.ok_or(resource)?;
            if servers > least.0 {
                least = (servers, resource);
            }
        }
        // Use equal zones, because the servers of a smaller zone would have more load. Then check everything again,
        // because the limit on nodes can leave each server of a larger cluster with fewer nodes.
        let alike = least.0.next_multiple_of(self.zones);
        let mut lacking = least.1;
        for servers in (alike..=self.servers_max()).step_by(self.zones as usize) {
            match Resource::ALL.into_iter().find(|&it| !self.has_enough(it, servers)) {
                Some(resource) => lacking = resource,
                None => return Ok((servers, least.1)),
            }
        }
        Err(lacking)
    }

    /// Divides the keys and the load among a few equal clusters. Returns their number, and the servers of each.
    pub(super) fn divided(&self) -> Option<(u32, u32)> {
        let divisions = (2..=CLUSTERS_MAX).filter_map(|clusters| {
            let mut part = self.clone();
            let Workload { reads_per_second, writes_per_second, data, .. } = &mut part.workload;
            let (Data::Keys(size) | Data::UsedBytes(size)) = data;
            for amount in [reads_per_second, writes_per_second, size, &mut part.grows_by_bytes] {
                *amount /= f64::from(clusters);
            }
            Some((clusters, part.least().ok()?.0))
        });
        // The first division can be so near the limit on nodes that many cores stay unused.
        divisions.take(2).min_by_key(|&(clusters, servers)| clusters * servers)
    }

    /// Returns the resource usage with this number of servers in each data centre.
    pub(super) fn usage(&self, servers: u32) -> Usage {
        let (workload, machine) = (&self.workload, &self.machine);
        let (reads, writes) = (self.local_reads(), workload.writes_per_second);
        let each = 1.0 / f64::from(servers);
        let shards_max = (NODES_MAX / servers / self.data_centres).max(1);
        let shards = (machine.cores / CORES_PER_SHARD)
            .floor()
            .clamp(1.0, SHARDS_MAX)
            .min(f64::from(shards_max));
        let cores = machine.cores.min(CORES_PER_SHARD * shards);
        let (budget, in_memory) = self.budget(servers, shards);
        let requests_per_node = (reads + writes) * each / shards;
        let nodes = f64::from(servers) * shards;
        let copies = f64::from(workload.copies);
        let forwarded = if workload.ask_any_node { (1.0 - copies * each).max(0.0) } else { 0.0 };
        let requests_us = reads * self.costs.read_us * read_cost(1.0 - in_memory)
            + writes * self.costs.write_us
            + (reads + writes) * forwarded * self.costs.forward_us;
        let load = requests_us / nodes / 1e6;
        let busy = interpolate(&self.costs.busy_shares, load);
        let keys = self.stored_bytes() / self.copy_bytes() / nodes;
        let log_bytes = if matches!(workload.data, Data::Keys(_)) { budget.log } else { 0.0 };
        let used_bytes = self.table_bytes() * (1.0 + self.summary_share()) * each + log_bytes;
        let free_bytes = machine.disk_bytes - used_bytes;
        let written =
            DiskWrites::of(workload, writes * copies / nodes, keys, budget.memtable, free_bytes);
        Usage {
            servers,
            usable_cores: cores,
            shards,
            requests_per_node,
            capacity_used: busy.map(|_| load),
            processors_used: busy.unwrap_or(load).max(load) * shards / cores,
            disk_used: used_bytes / machine.disk_bytes,
            log_bytes,
            log_bytes_per_second: written.log_bytes * shards,
            disk_bytes_per_second_max: written.all_bytes * shards,
            syncs_per_second: written.syncs * shards,
            memory_bytes: budget.total,
            index_bytes: self.index_bytes(servers),
            in_memory,
            network_bytes_per_second: self.network() * each,
        }
    }

    /// The data centres share the reads. Each of them stores every write.
    fn local_reads(&self) -> f64 {
        self.workload.reads_per_second / f64::from(self.data_centres)
    }

    /// Returns the usage if the same servers get a multiple of the load.
    fn usage_at(&self, servers: u32, factor: f64) -> Usage {
        let mut model = self.clone();
        model.workload.reads_per_second *= factor;
        model.workload.writes_per_second *= factor;
        model.usage(servers)
    }

    /// Returns the multiple of the load at which the processors or the disk writes reach their limit.
    pub(super) fn load_headroom(&self, servers: u32) -> f64 {
        let (mut low, mut high) = (0.0, 1e12);
        for _ in 0..80 {
            let factor = f64::midpoint(low, high);
            let usage = self.usage_at(servers, factor);
            if self.machine.has_processors_for(&usage)
                && usage.disk_bytes_per_second_max <= self.machine.disk_bytes_per_second
            {
                low = factor;
            } else {
                high = factor;
            }
        }
        low
    }

    /// Returns the usage while one zone is down. With a single zone, it assumes that one server is down.
    pub(super) fn without_a_zone(&self, usage: &Usage) -> Usage {
        let all = f64::from(usage.servers);
        let away = if self.zones > 1 { all / f64::from(self.zones) } else { 1.0 };
        self.usage_at(usage.servers, all / (all - away).max(1.0))
    }

    /// Returns the size of the data on all disks, including copies and the expected growth.
    pub(super) fn stored_bytes(&self) -> f64 {
        let today = match self.workload.data {
            Data::Keys(keys) => keys * f64::from(self.workload.copies) * self.copy_bytes(),
            Data::UsedBytes(bytes) => bytes,
        };
        today + self.grows_by_bytes
    }

    /// The size of all tables, with their expired values. A measured size includes those already.
    fn table_bytes(&self) -> f64 {
        match self.workload.data {
            Data::Keys(_) => self.stored_bytes() * (1.0 + self.workload.expiring * EXPIRED_SHARE),
            Data::UsedBytes(_) => self.stored_bytes(),
        }
    }

    /// The share that summaries add to the tables. A measured size includes them already.
    fn summary_share(&self) -> f64 {
        let share = SUMMARY_BYTES / self.copy_bytes();
        let is_measured = matches!(self.workload.data, Data::UsedBytes(_));
        if is_measured || share > SUMMARY_SHARE_MAX { 0.0 } else { share }
    }

    /// The memory of one server's indexes, filters and Merkle trees.
    fn index_bytes(&self, servers: u32) -> f64 {
        let copies = self.table_bytes() / self.copy_bytes() / f64::from(servers);
        let share = (f64::from(self.workload.copies) / f64::from(servers)).min(1.0);
        copies * index_bytes(self.copy_bytes(), self.workload.is_hash) + tree_bytes(copies, share)
    }

    fn copy_bytes(&self) -> f64 {
        self.workload.pair_bytes + DISK_BYTES_BESIDES
    }

    /// The memory budget of a server, and the share of the data that its cache holds. A server gives up its page cache
    /// if all data then fits, if its indexes need the memory, or if the user asks for more data in memory.
    fn budget(&self, servers: u32, shards: f64) -> (Budget, f64) {
        let copies = self.stored_bytes() / self.copy_bytes() / f64::from(servers);
        let wanted = copies * cached_bytes(self.workload.pair_bytes, self.workload.is_hash);
        let [usual, most] = [BUDGET_USUAL, BUDGET_MAX].map(|share| {
            let budget =
                Budget::of(self.machine.memory_bytes * share, shards, self.index_bytes(servers));
            (budget, if wanted > budget.cache { budget.cache / wanted } else { 1.0 })
        });
        let needs_most = !usual.0.holds_indexes
            || usual.1 < self.workload.in_memory
            || (usual.1 < 1.0 && most.1 >= 1.0);
        if needs_most { most } else { usual }
    }

    /// Returns the bytes per second that all servers send or receive, whichever is more. The digests that a read
    /// compares are small, so they are ignored. A node that does not own the key must fetch or forward the value, which
    /// adds one transfer.
    fn network(&self) -> f64 {
        let Workload { writes_per_second: writes, pair_bytes, .. } = self.workload;
        let reads = self.local_reads();
        let copies = f64::from(self.workload.copies);
        let forwarded = if self.workload.ask_any_node { 1.0 } else { 0.0 };
        let sent = reads * (1.0 + forwarded) + writes * (copies - 1.0 + forwarded);
        let received = reads * forwarded + writes * (copies + forwarded);
        sent.max(received) * pair_bytes
    }
}

/// Returns the average cost of a read at this cache miss rate, relative to a read from memory.
fn read_cost(misses: f64) -> f64 {
    interpolate(&READ_COST_BY_MISSES, misses).unwrap_or(1.0)
}

/// The value of a line through `points` at `x`, or that of the last point beyond them.
pub(super) fn interpolate(points: &[(f64, f64)], x: f64) -> Option<f64> {
    let around = points.iter().zip(points.iter().skip(1)).find(|(_, (until, _))| x <= *until);
    let between =
        around.map(|((from, low), (until, high))| low + (high - low) * (x - from) / (until - from));
    between.or_else(|| Some(points.last()?.1))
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
                is_hash: false,
                data: Data::Keys(5e7),
                expiring: 1.0,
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
                capacity_used_max: 0.45,
                disk_used_max: 0.8,
                disk_bytes_per_second: 1e10,
            },
            zones: 1,
            data_centres: 1,
            costs: Costs {
                read_us: 36.0,
                write_us: 72.0,
                forward_us: 20.0,
                node_us: NodeCost::default(),
                by_rate: Vec::new(),
                busy_shares: Vec::new(),
                source: String::new(),
            },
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
    fn the_processor_count_follows_from_the_sessions() {
        let model = sessions();
        // Reads from memory need 36 cores and writes need 14.4. At 45 % usage, that is seven machines. Cache misses
        // raise the number to ten, whose memory holds all data.
        assert_eq!(model.least(), Ok((10, Resource::Processors)));
        let usage = model.usage(9);
        assert!(usage.processors_used > 0.45 && usage.in_memory < 0.6, "{usage:?}");
        is_near(model.usage(10).network_bytes_per_second, 1.4e6 * 2e3 / 10.0);
        let mut roomy = model;
        roomy.machine.memory_bytes = 1e12;
        roomy.machine.disk_bytes = 1e13;
        assert_eq!(roomy.least(), Ok((7, Resource::Processors)));
        is_near(roomy.usage(7).processors_used, 50.4 / 112.0);
    }

    #[test]
    fn a_cluster_has_a_thousand_nodes_at_the_most() {
        let mut model = sessions();
        for (servers, shards) in [(1, 8.0), (125, 8.0), (250, 4.0), (1_000, 1.0)] {
            is_near(model.usage(servers).shards, shards);
        }
        model.machine.cores = 256.0;
        // A server has at most 100 nodes.
        is_near(model.usage(1).shards, 100.0);
        model.workload.reads_per_second = 1e8;
        assert_eq!(model.least(), Err(Resource::Processors));
    }

    #[test]
    fn each_resource_can_decide() {
        let mut model = sessions();
        model.workload.in_memory = 1.0;
        assert_eq!(model.least(), Ok((10, Resource::Memory)));
        model.machine.disk_bytes_per_second = model.usage(27).disk_bytes_per_second_max;
        assert_eq!(model.least(), Ok((27, Resource::DiskWrites)));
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
    fn reads_have_their_measured_cost() {
        for (misses, us) in [(0.0, 36.0), (0.2, 45.0), (0.75, 58.0), (1.0, 64.0)] {
            is_near(read_cost(misses) * 36.0, us);
        }
        is_near(read_cost(0.1) * 36.0, 40.5);
    }

    #[test]
    fn the_capacity_of_the_shards_decides_and_not_their_cpu_time() {
        let mut model = sessions();
        (model.machine.memory_bytes, model.machine.disk_bytes) = (1e12, 1e13);
        model.costs.busy_shares = vec![(0.0, 0.0), (0.45, 0.8), (1.0, 1.0)];
        assert_eq!(model.least(), Ok((14, Resource::Processors)));
        is_near(model.usage(14).capacity_used.unwrap(), 50.4 / 112.0);
        is_near(model.usage(14).processors_used, 0.4);
        model.machine.processors_used_max = 0.2;
        assert!(model.least().unwrap().0 >= 28);
        model.workload.ask_any_node = true;
        is_near(model.usage(12).capacity_used.unwrap(), (50.4 + 24.0 * 0.75) / 96.0);
    }

    #[test]
    fn a_disk_with_little_free_space_takes_more_writes() {
        let mut model = sessions();
        let ample = model.usage(12).disk_bytes_per_second_max;
        model.machine.disk_bytes = 6e10;
        assert!(model.usage(12).disk_bytes_per_second_max > ample);
    }

    #[test]
    fn the_headroom_ends_at_the_first_limit() {
        let mut model = sessions();
        is_near(model.load_headroom(12), 0.45 * 192.0 / 50.4);
        model.machine.disk_bytes_per_second = model.usage(12).disk_bytes_per_second_max;
        is_near(model.load_headroom(12), 1.0);
    }

    #[test]
    fn data_centres_share_the_reads_but_not_the_writes() {
        let (one, two) = (sessions().usage(12), Model { data_centres: 2, ..sessions() }.usage(12));
        is_near(two.processors_used, (18.0 + 14.4) / 192.0);
        is_near(two.log_bytes_per_second, one.log_bytes_per_second);
    }

    proptest! {
        /// A larger workload never needs fewer servers, and the result is enough for every resource.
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
