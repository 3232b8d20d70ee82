//! The node's interface: the inputs that it takes, the effects that it returns, and the client
//! requests and outcomes that they carry.

use std::fmt;

use bytes::Bytes;
use moim_commands::EncodedReply;
pub use moim_commands::Expiry;
use moim_commands::program::{Access, ProgramResult};
use moim_core::clock::Hlc;
use moim_core::merkle::Slice;
use moim_core::object::{Collection, Context, Draft, Version};
use moim_core::quorum::Level;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_storage::{Batch, Family};

use crate::consistent::{Changes, Operation, Token, Watch};
use crate::heat::{HeatReport, Usage};
use crate::membership::{Change, ClusterRecord, Hello, Settings};
use crate::message::Message;
use crate::objects::{Objects, Query};
use crate::program::Program;
use crate::update::{Reply, Update, UpdateError};

/// The time of a turn, supplied by the server or the simulator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds on a monotonic clock with an arbitrary zero. Used for deadlines.
    pub mono_ms: u64,
    /// Unix milliseconds by the machine's clock, which may jump. Used for timestamps and expiry.
    pub wall_ms: u64,
}

/// Identifies a client request. The server chooses the id, and the node returns it in
/// [`Effect::Reply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The sequence number of a batch that a node sends to its disk, starting at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchId(pub u64);

/// Identifies a disk read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// A client's request for one key. Any node accepts any request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key. Empty keys are allowed, as in Redis. Ignored by [`Action::Keys`].
    pub key: Bytes,
    /// The operation to perform.
    pub action: Action,
    /// The read level, or `None` for the namespace's default.
    pub r: Option<Level>,
    /// The write level, or `None` for the namespace's default.
    pub w: Option<Level>,
    /// The timeout in milliseconds, or `None` for the default in [`crate::options::Options`].
    pub timeout_ms: Option<u32>,
}

/// The operation that a request performs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Reads all live versions and the context. Returns [`Outcome::Found`].
    Get,
    /// Like [`Self::Get`], but does not count as a use of the key.
    Peek,
    /// Like [`Self::Get`], which returns only the stub of a large collection. This also brings its elements to this
    /// node, unless they take more than [`COPIED_BYTES_MAX`](crate::program::COPIED_BYTES_MAX).
    Fetch,
    /// Asks how long ago a client last read the key. Returns [`Outcome::Idle`].
    Idle,
    /// Writes a value unconditionally. In a `siblings` namespace, it replaces only the versions
    /// that `context` covers. Returns [`Outcome::Written`].
    Put {
        /// The value, which is opaque to the node.
        value: Draft,
        /// When the value expires.
        expiry: Expiry,
        /// The context that the client got from an earlier read.
        context: Option<Context>,
    },
    /// Deletes the key unconditionally. In a `siblings` namespace, it deletes the versions that
    /// `context` covers or, without a context, those that a read at R sees. Returns
    /// [`Outcome::Written`].
    Delete {
        /// The context that the client got from an earlier read.
        context: Option<Context>,
    },
    /// Changes one key in a step of its slot's queue. Returns [`Outcome::Updated`].
    Update(Update),
    /// Runs commands on keys of one slot in a step of that slot's queue. Returns [`Outcome::Ran`].
    Run(Box<Program>),
    /// Runs one or more programs of one slot in order, each as [`Self::Run`] would. Returns
    /// [`Outcome::Pipeline`]. Requires [`crate::membership::FeatureLevel::LEVEL_2`].
    Pipeline(Vec<Program>),
    /// Reads each owner's copy, for diagnostics. Returns [`Outcome::Inspected`].
    Inspect,
    /// Lists a page of the keys of one partition, in hash order. Returns [`Outcome::Keys`].
    Keys {
        /// The partition to list.
        partition: Partition,
        /// The first hash to list (see [`crate::keyspace::key_hash`]), or 0 for the first page.
        from_hash: u32,
        /// The approximate number of keys to return. A page never splits keys with the same hash,
        /// so it may exceed this by up to 16.
        limit: u16,
    },
    /// Counts the values in a range of partitions without reading them. Returns
    /// [`Outcome::Counts`].
    Count {
        /// The first partition to count.
        from: Partition,
    },
    /// Reads objects for a backup, including the writes that only fallbacks hold. The request's write level says which
    /// writes the result must contain. Returns [`Outcome::Objects`]. Requires [`crate::membership::FeatureLevel::LEVEL_2`].
    Objects {
        /// The page or survey to read.
        query: Query,
        /// Whether to return a result even if too few nodes answer.
        allow_incomplete: bool,
    },
    /// Asks every member for its load and its hottest keys. The request's key is ignored. Returns
    /// [`Outcome::Heat`].
    Heat,
    /// Performs an operation that only consistent namespaces have.
    Consistent(Box<Operation>),
}

impl Action {
    /// Whether the action is routed by the request's key. An action on several keys is routed by
    /// the first.
    pub(crate) fn is_of_key(&self) -> bool {
        !matches!(
            self,
            Self::Inspect
                | Self::Keys { .. }
                | Self::Count { .. }
                | Self::Objects { .. }
                | Self::Heat
        )
    }

    /// Whether the action changes nothing.
    pub(crate) fn is_read(&self) -> bool {
        match self {
            Self::Put { .. } | Self::Delete { .. } | Self::Update(_) => false,
            Self::Consistent(operation) => {
                matches!(**operation, Operation::Changes(_) | Operation::Delta(_))
            }
            _ => self.programs().iter().all(|program| program.access() == Access::Read),
        }
    }

    /// The watch, if the action is one.
    pub(crate) fn watch(&self) -> Option<Watch> {
        let Self::Consistent(operation) = self else { return None };
        if let Operation::Changes(watch) = **operation { Some(watch) } else { None }
    }

    /// Whether the action goes to the leader of its group in a consistent namespace.
    pub(crate) fn needs_leader(&self) -> bool {
        match self {
            Self::Keys { .. } | Self::Objects { query: Query::Page { .. }, .. } => true,
            Self::Idle => false,
            _ => self.is_of_key(),
        }
    }

    /// Whether the action goes through the queue of its slot.
    pub(crate) fn is_serialised(&self) -> bool {
        matches!(self, Self::Update(_) | Self::Run(_) | Self::Pipeline(_))
    }

    /// The programs that the action runs.
    pub(crate) fn programs(&self) -> &[Program] {
        match self {
            Self::Run(program) => std::slice::from_ref(program),
            Self::Pipeline(programs) => programs,
            _ => &[],
        }
    }
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The result of an [`Action::Get`].
    Found(Found),
    /// W replicas have stored a put or delete.
    Written {
        /// The context to pass with the next write, so that it replaces exactly this version.
        context: Context,
        /// The write's timestamp, which users see as the version number.
        version: Hlc,
    },
    /// The reply to an [`Action::Update`].
    Updated(Reply),
    /// The result of an [`Action::Run`].
    Ran(ProgramResult),
    /// The outcomes of the first programs of an [`Action::Pipeline`], at least one. The others were not run.
    Pipeline(Vec<Self>),
    /// No client has read the key for at least this long.
    Idle {
        /// The idle time.
        seconds: u32,
    },
    /// Each owner's copy.
    Inspected(Inspection),
    /// A page of the keys of a partition.
    Keys(KeysPage),
    /// The number of values in each partition.
    Counts(CountsPage),
    /// A page or a survey for a backup.
    Objects(Box<Objects>),
    /// Each member's load report, or the reason why it is missing.
    Heat(Vec<(NodeId, HeatAnswer)>),
    /// The writes that a watcher has asked for.
    Changes(Changes),
    /// The request failed, or its outcome is unknown.
    Failed(Failure),
}

impl Outcome {
    /// The reply of a program, if this outcome has one.
    pub fn reply(&self) -> Option<&EncodedReply> {
        if let Self::Ran(result) = self { result.reply() } else { None }
    }

    /// Whether the client's node must send the program again with something that it lacked.
    pub fn needs_more(&self) -> bool {
        matches!(self, Self::Ran(ProgramResult::Needs(_)))
    }
}

/// A member's load report, or the reason why it is missing.
pub type HeatAnswer = Result<Box<HeatReport>, ReplicaError>;

/// The result of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The context that covers the versions read, or `None` if the key was never written. Deleted
    /// and expired keys have a context too. In a consistent namespace it is always present, and holds
    /// the time of the log at the read.
    pub context: Option<Context>,
    /// The live versions. Only a `siblings` namespace can have more than one. A collection has one
    /// version, with its times and an empty value.
    pub versions: Vec<Version>,
    /// The hash, set, sorted set or list, if the key holds one. A large one may lack its elements.
    pub collection: Option<Collection>,
    /// Whether a replica that the result depended on had to read its disk, or was so slow that
    /// another replica was asked instead.
    pub from_disk: bool,
}

/// A page of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeysPage {
    /// Live keys, in hash order.
    pub keys: Vec<Bytes>,
    /// The first hash of the next page, or `None` after the last page.
    pub next_hash: Option<u32>,
}

/// A page of counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CountsPage {
    /// The partitions that are not empty, in order. The others have no live key.
    pub partitions: Vec<PartitionValues>,
    /// The first partition of the next page, or `None` after the last page.
    pub next: Option<Partition>,
}

/// The number of values of one namespace in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionValues {
    /// The partition.
    pub partition: Partition,
    /// Whether all replicas that answered hold the same data. Otherwise the counts are approximate.
    pub agreed: bool,
    /// The number of values in each expiry slice. Expired values count until their whole slice has
    /// passed. In a `siblings` namespace, each version counts as a value.
    pub slices: Vec<(Slice, u64)>,
}

/// The copies of a key on all its owners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The key's hash slot.
    pub slot: u16,
    /// The key's partition.
    pub partition: u16,
    /// The owners in preference order, each with its copy.
    pub copies: Vec<(NodeId, ReplicaCopy)>,
}

/// One owner's copy of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaCopy {
    /// The owner has no object for the key.
    Missing,
    /// The owner's context, its versions, and the collection if the key holds one. As in [`Found`], a
    /// collection has one version with an empty value, and a counter appears as its string.
    Held(Context, Vec<Version>, Option<Collection>),
    /// The owner gave no result, for this reason.
    Unknown(ReplicaError),
}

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
    /// The replica's disk has no room for another value ([`DiskRoom`]).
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
}

impl fmt::Display for ReplicaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => f.write_str("unreachable"),
            Self::NoAnswer(waited_ms) => write!(f, "no answer in {waited_ms} ms"),
            Self::NotReady => f.write_str("not ready"),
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
    /// A read. Nothing was changed.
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
    /// The condition of an [`Operation::WriteIf`] does not hold (412).
    ConditionFailed,
    /// The position of a watch has left the log. The client must read the keys again (`-GONE`, 410).
    HistoryGone,
    /// The operation needs a consistent namespace (`-ERR`, 400).
    NotConsistent,
}

impl Failure {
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
    /// The namespace is being switched to one slot, and briefly rejects writes.
    Switching,
    /// A backup is being restored into the namespace.
    Restoring,
    /// The namespace is consistent, and the cluster's feature level is too low for that.
    NeedsUpgrade,
    /// This node has just started, and is catching up in consistent namespaces. It coordinates requests meanwhile.
    CatchingUp {
        /// The number of groups in which it cannot vote yet.
        groups: u32,
    },
}

/// How much room the disk has. The server reports every change. Reads continue in all states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DiskRoom {
    /// The disk has enough room.
    #[default]
    Enough,
    /// The free space is below the reserve for compactions, so this replica rejects new values
    /// ([`ReplicaError::DiskFull`]). The node still stores deletions and its own records, and still
    /// coordinates writes to other replicas.
    Low,
    /// A batch did not fit. It is kept and retried, and nothing is acknowledged meanwhile. The node
    /// cannot even persist its clock bound, so other nodes coordinate its writes.
    Exhausted,
}

impl fmt::Display for DiskRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Enough => "enough",
            Self::Low => "low",
            Self::Exhausted => "exhausted",
        })
    }
}

/// An event that has happened since the last turn.
#[derive(Debug)]
pub enum Input {
    /// The oldest input of this turn has waited this many milliseconds, which are deducted from the
    /// timeouts of requests. May be omitted if it is zero.
    Queued(u32),
    /// A client sent a request.
    Request(RequestId, Request),
    /// Like [`Self::Request`], but causes no keyspace notifications. It is a part of a command that takes several
    /// requests, and the server announces that command as a whole.
    SilentRequest(RequestId, Box<Request>),
    /// Like [`Self::SilentRequest`], but also accepted while the namespace is being restored.
    TransferRequest(RequestId, Box<Request>),
    /// Like [`Self::Request`]. If it only reads, any owner that has reached the token may answer it, even without a
    /// majority. The token is ignored in a write, and if it belongs to another group or the namespace is not consistent.
    RequestAfter(RequestId, Box<Request>, Token),
    /// A client publishes a message, or asks about subscriptions.
    Channels(Box<crate::pubsub::ChannelRequest>),
    /// The server has a request about client-side caching.
    Tracking(Box<crate::tracking::TrackingRequest>),
    /// A peer sent a message.
    Peer(NodeId, Message),
    /// A connection to a peer is open and its hello has been read. It replaces any earlier
    /// connection to the same peer.
    PeerUp(Box<Hello>),
    /// The connection to a peer has closed.
    PeerDown(NodeId),
    /// Every batch up to this one is as durable as configured.
    Durable(BatchId),
    /// This read of one key could not be served from memory and is waiting for the disk. Optional.
    Reading(ReadId),
    /// A disk read has finished.
    Loaded(ReadId, Result<Option<Bytes>, String>),
    /// A page of keys has been read from disk.
    Listed(ReadId, Result<ListedPage, String>),
    /// The disk failed: nothing after this is durable.
    DiskFailed(String),
    /// Starts a repair on demand: an anti-entropy exchange with every other owner.
    Repair(crate::exchange::Repair),
    /// Requests a ring change. The caller has validated it with [`crate::Node::check_change`].
    ChangeRing(Change),
    /// Requests a forced recovery. [`crate::Node::recovery_outcome`] returns the result.
    Recover(crate::recovery::RecoveryRequest),
    /// The free space on the disk has changed.
    DiskRoom(DiskRoom),
    /// This node's resource usage, which it reports to other nodes. Optional.
    Usage(Usage),
    /// The server no longer accepts client connections and will stop soon. Peers remove this node
    /// from their slot tables, but it still serves requests.
    ClosedToClients,
    /// Evicts a key of an evicting namespace, unless it was written in this many last milliseconds. Only the simulator
    /// chooses victims in this way.
    Evict(NamespaceId, Bytes, u32),
    /// The server is stopping. The node rejects new requests and finishes those in progress.
    Stop,
}

/// A page of entries that was read from one family on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedPage {
    /// Persisted keys and their values.
    pub entries: Vec<(Bytes, Bytes)>,
    /// Whether more entries may follow.
    pub more: bool,
}

/// Inputs, effects and messages are moved between lists several times, and on a busy node most of
/// them are small. Variants that are large and rare are therefore boxed.
const _: () = {
    assert!(size_of::<Message>() <= 96);
    assert!(size_of::<Input>() <= 128);
    assert!(size_of::<Effect>() <= 112);
};

/// An action that the server must perform after a turn. Effects are performed in order.
#[derive(Debug)]
pub enum Effect {
    /// Apply this batch after all earlier ones, then report [`Input::Durable`]. Several batches may
    /// be made durable at once.
    Commit(BatchId, Batch),
    /// Read one key, then report [`Input::Loaded`]. The read must see every write to that key in
    /// the batches of earlier effects.
    Load(ReadId, Family, Bytes),
    /// Read a page of keys from `from` up to but not including `to`, then report [`Input::Listed`].
    List {
        /// Identifies the read.
        id: ReadId,
        /// The family to read.
        family: Family,
        /// The first persisted key.
        from: Bytes,
        /// The end of the range, exclusive.
        to: Bytes,
        /// The maximum number of entries.
        limit: usize,
    },
    /// Send a message to a peer, in order. Without an open connection, drop it; the node learns of
    /// the closed connection separately.
    Send(NodeId, Message),
    /// Note the token of a request in a consistent namespace. The reply to the request follows in the same turn.
    Token(RequestId, Token),
    /// Send a reply to a client.
    Reply(RequestId, Outcome),
    /// Tell clients of pub/sub about an event.
    Channels(Box<crate::pubsub::ChannelEvent>),
    /// Close the connection to a peer and do not dial it again for a while. The text is the reason
    /// to log.
    Disconnect(NodeId, String),
    /// Connect to the members of this record, which describes the cluster that this node is
    /// joining.
    Introduced(Box<ClusterRecord>),
    /// This joining node has adopted the settings of its cluster. Store them durably before the
    /// next commit, and start the node with them in future.
    Learned(Box<Settings>),
    /// This cluster record has been adopted and is durable. It lists the peers and their addresses.
    Adopted(Box<ClusterRecord>),
    /// Log this warning for the operator.
    Warning(String),
    /// The node can no longer serve, because its disk failed or another process has its identity.
    /// It answers requests with [`Failure::Stopped`]. Close the connections to peers, since it must
    /// send them nothing more.
    Halted(String),
}
