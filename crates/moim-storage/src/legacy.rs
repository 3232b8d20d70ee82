//! Reads the [patches](crate::patch) of disk formats 5 to 7, which keep only the end of their base:
//!
//! ```text
//! "\0patch/" key → kept_bytes:u32, XXH3:u64 of the kept bytes, the new start of the value
//! ```

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const PATCH_PREFIX: &[u8] = b"\0patch/";

pub(crate) fn apply_patch(patch: &[u8], base: &[u8]) -> Option<Bytes> {
    let (kept_bytes, rest) = patch.split_first_chunk()?;
    let (hash, start) = rest.split_first_chunk()?;
    let kept = &base[base.len().checked_sub(u32::from_be_bytes(*kept_bytes) as usize)?..];
    (xxh3_64(kept) == u64::from_be_bytes(*hash)).then(|| [start, kept].concat().into())
}
