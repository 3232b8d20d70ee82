//! Converts between the value of a record and its elements.

use moim_api::record::{BATCH_BYTES, BATCH_BYTES_MAX, Bytes, ValueType};
use moim_commands::Content;
use moim_commands::payload::{self, DumpError};

/// The largest key with its value. It still fits into a batch that is almost full.
pub const VALUE_BYTES_MAX: usize = BATCH_BYTES_MAX - 12 * BATCH_BYTES;

/// Decodes the value of a record.
pub fn content(value_type: ValueType, value: &Bytes) -> Result<Content, DumpError> {
    if value_type == ValueType::String {
        return Ok(Content::String(value.clone()));
    }
    payload::decode(value, BATCH_BYTES_MAX).content
}

/// Encodes the value of a record.
pub fn encode(content: &Content) -> Bytes {
    match content {
        Content::String(string) => string.clone(),
        _ => payload::encode_exactly(content),
    }
}

/// The type of a value.
pub fn type_of(content: &Content) -> ValueType {
    match content {
        Content::String(_) => ValueType::String,
        Content::List(_) => ValueType::List,
        Content::Set(_) => ValueType::Set,
        Content::SortedSet(_) => ValueType::SortedSet,
        Content::Hash(_) | Content::ExpiringHash(_) => ValueType::Hash,
        Content::Stream(_) => ValueType::Stream,
    }
}

/// Removes the expired fields of a hash. Returns `None` if no field is left.
pub fn without_expired_fields(content: Content, now_ms: u64) -> Option<Content> {
    let Content::ExpiringHash(mut fields) = content else { return Some(content) };
    fields.retain(|&(_, _, deadline_ms)| !has_expired(deadline_ms, now_ms));
    (!fields.is_empty()).then(|| Content::of_fields(fields))
}

/// Whether a deadline has passed. The deadline 0 never does.
pub fn has_expired(deadline_ms: u64, now_ms: u64) -> bool {
    (1..=now_ms).contains(&deadline_ms)
}
