//! The requests about a part, their replies, and their encoding as programs.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use moim_commands::OwnedArguments;
use moim_commands::program::{Code, ProgramResult};
use moim_core::NodeId;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::hidden::{Hidden, Region};
use moim_core::object::Header;
use moim_core::ring::Slot;
use moim_protocol::api::Outcome;
use moim_protocol::fields::{flag, list, option, put_list, put_option};
use moim_protocol::program::{LOCK_READS, LOCK_WRITES, Program};

use super::{PartHead, part_key, put_writes, take_writes};
use crate::locks::SlotWrites;
use crate::locks::request::{REPLY_TAG, decode_reply};

/// A request about one part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartRequest {
    /// The part. Its keys are those that the request reads.
    pub head: PartHead,
    pub verb: PartVerb,
}

/// The action of a [`PartRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartVerb {
    /// Stores the part if the conditions hold.
    Prepare(Arc<Conditions>),
    /// Checks the conditions of a step that writes nothing, and asks for its wake-ups.
    Confirm(Arc<Conditions>),
    /// Returns the state of the part. If it is missing and `records_abort` is set, it can no longer
    /// be prepared.
    Ask { records_abort: bool },
    /// Writes the keys of a committed step, and unlocks them.
    Finish,
    /// Deletes the part of a step that can never commit.
    Abort,
    /// Lets other requests use the part's keys, although its writes may still arrive.
    Suspend,
}

/// The writes of a part, and the facts on which they depend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The state of each key of the part.
    pub expected: Vec<Expected>,
    /// The time that the programs have seen, in Unix milliseconds.
    pub ran_ms: u64,
    /// Whether the programs may have generated stream ids, which must be those of the first owner.
    pub needs_first_owner: bool,
    pub writes: SlotWrites,
}

/// The state in which the transaction coordinator has found a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// The programs only overwrite the key, so the transaction coordinator has not read it.
    Unread,
    Missing,
    Digest(u128),
}

impl Expected {
    pub fn of(header: Option<&Header>) -> Self {
        header.map_or(Self::Missing, |it| Self::Digest(it.digest()))
    }
}

impl PartRequest {
    /// Returns the program for the part with this anchor. Its first key is the part's own.
    pub fn into_program(mut self, region: Option<Region>, anchor: Slot) -> Program {
        let (mut keys, mut out) = (vec![part_key(region, anchor, self.head.id)], Vec::new());
        keys.append(&mut self.head.keys);
        self.head.put(&mut out);
        let only_reads = matches!(self.verb, PartVerb::Confirm(_));
        match self.verb {
            PartVerb::Prepare(conditions) | PartVerb::Confirm(conditions) => {
                out.put_u8(only_reads.into());
                Arc::unwrap_or_clone(conditions).put(&mut out, &keys[1..]);
            }
            PartVerb::Ask { records_abort } => out.extend([2, records_abort.into()]),
            PartVerb::Finish => out.put_u8(3),
            PartVerb::Abort => out.put_u8(4),
            PartVerb::Suspend => out.put_u8(5),
        }
        let name = if only_reads { LOCK_READS } else { LOCK_WRITES };
        Program::new(keys, Code::single(OwnedArguments::of(&[name, &out])), Vec::new())
    }

    /// Whether a program carries such a request.
    #[inline]
    pub fn is_in(program: &Program) -> bool {
        program.is_lock_request() && program.keys.first().is_some_and(|it| Hidden::Part.matches(it))
    }

    /// Returns the request that a program carries. A malformed one runs as an unknown command.
    #[inline]
    pub fn of(program: &Program) -> Option<Self> {
        if !Self::is_in(program) {
            return None;
        }
        let encoded = program.code.commands.first()?.shared(1);
        Self::take(&mut Reader::new(encoded), &program.keys[1..]).ok()
    }

    fn take(reader: &mut Reader, keys: &[Bytes]) -> Result<Self, DecodeError> {
        let head = PartHead { keys: keys.to_vec(), ..PartHead::take(reader)? };
        let verb = match reader.count("request about a part", 5)? {
            0 => PartVerb::Prepare(Conditions::take(reader, keys)?.into()),
            1 => PartVerb::Confirm(Conditions::take(reader, keys)?.into()),
            2 => PartVerb::Ask { records_abort: flag(reader)? },
            3 => PartVerb::Finish,
            4 => PartVerb::Abort,
            _ => PartVerb::Suspend,
        };
        Ok(Self { head, verb })
    }
}

impl Conditions {
    fn put(self, out: &mut Vec<u8>, keys: &[Bytes]) {
        debug_assert_eq!(self.expected.len(), keys.len(), "each key has a condition");
        for expected in self.expected {
            match expected {
                Expected::Unread => out.put_u8(0),
                Expected::Missing => out.put_u8(1),
                Expected::Digest(digest) => {
                    out.put_u8(2);
                    out.put_u128(digest);
                }
            }
        }
        out.put_varint(self.ran_ms);
        out.put_u8(self.needs_first_owner.into());
        put_writes(out, self.writes, keys);
    }

    fn take(reader: &mut Reader, keys: &[Bytes]) -> Result<Self, DecodeError> {
        let mut expected = Vec::with_capacity(keys.len());
        for _ in keys {
            expected.push(match reader.count("condition of a key", 2)? {
                0 => Expected::Unread,
                1 => Expected::Missing,
                _ => Expected::Digest(reader.u128("digest")?),
            });
        }
        Ok(Self {
            expected,
            ran_ms: reader.varint("time of a run")?,
            needs_first_owner: flag(reader)?,
            writes: take_writes(reader, keys)?,
        })
    }
}

/// The result of a [`PartRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartReply {
    /// The part is prepared or suspended, or the conditions of [`PartVerb::Confirm`] hold.
    Prepared,
    /// The part is prepared or suspended, and deletes this many existing keys.
    Deletes(u64),
    Finished,
    /// The part has an abort record, or is aborted or forgotten.
    Absent,
    /// These keys have changed or are locked. A locked key has the transaction coordinator of its
    /// holder.
    Conflicts(Vec<(Bytes, Option<NodeId>)>),
    /// The group cannot prepare such a part now, so the step must lock its slots.
    Unfit,
    /// The request has done nothing, because its step had no majority.
    NoMajority,
    /// A ring change has divided the part's group, so no single step can make these writes.
    Divided(SlotWrites),
}

impl PartReply {
    /// The reply about an open part with these writes.
    pub fn prepared(writes: &SlotWrites) -> Self {
        match writes.writes.iter().filter(|it| it.deletes_value()).count() {
            0 => Self::Prepared,
            count => Self::Deletes(count as u64),
        }
    }

    pub fn to_outcome(&self) -> Outcome {
        let mut out = vec![REPLY_TAG];
        match self {
            Self::Prepared => out.put_u8(0),
            Self::Finished => out.put_u8(1),
            Self::Absent => out.put_u8(2),
            Self::Conflicts(keys) => {
                out.put_u8(3);
                put_list(&mut out, keys, |out, (key, holder)| {
                    out.put_length_prefixed(key);
                    put_option(out, *holder, |out, it| out.put_u64(it.0));
                });
            }
            Self::Deletes(count) => {
                out.put_u8(7);
                out.put_varint(*count);
            }
            Self::Unfit => out.put_u8(4),
            Self::NoMajority => out.put_u8(5),
            Self::Divided(writes) => {
                out.put_u8(6);
                writes.put(&mut out);
            }
        }
        Outcome::Ran(ProgramResult::of(out))
    }

    /// Returns the reply in an outcome. The error is a failure, or the error reply of a request that was refused.
    pub fn of(outcome: Outcome) -> Result<Self, Box<Outcome>> {
        decode_reply(outcome, Self::take)
    }

    fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let conflict =
            |it: &mut Reader| Ok((it.slice("key")?, option(it, |it| it.u64("node").map(NodeId))?));
        Ok(match reader.count("reply about a part", 7)? {
            0 => Self::Prepared,
            1 => Self::Finished,
            2 => Self::Absent,
            3 => Self::Conflicts(list(reader, conflict)?),
            4 => Self::Unfit,
            5 => Self::NoMajority,
            6 => Self::Divided(SlotWrites::take(reader)?),
            _ => Self::Deletes(reader.varint("deleted keys")?),
        })
    }
}
