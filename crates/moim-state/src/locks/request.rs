//! The requests about a slot's lock table, their replies, and their encoding as programs.

use bytes::{BufMut, Bytes};
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{KeySet, Keys, OwnedArguments};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::hidden::{Hidden, Region};
use moim_core::ring::Slot;
use moim_protocol::api::Outcome;
use moim_protocol::consensus::RequestKey;
use moim_protocol::fields::{flag, list, option, put_list, put_option, time};
use moim_protocol::program::{LOCK_READS, LOCK_WRITES, Program};

use super::parts::{PartRequest, part_key};
use super::{KeyWrite, Lock, SlotWrites, key_with_id, table_key};

/// The first byte of a reply. It is that of a bulk string, so that the reply is not mistaken for another result.
pub(super) const REPLY_TAG: u8 = b'$';

/// A record up to this size is stored in the lock table. That saves a read from disk, two writes and a tombstone.
const INLINE_RECORD_BYTES_MAX: usize = 512;

/// A request of a wide step to one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// The step, and the keys that it locks or waits for.
    pub lock: Lock,
    pub verb: Verb,
}

/// The action of a [`LockRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Locks keys. Only the step's first request to a slot may create its entry.
    Lock { is_first: bool },
    /// Waits until no step of this age or older holds the keys.
    Wait,
    /// Reads the program's keys in a consistent namespace, and looks for their deletions after `since`.
    Read { since: Option<Hlc> },
    /// At the home: stores the record of the other slots, writes the home's keys and unlocks them. If the step
    /// `adopts` the part of another step, that part must be open, and is finished.
    Commit { writes: SlotWrites, record: Bytes, adopts: Option<RequestKey> },
    /// Writes keys and unlocks them. If `is_forced`, the sender knows that no earlier request has written them.
    Finish { writes: SlotWrites, is_forced: bool },
    /// At the home: returns the record, or makes sure that the step never commits. `has_ended` says
    /// that the transaction coordinator will send no further `Commit`.
    Close { has_ended: bool },
    /// Removes the step's entry and its record, which may have a key of its own.
    Forget { has_key: bool },
    /// Lets other requests use the step's keys, although its writes may still arrive.
    Suspend,
    /// Locks the keys of a part that the step adopts. The part has kept other steps away, so this does not wait.
    Inherit,
}

impl Verb {
    /// The request that removes this record.
    pub fn forget(record: &[u8]) -> Self {
        Self::Forget { has_key: needs_key(record) }
    }
}

/// Whether a record is stored in a key of its own, instead of in its step's entry.
pub(super) fn needs_key(record: &[u8]) -> bool {
    record.len() > INLINE_RECORD_BYTES_MAX
}

/// Returns the order in which waiting requests run again: ordinary requests first, and then the oldest wide step.
pub fn turn_of(programs: &[Program]) -> Option<u64> {
    let request = LockRequest::of(programs.first()?)?;
    matches!(request.verb, Verb::Lock { .. }).then_some(request.lock.age_ms)
}

/// Returns the keys that a program needs all at once, after its run on `keys` has met a lock.
pub fn claim_of(program: &Program, keys: &Keys) -> KeySet {
    match LockRequest::of(program) {
        Some(LockRequest { lock, verb: Verb::Lock { .. } }) => lock.keys,
        Some(_) => KeySet::default(),
        None => {
            let mut claim = KeySet::of(&program.keys);
            claim.add(keys.needed_keys());
            claim
        }
    }
}

impl LockRequest {
    pub fn writes(&self) -> Option<&SlotWrites> {
        match &self.verb {
            Verb::Commit { writes, .. } | Verb::Finish { writes, .. } => Some(writes),
            _ => None,
        }
    }

    /// Whether the request may unlock keys.
    pub fn releases(&self) -> bool {
        !matches!(
            self.verb,
            Verb::Lock { .. }
                | Verb::Inherit
                | Verb::Wait
                | Verb::Read { .. }
                | Verb::Forget { .. }
        )
    }

    pub(super) fn record_key(&self, region: Option<Region>) -> Bytes {
        key_with_id(Hidden::Record, region, self.lock.home, self.lock.id)
    }

    /// Returns the program for a slot. Its keys are the table, then `named`, and then the keys that it writes.
    pub fn to_program(&self, region: Option<Region>, slot: Slot, named: &[Bytes]) -> Program {
        let mut keys = vec![table_key(region, slot)];
        keys.extend_from_slice(named);
        keys.extend(self.writes().into_iter().flat_map(|it| &it.writes).flat_map(KeyWrite::keys));
        let uses_record = match &self.verb {
            Verb::Commit { record, .. } => needs_key(record),
            verb => matches!(verb, Verb::Close { .. } | Verb::Forget { has_key: true }),
        };
        keys.extend(uses_record.then(|| self.record_key(region)));
        if let Verb::Commit { adopts: Some(id), .. } = self.verb {
            keys.push(part_key(region, slot, id));
        }
        let name = if matches!(self.verb, Verb::Wait | Verb::Read { .. }) {
            LOCK_READS
        } else {
            LOCK_WRITES
        };
        Program::new(keys, Code::single(OwnedArguments::of(&[name, &self.encode()])), Vec::new())
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.lock.put(&mut out);
        match &self.verb {
            Verb::Lock { is_first } => out.extend([0, u8::from(*is_first)]),
            Verb::Wait => out.put_u8(1),
            Verb::Read { since } => {
                out.put_u8(2);
                put_option(&mut out, *since, |out, it| out.put_u64(it.as_u64()));
            }
            Verb::Commit { record, adopts, .. } => {
                out.put_u8(if adopts.is_some() { 9 } else { 3 });
                if let Some(id) = adopts {
                    id.put(&mut out);
                }
                out.put_length_prefixed(record);
            }
            Verb::Finish { is_forced, .. } => out.extend([4, u8::from(*is_forced)]),
            Verb::Close { has_ended } => out.extend([5, u8::from(*has_ended)]),
            Verb::Forget { has_key } => out.extend([6, u8::from(*has_key)]),
            Verb::Suspend => out.put_u8(7),
            Verb::Inherit => out.put_u8(8),
        }
        if let Some(writes) = self.writes() {
            writes.put(&mut out);
        }
        out
    }

    /// Whether a program carries the request of a merging step. This does not decode its writes.
    pub fn is_merging_in(program: &Program) -> bool {
        let is_merging = |command: &OwnedArguments| {
            Lock::peek_is_merging(&mut Reader::new(command.shared(1))).unwrap_or(false)
        };
        program.is_lock_request()
            && !PartRequest::is_in(program)
            && program.code.commands.first().is_some_and(is_merging)
    }

    /// Returns the request that a program carries. A malformed one runs as an unknown command.
    #[inline]
    pub fn of(program: &Program) -> Option<Self> {
        if !program.is_lock_request() || PartRequest::is_in(program) {
            return None;
        }
        let command = program.code.commands.first()?;
        Self::take(&mut Reader::new(command.shared(1))).ok()
    }

    fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let lock = Lock::take(reader)?;
        let verb = match reader.count("lock request", 9)? {
            0 => Verb::Lock { is_first: flag(reader)? },
            1 => Verb::Wait,
            2 => Verb::Read { since: option(reader, time)? },
            kind @ (3 | 9) => Verb::Commit {
                adopts: if kind == 9 { Some(RequestKey::take(reader)?) } else { None },
                record: reader.slice("record")?,
                writes: SlotWrites::take(reader)?,
            },
            4 => Verb::Finish { is_forced: flag(reader)?, writes: SlotWrites::take(reader)? },
            5 => Verb::Close { has_ended: flag(reader)? },
            6 => Verb::Forget { has_key: flag(reader)? },
            7 => Verb::Suspend,
            _ => Verb::Inherit,
        };
        Ok(Self { lock, verb })
    }
}

/// The result of a [`LockRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockReply {
    Done,
    /// This node has locked the keys. The flag says whether it generates stream ids as the first owner.
    Granted(NodeId, bool),
    /// An older step of this transaction coordinator holds these keys.
    Busy(NodeId, KeySet),
    /// The request has done nothing, because its step had no majority.
    NoMajority,
    /// The step has lost its locks, and cannot commit any more.
    Closed,
    /// The step has committed with this record.
    Record(Bytes),
    Values(Values),
}

/// The first keys of a [`Verb::Read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Values {
    /// The group's last stamp, and the one that its next write would get.
    pub time: Hlc,
    pub next_stamp: Hlc,
    pub keys: Vec<KeyValue>,
}

/// One key of [`Values`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    pub object: Option<Bytes>,
    /// No write of the key is later than both this time and the request's `since`.
    pub last_change: Hlc,
    pub is_locked: bool,
}

impl LockReply {
    pub fn to_outcome(&self) -> Outcome {
        let mut out = vec![REPLY_TAG];
        match self {
            Self::Done => out.put_u8(0),
            Self::Granted(node, is_first) => {
                out.put_u8(1);
                out.put_u64(node.0);
                out.put_u8(u8::from(*is_first));
            }
            Self::Busy(node, keys) => {
                out.put_u8(2);
                out.put_u64(node.0);
                keys.encode(&mut out);
            }
            Self::NoMajority => out.put_u8(3),
            Self::Closed => out.put_u8(4),
            Self::Record(record) => {
                out.put_u8(5);
                out.put_length_prefixed(record);
            }
            Self::Values(Values { time, next_stamp, keys }) => {
                out.put_u8(6);
                out.put_u64(time.as_u64());
                out.put_u64(next_stamp.as_u64());
                put_list(&mut out, keys, |out, key| {
                    put_option(out, key.object.as_deref(), Put::put_length_prefixed);
                    out.put_u64(key.last_change.as_u64());
                    out.put_u8(key.is_locked.into());
                });
            }
        }
        Outcome::Ran(ProgramResult::of(out))
    }

    /// Returns the reply in an outcome. The error is a failure, or the error reply of a request that was refused.
    pub fn of(outcome: Outcome) -> Result<Self, Box<Outcome>> {
        decode_reply(outcome, Self::take)
    }

    fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let key = |reader: &mut Reader| {
            let object = option(reader, |it| it.slice("object"))?;
            Ok(KeyValue { object, last_change: time(reader)?, is_locked: flag(reader)? })
        };
        Ok(match reader.count("lock reply", 6)? {
            0 => Self::Done,
            1 => Self::Granted(NodeId(reader.u64("node")?), flag(reader)?),
            2 => Self::Busy(NodeId(reader.u64("node")?), KeySet::decode(reader)?),
            3 => Self::NoMajority,
            4 => Self::Closed,
            5 => Self::Record(reader.slice("record")?),
            _ => Self::Values(Values {
                time: time(reader)?,
                next_stamp: time(reader)?,
                keys: list(reader, key)?,
            }),
        })
    }
}

pub(super) fn decode_reply<R>(
    outcome: Outcome,
    take: fn(&mut Reader) -> Result<R, DecodeError>,
) -> Result<R, Box<Outcome>> {
    let bytes =
        outcome.reply().map(|it| it.as_bytes().clone()).filter(|it| it.first() == Some(&REPLY_TAG));
    let reply = bytes.and_then(|it| take(&mut Reader::new(it.slice(1..))).ok());
    reply.ok_or_else(|| Box::new(outcome))
}
