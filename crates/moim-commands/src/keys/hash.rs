//! The view of a hash.

use std::ops::Range;

use bytes::Bytes;
use moim_core::object::{Amount, Contents, Element, Kind};

use super::{Held, Keys};
use crate::events::Class;
use crate::work::Work;

/// Fields and their values, ranked by name. Fields that have expired are hidden until a step removes them, and they keep
/// their ranks meanwhile.
#[derive(Clone, Debug)]
pub struct Hash {
    contents: Contents,
    now_ms: u64,
}

impl Default for Hash {
    fn default() -> Self {
        Self::of(Contents::new(Kind::Hash), 0)
    }
}

impl super::View for Hash {
    fn into_contents(self) -> Contents {
        self.contents
    }
}

/// The largest hash that keeps the order of insertion. This is the default of Redis's `hash-max-listpack-entries`.
pub(crate) const ORDERED_FIELDS_MAX: usize = 512;

/// The most expired fields that one step removes from one hash. That takes about a millisecond.
const REMOVED_FIELDS_MAX: usize = 1_024;

fn pair(field: &Element) -> (&Bytes, &Bytes) {
    (field.name(), field.value())
}

impl Hash {
    /// Returns the view of contents that are a hash, at this time.
    pub(crate) fn of(contents: Contents, now_ms: u64) -> Self {
        Self { contents, now_ms }
    }

    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        self.contents.len() - self.hidden()
    }

    /// Whether there is no field. The view of a missing key is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of hidden fields.
    pub(crate) fn hidden(&self) -> usize {
        self.contents.expired_fields(self.now_ms)
    }

    /// Removes the hidden fields, so that the ranks of the others have no gaps.
    pub(crate) fn remove_hidden(&mut self) {
        self.contents.remove_expired_fields(self.now_ms, usize::MAX);
    }

    fn is_visible(&self, field: &Element) -> bool {
        !(1..=self.now_ms).contains(&field.expires_ms())
    }

    fn field(&self, name: &[u8]) -> Option<&Element> {
        self.contents.get(name).filter(|field| self.is_visible(field))
    }

    /// Returns the value of a field.
    pub fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.field(name).map(Element::value)
    }

    /// Returns the deadline of a field in Unix milliseconds (0 for none), or `None` if the field is missing.
    pub fn deadline_ms(&self, name: &[u8]) -> Option<u64> {
        self.field(name).map(Element::expires_ms)
    }

    /// Returns the name and value of the field with this rank, unless it is hidden.
    pub fn at(&self, rank: usize) -> Option<(&Bytes, &Bytes)> {
        self.contents.at(rank).filter(|field| self.is_visible(field)).map(pair)
    }

    /// Returns the rank of the first field whose name is not less than `name`.
    pub fn rank_from(&self, name: &[u8]) -> usize {
        self.contents.rank_from(name)
    }

    /// Returns all fields. As in Redis, a small hash lists them in the order in which they were first set.
    pub(crate) fn fields(&self) -> Vec<&Element> {
        let mut fields: Vec<&Element> = self.contents.range(0..self.contents.len()).collect();
        fields.retain(|field| self.is_visible(field));
        if fields.len() <= ORDERED_FIELDS_MAX {
            fields.sort_by_key(|field| field.ordinal());
        }
        fields
    }

    /// Iterates over all names and values, in the order in which commands list them.
    pub fn iter(
        &self,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> + ExactSizeIterator + Clone {
        self.fields().into_iter().map(pair)
    }

    /// Iterates over the names and values with these ranks.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> + Clone {
        self.contents.range(ranks).filter(|field| self.is_visible(field)).map(pair)
    }

    /// Sets a field and removes its deadline. Returns whether the field is new.
    pub fn insert(&mut self, name: Bytes, value: Bytes) -> bool {
        self.remove_if_hidden(&name);
        self.contents.put_field(name, value, None)
    }

    /// Sets a field and keeps its deadline.
    pub fn replace(&mut self, name: &Bytes, value: Bytes) {
        let deadline_ms = self.deadline_ms(name).unwrap_or(0);
        self.insert(name.clone(), value);
        if deadline_ms != 0 {
            self.set_deadline(name, deadline_ms);
        }
    }

    /// Sets a field to `sum`, which the caller has computed by adding `amount`. Concurrent additions add up.
    pub fn add(&mut self, name: Bytes, sum: Bytes, amount: Amount) {
        self.remove_if_hidden(&name);
        self.contents.put_field(name, sum, Some(amount));
    }

    /// Sets the deadline of an existing field in Unix milliseconds, or removes it with 0.
    pub fn set_deadline(&mut self, name: &[u8], deadline_ms: u64) {
        self.contents.set_field_deadline(name, deadline_ms);
    }

    /// Removes a field, and returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.field(name).is_some() && self.contents.remove(name).is_some()
    }

    /// Removes fields, and returns the number of those that existed.
    pub fn remove_all<'a>(
        &mut self,
        names: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    ) -> usize {
        if self.hidden() > 0 {
            return names.filter(|name| self.remove(name)).count();
        }
        self.contents.remove_names(names)
    }

    /// A field that is set after it has expired inherits neither its position, its sum nor its deadline.
    fn remove_if_hidden(&mut self, name: &[u8]) {
        if self.hidden() > 0 && self.field(name).is_none() {
            self.contents.remove(name);
        }
    }
}

impl Keys {
    /// Removes the earliest expired fields of a loaded hash, between [`Keys::begin`] and [`Keys::end`]. Returns the
    /// earliest deadline of the remaining fields, which has passed if expired fields are left.
    pub fn remove_expired_fields(&mut self, key: &[u8]) -> Option<u64> {
        self.attempt(|keys| keys.remove_earliest_fields(key)).ok()?
    }

    fn remove_earliest_fields(&mut self, key: &[u8]) -> Option<u64> {
        let (now_ms, number) = (self.now_ms(), self.run.number);
        let entry = self.entries.get_mut(key)?;
        let Held::Collection(contents) = &entry.held else { return None };
        if (1..=now_ms).contains(&contents.expires_ms()) {
            return None;
        }
        let mut contents = contents.clone();
        let removed = contents.remove_expired_fields(now_ms, REMOVED_FIELDS_MAX);
        let (next_ms, is_empty) = (contents.next_field_deadline_ms(), contents.is_empty());
        if removed > 0 {
            entry.seen_in = number;
            Work::Change.charge(self, removed).ok()?;
            self.put_collection(key, contents).ok()?;
            self.announce(Class::Hash, "hexpired", key);
            if is_empty {
                self.announce(Class::Generic, "del", key);
            }
        }
        next_ms
    }
}
