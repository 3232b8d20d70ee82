//! The report of a node's load and of its hottest keys and partitions.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::ring::Partition;

use crate::failure::ReplicaError;

/// The most keys in a report.
pub const KEYS_MAX: usize = 32;

/// The most partitions in a report.
pub const PARTITIONS_MAX: usize = 64;

/// The number of bytes of each key that are stored.
pub const KEY_BYTES_MAX: usize = 128;

/// A node's resource usage, which only the server can measure. The server reports it every second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The approximate number of keys on its disk.
    pub keys: u64,
    /// The size of its data.
    pub data_bytes: u64,
    /// The approximate size of its data after compaction, including writes that are not in a table yet.
    pub live_bytes: u64,
    /// The free space on its file system.
    pub disk_available_bytes: u64,
    /// The size of that file system, or 0 if the node persists nothing.
    pub disk_size_bytes: u64,
    /// The share of time that its thread spends on a CPU, in thousandths.
    pub busy_per_mille: u32,
}

/// Returns the hash that identifies a key in a [`HotKey`].
pub fn fingerprint(namespace: NamespaceId, key: &[u8]) -> u64 {
    moim_core::fingerprint(key).wrapping_add(u64::from(namespace.0).rotate_left(32))
}

/// Shortens a list of keys that begins with the hottest. The namespaces take turns, so that a busy one cannot hide the
/// keys of the others.
pub fn keep_hottest<T>(keys: &mut Vec<T>, keys_max: usize, namespace: impl Fn(&T) -> NamespaceId) {
    let rank = |at: usize| {
        let own = namespace(&keys[at]);
        (keys[..at].iter().filter(|it| namespace(it) == own).count(), at)
    };
    let ranks: Vec<_> = (0..keys.len()).map(rank).collect();
    let mut is_kept =
        ranks.iter().map(|own| ranks.iter().filter(|it| *it < own).count() < keys_max);
    keys.retain(|_| is_kept.next() == Some(true));
}

/// A frequently requested key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKey {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key's partition.
    pub partition: Partition,
    /// A hash that distinguishes keys with the same prefix.
    pub fingerprint: u64,
    /// The first bytes of the key.
    pub key: Bytes,
    /// The length of the whole key.
    pub key_bytes: u64,
    /// Thousandths of a request per second. Apart from sampling error, this is never too high.
    pub rate: u64,
}

/// A report of a node's load. Rates are in thousandths of a request per second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeatReport {
    /// The rate of requests from its own clients.
    pub rate: u64,
    /// The rate of reads and writes of its replicas, from any coordinator.
    pub replica_rate: u64,
    /// The 99th percentile latency of the requests that it has coordinated recently.
    pub p99_ms: Option<u32>,
    /// The share of requests that it rejects because of overload, in thousandths.
    pub shed_per_mille: u32,
    /// The resource usage that its server reports.
    pub usage: Usage,
    /// The keys that its clients request most, hottest first.
    pub keys: Vec<HotKey>,
    /// The partitions that its clients request most, hottest first.
    pub partitions: Vec<(Partition, u64)>,
    /// The node's fitness for a ring change.
    pub fitness: Fitness,
}

/// The facts about a member that are checked before a ring change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fitness {
    /// Whether it has all its data, so that other members can copy from it.
    pub is_filled: bool,
    /// Whether it can vote on the cluster record.
    pub has_vote: bool,
    /// Whether it has lost its vote in some consistent group with its disk, and has not regained it.
    pub lacks_group_votes: bool,
    /// The disk usage above which it rejects new values.
    pub disk_limit_percent: u8,
    /// The number of queued changes that a cancellation would withdraw.
    pub queued_changes: u64,
    /// The estimated number of keys that it holds in each non-empty namespace.
    pub keys: Vec<(NamespaceId, u64)>,
}

/// A member's load report, or the reason why it is missing.
pub type HeatAnswer = Result<Box<HeatReport>, ReplicaError>;
