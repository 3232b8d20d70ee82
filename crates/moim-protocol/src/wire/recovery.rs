//! Encodes the messages of a forced recovery, and the losses that a cluster record lists.

use std::collections::BTreeSet;

use bytes::BufMut;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::ring::MEMBERS_MAX;

use super::{consensus, namespace};
use crate::api::ListedPage;
use crate::consensus::State;
use crate::membership::{LOSSES_MAX, Loss};
use crate::message::OpId;
use crate::recovery::{
    BlockedRefill, GroupCopy, RawChunk, RawRead, RawRecords, RecoveryMessage, Standing,
};
use crate::{fields, keyspace};

pub(super) fn put(out: &mut Vec<u8>, message: &RecoveryMessage) {
    match message {
        RecoveryMessage::Ask { op, holds } => {
            out.put_u64(op.0);
            out.put_u8(u8::from(*holds));
        }
        RecoveryMessage::Answer { op, standing } => {
            out.put_u64(op.0);
            out.put_u8(if standing.blocked_refill.is_some() { 4 } else { 2 });
            out.put_u64(standing.version);
            out.put_u64(standing.disk);
            out.put_u8(u8::from(standing.is_busy));
            put_nodes(out, &standing.in_contact);
            out.put_varint(standing.without_vote.len() as u64);
            for &place in &standing.without_vote {
                consensus::put_place(out, place);
            }
            if let Some(BlockedRefill { partitions, is_salvaged }) = &standing.blocked_refill {
                out.put_length_prefixed(&keyspace::encode_partitions(partitions.iter().copied()));
                out.put_u8(u8::from(*is_salvaged));
            }
        }
        RecoveryMessage::Release { op } => {
            out.put_u64(op.0);
            out.put_u8(3);
        }
        RecoveryMessage::Read(op, read) => {
            out.put_u64(op.0);
            out.put_u8(5);
            put_read(out, read);
        }
        RecoveryMessage::Chunk(op, chunk) => {
            out.put_u64(op.0);
            out.put_u8(6);
            put_chunk(out, chunk);
        }
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<RecoveryMessage, DecodeError> {
    let op = OpId(reader.u64("attempt")?);
    match reader.u8("recovery step")? {
        step @ (0 | 1) => Ok(RecoveryMessage::Ask { op, holds: step == 1 }),
        step @ (2 | 4) => {
            let (version, disk) = (reader.u64("version")?, reader.u64("disk")?);
            let is_busy = reader.u8("busy")? != 0;
            let in_contact = nodes(reader)?;
            let groups = 0..reader.count("groups", reader.remaining())?;
            let without_vote =
                groups.map(|_| consensus::place(reader)).collect::<Result<_, _>>()?;
            let blocked_refill = (step == 4).then(|| blocked_refill(reader)).transpose()?;
            let standing =
                Standing { version, disk, is_busy, in_contact, without_vote, blocked_refill };
            Ok(RecoveryMessage::Answer { op, standing })
        }
        3 => Ok(RecoveryMessage::Release { op }),
        5 => Ok(RecoveryMessage::Read(op, read(reader)?)),
        6 => Ok(RecoveryMessage::Chunk(op, chunk(reader)?)),
        _ => Err(DecodeError::Invalid("recovery step")),
    }
}

fn put_read(out: &mut Vec<u8>, read: &RawRead) {
    match read.records {
        RawRecords::Data => out.put_u8(0),
        RawRecords::SetAside => out.put_u8(1),
        RawRecords::LostWrites(group) => {
            out.put_u8(3);
            fields::put_option(out, group, consensus::put_place);
        }
        RawRecords::Group(place) => {
            out.put_u8(2);
            consensus::put_place(out, place);
        }
    }
    out.put_length_prefixed(&read.from);
    out.put_length_prefixed(&read.to);
}

fn read(reader: &mut Reader) -> Result<RawRead, DecodeError> {
    let records = match reader.count("kind of records", 3)? {
        0 => RawRecords::Data,
        1 => RawRecords::SetAside,
        2 => RawRecords::Group(consensus::place(reader)?),
        _ => RawRecords::LostWrites(fields::option(reader, consensus::place)?),
    };
    Ok(RawRead { records, from: reader.slice("first key")?, to: reader.slice("end of the keys")? })
}

fn put_chunk(out: &mut Vec<u8>, RawChunk { listed, copy, progress }: &RawChunk) {
    out.put_varint(*progress);
    out.put_varint(listed.entries.len() as u64);
    for (key, value) in &listed.entries {
        out.put_length_prefixed(key);
        out.put_length_prefixed(value);
    }
    out.put_u8(listed.more.into());
    fields::put_option(out, *copy, |out, copy| {
        copy.applied.put(out);
        out.put_u8(copy.has_accepted.into());
        fields::put_option(out, copy.damaged_until, |out, time| out.put_varint(time.as_u64()));
    });
}

fn chunk(reader: &mut Reader) -> Result<RawChunk, DecodeError> {
    let progress = reader.varint("progress")?;
    let entries = fields::list(reader, |it| Ok((it.slice("key")?, it.slice("value")?)))?;
    let listed = ListedPage { entries, more: fields::flag(reader)? };
    let copy = fields::option(reader, |it| {
        let (applied, has_accepted) = (State::take(it)?, fields::flag(it)?);
        let damaged_until = fields::option(it, consensus::index)?.map(Hlc::from_u64);
        Ok(GroupCopy { applied, has_accepted, damaged_until })
    })?;
    Ok(RawChunk { listed, copy, progress })
}

fn blocked_refill(reader: &mut Reader) -> Result<BlockedRefill, DecodeError> {
    let partitions = keyspace::decode_partitions(&reader.slice("partitions")?).collect();
    Ok(BlockedRefill { partitions, is_salvaged: fields::flag(reader)? })
}

pub(super) fn put_losses(out: &mut Vec<u8>, losses: &[Loss]) {
    out.put_varint(losses.len() as u64);
    for loss in losses {
        out.put_u64(loss.since_ms);
        put_nodes(out, &loss.holders);
        namespace::put_ids(out, &loss.namespaces);
        out.put_length_prefixed(&keyspace::encode_partitions(loss.partitions.iter().copied()));
    }
}

pub(super) fn losses(reader: &mut Reader) -> Result<Vec<Loss>, DecodeError> {
    let count = reader.count("losses", LOSSES_MAX)?;
    let loss = |_| {
        let (since_ms, holders) = (reader.u64("time of a loss")?, nodes(reader)?);
        let namespaces = namespace::ids(reader)?;
        let partitions = keyspace::decode_partitions(&reader.slice("partitions")?).collect();
        Ok(Loss { since_ms, holders, namespaces, partitions })
    };
    (0..count).map(loss).collect()
}

fn put_nodes(out: &mut Vec<u8>, nodes: &BTreeSet<NodeId>) {
    out.put_varint(nodes.len() as u64);
    for node in nodes {
        out.put_u64(node.0);
    }
}

fn nodes(reader: &mut Reader) -> Result<BTreeSet<NodeId>, DecodeError> {
    let count = reader.count("nodes", 2 * MEMBERS_MAX)?;
    (0..count).map(|_| reader.u64("node id").map(NodeId)).collect()
}
