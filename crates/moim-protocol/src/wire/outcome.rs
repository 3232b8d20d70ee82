//! Encodes and decodes the outcome of a forwarded request.

use bytes::{BufMut, Bytes};
use moim_commands::program::ProgramResult;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::quorum::COPIES_MAX;

use super::request::{context, level, level_code, put_context};
use crate::api::{Failure, Intent, NotReady, Outcome, Queue, ReplicaError};
use crate::update::{Reply, UpdateError};

/// The maximum number of replicas that a failure lists. More fallbacks than this may have failed.
const MISSING_MAX: usize = 64;

const _: () =
    assert!(MISSING_MAX >= 3 * COPIES_MAX as usize, "owners, next owners and fallbacks must fit");

pub(super) fn put(out: &mut Vec<u8>, outcome: &Outcome) {
    match outcome {
        Outcome::Written { context, version } => {
            out.put_u8(1);
            out.put_u64(version.as_u64());
            put_context(out, Some(context));
        }
        Outcome::Updated(reply) => {
            out.put_u8(2);
            put_reply(out, reply);
        }
        Outcome::Failed(failure) => {
            out.put_u8(3);
            put_failure(out, failure);
        }
        Outcome::Ran(result) => {
            out.put_u8(4);
            put_optional(out, result.encode().as_ref());
        }
        Outcome::Pipeline(outcomes) => {
            out.put_u8(5);
            out.put_varint(outcomes.len() as u64);
            for outcome in outcomes {
                put(out, outcome);
            }
        }
        Outcome::Found(_)
        | Outcome::Strings(_)
        | Outcome::Idle { .. }
        | Outcome::Inspected(_)
        | Outcome::Keys(_)
        | Outcome::Counts(_)
        | Outcome::Objects(_)
        | Outcome::Changes(_)
        | Outcome::Confirmed
        | Outcome::Moment(_)
        | Outcome::Heat(_) => {
            unreachable!("forwarded requests do not have this outcome")
        }
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<Outcome, DecodeError> {
    match reader.u8("outcome")? {
        5 => {
            let count = reader.count("number of outcomes", reader.remaining())?;
            let outcomes =
                (0..count).map(|_| reader.u8("outcome").and_then(|kind| single(kind, reader)));
            Ok(Outcome::Pipeline(outcomes.collect::<Result<_, _>>()?))
        }
        kind => single(kind, reader),
    }
}

fn single(kind: u8, reader: &mut Reader) -> Result<Outcome, DecodeError> {
    match kind {
        1 => {
            let version = Hlc::from_u64(reader.u64("version")?);
            let context = context(reader)?.ok_or(DecodeError::Invalid("context"))?;
            Ok(Outcome::Written { context, version })
        }
        2 => Ok(Outcome::Updated(reply(reader)?)),
        3 => Ok(Outcome::Failed(failure(reader)?)),
        4 => Ok(Outcome::Ran(ProgramResult::decode(optional(reader)?))),
        _ => Err(DecodeError::Invalid("outcome")),
    }
}

fn put_reply(out: &mut Vec<u8>, reply: &Reply) {
    match reply {
        Reply::Integer(number) => {
            out.put_u8(1);
            out.put_i64(*number);
        }
        Reply::Value(value) => {
            out.put_u8(2);
            put_optional(out, value.as_ref());
        }
        Reply::Set { applied, previous } => {
            out.put_u8(3);
            out.put_u8(u8::from(*applied));
            put_optional(out, previous.as_ref());
        }
    }
}

fn reply(reader: &mut Reader) -> Result<Reply, DecodeError> {
    match reader.u8("reply")? {
        1 => Ok(Reply::Integer(i64::from_be_bytes(reader.u64("number")?.to_be_bytes()))),
        2 => Ok(Reply::Value(optional(reader)?)),
        3 => Ok(Reply::Set { applied: reader.u8("applied")? != 0, previous: optional(reader)? }),
        _ => Err(DecodeError::Invalid("reply")),
    }
}

fn put_optional(out: &mut Vec<u8>, value: Option<&Bytes>) {
    out.put_u8(u8::from(value.is_some()));
    out.put_length_prefixed(value.map_or(&[], |value| value));
}

fn optional(reader: &mut Reader) -> Result<Option<Bytes>, DecodeError> {
    let present = reader.u8("value")? != 0;
    let value = reader.slice("value")?;
    Ok(present.then_some(value))
}

pub(super) fn put_failure(out: &mut Vec<u8>, failure: &Failure) {
    match failure {
        Failure::Unavailable { intent, level, needed, got, missing } => {
            out.put_u8(1);
            out.put_u8(u8::from(*intent == Intent::Write));
            out.put_u8(level_code(*level));
            out.put_u8(*needed);
            out.put_u8(*got);
            out.put_varint(missing.len().min(MISSING_MAX) as u64);
            for (node, why) in missing.iter().take(MISSING_MAX) {
                out.put_u64(node.0);
                put_why(out, why);
            }
        }
        Failure::Timeout { node, waited_ms } | Failure::Outranked { node, waited_ms } => {
            out.put_u8(2);
            out.put_u64(node.0);
            out.put_u32(*waited_ms);
            out.put_u8(u8::from(matches!(failure, Failure::Outranked { .. })));
        }
        Failure::Overloaded { queue, limit } => {
            out.put_u8(3);
            out.put_u8(queue_code(*queue));
            out.put_u64(*limit);
        }
        Failure::TooLarge { pair_bytes, limit_bytes } => {
            out.put_u8(4);
            out.put_u64(*pair_bytes);
            out.put_u64(*limit_bytes);
        }
        Failure::Conflict { siblings } => {
            out.put_u8(5);
            out.put_u32(*siblings);
        }
        Failure::NotReady(why) => put_not_ready(out, *why),
        Failure::Stopped(why) => {
            out.put_u8(8);
            out.put_length_prefixed(why.as_bytes());
        }
        Failure::DiskFull { node, limit_percent } => {
            out.put_u8(12);
            out.put_u64(node.0);
            out.put_u8(*limit_percent);
        }
        Failure::NamespaceFull(full) => {
            out.put_u8(68);
            out.put_u32(full.namespace.0);
            out.put_u64(full.bytes);
            out.put_u64(full.max_bytes);
        }
        Failure::NoSuchNamespace => out.put_u8(9),
        Failure::BadContext => out.put_u8(10),
        Failure::NoQuorum { owners, reachable } => out.put_slice(&[40, *owners, *reachable]),
        Failure::Undecided { waited_ms } => {
            out.put_u8(41);
            out.put_u32(*waited_ms);
        }
        Failure::ConditionFailed => out.put_u8(42),
        Failure::HistoryGone => out.put_u8(43),
        Failure::NotConsistent => out.put_u8(44),
        Failure::Update(error) => {
            out.put_u8(11);
            out.put_u8(update_error_code(*error));
        }
    }
}

fn put_not_ready(out: &mut Vec<u8>, why: NotReady) {
    match why {
        NotReady::Founding { met, expected } => {
            out.put_u8(6);
            out.put_u32(met);
            out.put_u32(expected);
        }
        NotReady::Stopping => out.put_u8(7),
        // A peer only needs to know that the node is not in its cluster yet.
        NotReady::Joining | NotReady::ClusterExists | NotReady::OtherCluster => out.put_u8(22),
        NotReady::Switching => out.put_u8(30),
        NotReady::ClockCorrected => out.put_u8(57),
        NotReady::Restoring => out.put_u8(35),
        NotReady::Rejoining { awaited } => {
            out.put_u8(21);
            out.put_u32(awaited);
        }
        NotReady::Refilling { filled, partitions } => {
            out.put_u8(20);
            out.put_u32(filled);
            out.put_u32(partitions);
        }
        NotReady::CatchingUp { groups } => {
            out.put_u8(46);
            out.put_u32(groups);
        }
    }
}

fn update_error_code(error: UpdateError) -> u8 {
    match error {
        UpdateError::NotAnInteger => 0,
        UpdateError::Overflow => 1,
        UpdateError::NotAFloat => 2,
        UpdateError::NotFinite => 3,
    }
}

fn queue_code(queue: Queue) -> u8 {
    match queue {
        Queue::Operations => 0,
        Queue::UnsyncedBytes => 1,
        Queue::UpdatesPerSlot => 2,
        Queue::ClockPairs => 3,
        Queue::HintStore => 4,
        Queue::TurnDelay => 5,
        Queue::SyncDelay => 6,
    }
}

pub(super) fn failure(reader: &mut Reader) -> Result<Failure, DecodeError> {
    Ok(match reader.u8("failure")? {
        1 => unavailable(reader)?,
        2 => timeout(reader)?,
        3 => {
            let queue = match reader.u8("queue")? {
                0 => Queue::Operations,
                1 => Queue::UnsyncedBytes,
                2 => Queue::UpdatesPerSlot,
                3 => Queue::ClockPairs,
                4 => Queue::HintStore,
                5 => Queue::TurnDelay,
                6 => Queue::SyncDelay,
                _ => return Err(DecodeError::Invalid("queue")),
            };
            Failure::Overloaded { queue, limit: reader.u64("limit")? }
        }
        4 => {
            Failure::TooLarge { pair_bytes: reader.u64("size")?, limit_bytes: reader.u64("limit")? }
        }
        5 => Failure::Conflict { siblings: reader.u32("siblings")? },
        6 => {
            let (met, expected) = (reader.u32("met")?, reader.u32("expected")?);
            Failure::NotReady(NotReady::Founding { met, expected })
        }
        7 => Failure::NotReady(NotReady::Stopping),
        22 => Failure::NotReady(NotReady::Joining),
        30 => Failure::NotReady(NotReady::Switching),
        35 => Failure::NotReady(NotReady::Restoring),
        57 => Failure::NotReady(NotReady::ClockCorrected),
        8 => Failure::Stopped(reader.text("reason")?),
        9 => Failure::NoSuchNamespace,
        10 => Failure::BadContext,
        40 => Failure::NoQuorum { owners: reader.u8("owners")?, reachable: reader.u8("owners")? },
        41 => Failure::Undecided { waited_ms: reader.u32("time waited")? },
        42 => Failure::ConditionFailed,
        43 => Failure::HistoryGone,
        44 => Failure::NotConsistent,
        46 => Failure::NotReady(NotReady::CatchingUp { groups: reader.u32("groups")? }),
        11 => Failure::Update(match reader.u8("update error")? {
            0 => UpdateError::NotAnInteger,
            1 => UpdateError::Overflow,
            2 => UpdateError::NotAFloat,
            3 => UpdateError::NotFinite,
            _ => return Err(DecodeError::Invalid("update error")),
        }),
        20 => {
            let (filled, partitions) = (reader.u32("filled")?, reader.u32("partitions")?);
            Failure::NotReady(NotReady::Refilling { filled, partitions })
        }
        21 => Failure::NotReady(NotReady::Rejoining { awaited: reader.u32("awaited")? }),
        68 => Failure::NamespaceFull(crate::limits::Fullness {
            namespace: moim_core::NamespaceId(reader.u32("namespace")?),
            bytes: reader.u64("size")?,
            max_bytes: reader.u64("limit")?,
        }),
        12 => Failure::DiskFull {
            node: NodeId(reader.u64("node")?),
            limit_percent: reader.u8("limit")?,
        },
        _ => return Err(DecodeError::Invalid("failure")),
    })
}

fn timeout(reader: &mut Reader) -> Result<Failure, DecodeError> {
    let (node, waited_ms) = (NodeId(reader.u64("node")?), reader.u32("wait")?);
    // Messages from release 1 end here, and it reports only timeouts.
    let is_outranked = reader.remaining() > 0 && reader.u8("outranked")? == 1;
    Ok(if is_outranked {
        Failure::Outranked { node, waited_ms }
    } else {
        Failure::Timeout { node, waited_ms }
    })
}

fn unavailable(reader: &mut Reader) -> Result<Failure, DecodeError> {
    let intent = if reader.u8("intent")? == 0 { Intent::Read } else { Intent::Write };
    let level = level(reader)?.ok_or(DecodeError::Invalid("level"))?;
    let (needed, got) = (reader.u8("needed")?, reader.u8("got")?);
    let count = reader.count("missing replicas", MISSING_MAX)?;
    let mut missing = Vec::with_capacity(count);
    for _ in 0..count {
        missing.push((NodeId(reader.u64("node")?), why(reader)?));
    }
    Ok(Failure::Unavailable { intent, level, needed, got, missing })
}

pub(super) fn put_why(out: &mut Vec<u8>, why: &ReplicaError) {
    let (code, detail) = match why {
        ReplicaError::Unreachable => (0, 0),
        ReplicaError::NoAnswer(waited_ms) => (1, u64::from(*waited_ms)),
        ReplicaError::NotReady => (2, 0),
        ReplicaError::Overloaded => (3, 0),
        ReplicaError::ClockSkew(ahead_ms) => (4, *ahead_ms),
        ReplicaError::Namespace => (5, 0),
        ReplicaError::Disk => (6, 0),
        ReplicaError::Unsupported => (7, 0),
        ReplicaError::DiskFull => (8, 0),
        ReplicaError::HintsFull(limit_bytes) => (9, *limit_bytes),
        ReplicaError::TooLarge => (10, 0),
        ReplicaError::CatchUp => (11, 0),
        ReplicaError::ReadAgain => (12, 0),
        ReplicaError::Alone => (13, 0),
        ReplicaError::Regional(by) => (14, by.as_u64()),
        ReplicaError::Forgotten => (16, 0),
        ReplicaError::LacksValue => (17, 0),
    };
    out.put_u8(code);
    out.put_varint(detail);
}

pub(super) fn why(reader: &mut Reader) -> Result<ReplicaError, DecodeError> {
    let code = reader.u8("reason")?;
    let detail = reader.varint("reason")?;
    Ok(match code {
        0 => ReplicaError::Unreachable,
        1 => ReplicaError::NoAnswer(u32::try_from(detail).unwrap_or(u32::MAX)),
        2 => ReplicaError::NotReady,
        3 => ReplicaError::Overloaded,
        4 => ReplicaError::ClockSkew(detail),
        5 => ReplicaError::Namespace,
        6 => ReplicaError::Disk,
        8 => ReplicaError::DiskFull,
        9 => ReplicaError::HintsFull(detail),
        10 => ReplicaError::TooLarge,
        11 => ReplicaError::CatchUp,
        12 => ReplicaError::ReadAgain,
        13 => ReplicaError::Alone,
        14 => ReplicaError::Regional(Hlc::from_u64(detail)),
        16 => ReplicaError::Forgotten,
        17 => ReplicaError::LacksValue,
        // Code 7, and reasons from newer versions.
        _ => ReplicaError::Unsupported,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_1_decodes_an_outranked_update_as_a_timeout() {
        let (node, waited_ms) = (NodeId(7), 5);
        let first = Bytes::from_static(&[3, 2, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 5]);
        let mut bytes = Vec::new();
        put(&mut bytes, &Outcome::Failed(Failure::Outranked { node, waited_ms }));
        assert!(bytes.starts_with(&first), "{bytes:?}");
        let timeout = Outcome::Failed(Failure::Timeout { node, waited_ms });
        assert_eq!(take(&mut Reader::new(first)), Ok(timeout));
    }
}
