//! Merkle trees for anti-entropy (Dynamo, section 4.7). They let two replicas find the keys on which they differ
//! without sending their data. There is one tree per partition and namespace.
//!
//! A tree is divided into expiry slices ([`Slice`]), and each slice into leaves by the leading bits of the key hash. A
//! leaf (a [`Cell`]) holds the wrapping *sum* of its entries' hashes, and every level above it is a sum of cells. With
//! sums instead of hashes of hashes (Bellare and Micciancio's `AdHash`), an entry can be added or removed in any order
//! and without reading the rest of the leaf. Every write can therefore update its tree directly, and any set of cells
//! reduces to one number.
//!
//! The trees count every version that has a value, even an expired one. A version's hash covers its namespace, key,
//! timestamp and dot. Tombstones and headers without a value are not counted; they take effect when replicas compare a
//! key on which they differ.
//!
//! Once the end of a slice has passed, each replica drops the whole slice according to its own clock and ignores its
//! entries from then on. Expiry therefore causes no messages and no comparisons. To make this work, values stay on disk
//! until their *slice* has passed, not just their own deadline.
//!
//! Sums of 64 bits are enough because collisions can only be accidental. An entry's hash includes the dot, which
//! contains the 64 random bits of the coordinator's run, and a client does not know those when it chooses keys. Two
//! different sets have equal sums with probability 2⁻⁶⁴. At a thousand comparisons of differing sets per second, one
//! difference would be missed in half a billion years.
//!
//! Invariants, each with a property test in `laws.rs`:
//!
//! - Incrementally updated sums equal sums rebuilt from scratch.
//! - The order of changes does not matter.
//! - Replicas with equal contents have equal sums, provided that they have dropped the same slices.

mod slice;
mod tree;

#[cfg(test)]
mod laws;

pub use slice::Slice;
pub use tree::{Cell, CellId, GROUPS, Place, Trees};

use crate::NamespaceId;
use crate::object::Stamp;

/// Returns the hash that a version adds to its cell.
pub fn entry_hash(namespace: NamespaceId, key: &[u8], stamp: Stamp) -> u64 {
    const IDENTITY_BYTES: usize = 4 + 8 + 8 + 8 + 4 + 8;
    let mut identity = [0_u8; IDENTITY_BYTES];
    identity[..4].copy_from_slice(&namespace.0.to_be_bytes());
    identity[4..].copy_from_slice(&stamp.to_bytes());
    let seed = xxhash_rust::xxh3::xxh3_64(&identity);
    xxhash_rust::xxh3::xxh3_64_with_seed(key, seed)
}
