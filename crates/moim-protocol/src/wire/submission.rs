//! Encodes and decodes the requests that go to the leader of a consistent group, and their answers.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::Place;
use moim_core::object::Draft;

use super::codec::Field;
use super::layout::{enums, hand_written, structs};
use super::outcome;
use crate::api::{Action, Outcome, Request};
use crate::consensus::{Answer, Reply, RequestKey, Route, Submission};
use crate::consistent::{Change, ChangeKind, Changes, Operation, Precondition, Watch};
use crate::membership::FeatureLevel;

enums! {
    Operation {
        0 => WriteIf { value } as { value, condition: Precondition::Missing },
        1 => WriteIf { value } as { value, condition: Precondition::Exists },
        2 => WriteIf { versions, value } as { value, condition: Precondition::Version(versions) },
        3 => Changes(watch),
        8 => Delta(after),
    }
    Answer {
        0 => Done(time, reply),
        1 => Refused,
        2 => Rejected(failure),
        3 => Restamp(stamp),
        4 => Unknown,
        5 => Gap,
        6 => Locked,
    }
    ChangeKind {
        0 => Set(value),
        1 => Collection,
        2 => Deleted,
        3 => Expired,
    }
}

structs! {
    Watch { after, is_prefix, wait_ms };
    Changes { position, changes };
    Change { stamp, key, kind };
}

hand_written! {
    Submission: put_submission, submission;
    Reply: put_reply, reply;
}

impl Field for Draft {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_length_prefixed(self.value());
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        Ok(Self::new(&reader.slice(name)?))
    }
}

fn put_submission(out: &mut Vec<u8>, submission: &Submission) {
    submission.place.put(out);
    submission.id.put(out);
    submission.stamp.put(out);
    out.put_varint(submission.pair_bytes_max);
    submission.budget_ms.put(out);
    let (route, number) = match submission.route {
        Route::Direct => (0, 0),
        Route::Relayed(node) => (1, node.0),
        Route::Local(stamp) => (2, stamp.as_u64()),
    };
    out.push(route);
    out.put_varint(number);
    let Some(request) = &submission.request else { return out.push(0) };
    match &request.action {
        Action::Get => {
            out.push(1);
            out.put_length_prefixed(&request.key);
        }
        Action::Consistent(operation) => {
            out.push(2);
            out.put_length_prefixed(&request.key);
            operation.put(out);
        }
        _ => {
            out.push(3);
            request.put(out);
        }
    }
}

fn submission(reader: &mut Reader) -> Result<Submission, DecodeError> {
    let place = Place::take(reader, "place")?;
    let (id, stamp) = (RequestKey::take(reader)?, Hlc::take(reader, "stamp")?);
    let (pair_bytes_max, budget_ms) = (reader.varint("size limit")?, reader.u32("budget")?);
    let route = match (reader.u8("route")?, reader.varint("route")?) {
        (0, _) => Route::Direct,
        (1, node) => Route::Relayed(NodeId(node)),
        (2, stamp) => Route::Local(Hlc::from_u64(stamp)),
        _ => return Err(DecodeError::Invalid("route")),
    };
    let namespace = place.namespace;
    let of = |key, action| Request { namespace, key, action, r: None, w: None, timeout_ms: None };
    let request = match reader.u8("request")? {
        0 => None,
        1 => Some(of(reader.slice("key")?, Action::Get)),
        2 => Some(of(reader.slice("key")?, Action::Consistent(Field::take(reader, "operation")?))),
        3 => Some(Field::take(reader, "request")?),
        _ => return Err(DecodeError::Invalid("request")),
    };
    let request = request.map(Arc::new);
    Ok(Submission { place, id, stamp, request, pair_bytes_max, budget_ms, route })
}

fn put_reply(out: &mut Vec<u8>, reply: &Reply) {
    match reply {
        Reply::Outcome(Outcome::Changes(changes)) => {
            out.push(0);
            changes.put(out);
        }
        Reply::Outcome(other) => {
            out.push(1);
            outcome::put(out, other);
        }
        Reply::Object(object, now_ms) => {
            out.push(2);
            object.put(out);
            out.put_varint(*now_ms);
        }
        Reply::Current(node) => {
            out.push(3);
            node.put(out);
        }
    }
}

fn reply(reader: &mut Reader) -> Result<Reply, DecodeError> {
    Ok(match reader.u8("reply")? {
        0 => Reply::Outcome(Outcome::Changes(Field::take(reader, "changes")?)),
        1 => Reply::Outcome(outcome::take(reader)?),
        2 => Reply::Object(Field::take(reader, "object")?, reader.varint("time")?),
        3 => Reply::Current(Field::take(reader, "leader")?),
        _ => return Err(DecodeError::Invalid("reply")),
    })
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

/// This first byte marks an outcome that no retry may get. No outcome begins with it.
const WITHHELD: u8 = 0xff;

/// Changes an encoded outcome so that a retry gets a timeout. From level 7 on, a takeover still publishes its messages.
pub fn withhold(outcome: &[u8], level: FeatureLevel) -> Bytes {
    if level >= FeatureLevel::SEVEN { [&[WITHHELD], outcome].concat().into() } else { Bytes::new() }
}

/// Like [`decode_outcome`], but also decodes the output of [`withhold`].
pub fn decode_any_outcome(encoded: &Bytes) -> Result<Outcome, DecodeError> {
    decode_outcome(encoded.slice(usize::from(encoded.starts_with(&[WITHHELD]))..))
}
