//! What nodes say to each other. [`crate::wire`] gives it bytes.
//!
//! Requests carry an [`OpId`] of the asking node and the time left for them; replies carry the id back. Every message
//! may be lost, repeated or come late: replicas join, so repeating is harmless, and a reply to an unknown id is dropped.

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::merkle::{Cell, Slice};
use moim_core::register::Ballot;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};

use crate::api::{Outcome, Request, Why};
use crate::exchange::{Answer, Ask, Terms};
use crate::gossip::entry::GossipEntry;
use crate::heat::HeatReport;
use crate::membership::Record;
use crate::status::MoveProgress;

/// Names an operation of the node that asks. Begins at random each run, so that answers to an earlier run match nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// A write that owners in another data centre pass on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayedWrite {
    /// Who coordinates it.
    pub asker: NodeId,
    /// Other owners in the same data centre.
    pub pass_to: Vec<NodeId>,
    /// Where the key lives.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
    /// An encoded object.
    pub object: Bytes,
    /// Milliseconds that the asker still waits.
    pub budget_ms: u32,
}

/// The writes of one step, which a replica stores in one batch or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteGroup {
    /// The namespace of the keys.
    pub namespace: NamespaceId,
    /// The owner that the receiver stands in for, if it is a fallback.
    pub fallback_for: Option<NodeId>,
    /// The writes, of keys of one slot.
    pub writes: Vec<GroupedWrite>,
    /// Milliseconds that the asker still waits.
    pub budget_ms: u32,
}

/// One write of a [`WriteGroup`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupedWrite {
    /// The operation that counts this key's votes.
    pub op: OpId,
    /// The key.
    pub key: Bytes,
    /// An encoded object.
    pub object: Bytes,
}

/// One message between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Are you there?
    Ping,
    /// Yes.
    Pong,
    /// Join this object into your copy.
    Write {
        /// Answer to this.
        op: OpId,
        /// Where the key lives.
        namespace: NamespaceId,
        /// The key.
        key: Bytes,
        /// An encoded object.
        object: Bytes,
        /// Milliseconds that the asker still waits.
        budget_ms: u32,
    },
    /// Join this object into your copy, pass it on to others of your data centre, and answer who coordinates it with a
    /// [`Message::WriteReply`], as they do.
    Relay {
        /// Answer to this.
        op: OpId,
        /// What, and to whom.
        write: Box<RelayedWrite>,
    },
    /// Stand in for `owner`, who cannot be reached: join this object into your copy and hand it over to the owners when
    /// they are back. Answered by a [`Message::WriteReply`].
    Hint {
        /// Answer to this.
        op: OpId,
        /// Where the key lives.
        namespace: NamespaceId,
        /// The key.
        key: Bytes,
        /// The owner to stand in for.
        owner: NodeId,
        /// An encoded object.
        object: Bytes,
        /// Milliseconds that the asker still waits.
        budget_ms: u32,
    },
    /// What became of a [`Message::Write`] or [`Message::Hint`].
    WriteReply {
        /// The operation.
        op: OpId,
        /// How it ended.
        result: WriteResult,
    },
    /// Join all of these objects into your copies, or none.
    WriteGroup(Box<WriteGroup>),
    /// The result of each write of a [`Message::WriteGroup`].
    WriteGroupReply(Vec<(OpId, WriteResult)>),
    /// Tell me of your copy.
    Read {
        /// Answer to this.
        op: OpId,
        /// Where the key lives.
        namespace: NamespaceId,
        /// The key.
        key: Bytes,
        /// How much of it.
        want: Want,
        /// Whether a client uses the key with this read.
        is_use: bool,
        /// Milliseconds that the asker still waits.
        budget_ms: u32,
    },
    /// What a replica holds.
    ReadReply {
        /// The operation.
        op: OpId,
        /// What it holds.
        result: ReadResult,
        /// Whether it had to wait for its disk.
        from_disk: bool,
    },
    /// Coordinate this in my place: you are the key's first reachable owner.
    Forward {
        /// Answer to this.
        op: OpId,
        /// What the client asked. Boxed, as what else is large and rare, because messages move often.
        request: Box<Request>,
        /// Milliseconds that the asker still waits.
        budget_ms: u32,
        /// What key and value may have together where the client asked, in bytes; 0 if that is not said.
        pair_bytes_max: u64,
    },
    /// How a forwarded request ended.
    ForwardReply {
        /// The operation.
        op: OpId,
        /// How it ended.
        outcome: Outcome,
    },
    /// List keys of a partition.
    Keys {
        /// Answer to this.
        op: OpId,
        /// Of this namespace.
        namespace: NamespaceId,
        /// Of this partition.
        partition: Partition,
        /// From this hash on.
        from_hash: u32,
        /// About so many.
        limit: u16,
        /// Milliseconds that the asker still waits.
        budget_ms: u32,
    },
    /// Keys of a partition.
    KeysReply {
        /// The operation.
        op: OpId,
        /// The page.
        result: Result<KeyEntries, Why>,
    },
    /// How many values do you hold?
    Count {
        /// Answer to this.
        op: OpId,
        /// Of this namespace.
        namespace: NamespaceId,
        /// From this partition on.
        from: Partition,
        /// Milliseconds that the asker still waits.
        budget_ms: u32,
    },
    /// How many values a replica holds.
    CountReply {
        /// The operation.
        op: OpId,
        /// The page.
        result: Result<ValueSums, Why>,
    },
    /// How busy are you, and with what?
    Heat {
        /// Answer to this.
        op: OpId,
    },
    /// How busy a node is.
    HeatReply {
        /// The operation.
        op: OpId,
        /// What it says.
        report: Box<HeatReport>,
    },
    /// Let us compare what we hold: a question of anti-entropy.
    Exchange {
        /// Answer to this.
        op: OpId,
        /// On what terms.
        terms: Terms,
        /// The question.
        ask: Box<Ask>,
    },
    /// The answer to a [`Message::Exchange`].
    ExchangeReply {
        /// The operation.
        op: OpId,
        /// The answer.
        result: Result<Answer, Why>,
    },
    /// I have started, and serialise updates again: send me those of keys whose owner I am before you.
    Handover {
        /// The operation.
        op: OpId,
    },
    /// The answer to a [`Message::Handover`]: those that I had taken are done.
    HandedOver {
        /// The operation.
        op: OpId,
    },
    /// I have met all founding members, and this is the hash of what they are.
    Founding {
        /// Hash of the founding record.
        digest: u64,
    },
    /// In every partition that I own, I hold everything stamped up to this time that any owner held, or something newer.
    /// Zero takes back what I said before.
    Complete {
        /// Up to when.
        until: Hlc,
    },
    /// I have no cluster, have met the members of yours, and want to be one.
    Join,
    /// This is the version of the cluster record by which I act from now on.
    Adopted {
        /// The version.
        version: u64,
    },
    /// So much of what moves to me by this version of the record is not here yet; or, if I leave, so much I owe to others.
    Moving {
        /// The version.
        version: u64,
        /// How far I am.
        progress: MoveProgress,
    },
    /// The sender has checked a namespace that this version of the record switches to one slot.
    Checked {
        /// The version.
        version: u64,
        /// The namespace.
        namespace: NamespaceId,
        /// Whether the sender holds no live value of it, and owes none to another node.
        is_empty: bool,
    },
    /// A vote on the next version of the cluster record.
    Vote {
        /// Which version.
        version: u64,
        /// The attempt.
        ballot: Ballot,
        /// What is said.
        vote: Box<Vote>,
    },
    /// The cluster record, for a node that has none or an older one.
    Record(Box<Record>),
    /// Part of what I know of all members. Joined, so order and repetition do not matter.
    Gossip(Vec<GossipEntry>),
    /// I am stopping and take nothing more from you. [`Message::DrainHeard`] answers it.
    Draining,
    /// I have heard that you drain: whatever comes from me after this I sent knowing it.
    DrainHeard,
    /// A message of a newer version; [`Message::Unsupported`] answers it if it carries an operation.
    Unknown {
        /// The operation, if the message carries one.
        op: Option<OpId>,
    },
    /// I do not understand the message that carried this operation.
    Unsupported {
        /// The operation.
        op: OpId,
    },
}

impl Message {
    /// How long the asker still waits, in milliseconds, if this asks for something that can come too late.
    pub(crate) fn budget_ms_mut(&mut self) -> Option<&mut u32> {
        match self {
            Self::Write { budget_ms, .. }
            | Self::Read { budget_ms, .. }
            | Self::Forward { budget_ms, .. }
            | Self::Keys { budget_ms, .. }
            | Self::Count { budget_ms, .. } => Some(budget_ms),
            Self::WriteGroup(group) => Some(&mut group.budget_ms),
            _ => None,
        }
    }
}

/// Something has been here for longer than anybody remembers.
pub const LONG_HELD: u32 = u32::MAX;

/// What became of a write at a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// The replica holds it (or in `siblings` more than it).
    Stored,
    /// The replica holds a later version (`lww` only).
    Superseded {
        /// Its time.
        by: Hlc,
        /// For so many milliseconds it has held something later, at the most; [`LONG_HELD`] if it does not know.
        held_ms: u32,
    },
    /// The replica did not take it.
    Refused(Why),
}

/// What members say to each other to agree on a version of the cluster record ([`moim_core::register`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Vote {
    /// Take part in no earlier attempt.
    Prepare,
    /// Promised; and this is what was accepted last.
    Promise(Option<(Ballot, Bytes)>),
    /// Accept this record.
    Accept(Bytes),
    /// Accepted.
    Accepted,
    /// A later attempt was promised to already.
    Refused(Ballot),
}

/// How much of an object a read wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// All of it.
    Object,
    /// [`moim_core::object::Object::digest`] only.
    Digest,
    /// All of it, from a node that is no owner but may keep it for one.
    Hinted,
    /// Only for how long no client has read it.
    Idle,
}

/// What a replica holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    /// The encoded object, `None` if never written.
    Object(Option<Bytes>),
    /// The digest, `None` if never written.
    Digest(Option<u128>),
    /// No client has read it there for at least this long.
    Idle {
        /// The time.
        seconds: u32,
    },
    /// The replica did not say.
    Refused(Why),
}

/// Keys of one replica in the order of their hashes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyEntries {
    /// Keys, the time of their newest write, and whether there is a live value.
    pub keys: Vec<(Bytes, Hlc, bool)>,
    /// All keys with hashes below this are listed; `None`: all keys.
    pub complete_below: Option<u32>,
}

/// Keys in one page at the most, whatever was asked: bounds a turn and a frame.
const PAGE_KEYS_MAX: u16 = 4_096;

/// Keys in one page at least, however few were asked for: keys of one hash must fit into one page, or some are passed over.
const PAGE_KEYS_MIN: u16 = 16;

const _: () =
    assert!(PAGE_KEYS_MIN <= PAGE_KEYS_MAX, "some page is neither too small nor too large");

/// How many keys a page has where so many were asked for.
pub(crate) fn clamp_limit(limit: u16) -> u16 {
    limit.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX)
}

/// What a replica holds, as the trees of anti-entropy sum it up, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ValueSums {
    /// Slices of partitions that are not empty.
    pub sums: Vec<(Partition, Slice, Cell)>,
    /// The first partition that is not in them; `None`: all are.
    pub next: Option<Partition>,
}

impl ValueSums {
    /// Of one partition.
    pub(crate) fn of(&self, partition: Partition) -> &[(Partition, Slice, Cell)] {
        let begin = self.sums.partition_point(|(other, ..)| *other < partition);
        let held = &self.sums[begin..];
        &held[..held.partition_point(|(other, ..)| *other == partition)]
    }
}
