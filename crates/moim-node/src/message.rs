//! The messages that nodes send each other. [`crate::wire`] encodes and decodes them.
//!
//! A request carries an [`OpId`] chosen by its sender and the time left until its deadline. The
//! reply carries the same id. Any message may be lost, duplicated or delayed. A duplicate is
//! harmless because replicas join objects, and a reply with an unknown id is dropped.

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::merkle::{Cell, Slice};
use moim_core::register::Ballot;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};

use crate::api::{Outcome, ReplicaError, Request};
use crate::exchange::{Answer, ExchangeQuestion, Terms};
use crate::fenced::{FenceMessage, GroupMessage};
use crate::gossip::entry::GossipEntry;
use crate::heat::HeatReport;
use crate::membership::{ClusterRecord, Settings};
use crate::objects;
use crate::recovery::RecoveryMessage;
use crate::status::MoveProgress;

/// Identifies an operation on the node that sends a request. Ids start at a random value in each
/// run, so that replies meant for an earlier run match nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// A write that an owner in another data centre passes on to the other owners there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayedWrite {
    /// The write's coordinator.
    pub asker: NodeId,
    /// The other owners in the receiver's data centre.
    pub pass_to: Vec<NodeId>,
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
    /// An encoded object.
    pub object: Bytes,
    /// The time left until the coordinator's deadline, in milliseconds.
    pub budget_ms: u32,
}

/// The writes of one step, which a replica stores in one batch or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AtomicWrite {
    /// The namespace of the keys.
    pub namespace: NamespaceId,
    /// The owner that the receiver stands in for, if it is a fallback.
    pub fallback_for: Option<NodeId>,
    /// Whether the writes only remove data, so that a replica stores them even if its disk is low
    /// on space.
    pub uses_margin: bool,
    /// The writes. All their keys are in one slot.
    pub writes: Vec<KeyWrite>,
    /// The time left until the sender's deadline, in milliseconds.
    pub budget_ms: u32,
}

/// The write of one key in an [`AtomicWrite`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWrite {
    /// The operation that counts this key's votes.
    pub op: OpId,
    /// The key.
    pub key: Bytes,
    /// An encoded object.
    pub object: Bytes,
}

/// The content of a [`Message::WriteBack`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteBack {
    /// The namespace of the key.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
    /// An encoded object.
    pub object: Bytes,
    /// How long the sender will still wait, in milliseconds.
    pub budget_ms: u32,
}

/// A message about the elements of a large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUpMessage {
    /// Asks for a page of elements.
    Request(OpId, PageRequest),
    /// The page, or `None` if the sender has no state that includes the wanted one.
    Page(OpId, Option<ElementPage>),
    /// Asks a replica to get a collection into memory, and to hold it there for a step's write. The reply is a
    /// [`Message::WriteReply`].
    Load(OpId, LoadRequest),
    /// Says that no write of this key follows the [`Self::Load`] with this id.
    Release(OpId, NamespaceId, Bytes),
}

/// A request to get a large collection into memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadRequest {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
    /// The stub of the state that the write will change.
    pub wanted: Bytes,
    /// The time left until the sender's deadline, in milliseconds.
    pub budget_ms: u32,
}

/// A request for one page of a large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRequest {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
    /// The stub of the state to send.
    pub wanted: Bytes,
    /// The stub of a state that the asking node has, so that the page need not repeat its elements.
    pub known: Option<Bytes>,
    /// The rank of the page's first element.
    pub from: u64,
    /// The parts to compare by their sums, from feature level 3 on. `from` then only tells whether the state must be exact.
    pub spans: Option<Bytes>,
}

/// One page of a large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElementPage {
    /// The stub of the state that is sent. The first page may be of a later state than the wanted one.
    pub stub: Bytes,
    /// The encoded elements ([`moim_core::object::Collection::page`]).
    pub elements: Bytes,
}

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Checks that the receiver is alive.
    Ping,
    /// The reply to a [`Message::Ping`].
    Pong,
    /// Asks a replica to join an object into its copy.
    Write {
        /// The id to reply with.
        op: OpId,
        /// The key's namespace.
        namespace: NamespaceId,
        /// The key.
        key: Bytes,
        /// An encoded object.
        object: Bytes,
        /// The time left until the sender's deadline, in milliseconds.
        budget_ms: u32,
    },
    /// Asks a replica to join an object into its copy and pass it on to the other owners in its
    /// data centre. Each of them sends a [`Message::WriteReply`] directly to the coordinator.
    Relay {
        /// The id to reply with.
        op: OpId,
        /// The write and its further recipients.
        write: Box<RelayedWrite>,
    },
    /// Asks a fallback to store an object for an unreachable `owner`, and to hand it off when the
    /// owners are back. The reply is a [`Message::WriteReply`].
    Hint {
        /// The id to reply with.
        op: OpId,
        /// The key's namespace.
        namespace: NamespaceId,
        /// The key.
        key: Bytes,
        /// The owner to stand in for.
        owner: NodeId,
        /// An encoded object.
        object: Bytes,
        /// The time left until the sender's deadline, in milliseconds.
        budget_ms: u32,
    },
    /// The reply to a [`Message::Write`] or [`Message::Hint`].
    WriteReply {
        /// The request's id.
        op: OpId,
        /// The result of the write.
        result: WriteResult,
    },
    /// Asks a replica to join all of these objects into its copies, or none of them.
    AtomicWrite(Box<AtomicWrite>),
    /// A write that a read waits for, or that only removes elements of a collection. The replica stores it even if its
    /// disk is low on space, and answers with a [`Message::WriteReply`].
    WriteBack {
        /// The operation to answer.
        op: OpId,
        /// The write.
        write: Box<WriteBack>,
    },
    /// Whether the sender's disk is too full for new values. A full node repeats this message.
    DiskFull(bool),
    /// The result of each write of a [`Message::AtomicWrite`].
    AtomicWriteReply(Vec<(OpId, WriteResult)>),
    /// A message about the elements of a large collection.
    CatchUp(Box<CatchUpMessage>),
    /// A message about consistent groups.
    Consensus(Box<crate::group::ConsensusMessage>),
    /// A message about fenced steps.
    Fence(Box<FenceMessage>),
    /// Asks a replica for its copy of a key.
    Read {
        /// The id to reply with.
        op: OpId,
        /// The key's namespace.
        namespace: NamespaceId,
        /// The key.
        key: Bytes,
        /// Which part of the object to return.
        want: ReadPart,
        /// Whether the read counts as a client's use of the key.
        is_use: bool,
        /// The time left until the sender's deadline, in milliseconds.
        budget_ms: u32,
    },
    /// The reply to a [`Message::Read`].
    ReadReply {
        /// The request's id.
        op: OpId,
        /// The replica's copy.
        result: ReadResult,
        /// Whether the replica had to read its disk.
        from_disk: bool,
        /// The copy includes every write of the key up to this time, apart from those that were
        /// deleted and forgotten. It is zero if the replica does not know, and for a live string.
        complete: Hlc,
    },
    /// Asks the key's first reachable owner to coordinate a client's request.
    Forward {
        /// The id to reply with.
        op: OpId,
        /// The client's request. It is boxed because it is large and rare, and messages are moved
        /// often.
        request: Box<Request>,
        /// The time left until the sender's deadline, in milliseconds.
        budget_ms: u32,
        /// The size limit for key and value together on the node that the client asked, in bytes.
        /// It is 0 if the sender did not include it.
        pair_bytes_max: u64,
    },
    /// The reply to a [`Message::Forward`].
    ForwardReply {
        /// The request's id.
        op: OpId,
        /// The outcome for the client.
        outcome: Outcome,
    },
    /// A request about many keys or about a node's load, or the reply to one.
    Overview(OverviewMessage),
    /// A question in an anti-entropy exchange.
    Exchange {
        /// The id to reply with.
        op: OpId,
        /// The parameters of the comparison.
        terms: Terms,
        /// The question.
        ask: Box<ExchangeQuestion>,
    },
    /// The answer to a [`Message::Exchange`].
    ExchangeReply {
        /// The question's id.
        op: OpId,
        /// The answer.
        result: Result<Answer, ReplicaError>,
    },
    /// Announces that the sender has started and will serialise updates again. The receiver must
    /// now forward the updates of keys for which the sender precedes it among the owners.
    Handover {
        /// The id to reply with.
        op: OpId,
    },
    /// The reply to a [`Message::Handover`], sent once the updates that the receiver had accepted
    /// are finished.
    HandedOver {
        /// The request's id.
        op: OpId,
    },
    /// A message about the cluster's members or its record.
    Membership(MembershipMessage),
    /// Announces that the sender's partitions are complete up to a time: it holds every version
    /// stamped up to then that any owner held, or a newer one. Zero withdraws earlier
    /// announcements.
    Complete {
        /// The time up to which the partitions are complete.
        until: Hlc,
    },
    /// A message of pub/sub.
    Channels(Box<crate::pubsub::ChannelMessage>),
    /// A message about client-side caching.
    Tracking(Box<crate::tracking::TrackingMessage>),
    /// A message about size limits. It is sent from feature level 3.
    Limits(Box<crate::limits::LimitMessage>),
    /// Asks for the digests of a batch of reads, which has this id.
    ReadDigests(OpId, Vec<crate::digests::DigestRequest>),
    /// The digests that were available at once, in the order of the batch. Each other read gets a [`Message::ReadReply`].
    Digests(OpId, Vec<crate::digests::DigestReply>),
    /// A message about the read lease with this id.
    Lease(u64, Box<crate::lease::LeaseMessage>),
    /// The latest gossip entries of some members. Entries are joined, so order and duplicates do
    /// not matter.
    Gossip(Vec<GossipEntry>),
    /// A message from a newer protocol version. If it carries an operation id, the reply is
    /// [`Message::Unsupported`].
    Unknown {
        /// The operation id, if the message carries one.
        op: Option<OpId>,
    },
    /// Reports that the sender does not understand a request.
    Unsupported {
        /// The request's id.
        op: OpId,
    },
}

impl Message {
    /// The time left until the sender's deadline, in milliseconds, if this is a request that can
    /// expire.
    pub(crate) fn budget_ms_mut(&mut self) -> Option<&mut u32> {
        match self {
            Self::Write { budget_ms, .. }
            | Self::Read { budget_ms, .. }
            | Self::Forward { budget_ms, .. }
            | Self::Overview(
                OverviewMessage::Keys { budget_ms, .. } | OverviewMessage::Count { budget_ms, .. },
            ) => Some(budget_ms),
            Self::Overview(OverviewMessage::Objects { question, .. }) => {
                Some(&mut question.budget_ms)
            }
            Self::AtomicWrite(atomic) => Some(&mut atomic.budget_ms),
            Self::WriteBack { write, .. } => Some(&mut write.budget_ms),
            Self::Fence(_) => self.write_budget_ms_mut(),
            _ => None,
        }
    }

    /// The same, if this is a request that must not take effect late. Between nodes it may hold a deadline instead (see
    /// `turn/pulses`).
    pub(crate) fn write_budget_ms_mut(&mut self) -> Option<&mut u32> {
        match self {
            Self::Write { budget_ms, .. }
            | Self::Hint { budget_ms, .. }
            | Self::Forward { budget_ms, .. } => Some(budget_ms),
            Self::AtomicWrite(atomic) => Some(&mut atomic.budget_ms),
            Self::WriteBack { write, .. } => Some(&mut write.budget_ms),
            Self::Relay { write, .. } => Some(&mut write.budget_ms),
            Self::Fence(message) => match &mut **message {
                FenceMessage::Group(_, _, GroupMessage::Accept(it)) => it.budget_ms.as_mut(),
                _ => None,
            },
            _ => None,
        }
    }

    /// Whether the message says nothing about which peers this node works with.
    pub(crate) fn is_background(&self) -> bool {
        match self {
            Self::Ping
            | Self::Pong
            | Self::Gossip(_)
            | Self::Membership(
                MembershipMessage::Founding { .. }
                | MembershipMessage::Adopted { .. }
                | MembershipMessage::Moving { .. }
                | MembershipMessage::Join,
            )
            | Self::DiskFull(_)
            | Self::Tracking(_)
            | Self::Limits(_)
            | Self::Channels(_) => true,
            Self::Consensus(message) => {
                matches!(**message, crate::group::ConsensusMessage::Progress(_))
            }
            Self::Fence(message) => message.is_about_sender(),
            _ => false,
        }
    }
}

/// The `held_ms` of a version that the replica has held for longer than it remembers.
pub const LONG_HELD: u32 = u32::MAX;

/// The result of a write on one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// The replica holds the write or, in a `siblings` namespace, an object that includes it.
    Stored,
    /// The replica holds a later version (`lww` only).
    Superseded {
        /// The timestamp of the later version.
        by: Hlc,
        /// An upper bound on how long the replica has held a later version, in milliseconds. It is
        /// [`LONG_HELD`] if the replica does not know.
        held_ms: u32,
    },
    /// The replica rejected the write.
    Refused(ReplicaError),
}

/// The steps of the vote by which members agree on a version of the cluster record
/// ([`moim_core::register`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Vote {
    /// Asks the receiver to promise that it will reject earlier ballots.
    Prepare,
    /// Gives that promise, with the last record that the sender accepted.
    Promise(Option<(Ballot, Bytes)>),
    /// Asks the receiver to accept this record.
    Accept(Bytes),
    /// Confirms that the sender accepted the record.
    Accepted,
    /// Rejects the request because the sender has already promised this later ballot.
    Refused(Ballot),
}

/// The part of an object that a read asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPart {
    /// The whole object.
    Object,
    /// Only the [`moim_core::object::Object::digest`].
    Digest,
    /// The whole object, from a fallback that may hold it as a hint.
    Hinted,
    /// Only the time since a client last read the object.
    Idle,
}

/// The result of a read on one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    /// The encoded object, or `None` if the replica has none.
    Object(Option<Bytes>),
    /// The object's digest, or `None` if the replica has no object.
    Digest(Option<u128>),
    /// No client has read the object on this replica for at least this long.
    Idle {
        /// The idle time.
        seconds: u32,
    },
    /// The replica rejected the read.
    Refused(ReplicaError),
}

/// A page of one replica's keys, in hash order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyEntries {
    /// Each key with the timestamp of its newest write, and whether it has a live value.
    pub keys: Vec<(Bytes, Hlc, bool)>,
    /// All keys with hashes below this are listed. `None` means that no keys remain.
    pub complete_below: Option<u32>,
}

/// The maximum number of keys in a page, whatever the request says. It bounds the length of a turn
/// and the size of a frame.
const PAGE_KEYS_MAX: u16 = 4_096;

/// The minimum page size, in keys. All keys with the same hash must fit into one page, or some
/// would be skipped.
const PAGE_KEYS_MIN: u16 = 16;

const _: () = assert!(PAGE_KEYS_MIN <= PAGE_KEYS_MAX, "the minimum page size exceeds the maximum");

/// Clamps a requested number of keys to the allowed page sizes.
pub(crate) fn clamp_limit(limit: u16) -> u16 {
    limit.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX)
}

/// A page of a replica's Merkle tree sums, in partition order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ValueSums {
    /// The sums of all slices that are not empty.
    pub sums: Vec<(Partition, Slice, Cell)>,
    /// The first partition of the next page, or `None` after the last page.
    pub next: Option<Partition>,
}

impl ValueSums {
    /// The sums of one partition.
    pub(crate) fn of(&self, partition: Partition) -> &[(Partition, Slice, Cell)] {
        let begin = self.sums.partition_point(|(other, ..)| *other < partition);
        let held = &self.sums[begin..];
        &held[..held.partition_point(|(other, ..)| *other == partition)]
    }
}

/// A message about the cluster's members or its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipMessage {
    /// Announces that the sender has connected to all founding members.
    Founding {
        /// The hash of the founding record that the sender computed.
        digest: u64,
    },
    /// The cluster record, for a node that has none or an older one.
    Record(Box<ClusterRecord>),
    /// The sender's cluster settings, sent when the hashes in the two hellos differ.
    Settings(Box<Settings>),
    /// Rejects a new connection, because an earlier process with the receiver's id is alive.
    Duplicate {
        /// The peer address of the earlier process.
        peer_address: String,
        /// How long the sender has known that process.
        known_ms: u64,
    },
    /// Asks to join the receiver's cluster. The sender has no cluster and has connected to the
    /// members.
    Join,
    /// An operator has cancelled all changes of the ring. The receiver drops those that it has queued.
    Withdraw,
    /// Announces that the sender has adopted a version of the cluster record.
    Adopted {
        /// The version.
        version: u64,
    },
    /// Reports the sender's progress in a ring change: the partitions that it has yet to receive
    /// or, if it is leaving, the objects that it has yet to deliver.
    Moving {
        /// The version of the cluster record that describes the move.
        version: u64,
        /// The sender's progress.
        progress: MoveProgress,
    },
    /// The sender has checked a namespace that this version of the record switches to one slot.
    Checked {
        /// The version.
        version: u64,
        /// The namespace.
        namespace: NamespaceId,
        /// Whether the sender holds no live value of the namespace, and has none to deliver to
        /// another node.
        is_empty: bool,
    },
    /// A vote on the next version of the cluster record.
    Vote {
        /// The version being voted on.
        version: u64,
        /// Identifies the attempt.
        ballot: Ballot,
        /// The step of the vote.
        vote: Box<Vote>,
    },
    /// A question or an answer between the survivors of a forced recovery.
    Recovery(Box<RecoveryMessage>),
    /// Announces that the sender is stopping and accepts no more requests. The reply is
    /// [`Self::DrainHeard`].
    Draining,
    /// Acknowledges that the receiver is draining. Every later message from the sender was sent
    /// with that knowledge.
    DrainHeard,
}

/// A request about many keys or about a node's load, or the reply to one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OverviewMessage {
    /// Asks a replica for a page of the keys of a partition.
    Keys {
        /// The id to reply with.
        op: OpId,
        /// The namespace to list.
        namespace: NamespaceId,
        /// The partition to list.
        partition: Partition,
        /// The first key hash to list.
        from_hash: u32,
        /// The approximate number of keys to return.
        limit: u16,
        /// The time left until the sender's deadline, in milliseconds.
        budget_ms: u32,
    },
    /// The reply to a [`Self::Keys`].
    KeysReply {
        /// The request's id.
        op: OpId,
        /// The page.
        result: Result<KeyEntries, ReplicaError>,
    },
    /// Asks a replica how many values it holds.
    Count {
        /// The id to reply with.
        op: OpId,
        /// The namespace to count.
        namespace: NamespaceId,
        /// The first partition to count.
        from: Partition,
        /// The time left until the sender's deadline, in milliseconds.
        budget_ms: u32,
    },
    /// The reply to a [`Self::Count`].
    CountReply {
        /// The request's id.
        op: OpId,
        /// The page.
        result: Result<ValueSums, ReplicaError>,
    },
    /// Asks a node for objects, hints or the roots of its trees, for a backup.
    Objects {
        /// The id to reply with.
        op: OpId,
        /// The question.
        question: Box<objects::Question>,
    },
    /// The reply to a [`Self::Objects`].
    ObjectsReply {
        /// The question's id.
        op: OpId,
        /// The answer.
        result: Box<Result<objects::Answer, ReplicaError>>,
    },
    /// Asks a node for its load and its hottest keys.
    Heat {
        /// The id to reply with.
        op: OpId,
    },
    /// The reply to a [`Self::Heat`].
    HeatReply {
        /// The request's id.
        op: OpId,
        /// The node's load report.
        report: Box<HeatReport>,
    },
}
