//! Streams: entries in the order of their ids, and the consumer groups that read them.
//!
//! A stream is a collection of *records*, which are joined like all other elements. One record holds
//! the counters, so a stream without entries still exists. Concurrent writes can leave records that
//! contradict each other. They are reconciled when the stream is read, and the next write stores the
//! result.
//!
//! | file | contents |
//! |---|---|
//! | `id` | ids, and how two nodes generate different ones |
//! | `record` | the layout of each type of record |
//! | `groups` | groups, consumers and pending entries |
//! | `reconcile` | the merge rules, and why a group skips no entry |

mod groups;
mod id;
mod reconcile;
mod record;
#[cfg(test)]
mod tests;

pub use groups::{Consumer, Cursor, Pending};
pub use id::{IdLane, StreamId};
pub(super) use reconcile::{positions, reconcile, reconcile_patch};
pub(super) use record::{is_pending, is_valid, owner_key, owner_order, separator_value};

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::{Contents, Element, Kind};
use crate::codec::{Put, Reader};

/// The contents of a stream. A clone takes constant time, and a lookup takes O(log n).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stream(Contents);

/// The numbers that a stream keeps even when its entries are gone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// New entries must have a higher id.
    pub last_id: StreamId,
    /// The highest id that `XDEL` has removed.
    pub max_deleted_id: StreamId,
    /// The number of entries that were ever added.
    pub entries_added: u64,
}

/// The value of the state record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct State {
    counters: Counters,
    /// A hash that identifies the set of all entries that were ever added.
    history: u64,
}

impl State {
    fn of(record: &Element) -> Self {
        let [ms, sequence, deleted_ms, deleted_sequence, entries_added, history] =
            record::unpack(record);
        let last_id = StreamId::new(ms, sequence);
        let max_deleted_id = StreamId::new(deleted_ms, deleted_sequence);
        Self { counters: Counters { last_id, max_deleted_id, entries_added }, history }
    }

    fn encode(self) -> Vec<u8> {
        let Counters { last_id: last, max_deleted_id: deleted, entries_added } = self.counters;
        let history = self.history;
        record::pack([last.ms, last.sequence, deleted.ms, deleted.sequence, entries_added, history])
    }
}

/// One entry of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'stream>(&'stream Element);

impl Entry<'_> {
    /// Returns its id.
    pub fn id(self) -> StreamId {
        record::id_of(self.0)
    }

    /// Iterates over its fields and values. Each field is followed by its value.
    pub fn words(self) -> impl Iterator<Item = Bytes> + use<> {
        let mut reader = Reader::new(self.0.value().clone());
        std::iter::from_fn(move || reader.slice("word").ok())
    }

    /// Returns the bytes of its fields and values, with their lengths.
    pub fn bytes(self) -> usize {
        self.0.value().len()
    }
}

/// The state record comes before the entries.
const FIRST_ENTRY_RANK: usize = 1;

impl Default for Stream {
    fn default() -> Self {
        let mut stream = Self(Contents::new(Kind::Stream));
        stream.put(vec![record::STATE], State::default().encode());
        stream
    }
}

impl Stream {
    /// Returns the stream that these contents are, or `None` if they are of another type.
    pub fn of(contents: Contents) -> Option<Self> {
        (contents.kind() == Kind::Stream && !contents.is_empty()).then_some(Self(contents))
    }

    /// Returns its records.
    pub fn contents(&self) -> &Contents {
        &self.0
    }

    /// Returns its records and the changes that were made to them.
    pub fn into_contents(self) -> Contents {
        self.0
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.ranks_with_prefix(&[record::ENTRY]).len()
    }

    /// Whether it has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns only its counters and groups.
    #[must_use]
    pub fn without_entries(&self) -> Self {
        let mut contents = self.0.clone();
        contents.remove_range(self.ranks_with_prefix(&[record::ENTRY]));
        Self(contents)
    }

    /// Returns its counters.
    pub fn counters(&self) -> Counters {
        self.state().counters
    }

    /// Sets its counters. The last id is raised to that of the last entry, and the number of added
    /// entries is raised to the length.
    pub fn set_counters(&mut self, counters: Counters) {
        self.put_state(State { counters: self.covering_entries(counters), ..self.state() });
    }

    /// Returns the ranks of the entries with these ids. The first entry has the rank 0.
    pub fn ranks(&self, ids: RangeInclusive<StreamId>) -> Range<usize> {
        let ranks = self.ranks_of_ids(&[record::ENTRY], ids);
        ranks.start - FIRST_ENTRY_RANK..ranks.end - FIRST_ENTRY_RANK
    }

    /// Returns the ranks of the entries whose id is above `id`.
    pub fn ranks_after(&self, id: StreamId) -> Range<usize> {
        self.ranks(StreamId::MIN..=id).end..self.len()
    }

    /// Iterates over the entries with these ranks. Ranks beyond the end are ignored.
    pub fn entries(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Entry<'_>> + ExactSizeIterator + Clone {
        let end = ranks.end.min(self.len());
        self.0.range(ranks.start.min(end) + FIRST_ENTRY_RANK..end + FIRST_ENTRY_RANK).map(Entry)
    }

    /// Iterates over all entries.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Entry<'_>> + ExactSizeIterator + Clone {
        self.entries(0..usize::MAX)
    }

    /// Returns the entry with this id.
    pub fn entry(&self, id: StreamId) -> Option<Entry<'_>> {
        self.0.get(&record::name(record::ENTRY, &id.to_bytes())).map(Entry)
    }

    /// Adds an entry. Its id must be above the last id, and `words` must be one or more fields, each
    /// followed by its value. This also writes the cursor of each group.
    pub fn append(&mut self, id: StreamId, words: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        let State { counters, history } = self.state();
        assert!(id > counters.last_id, "commands reject an id that is not above the last one");
        let mut value = Vec::new();
        words.into_iter().for_each(|word| value.put_length_prefixed(word.as_ref()));
        self.put(record::name(record::ENTRY, &id.to_bytes()), value);
        let entries_added = counters.entries_added.saturating_add(1);
        self.put_state(State {
            counters: Counters { last_id: id, entries_added, ..counters },
            history: crate::fingerprint(&record::pack([history, id.ms, id.sequence])),
        });
    }

    /// Removes the entry with this id, and returns whether it existed. The counters do not change.
    pub fn remove(&mut self, id: StreamId) -> bool {
        self.0.remove(&record::name(record::ENTRY, &id.to_bytes())).is_some()
    }

    /// Removes the oldest `count` entries.
    pub fn remove_oldest(&mut self, count: usize) {
        self.0.remove_range(FIRST_ENTRY_RANK..FIRST_ENTRY_RANK + count.min(self.len()));
    }

    /// Returns the ranks of the entries among all records.
    pub(super) fn entry_records(&self) -> Range<usize> {
        self.ranks_with_prefix(&[record::ENTRY])
    }

    fn state(&self) -> State {
        self.0.get(&[record::STATE]).map_or_default(State::of)
    }

    /// Writes the state, and every cursor with it. `reconcile` explains why.
    fn put_state(&mut self, state: State) {
        self.put(vec![record::STATE], state.encode());
        for (group, cursor) in self.groups().collect::<Vec<_>>() {
            self.move_cursor(&group, cursor);
        }
    }

    fn covering_entries(&self, counters: Counters) -> Counters {
        let entries = self.0.range(self.ranks_with_prefix(&[record::ENTRY]));
        Counters {
            entries_added: counters.entries_added.max(entries.len() as u64),
            last_id: entries
                .map(record::id_of)
                .next_back()
                .unwrap_or_default()
                .max(counters.last_id),
            ..counters
        }
    }

    fn put(&mut self, name: Vec<u8>, value: Vec<u8>) {
        let (name, value) = (Bytes::from(name), Bytes::from(value.into_boxed_slice()));
        assert!(is_valid(&name, &value), "replicas would reject this record");
        self.0.put_record(name, value);
    }

    /// Returns the ranks, among all records, of those whose name begins with `prefix`.
    fn ranks_with_prefix(&self, prefix: &[u8]) -> Range<usize> {
        let is_not_beyond = |name: &[u8]| name < prefix || name.starts_with(prefix);
        let end = self.0.elements.partition_point(|record| is_not_beyond(record.name()));
        self.0.rank_from(prefix)..end
    }

    /// Returns the ranks, among all records, of those whose name is `prefix` and one of these ids.
    fn ranks_of_ids(&self, prefix: &[u8], ids: RangeInclusive<StreamId>) -> Range<usize> {
        let [first, last] = [ids.start(), ids.end()].map(|id| [prefix, &id.to_bytes()].concat());
        let end = self.0.elements.partition_point(|record| record.name()[..] <= last[..]);
        self.0.rank_from(&first).min(end)..end
    }
}
