//! Encodes and decodes the body of a peer message. A body starts with the message's kind, followed
//! by its operation id if it has one.

use bytes::{BufMut, Bytes};
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::ring::PartitionCount;
use moim_core::{NamespaceId, NodeId};

use super::{
    NO_OPERATION, PAGE_KEYS_MAX, cluster, count, exchange, gossip, group, heat, kind, objects,
    outcome, recovery, relay, request, vote,
};
use crate::api::ReplicaError;
use crate::exchange::Answer;
use crate::message::{
    KeyEntries, LONG_HELD, Message, OpId, ReadPart, ReadResult, WriteBack, WriteResult,
};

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
        Message::Forward { .. } | Message::ForwardReply { .. } => put_forward(out, message),
        Message::Keys { .. }
        | Message::KeysReply { .. }
        | Message::Objects { .. }
        | Message::ObjectsReply { .. }
        | Message::Count { .. }
        | Message::CountReply { .. } => put_of_keyspace(out, message),
        Message::Heat { op } => put_head(out, kind::HEAT, *op),
        Message::HeatReply { op, report } => {
            put_head(out, kind::HEAT_REPLY, *op);
            heat::put(out, report);
        }
        Message::Fence(message) => super::fence::put(out, message),
        Message::Consensus(message) => super::consensus::put(out, message),
        Message::CatchUp(message) => super::catch_up::put(out, message),
        Message::Limits(message) => super::limits::put(out, message),
        Message::Tracking(message) => super::tracking::put(out, message),
        Message::ReadDigests(id, reads) => super::digests::put_requests(out, *id, reads),
        Message::Digests(id, replies) => super::digests::put_replies(out, *id, replies),
        Message::Lease(id, message) => super::lease::put(out, *id, message),
        Message::Channels(message) => super::channels::put(out, message),
        Message::Exchange { .. } | Message::ExchangeReply { .. } => put_exchange(out, message),
        Message::Ping
        | Message::Pong
        | Message::Draining
        | Message::DrainHeard
        | Message::DiskFull(_)
        | Message::Join
        | Message::Withdraw
        | Message::Founding { .. }
        | Message::Complete { .. }
        | Message::Record(_)
        | Message::Duplicate { .. }
        | Message::Settings(_)
        | Message::Adopted { .. }
        | Message::Moving { .. }
        | Message::Checked { .. }
        | Message::Vote { .. }
        | Message::Recovery(_)
        | Message::WriteGroup(_)
        | Message::WriteGroupReply(_)
        | Message::Gossip(_) => put_without_operation(out, message),
        Message::Handover { .. }
        | Message::HandedOver { .. }
        | Message::Unsupported { .. }
        | Message::Unknown { .. } => put_bare(out, message),
    }
}

fn put_relay(out: &mut Vec<u8>, op: OpId, write: &crate::message::RelayedWrite) {
    put_head(out, kind::RELAY, op);
    relay::put(out, write);
}

/// Encodes a question or an answer of anti-entropy.
fn put_exchange(out: &mut Vec<u8>, message: &Message) {
    match message {
        Message::Exchange { op, terms, ask } => {
            put_head(out, kind::EXCHANGE, *op);
            exchange::put_terms(out, terms);
            exchange::put_ask(out, ask);
        }
        Message::ExchangeReply { op, result } => {
            put_head(out, kind::EXCHANGE_REPLY, *op);
            put_exchange_result(out, result);
        }
        _ => unreachable!("put_message encodes all other messages"),
    }
}

/// Encodes a message that has no fields other than its operation id.
fn put_bare(out: &mut Vec<u8>, message: &Message) {
    match message {
        Message::Handover { op } => put_head(out, kind::HANDOVER, *op),
        Message::HandedOver { op } => put_head(out, kind::HANDED_OVER, *op),
        Message::Unsupported { op } => put_head(out, kind::UNSUPPORTED, *op),
        Message::Unknown { op } => put_head(out, kind::UNSUPPORTED, op.unwrap_or(OpId(0))),
        _ => unreachable!("other messages have fields"),
    }
}

/// Encodes a forwarded request or its reply.
fn put_forward(out: &mut Vec<u8>, message: &Message) {
    match message {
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
        _ => unreachable!("other messages are not forwarded requests"),
    }
}

/// Encodes a request about many keys, or its reply.
fn put_of_keyspace(out: &mut Vec<u8>, message: &Message) {
    match message {
        Message::Keys { op, namespace, partition, from_hash, limit, budget_ms } => {
            put_head(out, kind::KEYS, *op);
            out.put_u32(namespace.0);
            out.put_u16(partition.get());
            out.put_u32(*from_hash);
            out.put_u16(*limit);
            out.put_u32(*budget_ms);
        }
        Message::KeysReply { op, result } => {
            put_head(out, kind::KEYS_REPLY, *op);
            put_keys_result(out, result);
        }
        Message::Count { op, namespace, from, budget_ms } => {
            put_head(out, kind::COUNT, *op);
            count::put_question(out, *namespace, *from, *budget_ms);
        }
        Message::CountReply { op, result } => {
            put_head(out, kind::COUNT_REPLY, *op);
            count::put_result(out, result);
        }
        Message::Objects { op, question } => {
            put_head(out, kind::OBJECTS, *op);
            objects::put_question(out, question);
        }
        Message::ObjectsReply { op, result } => {
            put_head(out, kind::OBJECTS_REPLY, *op);
            objects::put_result(out, result);
        }
        _ => unreachable!("messages about one key are encoded elsewhere"),
    }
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

/// Encodes a message that has no operation id.
fn put_without_operation(out: &mut Vec<u8>, message: &Message) {
    match message {
        Message::Ping => out.put_u8(kind::PING),
        Message::Pong => out.put_u8(kind::PONG),
        Message::DiskFull(is_full) => out.put_slice(&[kind::DISK_FULL, u8::from(*is_full)]),
        Message::Draining => out.put_u8(kind::DRAINING),
        Message::DrainHeard => out.put_u8(kind::DRAIN_HEARD),
        Message::Join => out.put_u8(kind::JOIN),
        Message::Withdraw => out.put_u8(kind::WITHDRAW),
        Message::Founding { digest } => {
            out.put_u8(kind::FOUNDING);
            out.put_u64(*digest);
        }
        Message::Complete { until } => {
            out.put_u8(kind::COMPLETE);
            out.put_u64(until.as_u64());
        }
        Message::Record(record) => {
            out.put_u8(kind::RECORD);
            cluster::put_record(out, record);
        }
        Message::Settings(settings) => {
            out.put_u8(kind::SETTINGS);
            super::namespace::put_settings(out, settings);
        }
        Message::Duplicate { peer_address, known_ms } => {
            out.put_u8(kind::DUPLICATE);
            out.put_length_prefixed(peer_address.as_bytes());
            out.put_u64(*known_ms);
        }
        Message::Gossip(entries) => {
            out.put_u8(kind::GOSSIP);
            gossip::put_entries(out, entries);
        }
        Message::WriteGroup(writes) => {
            out.put_u8(kind::WRITE_GROUP);
            group::put(out, writes);
        }
        Message::WriteGroupReply(results) => {
            out.put_u8(kind::WRITE_GROUP_REPLY);
            group::put_results(out, results);
        }
        Message::Adopted { version } => {
            out.put_u8(kind::ADOPTED);
            out.put_u64(*version);
        }
        Message::Moving { version, progress } => {
            out.put_u8(kind::MOVING);
            out.put_u64(*version);
            vote::put_progress(out, *progress);
        }
        Message::Checked { version, namespace, is_empty } => {
            out.put_u8(kind::CHECKED);
            out.put_u64(*version);
            out.put_u32(namespace.0);
            out.put_u8(u8::from(*is_empty));
        }
        Message::Vote { version, ballot, vote } => {
            out.put_u8(kind::VOTE);
            vote::put(out, *version, *ballot, vote);
        }
        Message::Recovery(message) => {
            out.put_u8(kind::RECOVERY);
            recovery::put(out, message);
        }
        _ => unreachable!("messages with an operation are encoded elsewhere"),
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

/// Decodes a request about many keys, or its reply.
fn of_keyspace(kind: u8, op: OpId, mut reader: Reader) -> Result<Message, DecodeError> {
    match kind {
        kind::KEYS => {
            let namespace = NamespaceId(reader.u32("namespace")?);
            // Every partition number of any cluster is below the largest count; the node checks it against its ring.
            let widest = PartitionCount::new(u64::from(moim_core::ring::SLOTS));
            let number = reader.u16("partition")?;
            let partition = widest.ok().and_then(|count| count.partition(number));
            let partition = partition.ok_or(DecodeError::Invalid("partition"))?;
            let (from_hash, limit) = (reader.u32("hash")?, reader.u16("limit")?);
            let budget_ms = reader.u32("budget")?;
            Ok(Message::Keys { op, namespace, partition, from_hash, limit, budget_ms })
        }
        kind::KEYS_REPLY => Ok(Message::KeysReply { op, result: keys_result(&mut reader)? }),
        kind::COUNT => {
            let (namespace, from, budget_ms) = count::question(&mut reader)?;
            Ok(Message::Count { op, namespace, from, budget_ms })
        }
        kind::COUNT_REPLY => Ok(Message::CountReply { op, result: count::result(&mut reader)? }),
        kind::OBJECTS => {
            Ok(Message::Objects { op, question: Box::new(objects::question(&mut reader)?) })
        }
        kind::OBJECTS_REPLY => {
            Ok(Message::ObjectsReply { op, result: Box::new(objects::result(&mut reader)?) })
        }
        _ => unreachable!("messages about one key are decoded elsewhere"),
    }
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
            // Messages from release 1 end here.
            let says_limit = reader.remaining() > 0;
            let pair_bytes_max = if says_limit { reader.u64("limit")? } else { 0 };
            Ok(Message::Forward { op, request, budget_ms, pair_bytes_max })
        }
        kind::FORWARD_REPLY => {
            Ok(Message::ForwardReply { op, outcome: outcome::take(&mut reader)? })
        }
        kind::KEYS
        | kind::KEYS_REPLY
        | kind::COUNT
        | kind::COUNT_REPLY
        | kind::OBJECTS
        | kind::OBJECTS_REPLY => of_keyspace(kind, op, reader),
        kind::HEAT => Ok(Message::Heat { op }),
        kind::HEAT_REPLY => {
            Ok(Message::HeatReply { op, report: Box::new(heat::take(&mut reader)?) })
        }
        kind::EXCHANGE => {
            let terms = exchange::terms(&mut reader)?;
            Ok(Message::Exchange { op, terms, ask: Box::new(exchange::ask(reader)?) })
        }
        kind::EXCHANGE_REPLY => {
            Ok(Message::ExchangeReply { op, result: exchange_result(&mut reader)? })
        }
        kind::HANDOVER => Ok(Message::Handover { op }),
        kind::HANDED_OVER => Ok(Message::HandedOver { op }),
        kind::UNSUPPORTED => Ok(Message::Unsupported { op }),
        _ => Ok(Message::Unknown { op: Some(op) }),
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
            // Messages from release 1 end here.
            let says_since = reader.remaining() > 0;
            let held_ms = if says_since { reader.u32("time held")? } else { LONG_HELD };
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
        _ => return Err(DecodeError::Invalid("read result")),
    };
    let (from_disk, complete) = (first & FROM_DISK != 0, Hlc::from_u64(complete));
    Ok(Message::ReadReply { op, result, from_disk, complete })
}

fn put_exchange_result(out: &mut Vec<u8>, result: &Result<Answer, ReplicaError>) {
    match result {
        Err(why) => {
            out.put_u8(0);
            outcome::put_why(out, why);
        }
        Ok(answer) => {
            out.put_u8(1);
            exchange::put_answer(out, answer);
        }
    }
}

fn exchange_result(reader: &mut Reader) -> Result<Result<Answer, ReplicaError>, DecodeError> {
    match reader.u8("exchange result")? {
        0 => Ok(Err(outcome::why(reader)?)),
        _ => Ok(Ok(exchange::answer(reader)?)),
    }
}

fn put_keys_result(out: &mut Vec<u8>, result: &Result<KeyEntries, ReplicaError>) {
    match result {
        Err(why) => {
            out.put_u8(0);
            outcome::put_why(out, why);
        }
        Ok(KeyEntries { keys, complete_below }) => {
            out.put_u8(1);
            out.put_u8(u8::from(complete_below.is_some()));
            out.put_u32(complete_below.unwrap_or(0));
            debug_assert!(keys.len() <= PAGE_KEYS_MAX, "list exceeds the length that peers accept");
            out.put_varint(keys.len() as u64);
            for (key, written, live) in keys {
                out.put_length_prefixed(key);
                out.put_u64(written.as_u64());
                out.put_u8(u8::from(*live));
            }
        }
    }
}

fn keys_result(reader: &mut Reader) -> Result<Result<KeyEntries, ReplicaError>, DecodeError> {
    if reader.u8("keys result")? == 0 {
        return Ok(Err(outcome::why(reader)?));
    }
    let bounded = reader.u8("end of keys")? != 0;
    let below = reader.u32("end of keys")?;
    let count = reader.count("number of keys", PAGE_KEYS_MAX)?;
    let mut keys = Vec::with_capacity(count.min(1_024));
    for _ in 0..count {
        let key = reader.slice("key")?;
        keys.push((key, Hlc::from_u64(reader.u64("time")?), reader.u8("live")? != 0));
    }
    Ok(Ok(KeyEntries { keys, complete_below: bounded.then_some(below) }))
}
