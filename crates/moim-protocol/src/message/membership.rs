//! The messages about the cluster's members and its record.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::register::Ballot;

use crate::membership::{ClusterRecord, LifetimeReport, Settings};
use crate::recovery::RecoveryMessage;
use crate::status::MoveProgress;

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
    /// Reports how long the sender's values can live.
    Lifetimes(Box<LifetimeReport>),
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
