//! The result of a program, and its bytes between nodes.
//!
//! A reply travels as its RESP bytes. A ticket, published messages, a denial and then recorded commands may precede it, each
//! after a tag. A need is sent in place of the reply. No RESP reply begins with one of the tags.

use bytes::Bytes;
use moim_core::codec::{Put as _, Reader};

use super::{Channel, MessageTicket, Need, RecordedCalls, ScriptReport};
use crate::acl::{Denial, Reason};
use crate::publish::Publication;
use crate::{EncodedReply, KeyQuery, OwnedArguments};

mod tag {
    pub(super) const KEY: u8 = 0;
    pub(super) const LISTING: u8 = 1;
    pub(super) const COUNT: u8 = 2;
    pub(super) const SCRIPT_TEXT: u8 = 3;
    pub(super) const REPLY: u8 = 4;
    pub(super) const SUBSCRIBERS: u8 = 5;
    pub(super) const SCAN: u8 = 6;
    pub(super) const PUBLISHED: u8 = 8;
    pub(super) const TICKET: u8 = 9;
    pub(super) const DENIED: u8 = 16;
    pub(super) const CALLS: u8 = 17;
    // Version 0.7.0 uses 18.
}

/// The reasons of a denial, at the positions that encode them.
const REASONS: [Reason; 5] =
    [Reason::Command, Reason::Key, Reason::Channel, Reason::Namespace, Reason::SortOption];

/// Replaces a result that cannot be decoded.
const MALFORMED_REPLY: &str = "-ERR the node that ran the script sent a malformed reply\r\n";

/// How a program ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProgramResult {
    /// The program has a reply, which may be an error.
    Done {
        /// The reply for the client.
        reply: EncodedReply,
        /// The messages that are still to be published, in order.
        published: Vec<Publication>,
        /// The program's ticket, if it has any messages.
        ticket: Option<Box<MessageTicket>>,
        /// The facts about its scripts that the client's node logs.
        report: Option<Box<ScriptReport>>,
    },
    /// The program did not run, because a watched key has changed.
    WatchedKeyChanged,
    /// The program was undone. The client's node supplies the need and sends the program again.
    Needs(Need),
}

impl ProgramResult {
    /// A result that consists of a reply only.
    pub fn of(reply: impl Into<EncodedReply>) -> Self {
        Self::Done { reply: reply.into(), published: Vec::new(), ticket: None, report: None }
    }

    /// The reply, if the program has one.
    pub fn reply(&self) -> Option<&EncodedReply> {
        if let Self::Done { reply, .. } = self { Some(reply) } else { None }
    }

    /// Removes and returns the messages that the program has published.
    pub fn take_published(&mut self) -> Vec<Publication> {
        if let Self::Done { published, .. } = self { std::mem::take(published) } else { Vec::new() }
    }

    /// The approximate size of the reply, the messages and the recorded commands, in bytes.
    pub fn weight(&self) -> usize {
        let Self::Done { reply, published, report, .. } = self else { return 0 };
        let framed = |it: &Publication| it.channel.len() + it.payload.len() + 3;
        reply.as_bytes().len()
            + published.iter().map(framed).sum::<usize>()
            + report.as_ref().map_or(0, |it| it.calls.bytes)
    }

    /// The bytes for another node; `None` if a watched key has changed.
    pub fn encode(&self) -> Option<Bytes> {
        let (tags, rest) = match self {
            Self::WatchedKeyChanged => return None,
            Self::Needs(Need::Key(key)) => (vec![tag::KEY], key.clone()),
            Self::Needs(Need::Listing(query)) => (vec![tag::LISTING], query.encode().into()),
            Self::Needs(Need::Scan { query, cursor, count }) => {
                let mut out = vec![tag::SCAN];
                out.put_varint(*cursor);
                out.put_varint(*count);
                (out, query.encode().into())
            }
            Self::Needs(Need::Count) => (vec![tag::COUNT], Bytes::new()),
            Self::Needs(Need::ScriptText) => (vec![tag::SCRIPT_TEXT], Bytes::new()),
            Self::Needs(Need::Reply(command)) => {
                let mut out = vec![tag::REPLY];
                command.encode(&mut out);
                (out, Bytes::new())
            }
            Self::Needs(Need::Subscribers(Channel { is_sharded, name })) => {
                (vec![tag::SUBSCRIBERS, u8::from(*is_sharded)], name.clone())
            }
            Self::Done { reply, published, ticket, report } => (
                encode_prefix(ticket.as_deref(), published, report.as_deref()),
                reply.as_bytes().clone(),
            ),
        };
        Some(if tags.is_empty() { rest } else { [&*tags, &*rest].concat().into() })
    }

    /// Reverses [`Self::encode`]. Malformed bytes become an error reply.
    pub fn decode(bytes: Option<Bytes>) -> Self {
        let Some(bytes) = bytes else { return Self::WatchedKeyChanged };
        Self::try_decode(bytes).unwrap_or_else(|| Self::of(MALFORMED_REPLY))
    }

    fn try_decode(bytes: Bytes) -> Option<Self> {
        Some(Self::Needs(match bytes.first() {
            Some(&tag::KEY) => Need::Key(bytes.slice(1..)),
            Some(&tag::LISTING) => Need::Listing(KeyQuery::decode(&bytes.slice(1..))?),
            Some(&tag::SCAN) => {
                let mut reader = Reader::new(bytes.slice(1..));
                let cursor = reader.varint("cursor").ok()?;
                let count = reader.varint("count").ok()?;
                let query = KeyQuery::decode(&bytes.slice(bytes.len() - reader.remaining()..))?;
                Need::Scan { query, cursor, count }
            }
            Some(&tag::COUNT) => Need::Count,
            Some(&tag::SCRIPT_TEXT) => Need::ScriptText,
            Some(&tag::REPLY) => {
                Need::Reply(OwnedArguments::decode(&mut Reader::new(bytes.slice(1..))).ok()?)
            }
            Some(&tag::SUBSCRIBERS) => Need::Subscribers(Channel {
                is_sharded: *bytes.get(1)? == 1,
                name: bytes.slice(2..),
            }),
            _ => return Self::decode_done(bytes),
        }))
    }

    fn decode_done(mut bytes: Bytes) -> Option<Self> {
        let (mut published, mut denied) = (Vec::new(), None);
        let mut ticket = None;
        if bytes.first() == Some(&tag::TICKET) {
            let mut reader = Reader::new(bytes.slice(1..));
            ticket = Some(Box::new(MessageTicket::decode(&mut reader).ok()?));
            bytes = reader.rest();
        }
        if bytes.first() == Some(&tag::PUBLISHED) {
            let mut reader = Reader::new(bytes.slice(1..));
            published = Publication::decode_all(&mut reader).ok()?;
            bytes = reader.rest();
        }
        if bytes.first() == Some(&tag::DENIED) {
            let mut reader = Reader::new(bytes.slice(1..));
            let reason = *REASONS.get(usize::from(reader.u8("reason").ok()?))?;
            denied = Some(Denial::new(reason, &reader.slice("object").ok()?));
            bytes = reader.rest();
        }
        let mut calls = None;
        if bytes.first() == Some(&tag::CALLS) {
            let mut reader = Reader::new(bytes.slice(1..));
            calls = Some(RecordedCalls::decode(&mut reader).ok()?);
            bytes = reader.rest();
        }
        let report = ScriptReport::of(denied, calls);
        Some(Self::Done { reply: bytes.into(), published, ticket, report })
    }
}

/// The bytes in front of a reply. Most replies have none.
fn encode_prefix(
    ticket: Option<&MessageTicket>,
    published: &[Publication],
    report: Option<&ScriptReport>,
) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some(ticket) = ticket {
        out.push(tag::TICKET);
        ticket.encode(&mut out);
    }
    if !published.is_empty() {
        out.push(tag::PUBLISHED);
        Publication::encode_all(published, &mut out);
    }
    let Some(ScriptReport { denied, calls }) = report else { return out };
    if let Some(denial) = denied {
        let number = (0..).zip(REASONS).find(|(_, reason)| *reason == denial.reason);
        out.extend([tag::DENIED, number.map_or(0, |(number, _)| number)]);
        out.put_length_prefixed(&denial.object);
    }
    if !calls.commands.is_empty() {
        out.push(tag::CALLS);
        calls.encode(&mut out);
    }
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn results_keep_their_released_bytes() {
        let message = Publication { is_sharded: true, channel: "c".into(), payload: "hi".into() };
        let report = ScriptReport::of(Some(Denial::new(Reason::Key, b"k")), None);
        let full = ProgramResult::Done {
            reply: ":1\r\n".into(),
            published: vec![message],
            ticket: None,
            report,
        };
        for (result, bytes) in [
            (ProgramResult::WatchedKeyChanged, None),
            (ProgramResult::of("+OK\r\n"), Some("+OK\r\n")),
            (ProgramResult::Needs(Need::Key("k".into())), Some("\x00k")),
            (ProgramResult::Needs(Need::Count), Some("\x02")),
            (
                ProgramResult::Needs(Need::Scan {
                    query: KeyQuery { pattern: "a*".into(), only: None },
                    cursor: 7,
                    count: 9,
                }),
                Some("\x06\x07\x09\x00a*"),
            ),
            (ProgramResult::Needs(Need::ScriptText), Some("\x03")),
            (full, Some("\x08\x01\x01\x01c\x02hi\x10\x01\x01k:1\r\n")),
        ] {
            assert_eq!(result.encode(), bytes.map(Bytes::from));
            assert_eq!(ProgramResult::decode(result.encode()), result);
        }
    }

    proptest! {
        #[test]
        fn any_bytes_decode_to_a_stable_result(bytes in proptest::collection::vec(0_u8..19, 0..3)) {
            let result = ProgramResult::decode(Some([&*bytes, b"+OK\r\n"].concat().into()));
            prop_assert_eq!(ProgramResult::decode(result.encode()), result);
        }
    }
}
