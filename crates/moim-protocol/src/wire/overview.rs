//! Encodes and decodes the requests about many keys or about a node's load, and their replies.

use bytes::BufMut;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::ring::PartitionCount;

use super::message::put_head;
use super::{PAGE_KEYS_MAX, count, heat, kind, objects, outcome};
use crate::api::ReplicaError;
use crate::message::{KeyEntries, OpId, OverviewMessage};

pub(super) fn put(out: &mut Vec<u8>, message: &OverviewMessage) {
    match message {
        OverviewMessage::Keys { op, namespace, partition, from_hash, limit, budget_ms } => {
            put_head(out, kind::KEYS, *op);
            out.put_u32(namespace.0);
            out.put_u16(partition.get());
            out.put_u32(*from_hash);
            out.put_u16(*limit);
            out.put_u32(*budget_ms);
        }
        OverviewMessage::KeysReply { op, result } => {
            put_head(out, kind::KEYS_REPLY, *op);
            put_keys_result(out, result);
        }
        OverviewMessage::Count { op, namespace, from, budget_ms } => {
            put_head(out, kind::COUNT, *op);
            count::put_question(out, *namespace, *from, *budget_ms);
        }
        OverviewMessage::CountReply { op, result } => {
            put_head(out, kind::COUNT_REPLY, *op);
            count::put_result(out, result);
        }
        OverviewMessage::Objects { op, question } => {
            put_head(out, kind::OBJECTS, *op);
            objects::put_question(out, question);
        }
        OverviewMessage::ObjectsReply { op, result } => {
            put_head(out, kind::OBJECTS_REPLY, *op);
            objects::put_result(out, result);
        }
        OverviewMessage::Heat { op } => put_head(out, kind::HEAT, *op),
        OverviewMessage::HeatReply { op, report } => {
            put_head(out, kind::HEAT_REPLY, *op);
            heat::put(out, report);
        }
    }
}

/// Returns `None` if `kind` is not one of these messages.
pub(super) fn take(
    kind: u8,
    op: OpId,
    mut reader: Reader,
) -> Result<Option<OverviewMessage>, DecodeError> {
    Ok(Some(match kind {
        kind::KEYS => {
            let namespace = NamespaceId(reader.u32("namespace")?);
            // Every partition number of any cluster is below the largest count; the node checks it against its ring.
            let widest = PartitionCount::new(u64::from(moim_core::ring::SLOTS));
            let number = reader.u16("partition")?;
            let partition = widest.ok().and_then(|count| count.partition(number));
            let partition = partition.ok_or(DecodeError::Invalid("partition"))?;
            let (from_hash, limit) = (reader.u32("hash")?, reader.u16("limit")?);
            let budget_ms = reader.u32("budget")?;
            OverviewMessage::Keys { op, namespace, partition, from_hash, limit, budget_ms }
        }
        kind::KEYS_REPLY => OverviewMessage::KeysReply { op, result: keys_result(&mut reader)? },
        kind::COUNT => {
            let (namespace, from, budget_ms) = count::question(&mut reader)?;
            OverviewMessage::Count { op, namespace, from, budget_ms }
        }
        kind::COUNT_REPLY => {
            OverviewMessage::CountReply { op, result: count::result(&mut reader)? }
        }
        kind::OBJECTS => {
            OverviewMessage::Objects { op, question: Box::new(objects::question(&mut reader)?) }
        }
        kind::OBJECTS_REPLY => {
            OverviewMessage::ObjectsReply { op, result: Box::new(objects::result(&mut reader)?) }
        }
        kind::HEAT => OverviewMessage::Heat { op },
        kind::HEAT_REPLY => {
            OverviewMessage::HeatReply { op, report: Box::new(heat::take(&mut reader)?) }
        }
        _ => return Ok(None),
    }))
}

fn put_keys_result(out: &mut Vec<u8>, result: &Result<KeyEntries, ReplicaError>) {
    match result {
        Err(why) => {
            out.put_u8(0);
            outcome::put_why(out, why);
        }
        Ok(KeyEntries { keys, complete_below }) => {
            out.put_u8(1);
            out.put_u8(u8::from(complete_below.is_some()));
            out.put_u32(complete_below.unwrap_or(0));
            debug_assert!(keys.len() <= PAGE_KEYS_MAX, "list exceeds the length that peers accept");
            out.put_varint(keys.len() as u64);
            for (key, written, live) in keys {
                out.put_length_prefixed(key);
                out.put_u64(written.as_u64());
                out.put_u8(u8::from(*live));
            }
        }
    }
}

fn keys_result(reader: &mut Reader) -> Result<Result<KeyEntries, ReplicaError>, DecodeError> {
    if reader.u8("keys result")? == 0 {
        return Ok(Err(outcome::why(reader)?));
    }
    let bounded = reader.u8("end of keys")? != 0;
    let below = reader.u32("end of keys")?;
    let count = reader.count("number of keys", PAGE_KEYS_MAX)?;
    let mut keys = Vec::with_capacity(count.min(1_024));
    for _ in 0..count {
        let key = reader.slice("key")?;
        keys.push((key, Hlc::from_u64(reader.u64("time")?), reader.u8("live")? != 0));
    }
    Ok(Ok(KeyEntries { keys, complete_below: bounded.then_some(below) }))
}
