//! Encodes and decodes a write that one owner relays to the others in its data centre.

use bytes::BufMut;
use moim_core::NodeId;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::quorum::COPIES_MAX;

use super::message::{put_target, target};
use crate::message::RelayedWrite;

pub(super) fn put(out: &mut Vec<u8>, write: &RelayedWrite) {
    put_target(out, write.namespace, &write.key, write.budget_ms);
    out.put_u64(write.asker.0);
    let owners_max = 2 * usize::from(COPIES_MAX);
    debug_assert!(write.pass_to.len() <= owners_max, "list exceeds the length that peers accept");
    out.put_varint(write.pass_to.len() as u64);
    write.pass_to.iter().for_each(|node| out.put_u64(node.0));
    out.put_slice(&write.object);
}

pub(super) fn write(mut reader: Reader) -> Result<Box<RelayedWrite>, DecodeError> {
    let (namespace, key, budget_ms) = target(&mut reader)?;
    let asker = NodeId(reader.u64("asker")?);
    // While a partition moves, the list includes the next owners.
    let count = reader.count("owners", 2 * usize::from(COPIES_MAX))?;
    let pass_to = (0..count).map(|_| reader.u64("owner").map(NodeId));
    let pass_to = pass_to.collect::<Result<_, _>>()?;
    let object = reader.rest();
    Ok(Box::new(RelayedWrite { asker, pass_to, namespace, key, object, budget_ms }))
}
