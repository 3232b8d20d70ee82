//! Encodes and decodes the body of a peer message. A body starts with the message's kind, followed
//! by its operation id if it has one.

use bytes::{BufMut, Bytes};
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::{NamespaceId, NodeId};

use super::codec::{Codec, Field};
use super::{NO_OPERATION, atomic_write, gossip, kind, outcome, overview, relay, request};
use crate::message::{Message, OpId, ReadPart, ReadResult, Shrunk, WriteBack, WriteResult};

super::layout::structs! {
    Shrunk { namespace, key, object };
}

#[expect(clippy::too_many_lines, reason = "one arm for each kind of message")]
pub(super) fn put_message(out: &mut Vec<u8>, message: &Message) {
    match message {
        Message::Write { op, namespace, key, object, budget_ms } => {
            put_head(out, kind::WRITE, *op);
            put_target(out, *namespace, key, *budget_ms);
            out.put_slice(object);
        }
        Message::Hint { op, namespace, key, owner, object, budget_ms } => {
            put_head(out, kind::HINT, *op);
            put_target(out, *namespace, key, *budget_ms);
            out.put_u64(owner.0);
            out.put_slice(object);
        }
        Message::WriteBack { op, write } => put_write_back(out, *op, write),
        Message::Relay { op, write } => put_relay(out, *op, write),
        Message::WriteReply { op, result } => {
            put_head(out, kind::WRITE_REPLY, *op);
            put_write_result(out, result);
        }
        Message::Read { op, namespace, key, want, is_use, budget_ms } => {
            put_head(out, kind::READ, *op);
            put_target(out, *namespace, key, *budget_ms);
            put_want(out, *want, *is_use);
        }
        Message::ReadReply { op, result, from_disk, complete } => {
            put_head(out, kind::READ_REPLY, *op);
            put_read_result(out, result, *from_disk, *complete);
        }
        Message::Forward { op, request, budget_ms, pair_bytes_max } => {
            put_head(out, kind::FORWARD, *op);
            out.put_u32(*budget_ms);
            request::put(out, request);
            out.put_u64(*pair_bytes_max);
        }
        Message::ForwardReply { op, outcome } => {
            put_head(out, kind::FORWARD_REPLY, *op);
            outcome::put(out, outcome);
        }
        Message::Overview(message) => overview::put(out, message),
        Message::Fence(message) => super::fence::put(out, message),
        Message::Consensus(message) => put_with_kind(out, kind::CONSENSUS, message),
        Message::CatchUp(message) => super::catch_up::put(out, message),
        Message::Limits(message) => put_with_kind(out, kind::LIMITS, message),
        Message::Tracking(message) => put_with_kind(out, kind::TRACKING, message),
        Message::ReadDigests(id, reads) => super::digests::put_requests(out, *id, reads),
        Message::ReadSnapshot(id, keys) => super::digests::put_snapshot_request(out, *id, keys),
        Message::Snapshot(id, digest) => super::digests::put_snapshot(out, *id, *digest),
        Message::Digests(id, replies) => super::digests::put_replies(out, *id, replies),
        Message::Copies(id, message) => {
            put_with_kind(out, kind::COPIES, id);
            message.put(out);
        }
        Message::Cut(id, message) => {
            put_with_kind(out, kind::CUT, id);
            message.put(out);
        }
        Message::Lease(id, message) => {
            put_with_kind(out, kind::LEASE, id);
            message.put(out);
        }
        Message::Channels(message) => put_with_kind(out, kind::CHANNELS, message),
        Message::Exchange { op, terms, ask } => {
            put_head(out, kind::EXCHANGE, *op);
            terms.put(out);
            ask.put(out);
        }
        Message::ExchangeReply { op, result } => {
            put_head(out, kind::EXCHANGE_REPLY, *op);
            result.put(out);
        }
        Message::Membership(message) => message.put(out),
        Message::Ping => out.put_u8(kind::PING),
        Message::Pong => out.put_u8(kind::PONG),
        Message::Clock(message) => put_with_kind(out, kind::CLOCK, message),
        Message::RelayStep(step) => put_with_kind(out, kind::RELAY_STEP, step),
        Message::Lag(message) => put_with_kind(out, kind::LAG, message),
        Message::DiskFull(is_full) => out.put_slice(&[kind::DISK_FULL, u8::from(*is_full)]),
        Message::Complete { until } => put_with_kind(out, kind::COMPLETE, until),
        Message::Shrunk(shrunk) => put_with_kind(out, kind::SHRUNK, shrunk),
        Message::Gossip(entries) => {
            out.put_u8(kind::GOSSIP);
            gossip::Entries::put(out, entries);
        }
        Message::AtomicWrite(writes) => {
            out.put_u8(kind::ATOMIC_WRITE);
            atomic_write::put(out, writes);
        }
        Message::AtomicWriteReply(results) => {
            out.put_u8(kind::ATOMIC_WRITE_REPLY);
            atomic_write::put_results(out, results);
        }
        Message::Handover { op } => put_head(out, kind::HANDOVER, *op),
        Message::HandedOver { op } => put_head(out, kind::HANDED_OVER, *op),
        Message::Unsupported { op } => put_head(out, kind::UNSUPPORTED, *op),
        Message::Unknown { op } => put_head(out, kind::UNSUPPORTED, op.unwrap_or(OpId(0))),
    }
}

fn put_with_kind(out: &mut Vec<u8>, kind: u8, fields: &impl Field) {
    out.put_u8(kind);
    fields.put(out);
}

fn put_relay(out: &mut Vec<u8>, op: OpId, write: &crate::message::RelayedWrite) {
    put_head(out, kind::RELAY, op);
    relay::put(out, write);
}

fn put_write_back(out: &mut Vec<u8>, op: OpId, write: &WriteBack) {
    put_head(out, kind::WRITE_BACK, op);
    put_target(out, write.namespace, &write.key, write.budget_ms);
    out.put_slice(&write.object);
}

fn write_back(mut reader: Reader) -> Result<Box<WriteBack>, DecodeError> {
    let (namespace, key, budget_ms) = target(&mut reader)?;
    Ok(Box::new(WriteBack { namespace, key, object: reader.rest(), budget_ms }))
}

fn put_want(out: &mut Vec<u8>, want: ReadPart, is_use: bool) {
    out.put_u8(match want {
        ReadPart::Digest => 0,
        ReadPart::Object => 1,
        ReadPart::Hinted => 2,
        ReadPart::Idle => 3,
    });
    if !is_use {
        out.put_u8(1);
    }
}

/// Decodes a message with an operation id. If a newer version uses a value that this version does
/// not know, only the operation fails, not the connection.
pub(super) fn operation(kind: u8, op: OpId, reader: Reader) -> Result<Message, DecodeError> {
    match fields(kind, op, reader) {
        Err(DecodeError::Invalid(_)) if is_reply(kind) => Ok(Message::Unsupported { op }),
        Err(DecodeError::Invalid(_)) => Ok(Message::Unknown { op: Some(op) }),
        known => known,
    }
}

fn is_reply(kind: u8) -> bool {
    let replies = [
        kind::WRITE_REPLY,
        kind::READ_REPLY,
        kind::FORWARD_REPLY,
        kind::KEYS_REPLY,
        kind::COUNT_REPLY,
        kind::OBJECTS_REPLY,
        kind::EXCHANGE_REPLY,
    ];
    replies.contains(&kind)
}

fn fields(kind: u8, op: OpId, mut reader: Reader) -> Result<Message, DecodeError> {
    match kind {
        kind::WRITE => {
            let (namespace, key, budget_ms) = target(&mut reader)?;
            Ok(Message::Write { op, namespace, key, object: reader.rest(), budget_ms })
        }
        kind::HINT => {
            let (namespace, key, budget_ms) = target(&mut reader)?;
            let owner = NodeId(reader.u64("owner")?);
            Ok(Message::Hint { op, namespace, key, owner, object: reader.rest(), budget_ms })
        }
        kind::WRITE_BACK => Ok(Message::WriteBack { op, write: write_back(reader)? }),
        kind::RELAY => Ok(Message::Relay { op, write: relay::write(reader)? }),
        kind::WRITE_REPLY => Ok(Message::WriteReply { op, result: write_result(&mut reader)? }),
        kind::READ => {
            let (namespace, key, budget_ms) = target(&mut reader)?;
            let want = match reader.u8("wanted part")? {
                0 => ReadPart::Digest,
                2 => ReadPart::Hinted,
                3 => ReadPart::Idle,
                _ => ReadPart::Object,
            };
            let is_use = reader.remaining() == 0 || reader.u8("no use")? == 0;
            Ok(Message::Read { op, namespace, key, want, is_use, budget_ms })
        }
        kind::READ_REPLY => read_reply(op, reader),
        kind::FORWARD => {
            let budget_ms = reader.u32("budget")?;
            let request = Box::new(request::take(&mut reader)?);
            let pair_bytes_max = reader.u64("limit")?;
            Ok(Message::Forward { op, request, budget_ms, pair_bytes_max })
        }
        kind::FORWARD_REPLY => {
            Ok(Message::ForwardReply { op, outcome: outcome::take(&mut reader)? })
        }
        kind::EXCHANGE => {
            let terms = Field::take(&mut reader, "terms")?;
            Ok(Message::Exchange { op, terms, ask: Field::take(&mut reader, "question")? })
        }
        kind::EXCHANGE_REPLY => {
            Ok(Message::ExchangeReply { op, result: Field::take(&mut reader, "answer")? })
        }
        kind::HANDOVER => Ok(Message::Handover { op }),
        kind::HANDED_OVER => Ok(Message::HandedOver { op }),
        kind::UNSUPPORTED => Ok(Message::Unsupported { op }),
        _ => Ok(overview::take(kind, op, &mut reader)?
            .map_or(Message::Unknown { op: Some(op) }, Message::Overview)),
    }
}

pub(super) fn put_head(out: &mut Vec<u8>, kind: u8, op: OpId) {
    assert!(kind < NO_OPERATION, "this kind of message has no operation id");
    out.put_u8(kind);
    out.put_u64(op.0);
}

pub(super) fn put_target(out: &mut Vec<u8>, namespace: NamespaceId, key: &[u8], budget_ms: u32) {
    out.put_u32(namespace.0);
    out.put_u32(budget_ms);
    out.put_length_prefixed(key);
}

pub(super) fn target(reader: &mut Reader) -> Result<(NamespaceId, Bytes, u32), DecodeError> {
    let namespace = NamespaceId(reader.u32("namespace")?);
    let budget_ms = reader.u32("budget")?;
    Ok((namespace, reader.slice("key")?, budget_ms))
}

pub(super) fn put_write_result(out: &mut Vec<u8>, result: &WriteResult) {
    match result {
        WriteResult::Stored => out.put_u8(0),
        WriteResult::Superseded { by, held_ms } => {
            out.put_u8(1);
            out.put_u64(by.as_u64());
            out.put_u32(*held_ms);
        }
        WriteResult::Refused(why) => {
            out.put_u8(2);
            outcome::put_why(out, why);
        }
    }
}

pub(super) fn write_result(reader: &mut Reader) -> Result<WriteResult, DecodeError> {
    match reader.u8("write result")? {
        0 => Ok(WriteResult::Stored),
        1 => {
            let by = Hlc::from_u64(reader.u64("time")?);
            let held_ms = reader.u32("time held")?;
            Ok(WriteResult::Superseded { by, held_ms })
        }
        2 => Ok(WriteResult::Refused(outcome::why(reader)?)),
        _ => Err(DecodeError::Invalid("write result")),
    }
}

/// The flag in the first byte of a read result that says that the replica had to read its disk.
const FROM_DISK: u8 = 0x80;

/// The flag in the first byte of a read result that says that the replica's completeness follows.
const HAS_COMPLETE: u8 = 0x40;

fn put_read_result(out: &mut Vec<u8>, result: &ReadResult, from_disk: bool, complete: Hlc) {
    let disk = if from_disk { FROM_DISK } else { 0 };
    let mut put_first = |tag: u8| {
        if complete == Hlc::ZERO {
            out.put_u8(disk | tag);
        } else {
            out.put_u8(disk | HAS_COMPLETE | tag);
            out.put_u64(complete.as_u64());
        }
    };
    match result {
        ReadResult::Object(None) => put_first(0),
        ReadResult::Object(Some(object)) => {
            put_first(1);
            out.put_slice(object);
        }
        ReadResult::Regional(None) => put_first(6),
        ReadResult::Regional(Some(object)) => {
            put_first(7);
            out.put_slice(object);
        }
        ReadResult::Digest(None) => put_first(2),
        ReadResult::Digest(Some(digest)) => {
            put_first(3);
            out.put_u128(*digest);
        }
        ReadResult::Idle { seconds } => {
            put_first(5);
            out.put_u32(*seconds);
        }
        ReadResult::Refused(why) => {
            put_first(4);
            outcome::put_why(out, why);
        }
    }
}

fn read_reply(op: OpId, mut reader: Reader) -> Result<Message, DecodeError> {
    let first = reader.u8("read result")?;
    let complete = if first & HAS_COMPLETE == 0 { 0 } else { reader.u64("complete time")? };
    let result = match first & !(FROM_DISK | HAS_COMPLETE) {
        0 => ReadResult::Object(None),
        1 => ReadResult::Object(Some(reader.rest())),
        2 => ReadResult::Digest(None),
        3 => ReadResult::Digest(Some(reader.u128("digest")?)),
        4 => ReadResult::Refused(outcome::why(&mut reader)?),
        5 => ReadResult::Idle { seconds: reader.u32("idle time")? },
        6 => ReadResult::Regional(None),
        7 => ReadResult::Regional(Some(reader.rest())),
        _ => return Err(DecodeError::Invalid("read result")),
    };
    let (from_disk, complete) = (first & FROM_DISK != 0, Hlc::from_u64(complete));
    Ok(Message::ReadReply { op, result, from_disk, complete })
}
