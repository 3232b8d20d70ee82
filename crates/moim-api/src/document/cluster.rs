//! Documents about the cluster, its members and its namespaces.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::consistent::Groups;
use super::health::{CopyCounts, Loss, Server, StalledClients};
use super::ring_change::RingChange;
use super::upgrade::Upgrade;

/// A namespace and its policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Namespace {
    /// The name.
    pub name: String,
    /// The number of replicas.
    pub n: Copies,
    /// The copies that it will have when the running ring change ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_n: Option<Copies>,
    /// The default read level.
    pub r: String,
    /// The default write level.
    pub w: String,
    /// How concurrent writes are resolved.
    #[cfg_attr(test, schemars(extend("enum" = ["lww", "siblings"])))]
    pub conflict: String,
    /// How keys are assigned to slots.
    #[cfg_attr(test, schemars(extend("enum" = ["by-key", "one"])))]
    #[serde(default = "by_key")]
    pub slots: String,
    /// The behaviour during a network partition. In a consistent namespace, `r`, `w`, `conflict` and `sloppy` have fixed
    /// values and no effect.
    #[cfg_attr(test, schemars(extend("enum" = ["available", "consistent"])))]
    pub mode: String,
    /// Whether fallback nodes count towards quorums.
    pub sloppy: bool,
    /// Whether `MGET`, `MSET`, `DEL` and `EXISTS` take keys of several slots separately. It is omitted if it has its default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_by_key: Option<bool>,
    /// `slot` or `full`, if the namespace overrides `node.pipeline_order`. It is omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pipeline_order: Option<String>,
    /// Whether an owner may answer repeated reads alone. It is omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_leases: bool,
    /// The default time to live of values, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// The longest time to live that a value may have, in milliseconds.
    pub max_ttl_ms: Option<u64>,
    /// A refresh is skipped if it adds less than this share of its time to live. It is omitted if 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_slack_percent: Option<u8>,
    /// The size limit of a key and its value together, in bytes.
    pub max_pair_bytes: u64,
    /// The size limit for one copy of the whole namespace, in bytes. It is omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// How the namespace stays within that limit: `reject` or `evict`. It is omitted for `reject` without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when_full: Option<String>,
    /// The eviction that a Redis client has asked for with `CONFIG SET`. It starts when the namespace has a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_eviction: Option<ClientEviction>,
}

/// A Redis client's request for eviction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClientEviction {
    /// The value of `maxmemory-policy`, such as `allkeys-lfu`.
    pub policy: String,
    /// Whether the client has made the namespace a cache. Backups then have its keys.
    pub made_cache: bool,
}

impl Namespace {
    /// Whether the namespace evicts keys when it is full.
    pub fn evicts(&self) -> bool {
        self.when_full.as_deref() == Some("evict")
    }

    /// Whether an operator has made this a cache with a limit. By default, a backup leaves out the keys of such a cache.
    /// A numbered database never counts, because the data of version 0.4.0 does not record a client's choice.
    pub fn is_operators_cache(&self) -> bool {
        let is_clients = self.client_eviction.as_ref().is_some_and(|it| it.made_cache);
        self.evicts() && self.max_bytes.is_some() && !is_clients && self.name.parse::<u8>().is_err()
    }

    /// Whether the namespace is in consistent mode.
    pub fn is_consistent(&self) -> bool {
        self.mode == "consistent"
    }
}

fn by_key() -> String {
    "by-key".to_owned()
}

/// The number of replicas, in total or for each data centre.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum Copies {
    /// This many copies, regardless of data centres.
    Anywhere(#[cfg_attr(test, schemars(range(min = 1, max = 16)))] u8),
    /// This many copies in each data centre.
    Within(BTreeMap<String, u8>),
}

impl Copies {
    /// The number of copies in all data centres.
    pub fn total(&self) -> u8 {
        match self {
            Self::Anywhere(n) => *n,
            Self::Within(centres) => centres.values().copied().fold(0, u8::saturating_add),
        }
    }
}

impl From<&moim_core::ring::Copies> for Copies {
    fn from(copies: &moim_core::ring::Copies) -> Self {
        match copies {
            moim_core::ring::Copies::Anywhere(n) => Self::Anywhere(*n),
            moim_core::ring::Copies::Within(centres) => Self::Within(centres.clone()),
        }
    }
}

impl std::str::FromStr for Copies {
    type Err = <moim_core::ring::Copies as std::str::FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(|copies: moim_core::ring::Copies| Self::from(&copies))
    }
}

impl std::fmt::Display for Copies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Anywhere(n) => moim_core::ring::Copies::Anywhere(*n).fmt(f),
            Self::Within(centres) => moim_core::ring::Copies::Within(centres.clone()).fmt(f),
        }
    }
}

/// All namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Namespaces {
    /// The namespaces in the order of their ids, numbered ones first.
    pub namespaces: Vec<Namespace>,
    /// The namespaces that the configuration defines, without later changes. A server that joins
    /// must define the same.
    pub configured: Vec<Namespace>,
    /// The figures of the namespaces that have a limit or are in use, by name.
    #[serde(default)]
    pub figures: BTreeMap<String, NamespaceFigures>,
    /// The behaviour of each namespace in a network split, by name.
    #[serde(default)]
    pub in_split: BTreeMap<String, super::InSplit>,
    /// The number with which `SELECT` reaches each namespace whose name is no number, by name.
    #[serde(default)]
    pub databases: BTreeMap<String, u32>,
}

/// The size of one copy of a namespace, and the sums of the counters of all reachable nodes since their starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NamespaceFigures {
    /// The number of keys. It includes keys that have just expired.
    pub keys: u64,
    /// The size as `max_bytes` counts it.
    pub bytes: u64,
    /// Requests for keys.
    pub requests: u64,
    /// Keys that were read and found.
    pub hits: u64,
    /// Keys that were read and not found.
    pub misses: u64,
    /// Live keys that were evicted.
    pub evictions: u64,
    /// Writes that were rejected because the namespace was full.
    pub rejections: u64,
}

/// A summary of the cluster, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Status {
    /// The version of the program.
    pub version: String,
    /// The commit that it was built from, or `unknown`.
    pub commit: Option<String>,
    /// This node's id.
    pub node: String,
    /// The cluster's id, once it is founded.
    pub cluster: Option<String>,
    /// The cluster's time, in Unix milliseconds. It stays right if the clock of one machine is wrong.
    pub time_ms: Option<u64>,
    /// This server's setting `cluster.name`.
    pub cluster_name: Option<String>,
    /// Whether all nodes of this server can serve. `/readyz` gives the same answer.
    pub ready: bool,
    /// The reason why they cannot.
    pub reason: Option<String>,
    /// Milliseconds since the process started.
    pub uptime_ms: u64,
    /// The version of the ring.
    pub ring_version: Option<u64>,
    /// The number of partitions.
    pub partitions: Option<u16>,
    /// The number of members, including the founders that have not arrived yet.
    pub nodes: usize,
    /// Members that are connected to this node and answer, including itself unless it has halted.
    pub nodes_up: usize,
    /// Members that are not up, and that gossip has declared down.
    pub nodes_down: usize,
    /// The number of distinct machines.
    pub machines: usize,
    /// The configured number of replicas of the default namespace.
    pub copies_wanted: u8,
    /// Copies of the default namespace when all members are up. `redundancy` counts the live ones.
    pub copies: u8,
    /// The live copies, for each group of namespaces with the same owners. The first group includes
    /// namespace 0. The list is empty before the node is in a cluster.
    pub redundancy: Vec<CopyCounts>,
    /// The removals of the last week that left partitions without a copy.
    pub losses: Vec<Loss>,
    /// How far this server is behind each other data centre, in milliseconds. The lag of a data
    /// centre is the maximum over its servers. It has every write that the other data centre
    /// acknowledged longer ago than that.
    pub replication_lag_ms: BTreeMap<String, u64>,
    /// The number of named and numbered namespaces.
    pub namespaces: usize,
    /// The names of the consistent namespaces.
    pub consistent_namespaces: Vec<String>,
    /// The names of the evicting namespaces that have no size limit.
    pub unlimited_caches: Vec<String>,
    /// The namespaces that reject clients because they are being restored, by name.
    pub restores: BTreeMap<String, super::Restore>,
    /// The ring change that is in progress or requested, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ring_change: Option<RingChange>,
    /// The feature level, once the cluster is founded.
    pub upgrade: Option<Upgrade>,
    /// This node's own data and traffic.
    pub local: Local,
    /// The server's process.
    pub server: Option<Server>,
    /// All running nodes of this server, including this one.
    pub shards: Vec<Shard>,
}

impl Status {
    /// The version with the commit, such as `0.4.0 (1a2b3c4d)`.
    pub fn build(&self) -> String {
        self.commit.as_ref().map_or_else(
            || self.version_in_words(),
            |commit| format!("{} ({commit})", self.version),
        )
    }

    /// The server's version for people. It includes the peer protocol, because builds with one
    /// version number can differ in it.
    pub fn version_in_words(&self) -> String {
        match &self.server {
            Some(server) => format!("{} (protocol {})", self.version, server.peer_protocol),
            None => self.version.clone(),
        }
    }
}

/// One node of a server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Shard {
    /// The node's number on its server, from 0.
    pub shard: usize,
    /// The node's id.
    pub node: String,
    /// Whether the node serves requests.
    pub ready: bool,
    /// The reason why it does not.
    pub reason: Option<String>,
    /// How long `ready` has had its value. Versions before 0.8.0 omit it.
    pub readiness_for_ms: Option<u64>,
    /// Whether it has stopped serving until the server is restarted, for example after a failed
    /// sync.
    pub halted: bool,
    /// Whether its disk hangs. The node has no links to other servers meanwhile.
    pub disk_hangs: bool,
    /// Its scrub. A node without a disk has none.
    pub scrub: Option<super::Scrub>,
    /// Its data and traffic.
    pub local: Local,
}

/// The data and traffic of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Local {
    /// The keys that it stores. Each sibling counts as a key. It is null until the node has counted them.
    pub keys: Option<u64>,
    /// Estimated keys on disk, including deleted ones that are not reclaimed yet, and the parts of large collections.
    pub keys_estimate: u64,
    /// Bytes of tables on disk.
    pub disk_bytes: u64,
    /// Bytes of the commit log that are not in tables yet.
    pub commit_log_bytes: Option<u64>,
    /// Disk space. At `low`, new values are rejected. At `exhausted`, writes wait.
    #[cfg_attr(test, schemars(extend("enum" = ["enough", "low", "exhausted"])))]
    pub disk_room: String,
    /// The free bytes on the file system of its data directory. It is 0 with the `memory` engine.
    pub disk_available_bytes: u64,
    /// The size of that file system.
    pub disk_size_bytes: u64,
    /// How fast the usage of that file system has grown in the last half hour.
    pub disk_growth_bytes_per_hour: Option<u64>,
    /// When each remaining directory of damaged data was set aside, in Unix seconds.
    pub set_aside_s: Vec<u64>,
    /// The partitions that it does not serve until `moim cluster recover`, because so many of their
    /// owners have lost data that an acknowledged write may be gone.
    pub blocked_partitions: u64,
    /// Whether it has lost its data, and no other member has sent it the cluster record yet.
    pub lost_cluster_record: bool,
    /// The times since its start that it has found its disk to be an old copy.
    pub old_disks: Option<u64>,
    /// Those of them in which it had already served with that disk.
    pub old_disks_served: Option<u64>,
    /// The merges of disks from different moments that it has led since its start.
    pub old_disk_merges: Option<u64>,
    /// The number of its earlier starts in the last hour. It is 0 unless its previous run ended without a clean stop.
    /// Versions before 0.8.0 omit it.
    pub starts_before_crash: u64,
    /// Bytes of objects in memory.
    pub cache_bytes: u64,
    /// The memory of its Merkle trees, and of the indexes and filters of its tables.
    pub index_bytes: Option<u64>,
    /// Its share of `node.memory_bytes`.
    pub memory_budget_bytes: Option<u64>,
    /// The recent share of time in which writes waited for compactions, in percent.
    pub compaction_wait_percent: Option<u64>,
    /// Reading commands of its clients per second, over the last ten seconds.
    pub reads_per_second: f64,
    /// Writing commands of its clients per second, over the last ten seconds.
    pub writes_per_second: f64,
    /// Requests that were rejected, timed out or were unavailable, per second, over the last ten
    /// seconds.
    pub failures_per_second: f64,
    /// The 99th percentile of the recent latency of requests coordinated here, in milliseconds. It
    /// is null if there were few.
    pub p99_ms: Option<u32>,
    /// Requests in progress.
    pub operations: u64,
    /// Write retries for owners that missed a write.
    pub tasks: u64,
    /// How long deletions and expired values currently wait to be reclaimed, in milliseconds. A
    /// minute or two is usual.
    pub settled_lag_ms: u64,
    /// The member that delays reclaiming them, if any.
    pub settled_held_back_by: Option<String>,
    /// How far it is behind each other data centre, in milliseconds.
    pub replication_lag_ms: BTreeMap<String, u64>,
    /// Hints kept for owners that are away.
    pub hints: u64,
    /// Bytes of those hints.
    pub hints_bytes: u64,
    /// The age of the oldest hint.
    pub hints_oldest_ms: u64,
    /// The keys that its anti-entropy exchanges have found to differ since it started.
    pub exchanged_keys: Option<u64>,
    /// Running refills, repairs and handoffs of hints.
    #[serde(default)]
    pub transfers: Vec<Transfer>,
    /// How far its timestamps are ahead of its clock, in milliseconds. They stay ahead after the
    /// clock is set back.
    pub timestamps_ahead_ms: u64,
    /// Resident memory of the process.
    pub memory_bytes: u64,
    /// The bytes that each of its parts uses, as in the metric `moim_memory_bytes`. Versions before 0.8.0 omit it.
    pub memory_parts: BTreeMap<String, u64>,
    /// The recent share of time in which its thread ran or waited for a CPU, in percent.
    pub busy_percent: Option<u64>,
    /// How long inputs have recently waited for its thread, in microseconds. A busy thread has spare capacity until this
    /// reaches about 1000.
    pub input_wait_us: Option<u64>,
    /// The recent CPU use of the process, in cores. Of the nodes of one server, only the first reports it.
    pub cpu_cores: Option<f64>,
    /// Its Redis and Memcached connections.
    pub connections: Option<u64>,
    /// The settings whose limit on connections is reached, or has rejected a client in the last 20 seconds.
    pub reached_limits: Vec<String>,
    /// The clients that it has disconnected to free their buffers, if there were any. Versions before 0.8.0 omit it.
    pub stalled_clients: Option<StalledClients>,
    /// The time that its commits have taken in half of the last 20 seconds, in milliseconds. It is null if there were few.
    pub commit_ms: Option<u64>,
    /// Its part in consistent namespaces.
    pub groups: Groups,
}

/// A long job in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Transfer {
    /// `refill` (of this node), `repair`, `hint`, `group` (copies of consistent groups), `collection` (loads and fetches),
    /// `comparison` (only when overdue) or `sweep` (only when it cannot read).
    pub reason: String,
    /// The other node, if the job has only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The partitions, hints or collections that are left.
    pub left: u64,
    /// The highest value that `left` has had.
    pub total: u64,
    /// Approximate bytes sent and received so far, without repeated work; 0 for hints.
    pub bytes: u64,
    /// The time since the transfer started.
    pub running_ms: u64,
    /// The time since it last made progress, in milliseconds.
    pub idle_ms: u64,
    /// Whether it has made no progress for a minute.
    pub stalled: bool,
}

/// Members of the cluster, as one of them sees them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Nodes {
    /// The members, in the order of the ring.
    pub nodes: Vec<Node>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Node {
    /// The member's id.
    pub node: String,
    /// Whether this member is the answering node.
    #[serde(rename = "self")]
    pub own: bool,
    /// The member's state as the answering node sees it.
    #[cfg_attr(test, schemars(extend("enum" = ["up", "silent", "skipped", "unreachable"])))]
    pub state: String,
    /// How long the member has had this `state`.
    pub state_for_ms: u64,
    /// The state that the members agree on. It changes more slowly than `state`, and never moves
    /// data.
    #[cfg_attr(test, schemars(extend("enum" = ["alive", "suspect", "down", "stopping", "unknown"])))]
    pub agreed: String,
    /// How long the member has had this `agreed` state.
    pub agreed_for_ms: u64,
    /// The suspicion level: -log10 of the probability that a heartbeat arrives even later.
    pub phi: f64,
    /// The live members that report no heartbeat after its latest one.
    pub reporters: Vec<String>,
    /// Increases each time it starts. It is 0 if no heartbeat has arrived.
    pub generation: u64,
    /// Its heartbeat counter.
    pub heartbeat: u64,
    /// The time since the answering node last saw the heartbeat increase.
    pub heartbeat_age_ms: u64,
    /// The requests that it was coordinating at its latest heartbeat.
    pub load: u32,
    /// The version of the peer protocol that it speaks, such as `0x0106`, if it is connected.
    pub peer_protocol: Option<String>,
    /// The time that the answering node's pings to it have taken in six of the last 20 seconds, in milliseconds. It is null
    /// if there were few, and for a member of the same server or of another data centre.
    pub ping_ms: Option<u64>,
    /// Its failure domain.
    pub machine: String,
    /// Its data centre.
    pub dc: String,
    /// Its zone.
    pub zone: String,
    /// Its capacity relative to the others.
    pub weight: u32,
    /// The partitions whose first owner it is.
    pub partitions: u32,
    /// Its fraction of all replicas, from 0 to 1.
    pub share: f64,
    /// The answering node's write retries for it.
    pub tasks: u64,
    /// The answering node's hints for it.
    pub hints: u64,
    /// Its addresses for clients and peers.
    pub addresses: Addresses,
}

impl Node {
    /// The zone to configure for another server like this one. The cluster assigns the zone of a host by itself.
    pub fn configured_zone(&self) -> &str {
        moim_core::ring::configured_zone(&self.zone)
    }
}

/// The addresses of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Addresses {
    /// The address for Redis clients.
    pub redis: String,
    /// The address for Redis Cluster clients.
    pub cluster: String,
    /// The address for HTTP clients.
    pub http: String,
    /// The address for other nodes.
    pub peer: String,
}
