//! Writes a key and its value as an entry of a snapshot file (RDB).

use super::{FIELD_EXPIRY_VERSION, PieceWriter, STREAM_VERSION, VERSION};
use crate::Content;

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
    let mut writer = PieceWriter::default();
    writer.count(content);
    writer.put_start(out, key, version);
    writer.put_piece(out, content, version);
    writer.put_end(out, version);
}
