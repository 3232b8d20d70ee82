//! Encodes and decodes the messages of consistent groups.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};

use super::submission;
use crate::consensus::{
    Ballot, Chunk, ConsensusMessage, Entry, GroupMessage, Promise, Round, State,
};
use crate::fields::{flag, list, option, put_option};
use crate::keyspace;
use crate::message::OpId;

pub(super) fn put(out: &mut Vec<u8>, message: &ConsensusMessage) {
    out.put_u8(super::kind::CONSENSUS);
    match message {
        ConsensusMessage::Submit(op, submission) => {
            out.put_u8(0);
            out.put_u64(op.0);
            put_place(out, submission.place);
            submission::put(out, submission);
        }
        ConsensusMessage::Answer(op, answer) => {
            out.put_u8(1);
            out.put_u64(op.0);
            submission::put_answer(out, answer);
        }
        ConsensusMessage::Group(place, message) => {
            out.put_u8(2);
            put_place(out, *place);
            put_group(out, message);
        }
        ConsensusMessage::Progress(groups) => {
            out.put_u8(3);
            out.put_varint(groups.len() as u64);
            for (place, index) in groups {
                put_place(out, *place);
                out.put_varint(*index);
            }
        }
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<ConsensusMessage, DecodeError> {
    Ok(match reader.u8("consensus message")? {
        0 => {
            let (op, place) = (op(reader)?, place(reader)?);
            ConsensusMessage::Submit(op, submission::take(reader, place)?)
        }
        1 => ConsensusMessage::Answer(op(reader)?, submission::answer(reader)?),
        2 => ConsensusMessage::Group(place(reader)?, group(reader)?),
        3 => ConsensusMessage::Progress(list(reader, |it| Ok((place(it)?, index(it)?)))?),
        _ => return Err(DecodeError::Invalid("consensus message")),
    })
}

fn put_group(out: &mut Vec<u8>, message: &GroupMessage) {
    match message {
        GroupMessage::Prepare(round) => put_round(out, 0, round, 0),
        GroupMessage::Promise(round, wall_ms, promise) => {
            put_round(out, 1, round, *wall_ms);
            promise.applied.put(out);
            out.put_u8(promise.has_lost_votes.into());
            out.put_u8(promise.is_copying.into());
            put_option(out, promise.accepted.as_ref(), |out, (ballot, entry)| {
                put_ballot(out, *ballot);
                out.put_length_prefixed(entry.encoded());
            });
        }
        GroupMessage::Accept(round, chosen, entry) => {
            put_round(out, 2, round, *chosen);
            put_option(out, entry.as_ref(), |out, entry| out.put_length_prefixed(entry.encoded()));
        }
        GroupMessage::Accepted(round, wall_ms) => put_round(out, 3, round, *wall_ms),
        GroupMessage::Reject(ballot, promised) => {
            out.put_u8(4);
            put_ballot(out, *ballot);
            put_ballot(out, *promised);
        }
        GroupMessage::Chosen(ballot, index) => {
            put_index(out, 5, *index);
            put_ballot(out, *ballot);
        }
        GroupMessage::Fetch(after) => put_index(out, 6, *after),
        GroupMessage::Entries(entries, applied) => {
            put_index(out, 7, *applied);
            out.put_varint(entries.len() as u64);
            for entry in entries {
                out.put_length_prefixed(entry.encoded());
            }
        }
        GroupMessage::WantEntry(after) => put_index(out, 8, *after),
        GroupMessage::WantSweep(applied) => put_index(out, 9, *applied),
        GroupMessage::WantChunk(op, from) => {
            out.put_u8(10);
            out.put_u64(op.0);
            out.put_length_prefixed(from);
        }
        GroupMessage::Chunk(op, chunk) => {
            out.put_u8(11);
            out.put_u64(op.0);
            put_option(out, chunk.as_ref(), put_chunk);
        }
    }
}

fn group(reader: &mut Reader) -> Result<GroupMessage, DecodeError> {
    Ok(match reader.u8("group message")? {
        0 => GroupMessage::Prepare(round(reader)?.0),
        1 => {
            let (round, wall_ms) = round(reader)?;
            let promise = Promise {
                applied: State::take(reader)?,
                has_lost_votes: flag(reader)?,
                is_copying: flag(reader)?,
                accepted: option(reader, |it| Ok((ballot(it)?, entry(it)?)))?,
            };
            GroupMessage::Promise(round, wall_ms, promise)
        }
        2 => {
            let (round, chosen) = round(reader)?;
            GroupMessage::Accept(round, chosen, option(reader, entry)?)
        }
        3 => round(reader).map(|(round, wall_ms)| GroupMessage::Accepted(round, wall_ms))?,
        4 => GroupMessage::Reject(ballot(reader)?, ballot(reader)?),
        5 => {
            let index = index(reader)?;
            GroupMessage::Chosen(ballot(reader)?, index)
        }
        6 => GroupMessage::Fetch(index(reader)?),
        7 => {
            let applied = index(reader)?;
            GroupMessage::Entries(list(reader, entry)?, applied)
        }
        8 => GroupMessage::WantEntry(index(reader)?),
        9 => GroupMessage::WantSweep(index(reader)?),
        10 => GroupMessage::WantChunk(op(reader)?, reader.slice("start of a page")?),
        11 => GroupMessage::Chunk(op(reader)?, option(reader, chunk)?),
        _ => return Err(DecodeError::Invalid("group message")),
    })
}

fn put_index(out: &mut Vec<u8>, kind: u8, index: u64) {
    out.put_u8(kind);
    out.put_varint(index);
}

/// Reads an index or a time. The limit leaves room for arithmetic.
pub fn index(reader: &mut Reader) -> Result<u64, DecodeError> {
    Some(reader.varint("index")?).filter(|&it| it < 1 << 62).ok_or(DecodeError::Invalid("index"))
}

fn put_round(out: &mut Vec<u8>, kind: u8, round: &Round, number: u64) {
    put_index(out, kind, number);
    put_ballot(out, round.ballot);
    out.put_varint(round.number);
    out.put_varint(round.sent_mono_ms);
}

fn round(reader: &mut Reader) -> Result<(Round, u64), DecodeError> {
    let (extra, ballot) = (index(reader)?, ballot(reader)?);
    let (number, sent_mono_ms) = (reader.varint("round")?, reader.varint("time of a round")?);
    Ok((Round { ballot, number, sent_mono_ms }, extra))
}

/// Encodes a ballot.
pub fn put_ballot(out: &mut Vec<u8>, ballot: Ballot) {
    out.put_varint(ballot.record);
    out.put_varint(ballot.round);
    out.put_u64(ballot.node.0);
    out.put_u64(ballot.run);
}

/// Decodes a ballot.
pub fn ballot(reader: &mut Reader) -> Result<Ballot, DecodeError> {
    let (record, round) = (reader.varint("record version")?, index(reader)?);
    Ok(Ballot { record, round, node: NodeId(reader.u64("leader")?), run: reader.u64("run")? })
}

/// Reads an entry into an allocation of its own, because the log keeps it longer than the frame.
fn entry(reader: &mut Reader) -> Result<Arc<Entry>, DecodeError> {
    Entry::decode(Bytes::copy_from_slice(&reader.slice("entry")?)).map(Arc::new)
}

fn put_chunk(out: &mut Vec<u8>, chunk: &Chunk) {
    chunk.before.put(out);
    out.put_varint(chunk.after);
    put_option(out, chunk.next.as_ref(), |out, next| out.put_length_prefixed(next));
    out.put_varint(chunk.rows.len() as u64);
    for (key, value) in &chunk.rows {
        out.put_length_prefixed(key);
        out.put_length_prefixed(value);
    }
}

fn chunk(reader: &mut Reader) -> Result<Chunk, DecodeError> {
    Ok(Chunk {
        before: State::take(reader)?,
        after: index(reader)?,
        next: option(reader, |it| it.slice("start of a page"))?,
        rows: list(reader, |it| Ok((it.slice("key")?, it.slice("value")?)))?,
    })
}

pub(super) fn put_place(out: &mut Vec<u8>, place: Place) {
    out.put_u16(place.partition.get());
    out.put_u32(place.namespace.0);
}

/// Decodes a partition and a namespace.
pub fn place(reader: &mut Reader) -> Result<Place, DecodeError> {
    let partition = keyspace::partition(reader.u16("partition")?);
    let partition = partition.ok_or(DecodeError::Invalid("partition"))?;
    Ok(Place { partition, namespace: NamespaceId(reader.u32("namespace")?) })
}

fn op(reader: &mut Reader) -> Result<OpId, DecodeError> {
    reader.u64("operation").map(OpId)
}

pub(super) fn stamp(reader: &mut Reader) -> Result<Hlc, DecodeError> {
    reader.u64("stamp").map(Hlc::from_u64)
}
