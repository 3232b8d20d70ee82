//! The reasons for which a request fails, or a replica rejects it.

use std::fmt;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::quorum::Level;

/// Why a request to a replica failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaError {
    /// There is no open connection to the replica.
    Unreachable,
    /// The replica did not answer within this many milliseconds.
    NoAnswer(u32),
    /// The replica is not serving yet.
    NotReady,
    /// The replica is overloaded.
    Overloaded,
    /// The timestamp is this many milliseconds ahead of the replica's clock, which exceeds
    /// `max_clock_skew_ms`.
    ClockSkew(u64),
    /// The replica does not know the namespace, or has a different policy for it.
    Namespace,
    /// The replica's disk failed.
    Disk,
    /// The replica runs an older version and does not understand the message.
    Unsupported,
    /// The replica's disk has no room for another value ([`DiskRoom`](crate::disk::DiskRoom)).
    DiskFull,
    /// The replica's hint store has reached its limit of this many bytes.
    HintsFull(u64),
    /// The version was replaced or deleted so long ago that all its replicas have forgotten it.
    Forgotten,
    /// The replica's siblings and the incoming ones together are too large for one object. Each
    /// side keeps its own.
    TooLarge,
    /// The replica does not have the elements of a large collection yet. Loading or fetching them has failed, or has
    /// outlasted the request.
    CatchUp,
    /// The replica may have missed a write since the read began, so the read must start again.
    ReadAgain,
    /// The coordinator has not stored its own copy, because no other node has accepted the write.
    Alone,
    /// The replica has joined the write, but has refilled only from its own region. The time is
    /// that of a version that supersedes the write, or zero.
    Regional(Hlc),
    /// The relay lacks a value that the write omits.
    LacksValue,
}

impl fmt::Display for ReplicaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => f.write_str("unreachable"),
            Self::NoAnswer(waited_ms) => write!(f, "no answer in {waited_ms} ms"),
            Self::NotReady | Self::Regional(_) => f.write_str("not ready"),
            Self::Overloaded => f.write_str("overloaded"),
            Self::ClockSkew(ahead_ms) => {
                write!(f, "refuses a time stamp {ahead_ms} ms ahead of its clock")
            }
            Self::Namespace => f.write_str("lacks the namespace or has a different policy for it"),
            Self::Disk => f.write_str("its disk failed"),
            Self::DiskFull => f.write_str("its disk is full, it takes no new values"),
            Self::Forgotten => f.write_str("refuses a version that was replaced long ago"),
            Self::TooLarge => f.write_str("cannot store the merged siblings: too large"),
            Self::CatchUp => f.write_str("has not loaded or fetched a large collection yet"),
            Self::ReadAgain => f.write_str("may have missed a write during the read"),
            Self::LacksValue => f.write_str("lacks the value of a refreshed key"),
            Self::Alone => f.write_str("did not store it because no other replica did"),
            Self::Unsupported => f.write_str("does not understand the request (older version)"),
            Self::HintsFull(limit_bytes) => {
                write!(f, "its hint store is full ({limit_bytes} bytes)")
            }
        }
    }
}

/// Whether a failed request was a read or a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// A read, or a write that was not sent. Nothing was changed.
    Read,
    /// A write. It may have been stored although it was not acknowledged.
    Write,
}

/// Why a request failed. Each variant has one RESP error and one HTTP status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Too few replicas answered (`-UNAVAILABLE`, 503).
    Unavailable {
        /// Whether the request was a read or a write.
        intent: Intent,
        /// The requested level.
        level: Level,
        /// The number of replicas that the level requires.
        needed: u8,
        /// The number of replicas that answered.
        got: u8,
        /// The replicas that failed, with the reasons.
        missing: Vec<(NodeId, ReplicaError)>,
    },
    /// The node that serialises the key did not answer in time. It may or may not have run the
    /// request (`-TIMEOUT`, 504).
    Timeout {
        /// The node that did not answer.
        node: NodeId,
        /// How long the coordinator waited.
        waited_ms: u32,
    },
    /// The node that serialises the key gave up because other writes superseded its write. That
    /// write may already have been read or built upon (`-TIMEOUT`, 504).
    Outranked {
        /// The node that gave up.
        node: NodeId,
        /// How long it tried.
        waited_ms: u32,
    },
    /// A queue is full (`-OVERLOADED`, 503).
    Overloaded {
        /// The queue that is full.
        queue: Queue,
        /// The queue's limit, in its own unit.
        limit: u64,
    },
    /// Key and value together exceed the namespace's limit (`-TOOLARGE`, 413).
    TooLarge {
        /// The size of the key and the value together.
        pair_bytes: u64,
        /// The limit.
        limit_bytes: u64,
    },
    /// The action needs a single value, but the key has siblings (`-CONFLICT`, 409).
    Conflict {
        /// The number of siblings.
        siblings: u32,
    },
    /// This node is not serving yet, for this reason (`-NOTREADY`, 503).
    NotReady(NotReady),
    /// This node's disk failed; it has stopped serving (`-NOTREADY`, 503).
    Stopped(String),
    /// The node that has to coordinate the write has a full disk, and no other node could take
    /// over. Nothing was written (`-OOM`, 507).
    DiskFull {
        /// The node whose disk is full.
        node: NodeId,
        /// The disk usage above which the node rejects new values, in percent. It is 100 if there
        /// is no room at all.
        limit_percent: u8,
    },
    /// The namespace is above its size limit. Nothing was written (`-OOM`, 507).
    NamespaceFull(crate::limits::Fullness),
    /// The namespace is not defined (`-ERR`, 404).
    NoSuchNamespace,
    /// The context does not belong to this kind of namespace (`-ERR`, 400).
    BadContext,
    /// The update cannot be applied to the current value (`-ERR`, 400).
    Update(UpdateError),
    /// No majority of a consistent group's owners has answered. The request was not done and never will be
    /// (`-NOQUORUM`, 503).
    NoQuorum {
        /// The number of owners.
        owners: u8,
        /// The number of owners that this node can reach. If they are a majority, some of them cannot vote yet.
        reachable: u8,
    },
    /// A consistent group has not decided a write in time. The write takes effect wholly or not at all, perhaps later
    /// (`-TIMEOUT`, 504).
    Undecided {
        /// How long the coordinator waited.
        waited_ms: u32,
    },
    /// The condition of an [`Operation::WriteIf`](crate::consistent::Operation::WriteIf) does not hold (412).
    ConditionFailed,
    /// The position of a watch has left the log. The client must read the keys again (`-GONE`, 410).
    HistoryGone,
    /// The operation needs a consistent namespace (`-ERR`, 400).
    NotConsistent,
}

impl Failure {
    /// Whether a queue of the coordinator or of a replica was full.
    pub fn is_overload(&self) -> bool {
        match self {
            Self::Overloaded { .. } => true,
            Self::Unavailable { missing, .. } => {
                missing.iter().any(|(_, why)| *why == ReplicaError::Overloaded)
            }
            _ => false,
        }
    }

    /// Whether a write failed only because of full disks: it would have succeeded if those replicas
    /// had had room.
    pub fn is_for_want_of_room(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Unavailable { intent: Intent::Write, needed, got, missing, .. } => {
                let full = missing.iter().filter(|(_, why)| *why == ReplicaError::DiskFull).count();
                let is_only_cause = full == missing.len();
                full > 0 && (is_only_cause || usize::from(*got) + full >= usize::from(*needed))
            }
            _ => false,
        }
    }
}

/// The bounded queues. A full queue rejects requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// Requests being coordinated at the same time.
    Operations,
    /// Bytes of writes waiting for a sync.
    UnsyncedBytes,
    /// Requests waiting in the queue of one slot.
    UpdatesPerSlot,
    /// Milliseconds that requests wait before the node processes them.
    TurnDelay,
    /// Milliseconds that writes wait for a sync.
    SyncDelay,
    /// Pairs in one key's vector clock. Puts that do not carry the key's whole context add pairs.
    ClockPairs,
    /// Bytes of hints stored for owners that are away.
    HintStore,
}

impl fmt::Display for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Operations => "requests in progress",
            Self::UnsyncedBytes => "bytes waiting for the disk",
            Self::UpdatesPerSlot => "updates waiting for one slot",
            Self::TurnDelay => "milliseconds of waiting for this node",
            Self::SyncDelay => "milliseconds of waiting for the disk",
            Self::ClockPairs => {
                "pairs in the key's clock (put with the context that a get returns)"
            }
            Self::HintStore => "bytes in the hint store (writes held for unreachable owners)",
        })
    }
}

/// Why a node is not serving yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotReady {
    /// Not all founding members have connected yet.
    Founding {
        /// The number that have connected, including this node.
        met: u32,
        /// The number of founding members.
        expected: u32,
    },
    /// This node lost its disk and is refilling. It serves the partitions that are done.
    Refilling {
        /// The number of partitions that are served again.
        filled: u32,
        /// The number of partitions that were lost.
        partitions: u32,
    },
    /// This node has just started. It waits at most a second for the other members to confirm that
    /// its data is current.
    Rejoining {
        /// The number of members that have not answered yet.
        awaited: u32,
    },
    /// The server is stopping.
    Stopping,
    /// This node has no cluster yet and is asking to join one.
    Joining,
    /// All founders have connected, but so has a member of an existing cluster.
    ClusterExists,
    /// This server has founded a cluster alone, but is meant to be in another one.
    OtherCluster,
    /// The namespace is being converted or switched to one slot, and briefly rejects writes.
    /// Or this node does not know whether a swap or a flush of it has committed.
    Switching,
    /// The node has corrected its time since the write arrived, so its deadline may be wrong.
    ClockCorrected,
    /// A backup is being restored into the namespace.
    Restoring,
    /// This node has just started, and is catching up in consistent namespaces. It coordinates requests meanwhile.
    CatchingUp {
        /// The number of groups in which it cannot vote yet. It is 0 if the node lacks only its vote in fenced steps.
        groups: u32,
    },
}

/// Why an update cannot be applied to the current value. The texts are those of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpdateError {
    /// The value or the sum is not a 64-bit integer.
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    /// The sum overflows.
    #[error("increment or decrement would overflow")]
    Overflow,
    /// The value is not a number.
    #[error("value is not a valid float")]
    NotAFloat,
    /// The sum is not finite.
    #[error("increment would produce NaN or Infinity")]
    NotFinite,
}
