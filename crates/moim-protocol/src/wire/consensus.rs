//! The encoding of the messages of consistent groups.

use std::sync::Arc;

use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::Place;

use super::codec::{Codec, Copied, Field, List, Usual, Varint};
use super::layout::{enums, hand_written, structs};
use crate::consensus::{
    Ballot, Chunk, ConsensusMessage, Entry, GroupMessage, Promise, RequestKey, Round, State,
};

enums! {
    ConsensusMessage {
        0 => Submit(op, submission),
        1 => Answer(op, answer),
        2 => Group(place, message),
        3 => Progress(groups: List<(Usual, Index)>),
    }
    GroupMessage {
        0 => Prepare(round: AfterZero),
        1 => Promise(wall_ms: Index, round, promise) as (round, wall_ms, promise),
        2 => Accept(chosen: Index, round, entry) as (round, chosen, entry),
        3 => Accepted(wall_ms: Index, round) as (round, wall_ms),
        4 => Reject(ballot, promised),
        5 => Chosen(index: Index, ballot) as (ballot, index),
        6 => Fetch(after: Index),
        7 => Entries(applied: Index, entries) as (entries, applied),
        8 => WantEntry(after: Index),
        9 => WantSweep(applied: Index),
        10 => WantChunk(op, from),
        11 => Chunk(op, chunk),
    }
}

structs! {
    Ballot { record: Varint, round: Index, node, run };
    Round { ballot, number: Varint, sent_mono_ms: Varint };
    Promise { applied, has_lost_votes, is_copying, accepted };
    Chunk { before, after: Index, next, rows };
}

hand_written! {
    State: |out, state| state.put(out), State::take;
    RequestKey: |out, key| key.put(out), RequestKey::take;
}

/// A decoded entry has an allocation of its own, because the log keeps it longer than the frame.
impl Field for Arc<Entry> {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_length_prefixed(self.encoded());
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        Entry::decode(Copied::take(reader, name)?).map(Self::new)
    }
}

/// An index or a time as a varint. Its limit leaves room for arithmetic.
pub(super) enum Index {}

impl Codec<u64> for Index {
    fn put(out: &mut Vec<u8>, index: &u64) {
        out.put_varint(*index);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<u64, DecodeError> {
        Some(reader.varint(name)?).filter(|&it| it < 1 << 62).ok_or(DecodeError::Invalid(name))
    }
}

impl Codec<Hlc> for Index {
    fn put(out: &mut Vec<u8>, time: &Hlc) {
        out.put_varint(time.as_u64());
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Hlc, DecodeError> {
        Self::take(reader, name).map(Hlc::from_u64)
    }
}

/// The index 0, which the decoder ignores, and then a round.
enum AfterZero {}

impl Codec<Round> for AfterZero {
    fn put(out: &mut Vec<u8>, round: &Round) {
        out.put_varint(0);
        round.put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Round, DecodeError> {
        index(reader)?;
        Round::take(reader, name)
    }
}

/// Reads an index or a time. The limit leaves room for arithmetic.
pub fn index(reader: &mut Reader) -> Result<u64, DecodeError> {
    Index::take(reader, "index")
}

/// Encodes a ballot.
pub fn put_ballot(out: &mut Vec<u8>, ballot: Ballot) {
    ballot.put(out);
}

/// Decodes a ballot.
pub fn ballot(reader: &mut Reader) -> Result<Ballot, DecodeError> {
    Ballot::take(reader, "ballot")
}

pub(super) fn put_place(out: &mut Vec<u8>, place: Place) {
    place.put(out);
}

/// Decodes a partition and a namespace.
pub fn place(reader: &mut Reader) -> Result<Place, DecodeError> {
    Place::take(reader, "place")
}
