//! The causal context that a client receives from a read and sends back with a write. Clients treat it as opaque bytes,
//! and it is validated when it comes back.

use bytes::{BufMut, Bytes};

use super::encoding::{put_vector, vector};
use crate::clock::{Hlc, VersionVector};
use crate::codec::{DecodeError, Reader};

/// The versions of one key that a client has seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Context {
    /// In an `lww` namespace, the timestamp of the version that was read. A write with this context gets a later
    /// timestamp.
    Lww(Hlc),
    /// In a `siblings` namespace, all writes that the read covered. A write with this context replaces exactly those.
    Siblings(VersionVector),
}

const KIND_LWW: u8 = 1;
const KIND_SIBLINGS: u8 = 2;

impl Context {
    /// Encodes the context for a client. `key_tag` is any hash of the namespace and key. It lets decoding report an
    /// error when a client sends the context back with a different key.
    pub fn encode(&self, key_tag: u32) -> Bytes {
        let mut bytes = Vec::with_capacity(32);
        bytes.put_u32(key_tag);
        match self {
            Self::Lww(written) => {
                bytes.put_u8(KIND_LWW);
                bytes.put_u64(written.as_u64());
            }
            Self::Siblings(vector) => {
                bytes.put_u8(KIND_SIBLINGS);
                put_vector(&mut bytes, vector);
            }
        }
        bytes.into()
    }

    /// Decodes the output of [`Self::encode`], and rejects a context that has a different `key_tag`.
    pub fn decode(bytes: Bytes, key_tag: u32) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.u32("context")? != key_tag {
            return Err(DecodeError::Invalid("context (it belongs to another key or namespace)"));
        }
        let context = match reader.u8("context kind")? {
            KIND_LWW => Self::Lww(Hlc::from_u64(reader.u64("context time")?)),
            KIND_SIBLINGS => Self::Siblings(vector(&mut reader)?),
            _ => return Err(DecodeError::Invalid("context kind")),
        };
        reader.finish()?;
        Ok(context)
    }
}
