//! Encodes and decodes the messages of fenced steps.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::{NamespaceId, NodeId};

use super::consensus::{ballot, index, place, put_ballot, put_place};
use super::{kind, outcome, request};
use crate::consensus::RequestKey;
use crate::fields::{flag, list, option, put_list, put_option, time};
use crate::message::fence::{
    Accept, Answer, Attempt, CALLS_MAX, Call, CallBody, Check, CheckedRead, ClockReading, Detour,
    DiskReport, Doubt, Entry, FenceMessage, GroupMessage, GroupRef, LateMessage, Omissions, Pass,
    Previous, Promise, Recollection, RoundId, VoteLoss,
};
use crate::message::{Message, OpId};
use crate::scope::{GroupId, Scope};

/// Precedes the tag of a message about a regional group.
const REGIONAL: u8 = 58;

pub(super) fn put(out: &mut Vec<u8>, message: &FenceMessage) {
    out.put_u8(kind::FENCE);
    match message {
        FenceMessage::Pulse(clock, lost, silent_ms) => put_pulse(out, *clock, lost, *silent_ms),
        FenceMessage::Call(call) => {
            out.put_u8(1);
            put_call(out, call);
        }
        FenceMessage::Calls(calls) => {
            out.put_u8(32);
            put_calls(out, calls);
        }
        FenceMessage::Group(group, round, message) => {
            put_group_ref(out, group);
            put_round(out, *round);
            put_group(out, message);
        }
        FenceMessage::Passing(pass, request) => {
            if let Pass::Step(group, step) = pass {
                out.extend(group.is_regional.then_some(REGIONAL));
                out.put_u8(8);
                put_group_id(out, *group);
                put_round(out, *step);
            } else {
                out.put_u8(9);
            }
            super::message::put_message(out, request);
        }
        FenceMessage::Unsettled(reply) => {
            out.put_u8(10);
            super::message::put_message(out, reply);
        }
        FenceMessage::Wide(message) => {
            out.put_u8(48);
            super::wide::put(out, message);
        }
        FenceMessage::VotesLost(loss) => put_loss(out, 56, *loss),
        FenceMessage::NoEarlierVotes(loss) => put_loss(out, 57, *loss),
        FenceMessage::Regroups(version) => put_version(out, 60, *version),
        FenceMessage::Regrouped(version) => put_version(out, 61, *version),
        FenceMessage::Busy(busy_ms) => {
            out.put_u8(4);
            out.put_u32(*busy_ms);
        }
        FenceMessage::LongWork(stall_ms) => {
            out.put_u8(11);
            out.put_u32(*stall_ms);
        }
        FenceMessage::Late(message) => put_late(out, *message),
        FenceMessage::Finished(rounds) => put_finished(out, rounds),
        FenceMessage::Detour(detour) => {
            put_version(out, 63, detour.record);
            out.put_u64(detour.from.0);
            out.put_u64(detour.to.0);
            super::message::put_message(out, &detour.message);
        }
    }
}

fn put_pulse(out: &mut Vec<u8>, clock: ClockReading, lost: &[NodeId], silent_ms: Option<u32>) {
    out.put_u8(if silent_ms.is_some() { 62 } else { 0 });
    put_clock(out, clock);
    put_list(out, lost, |out, node| out.put_u64(node.0));
    if let Some(silent_ms) = silent_ms {
        out.put_u32(silent_ms);
    }
}

fn put_finished(out: &mut Vec<u8>, rounds: &[(GroupId, RoundId)]) {
    let has_regional = rounds.iter().any(|(group, _)| group.is_regional);
    let are_single = !has_regional && rounds.iter().all(|(group, _)| group.is_single());
    out.extend(has_regional.then_some(REGIONAL));
    out.put_u8(if are_single { 3 } else { 7 });
    put_list(out, rounds, |out, (group, round)| {
        if has_regional {
            out.put_u8(group.is_regional.into());
        }
        if are_single {
            put_place(out, group.place());
        } else {
            put_group_id(out, *group);
        }
        put_round(out, *round);
    });
}

fn put_version(out: &mut Vec<u8>, tag: u8, version: u64) {
    out.put_u8(tag);
    out.put_varint(version);
}

fn put_loss(out: &mut Vec<u8>, tag: u8, loss: VoteLoss) {
    out.put_u8(tag);
    out.put_varint(loss.before);
    out.put_varint(loss.record);
}

fn loss(reader: &mut Reader) -> Result<VoteLoss, DecodeError> {
    Ok(VoteLoss {
        before: reader.varint("record version")?,
        record: reader.varint("record version")?,
    })
}

/// Encodes the kind of a group's message, and the group. A group of one partition has the encoding of feature level 3.
fn put_group_ref(out: &mut Vec<u8>, group: &GroupRef) {
    out.extend(group.id.is_regional.then_some(REGIONAL));
    if group.id.is_single() {
        out.put_u8(2);
        put_place(out, group.id.place());
    } else if let Some(scope) = &group.scope {
        out.put_u8(6);
        out.put_u32(group.id.namespace.0);
        scope.put(out);
    } else {
        out.put_u8(5);
        put_group_id(out, group.id);
    }
}

fn put_group_id(out: &mut Vec<u8>, group: GroupId) {
    put_place(out, group.place());
    out.put_u64(group.scope);
}

fn group_id(reader: &mut Reader) -> Result<GroupId, DecodeError> {
    let first = GroupId::of_one(place(reader)?);
    Ok(GroupId { scope: reader.u64("scope")?, ..first })
}

fn former_group(reader: &mut Reader) -> Result<GroupRef, DecodeError> {
    let namespace = NamespaceId(reader.u32("namespace")?);
    let scope = Scope::take(reader)?;
    let id = scope.id(namespace);
    Ok(GroupRef { id, scope: (!id.is_single()).then_some(scope) })
}

/// Decodes the message in the rest of the input, which must be one of these kinds.
fn enclosed(reader: &mut Reader, kinds: &[u8]) -> Result<Box<Message>, DecodeError> {
    let said = reader.take("enclosed message", reader.remaining())?;
    // A reply may also be marked as locked. That wrapper encloses only replies, so the nesting ends there.
    let is_locked = kinds.contains(&kind::WRITE_REPLY) && said.starts_with(&[kind::FENCE, 48, 0]);
    if !is_locked && !said.first().is_some_and(|first| kinds.contains(first)) {
        return Err(DecodeError::Invalid("enclosed message"));
    }
    super::decode_said(said).map(Box::new)
}

/// The kinds of the messages that can have a [`Pass`].
const PASSING_KINDS: [u8; 3] = [kind::READ, kind::WRITE, kind::WRITE_BACK];

pub(super) fn take(reader: &mut Reader) -> Result<FenceMessage, DecodeError> {
    let tag = reader.u8("fence message")?;
    if tag != REGIONAL {
        return take_tagged(tag, reader);
    }
    let tag = reader.u8("fence message")?;
    if tag == 7 {
        let finished = |reader: &mut Reader| {
            let is_regional = flag(reader)?;
            Ok((GroupId { is_regional, ..group_id(reader)? }, round(reader)?))
        };
        return list(reader, finished).map(FenceMessage::Finished);
    }
    let mut message = take_tagged(tag, reader)?;
    let (FenceMessage::Group(GroupRef { id, .. }, ..)
    | FenceMessage::Passing(Pass::Step(id, _), _)) = &mut message
    else {
        return Err(DecodeError::Invalid("message of a regional group"));
    };
    id.is_regional = true;
    Ok(message)
}

fn take_tagged(tag: u8, reader: &mut Reader) -> Result<FenceMessage, DecodeError> {
    let single = |reader: &mut Reader| place(reader).map(GroupId::of_one);
    Ok(match tag {
        0 => FenceMessage::Pulse(clock(reader)?, list(reader, node)?, None),
        1 => FenceMessage::Call(call(reader)?),
        2 => FenceMessage::Group(single(reader)?.into(), round(reader)?, group(reader)?),
        3 => FenceMessage::Finished(list(reader, |it| Ok((single(it)?, round(it)?)))?),
        4 => FenceMessage::Busy(reader.u32("duration")?),
        5 => FenceMessage::Group(group_id(reader)?.into(), round(reader)?, group(reader)?),
        6 => FenceMessage::Group(former_group(reader)?, round(reader)?, group(reader)?),
        7 => FenceMessage::Finished(list(reader, |it| Ok((group_id(it)?, round(it)?)))?),
        8 => {
            let pass = Pass::Step(group_id(reader)?, round(reader)?);
            FenceMessage::Passing(pass, enclosed(reader, &PASSING_KINDS)?)
        }
        9 => FenceMessage::Passing(Pass::Repair, enclosed(reader, &PASSING_KINDS)?),
        10 => FenceMessage::Unsettled(enclosed(reader, &[kind::READ_REPLY, kind::WRITE_REPLY])?),
        11 => FenceMessage::LongWork(reader.u32("duration")?),
        16 => FenceMessage::Late(LateMessage::Suspect(node(reader)?)),
        17 => FenceMessage::Late(LateMessage::Confirm(node(reader)?)),
        18 => FenceMessage::Late(LateMessage::Bypassed),
        19 => FenceMessage::Late(LateMessage::Yields(reader.u32("duration")?)),
        20 => FenceMessage::Late(LateMessage::OtherYields(node(reader)?, reader.u32("duration")?)),
        21 => FenceMessage::Late(LateMessage::Disk(DiskReport {
            commit_ms: reader.u32("duration")?,
            yields: flag(reader)?,
        })),
        32 => FenceMessage::Calls(calls(reader)?),
        48 => FenceMessage::Wide(super::wide::take(reader)?),
        56 => FenceMessage::VotesLost(loss(reader)?),
        57 => FenceMessage::NoEarlierVotes(loss(reader)?),
        60 => FenceMessage::Regroups(reader.varint("record version")?),
        61 => FenceMessage::Regrouped(reader.varint("record version")?),
        62 => {
            FenceMessage::Pulse(clock(reader)?, list(reader, node)?, Some(reader.u32("duration")?))
        }
        63 => FenceMessage::Detour(Box::new(Detour {
            record: reader.varint("record version")?,
            from: node(reader)?,
            to: node(reader)?,
            message: *enclosed(reader, &[kind::WRITE, kind::WRITE_REPLY])?,
        })),
        _ => return Err(DecodeError::Invalid("fence message")),
    })
}

fn put_late(out: &mut Vec<u8>, message: LateMessage) {
    match message {
        LateMessage::Suspect(node) => {
            out.put_u8(16);
            out.put_u64(node.0);
        }
        LateMessage::Confirm(node) => {
            out.put_u8(17);
            out.put_u64(node.0);
        }
        LateMessage::Bypassed => out.put_u8(18),
        LateMessage::Yields(ms) => {
            out.put_u8(19);
            out.put_u32(ms);
        }
        LateMessage::OtherYields(node, ms) => {
            out.put_u8(20);
            out.put_u64(node.0);
            out.put_u32(ms);
        }
        LateMessage::Disk(report) => {
            out.put_u8(21);
            out.put_u32(report.commit_ms);
            out.put_u8(report.yields.into());
        }
    }
}

fn put_call(out: &mut Vec<u8>, call: &Call) {
    for number in [call.from.0, call.to.0, call.op.0] {
        out.put_u64(number);
    }
    put_body(out, &call.body);
}

fn call(reader: &mut Reader) -> Result<Call, DecodeError> {
    Ok(Call {
        from: node(reader)?,
        to: node(reader)?,
        op: OpId(reader.u64("operation")?),
        body: body(reader)?,
    })
}

fn put_calls(out: &mut Vec<u8>, calls: &[Call]) {
    out.put_varint(calls.len() as u64);
    let mut encoded = Vec::with_capacity(256);
    for call in calls {
        encoded.clear();
        put_call(&mut encoded, call);
        out.put_length_prefixed(&encoded);
    }
}

/// Each call gets its own allocation, so that a cached argument does not keep the whole list in memory.
fn calls(reader: &mut Reader) -> Result<Vec<Call>, DecodeError> {
    let count = reader.count("number of calls", CALLS_MAX)?;
    let mut calls = Vec::with_capacity(count);
    for _ in 0..count {
        let mut own = Reader::new(Bytes::copy_from_slice(&reader.slice("call")?));
        calls.push(call(&mut own)?);
        own.finish()?;
    }
    Ok(calls)
}

fn put_body(out: &mut Vec<u8>, body: &CallBody) {
    match body {
        CallBody::Attempt(attempt) => {
            out.put_u8(if attempt.is_regional { 4 } else { 0 });
            put_attempt(out, attempt);
        }
        CallBody::Poll(place, id) => {
            out.put_u8(1);
            put_place(out, *place);
            id.put(out);
        }
        CallBody::Answer(clock, answer) => {
            out.put_u8(2);
            put_clock(out, *clock);
            put_answer(out, answer);
        }
        CallBody::Undeliverable => out.put_u8(3),
    }
}

fn body(reader: &mut Reader) -> Result<CallBody, DecodeError> {
    Ok(match reader.u8("call")? {
        tag @ (0 | 4) => CallBody::Attempt(Box::new(attempt(reader, tag == 4)?)),
        1 => CallBody::Poll(place(reader)?, RequestKey::take(reader)?),
        2 => CallBody::Answer(clock(reader)?, answer(reader)?),
        3 => CallBody::Undeliverable,
        _ => return Err(DecodeError::Invalid("call")),
    })
}

fn put_attempt(out: &mut Vec<u8>, attempt: &Attempt) {
    attempt.id.put(out);
    out.put_varint(attempt.pair_bytes_max);
    out.put_varint(attempt.record);
    put_clock(out, attempt.heard);
    out.put_varint(attempt.sent_mono_ms);
    out.put_u32(attempt.budget_ms);
    put_option(out, attempt.doubt, |out, doubt| {
        out.put_u32(doubt.age_ms);
        out.put_varint(doubt.record);
    });
    out.put_u8(attempt.checks_expiry.into());
    out.put_u8(attempt.insists.into());
    request::put(out, &attempt.request);
}

fn attempt(reader: &mut Reader, is_regional: bool) -> Result<Attempt, DecodeError> {
    let doubt = |reader: &mut Reader| {
        Ok(Doubt { age_ms: reader.u32("age")?, record: reader.varint("record version")? })
    };
    let attempt = Attempt {
        id: RequestKey::take(reader)?,
        pair_bytes_max: reader.varint("size limit")?,
        record: reader.varint("record version")?,
        heard: clock(reader)?,
        sent_mono_ms: index(reader)?,
        budget_ms: reader.u32("budget")?,
        doubt: option(reader, doubt)?,
        checks_expiry: flag(reader)?,
        insists: flag(reader)?,
        is_regional,
        request: request::take(reader)?,
    };
    let is_step = attempt.request.action.is_serialised();
    is_step.then_some(attempt).ok_or(DecodeError::Invalid("action of an attempt"))
}

fn put_answer(out: &mut Vec<u8>, answer: &Answer) {
    let (tag, failure) = match answer {
        Answer::Done(it) => {
            out.put_u8(0);
            return outcome::put(out, it);
        }
        Answer::Failed(failure) => (1, failure),
        Answer::Again => return out.put_u8(2),
        Answer::Unknown => return out.put_u8(3),
        Answer::Declined(failure) => (4, failure),
        Answer::NoMajority(failure) => (5, failure),
        Answer::Unsettled(failure) => (6, failure),
        Answer::Locked => return out.put_u8(7),
        Answer::SpansGroups => return out.put_u8(8),
    };
    out.put_u8(tag);
    outcome::put_failure(out, failure);
}

fn answer(reader: &mut Reader) -> Result<Answer, DecodeError> {
    Ok(match reader.u8("answer")? {
        0 => Answer::Done(outcome::take(reader)?),
        1 => Answer::Failed(outcome::failure(reader)?),
        2 => Answer::Again,
        3 => Answer::Unknown,
        4 => Answer::Declined(outcome::failure(reader)?),
        5 => Answer::NoMajority(outcome::failure(reader)?),
        6 => Answer::Unsettled(outcome::failure(reader)?),
        7 => Answer::Locked,
        8 => Answer::SpansGroups,
        _ => return Err(DecodeError::Invalid("answer")),
    })
}

fn put_group(out: &mut Vec<u8>, message: &GroupMessage) {
    match message {
        GroupMessage::Prepare => out.put_u8(0),
        GroupMessage::Promise(promise) => {
            out.put_u8(1);
            put_round(out, promise.voted);
            put_entry(out, promise.entry.as_deref());
            out.put_varint(promise.lost_before);
        }
        GroupMessage::Confirm => out.put_u8(2),
        GroupMessage::Accept(accept) => put_accept(out, accept, |out, entry| entry.put(out)),
        GroupMessage::Accepted => out.put_u8(4),
        GroupMessage::Commit => out.put_u8(5),
        GroupMessage::Stored => out.put_u8(6),
        GroupMessage::Refused(why) => {
            out.put_u8(7);
            outcome::put_why(out, why);
        }
        GroupMessage::Outranked(ballot) => {
            out.put_u8(8);
            put_ballot(out, *ballot);
        }
        GroupMessage::Settle => out.put_u8(9),
        GroupMessage::CannotSettle => out.put_u8(10),
        GroupMessage::Recall(id, None) => {
            out.put_u8(11);
            id.put(out);
        }
        GroupMessage::Recall(id, Some(age_ms)) => {
            out.put_u8(15);
            id.put(out);
            out.put_varint(*age_ms);
        }
        GroupMessage::Compare(previous, check) => {
            out.put_u8(16);
            put_previous(out, *previous);
            put_check(out, check);
        }
        GroupMessage::Differs(positions) => {
            out.put_u8(17);
            put_list(out, positions, |out, at| out.put_u32(*at));
        }
        GroupMessage::LacksPrevious => out.put_u8(18),
        GroupMessage::Chosen(entry) => {
            out.put_u8(19);
            put_entry(out, entry.as_deref());
        }
        GroupMessage::Awaited => out.put_u8(20),
        GroupMessage::Release => out.put_u8(21),
        GroupMessage::Unmark => out.put_u8(22),
        GroupMessage::LacksValues => out.put_u8(31),
        GroupMessage::Recalled(id, Recollection::Ran(outcome)) => {
            out.put_u8(12);
            id.put(out);
            out.put_length_prefixed(outcome);
        }
        GroupMessage::Recalled(id, Recollection::NotWithin(span_ms)) => {
            out.put_u8(13);
            id.put(out);
            out.put_varint(*span_ms);
        }
    }
}

fn group(reader: &mut Reader) -> Result<GroupMessage, DecodeError> {
    Ok(match reader.u8("group message")? {
        0 => GroupMessage::Prepare,
        1 => GroupMessage::Promise(Promise {
            voted: round(reader)?,
            entry: entry(reader)?,
            lost_before: reader.varint("record version")?,
        }),
        2 => GroupMessage::Confirm,
        3 => GroupMessage::Accept(accept(reader)?),
        4 => GroupMessage::Accepted,
        5 => GroupMessage::Commit,
        6 => GroupMessage::Stored,
        7 => GroupMessage::Refused(outcome::why(reader)?),
        8 => GroupMessage::Outranked(ballot(reader)?),
        9 => GroupMessage::Settle,
        10 => GroupMessage::CannotSettle,
        11 => GroupMessage::Recall(RequestKey::take(reader)?, None),
        12 => {
            let id = RequestKey::take(reader)?;
            GroupMessage::Recalled(id, Recollection::Ran(reader.slice("outcome")?))
        }
        13 => {
            let id = RequestKey::take(reader)?;
            GroupMessage::Recalled(id, Recollection::NotWithin(index(reader)?))
        }
        14 => GroupMessage::Accept(checked_accept(reader)?),
        15 => GroupMessage::Recall(RequestKey::take(reader)?, Some(index(reader)?)),
        16 => GroupMessage::Compare(previous(reader)?, check(reader)?),
        17 => GroupMessage::Differs(list(reader, |it| it.u32("position of a read"))?),
        18 => GroupMessage::LacksPrevious,
        19 => GroupMessage::Chosen(entry(reader)?),
        20 => GroupMessage::Awaited,
        21 => GroupMessage::Release,
        22 => GroupMessage::Unmark,
        30 => {
            let writes = list(reader, |it| it.count("position of a write", usize::MAX))?;
            let omissions = Some(Arc::new(Omissions { writes, gaps: gaps(reader)? }));
            GroupMessage::Accept(Accept { omissions, ..checked_accept(reader)? })
        }
        31 => GroupMessage::LacksValues,
        _ => return Err(DecodeError::Invalid("group message")),
    })
}

/// Encodes a proposal with a large entry, without copying its larger objects. Returns the parts in order.
pub(super) fn parts_of_large(message: &FenceMessage) -> Option<Vec<Bytes>> {
    let FenceMessage::Group(group, round, GroupMessage::Accept(accept)) = message else {
        return None;
    };
    if accept.entry.as_ref()?.bytes_at_most() < crate::fields::LARGE_BYTES {
        return None;
    }
    let mut parts = Vec::new();
    let mut out = vec![kind::FENCE];
    put_group_ref(&mut out, group);
    put_round(&mut out, *round);
    put_accept(&mut out, accept, |out, entry| {
        entry.put_with(out, |out, object| {
            if object.len() < super::SHARED_BYTES_MIN {
                out.put_slice(object);
            } else {
                parts.extend([Bytes::from(std::mem::take(out)), object.clone()]);
            }
        });
    });
    parts.push(Bytes::from(out));
    Some(parts)
}

fn put_accept(out: &mut Vec<u8>, accept: &Accept, put: impl FnOnce(&mut Vec<u8>, &Entry)) {
    if accept.previous == Previous::default()
        && accept.check.is_none()
        && accept.omissions.is_none()
    {
        out.put_u8(3);
    } else {
        if let Some(omissions) = &accept.omissions {
            out.put_u8(30);
            put_list(out, &omissions.writes, |out, &at| out.put_varint(at as u64));
            put_gaps(out, &omissions.gaps);
        } else {
            out.put_u8(14);
        }
        put_previous(out, accept.previous);
        put_option(out, accept.check.as_deref(), put_check);
    }
    put_option(out, accept.entry.as_deref(), put);
    put_option(out, accept.source, |out, source| out.put_u64(source.0));
    put_option(out, accept.budget_ms, BufMut::put_u32);
}

/// Decodes the fields that feature level 3 has.
fn accept(reader: &mut Reader) -> Result<Accept, DecodeError> {
    Ok(Accept {
        entry: entry(reader)?,
        source: option(reader, node)?,
        budget_ms: option(reader, |it| it.u32("budget"))?,
        previous: Previous::default(),
        check: None,
        omissions: None,
    })
}

/// Decodes the fields that feature level 4 has.
fn checked_accept(reader: &mut Reader) -> Result<Accept, DecodeError> {
    let previous = previous(reader)?;
    let check = option(reader, check)?;
    Ok(Accept { previous, check, ..accept(reader)? })
}

/// Encodes the places at which the replies of an entry omit values.
pub(crate) fn put_gaps(out: &mut Vec<u8>, gaps: &[(usize, usize)]) {
    put_list(out, gaps, |out, &(bytes_before, value)| {
        out.put_varint(bytes_before as u64);
        out.put_varint(value as u64);
    });
}

pub(crate) fn gaps(reader: &mut Reader) -> Result<Vec<(usize, usize)>, DecodeError> {
    list(reader, |it| Ok((it.count("gap", usize::MAX)?, it.count("value", usize::MAX)?)))
}

fn put_previous(out: &mut Vec<u8>, previous: Previous) {
    out.put_varint(previous.chosen);
    out.put_u8(previous.is_unfinished.into());
    put_option(out, previous.released, Put::put_varint);
}

fn previous(reader: &mut Reader) -> Result<Previous, DecodeError> {
    Ok(Previous {
        chosen: reader.varint("round")?,
        is_unfinished: flag(reader)?,
        released: option(reader, |it| it.varint("step"))?,
    })
}

fn put_check(out: &mut Vec<u8>, check: &Check) {
    out.put_varint(check.step);
    out.put_varint(check.ran_wall_ms);
    out.put_u8(check.replies_early.into());
    put_list(out, &check.reads, |out, read| {
        out.put_length_prefixed(&read.key);
        put_option(out, read.digest, BufMut::put_u128);
        put_option(out, read.complete, |out, complete| out.put_u64(complete.as_u64()));
    });
}

fn check(reader: &mut Reader) -> Result<Arc<Check>, DecodeError> {
    let read = |reader: &mut Reader| {
        Ok(CheckedRead {
            key: reader.slice("key")?,
            digest: option(reader, |it| it.u128("digest"))?,
            complete: option(reader, time)?,
        })
    };
    Ok(Arc::new(Check {
        step: reader.varint("step")?,
        ran_wall_ms: reader.varint("time of a step")?,
        replies_early: flag(reader)?,
        reads: list(reader, read)?,
    }))
}

/// Encodes the id of a round.
pub fn put_round(out: &mut Vec<u8>, round: RoundId) {
    put_ballot(out, round.ballot);
    out.put_varint(round.number);
}

/// Decodes the id of a round.
pub fn round(reader: &mut Reader) -> Result<RoundId, DecodeError> {
    Ok(RoundId { ballot: ballot(reader)?, number: reader.varint("round")? })
}

/// Encodes an optional entry.
pub fn put_entry(out: &mut Vec<u8>, entry: Option<&Entry>) {
    put_option(out, entry, |out, entry| entry.put(out));
}

/// Decodes an optional entry.
pub fn entry(reader: &mut Reader) -> Result<Option<Arc<Entry>>, DecodeError> {
    option(reader, |it| Entry::take(it).map(Arc::new))
}

pub(super) fn put_clock(out: &mut Vec<u8>, clock: ClockReading) {
    out.put_u64(clock.run);
    out.put_varint(clock.mono_ms);
}

pub(super) fn clock(reader: &mut Reader) -> Result<ClockReading, DecodeError> {
    Ok(ClockReading { run: reader.u64("run")?, mono_ms: index(reader)? })
}

fn node(reader: &mut Reader) -> Result<NodeId, DecodeError> {
    reader.u64("node").map(NodeId)
}
