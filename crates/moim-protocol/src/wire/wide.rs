//! The encoding of the messages of wide steps.

use moim_core::codec::{DecodeError, Reader};
use moim_core::hidden::Hidden;

use super::codec::{Codec, Field, Rest, Varint};
use super::layout::{enums, hand_written, structs};
use super::submission::{decode_outcome, encode_outcome};
use super::{fence, kind};
use crate::api::Outcome;
use crate::message::Message;
use crate::message::fence::ClockReading;
use crate::message::wide::{Delegation, WideMessage};

enums! {
    WideMessage {
        0 => Locked(reply: MarkedReply),
        1 => Probe(id, asker),
        2 => Probed(id, asker, is_running),
        3 => Delegate(op, delegation),
        4 => Poll(op, deadline),
        5 => Done(op, outcome: WithLength),
        6 => Declined(op, better),
        7 => Unknown(op),
        8 => WantPages(op, names),
        9 => Pages(op, pages),
        10 => Prepared(reply: MarkedReply),
    }
}

structs! {
    Delegation { receipt, pair_bytes_max: Varint, age_ms: Varint, deadline, request }
        where |it| Hidden::Receipt.matches(&it.receipt) && !it.request.action.programs().is_empty();
}

hand_written! {
    ClockReading: |out, clock| fence::put_clock(out, *clock), fence::clock;
}

/// The body of a read reply or a write reply, up to the end of the frame.
enum MarkedReply {}

impl Codec<Box<Message>> for MarkedReply {
    fn put(out: &mut Vec<u8>, reply: &Box<Message>) {
        super::put_message(out, reply);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Box<Message>, DecodeError> {
        let reply = Rest::take(reader, name)?;
        if !matches!(reply.first(), Some(&(kind::READ_REPLY | kind::WRITE_REPLY))) {
            return Err(DecodeError::Invalid(name));
        }
        super::decode_said(reply).map(Box::new)
    }
}

/// A length, and an encoded outcome.
enum WithLength {}

impl Codec<Box<Outcome>> for WithLength {
    fn put(out: &mut Vec<u8>, outcome: &Box<Outcome>) {
        encode_outcome(outcome).put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Box<Outcome>, DecodeError> {
        decode_outcome(reader.slice(name)?).map(Box::new)
    }
}

pub(super) fn put(out: &mut Vec<u8>, message: &WideMessage) {
    message.put(out);
}

pub(super) fn take(reader: &mut Reader) -> Result<WideMessage, DecodeError> {
    WideMessage::take(reader, "wide message")
}
