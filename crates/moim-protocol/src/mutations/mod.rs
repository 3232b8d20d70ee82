//! Deliberate bugs, with which the simulator tests its own checkers. A server never enables one.
//!
//! When you read the node, take `keeps(rule)` as always true, and `has_bug(mutation)` as always false.

pub mod collections;
mod pages;
mod switch;

pub use self::pages::PageMutation;
pub use self::switch::{Bugs, ProtocolRule};
use crate::rule::{EvictionRule, FenceRule, LeaseRule, RegionRule, Rule, Safeguard, WideRule};

/// Deliberate bugs that the simulator enables one at a time, to prove that its checkers catch them.
/// No configuration can enable them, and `xtask tidy` checks that the server does not refer to
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A write is acknowledged before it is synced (breaks INV-2).
    AckBeforeSync,
    /// A restarted node reuses its old epoch (breaks INV-3). The simulator starts the node with its
    /// previous run number, so that its serials and counters continue from what its disk holds.
    ReuseEpoch,
    /// A write succeeds with one acknowledgement fewer than W.
    WriteQuorumShort,
    /// A join keeps only the newest sibling (breaks INV-4).
    DropConcurrentSibling,
    /// A replica reports a write as stored although it holds a later version.
    HideSuperseded,
    /// Fallbacks drop their hints instead of handing them off (breaks INV-5).
    DropHints,
    /// Tombstones and headers are removed after a few seconds, even if some owners have not
    /// received them (breaks INV-7).
    RetireTombstonesByAge,
    /// Read repair writes a value as if it were new, even if a deletion has superseded it (breaks
    /// INV-7).
    RepairResurrects,
    /// A single reporter marks a member down, and its suspicion outlives the heartbeat that it
    /// refers to. A member that one node cannot reach then flaps between up and down for the whole
    /// cluster.
    OneReporter,
    /// Expiry slices that have passed stay in the Merkle trees and are compared. Replicas that
    /// reclaimed the values at different times then never agree.
    ExpiryStaysInTrees,
    /// One node acknowledges data that its disk has not synced (breaks INV-2). The simulator
    /// enables this only on the node with the lowest id.
    FsyncSkippedOnOneNode,
    /// A chunk of a backup ignores hints.
    BackupSkipsHints,
    /// A chunk of a backup asks for hints after it has asked the owners.
    BackupReadsHintsLast,
    /// A chunk of a backup does not hold back the low watermark.
    BackupHoldsNoWatermark,
    /// A chunk of a backup does not fetch the copies whose digests differ.
    BackupTrustsOneOwner,
    /// A chunk of a backup joins only the live copies of a key.
    BackupIgnoresDeletions,
    /// A chunk of a backup succeeds although W machines have not answered.
    BackupToleratesSilence,
    /// A chunk of a backup uses a hint that the owners would reject as forgotten.
    BackupKeepsForgottenHints,
    /// A node goes on delivering messages to its subscribers after it has missed some.
    GapsIgnored,
    /// Every owner announces that a key has expired.
    ExpiryByEveryOwner,
    /// An owner announces each deadline that a key has had, without reading the key.
    ExpiryUnread,
    /// An expired key is not announced if a client overwrites it first.
    OverwriteHidesExpiry,
    /// A node that restarts does not load its deadline rows.
    DeadlinesLost,
    /// Steps do not remove the expired fields of a hash.
    ExpiredFieldsKept,
    /// A read that needs every copy fails at once if merging them takes more than one turn.
    MergeUnawaited,
    /// A restarted node serialises updates at once, although another node may still be serialising
    /// the same keys.
    SerialiseAtOnce,
    /// A revision is ordered like a blind write, so it supersedes every write with an earlier
    /// timestamp.
    RevisionsAsWrites,
    /// A revision of a missing key is ordered at time zero, below deletions that have been
    /// forgotten.
    RevisionsOfNothingFirst,
    /// A revision of a version that a newer write has replaced is reported as superseded, as a
    /// blind write would be, and is decided again.
    RevisionsTold,
    /// A change of only the deadline ranks like a change of the value, and so undoes earlier ones.
    RefreshesAsChanges,
    /// Owners forget replaced versions at once, and report a write as superseded although they had
    /// stored it.
    DisplacedForgotten,
    /// A later version is treated as older than the write that it supersedes, although its owner
    /// reports that it arrived after that write began.
    LaterUndated,
    /// A write is restamped as soon as one replica reports a later version, although other replicas
    /// may already have served it.
    RestampAtOnce,
    /// A read returns the version that it found although owners hold later versions.
    ReadsContent,
    /// A read writes its result back only to as many owners as later reads require, not to a
    /// majority.
    WriteBackFew,
    /// The node that serialises a key may read it without consulting its own copy.
    OwnCopySkipped,
    /// The keys that a transaction watched are not checked for changes.
    WatchedIgnored,
    /// A replica answers coordinators that still use an older ring.
    OldRingsAnswered,
    /// During a ring change, quorums count only the current owners and ignore the next owners.
    NextOwnersIgnored,
    /// A node reports at once that it has received all partitions that move to it.
    MovedAtOnce,
    /// A read shares a quorum read that had already begun when it arrived.
    LateReadersJoin,
    /// The writes of a step travel key by key, so a crash can leave some of them unwritten.
    StepsKeyByKey,
    /// A replica applies a delta although its copy is not the state that the delta was made from.
    DeltaOnAnyState,
    /// A node that fetches a large collection takes its first chunk for all of it.
    ChunksUnaccounted,
    /// The rows of removed elements stay on disk.
    RowsLeftBehind,
    /// A node writes a paged state although it has stored a later version than the state was made from.
    PagesAfterAnyVersion,
    /// A node leaves the staged versions of a volume on disk when it abandons them.
    StagedPagesKept,
    /// A node deletes the pages that a staged version has dropped, although the stored version needs them.
    StagedGarbageCollected,
    /// A node does not delete the pages that its versions have dropped.
    GarbageKept,
    /// A node breaks another rule of volumes.
    Pages(PageMutation),
    /// An element is ordered by its own time instead of its base, so it outlives a `DEL` that it has not seen.
    ElementsRankedByTime,
    /// A new collection replaces one that another node has started concurrently.
    CollectionsOutrank,
    /// Removing the last element of a collection writes a deletion.
    EmptiedIsDeleted,
    /// A collection does not record how complete its writer was, so an earlier life of the key can come back.
    CompleteUnrecorded,
    /// A node continues its epoch in a collection that lacks its latest write.
    EpochAlwaysContinued,
    /// An expired collection is forgotten although another owner may have moved its deadline.
    ExpiredForgottenEarly,
    /// A write neither records the increments that it removes nor keeps expired elements.
    HistoryUnrecorded,
    /// A share of a counter is named by its node alone, so a new share replaces one that the node has lost.
    SharesUndated,
    /// A node continues its share of a counter although it has lost a write of that share.
    SharesAlwaysContinued,
    /// A node assumes that its own copy has stored each collection that it has written.
    OwnCopyAssumed,
    /// The node that receives an update runs it, instead of the slot's first owner.
    UpdatesAnywhere,
    /// A write to an expired collection removes the elements that it sees, instead of deleting the key first.
    ExpiredElementsRemoved,
    /// The deletion of an expired collection is stamped when the key is written again, instead of at the deadline.
    RestartStampedLate,
    /// A read treats a key as missing although only fallbacks have said so.
    FallbacksKnowAbsence,
    /// A refilled owner does not take over how complete its sources were.
    CompleteNotInherited,
    /// A replica that has forgotten a collection drops the old elements of an incoming one, and keeps the rest.
    ForgottenByElement,
    /// Every node generates the ids of stream entries as the first owner does.
    IdsShareLane,
    /// An owner does not tell waiting nodes that their key has received an element.
    WakeUpsDropped,
    /// The owners load a large collection only when its write arrives.
    OwnersLoadLate,
    /// Consistent namespaces break this rule.
    Without(Rule),
    /// Fenced steps break this rule.
    Unfenced(FenceRule),
    /// Wide steps break this rule.
    Unlocked(WideRule),
    /// Eviction breaks this rule.
    Evicting(EvictionRule),
    /// Read leases break this rule.
    Lease(LeaseRule),
    /// The groups within a region break this rule.
    Regional(RegionRule),
    /// A node lacks this safeguard.
    Unguarded(Safeguard),
}

impl Mutation {
    /// Every mutation, including one for each rule in [`crate::rule`].
    pub fn all() -> impl Iterator<Item = Self> {
        let of_fences = FenceRule::ALL.iter().copied().map(Self::Unfenced);
        MUTATIONS
            .into_iter()
            .chain(Rule::ALL.iter().copied().map(Self::Without))
            .chain(PageMutation::ALL.iter().copied().map(Self::Pages))
            .chain(of_fences)
            .chain(LeaseRule::ALL.iter().copied().map(Self::Lease))
            .chain(RegionRule::ALL.iter().copied().map(Self::Regional))
            .chain(EvictionRule::ALL.iter().copied().map(Self::Evicting))
            .chain(WideRule::ALL.iter().copied().map(Self::Unlocked))
            .chain(Safeguard::ALL.iter().copied().map(Self::Unguarded))
    }
}

/// The mutations that affect available namespaces.
pub const MUTATIONS: [Mutation; 68] = [
    Mutation::AckBeforeSync,
    Mutation::ReuseEpoch,
    Mutation::WriteQuorumShort,
    Mutation::DropConcurrentSibling,
    Mutation::HideSuperseded,
    Mutation::DropHints,
    Mutation::RetireTombstonesByAge,
    Mutation::RepairResurrects,
    Mutation::OneReporter,
    Mutation::ExpiryStaysInTrees,
    Mutation::FsyncSkippedOnOneNode,
    Mutation::BackupSkipsHints,
    Mutation::BackupReadsHintsLast,
    Mutation::BackupHoldsNoWatermark,
    Mutation::BackupTrustsOneOwner,
    Mutation::BackupIgnoresDeletions,
    Mutation::BackupToleratesSilence,
    Mutation::BackupKeepsForgottenHints,
    Mutation::GapsIgnored,
    Mutation::ExpiryByEveryOwner,
    Mutation::ExpiryUnread,
    Mutation::OverwriteHidesExpiry,
    Mutation::DeadlinesLost,
    Mutation::ExpiredFieldsKept,
    Mutation::MergeUnawaited,
    Mutation::SerialiseAtOnce,
    Mutation::RevisionsAsWrites,
    Mutation::RevisionsOfNothingFirst,
    Mutation::RevisionsTold,
    Mutation::RefreshesAsChanges,
    Mutation::DisplacedForgotten,
    Mutation::LaterUndated,
    Mutation::RestampAtOnce,
    Mutation::ReadsContent,
    Mutation::WriteBackFew,
    Mutation::OwnCopySkipped,
    Mutation::WatchedIgnored,
    Mutation::OldRingsAnswered,
    Mutation::NextOwnersIgnored,
    Mutation::MovedAtOnce,
    Mutation::LateReadersJoin,
    Mutation::StepsKeyByKey,
    Mutation::DeltaOnAnyState,
    Mutation::ChunksUnaccounted,
    Mutation::RowsLeftBehind,
    Mutation::PagesAfterAnyVersion,
    Mutation::StagedPagesKept,
    Mutation::StagedGarbageCollected,
    Mutation::GarbageKept,
    Mutation::ElementsRankedByTime,
    Mutation::CollectionsOutrank,
    Mutation::EmptiedIsDeleted,
    Mutation::CompleteUnrecorded,
    Mutation::EpochAlwaysContinued,
    Mutation::ExpiredForgottenEarly,
    Mutation::HistoryUnrecorded,
    Mutation::SharesUndated,
    Mutation::SharesAlwaysContinued,
    Mutation::OwnCopyAssumed,
    Mutation::UpdatesAnywhere,
    Mutation::ExpiredElementsRemoved,
    Mutation::RestartStampedLate,
    Mutation::FallbacksKnowAbsence,
    Mutation::CompleteNotInherited,
    Mutation::ForgottenByElement,
    Mutation::IdsShareLane,
    Mutation::WakeUpsDropped,
    Mutation::OwnersLoadLate,
];
