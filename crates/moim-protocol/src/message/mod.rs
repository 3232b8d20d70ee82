//! The messages that nodes send each other. [`crate::wire`] encodes and decodes them.
//!
//! A request carries an [`OpId`] chosen by its sender and the time left until its deadline. The
//! reply carries the same id. Any message may be lost, duplicated or delayed. A duplicate is
//! harmless because replicas join objects, and a reply with an unknown id is dropped.

mod catch_up;
pub mod clock;
pub mod fence;
pub mod gossip;
mod membership;
mod overview;
pub mod regions;
pub mod wide;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::{NamespaceId, NodeId};

pub use self::catch_up::{CatchUpMessage, ChunkRequest, ElementChunk, LoadRequest};
pub use self::membership::{MembershipMessage, Vote};
pub use self::overview::clamp_limit;
pub use self::overview::{KeyEntries, OverviewMessage, ValueSums};
use crate::consensus::ConsensusMessage;
use crate::exchange::{Answer, ExchangeQuestion, Terms};
use crate::failure::ReplicaError;
pub use crate::ids::OpId;
use crate::message::fence::{FenceMessage, GroupMessage};
use crate::message::gossip::GossipEntry;
use crate::outcome::Outcome;
use crate::request::Request;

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

/// An expired collection that an owner has shrunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shrunk {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
    /// The encoded collection, which has only its head.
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

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Checks that the receiver is alive.
    Ping,
    /// The reply to a [`Message::Ping`].
    Pong,
    /// A message about the time.
    Clock(clock::ClockMessage),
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
    /// The same for the writes of a step. Each owner sends a [`Message::AtomicWriteReply`].
    RelayStep(Box<regions::RelayedStep>),
    /// A message about the replication lag.
    Lag(Box<regions::LagMessage>),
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
    Consensus(Box<ConsensusMessage>),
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
    /// Tells an end of a failed link that the sender has shrunk a collection.
    Shrunk(Box<Shrunk>),
    /// A message of pub/sub.
    Channels(Box<crate::pubsub::ChannelMessage>),
    /// A message about client-side caching.
    Tracking(Box<crate::tracking::TrackingMessage>),
    /// A message about size limits.
    Limits(Box<crate::limits::LimitMessage>),
    /// Asks for the digests of a batch of reads, which has this id.
    ReadDigests(OpId, Vec<crate::digests::DigestRequest>),
    /// The digests that were available at once, in the order of the batch. Each other read gets a [`Message::ReadReply`].
    Digests(OpId, Vec<crate::digests::DigestReply>),
    /// Asks for one digest of the copies of all these keys.
    ReadSnapshot(OpId, crate::digests::SnapshotKeys),
    /// That digest, unless the read of any key would have to wait.
    Snapshot(OpId, Option<crate::digests::SnapshotDigest>),
    /// A message about the joint read with this id.
    Copies(OpId, Box<crate::copies::CopiesMessage>),
    /// A message about the cut with this id.
    Cut(u64, Box<crate::cut::CutMessage>),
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
    #[inline]
    pub fn budget_ms_mut(&mut self) -> Option<&mut u32> {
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
    /// `node_state/clock_reports`).
    #[inline]
    pub fn write_budget_ms_mut(&mut self) -> Option<&mut u32> {
        match self {
            Self::Write { budget_ms, .. }
            | Self::Hint { budget_ms, .. }
            | Self::Forward { budget_ms, .. } => Some(budget_ms),
            Self::AtomicWrite(atomic) => Some(&mut atomic.budget_ms),
            Self::WriteBack { write, .. } => Some(&mut write.budget_ms),
            Self::Relay { write, .. } => Some(&mut write.budget_ms),
            Self::RelayStep(relayed) => Some(&mut relayed.step.budget_ms),
            // The listings of a program are exact only until its deadline.
            Self::Consensus(message) => match &mut **message {
                ConsensusMessage::Submit(_, it) if it.has_listings() => Some(&mut it.budget_ms),
                _ => None,
            },
            Self::Fence(message) => match &mut **message {
                FenceMessage::Group(_, _, GroupMessage::Accept(it)) => it.budget_ms.as_mut(),
                FenceMessage::Passing(_, request) => request.write_budget_ms_mut(),
                FenceMessage::Detour(it) => it.message.write_budget_ms_mut(),
                _ => None,
            },
            _ => None,
        }
    }

    /// Whether this is the reply to a plain write, perhaps with the mark of a lock.
    pub fn is_write_reply(&self) -> bool {
        match self {
            Self::Fence(it) if let FenceMessage::Wide(wide::WideMessage::Locked(reply)) = &**it => {
                reply.is_write_reply()
            }
            _ => matches!(self, Self::WriteReply { .. }),
        }
    }

    /// Whether the message says nothing about which peers this node works with.
    pub fn is_background(&self) -> bool {
        match self {
            Self::Ping
            | Self::Pong
            | Self::Clock(_)
            | Self::Lag(_)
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
                matches!(**message, ConsensusMessage::Progress(_))
            }
            Self::Fence(message) => message.is_about_sender(),
            _ => false,
        }
    }
}

/// The `held_ms` of a version that the replica has held for longer than it remembers.
pub const LONG_HELD: u32 = u32::MAX;

/// The `held_ms` of a later version that is an eviction, or that has replaced one. An eviction has no time of arrival.
pub const HELD_SINCE_EVICTION: u32 = LONG_HELD - 1;

/// The `held_ms` of a later version whose step has read the key and missed the write. The step's latches have kept the
/// write from a majority, so no read has returned it.
pub const MISSED_BY_STEP: u32 = LONG_HELD - 2;

/// Replaces [`LONG_HELD`] on a replica that may have had the write, but has restarted or forgotten it since.
pub const HELD_BEFORE_START: u32 = LONG_HELD - 3;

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
    /// Like [`Self::Object`], from a replica that has refilled only from its own region.
    Regional(Option<Bytes>),
    /// The replica rejected the read.
    Refused(ReplicaError),
}
