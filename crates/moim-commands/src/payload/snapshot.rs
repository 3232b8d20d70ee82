//! Writes a key and its value as an entry of a snapshot file (RDB).

use bytes::BufMut;

use super::{
    ACTIVITY_VERSION, FIELD_EXPIRY_VERSION, FIRST_VALKEY_VERSION, STREAM_VERSION, VERSION, encode,
    kind, put_length, put_string, stream,
};
use crate::Content;

/// The bytes of the version and the checksum at the end of a payload.
const TRAILER_BYTES: usize = 2 + 8;

/// The lowest version of the format that keeps a value's elements, deadlines and counters.
pub fn version_for(content: &Content) -> u16 {
    match content {
        Content::Stream(_) => STREAM_VERSION,
        Content::ExpiringHash(_) => FIELD_EXPIRY_VERSION,
        _ => VERSION,
    }
}

/// Appends the type byte, the key and the value in a version of the format. Version 9 leaves out the counters of a
/// stream. A hash whose fields expire needs the version that [`version_for`] returns, or a higher one.
pub fn put_entry(out: &mut Vec<u8>, key: &[u8], content: &Content, version: u16) {
    let mut begin = |kind| {
        out.put_u8(kind);
        put_string(out, key);
    };
    match content {
        Content::Stream(value) => {
            let kind = match version {
                ..STREAM_VERSION => kind::STREAM,
                STREAM_VERSION => kind::STREAM_WITH_COUNTERS,
                ACTIVITY_VERSION.. => kind::STREAM_WITH_ACTIVITY,
            };
            begin(kind);
            stream::put(out, value, kind);
        }
        Content::ExpiringHash(fields) if version >= FIRST_VALKEY_VERSION => {
            begin(kind::VALKEY_HASH_WITH_EXPIRY);
            put_length(out, fields.len());
            for (field, value, deadline_ms) in fields {
                put_string(out, field);
                put_string(out, value);
                out.put_i64_le(if *deadline_ms == 0 { -1 } else { deadline_ms.cast_signed() });
            }
        }
        _ => {
            debug_assert!(version >= version_for(content), "the version cannot hold the value");
            let payload = encode(content);
            begin(payload[0]);
            out.put_slice(&payload[1..payload.len() - TRAILER_BYTES]);
        }
    }
}
