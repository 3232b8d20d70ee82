//! The on-disk encoding of a hint, which is stored under the same key as its object. See
//! `docs/internals/disk-format.md`.

use bytes::{BufMut, Bytes};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::object::Header;
use moim_core::quorum::COPIES_MAX;

const FORMAT: u8 = 1;

/// A fallback's record that an object must be delivered to every owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HintRecord {
    /// When the hint was created, in Unix milliseconds.
    pub(crate) created_ms: u64,
    /// The oldest timestamp in the object.
    pub(crate) oldest: Hlc,
    /// The size of the encoded object.
    pub(crate) object_bytes: u32,
    /// The owners that were unreachable. They get the object before the other owners.
    pub(crate) targets: Vec<NodeId>,
}

impl HintRecord {
    pub(crate) fn encode(&self) -> Bytes {
        assert!(
            self.targets.len() <= usize::from(COPIES_MAX),
            "a hint has too many owners to decode"
        );
        let mut out = Vec::with_capacity(32 + 8 * self.targets.len());
        out.put_u8(FORMAT);
        out.put_u64(self.created_ms);
        out.put_u64(self.oldest.as_u64());
        out.put_u32(self.object_bytes);
        out.put_varint(self.targets.len() as u64);
        for target in &self.targets {
            out.put_u64(target.0);
        }
        out.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.u8("format")? != FORMAT {
            return Err(DecodeError::Invalid("format"));
        }
        let (created_ms, oldest) = (reader.u64("creation")?, Hlc::from_u64(reader.u64("stamp")?));
        let object_bytes = reader.u32("size")?;
        let count = reader.count("number of owners", usize::from(COPIES_MAX))?;
        let mut targets = Vec::with_capacity(count);
        for _ in 0..count {
            targets.push(NodeId(reader.u64("owner")?));
        }
        Ok(Self { created_ms, oldest, object_bytes, targets })
    }

    /// Adds an owner that was unreachable. The list never exceeds the maximum number of replicas.
    pub(crate) fn add_target(&mut self, owner: NodeId) {
        if !self.targets.contains(&owner) && self.targets.len() < usize::from(COPIES_MAX) {
            self.targets.push(owner);
        }
    }
}

/// The oldest timestamp in an object.
pub(crate) fn oldest_stamp(header: &Header) -> Hlc {
    let versions = header.version_headers().map(|version| version.written);
    versions.fold(header.written(), Hlc::min)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_record_round_trips() {
        let mut record = HintRecord {
            created_ms: 7,
            oldest: Hlc::from_millis(5),
            object_bytes: 9,
            targets: vec![NodeId(1)],
        };
        record.add_target(NodeId(3));
        record.add_target(NodeId(1));
        assert_eq!(record.targets, [NodeId(1), NodeId(3)]);
        assert_eq!(HintRecord::decode(record.encode()), Ok(record));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            drop(HintRecord::decode(bytes.into()));
        }
    }
}
