//! The persisted keys of fenced steps. They are in the meta family, under `fence/ | kind | partition | namespace`. The key of a
//! group with several partitions names the first, and ends with the hash of its scope.

use std::ops::Range;

use bytes::Bytes;
use moim_core::merkle::Place;

use super::groups::place_bytes;
use super::{META_BATCH, META_SEEN_RUNS};

/// The start of the key of a group's promise.
pub const META_FENCE_PROMISE: &[u8] = b"fence/p";

/// The start of the key of a group's last vote.
pub const META_FENCE_VOTE: &[u8] = b"fence/v";

/// The key of the record version before which this node has lost its votes.
pub const META_FENCE_LOST: &[u8] = b"fence/lost";

/// The start of the key of the copy of a lock table or of a part's head. The original's data key follows.
pub const META_FENCE_LOCKS: &[u8] = b"fence/w";

/// The range of the meta keys of all promises and votes.
pub const META_FENCES: Range<&[u8]> = b"fence/"..b"fence0";

/// The meta key of one kind of record of a fenced group.
pub fn fence_key(kind: &[u8], (first, scope): (Place, u64), is_regional: bool) -> Bytes {
    let hash = scope.to_be_bytes();
    if is_regional {
        return [kind, &place_bytes(first), &hash, &[1]].concat().into();
    }
    [kind, &place_bytes(first), if scope == 0 { &[] } else { &hash }].concat().into()
}

/// Whether a write of this meta key is synced whatever `node.durability` says. The batch number only says how much has
/// survived, and a vote need not be more durable than the objects that it stands for. The seen runs join
/// the batches of requests, which must not get a sync because of them.
#[inline]
pub fn is_always_synced(meta_key: &[u8]) -> bool {
    meta_key != META_BATCH
        && meta_key != META_SEEN_RUNS
        && !meta_key.starts_with(META_FENCE_VOTE)
        && !meta_key.starts_with(META_FENCE_LOCKS)
}
