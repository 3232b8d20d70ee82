//! Names the messages that a script prints after `trace on`. Periodic messages and staleness checks are left out.

use std::collections::BTreeSet;

use moim_protocol::exchange::ExchangeQuestion;
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::message::{Message, OpId};

#[derive(Default)]
pub(crate) struct Trace {
    /// The staleness checks so far, each with its coordinator.
    checks: BTreeSet<(u64, OpId)>,
}

impl Trace {
    /// Returns the name of a message, or `None` if it is not printed.
    pub(crate) fn name(&mut self, from: u64, to: u64, message: &Message) -> Option<String> {
        let is_hidden = match message {
            Message::Ping
            | Message::Pong
            | Message::Gossip(_)
            | Message::Limits(_)
            | Message::Lag(_)
            | Message::Clock(_) => true,
            Message::Fence(message) => {
                matches!(**message, FenceMessage::Pulse(..) | FenceMessage::Late(_))
            }
            Message::Read { op, is_use: false, .. } => {
                self.checks.insert((from, *op));
                true
            }
            Message::ReadReply { op, .. } => self.checks.contains(&(to, *op)),
            _ => false,
        };
        (!is_hidden).then(|| name(message))
    }
}

pub(crate) fn is_kind(message: &Message, kind: &str) -> bool {
    !matches!(message, Message::Membership(_)) && name(message).split(' ').next() == Some(kind)
}

fn name(message: &Message) -> String {
    let text = match message {
        Message::Membership(message) => format!("{message:?}"),
        Message::Fence(message) => match &**message {
            FenceMessage::Call(call) => format!("{:?}", call.body),
            FenceMessage::Calls(calls) => format!("{:?}", calls[0].body),
            FenceMessage::Group(_, _, message) => format!("{message:?}"),
            FenceMessage::Passing(_, request) => return format!("Passing {}", name(request)),
            FenceMessage::Unsettled(reply) => return format!("Unsettled {}", name(reply)),
            other => format!("{other:?}"),
        },
        Message::Overview(message) => format!("{message:?}"),
        _ => format!("{message:?}"),
    };
    let end = text.find([' ', '{', '(']).unwrap_or(text.len());
    let detail = match message {
        Message::WriteReply { result, .. } => {
            format!(" {}", format!("{result:?}").split(['(', ' ']).next().unwrap_or(""))
        }
        Message::AtomicWrite(atomic) => format!(" of {}", atomic.writes.len()),
        Message::AtomicWriteReply(results) => {
            format!(" {:?}", results.iter().map(|(_, result)| result).collect::<Vec<_>>())
        }
        Message::Read { want, .. } => format!(" {want:?}"),
        Message::Exchange { ask, .. } => match &**ask {
            ExchangeQuestion::Spans(spans) => format!(" {} spans", spans.len()),
            ask => format!(" {}", format!("{ask:?}").split(['(', ' ']).next().unwrap_or("")),
        },
        _ => String::new(),
    };
    format!("{}{detail}", &text[..end])
}
