//! Encodes and decodes a replica's reply to a request for the number of its values.

use bytes::BufMut;
use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::Cell;
use moim_core::ring::Partition;

use super::{exchange, outcome};
use crate::api::ReplicaError;
use crate::message::ValueSums;

/// The maximum number of sums in one reply. A page may exceed its nominal size by one partition.
const SUMS_MAX: usize = 1 << 17;

pub(super) fn put_question(
    out: &mut Vec<u8>,
    namespace: NamespaceId,
    from: Partition,
    budget_ms: u32,
) {
    out.put_u32(namespace.0);
    out.put_u16(from.get());
    out.put_u32(budget_ms);
}

pub(super) fn question(reader: &mut Reader) -> Result<(NamespaceId, Partition, u32), DecodeError> {
    let namespace = NamespaceId(reader.u32("namespace")?);
    Ok((namespace, exchange::partition(reader)?, reader.u32("budget")?))
}

pub(super) fn put_result(out: &mut Vec<u8>, result: &Result<ValueSums, ReplicaError>) {
    let ValueSums { sums, next } = match result {
        Err(why) => {
            out.put_u8(0);
            return outcome::put_why(out, why);
        }
        Ok(sums) => sums,
    };
    out.put_u8(1);
    out.put_u8(u8::from(next.is_some()));
    out.put_u16(next.map_or(0, Partition::get));
    debug_assert!(sums.len() <= SUMS_MAX, "list exceeds the length that peers accept");
    out.put_varint(sums.len() as u64);
    for (partition, slice, cell) in sums {
        out.put_u16(partition.get());
        out.put_u64(slice.end_ms());
        out.put_u8(slice.class());
        out.put_u64(cell.sum);
        out.put_varint(cell.count);
    }
}

pub(super) fn result(reader: &mut Reader) -> Result<Result<ValueSums, ReplicaError>, DecodeError> {
    if reader.u8("counts")? == 0 {
        return Ok(Err(outcome::why(reader)?));
    }
    let more = reader.u8("end of counts")? != 0;
    let next = Some(exchange::partition(reader)?).filter(|_| more);
    let count = reader.count("number of counts", SUMS_MAX)?;
    let mut sums = Vec::with_capacity(count.min(1_024));
    for _ in 0..count {
        let (partition, slice) = (exchange::partition(reader)?, exchange::slice(reader)?);
        let sum = reader.u64("sum")?;
        sums.push((partition, slice, Cell { sum, count: reader.varint("values")? }));
    }
    Ok(Ok(ValueSums { sums, next }))
}
