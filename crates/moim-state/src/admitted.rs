//! A client request that has passed admission, with its owners, levels and deadline, and the
//! version that it writes. The coordinator and the replica share these types.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::{Ancestors, Content, ItemMeta};
use moim_core::quorum::Level;
use moim_protocol::api::{Failure, Intent, Outcome, ReplicaError};
use moim_protocol::message::Message;
use moim_protocol::message::fence::{FenceMessage, Pass};
use moim_protocol::namespace::Conflict;
use moim_protocol::route::{Replication, Voting};
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use smallvec::SmallVec;

use crate::owners::{Centres, OwnerSets, Owners, Voters};

/// An admitted request: its key, owners, policy, levels and deadline.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct AdmittedRequest {
    pub target: Target,
    /// The version of the cluster record that the owners were taken from.
    pub record: u64,
    pub owners: Owners,
    /// Which of the owners are current owners and which are next owners.
    pub sets: OwnerSets,
    /// The owners in each data centre, if the namespace counts data centres.
    pub centres: Centres,
    /// The owners that vote on its steps.
    pub voting: Voting,
    pub placing: Placing,
    pub conflict: Conflict,
    /// Whether fallbacks may stand in for owners.
    pub sloppy: bool,
    pub r: Level,
    pub w: Level,
    /// The namespace's default read and write levels.
    pub usual: (Level, Level),
    /// The size limit for key and value together, in bytes, as set on the node that the client
    /// asked.
    pub pair_bytes_max: u64,
    pub deadline_mono_ms: u64,
    /// Whether its client has left the timeout to the node.
    pub has_default_timeout: bool,
    pub started_mono_ms: u64,
    /// When the request was admitted, in Unix milliseconds. A read sees the keys that have not expired by then.
    pub admitted_wall_ms: u64,
    /// When the request began, in hybrid time. Every object that it sends was stamped or read later
    /// (see `stability`).
    pub begun: Hlc,
    /// Whether the request's reads count as a use of the key.
    pub is_use: bool,
    /// Whether a read brings the elements of a large collection to this node.
    pub wants_elements: bool,
    /// Set for a write that replicas must store together with the other writes of its step.
    pub atomic: Option<AtomicWriteId>,
    /// Whether the write only removes data, so that replicas may store it in the margin of a full disk.
    pub frees_room: bool,
    /// Whether a timeout counts against the peer. Among the keys that a step reads or writes
    /// together, only the first counts. Otherwise one request with a short timeout would get
    /// healthy peers skipped.
    pub counts_misses: bool,
    /// Whether the request runs in a fenced step.
    pub is_fenced: bool,
    /// How often the read has started again because its result was replaced during the write-back, or
    /// because its copies had to be merged.
    pub rereads: u8,
    pub lock: LockState,
    /// Set for the reads of a step that latches its keys, and for the reads that repair a dropped
    /// vote.
    pub pass: Option<Arc<Pass>>,
}

/// The facts from which a request gets its voters and its list of owners (`quorums/voting`).
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct Placing {
    /// The namespace's copies and levels under the request's record.
    pub replication: Replication,
    pub rule: VotingRule,
    /// Whether the client has set a local write level, or the request only reads at a local level.
    pub has_local_level: bool,
    /// Whether all levels that the request uses are local.
    pub is_all_local: bool,
    /// Whether the request is on its way to a group or in one. It then keeps its voters.
    pub is_in_group: bool,
    /// Whether the list has only the owners in this data centre. The request then runs as in a
    /// cluster of one region.
    pub is_narrow: bool,
    /// The read and write levels that a regional group has replaced with local ones.
    pub wider_levels: Option<(Level, Level)>,
}

/// How a request gets its voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VotingRule {
    /// From the levels.
    Levels,
    /// It uses a hidden key that all regions share, for a wide step that is fenced or merges.
    SharedKey {
        is_merging: bool,
    },
    Fixed(Voting),
}

/// Whether a read or a plain write has met the lock of a wide step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockState {
    Unseen,
    /// So many replies were marked. The flag says whether a reply has reported a prepared part.
    Met(u8, bool),
}

/// Identifies the writes of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AtomicWriteId(pub NonZeroU64);

impl AdmittedRequest {
    /// The number of owners that must answer a read.
    #[inline]
    pub fn needs_r(&self) -> u8 {
        self.needs(self.r)
    }

    /// The number of owners that must store a write to guarantee that its level is reached.
    pub fn needs_w(&self) -> u8 {
        self.needs(self.w)
    }

    fn needs(&self, level: Level) -> u8 {
        if self.sets.is_moving() || !self.centres.is_empty() {
            return self.needs_of_groups(level);
        }
        level.resolve(self.sets.in_force)
    }

    /// The number of owners that a level needs during a ring change, or when data centres are
    /// counted.
    #[inline(never)]
    fn needs_of_groups(&self, level: Level) -> u8 {
        let threshold = |voters: &Voters| voters.threshold(|copies| level.resolve(copies));
        self.sets.voters_for(level, &self.centres).iter().map(threshold).sum()
    }

    /// Whether reads and writes at the namespace's default levels overlap among `copies` replicas.
    pub fn is_strong(&self, copies: u8) -> bool {
        let (r, w) = self.usual;
        r.resolve(copies).saturating_add(w.resolve(copies)) > copies
    }

    /// The copies in force, and the namespace's default levels.
    #[inline]
    pub fn replication(&self) -> Replication {
        self.placing.replication
    }

    /// Whether a group decides the request's steps.
    pub fn has_fenced_steps(&self) -> bool {
        self.voting != Voting::Merging
    }

    /// Whether the request's owners are exactly the voters of a group.
    #[inline]
    pub fn asks_voters(&self) -> bool {
        self.voting == Voting::Global || self.placing.is_narrow
    }

    /// Whether the namespace counts data centres and has owners in this one. Without local owners,
    /// local levels mean the plain ones.
    pub fn has_near_owners(&self) -> bool {
        self.placing.is_narrow || self.centres.first().is_some_and(|&own| own != 0)
    }

    /// The owners that a read may ask: all of them, or those in this data centre.
    pub fn read_owners(&self) -> impl Iterator<Item = NodeId> {
        let are_all = self.centres.is_empty();
        let groups =
            if are_all { SmallVec::new() } else { self.sets.voters_for(self.r, &self.centres) };
        let is_reader = move |at: usize| are_all || groups.iter().any(|voters| voters.has(at));
        self.owners
            .iter()
            .enumerate()
            .filter(move |(at, _)| is_reader(*at))
            .map(|(_, &owner)| owner)
    }

    /// The number of current owners that a read may ask, and the number that must answer.
    pub fn readers_in_force(&self) -> (u8, u8) {
        let groups = self.sets.voters_for(self.r, &self.centres);
        let counts = groups.iter().map(|voters| voters.count());
        counts.fold((0, 0), |(all, needed), count| (all + count, needed + self.r.resolve(count)))
    }

    /// How long the client has waited.
    pub fn waited_ms(&self, mono_ms: u64) -> u32 {
        let waited_ms = mono_ms.saturating_sub(self.started_mono_ms);
        u32::try_from(waited_ms).unwrap_or(u32::MAX)
    }
}

/// Adds a pass to a read or a write-back, if its request has one.
#[inline]
pub fn passing(pass: Option<&Pass>, message: Message) -> Message {
    match pass {
        None => message,
        Some(&pass) => Message::Fence(Box::new(FenceMessage::Passing(pass, Box::new(message)))),
    }
}

/// The contents of a new version.
#[derive(Debug)]
pub struct NewVersion<V = Bytes> {
    pub content: Content<V>,
    /// The expiry time in Unix milliseconds, or 0 for never.
    pub expires_ms: u64,
    /// For a revision, the earlier writes by which it ranks.
    pub base: Option<Ancestors>,
    /// For a deletion that found nothing, the time of the last write that changed the key.
    pub unchanged_since: Option<Hlc>,
    /// The value's Memcached flags and nonce.
    pub item: ItemMeta,
}

impl<V> NewVersion<V> {
    pub fn independent(content: Content<V>, expires_ms: u64) -> Self {
        Self { content, expires_ms, base: None, unchanged_since: None, item: ItemMeta::NONE }
    }
}

impl NewVersion {
    pub fn deletion() -> Self {
        Self::independent(Content::Deleted, 0)
    }

    pub fn value(value: Bytes, expires_ms: u64) -> Self {
        Self::independent(Content::Value(value), expires_ms)
    }
}

/// A write from the coordinator to this node's own replica.
#[derive(Debug)]
pub struct OwnWrite {
    pub target: Target,
    pub stored: StoredObject,
    /// Whether the write passed admission. The replica then does not reject it as overload, even if
    /// the disk has fallen behind since, because the next update of the key builds on this node's
    /// copy.
    pub is_admitted: bool,
    /// Whether the other owners will probably complete the write, so that this copy may wait to share a sync.
    pub may_wait: bool,
}

/// The outcome of an operation for which too few replicas answered.
pub fn unavailable(
    intent: Intent,
    level: Level,
    (needed, got): (u8, u8),
    missing: impl Iterator<Item = (NodeId, ReplicaError)>,
) -> Outcome {
    Outcome::Failed(Failure::Unavailable { intent, level, needed, got, missing: missing.collect() })
}
