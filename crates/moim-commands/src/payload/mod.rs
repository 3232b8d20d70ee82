//! The payloads of `DUMP` and `RESTORE`: one value in Redis's snapshot format (RDB), so that values move between Moim
//! and Redis in either direction.
//!
//! A payload consists of a type byte, the value, the version of the format and a checksum of all that. Moim writes only
//! the plain, uncompressed types, which every Redis since version 5 reads. It reads every type that Redis 6.2 to 8 and
//! Valkey write for strings, lists, sets, sorted sets and hashes. A stream is written as Redis 7.0 writes it, and read
//! in the formats of Redis 5 to 8.8. A hash whose fields expire is written as Redis 7.4 writes it.
//!
//! | file | contents |
//! |---|---|
//! | `reader` | the value of each type; lengths and strings |
//! | `packed` | the compact encodings inside such a string: ziplist, listpack, intset and zipmap |
//! | `stream` | the value of a stream |
//! | `libraries` | the payload of `FUNCTION DUMP` |
//! | [`snapshot`] | a key with its value, for the writer of snapshot files |
//! | [`extent`] | where a value ends, for the reader of snapshot files |
//! | `pieces` | reading and writing a value that does not fit into memory |
//! | `lzf` | the compression of strings |

pub mod extent;
mod libraries;
mod lzf;
mod packed;
mod pieces;
mod reader;
pub mod snapshot;
mod stream;

use bytes::{BufMut, Bytes};
use crc::{CRC_64_REDIS, Crc, Digest, Table};

use crate::Content;
pub use libraries::{decode_libraries, encode_libraries};
pub use pieces::{PieceReader, PieceWriter};
use reader::Reader;

/// The format of Redis 5 to 6.2. Each Redis reads the versions up to its own.
const VERSION: u16 = 9;

/// The format of Redis 7.0, which is the first to have the counters of a stream.
const STREAM_VERSION: u16 = 10;

/// The format of Redis 7.2, which is the first to have the time at which a consumer was last active.
const ACTIVITY_VERSION: u16 = 11;

/// The format of Redis 7.4, which is the first to have the deadlines of fields.
const FIELD_EXPIRY_VERSION: u16 = 12;

/// The newest version that is read. It leaves room for later releases of Redis and of Valkey, which continues at 80.
const VERSION_MAX: u16 = 255;

/// Valkey numbers its formats from here on. It and Redis give the type bytes from 22 on different meanings.
pub const FIRST_VALKEY_VERSION: u16 = 80;

/// The type bytes.
mod kind {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const SORTED_SET_WITH_TEXT_SCORES: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const SORTED_SET: u8 = 5;
    pub(super) const MODULE: u8 = 7;
    pub(super) const HASH_ZIPMAP: u8 = 9;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTSET: u8 = 11;
    pub(super) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_OF_ZIPLISTS: u8 = 14;
    pub(super) const STREAM: u8 = 15;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const SORTED_SET_LISTPACK: u8 = 17;
    pub(super) const LIST_OF_LISTPACKS: u8 = 18;
    pub(super) const STREAM_WITH_COUNTERS: u8 = 19;
    pub(super) const SET_LISTPACK: u8 = 20;
    pub(super) const STREAM_WITH_ACTIVITY: u8 = 21;
    pub(super) const VALKEY_HASH_WITH_EXPIRY: u8 = 22;
    pub(super) const HASH_WITH_EXPIRY: u8 = 24;
    pub(super) const HASH_LISTPACK_WITH_EXPIRY: u8 = 25;
    pub(super) const STREAM_WITH_PRODUCERS: u8 = 26;
    pub(super) const STREAM_WITH_RELEASED: u8 = 27;
    pub(super) const ARRAY: u8 = 28;
}

static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The checksum that ends a snapshot file.
#[derive(Clone)]
pub struct Checksum(Digest<'static, u64, Table<16>>);

impl Default for Checksum {
    fn default() -> Self {
        Self(CHECKSUM.digest())
    }
}

impl Checksum {
    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The checksum of the bytes so far. A file stores it with the lowest byte first.
    pub fn value(&self) -> u64 {
        self.0.clone().finalize()
    }
}

/// Why a payload cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpError {
    /// It was cut or changed on its way, or no server has its version.
    Checksum,
    /// It has a type that Moim does not store, such as that of a module.
    Type,
    /// Its value exceeds the limit when it is unpacked.
    TooLong,
    /// Its checksum is right, but its value is malformed.
    Content,
}

/// Like [`encode`], but a stream also keeps the time at which each consumer was last active. Only Redis 7.2 and later
/// read such a stream.
pub fn encode_exactly(content: &Content) -> Bytes {
    let Content::Stream(stream) = content else { return encode(content) };
    let mut out = vec![kind::STREAM_WITH_ACTIVITY];
    stream::put(&mut out, stream, kind::STREAM_WITH_ACTIVITY);
    out.put_u16_le(ACTIVITY_VERSION);
    out.put_u64_le(CHECKSUM.checksum(&out));
    out.into()
}

/// The payload of a value.
pub fn encode(content: &Content) -> Bytes {
    // Most lengths take one or two bytes. The type, the count, the version and the checksum take at most 20.
    let mut out = Vec::with_capacity(content.bytes() + 4 * content.elements() + 24);
    out.put_u8(kind_of(content));
    match content {
        Content::String(string) => put_string(&mut out, string),
        Content::Stream(stream) => stream::put(&mut out, stream, kind::STREAM_WITH_COUNTERS),
        Content::ExpiringHash(fields) => put_expiring_fields(&mut out, fields),
        _ => {
            put_length(&mut out, content.elements());
            put_items(&mut out, content);
        }
    }
    let version = match content {
        Content::Stream(_) => STREAM_VERSION,
        Content::ExpiringHash(_) => FIELD_EXPIRY_VERSION,
        _ => VERSION,
    };
    seal(out, version)
}

fn kind_of(content: &Content) -> u8 {
    match content {
        Content::String(_) => kind::STRING,
        Content::List(_) => kind::LIST,
        Content::Set(_) => kind::SET,
        Content::SortedSet(_) => kind::SORTED_SET,
        Content::Hash(_) => kind::HASH,
        Content::ExpiringHash(_) => kind::HASH_WITH_EXPIRY,
        Content::Stream(_) => kind::STREAM_WITH_COUNTERS,
    }
}

/// Writes the bytes, elements or blocks of a value, without their number. Deadlines of fields get Valkey's format.
fn put_items(out: &mut Vec<u8>, content: &Content) {
    match content {
        Content::String(string) => out.put_slice(string),
        Content::Stream(stream) => stream::put_blocks(out, stream),
        Content::List(items) | Content::Set(items) => {
            for item in items {
                put_string(out, item);
            }
        }
        Content::SortedSet(members) => {
            for (member, score) in members {
                put_string(out, member);
                out.put_f64_le(*score);
            }
        }
        Content::Hash(fields) => {
            for (field, value) in fields {
                put_string(out, field);
                put_string(out, value);
            }
        }
        Content::ExpiringHash(fields) => {
            for (field, value, deadline_ms) in fields {
                put_string(out, field);
                put_string(out, value);
                out.put_i64_le(if *deadline_ms == 0 { -1 } else { deadline_ms.cast_signed() });
            }
        }
    }
}

/// Makes a payload of a type byte and a value in the format with this version.
pub fn seal(mut body: Vec<u8>, version: u16) -> Bytes {
    body.put_u16_le(version);
    body.put_u64_le(CHECKSUM.checksum(&body));
    body.into()
}

/// Each deadline is written as its distance from the earliest one, plus 1. A field without a deadline has 0.
fn put_expiring_fields(out: &mut Vec<u8>, fields: &[(Bytes, Bytes, u64)]) {
    let deadlines = fields.iter().map(|(_, _, deadline_ms)| *deadline_ms);
    let earliest_ms = deadlines.filter(|deadline_ms| *deadline_ms != 0).min().unwrap_or(0);
    out.put_u64_le(earliest_ms);
    put_length(out, fields.len());
    put_fields_after(out, fields, earliest_ms);
}

fn put_fields_after(out: &mut Vec<u8>, fields: &[(Bytes, Bytes, u64)], earliest_ms: u64) {
    for (field, value, deadline_ms) in fields {
        put_number(out, if *deadline_ms == 0 { 0 } else { deadline_ms - earliest_ms + 1 });
        put_string(out, field);
        put_string(out, value);
    }
}

fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_length(out, string.len());
    out.put_slice(string);
}

fn put_length(out: &mut Vec<u8>, length: usize) {
    put_number(out, length as u64);
}

fn put_number(out: &mut Vec<u8>, length: u64) {
    match (u8::try_from(length), u16::try_from(length), u32::try_from(length)) {
        (Ok(length @ ..0x40), ..) => out.put_u8(length),
        (_, Ok(length @ ..0x4000), _) => out.put_u16(length | 0x4000),
        (.., Ok(length)) => {
            out.put_u8(0x80);
            out.put_u32(length);
        }
        _ => {
            out.put_u8(0x81);
            out.put_u64(length);
        }
    }
}

/// The result of [`decode`].
#[derive(Debug)]
pub struct Decoded {
    /// The value, or the reason why there is none.
    pub content: Result<Content, DumpError>,
    /// An estimate of the time that decoding took, in nanoseconds. A short payload can unpack to a large value, and it
    /// may turn out to be malformed only after that.
    pub work_ns: u64,
}

/// Decodes a payload whose strings have at most `bytes_max` bytes in all when they are unpacked. That limit also bounds
/// the number of elements.
pub fn decode(payload: &[u8], bytes_max: usize) -> Decoded {
    let mut reader = Reader::new(bytes_max);
    let content = verify(payload).and_then(|(body, version)| reader.content(body, version));
    Decoded { content, work_ns: 3 * payload.len() as u64 + reader.work_ns() }
}

/// Decodes a type byte and a value from a snapshot file with this version. The limit is that of [`decode`].
pub fn decode_value(body: &[u8], version: u16, bytes_max: usize) -> Result<Content, DumpError> {
    Reader::new(bytes_max).content(body, version)
}

/// Checks the end of a payload. Returns what comes before it, and the version.
fn verify(payload: &[u8]) -> Result<(&[u8], u16), DumpError> {
    let (covered, checksum) = payload.split_last_chunk::<8>().ok_or(DumpError::Checksum)?;
    // Redis writes 0 when checksums are switched off.
    let checksum = u64::from_le_bytes(*checksum);
    if checksum != 0 && checksum != CHECKSUM.checksum(covered) {
        return Err(DumpError::Checksum);
    }
    let (body, version) = covered.split_last_chunk().ok_or(DumpError::Checksum)?;
    match u16::from_le_bytes(*version) {
        version @ ..=VERSION_MAX => Ok((body, version)),
        _ => Err(DumpError::Checksum),
    }
}

/// Removes the first `length` bytes from the input and returns them.
fn take<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8], DumpError> {
    input.split_off(..length).ok_or(DumpError::Content)
}

/// Removes the first `N` bytes from the input and returns them.
fn take_array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], DumpError> {
    take(input, N)?.try_into().or(Err(DumpError::Content))
}

/// Removes a signed little-endian integer of 1 to 8 bytes from the input.
fn take_integer(input: &mut &[u8], width: usize) -> Result<i64, DumpError> {
    let mut bytes = [0; 8];
    bytes[8 - width..].copy_from_slice(take(input, width)?);
    Ok(i64::from_le_bytes(bytes) >> (8 * (8 - width)))
}

/// Redis stores a string that is the text of an integer as that integer.
fn text_of(integer: i64) -> Bytes {
    integer.to_string().into()
}

#[cfg(test)]
mod tests;
