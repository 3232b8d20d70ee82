//! The entries of a consistent group's log, and the messages that its owners exchange. `consensus` has the protocol.

mod entry;

use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;

pub use entry::{Contents, Entry, LoggedChange, LoggedKind, RowWrite, State};

use crate::failure::Failure;
use crate::ids::OpId;
use crate::outcome::Outcome;
use crate::request::Request;

/// Identifies one attempt to lead a group. Ballots are ordered by their fields, so each new cluster record outranks all
/// earlier ballots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// The version of the cluster record, which determines the voters.
    pub record: u64,
    /// The number of the attempt.
    pub round: u64,
    /// The leader.
    pub node: NodeId,
    /// The leader's run. It keeps ballots unique even if the node has forgotten its earlier ones.
    pub run: u64,
}

impl Default for Ballot {
    fn default() -> Self {
        Self { record: 0, round: 0, node: NodeId(0), run: 0 }
    }
}

/// Identifies a client's request in all its attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestKey {
    /// The node that took the request from the client, and its run.
    pub origin: (NodeId, u64),
    /// A number that grows with each request of that run.
    pub number: u64,
}

/// A message about consistent groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsensusMessage {
    /// One attempt of a request. It is answered by [`Self::Answer`].
    Submit(OpId, Submission),
    /// The result of an attempt.
    Answer(OpId, Answer),
    /// A message between the owners of one group.
    Group(Place, GroupMessage),
    /// The index that the sender has applied in each group that it shares with the receiver. Unused groups are omitted.
    Progress(Vec<(Place, u64)>),
}

/// A request on its way to the leader of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission {
    /// The group.
    pub place: Place,
    /// The request's identity.
    pub id: RequestKey,
    /// Any entry that contains the request has at least this time, so older entries need not be searched.
    pub stamp: Hlc,
    /// The request. `None` asks only for a node that has every acknowledged write on its disk.
    pub request: Option<Arc<Request>>,
    /// The size limit for key and value on the client's node.
    pub pair_bytes_max: u64,
    /// The time left until the sender's deadline, in milliseconds.
    pub budget_ms: u32,
    /// How the receiver must treat the request.
    pub route: Route,
}

impl Submission {
    pub(crate) fn has_listings(&self) -> bool {
        self.request.as_ref().is_some_and(|it| it.action.has_listings())
    }
}

/// How an owner treats a [`Submission`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// It leads the group, or relays the request to the current leader.
    Direct,
    /// It leads the group. The request has been relayed for a client of this node.
    Relayed(NodeId),
    /// It answers a read from its own copy, if it has applied the writes up to this stamp.
    Local(Hlc),
}

/// The result of one attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The request has run, and the log then had this time.
    Done(Hlc, Reply),
    /// This attempt has done nothing and never will. Another owner may serve the request.
    Refused,
    /// Like [`Self::Refused`], but the client should get this failure.
    Rejected(Failure),
    /// Like [`Self::Refused`], because the request's stamp is older than the log or ahead of the leader's clock. The
    /// leader would accept this stamp.
    Restamp(Hlc),
    /// The attempt may have been proposed.
    Unknown,
    /// This owner's log does not reach back to the position of a watch.
    Gap,
    /// Like [`Self::Refused`]. The request needs more time here, because a wide step has locked one of its keys.
    Locked,
}

/// The result of a request that has run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The outcome for the client.
    Outcome(Outcome),
    /// The encoded object that a read has found, and the group's time in Unix milliseconds.
    Object(Option<Bytes>, u64),
    /// This node has every acknowledged write on its disk.
    Current(NodeId),
}

/// A message between the owners of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupMessage {
    /// Asks for a promise to reject lower ballots at all later indexes.
    Prepare(Round),
    /// Answers [`Self::Prepare`]. The number is the voter's wall clock, in Unix milliseconds.
    Promise(Round, u64, Promise),
    /// Asks the owner to accept an entry, or only to confirm the ballot if there is none. The number is the last index
    /// that was chosen under this ballot.
    Accept(Round, u64, Option<Arc<Entry>>),
    /// Answers [`Self::Accept`]. The number is the voter's wall clock, in Unix milliseconds.
    Accepted(Round, u64),
    /// Rejects the first ballot. The second is the one that the voter has promised.
    Reject(Ballot, Ballot),
    /// The entry that was proposed for this index under this ballot is chosen.
    Chosen(Ballot, u64),
    /// Asks for the entries after this index.
    Fetch(u64),
    /// Chosen entries in order, and the index that the sender has applied. There are none if the sender has no later
    /// entry, or if its log does not reach back far enough.
    Entries(Vec<Arc<Entry>>, u64),
    /// Asks for an entry after this index, even an empty one.
    WantEntry(u64),
    /// Asks the leader to delete the keys that have expired. The sender has applied this index.
    WantSweep(u64),
    /// Asks for a chunk of the group's keys, from this persisted key on. It is empty for the first chunk.
    WantChunk(OpId, Bytes),
    /// Answers [`Self::WantChunk`]. `None` means that the sender cannot supply chunks.
    Chunk(OpId, Option<Chunk>),
}

/// Identifies a round of votes. Each vote repeats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The number of the round under that ballot.
    pub number: u64,
    /// When the leader sent the message, on its monotonic clock.
    pub sent_mono_ms: u64,
}

/// The state that an owner reports to a new leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The state after the last entry that it has applied.
    pub applied: State,
    /// The entry that it has accepted for the next index.
    pub accepted: Option<(Ballot, Arc<Entry>)>,
    /// Whether it may have forgotten votes.
    pub has_lost_votes: bool,
    /// Whether it has dropped its keys for a copy.
    pub is_copying: bool,
}

/// A part of a group's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Persisted keys with their values.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The persisted key at which the next chunk starts, or `None` after the last chunk.
    pub next: Option<Bytes>,
    /// The state that was durable before the chunk was read.
    pub before: State,
    /// The index that was applied after the chunk was read.
    pub after: u64,
}
