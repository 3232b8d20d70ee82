//! Encodes and decodes the requests that go to the leader of a consistent group, and their answers.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use moim_core::NodeId;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::Place;
use moim_core::object::Draft;

use super::consensus::stamp;
use super::{outcome, request};
use crate::api::{Action, Outcome, Request};
use crate::consensus::{Answer, Reply, RequestKey, Route, Submission};
use crate::consistent::{Change, ChangeKind, Changes, Operation, Precondition, Watch};
use crate::fields::{flag, list, option, put_option};
use crate::objects::{Delta, KeyState, Objects};

/// The tag of the operation that asks for a delta, and of its reply.
const DELTA: u8 = 8;

pub(super) fn put(out: &mut Vec<u8>, submission: &Submission) {
    submission.id.put(out);
    out.put_u64(submission.stamp.as_u64());
    out.put_varint(submission.pair_bytes_max);
    out.put_u32(submission.budget_ms);
    let (route, number) = match submission.route {
        Route::Direct => (0, 0),
        Route::Relayed(node) => (1, node.0),
        Route::Local(stamp) => (2, stamp.as_u64()),
    };
    out.put_u8(route);
    out.put_varint(number);
    let Some(request) = &submission.request else { return out.put_u8(0) };
    match &request.action {
        Action::Get => {
            out.put_u8(1);
            out.put_length_prefixed(&request.key);
        }
        Action::Consistent(operation) => {
            out.put_u8(2);
            out.put_length_prefixed(&request.key);
            put_operation(out, operation);
        }
        _ => {
            out.put_u8(3);
            request::put(out, request);
        }
    }
}

pub(super) fn take(reader: &mut Reader, place: Place) -> Result<Submission, DecodeError> {
    let (id, stamp) = (RequestKey::take(reader)?, stamp(reader)?);
    let (pair_bytes_max, budget_ms) = (reader.varint("size limit")?, reader.u32("budget")?);
    let route = match (reader.u8("route")?, reader.varint("route")?) {
        (0, _) => Route::Direct,
        (1, node) => Route::Relayed(NodeId(node)),
        (2, stamp) => Route::Local(moim_core::clock::Hlc::from_u64(stamp)),
        _ => return Err(DecodeError::Invalid("route")),
    };
    let namespace = place.namespace;
    let of = |key, action| Request { namespace, key, action, r: None, w: None, timeout_ms: None };
    let request = match reader.u8("request")? {
        0 => None,
        1 => Some(of(reader.slice("key")?, Action::Get)),
        2 => Some(of(reader.slice("key")?, Action::Consistent(Box::new(operation(reader)?)))),
        3 => Some(request::take(reader)?),
        _ => return Err(DecodeError::Invalid("request")),
    };
    let request = request.map(Arc::new);
    Ok(Submission { place, id, stamp, request, pair_bytes_max, budget_ms, route })
}

fn put_operation(out: &mut Vec<u8>, operation: &Operation) {
    match operation {
        Operation::WriteIf { value, condition } => {
            match condition {
                Precondition::Missing => out.put_u8(0),
                Precondition::Exists => out.put_u8(1),
                Precondition::Version(versions) => {
                    out.put_u8(2);
                    out.put_varint(versions.len() as u64);
                    for version in versions {
                        out.put_u64(version.as_u64());
                    }
                }
            }
            put_option(out, value.as_ref(), |out, (value, expiry)| {
                out.put_length_prefixed(value.value());
                request::put_expiry(out, *expiry);
            });
        }
        Operation::Changes(watch) => {
            out.put_u8(3);
            put_option(out, watch.after, |out, after| out.put_u64(after.as_u64()));
            out.put_u8(watch.is_prefix.into());
            out.put_u32(watch.wait_ms);
        }
        Operation::Delta(after) => {
            out.put_u8(DELTA);
            put_option(out, *after, |out, after| out.put_u64(after.as_u64()));
        }
    }
}

fn operation(reader: &mut Reader) -> Result<Operation, DecodeError> {
    let condition = match reader.u8("operation")? {
        0 => Precondition::Missing,
        1 => Precondition::Exists,
        2 => Precondition::Version(list(reader, stamp)?),
        3 => {
            let (after, is_prefix) = (option(reader, stamp)?, flag(reader)?);
            let wait_ms = reader.u32("time to wait")?;
            return Ok(Operation::Changes(Watch { after, is_prefix, wait_ms }));
        }
        DELTA => return Ok(Operation::Delta(option(reader, stamp)?)),
        _ => return Err(DecodeError::Invalid("operation")),
    };
    let value = option(reader, |it| Ok((Draft::new(&it.slice("value")?), request::expiry(it)?)))?;
    Ok(Operation::WriteIf { value, condition })
}

pub(super) fn put_answer(out: &mut Vec<u8>, answer: &Answer) {
    match answer {
        Answer::Done(time, reply) => {
            out.put_u8(0);
            out.put_u64(time.as_u64());
            put_reply(out, reply);
        }
        Answer::Refused => out.put_u8(1),
        Answer::Rejected(failure) => {
            out.put_u8(2);
            outcome::put_failure(out, failure);
        }
        Answer::Restamp(stamp) => {
            out.put_u8(3);
            out.put_u64(stamp.as_u64());
        }
        Answer::Unknown => out.put_u8(4),
        Answer::Gap => out.put_u8(5),
        Answer::Locked => out.put_u8(6),
    }
}

pub(super) fn answer(reader: &mut Reader) -> Result<Answer, DecodeError> {
    Ok(match reader.u8("answer")? {
        0 => Answer::Done(stamp(reader)?, reply(reader)?),
        1 => Answer::Refused,
        2 => Answer::Rejected(outcome::failure(reader)?),
        3 => Answer::Restamp(stamp(reader)?),
        4 => Answer::Unknown,
        5 => Answer::Gap,
        6 => Answer::Locked,
        _ => return Err(DecodeError::Invalid("answer")),
    })
}

fn put_reply(out: &mut Vec<u8>, reply: &Reply) {
    match reply {
        Reply::Outcome(Outcome::Changes(changes)) => {
            out.put_u8(0);
            out.put_u64(changes.position.as_u64());
            out.put_varint(changes.changes.len() as u64);
            changes.changes.iter().for_each(|change| put_change(out, change));
        }
        Reply::Outcome(Outcome::Objects(objects)) => {
            let Objects::Delta(delta) = &**objects else {
                unreachable!("a coordinator reads chunks and surveys itself")
            };
            out.put_u8(DELTA);
            put_delta(out, delta);
        }
        Reply::Outcome(other) => {
            out.put_u8(1);
            outcome::put(out, other);
        }
        Reply::Object(object, now_ms) => {
            out.put_u8(2);
            put_option(out, object.as_ref(), |out, object| out.put_length_prefixed(object));
            out.put_varint(*now_ms);
        }
        Reply::Current(node) => {
            out.put_u8(3);
            out.put_u64(node.0);
        }
    }
}

fn reply(reader: &mut Reader) -> Result<Reply, DecodeError> {
    Ok(match reader.u8("reply")? {
        0 => {
            let (position, changes) = (stamp(reader)?, list(reader, change)?);
            Reply::Outcome(Outcome::Changes(Changes { changes, position }))
        }
        1 => Reply::Outcome(outcome::take(reader)?),
        2 => Reply::Object(option(reader, |it| it.slice("object"))?, reader.varint("time")?),
        3 => Reply::Current(NodeId(reader.u64("leader")?)),
        DELTA => Reply::Outcome(Outcome::Objects(Box::new(Objects::Delta(delta(reader)?)))),
        _ => return Err(DecodeError::Invalid("reply")),
    })
}

fn put_delta(out: &mut Vec<u8>, delta: &Delta) {
    out.put_u64(delta.position.as_u64());
    out.put_u8(delta.has_more.into());
    out.put_varint(delta.keys.len() as u64);
    for (key, state) in &delta.keys {
        out.put_length_prefixed(key);
        match state {
            KeyState::Deleted => out.put_u8(0),
            KeyState::Object(encoded) => {
                out.put_u8(1);
                out.put_length_prefixed(encoded);
            }
            KeyState::Omitted => out.put_u8(2),
            KeyState::Paged(digest) => {
                out.put_u8(3);
                out.put_u128(*digest);
            }
        }
    }
}

fn delta(reader: &mut Reader) -> Result<Delta, DecodeError> {
    let (position, has_more) = (stamp(reader)?, flag(reader)?);
    let keys = list(reader, |reader| {
        let key = reader.slice("key")?;
        match reader.u8("state of a key")? {
            0 => Ok((key, KeyState::Deleted)),
            1 => Ok((key, KeyState::Object(reader.slice("object")?))),
            2 => Ok((key, KeyState::Omitted)),
            3 => Ok((key, KeyState::Paged(reader.u128("digest")?))),
            _ => Err(DecodeError::Invalid("state of a key")),
        }
    })?;
    Ok(Delta { keys, position, has_more })
}

fn put_change(out: &mut Vec<u8>, change: &Change) {
    out.put_u64(change.stamp.as_u64());
    out.put_length_prefixed(&change.key);
    match &change.kind {
        ChangeKind::Set(value) => {
            out.put_u8(0);
            out.put_length_prefixed(value);
        }
        ChangeKind::Collection => out.put_u8(1),
        ChangeKind::Deleted => out.put_u8(2),
        ChangeKind::Expired => out.put_u8(3),
    }
}

fn change(reader: &mut Reader) -> Result<Change, DecodeError> {
    let (stamp, key) = (stamp(reader)?, reader.slice("key")?);
    let kind = match reader.u8("kind of change")? {
        0 => ChangeKind::Set(reader.slice("value")?),
        1 => ChangeKind::Collection,
        2 => ChangeKind::Deleted,
        3 => ChangeKind::Expired,
        _ => return Err(DecodeError::Invalid("kind of change")),
    };
    Ok(Change { stamp, key, kind })
}

/// Encodes the outcome of a write for the log.
pub fn encode_outcome(it: &Outcome) -> Bytes {
    let mut out = Vec::with_capacity(48);
    outcome::put(&mut out, it);
    out.into()
}

/// Decodes the output of [`encode_outcome`].
pub fn decode_outcome(encoded: Bytes) -> Result<Outcome, DecodeError> {
    outcome::take(&mut Reader::new(encoded))
}
