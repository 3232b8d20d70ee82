//! The questions with which a router lists the keys of a namespace at one moment. `moim-router/src/keyspace/moment` has the
//! protocol.

use bytes::Bytes;
use moim_core::{NamespaceId, NodeId};

/// A member forgets a moment this long after its last question, in milliseconds.
pub const LEASE_MS: u64 = 10_000;

/// The hold of a switch lasts this many milliseconds, unless all members have switched or cannot reach the old keys.
pub const SWITCH_MS: u64 = 9_000;

/// The ends of a question or an answer. Any other node passes the message on, so that it can go round a failed link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    /// The node that asks.
    pub router: NodeId,
    /// The node that answers.
    pub member: NodeId,
}

/// A router's question to one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// A random number that identifies the moment.
    pub id: u64,
    /// The origin of the namespace.
    pub origin: NamespaceId,
    /// The step that the router asks the member to take.
    pub step: Step,
}

/// A step of the protocol that a router asks of a member. The router may repeat each step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Record which keys with this prefix appear in this generation, or vanish from it.
    Begin(NamespaceId, Bytes),
    /// Answer when this moment may hold the namespace. Only one member is asked.
    Turn {
        /// Whether no other moment may hold it at the same time.
        is_exclusive: bool,
    },
    /// Hold the clients' requests, and answer when the running updates have ended.
    Hold {
        /// As in [`Self::Turn`].
        is_exclusive: bool,
        /// The members that do not hold their clients. Their messages must wait too.
        absent: Vec<NodeId>,
    },
    /// Like an exclusive hold, but it begins only when the namespace has another generation. The requests for the former one must not
    /// wait, because they would then run after the switch. A later [`Self::Hold`] waits for their end.
    ///
    /// The number is 0 at first. Just before the commit, the router repeats the step with the token of the replacement.
    /// That reserves the hold for [`SWITCH_MS`].
    Switch(u64),
    /// Return the recorded keys.
    Changes {
        /// The position that the member's last answer had.
        since: u64,
        /// Whether the member must still have its hold.
        is_held: bool,
        /// The keys that may expire within this many milliseconds count as changed too.
        ahead_ms: u32,
    },
    /// Keep the hold for this many milliseconds even if the router falls silent, because its write may still take effect.
    Reserve(u32),
    /// End the turn and the hold.
    Release,
    /// Renew the lease.
    Keep,
    /// Forget the moment.
    End,
}

impl Step {
    /// Whether the member answers.
    pub fn has_answer(&self) -> bool {
        !matches!(self, Self::Keep | Self::End)
    }

    /// Whether the step runs even if its client has left. These steps finish a switch or end a hold, which other clients wait for.
    /// A release does not run, because that client's write ends before its deadline and may still take effect.
    pub fn outlives_client(&self) -> bool {
        matches!(self, Self::Hold { .. } | Self::End)
    }
}

/// A member's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The member has done the step. After a release, this confirms that its hold has lasted.
    Done,
    /// The answer to [`Step::Begin`] and [`Step::Changes`].
    Changes {
        /// The keys that have appeared or vanished.
        keys: Vec<Bytes>,
        /// The position after them.
        until: u64,
        /// Whether the member has stored all writes that it has voted for.
        is_settled: bool,
    },
    /// The turn or the hold has not begun in time.
    Busy,
    /// The member has lost the moment, its hold or some of its changes.
    Lost,
    /// The member is connected, but does not answer.
    Silent,
    /// The member is not connected.
    Down,
}
