//! The deadlines of single fields of a hash.
//!
//! A deadline is part of its field's element. Readers skip an expired field, and a later write removes it like any
//! other element. Neither a join nor compaction removes it, so a field that another node has refreshed concurrently
//! survives.

use super::{Collection, Contents, Element, Kind};
use crate::codec::{DecodeError, Put, Reader};

/// The range of the deadlines of a hash's fields, in Unix milliseconds. It may include elements that concurrent writes
/// have hidden, so it can be wider than the range of the visible fields.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FieldDeadlines {
    /// The earliest deadline, or 0 if no field has one.
    pub(super) first_ms: u64,
    /// The latest deadline, or `u64::MAX` if a field has none.
    pub(super) last_ms: u64,
}

impl FieldDeadlines {
    pub(super) fn note(&mut self, element: &Element) {
        match element.expires_ms() {
            0 if element.kind() == Some(Kind::Hash) => self.last_ms = u64::MAX,
            0 => {}
            at_ms => {
                self.first_ms = if self.first_ms == 0 { at_ms } else { self.first_ms.min(at_ms) };
                self.last_ms = self.last_ms.max(at_ms);
            }
        }
    }

    /// Writes the range into the stub of a large hash, which has no elements to compute it from.
    pub(super) fn put(self, bytes: &mut Vec<u8>) {
        bytes.put_varint(self.first_ms);
        if self.first_ms != 0 {
            bytes.put_varint(self.last_ms);
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let first_ms = reader.varint("first field deadline")?;
        let last_ms =
            if first_ms == 0 { u64::MAX } else { reader.varint("last field deadline")? };
        Ok(Self { first_ms, last_ms })
    }
}

impl Collection {
    /// Returns the earliest deadline of a field in Unix milliseconds, if this is a hash with such a field.
    pub fn next_field_deadline_ms(&self) -> Option<u64> {
        let first_ms = self.0.outline.fields.first_ms;
        (first_ms != 0 && self.kind() == Some(Kind::Hash)).then_some(first_ms)
    }

    /// Whether this is a hash in which every field has expired.
    pub(super) fn have_fields_expired(&self, wall_ms: u64) -> bool {
        self.next_field_deadline_ms().is_some() && self.0.outline.fields.last_ms <= wall_ms
    }
}

impl Contents {
    /// Returns the earliest deadline of a field in Unix milliseconds.
    pub fn next_field_deadline_ms(&self) -> Option<u64> {
        self.field_deadline_at(0)
    }

    /// Returns the number of fields that have expired at `wall_ms`. This takes O(log n).
    pub fn expired_fields(&self, wall_ms: u64) -> usize {
        if self.expiring == 0 {
            return 0;
        }
        self.partition_by_score(|field| field.expires_ms() <= wall_ms)
    }

    /// Whether an element is left at `wall_ms`. This reads no page.
    pub fn has_live_elements(&self, wall_ms: u64) -> bool {
        self.expiring < self.len()
            || (self.expiring > 0
                && self.score_index().bound().is_some_and(|last| last.expires_ms() > wall_ms))
    }

    /// Removes at most `count_max` expired fields, earliest first, and returns their number.
    pub fn remove_expired_fields(&mut self, wall_ms: u64, count_max: usize) -> usize {
        let count = self.expired_fields(wall_ms).min(count_max);
        if count > 0 {
            self.remove_by_score(0..count);
        }
        count
    }

    pub(super) fn field_deadlines(&self) -> FieldDeadlines {
        let last = self.len().checked_sub(1).and_then(|rank| self.field_deadline_at(rank));
        let first_ms = self.next_field_deadline_ms().unwrap_or(0);
        FieldDeadlines { first_ms, last_ms: last.unwrap_or(u64::MAX) }
    }

    /// Returns the deadline with this rank among the deadlines of all fields.
    fn field_deadline_at(&self, rank: usize) -> Option<u64> {
        let field = (rank < self.expiring).then(|| self.range_by_score(rank..rank + 1).next());
        field.flatten().map(Element::expires_ms)
    }
}
