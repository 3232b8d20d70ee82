//! A replica's state for one key, and [`Object::join`], the only way to merge two such states (INV-4).
//!
//! There are three kinds of object. A namespace chooses between `lww` and `siblings` when it is created:
//!
//! - A single [`Version`] (`lww`). The latest independent write wins, then its latest change of the
//!   value, and then the latest refresh of that value. Writes are ordered by hybrid time and then
//!   by dot, and the winner replaces the whole value.
//! - A [`Collection`] (`lww`): a hash, set, sorted set, list, stream or counter. Collections merge by element, and a
//!   later version replaces them.
//! - [`Siblings`] (`siblings`). Every write that no other write has seen is kept, under one causal context. This uses
//!   dotted version vectors (Preguiça et al. 2012), because plain per-server vectors make the number of siblings
//!   explode, as they did in Riak 1.x.
//!
//! Invariants, each with a property test:
//!
//! - `join` is commutative, associative and idempotent. The remnant of an expired collection is an exception to
//!   associativity, because it has lost its elements.
//! - `join` never loses a concurrent sibling.
//! - Objects with equal contexts have equal siblings, so [`Object::digest`] hashes only the context.
//!
//! This module does not decide when a header or tombstone can be removed for good, because that depends on what the
//! other replicas hold.

mod collection;
mod context;
mod draft;
mod encoding;
mod item;
mod siblings;
mod version;

#[cfg(test)]
mod laws;
#[cfg(test)]
mod pruning;

pub use collection::Diverged;
pub use collection::paged;
pub use collection::{
    AddedRow, Assembly, DamagedCopies, Location, MergeProgress, PageResult, Row, RowChanges,
    RowName, Size, WeakCollection,
};
pub use collection::{
    Amount, Author, Bitmap, BlockWrite, Collection, Contents, Element, EncodedField, History,
    Increment, Increments, Kind, Merge, count_ones, stream,
};
pub use context::Context;
pub use draft::Draft;
pub use encoding::{OBJECT_BYTES_MAX, expiry_of, hlc_of, is_plain_value};
pub use item::ItemMeta;
pub use siblings::{SIBLINGS_MAX, Siblings};
pub use version::{Ancestors, Content, Stamp, Version};

use bytes::Bytes;

use crate::clock::Hlc;
use crate::merkle::Slice;

/// A replica's state for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Object<V = Bytes> {
    /// Last writer wins: one version.
    Lww(Version<V>),
    /// All concurrent versions and their causal context.
    Siblings(Siblings),
    /// A hash, set, sorted set or list.
    Collection(Collection),
}

/// An object without its last-writer-wins value. It is enough for joining, comparing and counting, and does not keep
/// the value's memory alive. Siblings and collections keep their values, because a join may take parts from both
/// sides.
pub type Header = Object<()>;

/// The result of joining an incoming object into the local one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinResult {
    /// The local object already includes the incoming one.
    Unchanged,
    /// The incoming object includes the local one, so it can be stored as received, without encoding it again.
    Incoming,
    /// Neither object included the other. This is their merge.
    Merged(Object),
}

/// The reason that two objects cannot be joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinError {
    /// Only one of them is [`Siblings`]. One of them must belong to another namespace, which is a peer's mistake.
    KindMismatch,
    /// They must be merged, and one of them is a large collection whose elements are not in memory. For a paged
    /// collection, the merge may also be too long for one turn, or have failed to read a page.
    NeedsElements,
}

/// The space that can be reclaimed from a stored object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reclaim {
    /// Nothing can be reclaimed.
    Keep,
    /// Replace the object with this one, which lacks the expired values. Its header stays, so that an older version
    /// cannot come back from a replica that was offline.
    Shrink(Object),
}

impl<V> Object<V> {
    /// Joins `incoming` into `self`.
    pub fn join<W>(&self, incoming: &Object<W>) -> Result<JoinResult, JoinError> {
        match (self, incoming) {
            (Self::Lww(held), Object::Lww(new)) => {
                Ok(match held.precedence().cmp(&new.precedence()) {
                    std::cmp::Ordering::Less => JoinResult::Incoming,
                    _ => JoinResult::Unchanged,
                })
            }
            (Self::Siblings(held), Object::Siblings(new)) => Ok(held.join(new)),
            (Self::Collection(held), Object::Collection(new)) => held.join(new),
            (Self::Collection(held), Object::Lww(new)) => held.join_version(new),
            (Self::Lww(held), Object::Collection(new)) => Ok(match new.join_version(held)? {
                JoinResult::Unchanged => JoinResult::Incoming,
                JoinResult::Incoming => JoinResult::Unchanged,
                merged @ JoinResult::Merged(_) => merged,
            }),
            (Self::Siblings(_), _) | (_, Object::Siblings(_)) => Err(JoinError::KindMismatch),
        }
    }

    /// Whether everything in `other` is in `self`.
    pub fn covers<W>(&self, other: &Object<W>) -> bool {
        // A join of concurrent states would read pages.
        match (self, other) {
            (Self::Collection(held), _) if held.is_paged() => {
                Header::Collection(held.without_elements()).covers(other)
            }
            (_, Object::Collection(new)) if new.is_paged() => {
                self.covers(&Header::Collection(new.without_elements()))
            }
            _ => matches!(self.join(other), Ok(JoinResult::Unchanged)),
        }
    }

    /// Returns the base for a revision of this object. Siblings have no revisions.
    pub fn base(&self) -> Option<Stamp> {
        match self {
            Self::Lww(version) => Some(version.base()),
            Self::Collection(it) => {
                Some(it.kind().into_iter().fold(it.base(), collection::bitmap::separated))
            }
            Self::Siblings(_) => None,
        }
    }

    /// Returns the last change of the value, which a refresh of this object inherits.
    pub fn changed(&self) -> Option<Stamp> {
        match self {
            Self::Lww(version) => Some(version.changed()),
            Self::Collection(collection) => Some(collection.changed()),
            Self::Siblings(_) => None,
        }
    }

    /// Returns the collection, if the object is one that is visible to a reader at `wall_ms`.
    pub fn collection(&self, wall_ms: u64) -> Option<&Collection> {
        match self {
            Self::Collection(collection) => collection.is_live(wall_ms).then_some(collection),
            Self::Lww(_) | Self::Siblings(_) => None,
        }
    }

    /// Returns the collection, if the object is a large one.
    pub fn large(&self) -> Option<&Collection> {
        match self {
            Self::Collection(collection) if collection.is_large() => Some(collection),
            _ => None,
        }
    }

    /// Returns the collection, if the object is a large one whose elements are not in memory.
    pub fn stub(&self) -> Option<&Collection> {
        self.large().filter(|large| !large.has_elements())
    }

    /// Returns the creation time of the first version that is live at `wall_ms`, in Unix milliseconds.
    pub fn created_ms(&self, wall_ms: u64) -> Option<u64> {
        match self {
            Self::Lww(version) => version.is_live(wall_ms).then_some(version.created_ms),
            Self::Collection(_) => self.collection(wall_ms).map(Collection::created_ms),
            Self::Siblings(siblings) => {
                let mut versions = siblings.versions().iter();
                versions.find(|version| version.is_live(wall_ms)).map(|version| version.created_ms)
            }
        }
    }

    /// Returns the headers of all versions, including deleted and expired ones. A collection yields its
    /// [summary](Collection::summary_without_base).
    pub fn version_headers(&self) -> impl Iterator<Item = Version<()>> {
        let (one, several) = match self {
            Self::Lww(version) => (Some(version.header()), &[][..]),
            Self::Collection(collection) => (Some(collection.summary_without_base()), &[][..]),
            Self::Siblings(siblings) => (None, siblings.versions()),
        };
        one.into_iter().chain(several.iter().map(Version::header))
    }

    /// Returns the same history without any values. Joining it into a copy removes exactly the values that this object
    /// holds.
    #[must_use]
    pub fn emptied(&self) -> Object {
        match self {
            Self::Lww(version) => Object::Lww(version.without_value()),
            Self::Collection(collection) => Object::Collection(collection.remnant()),
            Self::Siblings(siblings) => Object::Siblings(siblings.without(|_| true)),
        }
    }

    /// Returns the timestamp of the newest write, including deletions.
    pub fn written(&self) -> Hlc {
        match self {
            Self::Lww(version) => version.written,
            Self::Collection(collection) => collection.written(),
            Self::Siblings(siblings) => siblings.written(),
        }
    }

    /// If this is a tombstone that deleted nothing, returns the time of the last write that did change the key.
    pub fn unchanged_since(&self) -> Option<Hlc> {
        match self {
            Self::Lww(version) => version.unchanged_since(),
            Self::Siblings(_) | Self::Collection(_) => None,
        }
    }

    /// Returns the time of the last write that changed the key, or zero if none was known.
    pub fn last_change(&self) -> Hlc {
        self.unchanged_since().unwrap_or_else(|| self.written())
    }

    /// Returns the context that a client sends back to say which versions it has seen.
    pub fn context(&self) -> Context {
        match self {
            Self::Lww(version) => Context::Lww(version.written),
            Self::Collection(collection) => Context::Lww(collection.written()),
            Self::Siblings(siblings) => Context::Siblings(siblings.context().clone()),
        }
    }

    /// Returns a 128-bit hash that identifies the object's versions. It ignores values, creation times and whether
    /// expired values have been dropped, because those follow from the versions.
    pub fn digest(&self) -> u128 {
        match self {
            Self::Lww(version) => xxhash_rust::xxh3::xxh3_128(&version.stamp().to_bytes()),
            Self::Collection(collection) => collection.digest(),
            Self::Siblings(siblings) => {
                let mut bytes = Vec::with_capacity(64);
                encoding::put_vector(&mut bytes, siblings.context());
                xxhash_rust::xxh3::xxh3_128(&bytes)
            }
        }
    }
}

impl Object {
    /// Returns all versions, including deleted and expired ones. A collection has none.
    pub fn versions(&self) -> &[Version] {
        match self {
            Self::Lww(version) => std::slice::from_ref(version),
            Self::Collection(_) => &[],
            Self::Siblings(siblings) => siblings.versions(),
        }
    }

    /// Returns the versions that are visible to a reader at `wall_ms`.
    pub fn live(&self, wall_ms: u64) -> impl Iterator<Item = &Version> {
        self.versions().iter().filter(move |version| version.is_live(wall_ms))
    }

    /// Returns what can be reclaimed at `wall_ms`: the values whose expiry slice has passed. If replicas reclaimed them
    /// sooner, each at its own moment, their Merkle trees would differ. Compaction leaves a collection whole,
    /// because another replica may have moved its deadline.
    pub fn reclaim(&self, wall_ms: u64) -> Reclaim {
        let is_due = |version: &Version| Slice::of(version).has_passed(wall_ms);
        match self {
            Self::Lww(version) if version.value().is_some() && is_due(version) => {
                Reclaim::Shrink(Self::Lww(version.without_value()))
            }
            Self::Siblings(siblings) if siblings.versions().iter().any(is_due) => {
                Reclaim::Shrink(Self::Siblings(siblings.without(is_due)))
            }
            _ => Reclaim::Keep,
        }
    }
}
