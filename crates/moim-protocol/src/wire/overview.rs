//! The encoding of the requests about many keys or about a node's load, and of their replies.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Reader};
use moim_core::ring::Partition;

use super::codec::{AtMost, Codec, Field, Nonzero, Padded, Usual};
use super::layout::structs;
use super::message::put_head;
use super::{PAGE_KEYS_MAX, kind, objects};
use crate::failure::ReplicaError;
use crate::keyspace::{decode_partitions, encode_partitions};
use crate::listing::KeyRange;
use crate::message::{KeyEntries, OpId, OverviewMessage, ValueSums};

/// The maximum number of sums in one reply. A page may exceed its nominal size by one partition.
const SUMS_MAX: usize = 1 << 17;

structs! {
    ValueSums { next: Padded, sums: AtMost<SUMS_MAX, (Usual, Usual, Usual)> };
}

type Entries = AtMost<PAGE_KEYS_MAX, (Usual, Usual, Nonzero)>;

/// The fields that every feature level has. The others follow the result.
impl Field for KeyEntries {
    fn put(&self, out: &mut Vec<u8>) {
        Padded::put(out, &self.complete_below);
        Entries::put(out, &self.keys);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        let complete_below = Padded::take(reader, name)?;
        Ok(Self { complete_below, keys: Entries::take(reader, name)?, ..Self::default() })
    }
}

fn put_partitions(out: &mut Vec<u8>, partitions: &[Partition]) {
    encode_partitions(partitions.iter().copied()).put(out);
}

fn take_partitions(reader: &mut Reader) -> Result<Vec<Partition>, DecodeError> {
    Ok(decode_partitions(&Bytes::take(reader, "partitions")?).collect())
}

/// A request for one partition without a prefix has the kind that every feature level knows. So has its reply.
fn put_keys(out: &mut Vec<u8>, op: OpId, namespace: NamespaceId, range: &KeyRange, budget_ms: u32) {
    let is_plain = range.further.is_empty() && range.prefix.is_empty();
    put_head(out, if is_plain { kind::KEYS } else { kind::KEY_RANGE }, op);
    namespace.put(out);
    range.from.put(out);
    range.limit.put(out);
    budget_ms.put(out);
    if !is_plain {
        put_partitions(out, &range.further);
        range.prefix.put(out);
    }
}

fn take_keys(kind: u8, op: OpId, reader: &mut Reader) -> Result<OverviewMessage, DecodeError> {
    let namespace = Field::take(reader, "namespace")?;
    let mut range = KeyRange::of(Field::take(reader, "position")?, Field::take(reader, "limit")?);
    let budget_ms = Field::take(reader, "budget")?;
    if kind == kind::KEY_RANGE {
        range.further = take_partitions(reader)?;
        range.prefix = Field::take(reader, "prefix")?;
    }
    if range.further.first().is_some_and(|&second| second <= range.from.0) {
        return Err(DecodeError::Invalid("partitions"));
    }
    Ok(OverviewMessage::Keys { op, namespace, range: Box::new(range), budget_ms })
}

fn put_keys_reply(out: &mut Vec<u8>, op: OpId, result: &Result<KeyEntries, ReplicaError>) {
    let has_more_fields =
        |it: &&KeyEntries| it.end_partition.is_some() || !it.unfilled.is_empty() || it.omitted > 0;
    let extended = result.as_ref().ok().filter(has_more_fields);
    put_head(out, if extended.is_some() { kind::KEY_RANGE_REPLY } else { kind::KEYS_REPLY }, op);
    result.put(out);
    if let Some(page) = extended {
        page.end_partition.put(out);
        put_partitions(out, &page.unfilled);
        page.omitted.put(out);
    }
}

fn take_keys_reply(
    kind: u8,
    op: OpId,
    reader: &mut Reader,
) -> Result<OverviewMessage, DecodeError> {
    let mut result: Result<KeyEntries, ReplicaError> = Field::take(reader, "keys")?;
    if let (Ok(page), kind::KEY_RANGE_REPLY) = (&mut result, kind) {
        page.end_partition = Field::take(reader, "partition")?;
        page.unfilled = take_partitions(reader)?;
        page.omitted = Field::take(reader, "omitted keys")?;
    }
    Ok(OverviewMessage::KeysReply { op, result: Box::new(result) })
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
        OverviewMessage::Keys { op, namespace, range, budget_ms } => {
            put_keys(out, *op, *namespace, range, *budget_ms);
        }
        OverviewMessage::KeysReply { op, result } => put_keys_reply(out, *op, result),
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
        kind::KEYS | kind::KEY_RANGE => take_keys(kind, op, reader)?,
        kind::KEYS_REPLY | kind::KEY_RANGE_REPLY => take_keys_reply(kind, op, reader)?,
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
