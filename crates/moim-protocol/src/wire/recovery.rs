//! Encodes the messages of a forced recovery, and the losses that a cluster record lists.

use std::collections::BTreeSet;

use moim_core::codec::{DecodeError, Reader};
use moim_core::ring::{MEMBERS_MAX, Partition};

use super::codec::{AtMost, Codec, Field, List, Nonzero, Optional, Varint};
use super::consensus::Index;
use super::layout::{enums, structs};
use super::namespace::ByNamespace;
use crate::api::ListedPage;
use crate::keyspace;
use crate::membership::Loss;
use crate::recovery::{
    BlockedRefill, GroupCopy, RawChunk, RawRead, RawRecords, RecoveryMessage, Standing,
};

type Nodes = AtMost<{ 2 * MEMBERS_MAX }>;

structs! {
    Loss { since_ms, holders: Nodes, namespaces: ByNamespace, partitions: Bitmap };
    BlockedRefill { partitions: Bitmap, is_salvaged };
    RawRead { records, from, to };
    RawChunk { progress: Varint, listed, copy };
    GroupCopy { applied, has_accepted, damaged_until: Optional<Index> };
}

impl Field for ListedPage {
    fn put(&self, out: &mut Vec<u8>) {
        Field::put(&self.entries, out);
        Field::put(&self.more, out);
    }

    fn take(reader: &mut Reader, _name: &'static str) -> Result<Self, DecodeError> {
        Ok(Self::new(Field::take(reader, "entries")?, Field::take(reader, "more")?))
    }
}

enums! {
    RawRecords {
        0 => Data,
        1 => SetAside,
        2 => Group(place),
        3 => LostWrites(group),
    }
}

pub(super) fn put(out: &mut Vec<u8>, message: &RecoveryMessage) {
    match message {
        RecoveryMessage::Ask { op, holds } => {
            op.put(out);
            holds.put(out);
        }
        RecoveryMessage::Answer { op, standing } => {
            op.put(out);
            out.push(match (standing.blocked_refill.is_some(), standing.may_merge) {
                (false, false) => 2,
                (true, false) => 4,
                (false, true) => 7,
                (true, true) => 8,
            });
            standing.version.put(out);
            standing.disk.put(out);
            standing.is_busy.put(out);
            Nodes::put(out, &standing.in_contact);
            <List>::put(out, &standing.without_vote);
            if let Some(refill) = &standing.blocked_refill {
                refill.put(out);
            }
        }
        RecoveryMessage::Release { op } => {
            op.put(out);
            out.push(3);
        }
        RecoveryMessage::Read(op, read) => {
            op.put(out);
            out.push(5);
            read.put(out);
        }
        RecoveryMessage::Chunk(op, chunk) => {
            op.put(out);
            out.push(6);
            chunk.put(out);
        }
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<RecoveryMessage, DecodeError> {
    let op = Field::take(reader, "attempt")?;
    match reader.u8("recovery step")? {
        step @ (0 | 1) => Ok(RecoveryMessage::Ask { op, holds: step == 1 }),
        step @ (2 | 4 | 7 | 8) => {
            let standing = Standing {
                version: reader.u64("version")?,
                disk: reader.u64("disk")?,
                is_busy: Nonzero::take(reader, "busy")?,
                in_contact: Nodes::take(reader, "nodes")?,
                without_vote: <List>::take(reader, "groups")?,
                blocked_refill: matches!(step, 4 | 8)
                    .then(|| Field::take(reader, "refill"))
                    .transpose()?,
                may_merge: step >= 7,
            };
            Ok(RecoveryMessage::Answer { op, standing })
        }
        3 => Ok(RecoveryMessage::Release { op }),
        5 => Ok(RecoveryMessage::Read(op, Field::take(reader, "read")?)),
        6 => Ok(RecoveryMessage::Chunk(op, Field::take(reader, "chunk")?)),
        _ => Err(DecodeError::Invalid("recovery step")),
    }
}

/// A length, and a bit for each partition.
enum Bitmap {}

impl Codec<BTreeSet<Partition>> for Bitmap {
    fn put(out: &mut Vec<u8>, partitions: &BTreeSet<Partition>) {
        keyspace::encode_partitions(partitions.iter().copied()).put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<BTreeSet<Partition>, DecodeError> {
        Ok(keyspace::decode_partitions(&reader.slice(name)?).collect())
    }
}
