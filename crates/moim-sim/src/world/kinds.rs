//! The kinds of messages that a link can lose selectively. Losing only votes, or only the news that an entry is chosen,
//! quickly leads to states that ordinary faults reach only rarely.

use moim_protocol::consensus::{ConsensusMessage, GroupMessage};
use moim_protocol::lease::LeaseMessage;
use moim_protocol::message::fence::{CallBody, FenceMessage, GroupMessage as Fenced};
use moim_protocol::message::wide::WideMessage;
use moim_protocol::message::{MembershipMessage, Message};

/// A kind of message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A request on its way to a leader.
    Submit,
    /// A leader's answer to a request.
    Answer,
    Prepare,
    Promise,
    Accept,
    Accepted,
    /// The news that an entry is chosen, or that an owner is ahead.
    Chosen,
    /// Entries for an owner that is behind, or the messages that settle its vote on a fenced step.
    Entries,
    /// A page of a copy, or the news that an owner has stored a fenced step.
    Page,
    /// Any message about consistent groups or fenced steps.
    Consensus,
    /// A cluster record, or the news that a node has adopted one.
    Record,
    /// A vote on the next cluster record.
    RecordVote,
    /// A node's progress in a ring change.
    Moving,
    /// Elements of a large collection that a node is fetching. Only scenarios lose these.
    #[cfg(test)]
    Elements,
    /// A node's clock reading. Only scenarios lose these.
    #[cfg(test)]
    Pulse,
    /// A plain read or write.
    Plain,
    /// A request on its way to a merging step.
    #[cfg(test)]
    Forward,
    /// A message about a cut, or about the moment of a listing.
    #[cfg(test)]
    Cut,
    /// A question of anti-entropy.
    Exchange,
    /// A message about sizes or evictions.
    Limits,
    /// A plain write or a write-back.
    Write,
    /// A message from the grantor of a read lease.
    Grant,
    /// The request to release a read lease.
    Revoke,
}

impl Kind {
    fn of_call(body: &CallBody) -> Self {
        match body {
            CallBody::Attempt(_) | CallBody::Poll(..) => Self::Submit,
            CallBody::Answer(..) | CallBody::Undeliverable => Self::Answer,
        }
    }

    pub(crate) const ALL: [Self; 13] = [
        Self::Submit,
        Self::Answer,
        Self::Prepare,
        Self::Promise,
        Self::Accept,
        Self::Accepted,
        Self::Chosen,
        Self::Entries,
        Self::Page,
        Self::Consensus,
        Self::Record,
        Self::RecordVote,
        Self::Moving,
    ];

    fn of_vote(message: &Fenced) -> Option<Self> {
        Some(match message {
            Fenced::Prepare => Self::Prepare,
            Fenced::Promise(_) => Self::Promise,
            Fenced::Accept(_) => Self::Accept,
            Fenced::Accepted => Self::Accepted,
            Fenced::Commit | Fenced::Chosen(_) => Self::Chosen,
            Fenced::Stored => Self::Page,
            Fenced::Settle | Fenced::Unmark => Self::Entries,
            _ => return None,
        })
    }

    /// Whether a message is of this kind.
    pub(crate) fn has(self, message: &Message) -> bool {
        let kind = match message {
            Message::Write { .. } if self == Self::Write => return true,
            Message::Consensus(_) if self == Self::Consensus => return true,
            Message::Consensus(message) => match &**message {
                ConsensusMessage::Submit(..) => Self::Submit,
                ConsensusMessage::Answer(..) => Self::Answer,
                ConsensusMessage::Progress(_) => Self::Chosen,
                ConsensusMessage::Group(_, message) => match message {
                    GroupMessage::Prepare(_) => Self::Prepare,
                    GroupMessage::Promise(..) => Self::Promise,
                    GroupMessage::Accept(..) => Self::Accept,
                    GroupMessage::Accepted(..) => Self::Accepted,
                    GroupMessage::Chosen(..) => Self::Chosen,
                    GroupMessage::Entries(..) => Self::Entries,
                    GroupMessage::Chunk(..) => Self::Page,
                    _ => return false,
                },
            },
            Message::Fence(message) => match &**message {
                #[cfg(test)]
                FenceMessage::Pulse(..) if self == Self::Pulse => return true,
                FenceMessage::Pulse(..)
                | FenceMessage::Busy(_)
                | FenceMessage::LongWork(_)
                | FenceMessage::Late(_) => {
                    return false;
                }
                FenceMessage::Passing(..) | FenceMessage::Detour(_) => Self::Plain,
                FenceMessage::Unsettled(_)
                | FenceMessage::VotesLost(_)
                | FenceMessage::Regroups(_)
                | FenceMessage::Regrouped(_)
                | FenceMessage::NoEarlierVotes(_) => return false,
                _ if self == Self::Consensus => return true,
                FenceMessage::Call(call) => Self::of_call(&call.body),
                FenceMessage::Calls(calls) => {
                    return calls.iter().any(|call| Self::of_call(&call.body) == self);
                }
                FenceMessage::Wide(WideMessage::Delegate(..)) => Self::Submit,
                FenceMessage::Wide(WideMessage::Done(..)) => Self::Answer,
                FenceMessage::Wide(_) => return false,
                FenceMessage::Finished(_) => Self::Entries,
                FenceMessage::Group(_, _, message) => return Self::of_vote(message) == Some(self),
            },
            _ if is_plain(message) => Self::Plain,
            Message::Exchange { .. } => Self::Exchange,
            Message::Limits(_) => Self::Limits,
            #[cfg(test)]
            Message::Cut(..) => Self::Cut,
            #[cfg(test)]
            Message::Forward { .. } => Self::Forward,
            Message::Membership(
                MembershipMessage::Record(_) | MembershipMessage::Adopted { .. },
            ) => Self::Record,
            Message::Membership(MembershipMessage::Vote { .. }) => Self::RecordVote,
            Message::Membership(MembershipMessage::Moving { .. }) => Self::Moving,
            Message::Lease(_, it) if matches!(**it, LeaseMessage::Grant(_)) => Self::Grant,
            Message::Lease(_, it) if matches!(**it, LeaseMessage::Revoke) => Self::Revoke,
            #[cfg(test)]
            Message::CatchUp(it)
                if matches!(**it, moim_protocol::message::CatchUpMessage::Chunk(..)) =>
            {
                Self::Elements
            }
            _ => return false,
        };
        kind == self
    }
}

fn is_plain(message: &Message) -> bool {
    matches!(
        message,
        Message::Read { .. }
            | Message::ReadDigests(..)
            | Message::ReadSnapshot(..)
            | Message::Copies(..)
            | Message::Write { .. }
    )
}
