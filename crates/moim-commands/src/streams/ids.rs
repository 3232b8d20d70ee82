//! Ids and ranges of ids in the arguments of stream commands.

use moim_core::object::stream::StreamId;

use crate::{Reply, before_nul, number};

/// The longest text that Redis parses as an id.
const TEXT_BYTES_MAX: usize = 127;

fn invalid() -> Reply {
    Reply::error("ERR Invalid stream ID specified as stream command argument")
}

/// Parses `ms-sequence`, or `ms` with the sequence number 0.
pub(super) fn exact(text: &[u8]) -> Result<StreamId, Reply> {
    with_default(text, 0)
}

/// Parses the id of a new entry. The sequence number is `None` for `ms-*`.
pub(super) fn of_new_entry(text: &[u8]) -> Result<(u64, Option<u64>), Reply> {
    match parts(text)? {
        (ms, Some(b"*")) => Ok((ms, None)),
        _ => exact(text).map(|id| (id.ms, Some(id.sequence))),
    }
}

/// Parses an id, or `-` and `+` for the lowest and the highest one.
pub(super) fn or_extreme(text: &[u8], default_sequence: u64) -> Result<StreamId, Reply> {
    match before_nul(text) {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => with_default(text, default_sequence),
    }
}

/// Parses the lower end of a range, and returns the first id that it includes.
pub(super) fn range_start(text: &[u8]) -> Result<StreamId, Reply> {
    let Some(excluded) = text.strip_prefix(b"(") else { return or_extreme(text, 0) };
    exact(excluded)?.next().ok_or_else(|| Reply::error("ERR invalid start ID for the interval"))
}

/// Parses the upper end of a range, and returns the last id that it includes.
pub(super) fn range_end(text: &[u8]) -> Result<StreamId, Reply> {
    let Some(excluded) = text.strip_prefix(b"(") else { return or_extreme(text, u64::MAX) };
    let last = with_default(excluded, u64::MAX)?.previous();
    last.ok_or_else(|| Reply::error("ERR invalid end ID for the interval"))
}

fn with_default(text: &[u8], default_sequence: u64) -> Result<StreamId, Reply> {
    let (ms, sequence) = parts(text)?;
    Ok(StreamId::new(ms, sequence.map_or(Ok(default_sequence), unsigned)?))
}

/// Returns the milliseconds, and the text after the first dash.
fn parts(text: &[u8]) -> Result<(u64, Option<&[u8]>), Reply> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(invalid());
    }
    let mut parts = before_nul(text).splitn(2, |&byte| byte == b'-');
    Ok((unsigned(parts.next().unwrap_or_default())?, parts.next()))
}

/// Parses a number as Redis does in ids. Like C's `strtoull`, it allows leading spaces, zeros and a sign.
fn unsigned(text: &[u8]) -> Result<u64, Reply> {
    if let Some(integer) = number::integer(text) {
        return u64::try_from(integer).or(Err(invalid()));
    }
    let text = std::str::from_utf8(text.trim_ascii_start()).or(Err(invalid()))?;
    let number = match text.strip_prefix('-') {
        Some(digits) if !digits.starts_with('+') => digits.parse().map(u64::wrapping_neg),
        _ => text.parse(),
    };
    number.or(Err(invalid()))
}
