//! Finds the values that an entry has twice, because its replies *quote* its objects.
//!
//! `GETEX` returns the string that it refreshes. A transaction can do the same with a hash.

use std::ops::Range;

use bytes::Bytes;
use moim_core::fingerprint;
use moim_core::object::Header;

use crate::stored::StoredObject;
use crate::wire::FRAME_BYTES_MAX;

/// Searching a hash of shorter fields costs more than repeating them.
const FIELD_BYTES_MIN: usize = 48;

/// Returns the places of an object's values, if it is a string or a small hash.
pub(crate) fn places_of_values(object: &Bytes) -> Vec<Range<usize>> {
    match StoredObject::decode(object.clone()).map(|it| it.header) {
        Ok(Header::Lww(version)) if version.value().is_some() => {
            std::iter::once(version.header_bytes()..object.len()).collect()
        }
        Ok(Header::Collection(hash)) => hash.values_in(object, FIELD_BYTES_MIN).unwrap_or_default(),
        _ => Vec::new(),
    }
}

/// Returns the bulk strings in some replies, each with its offset.
pub(crate) fn bulk_strings(replies: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut searched = 0;
    std::iter::from_fn(move || {
        loop {
            searched += replies[searched..].iter().position(|&byte| byte == b'$')? + 1;
            if let Some((offset, bulk)) = bulk_string(&replies[searched..]) {
                let start = searched + offset;
                searched = start + bulk.len();
                return Some((start, bulk));
            }
        }
    })
}

/// Removes the bulk strings that equal one of `values`. Returns the other bytes and the gaps. A gap has the number of bytes
/// since the previous gap, and the position of its value.
pub(crate) fn cut_values(replies: &[u8], values: &[&[u8]]) -> (Vec<u8>, Vec<(usize, usize)>) {
    let (mut kept, mut gaps) = (Vec::new(), Vec::new());
    let mut by_hash = Vec::new();
    let mut copied = 0;
    for (start, bulk) in bulk_strings(replies) {
        if by_hash.is_empty() {
            by_hash.extend(values.iter().enumerate().map(|(at, value)| (fingerprint(value), at)));
            by_hash.sort_unstable();
        }
        if let Ok(at) = by_hash.binary_search_by_key(&fingerprint(bulk), |it: &(u64, usize)| it.0)
            && values[by_hash[at].1] == bulk
        {
            kept.extend_from_slice(&replies[copied..start]);
            gaps.push((start - copied, by_hash[at].1));
            copied = start + bulk.len();
        }
    }
    kept.extend_from_slice(&replies[copied..]);
    (kept, gaps)
}

/// Reverses [`cut_values`]. Returns `None` if the gaps are malformed.
pub(crate) fn insert_values(
    mut kept: &[u8],
    gaps: &[(usize, usize)],
    values: &[&[u8]],
) -> Option<Bytes> {
    let lengths = gaps.iter().map(|&(_, at)| Some(values.get(at)?.len()));
    let bytes = kept.len() + lengths.sum::<Option<usize>>()?;
    if bytes > FRAME_BYTES_MAX {
        return None;
    }
    let mut replies = Vec::with_capacity(bytes);
    for &(bytes_before, at) in gaps {
        replies.extend_from_slice(kept.split_off(..bytes_before)?);
        replies.extend_from_slice(values[at]);
    }
    replies.extend_from_slice(kept);
    Some(replies.into())
}

/// Parses the bytes after a `$`. Returns the offset and the contents of the bulk string, if they begin one.
fn bulk_string(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let digits = bytes.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let length: usize = std::str::from_utf8(&bytes[..digits]).ok()?.parse().ok()?;
    Some((digits + 2, bytes[digits..].strip_prefix(b"\r\n")?.get(..length)?))
}
