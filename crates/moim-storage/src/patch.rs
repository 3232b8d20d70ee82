//! Keeps the unchanged end of a value out of the commit log.
//!
//! A *patch* stands for a put of [`Family::Data`] whose value ends like its *base*. The base is the value that the key had
//! before the log record. The log stores a patch as a put of [`Family::Meta`] under a reserved key:
//!
//! ```text
//! "\0patch/" key → kept_bytes:u32, XXH3:u64 of the kept bytes, the new start of the value
//! ```
//!
//! Invariant: a base was logged after the latest mark (see `lsm/clean`). The segments between two marks are released
//! together, so a replay always meets the base first. Only the log has patches, and memory tables have whole values.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::{Batch, Family, StorageError, Write};

const KEY_PREFIX: &[u8] = b"\0patch/";

pub(crate) const LOST_BASE: &str = "the commit log has lost a value that a later record refers to";

/// The sizes of the values that may be patched. A replay copies the whole value for each patch.
pub(crate) const VALUE_BYTES: std::ops::RangeInclusive<usize> = 256..=16 << 10;

/// Returns the end of a value, if the key's previous value probably has the same end.
pub type PatchRule = fn(&[u8]) -> Option<&[u8]>;

/// Returns the patch for a write. `base_ends_with` gets a key and some bytes.
pub fn patch_for(
    write: &Write,
    rule: PatchRule,
    base_ends_with: impl FnOnce(&[u8], &[u8]) -> bool,
) -> Option<Write> {
    let Write::Put { family: Family::Data, key, value } = write else { return None };
    if !VALUE_BYTES.contains(&value.len()) {
        return None;
    }
    let kept = rule(value).filter(|kept| base_ends_with(key, kept))?;
    let start = value.strip_suffix(kept)?;
    let kept_bytes = u32::try_from(kept.len()).ok()?;
    Some(Write::Put {
        family: Family::Meta,
        key: [KEY_PREFIX, &key[..]].concat().into(),
        value: [&kept_bytes.to_be_bytes()[..], &xxh3_64(kept).to_be_bytes(), start].concat().into(),
    })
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

/// Turns the patches of a log record into their writes. Returns false if it has dropped a patch whose base is lost.
pub(crate) fn expand(
    record: &mut Batch,
    base_of: impl Fn(&[u8]) -> Result<Option<Bytes>, StorageError>,
) -> Result<bool, StorageError> {
    for write in &mut *record {
        if let Some((key, patch)) = as_patch(write)
            && let Some(value) = base_of(key)?.and_then(|base| apply(patch, &base))
        {
            *write = Write::Put { family: Family::Data, key: Bytes::copy_from_slice(key), value };
        }
    }
    let writes = record.len();
    record.retain(|write| as_patch(write).is_none());
    Ok(record.len() == writes)
}

fn as_patch(write: &Write) -> Option<(&[u8], &[u8])> {
    let Write::Put { family: Family::Meta, key, value } = write else { return None };
    Some((key.strip_prefix(KEY_PREFIX)?, &value[..]))
}

fn apply(patch: &[u8], base: &[u8]) -> Option<Bytes> {
    let (kept_bytes, rest) = patch.split_first_chunk()?;
    let (hash, start) = rest.split_first_chunk()?;
    let kept = &base[base.len().checked_sub(u32::from_be_bytes(*kept_bytes) as usize)?..];
    (xxh3_64(kept) == u64::from_be_bytes(*hash)).then(|| [start, kept].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patch_is_dropped_unless_its_base_has_the_kept_bytes() {
        let value = [&b"new"[..], &[7; 500]].concat().into();
        let write = Write::Put { family: Family::Data, key: "key".into(), value };
        let patch = patch_for(&write, |value| value.get(3..), |_, _| true).unwrap();
        for (base, is_right) in [
            (Some(vec![7; 510]), true),
            (Some(vec![7; 499]), false),
            (Some(vec![8; 510]), false),
            (None, false),
        ] {
            let mut record = vec![patch.clone()];
            assert_eq!(expand(&mut record, |_| Ok(base.clone().map(Bytes::from))), Ok(is_right));
            assert_eq!(record.first(), is_right.then_some(&write));
        }
    }
}
