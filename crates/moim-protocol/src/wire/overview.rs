//! The encoding of the requests about many keys or about a node's load, and of their replies.

use moim_core::codec::{DecodeError, Reader};
use moim_core::ring::Partition;

use super::codec::{AtMost, Codec, Field, Nonzero, Padded, Usual};
use super::layout::structs;
use super::message::put_head;
use super::{PAGE_KEYS_MAX, kind, objects};
use crate::message::{KeyEntries, OpId, OverviewMessage, ValueSums};

/// The maximum number of sums in one reply. A page may exceed its nominal size by one partition.
const SUMS_MAX: usize = 1 << 17;

structs! {
    KeyEntries { complete_below: Padded, keys: AtMost<PAGE_KEYS_MAX, (Usual, Usual, Nonzero)> };
    ValueSums { next: Padded, sums: AtMost<SUMS_MAX, (Usual, Usual, Usual)> };
}

impl Codec<Option<Partition>> for Padded {
    fn put(out: &mut Vec<u8>, value: &Option<Partition>) {
        value.is_some().put(out);
        value.map_or(0, Partition::get).put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Option<Partition>, DecodeError> {
        Ok(Nonzero::take(reader, name)?.then_some(Partition::take(reader, name)?))
    }
}

pub(super) fn put(out: &mut Vec<u8>, message: &OverviewMessage) {
    match message {
        OverviewMessage::Keys { op, namespace, partition, from_hash, limit, budget_ms } => {
            put_head(out, kind::KEYS, *op);
            namespace.put(out);
            partition.put(out);
            from_hash.put(out);
            limit.put(out);
            budget_ms.put(out);
        }
        OverviewMessage::KeysReply { op, result } => {
            put_head(out, kind::KEYS_REPLY, *op);
            result.put(out);
        }
        OverviewMessage::Count { op, namespace, from, budget_ms } => {
            put_head(out, kind::COUNT, *op);
            namespace.put(out);
            from.put(out);
            budget_ms.put(out);
        }
        OverviewMessage::CountReply { op, result } => {
            put_head(out, kind::COUNT_REPLY, *op);
            result.put(out);
        }
        OverviewMessage::Objects { op, question } => {
            put_head(out, kind::OBJECTS, *op);
            question.put(out);
        }
        OverviewMessage::ObjectsReply { op, result } => {
            put_head(out, kind::OBJECTS_REPLY, *op);
            objects::put_result(out, result);
        }
        OverviewMessage::Heat { op } => put_head(out, kind::HEAT, *op),
        OverviewMessage::HeatReply { op, report } => {
            put_head(out, kind::HEAT_REPLY, *op);
            report.put(out);
        }
    }
}

/// Returns `None` if `kind` is not one of these messages.
pub(super) fn take(
    kind: u8,
    op: OpId,
    reader: &mut Reader,
) -> Result<Option<OverviewMessage>, DecodeError> {
    Ok(Some(match kind {
        kind::KEYS => OverviewMessage::Keys {
            op,
            namespace: Field::take(reader, "namespace")?,
            partition: Field::take(reader, "partition")?,
            from_hash: Field::take(reader, "hash")?,
            limit: Field::take(reader, "limit")?,
            budget_ms: Field::take(reader, "budget")?,
        },
        kind::KEYS_REPLY => OverviewMessage::KeysReply { op, result: Field::take(reader, "keys")? },
        kind::COUNT => OverviewMessage::Count {
            op,
            namespace: Field::take(reader, "namespace")?,
            from: Field::take(reader, "partition")?,
            budget_ms: Field::take(reader, "budget")?,
        },
        kind::COUNT_REPLY => {
            OverviewMessage::CountReply { op, result: Field::take(reader, "counts")? }
        }
        kind::OBJECTS => {
            OverviewMessage::Objects { op, question: Field::take(reader, "question")? }
        }
        kind::OBJECTS_REPLY => {
            OverviewMessage::ObjectsReply { op, result: Box::new(objects::result(reader)?) }
        }
        kind::HEAT => OverviewMessage::Heat { op },
        kind::HEAT_REPLY => {
            OverviewMessage::HeatReply { op, report: Field::take(reader, "report")? }
        }
        _ => return Ok(None),
    }))
}
