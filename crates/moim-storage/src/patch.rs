//! Keeps the unchanged bytes of a value out of the commit log.
//!
//! A *patch* stands for a put of [`Family::Data`] whose value resembles its *base*. The base is the value that the key had
//! before the log record. The log stores a patch as a put of [`Family::Meta`] under a reserved key:
//!
//! ```text
//! "\0splice/" key → XXH3:u64 of the value, the length of the base's header:u32, a splice of the rest of the base
//! ```
//!
//! Invariant: a base was logged after the latest mark (see `lsm/clean`). The segments between two marks are released
//! together, so a replay always meets the base first. Only the log has patches, and memory tables have whole values.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::{Batch, Family, StorageError, Write, legacy, splice};

const KEY_PREFIX: &[u8] = b"\0splice/";

pub(crate) const LOST_BASE: &str = "the commit log has lost a value that a later record refers to";

/// A value of fewer bytes is logged whole.
pub(crate) const VALUE_BYTES_MIN: usize = 256;

/// A replay copies this many bytes of a patched value in about the time that any write takes.
const FREE_COPY_BYTES: usize = 16 << 10;

/// Copying a patched value is at least this many times faster than replaying a logged one.
const COPY_SPEEDUP: usize = 4;

/// Finds the values that may be patched.
#[derive(Clone, Copy, Debug)]
pub struct PatchRule {
    /// Whether a value probably resembles the previous value of its key.
    pub is_revision: fn(&[u8]) -> bool,
    /// Returns the length of a value's header, which changes with each write.
    pub header_bytes: fn(&[u8]) -> Option<usize>,
}

/// Returns the patch for a write. `base_of` returns the previous value of a key.
pub fn patch_for<B: AsRef<[u8]>>(
    write: &Write,
    rule: PatchRule,
    base_of: impl FnOnce(&[u8]) -> Option<B>,
) -> Option<Write> {
    let Write::Put { family: Family::Data, key, value } = write else { return None };
    if value.len() < VALUE_BYTES_MIN || !(rule.is_revision)(value) {
        return None;
    }
    let base = base_of(key)?;
    let skipped = (rule.header_bytes)(base.as_ref())?;
    let splice =
        splice::between(base.as_ref().get(skipped..)?, value, (rule.header_bytes)(value)?)?;
    let skipped = u32::try_from(skipped).ok()?.to_be_bytes();
    Some(Write::Put {
        family: Family::Meta,
        key: [KEY_PREFIX, &key[..]].concat().into(),
        value: [&xxh3_64(value).to_be_bytes()[..], &skipped, &splice].concat().into(),
    })
}

/// Returns the bytes of log that take as long to replay as the copy of a write's value, if the write is patched.
pub(crate) fn replay_bytes(write: &Write) -> u64 {
    (write.bytes().saturating_sub(FREE_COPY_BYTES) / COPY_SPEEDUP) as u64
}

/// The patches and excerpts of a group, each with the positions of its batch and its write.
pub(crate) struct Patches(Vec<(usize, usize, Write)>);

impl Patches {
    pub(crate) fn of(batches: &[Batch], mut patch: impl FnMut(&Write) -> Option<Write>) -> Self {
        let mut patches = Vec::new();
        for (number, batch) in batches.iter().enumerate() {
            let writes = batch.iter().enumerate();
            patches.extend(writes.filter_map(|(at, write)| Some((number, at, patch(write)?))));
        }
        Self(patches)
    }

    /// Swaps the patches with their writes. A second call restores the group.
    pub(crate) fn swap(&mut self, batches: &mut [Batch]) {
        for (number, at, write) in &mut self.0 {
            std::mem::swap(&mut batches[*number][*at], write);
        }
    }
}

/// Turns the patches of a log record into their writes, and adds up their [`replay_bytes`]. Returns false if it has dropped a
/// patch whose base is lost.
pub(crate) fn expand<B: AsRef<[u8]>>(
    record: &mut Batch,
    replayed_bytes: &mut u64,
    base_of: impl Fn(&[u8]) -> Result<Option<B>, StorageError>,
) -> Result<bool, StorageError> {
    for write in &mut *record {
        if let Some((key, patch, apply)) = as_patch(write)
            && let Some(value) = base_of(key)?.and_then(|base| apply(patch, base.as_ref()))
        {
            *write = Write::Put { family: Family::Data, key: Bytes::copy_from_slice(key), value };
            *replayed_bytes += replay_bytes(write);
        }
    }
    let writes = record.len();
    record.retain(|write| as_patch(write).is_none());
    Ok(record.len() == writes)
}

/// Applies a patch to its base.
type Apply = fn(&[u8], &[u8]) -> Option<Bytes>;

fn as_patch(write: &Write) -> Option<(&[u8], &[u8], Apply)> {
    let Write::Put { family: Family::Meta, key, value } = write else { return None };
    match key.strip_prefix(KEY_PREFIX) {
        Some(key) => Some((key, value, apply)),
        None => Some((key.strip_prefix(legacy::PATCH_PREFIX)?, value, legacy::apply_patch)),
    }
}

fn apply(patch: &[u8], base: &[u8]) -> Option<Bytes> {
    let (hash, rest) = patch.split_first_chunk()?;
    let (skipped, splice) = rest.split_first_chunk()?;
    let value = splice::apply(splice, base.get(u32::from_be_bytes(*skipped) as usize..)?)?;
    (xxh3_64(&value) == u64::from_be_bytes(*hash)).then(|| value.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patch_of_either_format_is_dropped_unless_its_base_has_the_kept_bytes() {
        let value = [&b"new"[..], &[7; 500]].concat().into();
        let write = Write::Put { family: Family::Data, key: "key".into(), value };
        let rule = PatchRule { is_revision: |_| true, header_bytes: |_| Some(3) };
        let value =
            [&500_u32.to_be_bytes()[..], &xxh3_64(&[7; 500]).to_be_bytes(), b"new"].concat();
        let old =
            Write::Put { family: Family::Meta, key: "\0patch/key".into(), value: value.into() };
        for patch in [patch_for(&write, rule, |_| Some([7; 503])).unwrap(), old] {
            for (base, is_right) in [
                (Some(vec![7; 503]), true),
                (Some(vec![7; 499]), false),
                (Some(vec![8; 503]), false),
                (None, false),
            ] {
                let mut record = vec![patch.clone()];
                assert_eq!(expand(&mut record, &mut 0, |_| Ok(base.as_ref())), Ok(is_right));
                assert_eq!(record.first(), is_right.then_some(&write));
            }
        }
    }
}
