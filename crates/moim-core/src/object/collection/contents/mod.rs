//! [`Contents`]: a collection as commands see it, with a record of their changes.

mod indexes;
mod patch;
mod removal;
#[cfg(test)]
mod tests;
mod trim;

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

pub(super) use self::indexes::{CURSOR_BITS, scan_hash, sort_key};
use self::indexes::{add_entry, score_rank};
pub use self::patch::Diverged;
pub(super) use self::trim::Trim;
use super::Size;
use super::element::{Body, Element, Float, Key, Kind};
use super::paged::{Lineage, Trees};
use super::place::Place;
use super::sum::{Amount, Sum};
use super::tree::{Edit, Role, Tree};

pub(super) type Elements = Tree;

/// The visible elements of a collection: they are of one kind, and each name or place occurs once.
///
/// A clone takes constant time and is independent of the original, so an old clone serves as an undo log. A lookup or
/// change of one element takes O(log n). Ranks count in the order of names, or in list order.
#[derive(Clone, Debug)]
pub struct Contents {
    kind: Kind,
    pub(super) elements: Elements,
    /// The members of a sorted set by score, or the pending entries of a stream by consumer, or the expiring fields of a
    /// hash by deadline. The index is built at its first use, and clones share it.
    by_score: Arc<OnceLock<Elements>>,
    /// The elements in the order of a scan. This index is also built at its first use.
    by_hash: Arc<OnceLock<Elements>>,
    bytes: u64,
    /// The highest ordinal of a field, including the fields that concurrent writes hide.
    pub(super) ordinal: u64,
    /// The number of fields that have a deadline of their own.
    pub(super) expiring: usize,
    expires_ms: u64,
    /// The changes since the collection was read. It is `None` if the contents started empty, and so replace the key.
    pub(super) delta: Option<Delta>,
    /// Set if the contents were read from a paged collection. Both indexes then exist, and may hold separators.
    pub(super) origin: Option<Arc<PagedOrigin>>,
    /// Whether they now belong to another key than they were read from.
    pub(super) is_renamed: bool,
    changes: u64,
    written: Written,
}

/// The paged state that contents were read from.
#[derive(Debug)]
pub(super) struct PagedOrigin {
    pub(super) lineage: Lineage,
    pub(super) digest: u128,
    trims: trim::Trims,
}

impl PagedOrigin {
    pub(super) fn new(lineage: Lineage, digest: u128) -> Self {
        Self { lineage, digest, trims: trim::Trims::default() }
    }
}

/// The elements that were put since the contents were read or created, including those that were replaced again.
#[derive(Clone, Copy, Debug, Default)]
struct Written {
    size: Size,
    largest_bytes: u64,
}

/// The difference between contents and the stored collection that they were read from.
#[derive(Clone, Debug)]
pub(super) struct Delta {
    /// The elements of that collection, including the hidden ones.
    pub(super) stored: Elements,
    /// A removal that precedes the other changes.
    pub(super) trim: Option<Arc<Trim>>,
    /// One element for each key that was added, replaced or removed. It is [pending](Element::is_pending) if the key was
    /// ever added or replaced.
    pub(super) touched: Elements,
    /// The first and the last element of each range that was removed without reading it.
    pub(super) cuts: Option<Elements>,
    adds_elements: bool,
    /// Whether a pending element in `touched` may have been removed again.
    pub(super) removes_elements: bool,
    pub(super) sets_deadline: bool,
}

impl Delta {
    fn of(stored: Elements) -> Self {
        Self {
            stored,
            trim: None,
            touched: Elements::default(),
            cuts: None,
            adds_elements: false,
            removes_elements: false,
            sets_deadline: false,
        }
    }
}

impl Contents {
    /// Returns empty contents without a deadline.
    pub fn new(kind: Kind) -> Self {
        Self::of(kind, Elements::default(), 0)
    }

    pub(super) fn of(kind: Kind, elements: Elements, expires_ms: u64) -> Self {
        let (mut bytes, mut ordinal, mut expiring) = (0, 0, 0);
        for element in elements.iter() {
            bytes += element.bytes();
            ordinal = element.ordinal().max(ordinal);
            expiring += usize::from(element.expires_ms() != 0);
        }
        Self {
            expiring,
            kind,
            elements,
            by_score: Arc::default(),
            by_hash: Arc::default(),
            bytes,
            ordinal,
            expires_ms,
            delta: None,
            origin: None,
            is_renamed: false,
            changes: 0,
            written: Written::default(),
        }
    }

    /// Returns the contents of a collection whose elements are `stored`.
    pub(super) fn read(kind: Kind, visible: Elements, expires_ms: u64, stored: Elements) -> Self {
        Self { delta: Some(Delta::of(stored)), ..Self::of(kind, visible, expires_ms) }
    }

    /// Returns the contents of a paged collection. Each correction replaces the visible element with its key.
    pub(super) fn read_paged(
        kind: Kind,
        visible: Trees,
        corrections: impl Iterator<Item = Arc<Element>>,
        expires_ms: u64,
        (stored, origin): (Elements, Arc<PagedOrigin>),
    ) -> Self {
        let summary = *visible.elements.summary();
        let mut contents = Self {
            kind,
            expiring: if kind == Kind::Hash { visible.by_score.len() } else { 0 },
            elements: visible.elements,
            by_score: Arc::new(visible.by_score.into()),
            by_hash: Arc::new(visible.by_hash.into()),
            bytes: summary.bytes,
            ordinal: summary.ordinal,
            expires_ms,
            delta: None,
            origin: Some(origin),
            is_renamed: false,
            changes: 0,
            written: Written::default(),
        };
        for new in corrections {
            if let (rank, Some(_)) = find(&contents.elements, new.key()) {
                let old = contents.elements.replace(rank, Arc::clone(&new));
                contents.record(Some(&old), Some(&new));
            }
        }
        Self { delta: Some(Delta::of(stored)), changes: 0, written: Written::default(), ..contents }
    }

    /// Whether the elements are read from disk on demand. Their number is then not limited by memory.
    pub fn is_paged(&self) -> bool {
        self.origin.is_some()
    }

    /// Returns the elements of the collection that the contents were read from.
    pub(super) fn stored(&self) -> Elements {
        self.delta.as_ref().map_or_default(|delta| delta.stored.clone())
    }

    /// Returns the contents as they are read after they were written, and have resulted in the elements `stored`.
    /// Returns `None` if the contents are new.
    pub(super) fn once_stored(mut self, stored: Elements) -> Option<Self> {
        let delta = self.delta.take()?;
        // A written item has a final place, so all ranks are looked up before any item is replaced.
        let rank_of = |element: &Arc<Element>| {
            let (rank, found) = find(&self.elements, element.key());
            found.map(|_| rank)
        };
        let put = delta.touched.iter().filter(|element| element.is_pending());
        let ranks: Vec<usize> = put.filter_map(rank_of).collect();
        // The write has added one element for each of these ranks, and perhaps a deadline after them.
        let added =
            if ranks.is_empty() { Vec::new() } else { delta.stored.changes_to(&stored).added };
        for (rank, written) in ranks.into_iter().zip(added) {
            let pending = self.elements.replace(rank, Arc::clone(written));
            self.record(Some(&pending), Some(written));
        }
        let (delta, written) = (Some(Delta::of(stored)), Written::default());
        Some(Self { delta, changes: 0, written, ..self })
    }

    /// Returns the same values as new contents, for another key. This takes O(n), unless the contents are new already.
    #[must_use]
    pub fn detached(&self) -> Self {
        if self.delta.is_none() {
            return self.clone();
        }
        let copy = |element: &Element| Arc::new(Element::pending(element.body.clone()));
        let elements: Vec<_> = self.range(0..self.len()).map(copy).collect();
        Self { written: self.written, ..Self::of(self.kind, elements.into(), self.expires_ms) }
    }

    /// Returns paged contents as the value of another key, in constant time. That key takes over their pages, so the old key
    /// must be deleted or replaced in the same write.
    pub fn renamed(&self) -> Option<Self> {
        self.is_paged().then(|| Self { is_renamed: true, ..self.clone() })
    }

    /// Returns the type.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        self.elements.len()
    }

    /// Whether there is no element.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the contents replace their key's value, because they started empty or were renamed.
    pub fn is_new(&self) -> bool {
        self.delta.is_none() || self.is_renamed
    }

    /// Whether an element was added or replaced. Otherwise writing the contents needs no more space than before.
    pub fn adds_elements(&self) -> bool {
        self.delta.as_ref().map_or(!self.is_empty(), |delta| delta.adds_elements)
    }

    /// Returns the bytes of the elements (see [`Size::bytes`]).
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size of the elements.
    pub fn size(&self) -> Size {
        Size { elements: self.len() as u64, bytes: self.bytes }
    }

    /// Returns an upper bound on the size of the elements that writing the contents adds.
    pub fn written(&self) -> Size {
        let (all, put) = (self.size(), self.written.size);
        if self.delta.is_none() {
            return all;
        }
        Size { elements: put.elements.min(all.elements), bytes: put.bytes.min(all.bytes) }
    }

    /// Returns the bytes of the largest element that was put since the contents were read or created.
    pub fn largest_written_bytes(&self) -> u64 {
        self.written.largest_bytes
    }

    /// Returns a number that grows with every change.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the deadline in Unix milliseconds, or 0 for none.
    pub fn expires_ms(&self) -> u64 {
        self.expires_ms
    }

    /// Returns the element with this rank.
    pub fn at(&self, rank: usize) -> Option<&Element> {
        self.elements.get(rank).map(Arc::as_ref)
    }

    /// Iterates over the elements with these ranks. Ranks beyond the end are ignored.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &Element> + ExactSizeIterator + Clone {
        self.elements.range(ranks).map(Arc::as_ref)
    }

    /// Returns the field or member with this name.
    pub fn get(&self, name: &[u8]) -> Option<&Element> {
        if self.lacks_in_batch(name) {
            return None;
        }
        self.at(self.rank_from(name)).filter(|element| element.name() == name)
    }

    fn change_count(&self) -> usize {
        self.changes.try_into().unwrap_or(usize::MAX)
    }

    /// Whether a name is missing from a paged collection that already has many changes.
    fn lacks_in_batch(&self, name: &[u8]) -> bool {
        let key = match self.kind {
            Kind::Hash => Key::Field(name),
            Kind::Set => Key::Member(name),
            Kind::SortedSet => Key::Scored(name),
            _ => return false,
        };
        self.is_paged()
            && self.elements.prefers_batch(self.change_count())
            && !self.elements.may_contain(key, name)
    }

    /// Returns the rank of the first field or member whose name is not less than `name`.
    pub fn rank_from(&self, name: &[u8]) -> usize {
        self.elements.partition_point(|element| &element.name()[..] < name)
    }
}

/// Changes. Each method that adds an element panics if the contents are of another kind.
impl Contents {
    /// Sets the deadline in Unix milliseconds, or removes it with 0.
    pub fn set_expires_ms(&mut self, expires_ms: u64) {
        self.expires_ms = expires_ms;
        self.changes += 1;
        if let Some(delta) = &mut self.delta {
            delta.sets_deadline = true;
        }
    }

    /// Sets a field, and returns whether it is new. If the value results from an increment, `added` is its amount, and
    /// the field keeps its deadline.
    pub fn put_field(&mut self, name: Bytes, value: Bytes, added: Option<Amount>) -> bool {
        let next = self.ordinal.saturating_add(1);
        let old = self.get(&name);
        let ordinal = old.map_or(next, Element::ordinal);
        let expires_ms = old.filter(|_| added.is_some()).map_or(0, Element::expires_ms);
        self.ordinal = self.ordinal.max(ordinal);
        self.put(Body::Field { name, value, ordinal, expires_ms }, added).is_none()
    }

    /// Sets the deadline of a field in Unix milliseconds, or removes it with 0. A missing field stays missing.
    pub fn set_field_deadline(&mut self, name: &[u8], deadline_ms: u64) {
        let (rank, Some(old)) = find(&self.elements, Key::Field(name)) else { return };
        let mut new = Element { sum: Sum::unchanged(old), ..Element::pending(old.body.clone()) };
        if let Body::Field { expires_ms, .. } = &mut new.body {
            *expires_ms = deadline_ms;
        }
        let new = Arc::new(new);
        let old = self.elements.replace(rank, Arc::clone(&new));
        self.record(Some(&old), Some(&new));
    }

    /// Adds a member to a set, and returns whether it is new.
    pub fn put_member(&mut self, name: Bytes) -> bool {
        self.put(Body::Member { name }, None).is_none()
    }

    /// Sets a member's score, and returns its old score. If the score results from an increment, `added` is its amount.
    pub fn put_score(&mut self, name: Bytes, score: f64, added: Option<f64>) -> Option<f64> {
        assert!(!score.is_nan(), "commands reject a score that is not a number");
        let old = self.put(Body::Scored { name, score: Float(score) }, added.map(Amount::Float));
        old.map(|old| old.score())
    }

    /// Inserts an item into a list, so that it has this rank. The rank must not exceed the length.
    pub fn insert_item(&mut self, rank: usize, value: Bytes) {
        assert!(rank <= self.len(), "the rank is beyond the end of the list");
        let place_at = |rank| self.at(rank).and_then(Element::place);
        let place = Place::between(rank.checked_sub(1).and_then(place_at), place_at(rank));
        self.put(Body::Item { place, value }, None);
    }

    /// Sets the item with this number in a list that is copied. Two nodes that write the same number write the same
    /// item, so a merge does not repeat it.
    pub fn put_numbered_item(&mut self, number: u32, value: Bytes) {
        self.put(Body::Item { place: Place::numbered(number), value }, None);
    }

    /// Adds or replaces a record of a stream that is copied. Returns false if the record is malformed.
    pub fn put_valid_record(&mut self, name: Bytes, value: Bytes) -> bool {
        let is_valid = super::stream::is_valid(&name, &value);
        if is_valid {
            self.put_record(name, value);
        }
        is_valid
    }

    /// Replaces the value of the item with this rank. Returns whether there is such an item.
    pub fn replace_item(&mut self, rank: usize, value: Bytes) -> bool {
        let place = self.at(rank).and_then(Element::place).cloned();
        place.is_some_and(|place| self.put(Body::Item { place, value }, None).is_some())
    }

    /// Adds or replaces a record of a stream.
    pub(super) fn put_record(&mut self, name: Bytes, value: Bytes) {
        self.put(Body::Record { name, value }, None);
    }

    /// Lets the changes so far count as part of what was read. They need no write, but the next write includes them.
    pub(super) fn count_as_unchanged(&mut self) {
        self.changes = 0;
        if let Some(delta) = &mut self.delta {
            delta.adds_elements = false;
        }
    }

    /// Removes the field or member with this name, and returns it.
    pub fn remove(&mut self, name: &[u8]) -> Option<Arc<Element>> {
        let rank = self.rank_from(name);
        self.at(rank).filter(|element| element.name() == name)?;
        self.remove_at(rank)
    }

    /// Removes the element with this rank, and returns it.
    pub fn remove_at(&mut self, rank: usize) -> Option<Arc<Element>> {
        let old = (rank < self.len()).then(|| self.elements.remove(rank))?;
        self.record(Some(&old), None);
        Some(old)
    }

    pub(super) fn put(&mut self, body: Body, added: Option<Amount>) -> Option<Arc<Element>> {
        self.put_with_sum(body, |old| Sum::after(old, added?))
    }

    /// Adds an element, and returns the one that it replaces. `sum` gets that element.
    pub(super) fn put_with_sum(
        &mut self,
        body: Body,
        sum: impl FnOnce(Option<&Element>) -> Option<Box<Sum>>,
    ) -> Option<Arc<Element>> {
        let mut new = Element::pending(body);
        assert_eq!(new.kind(), Some(self.kind), "the element is of another kind");
        if self.lacks_in_batch(new.name()) {
            new.sum = sum(None);
            let new = Arc::new(new);
            self.elements.add_later(Arc::clone(&new), Role::Elements);
            self.record(None, Some(&new));
            return None;
        }
        let (rank, old) = find(&self.elements, new.key());
        new.sum = sum(old.map(Arc::as_ref));
        let new = Arc::new(new);
        let old = if old.is_some() {
            Some(self.elements.replace(rank, Arc::clone(&new)))
        } else {
            self.elements.insert(rank, Arc::clone(&new));
            None
        };
        self.record(old.as_ref(), Some(&new));
        old
    }

    /// Changes the sum of an element that was just put and is in no index. This does not count as another write.
    pub(super) fn change_pending_sum(&mut self, key: Key<'_>, change: impl FnOnce(&mut Sum)) {
        let (rank, Some(old)) = find(&self.elements, key) else { return };
        let mut new = Element::clone(old);
        if let Some(sum) = new.sum.as_mut().filter(|_| old.is_pending()) {
            change(sum);
            self.bytes = (self.bytes + new.bytes()).saturating_sub(old.bytes());
            self.elements.replace(rank, Arc::new(new));
        }
    }

    /// Updates the size, the delta and the index after one element has changed.
    fn record(&mut self, old: Option<&Arc<Element>>, new: Option<&Arc<Element>>) {
        let bytes = |element: Option<&Arc<Element>>| element.map_or(0, |element| element.bytes());
        self.bytes = (self.bytes + bytes(new)).saturating_sub(bytes(old));
        self.changes += 1;
        // A write stores a block once, even if many commands have changed it.
        let counted = old.filter(|it| self.kind == Kind::Bitmap && it.is_pending());
        self.written.size.elements += u64::from(new.is_some() && counted.is_none());
        self.written.size.bytes += bytes(new).saturating_sub(bytes(counted));
        // An element that does not grow may have been accepted under a higher limit.
        if bytes(new) > bytes(old) {
            // A client cannot shorten the list of a block's overwrites, so the limit excludes it.
            let overwrites = new.and_then(|it| it.sum.as_ref()).map_or(0, |it| it.overwrites.len());
            let limited_bytes = bytes(new) - super::overwrite::BYTES * overwrites as u64;
            self.written.largest_bytes = self.written.largest_bytes.max(limited_bytes);
        }
        if let (Some(delta), Some(element)) = (&mut self.delta, new.or(old)) {
            delta.adds_elements |= new.is_some();
            delta.removes_elements |= new.is_none();
            match find(&delta.touched, element.key()) {
                (rank, None) => delta.touched.insert(rank, Arc::clone(element)),
                (rank, Some(_)) if new.is_some() => {
                    delta.touched.replace(rank, Arc::clone(element));
                }
                (_, Some(_)) => {}
            }
        }
        self.update_scan_index(old, new);
        let (old, new) = (old.filter(|it| it.is_indexed()), new.filter(|it| it.is_indexed()));
        if self.kind == Kind::Hash {
            if self.expiring == 0 && new.is_some() {
                // The index is known to be empty, so it need not be built from all fields.
                self.by_score = Arc::new(Elements::default().into());
            }
            self.expiring = self.expiring + usize::from(new.is_some()) - usize::from(old.is_some());
        }
        let changes = self.change_count();
        if old.or(new).is_some()
            && let Some(index) = Arc::make_mut(&mut self.by_score).get_mut()
        {
            if self.origin.is_some() {
                if let Some(old) = old {
                    index.edit_index(&Edit::removing(Arc::new(old.separator())), changes);
                }
                if let Some(new) = new {
                    add_entry(index, Arc::new(new.separator()), changes);
                }
                return;
            }
            if let Some(old) = old {
                index.remove(score_rank(index, old));
            }
            if let Some(new) = new {
                index.insert(score_rank(index, new), Arc::clone(new));
            }
        }
    }
}

/// Returns the rank at which a key belongs, and the first element with that key.
pub(super) fn find<'tree>(
    elements: &'tree Elements,
    key: Key<'_>,
) -> (usize, Option<&'tree Arc<Element>>) {
    if elements.bound().is_none_or(|last| last.key() < key) {
        return (elements.len(), None);
    }
    let rank = elements.partition_point(|element| element.key() < key);
    (rank, elements.get(rank).filter(|element| element.key() == key))
}

/// Returns the ranks of the elements with this key.
pub(super) fn ranks_with(elements: &Elements, key: Key<'_>) -> Range<usize> {
    let (start, first) = find(elements, key);
    start..first.map_or(start, |_| elements.rank_after(key))
}

/// Contents are equal if readers cannot tell them apart.
impl PartialEq for Contents {
    fn eq(&self, other: &Self) -> bool {
        fn shown(element: &Arc<Element>) -> (&Bytes, &Bytes, Float, u64) {
            (element.name(), element.value(), Float(element.score()), element.expires_ms())
        }
        (self.kind, self.expires_ms) == (other.kind, other.expires_ms)
            && self.elements.iter().map(shown).eq(other.elements.iter().map(shown))
    }
}

impl Eq for Contents {}
