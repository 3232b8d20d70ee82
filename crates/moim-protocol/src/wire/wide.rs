//! Encodes and decodes the messages of wide steps.

use bytes::{BufMut, Bytes};
use moim_core::NodeId;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::hidden::Hidden;

use super::submission::{decode_outcome, encode_outcome};
use super::{fence, kind, request};
use crate::consensus::RequestKey;
use crate::fields::{flag, list, option, put_list, put_option};
use crate::message::OpId;
use crate::message::wide::{Delegation, WideMessage};

pub(super) fn put(out: &mut Vec<u8>, message: &WideMessage) {
    let put_head = |out: &mut Vec<u8>, tag: u8, op: &OpId| {
        out.put_u8(tag);
        out.put_u64(op.0);
    };
    match message {
        WideMessage::Locked(reply) => {
            out.put_u8(0);
            super::message::put_message(out, reply);
        }
        WideMessage::Probe(id, asker) => {
            out.put_u8(1);
            id.put(out);
            out.put_u64(asker.0);
        }
        WideMessage::Probed(id, asker, is_running) => {
            out.put_u8(2);
            id.put(out);
            out.put_u64(asker.0);
            out.put_u8(u8::from(*is_running));
        }
        WideMessage::Delegate(op, it) => {
            put_head(out, 3, op);
            out.put_length_prefixed(&it.receipt);
            out.put_varint(it.pair_bytes_max);
            out.put_varint(it.age_ms);
            fence::put_clock(out, it.deadline);
            request::put(out, &it.request);
        }
        WideMessage::Poll(op, deadline) => {
            put_head(out, 4, op);
            fence::put_clock(out, *deadline);
        }
        WideMessage::Done(op, outcome) => {
            put_head(out, 5, op);
            out.put_length_prefixed(&encode_outcome(outcome));
        }
        WideMessage::Declined(op, better) => {
            put_head(out, 6, op);
            put_option(out, *better, |out, node| out.put_u64(node.0));
        }
        WideMessage::Unknown(op) => put_head(out, 7, op),
        WideMessage::WantPages(op, rows) | WideMessage::Pages(op, rows) => {
            put_head(out, 8 + u8::from(matches!(message, WideMessage::Pages(..))), op);
            put_list(out, rows, |out, row| out.put_length_prefixed(row));
        }
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<WideMessage, DecodeError> {
    let op = |reader: &mut Reader| reader.u64("operation").map(OpId);
    let rows = |reader: &mut Reader| list::<Bytes>(reader, |it| it.slice("row"));
    Ok(match reader.count("wide message", 9)? {
        0 => {
            let reply = reader.take("marked reply", reader.remaining())?;
            if !matches!(reply.first(), Some(&(kind::READ_REPLY | kind::WRITE_REPLY))) {
                return Err(DecodeError::Invalid("marked reply"));
            }
            WideMessage::Locked(Box::new(super::decode_said(reply)?))
        }
        1 => WideMessage::Probe(RequestKey::take(reader)?, NodeId(reader.u64("node")?)),
        2 => WideMessage::Probed(
            RequestKey::take(reader)?,
            NodeId(reader.u64("node")?),
            flag(reader)?,
        ),
        3 => WideMessage::Delegate(op(reader)?, Box::new(delegation(reader)?)),
        4 => WideMessage::Poll(op(reader)?, fence::clock(reader)?),
        5 => WideMessage::Done(op(reader)?, Box::new(decode_outcome(reader.slice("outcome")?)?)),
        6 => WideMessage::Declined(op(reader)?, option(reader, |it| it.u64("node").map(NodeId))?),
        7 => WideMessage::Unknown(op(reader)?),
        8 => WideMessage::WantPages(op(reader)?, rows(reader)?),
        _ => WideMessage::Pages(op(reader)?, rows(reader)?),
    })
}

fn delegation(reader: &mut Reader) -> Result<Delegation, DecodeError> {
    let delegation = Delegation {
        receipt: reader.slice("receipt")?,
        pair_bytes_max: reader.varint("size limit")?,
        age_ms: reader.varint("age")?,
        deadline: fence::clock(reader)?,
        request: request::take(reader)?,
    };
    let is_valid = |it: &Delegation| {
        Hidden::Receipt.matches(&it.receipt) && !it.request.action.programs().is_empty()
    };
    Some(delegation).filter(is_valid).ok_or(DecodeError::Invalid("delegated request"))
}
