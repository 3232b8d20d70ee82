//! Encodes and decodes an atomic write and the reply to it.

use bytes::BufMut;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::{NamespaceId, NodeId};

use super::message::{put_write_result, write_result};
use crate::message::{AtomicWrite, KeyWrite, OpId, WriteResult};

pub(super) fn put(out: &mut Vec<u8>, atomic: &AtomicWrite) {
    out.put_u32(atomic.namespace.0);
    out.put_u32(atomic.budget_ms);
    out.put_u8(u8::from(atomic.fallback_for.is_some()) | u8::from(atomic.uses_margin) << 1);
    out.put_u64(atomic.fallback_for.map_or(0, |owner| owner.0));
    out.put_varint(atomic.writes.len() as u64);
    for write in &atomic.writes {
        out.put_u64(write.op.0);
        out.put_length_prefixed(&write.key);
        out.put_length_prefixed(&write.object);
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<AtomicWrite, DecodeError> {
    let (namespace, budget_ms) = (NamespaceId(reader.u32("namespace")?), reader.u32("budget")?);
    let flags = reader.u8("flags")?;
    let (is_fallback, uses_margin) = (flags & 1 != 0, flags & 2 != 0);
    let fallback_for = is_fallback.then_some(NodeId(reader.u64("owner")?));
    let mut writes = Vec::new();
    for _ in 0..reader.count("number of writes", reader.remaining())? {
        let (op, key) = (OpId(reader.u64("operation")?), reader.slice("key")?);
        writes.push(KeyWrite { op, key, object: reader.slice("object")? });
    }
    Ok(AtomicWrite { namespace, fallback_for, uses_margin, writes, budget_ms })
}

pub(super) fn put_results(out: &mut Vec<u8>, results: &[(OpId, WriteResult)]) {
    out.put_varint(results.len() as u64);
    for (op, result) in results {
        out.put_u64(op.0);
        put_write_result(out, result);
    }
}

pub(super) fn results(reader: &mut Reader) -> Result<Vec<(OpId, WriteResult)>, DecodeError> {
    let count = reader.count("number of results", reader.remaining())?;
    (0..count).map(|_| Ok((OpId(reader.u64("operation")?), write_result(reader)?))).collect()
}
