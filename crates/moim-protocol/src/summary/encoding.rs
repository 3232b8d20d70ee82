//! The bytes of a summary. `docs/internals/disk-format.md` describes them. A change here needs a
//! new version of [`super::SUMMARY_RULE`].

use bytes::{BufMut, Bytes};
use moim_core::NodeId;
use moim_core::clock::{Actor, Dot, Epoch, Hlc};
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::object::{Content, ItemMeta, Kind, Version};

use super::{Form, Summary};
use crate::stored::StoredObject;

/// The encoded object follows this tag.
pub(super) const TAG_WHOLE: u8 = 0;
const TAG_LWW: u8 = 1;
const TAG_COLLECTION: u8 = 2;
const TAG_LARGE: u8 = 3;
const TAG_SIBLINGS: u8 = 4;
/// A flag in the tag.
const LOGGED: u8 = 1 << 7;

/// A summary names a type by its position in this list.
const KINDS: [Option<Kind>; 8] = [
    None,
    Some(Kind::Hash),
    Some(Kind::Set),
    Some(Kind::SortedSet),
    Some(Kind::List),
    Some(Kind::Stream),
    Some(Kind::Bitmap),
    Some(Kind::Counter),
];

impl Summary {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let flag = if self.is_logged { LOGGED } else { 0 };
        match self.form {
            Form::Lww => out.push(TAG_LWW | flag),
            Form::Collection { kind, is_large, fields_end_ms } => {
                out.push(flag | if is_large { TAG_LARGE } else { TAG_COLLECTION });
                let position = KINDS.iter().position(|&it| it == kind);
                out.put_varint(position.expect("the list has all types") as u64);
                out.put_varint(fields_end_ms);
            }
            Form::Siblings { pairs, digest } => {
                out.push(TAG_SIBLINGS);
                out.put_varint(pairs as u64);
                out.put_u128(digest);
            }
        }
        let written = self.written.as_u64();
        out.put_varint(self.object_bytes);
        out.put_u64(written);
        out.put_varint(self.latest.as_u64().wrapping_sub(written));
        for (version, value_bytes) in &self.versions {
            let Dot { actor, counter } = version.dot;
            out.push(match version.content {
                Content::Value(()) => 0,
                Content::Deleted => 1,
                Content::Dropped => 2,
            });
            out.put_varint(written.wrapping_sub(version.written.as_u64()));
            out.put_u64(actor.node.0);
            out.put_u64(actor.epoch.run);
            out.put_varint(actor.epoch.serial.into());
            out.put_varint(counter);
            out.put_varint(version.expires_ms);
            out.put_varint(*value_bytes);
        }
    }

    /// Decodes a listed summary. Fails if the object could not be decoded.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let tag = reader.u8("summary tag")?;
        let form = match tag & !LOGGED {
            TAG_WHOLE => {
                let StoredObject { header, encoded } = StoredObject::decode(reader.rest())?;
                let summary = Self::of(&header, encoded.len());
                return Ok(Self { whole: Some(encoded), ..summary });
            }
            TAG_LWW => Form::Lww,
            form @ (TAG_COLLECTION | TAG_LARGE) => Form::Collection {
                kind: KINDS[reader.count("collection type", KINDS.len() - 1)?],
                is_large: form == TAG_LARGE,
                fields_end_ms: reader.varint("last field deadline")?,
            },
            TAG_SIBLINGS => Form::Siblings {
                pairs: reader.count("context length", usize::MAX)?,
                digest: reader.u128("digest")?,
            },
            _ => return Err(DecodeError::Invalid("summary tag")),
        };
        let object_bytes = reader.varint("object length")?;
        let written = reader.u64("object time")?;
        let mut summary = Self {
            form,
            object_bytes,
            written: Hlc::from_u64(written),
            latest: Hlc::from_u64(written.wrapping_add(reader.varint("base time")?)),
            is_logged: tag & LOGGED != 0,
            versions: smallvec::SmallVec::new(),
            whole: None,
        };
        while reader.remaining() > 0 {
            summary.versions.push((version(&mut reader, written)?, reader.varint("value length")?));
        }
        if summary.versions.len() != 1 && !summary.is_siblings() {
            return Err(DecodeError::Invalid("version count"));
        }
        Ok(summary)
    }
}

fn version(reader: &mut Reader, newest: u64) -> Result<Version<()>, DecodeError> {
    let content = match reader.count("content", 2)? {
        0 => Content::Value(()),
        1 => Content::Deleted,
        _ => Content::Dropped,
    };
    let written = Hlc::from_u64(newest.wrapping_sub(reader.varint("version time")?));
    let node = NodeId(reader.u64("dot node")?);
    let run = reader.u64("dot epoch")?;
    let serial = u32::try_from(reader.varint("dot epoch serial")?)
        .or(Err(DecodeError::Invalid("dot epoch serial")))?;
    let actor = Actor { node, epoch: Epoch { run, serial } };
    let dot = Dot { actor, counter: reader.varint("dot counter")? };
    let expires_ms = reader.varint("expiry")?;
    Ok(Version {
        written,
        dot,
        created_ms: 0,
        expires_ms,
        content,
        base: None,
        item: ItemMeta::NONE,
    })
}
