//! Encodes and decodes the messages of read leases.

use bytes::BufMut;
use moim_core::codec::{DecodeError, Put, Reader};

use crate::api::Now;
use crate::fields::{list, option, put_option};
use crate::lease::{Ask, Grant, LeaseMessage};
use crate::message::Message;

pub(super) fn put(out: &mut Vec<u8>, id: u64, message: &LeaseMessage) {
    out.put_u8(super::kind::LEASE);
    out.put_u64(id);
    match message {
        LeaseMessage::Ask(ask) => {
            out.put_u8(0);
            out.put_u64(ask.record);
            put_option(out, ask.applied, BufMut::put_u64);
            put_option(out, ask.renewal, put_time);
            out.put_varint(ask.keys.len() as u64);
            for key in &ask.keys {
                out.put_length_prefixed(key);
            }
        }
        LeaseMessage::Grant(grant) => {
            out.put_u8(1);
            put_option(out, grant.previous, BufMut::put_u64);
            out.put_u64(grant.number);
            put_option(out, grant.renewal, put_time);
            out.put_varint(grant.recalled.len() as u64);
            for &key in &grant.recalled {
                out.put_u64(key);
            }
            out.put_varint(grant.promised.len() as u64);
            for &(key, copy) in &grant.promised {
                out.put_u64(key);
                out.put_u64(copy);
            }
        }
        LeaseMessage::Revoke => out.put_u8(2),
        LeaseMessage::Release => out.put_u8(3),
    }
}

fn put_time(out: &mut Vec<u8>, time: Now) {
    out.put_u64(time.mono_ms);
    out.put_u64(time.wall_ms);
}

pub(super) fn take(reader: &mut Reader) -> Result<Message, DecodeError> {
    let id = reader.u64("lease")?;
    let message = match reader.u8("kind")? {
        0 => LeaseMessage::Ask(Ask {
            record: reader.u64("record version")?,
            applied: option(reader, |reader| reader.u64("number"))?,
            renewal: option(reader, time)?,
            keys: list(reader, |reader| reader.slice("key"))?,
        }),
        1 => LeaseMessage::Grant(Grant {
            previous: option(reader, |reader| reader.u64("number"))?,
            number: reader.u64("number")?,
            renewal: option(reader, time)?,
            recalled: list(reader, |reader| reader.u64("key"))?,
            promised: list(reader, |reader| Ok((reader.u64("key")?, reader.u64("copy")?)))?,
        }),
        2 => LeaseMessage::Revoke,
        3 => LeaseMessage::Release,
        _ => return Err(DecodeError::Invalid("kind")),
    };
    Ok(Message::Lease(id, Box::new(message)))
}

fn time(reader: &mut Reader) -> Result<Now, DecodeError> {
    Ok(Now { mono_ms: reader.u64("time")?, wall_ms: reader.u64("time")? })
}
