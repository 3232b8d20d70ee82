//! The interface of a forced recovery, and of the hand-over by a removed node.
//!
//! `ring_change/recovery` carries out a recovery, and `replica/removal` the hand-over.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_storage::Family;

use crate::consensus::State;
use crate::disk::ListedPage;
use crate::failure::ReplicaError;
use crate::ids::OpId;
use crate::keyspace;
use crate::membership::MemberInfo;

/// A member counts as lost only when no survivor has been connected to it for this long, in
/// milliseconds.
pub const LOST_AFTER_MS: u64 = 10_000;

/// An operator's request to make the reachable members a cluster again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryRequest {
    /// Chosen by the caller, who asks [`crate::api::NodeApi::recovery_outcome`] for the result.
    pub id: u64,
    /// Whether to make the checks and the plan, but change nothing.
    pub is_dry_run: bool,
    /// The members that the operator knows to be lost. If given, the recovery is refused unless
    /// exactly these are unreachable.
    pub lost: Option<BTreeSet<NodeId>>,
}

/// The result of a [`RecoveryRequest`].
pub type RecoveryOutcome = Result<RecoveryPlan, RecoveryRefused>;

/// What a recovery does, and what it may lose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryPlan {
    /// The version of the record that the recovery makes.
    pub version: u64,
    /// The members that form the cluster afterwards.
    pub survivors: Vec<MemberInfo>,
    /// The survivors that have lost their disks, and get their votes back.
    pub emptied: BTreeSet<NodeId>,
    /// The members that are excluded.
    pub lost: Vec<MemberInfo>,
    /// The risk in each namespace.
    pub namespaces: Vec<NamespaceRisk>,
}

/// What a namespace may lose in a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceRisk {
    /// The name of the namespace.
    pub name: String,
    /// Whether the namespace is consistent.
    pub is_consistent: bool,
    /// The partitions in which it can have keys.
    pub partitions: u64,
    /// The partitions of which no survivor has a copy.
    pub without_copy: u64,
    /// The other partitions in which lost members could acknowledge a write without a survivor.
    pub may_lack_writes: u64,
}

/// Why a recovery is refused. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryRefused {
    /// The node that was asked cannot lead a recovery.
    #[error(
        "this node is not a serving member of a cluster: run the command on a surviving member"
    )]
    NotMember,
    /// The ordinary commands still work.
    #[error(
        "{reachable} of the {voters} voting members can be reached and can vote. That is a majority, so the cluster needs no \
         recovery: remove a member that is gone for good with `moim node remove`"
    )]
    MajorityReachable {
        /// The members that can vote.
        reachable: usize,
        /// All members that have a vote in the record.
        voters: usize,
    },
    /// A connected member did not answer.
    #[error(
        "node {0} is connected but does not answer, and every survivor must take part: try again, or stop that node if it \
         is to be given up"
    )]
    NoAnswer(NodeId),
    /// A survivor is starting, stopping, storing another record or taking part in another recovery.
    #[error(
        "node {0} is starting, stopping, adopting another cluster record or taking part in another recovery: try again in \
         some seconds"
    )]
    Busy(NodeId),
    /// A member that does not take part is, or just was, in contact with a survivor.
    #[error(
        "node {member} does not take part, but node {seen_by} was connected to it, or started, within the last {} s, and every \
         survivor must take part: restore the connections between the survivors, or stop node {member} and try again",
        LOST_AFTER_MS / 1_000
    )]
    InContact {
        /// The member that does not take part.
        member: NodeId,
        /// The survivor that has seen it.
        seen_by: NodeId,
    },
    /// The operator named a member as lost that answers.
    #[error("node {0} was named as lost, but it is running: stop it, or leave it out of the list")]
    NotLost(NodeId),
    /// An unreachable member was not named as lost.
    #[error(
        "node {0} cannot be reached and was not named as lost: start it, or add it to the list"
    )]
    NotNamed(NodeId),
    /// Only nodes that were joining are left.
    #[error(
        "only nodes that were still joining can be reached, and they own no data yet: start one of the earlier members, or \
         found a new cluster"
    )]
    NoOwner,
}

impl RecoveryRefused {
    /// Whether the same request may succeed some seconds later without the operator doing anything.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::NoAnswer(_) | Self::Busy(_) | Self::InContact { .. })
    }
}

/// A message between the survivors of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryMessage {
    /// Asks a member for its [`Standing`].
    Ask {
        /// The attempt.
        op: OpId,
        /// Whether the member must also stay at its version of the record for some seconds.
        holds: bool,
    },
    /// The answer to an `Ask`.
    Answer {
        /// The attempt.
        op: OpId,
        /// The member's state.
        standing: Standing,
    },
    /// Ends the hold of an attempt that was refused.
    Release {
        /// The attempt.
        op: OpId,
    },
    /// Asks for a chunk of stored records, even if they are damaged.
    Read(OpId, RawRead),
    /// The answer to a `Read`.
    Chunk(OpId, RawChunk),
}

/// A range of the records on an owner's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawRead {
    /// The kind of records.
    pub records: RawRecords,
    /// The first persisted key.
    pub from: Bytes,
    /// The exclusive end.
    pub to: Bytes,
}

/// The records that a [`RawRead`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RawRecords {
    /// Objects and rows.
    Data,
    /// The objects that a salvage has set aside, by their data keys.
    SetAside,
    /// Objects and rows, together with the state of this consistent group.
    Group(Place),
    /// The records of the writes that a salvage may have lost, together with the state of this group, if one is named.
    LostWrites(Option<Place>),
}

/// The first records of a [`RawRead`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawChunk {
    /// The records.
    pub listed: ListedPage,
    /// The sender's copy of the group after the read, if it has one.
    pub copy: Option<GroupCopy>,
    /// A number that grows whenever the salvage merge on the sender makes progress.
    pub progress: u64,
}

/// An owner's copy of a consistent group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupCopy {
    /// The state after the last entry that the owner has applied.
    pub applied: State,
    /// Whether it has accepted the next entry.
    pub has_accepted: bool,
    /// If its keys are damaged, the latest stamp among them.
    pub damaged_until: Option<Hlc>,
}

/// A member's state, as far as a recovery depends on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The version of its record.
    pub version: u64,
    /// The name of the disk that it has now.
    pub disk: u64,
    /// Whether it cannot take part at the moment.
    pub is_busy: bool,
    /// The members that it was connected to within [`LOST_AFTER_MS`].
    pub in_contact: BTreeSet<NodeId>,
    /// The consistent groups in which it has lost its votes or some of its keys, and the places whose only copy it has lost.
    pub without_vote: BTreeSet<Place>,
    /// Its refill, if that cannot finish without a recovery. Otherwise, the partitions whose groups
    /// are in a salvage merge. It has no partitions if only lost places need the recovery.
    pub blocked_refill: Option<BlockedRefill>,
    /// Whether a recovery needs no operator as far as this member is concerned. It then has all
    /// its data, or an intact old copy.
    pub may_merge: bool,
}

/// A refill that cannot finish, because other owners have lost data too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedRefill {
    /// All partitions that the refill has not finished.
    pub partitions: BTreeSet<Partition>,
    /// Whether the member has kept the undamaged records of those partitions.
    pub is_salvaged: bool,
}

/// The state of a node that was removed or excluded while it may have held the only copy of some
/// data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovalView {
    /// Whether a forced recovery has left the node out.
    pub is_excluded: bool,
    /// Whether there is nothing more to hand over.
    pub is_done: bool,
    /// What the hand-over waits for.
    pub wait: Option<RemovalWait>,
    /// The objects that all their new owners have acknowledged since this node started.
    pub handed_over: u64,
    /// Partitions with data that stays here, although none of their other owners is a member any
    /// more.
    pub kept_only_copies: u64,
    /// Partitions with data that stays here, and that may include writes which no remaining member
    /// received.
    pub kept_newer_copies: u64,
}

impl RemovalView {
    /// Whether the data directory may hold data that the cluster lacks.
    pub fn keeps_data(&self) -> bool {
        !self.is_done || self.kept_only_copies > 0 || self.kept_newer_copies > 0
    }
}

/// What holds up the hand-over by a removed node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemovalWait {
    /// The survivors are still moving partitions after a recovery.
    Recovery,
    /// An owner has not stored what it was sent.
    Owner(NodeId, ReplicaError),
    /// This node's disk could not be read.
    Disk(String),
}

impl fmt::Display for RemovalWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recovery => f.write_str("the survivors have not finished their recovery"),
            Self::Owner(node, why) => write!(f, "node {node} has not stored the data: {why}"),
            Self::Disk(error) => write!(f, "this node cannot read its data: {error}"),
        }
    }
}

impl RawRecords {
    /// Returns the family of these records, and the prefix that their keys have on disk.
    pub fn location(self) -> (Family, &'static [u8]) {
        match self {
            Self::Data | Self::Group(_) => (Family::Data, &[]),
            Self::SetAside => (Family::Meta, keyspace::META_SET_ASIDE),
            Self::LostWrites(_) => (Family::Meta, keyspace::META_LOST),
        }
    }

    /// The consistent group that these records belong to, if any.
    pub fn group(self) -> Option<Place> {
        match self {
            Self::Data | Self::SetAside => None,
            Self::Group(place) => Some(place),
            Self::LostWrites(group) => group,
        }
    }
}

impl GroupCopy {
    /// Orders the copies by their progress. Of two copies with the same entries, the intact one is better.
    pub fn rank(&self) -> impl Ord + use<> {
        let ((recoveries, index), is_intact) =
            (self.applied.progress(), self.damaged_until.is_none());
        let reached = if is_intact { index } else { (index + u64::from(self.has_accepted)).max(1) };
        (recoveries, reached, is_intact, index)
    }

    /// Returns the time up to which the copy has had all writes.
    pub fn time(&self) -> Hlc {
        self.applied.time.max(self.damaged_until.unwrap_or_default())
    }
}
