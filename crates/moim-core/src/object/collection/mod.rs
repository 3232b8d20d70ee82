//! Collections: hashes, sets, sorted sets, lists and streams that merge by element.
//!
//! A collection is a set of immutable *elements* and a *head*. The head records which writes the collection has seen.
//! A join keeps an element unless the other side has seen it and no longer holds it, as in an observed-remove set
//! without tombstones (Bieniusa et al. 2012).
//!
//! Every write of a collection is a revision (see [`Version::base`]). So a later `SET` or `DEL` outranks its elements,
//! but elements never outrank each other.
//!
//! Invariants, each with a property test in `laws`:
//!
//! - Collections with equal heads have equal elements, so the digest hashes only the head.
//! - An empty collection is not a deletion. It removes only the elements that it has seen.
//! - Expiry removes no element. Otherwise a replica that was away would strip a key that others have refreshed.
//! - A *remnant* stands for a collection that a replica has forgotten, or that release 3 has compacted. Of a remnant and
//!   a collection, the one that was written last stays whole. A *shrunk* collection is a remnant
//!   that keeps its head, and joins by that.
//!
//! | file | contents |
//! |---|---|
//! | `head`, `element`, `place`, `sum` | the parts of a collection |
//! | `pool` | limiting the number of writers in a head |
//! | `join` | merging with another collection or a version |
//! | `contents`, `tree` | the indexed form that commands read and change |
//! | `counter`, `union` | strings that merge: numbers, bitmaps and sketches |
//! | `increment` | writing an ordinary counter from its encoded form |
//! | `bitmap` | large bitmaps, which are stored in blocks |
//! | `overwrite` | merging concurrent blocks |
//! | `receipt` | the increments that a removal has taken |
//! | `refresh` | ranking the writes that change only deadlines |
//! | `restart` | hiding the elements of an expired key that was written again |
//! | `shrunk` | dropping the elements of an expired key while a member is absent |
//! | `field_expiry` | the deadlines of single fields of a hash |
//! | `indexed` | keeping the contents between commands |
//! | `stream` | the records of a stream, and their merge rules |
//! | `revise` | turning changed contents into the next collection |
//! | `rename` | giving a paged collection to another key |
//! | `encoding` | the binary format |
//! | `scan` | validating and searching encoded elements without building them |
//! | `bodies` | finding the bytes of a hash that stay the same when it is written |
//! | `large` | storing and sending the elements apart from the head |
//! | `paged` | keeping the elements on disk |

pub(super) mod bitmap;
mod bodies;
mod contents;
mod counter;
mod element;
mod encoding;
mod field_expiry;
mod head;
mod increment;
mod indexed;
mod join;
mod large;
mod overwrite;
pub mod paged;
mod place;
mod pool;
mod receipt;
mod refresh;
mod rename;
mod restart;
mod revise;
mod scan;
mod shrunk;
pub mod stream;
mod sum;
mod tree;
mod union;

#[cfg(test)]
mod laws;
#[cfg(test)]
mod refresh_tests;
#[cfg(test)]
mod split_tests;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use bitmap::{Bitmap, BlockWrite, count_ones};
pub use contents::{Contents, Diverged};
pub use counter::{Increments, Merge};
pub use element::{Element, Kind};
pub(super) use encoding::{KIND_COLLECTION, KIND_LARGE};
pub use increment::Increment;
pub use large::{
    AddedRow, Assembly, DamagedCopies, Location, MergeProgress, PageResult, Row, RowChanges,
    RowName, Size, WeakCollection,
};
pub use revise::{Author, History};
pub use scan::EncodedField;
pub use sum::Amount;

use std::sync::Arc;

use bytes::Bytes;

use self::contents::Elements;
use self::element::{Body, WriteId};
use self::field_expiry::FieldDeadlines;
use self::head::{Head, Rank};
use super::{Content, Stamp, Version};
use crate::NodeId;
use crate::clock::{Actor, Dot, Epoch, Hlc};

/// A replica's state for a key that holds a hash, set, sorted set, list or stream. A clone takes constant time.
#[derive(Clone, Debug)]
pub struct Collection(Arc<State>);

#[derive(Debug)]
struct State {
    /// In a remnant that is not shrunk, the head has no writers.
    head: Head,
    /// The highest base and the latest stamp of all writes.
    rank: Rank,
    digest: u128,
    outline: Outline,
    storage: Storage,
}

#[derive(Debug)]
enum Storage {
    /// The elements in storage order.
    Decoded(Elements),
    /// The same, validated but still encoded. A replica that only stores and forwards them never decodes them.
    Encoded(Bytes),
    /// The same, within the contents that commands read.
    Indexed(Box<Contents>),
    /// The elements are stored and sent apart from the head.
    Large(Box<large::Large>),
    /// The elements are read from disk on demand.
    Paged(Box<paged::Paged>),
    /// The elements were reclaimed.
    Remnant,
    /// The same, but the head is intact.
    Shrunk(shrunk::Rewrite),
}

/// Returns the elements that no restart or receipt hides.
fn current(stored: &Elements) -> Elements {
    receipt::without_removed_refreshes(restart::unexpired(stored))
}

/// The type and the deadline, as the elements determine them.
#[derive(Clone, Copy, Debug, Default)]
struct Outline {
    /// The kind of the latest element. Concurrent writes can leave elements of other kinds, which are hidden.
    kind: Option<(WriteId, Kind)>,
    expires_ms: u64,
    fields: FieldDeadlines,
}

impl Outline {
    /// Returns the outline of these elements. Only a hash, or a mixture of kinds, needs a look at each of them.
    fn of(elements: &Elements) -> Self {
        let mut outline = Self::default();
        let elements = current(elements);
        let deadlines = elements.partition_point(|element| element.kind().is_some());
        let kind_at = |rank| elements.get(rank).and_then(|element| element.kind());
        let last = deadlines.saturating_sub(1);
        let is_uniform = kind_at(0) == kind_at(last)
            && !matches!(kind_at(0), None | Some(Kind::Hash | Kind::Counter));
        let skipped = if is_uniform { last } else { 0 };
        elements.range(skipped..elements.len()).for_each(|element| outline.note(element));
        outline
    }

    /// Takes an element into account. Elements must be noted in storage order, in which the latest deadline is last.
    fn note(&mut self, element: &Element) {
        let kind = element.kind().map(|kind| (element.ranked_id(), kind));
        // Readers add the bits of a small bitmap to concurrent blocks.
        let joins_blocks =
            element.merge() == Merge::Bitmap && matches!(self.kind, Some((_, Kind::Bitmap)));
        if kind > self.kind && !joins_blocks {
            self.kind = kind;
            self.expires_ms =
                if let Body::Counter { expires_ms, .. } = element.body { expires_ms } else { 0 };
        }
        self.fields.note(element);
        if let Body::Deadline { expires_ms, .. } = element.body {
            self.expires_ms = expires_ms;
        }
    }
}

impl Collection {
    fn new(head: Head, outline: Outline, storage: Storage) -> Self {
        Self::with_digest(encoding::digest(&head), head, outline, storage)
    }

    fn with_digest(digest: u128, head: Head, outline: Outline, storage: Storage) -> Self {
        let rank = head.rank();
        Self(Arc::new(State { head, rank, digest, outline, storage }))
    }

    /// Returns the type, or `None` if there are no elements.
    pub fn kind(&self) -> Option<Kind> {
        self.0.outline.kind.map(|(_, kind)| kind)
    }

    /// Whether the elements were reclaimed.
    pub fn is_remnant(&self) -> bool {
        matches!(self.0.storage, Storage::Remnant | Storage::Shrunk(_))
    }

    /// Returns the deadline in Unix milliseconds. It is 0 if there is none, or if all elements were removed.
    pub fn expires_ms(&self) -> u64 {
        if self.kind().is_some() || self.is_remnant() { self.0.outline.expires_ms } else { 0 }
    }

    /// Whether it has elements that have not expired at `wall_ms`.
    pub fn is_live(&self, wall_ms: u64) -> bool {
        self.kind().is_some() && !self.has_expired(wall_ms) && !self.have_fields_expired(wall_ms)
    }

    fn has_expired(&self, wall_ms: u64) -> bool {
        self.is_remnant() || (1..=wall_ms).contains(&self.0.outline.expires_ms)
    }

    /// Returns the timestamp of the newest write.
    pub fn written(&self) -> Hlc {
        self.0.rank.own.written
    }

    /// Returns the base for a revision of this collection.
    pub fn base(&self) -> Stamp {
        self.0.rank.base
    }

    /// Returns a hash of the head. A remnant keeps the digest of its collection.
    pub fn digest(&self) -> u128 {
        self.0.digest
    }

    /// Returns each writer that the head lists, with the time of its newest write. Reserved writers are left out.
    pub fn writers(&self) -> impl Iterator<Item = (Actor, Hlc)> {
        let all = self.0.head.writers.iter().map(|writer| (writer.actor, writer.newest));
        all.filter(|&(actor, _)| !pool::is_reserved(actor))
    }

    /// Describes the collection as one version, for code that only counts or compares objects. The dot is derived from
    /// the digest, so the stamp changes whenever the collection does. An empty collection appears as a tombstone.
    pub fn summary(&self) -> Version<()> {
        Version { base: Some(Box::new(self.ancestors())), ..self.summary_without_base() }
    }

    /// Like [`Self::summary`], but allocates nothing. The result must not be ranked against other versions.
    #[inline]
    pub fn summary_without_base(&self) -> Version<()> {
        #[expect(clippy::cast_possible_truncation, reason = "the digest is split into its halves")]
        let (high, low) = ((self.digest() >> 64) as u64, self.digest() as u64);
        let actor = Actor { node: NodeId(high), epoch: Epoch { run: low, serial: 0 } };
        let writers = self.0.head.writers.iter().filter(|writer| !pool::is_pool(writer.actor));
        let first = writers.map(|writer| writer.first).min();
        Version {
            written: self.written(),
            dot: Dot { actor, counter: 1 },
            created_ms: first.unwrap_or_else(|| self.written()).millis(),
            expires_ms: self.expires_ms(),
            content: match self.kind() {
                Some(_) => Content::Value(()),
                None if self.is_remnant() => Content::Dropped,
                None => Content::Deleted,
            },
            base: None,
            item: super::ItemMeta::NONE,
        }
    }

    /// Returns the remnant, which replaces this collection and every older state of it in a join.
    #[must_use]
    pub fn remnant(&self) -> Self {
        let State { rank, digest, .. } = *self.0;
        Self::remnant_of(self.0.head.mark, rank, digest, self.expires_ms())
    }

    fn remnant_of(mark: Option<Rank>, rank: Rank, digest: u128, expires_ms: u64) -> Self {
        let (head, outline) =
            (Head { mark, writers: Vec::new() }, Outline { expires_ms, ..Outline::default() });
        Self(Arc::new(State { head, rank, digest, outline, storage: Storage::Remnant }))
    }

    /// Returns the elements that readers see, even if they have expired. This takes O(n), unless the collection is
    /// [indexed](Self::indexed). The collection must [have its elements](Self::has_elements).
    pub fn contents(&self) -> Contents {
        if let Storage::Indexed(contents) = &self.whole().0.storage {
            return Contents::clone(contents);
        }
        let Some(kind) = self.kind() else { return Contents::new(Kind::Hash) };
        if let Some(paged) = self.paged() {
            return paged.contents(kind, self.expires_ms(), self.digest()).clone();
        }
        let stored = self.elements();
        let current = current(&stored);
        let start = current.partition_point(|it| it.kind().is_some_and(|other| other < kind));
        let end = current.partition_point(|it| it.kind().is_some_and(|other| other <= kind));
        let of_kind = current.slice(start..end);
        // Unless concurrent writes have left several elements with one key, readers share the stored tree.
        let mut visible = of_kind.clone();
        if of_kind.iter().zip(of_kind.iter().skip(1)).any(|(a, b)| tree::is_same_key(a, b)) {
            let all: Vec<_> = of_kind.iter().cloned().collect();
            visible = all.chunk_by(tree::is_same_key).map(sum::resolve).collect::<Vec<_>>().into();
        }
        for element in receipt::corrections(&current) {
            if let (rank, Some(_)) = contents::find(&visible, element.key()) {
                visible.replace(rank, element);
            }
        }
        let mut contents = Contents::read(kind, visible, self.expires_ms(), stored);
        if contents.len() < of_kind.len() {
            contents.ordinal = of_kind.iter().map(|it| it.ordinal()).max().unwrap_or(0);
        }
        if kind == Kind::Stream {
            stream::reconcile(contents, &of_kind)
        } else {
            bitmap::reconcile(contents, &current)
        }
    }

    fn elements(&self) -> Elements {
        match &self.0.storage {
            Storage::Decoded(elements) => elements.clone(),
            Storage::Encoded(bytes) => encoding::decode_elements(&self.0.head, bytes.clone()),
            Storage::Indexed(contents) => contents.stored(),
            Storage::Large(_) => self.whole().elements(),
            Storage::Paged(paged) => paged.elements.clone(),
            Storage::Remnant | Storage::Shrunk(_) => Elements::default(),
        }
    }
}

impl PartialEq for Collection {
    fn eq(&self, other: &Self) -> bool {
        let identity = |it: &Self| (it.digest(), it.is_remnant(), it.expires_ms());
        let have_elements = self.is_resident() && other.is_resident();
        identity(self) == identity(other) && (!have_elements || self.elements() == other.elements())
    }
}

impl Eq for Collection {}
