//! The consumer groups of a stream, with their consumers and pending entries.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::record::{self, CONSUMER, CURSOR, GROUP, PENDING};
use super::{Stream, StreamId};
use crate::object::Element;

/// How far a group has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The group's next entry is the first one above this id.
    pub last_delivered_id: StreamId,
    /// How many of the entries that were ever added lie behind the cursor, if that is known.
    pub entries_read: Option<u64>,
}

impl Cursor {
    pub(super) fn of(record: &Element) -> Self {
        let [ms, sequence, read] = record::unpack(record);
        Self {
            last_delivered_id: StreamId::new(ms, sequence),
            entries_read: record::optional(read),
        }
    }
}

/// The times of a consumer, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// When it last tried to read or claim entries.
    pub seen_ms: u64,
    /// When it last got entries.
    pub active_ms: Option<u64>,
}

impl Consumer {
    fn of(record: &Element) -> Self {
        let [seen_ms, active_ms] = record::unpack(record);
        Self { seen_ms, active_ms: record::optional(active_ms) }
    }
}

/// An entry that was delivered and is not acknowledged yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The id of the entry, which may have been deleted since.
    pub id: StreamId,
    /// The consumer that owns it.
    pub consumer: Bytes,
    /// When it was last delivered, in Unix milliseconds.
    pub delivered_ms: u64,
    /// How often it was delivered.
    pub deliveries: u64,
}

impl Pending {
    pub(super) fn of(record: &Element) -> Self {
        let [delivered_ms, deliveries] = record::unpack(record);
        let consumer = record.value().slice(record::OWNER_OFFSET..);
        Self { id: record::id_of(record), consumer, delivered_ms, deliveries }
    }
}

/// A method that adds something to a group expects that the group exists.
impl Stream {
    /// Iterates over the groups in the order of their names.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (Bytes, Cursor)> {
        let cursors = self.0.range(self.ranks_with_prefix(&[CURSOR]));
        cursors.map(|cursor| (cursor.name().slice(1..), Cursor::of(cursor)))
    }

    /// Returns the cursor of a group, or `None` if there is no such group.
    pub fn cursor(&self, group: &[u8]) -> Option<Cursor> {
        self.0.get(&record::name(CURSOR, group)).map(Cursor::of)
    }

    /// Creates a group, or lets an existing one start again at this cursor.
    pub fn start_group(&mut self, group: &[u8], cursor: Cursor) {
        self.put(record::name(GROUP, group), cursor.last_delivered_id.to_bytes().to_vec());
        self.move_cursor(group, cursor);
    }

    /// Records that a group has read up to this cursor.
    pub fn move_cursor(&mut self, group: &[u8], cursor: Cursor) {
        let Cursor { last_delivered_id: id, entries_read } = cursor;
        let numbers = [id.ms, id.sequence, entries_read.unwrap_or(u64::MAX), self.state().history];
        self.put(record::name(CURSOR, group), record::pack(numbers));
    }

    /// Removes a group with its consumers and pending entries.
    pub fn remove_group(&mut self, group: &[u8]) {
        for kind in [PENDING, CONSUMER] {
            self.0.remove_range(self.ranks_with_prefix(&record::name_in_group(kind, group, &[])));
        }
        for kind in [CURSOR, GROUP] {
            self.0.remove(&record::name(kind, group));
        }
    }

    /// Iterates over the consumers of a group in the order of their names.
    pub fn consumers(
        &self,
        group: &[u8],
    ) -> impl ExactSizeIterator<Item = (Bytes, Consumer)> + use<'_> {
        let prefix = record::name_in_group(CONSUMER, group, &[]);
        let consumers = self.0.range(self.ranks_with_prefix(&prefix));
        consumers.map(move |it| (it.name().slice(prefix.len()..), Consumer::of(it)))
    }

    /// Returns the consumer with this name.
    pub fn consumer(&self, group: &[u8], name: &[u8]) -> Option<Consumer> {
        self.0.get(&record::name_in_group(CONSUMER, group, name)).map(Consumer::of)
    }

    /// Creates a consumer or sets its times.
    pub fn put_consumer(&mut self, group: &[u8], name: &[u8], consumer: Consumer) {
        let times = [consumer.seen_ms, consumer.active_ms.unwrap_or(u64::MAX)];
        self.put(record::name_in_group(CONSUMER, group, name), record::pack(times));
    }

    /// Removes a consumer with its pending entries.
    pub fn remove_consumer(&mut self, group: &[u8], name: &[u8]) {
        self.0.remove_by_score(self.owned_ranks(group, name, StreamId::MIN..=StreamId::MAX));
        self.0.remove(&record::name_in_group(CONSUMER, group, name));
    }

    /// Iterates over a group's pending entries with these ids.
    pub fn pending(
        &self,
        group: &[u8],
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = Pending> + ExactSizeIterator + use<'_> {
        let ranks = self.ranks_of_ids(&record::name_in_group(PENDING, group, &[]), ids);
        self.0.range(ranks).map(Pending::of)
    }

    /// Iterates over one consumer's pending entries with these ids. The first call indexes all pending
    /// entries by their consumers.
    pub fn pending_of(
        &self,
        group: &[u8],
        consumer: &[u8],
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = Pending> + ExactSizeIterator + use<'_> {
        self.0.range_by_score(self.owned_ranks(group, consumer, ids)).map(Pending::of)
    }

    /// Returns the ranks of one consumer's pending entries in the index by consumer.
    fn owned_ranks(
        &self,
        group: &[u8],
        consumer: &[u8],
        ids: RangeInclusive<StreamId>,
    ) -> Range<usize> {
        let (first, last) = ((group, consumer, *ids.start()), (group, consumer, *ids.end()));
        let start = self.0.partition_by_score(|pending| record::owner_key(pending) < first);
        let end = self.0.partition_by_score(|pending| record::owner_key(pending) <= last);
        start.min(end)..end
    }

    /// Adds a pending entry or replaces the one with its id. The caller must also put its consumer.
    pub fn put_pending(&mut self, group: &[u8], pending: &Pending) {
        let mut value = record::pack([pending.delivered_ms, pending.deliveries]);
        value.extend_from_slice(&pending.consumer);
        self.put(record::name_in_group(PENDING, group, &pending.id.to_bytes()), value);
    }

    /// Removes a pending entry, and returns whether it existed.
    pub fn remove_pending(&mut self, group: &[u8], id: StreamId) -> bool {
        self.0.remove(&record::name_in_group(PENDING, group, &id.to_bytes())).is_some()
    }
}
