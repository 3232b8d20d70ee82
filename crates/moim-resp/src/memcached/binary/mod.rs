//! Memcached's binary protocol. Each request and each response is a *packet*: a header, extras, a key and a value.
//!
//! A request becomes the same operation as its text command. A response repeats the request's [`Frame`], so the
//! connection keeps that frame until it sends the reply.
//!
//! | file | contents |
//! |---|---|
//! | this one | the header and the opcodes |
//! | `request` | checks a packet and executes it, including SASL |
//! | `response` | turns answers and errors into packets |

mod request;
mod response;

pub(crate) use request::execute;
pub(super) use response::ItemResponse;
pub(crate) use response::send;

use super::Verb;
use crate::encode::Reply;

/// The first byte of a request.
pub(crate) const REQUEST_MAGIC: u8 = 0x80;

/// The length of the header of a request or a response.
pub(crate) const HEADER_BYTES: usize = 24;

/// The header of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) frame: Frame,
    extras_bytes: usize,
    key_bytes: usize,
    pub(crate) value_bytes: usize,
    /// The CAS token that the item must have, or 0.
    cas: u64,
}

impl Header {
    /// Returns `None` if the magic byte is wrong, or if the extras and the key are longer than the body.
    pub(crate) fn parse(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let (key_bytes, extras_bytes) =
            (u16::from_be_bytes([bytes[2], bytes[3]]).into(), bytes[4].into());
        let body_bytes = usize::try_from(u32::from_be_bytes(*bytes[8..].first_chunk()?)).ok()?;
        let header = Self {
            frame: Frame { opcode: bytes[1], opaque: *bytes[12..].first_chunk()? },
            extras_bytes,
            key_bytes,
            value_bytes: body_bytes.checked_sub(extras_bytes + key_bytes)?,
            cas: u64::from_be_bytes(*bytes.last_chunk()?),
        };
        (bytes[0] == REQUEST_MAGIC).then_some(header)
    }

    /// The length of the header, the extras and the key together.
    pub(crate) fn head_bytes(&self) -> usize {
        HEADER_BYTES + self.extras_bytes + self.key_bytes
    }
}

/// The fields of a request that its response repeats.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Frame {
    opcode: u8,
    opaque: [u8; 4],
}

impl Frame {
    /// The text command with the same effect.
    pub(crate) fn verb(self) -> Verb {
        match self.opcode {
            0x00 | 0x09 | 0x0c | 0x0d => Verb::Get,
            0x01 | 0x11 => Verb::Set,
            0x02 | 0x12 => Verb::Add,
            0x03 | 0x13 => Verb::Replace,
            0x04 | 0x14 => Verb::Delete,
            0x05 | 0x15 => Verb::Incr,
            0x06 | 0x16 => Verb::Decr,
            0x07 | 0x17 => Verb::Quit,
            0x08 | 0x18 => Verb::FlushAll,
            0x0a => Verb::MetaNoop,
            0x0b => Verb::Version,
            0x0e | 0x19 => Verb::Append,
            0x0f | 0x1a => Verb::Prepend,
            0x10 => Verb::Stats,
            0x1c => Verb::Touch,
            0x1d | 0x1e | 0x23 | 0x24 => Verb::Gat,
            0x20..=0x22 => Verb::Sasl,
            _ => Verb::Unknown,
        }
    }

    /// A quiet read gets no response for a miss. Any other quiet request gets none for a success.
    pub(crate) fn is_quiet(self) -> bool {
        matches!(self.opcode, 0x09 | 0x0d | 0x11..=0x1a | 0x1e | 0x24)
    }

    fn returns_key(self) -> bool {
        matches!(self.opcode, 0x0c | 0x0d | 0x23 | 0x24)
    }

    /// Whether this reply must be the connection's last one.
    ///
    /// In memcached a quiet read cannot fail, so Dalli takes its error for the end of a read of several keys. It would
    /// then return the remaining values as the replies to its next commands.
    pub(crate) fn ends_connection(self, reply: &Reply) -> bool {
        matches!(reply, Reply::Error(_)) && self.is_quiet() && self.verb().returns_values()
    }
}

/// Whether these bytes begin with a request that deletes a key.
pub(crate) fn begins_with_deletion(input: &[u8]) -> bool {
    matches!(input, &[REQUEST_MAGIC, opcode, ..] if Frame { opcode, ..Frame::default() }.verb() == Verb::Delete)
}
