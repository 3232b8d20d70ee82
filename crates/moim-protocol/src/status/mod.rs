//! The snapshots of a node's state that status pages, metrics and the simulator's checkers read.

mod availability;
pub mod background;
pub mod changes;
pub mod heat;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::{NamespaceId, NodeId};

pub use self::availability::{CopyCounts, Outage};
use crate::ids::BatchId;
use crate::membership::{FeatureLevel, MemberInfo};
use crate::options::Options;

/// Whether this node can reach a peer. The state is local, changes quickly and never moves data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// The peer is connected and answers.
    Up,
    /// The peer is connected, but a ping has gone unanswered for `silence_ms`. It is skipped until
    /// it sends a message.
    Silent,
    /// The peer is connected, but several requests in a row have timed out. It is skipped until it
    /// sends a message.
    Skipped,
    /// The peer is not connected.
    Unreachable,
}

/// This node's view of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerView {
    /// The peer's identity and addresses.
    pub info: MemberInfo,
    /// Whether the peer is reachable.
    pub state: PeerState,
    /// When the state last changed, in milliseconds on the monotonic clock of [`crate::Now`].
    pub since_mono_ms: u64,
    /// Pending write retries for the peer.
    pub tasks: u64,
    /// Hints stored for the peer while it is away.
    pub hints: u64,
}

/// The feature level of the cluster, and whether it can be raised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LevelView {
    /// The current level.
    pub level: FeatureLevel,
    /// The highest level that this node supports.
    pub latest: FeatureLevel,
    /// The nodes that prevent the cluster from reaching that level.
    pub blockers: Vec<LevelBlocker>,
}

impl LevelView {
    /// Whether there is a higher level, and every node supports it.
    pub fn can_be_raised(&self) -> bool {
        self.level < self.latest && self.blockers.is_empty()
    }
}

/// A node that keeps the feature level from being raised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LevelBlocker {
    /// The node's identity and addresses.
    pub info: MemberInfo,
    /// The node's older protocol version, or `None` if it is not connected.
    pub protocol: Option<u16>,
}

impl LevelBlocker {
    /// Describes the problem with the node and the remedy.
    pub fn reason(&self) -> String {
        match self.protocol {
            Some(protocol) => {
                format!("runs an older version (peer protocol {protocol:#06x}): upgrade it")
            }
            None => format!(
                "is not connected: start it with this version, or if it is gone for good, run `moim node remove {}`",
                self.info.member.node
            ),
        }
    }
}

impl std::fmt::Display for LevelBlocker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let MemberInfo { member, peer_address, .. } = &self.info;
        write!(f, "node {} at {peer_address} {}", member.node, self.reason())
    }
}

/// The state of a member as agreed by gossip. It changes more slowly than [`PeerState`] and appears
/// in status output and slot tables. It never changes ownership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// No heartbeat of the member has arrived since this node started.
    Unknown,
    /// The member's heartbeats are arriving.
    Alive,
    /// The member has announced that it accepts no new requests and will stop soon.
    Stopping,
    /// A live member suspects this member's latest heartbeat.
    Suspect,
    /// Two live members suspect the latest heartbeat, or one if there is no other witness.
    Down,
}

/// The gossip state of a member.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberView {
    /// The member's identity, with its latest addresses and attributes.
    pub info: MemberInfo,
    /// Whether the member is this node.
    pub own: bool,
    /// Whether the member is alive.
    pub state: MemberState,
    /// When the state last changed, in milliseconds on the monotonic clock of [`crate::Now`].
    pub since_mono_ms: u64,
    /// This node's suspicion level for the member, from 0 to 99: -log10 of the probability that a
    /// heartbeat arrives even later than now.
    pub phi: f64,
    /// The live members that suspect the member's latest heartbeat.
    pub reporters: Vec<NodeId>,
    /// Increases each time the member starts. It is 0 if no heartbeat has arrived.
    pub generation: u64,
    /// The member's heartbeat counter.
    pub heartbeat: u64,
    /// The time since this node saw that counter increase, in milliseconds.
    pub heartbeat_age_ms: u64,
    /// When this node saw that increase, on the same clock as `since_mono_ms`. A pause of this node moves it
    /// forward. It is 0 for this node.
    pub heartbeat_mono_ms: u64,
    /// The number of requests that the member was coordinating at its latest heartbeat.
    pub load: u32,
    /// The member will not send any object stamped earlier than this.
    pub low_watermark: Hlc,
    /// The highest batch that the member has ever reported as durable.
    pub durable: Option<BatchId>,
}

/// A write that an owner has missed and that is being retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRetryView {
    /// Identifies the retry on this node.
    pub id: u64,
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
    /// The owner that missed the write.
    pub target: NodeId,
    /// When the owner missed it, in Unix milliseconds.
    pub created_ms: u64,
    /// The number of attempts since then.
    pub attempts: u32,
}

/// Up to what time a node may forget deletions, expired values and old vector clock pairs (INV-7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StabilityView {
    /// The time up to which all partitions of this node are stable, in Unix milliseconds. `None` if
    /// they have never been stable.
    pub until_ms: Option<u64>,
    /// How long ago that time was, in milliseconds, or the node's uptime if nothing is stable yet.
    /// A minute or two is normal. More means that a member is away and tombstones are accumulating.
    pub lag_ms: u64,
    /// The member that keeps the stable time from advancing, if any.
    pub held_back_by: Option<NodeId>,
}

/// How far this node is behind another data centre.
///
/// The lag of a data centre is the maximum over its nodes. It has every write that `from`
/// acknowledged longer ago than that lag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationLag {
    /// The name of the other data centre.
    pub from: String,
    /// The lag in milliseconds. It may be too high, but never too low. It keeps growing while the
    /// other data centre is unreachable.
    pub lag_ms: u64,
}

/// The upper bounds of the buckets of the lag histogram, in milliseconds. One more bucket counts
/// larger lags.
pub const LAG_BOUNDS_MS: [u64; 10] = [1, 5, 10, 50, 100, 500, 1_000, 5_000, 30_000, 300_000];

const _: () = {
    let mut at = 1;
    while at < LAG_BOUNDS_MS.len() {
        assert!(
            LAG_BOUNDS_MS[at - 1] < LAG_BOUNDS_MS[at],
            "the bucket bounds must be in ascending order"
        );
        at += 1;
    }
};

/// The results of sampling reads for staleness since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StalenessView {
    /// Sampled reads that were found to be either fresh or stale.
    pub samples: u64,
    /// The samples that had missed a version.
    pub stale: u64,
    /// Sampled reads whose staleness could not be determined.
    pub unknown: u64,
    /// The total lag of all stale reads, in milliseconds.
    pub lag_ms: u64,
    /// The number of stale reads in each bucket of [`LAG_BOUNDS_MS`], not cumulative. The last
    /// element counts lags above all bounds.
    pub lags: [u64; LAG_BOUNDS_MS.len() + 1],
}

/// Counters since the node started, and current gauges. The names follow the metrics (`moim_…`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    /// Reading commands of this node's clients.
    pub reads: u64,
    /// Writing commands of this node's clients, including deletes and updates.
    pub writes: u64,
    /// Reads and writes served by this node's replica, for any coordinator.
    pub replica_requests: u64,
    /// Requests that failed because too few replicas answered.
    pub unavailable: u64,
    /// Requests that timed out.
    pub timeouts: u64,
    /// Requests rejected because of overload.
    pub overloaded: u64,
    /// The share of requests currently rejected by load shedding, in thousandths.
    pub shed_per_mille: u64,
    /// Client and peer requests dropped because their deadline had already passed.
    pub expired: u64,
    /// Expired values whose first owner is this node. They are counted once their whole expiry
    /// slice has passed.
    pub expired_values: u64,
    /// Acknowledged `lww` writes that a concurrent write superseded.
    pub lww_discarded: u64,
    /// Writes that were given a new timestamp because a replica held a later version.
    pub restamped: u64,
    /// Reads whose replicas did not agree.
    pub read_mismatches: u64,
    /// Replicas updated by read repair.
    pub read_repairs: u64,
    /// Reads that shared the quorum read of another request.
    pub reads_shared: u64,
    /// Reads that this replica has answered within a batch.
    pub batched_reads: u64,
    /// Reads that this node answered from its cache, without a message.
    pub local_reads: u64,
    /// Those of them that needed read leases.
    pub leased_reads: u64,
    /// Promises that this node has recalled.
    pub lease_recalls: u64,
    /// Recalls that ended only when their lease ran out.
    pub lease_timeouts: u64,
    /// The promises that this node holds now.
    pub lease_promises: u64,
    /// Reads that asked an additional replica because one was slow.
    pub read_retries: u64,
    /// The reads in which the additional replica answered before the slow one.
    pub read_hedges_won: u64,
    /// Objects that a request found in the cache.
    pub cache_hits: u64,
    /// Objects that had to be read from disk.
    pub cache_misses: u64,
    /// Large collections whose rows were read from disk.
    pub collections_loaded: u64,
    /// Large collections that were fetched from other nodes.
    pub collections_fetched: u64,
    /// The current size of the cache, in bytes.
    pub cache_bytes: u64,
    /// The current number of cached objects.
    pub cache_objects: u64,
    /// The recent share of time in which the node's thread ran or waited for a CPU, in thousandths.
    pub busy_per_mille: u64,
    /// Batches sent to the disk.
    pub commits: u64,
    /// Bytes of writes that are currently waiting for a sync.
    pub unsynced_bytes: u64,
    /// Requests currently in progress.
    pub operations: u64,
    /// Pending write retries.
    pub tasks: u64,
    /// The size of the pending write retries, in bytes.
    pub tasks_bytes: u64,
    /// Write retries dropped because of the memory limit and left to read repair.
    pub tasks_dropped: u64,
    /// Write retries that were delivered, or became unnecessary because the value expired.
    pub tasks_done: u64,
    /// Write retries dropped because this node's replica holds a newer version.
    pub tasks_outranked: u64,
    /// Anti-entropy exchanges that this node started and completed.
    pub exchanges: u64,
    /// Exchanges that failed. They are retried.
    pub exchanges_failed: u64,
    /// Keys that exchanges found to differ.
    pub exchanged_keys: u64,
    /// The current number of Merkle tree cells in memory.
    pub tree_cells: u64,
    /// The approximate memory used by those cells, in bytes.
    pub tree_bytes: u64,
    /// The number of times since startup that this node found it had lost its data.
    pub fillings: u64,
    /// The number of times since startup that this node found its disk to be an old copy.
    pub old_disks: u64,
    /// Those of them in which it may already have counted towards quorums with that disk.
    pub old_disks_served: u64,
    /// The merges of old copies that this node has led, and that may have lost acknowledged writes.
    pub old_disk_merges: u64,
    /// Partitions that still have to be refilled.
    pub unfilled_partitions: u64,
    /// Hints currently stored for owners that are away.
    pub hints: u64,
    /// The size of those hints including their overhead, in bytes.
    pub hints_bytes: u64,
    /// The age of the oldest hint, in milliseconds.
    pub hints_oldest_ms: u64,
    /// Hints accepted.
    pub hints_stored: u64,
    /// Hints that have reached every owner.
    pub hints_delivered: u64,
    /// Hints rejected because the hint store was full.
    pub hints_refused: u64,
    /// Writes that were acknowledged with the help of fallbacks.
    pub sloppy_writes: u64,
    /// Reads that were answered with the help of fallbacks.
    pub sloppy_reads: u64,
    /// Messages rejected because their timestamp was too far in the future.
    pub clock_skew_refused: u64,
    /// How far the node's time is from its machine's clock, in milliseconds.
    pub clock_correction_ms: u64,
    /// Objects without a value that were forgotten because the versions they replaced can no longer
    /// come back.
    pub forgotten: u64,
    /// How far the stable time lags behind the current time, in milliseconds.
    pub settled_lag_ms: u64,
    /// Versions rejected because they were replaced and forgotten long ago.
    pub forgotten_refused: u64,
    /// Pairs removed from vector clocks that exceeded `clock_pairs_max`.
    pub clock_pairs_pruned: u64,
    /// Times that a vector clock stayed above `clock_pairs_max` because its oldest pairs were not
    /// stable.
    pub clocks_above_max: u64,
    /// Expired collections that were shrunk to their heads while a member was absent.
    pub collections_shrunk: u64,
    /// Stored objects that could not be decoded.
    pub undecodable: u64,
    /// Disk reads that failed.
    pub disk_reads_failed: u64,
    /// Values that this node rejected, as replica or coordinator, because its disk is full.
    pub disk_full_refused: u64,
    /// Gossip lists sent.
    pub gossip_sent: u64,
    /// Gossip lists received.
    pub gossip_received: u64,
    /// Members that this node began to suspect.
    pub suspicions: u64,
    /// Times that this node paused for so long that it excluded the pause from its peers' silence.
    pub pauses: u64,
    /// Times that gossip showed another process using this node's id.
    pub rival_words: u64,
    /// Times that this node became the leader of a partition in an available namespace.
    pub fence_takeovers: u64,
    /// Steps that this node has led, and whose reads the owners confirmed with their votes.
    pub checked_steps: u64,
    /// Steps that ran again, because the owners had other copies than this node.
    pub steps_repeated: u64,
    /// Reads and writes that waited in this replica, because a step had latched their keys.
    pub requests_held: u64,
    /// Requests that went on without a leader, because no owner had a majority.
    pub unfenced_requests: u64,
    /// Times that this node moved on to the next owners, because a peer had stalled or had a slow disk.
    pub leaders_bypassed: u64,
    /// Steps that this node has voted for and not stored yet.
    pub open_votes: u64,
    /// Wide steps that this node has committed. Each runs one or more commands across slots.
    pub wide_steps: u64,
    /// Requests that have run in the wide steps of this node.
    pub wide_requests: u64,
    /// Keys that the wide steps of this node have locked.
    pub wide_keys: u64,
    /// Rounds of locks in the wide steps of this node. A script that discovers keys needs several.
    pub wide_rounds: u64,
    /// Reads across slots that this node has answered without locks.
    pub wide_reads: u64,
    /// Requests across slots that started again, because an older one held their keys.
    pub wide_conflicts: u64,
    /// Requests across slots that this node has passed to another transaction coordinator.
    pub wide_delegations: u64,
    /// Wide steps that this node has finished or cancelled for their transaction coordinators.
    pub wide_recoveries: u64,
    /// Slots in which this node stores the locks or the record of a wide step.
    pub locked_slots: u64,
    /// How long this node has stored its oldest lock or record of a wide step.
    pub oldest_lock_seconds: u64,
    /// Times that this node became the leader of a consistent group.
    pub takeovers: u64,
    /// Entries of consistent groups that this node has applied.
    pub entries_applied: u64,
    /// Consistent groups whose keys this node has finished copying from another owner.
    pub groups_copied: u64,
    /// Requests that failed because a consistent group had no majority.
    pub no_quorum: u64,
}

/// Why an anti-entropy exchange was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangeReason {
    /// The periodic exchange was due.
    Schedule,
    /// An operator requested the repair with this id.
    Demand(u64),
    /// This node lost its disk.
    Fill,
}

/// An anti-entropy exchange that this node started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExchangeView {
    /// The other node.
    pub peer: NodeId,
    /// Why the exchange was started.
    pub reason: ExchangeReason,
    /// When it began, in milliseconds on the monotonic clock of [`crate::Now`].
    pub began_mono_ms: u64,
    /// The number of partitions that both nodes own.
    pub partitions: u64,
    /// The number of those that are equal so far.
    pub partitions_done: u64,
    /// Keys found to differ so far.
    pub keys: u64,
    /// The approximate number of bytes sent and received so far.
    pub bytes: u64,
    /// The part of those bytes that did not repeat the work of an earlier exchange.
    pub new_bytes: u64,
}

/// The periodic comparisons that this node starts with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ComparisonView {
    /// The other node.
    pub peer: NodeId,
    /// The milliseconds since all shared partitions were last equal, or since this node began to compare them.
    pub age_ms: u64,
    /// The fewest partitions that an exchange has left unequal since then, or `None` if none has run.
    pub left: Option<u64>,
    /// The bytes of new work since then.
    pub new_bytes: u64,
}

impl ExchangeView {
    /// The view of an exchange that has just begun.
    pub fn new(reason: ExchangeReason, began_mono_ms: u64) -> Self {
        let (peer, partitions, partitions_done, keys) = (NodeId(0), 0, 0, 0);
        Self {
            peer,
            reason,
            began_mono_ms,
            partitions,
            partitions_done,
            keys,
            bytes: 0,
            new_bytes: 0,
        }
    }
}

/// A repair on demand, which runs an exchange with every other owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairView {
    /// Identifies the repair on this node.
    pub id: u64,
    /// The scope of the repair.
    pub repair: crate::exchange::Repair,
    /// When it was requested, in milliseconds on the monotonic clock of [`crate::Now`].
    pub began_mono_ms: u64,
    /// When it finished, on the same clock.
    pub ended_mono_ms: Option<u64>,
    /// The number of other owners.
    pub peers: u64,
    /// The number of owners whose exchange has finished.
    pub peers_done: u64,
    /// The number of shared partitions, counted once for each owner.
    pub partitions: u64,
    /// The number of those that are equal so far.
    pub partitions_done: u64,
    /// Keys found to differ so far.
    pub keys: u64,
    /// The approximate number of bytes sent and received so far.
    pub bytes: u64,
    /// The part of those bytes that did not repeat earlier work.
    pub new_bytes: u64,
    /// The number of exchanges that failed. They are retried.
    pub attempts_failed: u64,
    /// The peer and the reason of the latest failure.
    pub last_failure: Option<(NodeId, String)>,
}

/// Why data is being transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransferReason {
    /// This node lost its disk.
    Refill,
    /// An operator requested the repair with this id.
    Repair(u64),
    /// Hints are being delivered to an owner that was away.
    Hints,
    /// This node is copying the keys of consistent groups from other owners.
    Groups,
    /// This node is loading large collections from its disk, or fetching them from other nodes.
    Collections,
    /// The periodic comparison with a peer is overdue.
    Comparison,
    /// The sweep for deleted and expired keys cannot read some partitions.
    Sweep,
}

impl TransferReason {
    /// The name used in metrics and on status pages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Refill => "refill",
            Self::Repair(_) => "repair",
            Self::Hints => "hint",
            Self::Groups => "group",
            Self::Collections => "collection",
            Self::Comparison => "comparison",
            Self::Sweep => "sweep",
        }
    }
}

/// A data transfer in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferView {
    /// Why the data is being transferred.
    pub reason: TransferReason,
    /// The other node, for hints and comparisons.
    pub peer: Option<NodeId>,
    /// When the transfer was first observed, in milliseconds on the monotonic clock of
    /// [`crate::Now`].
    pub began_mono_ms: u64,
    /// When it last made progress, on the same clock.
    pub moved_mono_ms: u64,
    /// The number of partitions left or, for hints, the number of objects left.
    pub left: u64,
    /// The highest such number during the transfer.
    pub total: u64,
    /// The approximate number of bytes sent and received so far, without repeated work. It is 0 for
    /// hints.
    pub bytes: u64,
}

/// A transfer that makes no progress for this many milliseconds is reported as stalled. This is
/// twelve times `exchange_answer_ms`.
pub const STALLED_MS: u64 = 60_000;

const _: () = assert!(
    STALLED_MS >= 12 * Options::DEFAULT.exchange_answer_ms as u64,
    "a few late answers must not count as a stall"
);

impl TransferView {
    /// Describes `left` transfers as one. `times` says when each of those that have begun did so, and when it last made
    /// progress. The result is as idle as the most idle of them.
    pub fn of_many(
        reason: TransferReason,
        left: u64,
        times: impl Iterator<Item = (u64, u64)>,
    ) -> Option<Self> {
        let (began_mono_ms, moved_mono_ms) = times.reduce(|a, b| (a.0.min(b.0), a.1.min(b.1)))?;
        Some(Self { reason, peer: None, began_mono_ms, moved_mono_ms, left, total: left, bytes: 0 })
    }

    /// Whether the transfer has made no progress for so long that an operator should be told.
    pub fn is_stalled(&self, mono_ms: u64) -> bool {
        mono_ms.saturating_sub(self.moved_mono_ms) >= STALLED_MS
    }
}

/// A node's progress in a ring change. It counts the partitions that the node has yet to receive
/// or, if the node is leaving, the objects that it has yet to deliver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MoveProgress {
    /// The number remaining.
    pub left: u64,
    /// The total, or 0 if nothing moves to the node.
    pub total: u64,
    /// The approximate number of bytes transferred so far.
    pub bytes: u64,
    /// Whether the node's disk is above its limit.
    pub is_disk_full: bool,
    /// Whether the node must finish a refill after data loss first.
    pub is_refilling: bool,
}

/// How much data a ring change would move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MovePlan {
    /// The number of partition replicas that would move to a new node.
    pub moved: u64,
    /// The total number of partition replicas.
    pub copies: u64,
}

/// A ring change in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingChangeView {
    /// The version of the cluster record that describes the move.
    pub version: u64,
    /// The number of members in the current ring and in the next ring.
    pub members: (u64, u64),
    /// The number of partitions in which at least one owner changes.
    pub partitions: u64,
    /// The progress of each member that takes part, or `None` if it has not reported yet.
    pub progress: Vec<(NodeId, Option<MoveProgress>)>,
}

/// The progress of a node that is refilling after it lost its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefillView {
    /// The number of partitions that were lost.
    pub partitions: u64,
    /// The number of those that are served again.
    pub filled: u64,
}
