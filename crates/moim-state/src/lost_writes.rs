//! Records which writes a damaged copy may have lost.
//!
//! The removal of an element, or of a key of a consistent group, leaves no tombstone.
//! `salvage_merge` therefore needs these records to tell a lost item from a removed one.
//! `node/salvage` writes them.
//!
//! A *scope* is a range of the data family: the keys of one group, or the rows of one large collection. Its summary is stored
//! under its start, and each known deletion under the deleted key. A scope without a summary may have lost any write.

use std::ops::Range;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::maps::SlabMap;
use moim_core::object::Collection;
use moim_protocol::fields::list;
use moim_protocol::keyspace;
use moim_protocol::stored::StoredObject;
use moim_storage::{Batch, Family, Write};

/// A time after every write.
pub const END_OF_TIME: Hlc = Hlc::from_u64(u64::MAX);

/// The writes that one scope may have lost. The default includes all writes.
#[derive(Clone, Debug, Default)]
pub struct LostWrites {
    /// The commit log may have lost the writes with later stamps than this.
    pub after: Hlc,
    /// The tables may have lost any write in these ranges.
    pub ranges: Vec<Range<Bytes>>,
    /// The readable deletions, by their first key.
    deletions: SlabMap<Bytes, Deletion>,
    /// The deletions of more than one key, which may overlap.
    range_deletions: Vec<(Bytes, Deletion)>,
    /// The position at which the salvage merge of the scope resumes. It is empty if there is none.
    pub bookmark: Bytes,
}

/// A deletion that a copy is known to have applied.
#[derive(Clone, Debug)]
pub struct Deletion {
    /// The exclusive end of a deleted range. It is empty for a single key.
    pub end: Bytes,
    /// It has deleted the writes up to this time. A later write may be lost.
    pub until: Hlc,
}

impl Deletion {
    /// Returns the write that records this deletion of `key`.
    pub fn to_write(&self, key: &[u8]) -> Write {
        let value = [&self.until.as_u64().to_be_bytes(), &self.end[..]].concat().into();
        Write::Put { family: Family::Meta, key: meta_key(key), value }
    }
}

impl LostWrites {
    /// Describes a scope that has lost nothing.
    pub fn none() -> Self {
        Self { after: END_OF_TIME, ..Self::default() }
    }

    /// Whether damage can explain that a key which was written at this time is absent.
    pub fn includes(&self, key: &Bytes, written: Hlc) -> bool {
        let ranges =
            self.range_deletions.iter().filter(|(start, it)| start <= key && *key < it.end);
        let mut deletions = ranges.map(|(_, it)| it).chain(self.deletions.get(key));
        (written > self.after || self.ranges.iter().any(|range| range.contains(key)))
            && !deletions.any(|it| written <= it.until)
    }

    /// Adds stored records of the scope that begins at `start`. Their keys come without [`keyspace::META_LOST`].
    pub fn add_records(
        &mut self,
        start: &Bytes,
        records: impl IntoIterator<Item = (Bytes, Bytes)>,
    ) {
        for (key, value) in records {
            let mut reader = Reader::new(value);
            if key == start {
                *self = Self::take_summary(reader).unwrap_or_default();
            } else if let Ok(until) = reader.u64("time of a deletion") {
                let deletion = Deletion { until: Hlc::from_u64(until), end: reader.rest() };
                if deletion.end.is_empty() {
                    self.deletions.insert(key, deletion);
                } else {
                    self.range_deletions.push((key, deletion));
                }
            }
        }
    }

    fn take_summary(mut reader: Reader) -> Result<Self, DecodeError> {
        let after = Hlc::from_u64(reader.u64("time of a loss")?);
        let ranges =
            list(&mut reader, |it| Ok(it.slice("first key")?..it.slice("end of the keys")?))?;
        Ok(Self { after, ranges, bookmark: reader.rest(), ..Self::default() })
    }

    /// Returns the write that stores the summary of the scope that begins at `start`.
    pub fn to_write(&self, start: &[u8]) -> Write {
        let mut value = self.after.as_u64().to_be_bytes().to_vec();
        value.put_varint(self.ranges.len() as u64);
        for range in &self.ranges {
            value.put_length_prefixed(&range.start);
            value.put_length_prefixed(&range.end);
        }
        value.extend_from_slice(&self.bookmark);
        Write::Put { family: Family::Meta, key: meta_key(start), value: value.into() }
    }
}

pub fn meta_key(key: &[u8]) -> Bytes {
    keyspace::row_key(keyspace::META_LOST, key)
}

/// Returns the write that deletes the records of all scopes in a range.
pub fn delete(range: &Range<Bytes>) -> Write {
    Write::DeleteRange {
        family: Family::Meta,
        from: meta_key(&range.start),
        to: meta_key(&range.end),
    }
}

/// Returns the scope of a large collection.
pub fn scope_of(data_key: &[u8], stub: &Collection) -> Range<Bytes> {
    let (start, end) = keyspace::rows_of_stub(data_key, stub);
    start..end
}

/// Decodes a record of the data family if it is the stub of a large collection.
pub fn stub_in(key: &[u8], value: &Bytes) -> Option<Collection> {
    keyspace::place_of(key)?;
    StoredObject::decode(value.clone()).ok()?.header.large().cloned()
}

/// Whether a batch writes all rows of a stub, so that no earlier loss affects them.
pub fn writes_all_rows(batch: &Batch, scope: &Range<Bytes>, stub: &Collection) -> bool {
    let mut rows = 0;
    for write in batch {
        match write {
            Write::Put { family: Family::Data, key, .. } if scope.contains(key) => rows += 1,
            Write::Delete { family: Family::Data, key }
            | Write::DeleteRange { family: Family::Data, from: key, .. }
                if scope.contains(key) =>
            {
                return false;
            }
            _ => {}
        }
    }
    rows == stub.size().elements
}

/// Returns the records that a damaged group needs when it applies this batch. `until` is the time of the batch's entry.
pub fn records_of(batch: &Batch, until: Hlc) -> impl Iterator<Item = Write> {
    batch.iter().filter_map(move |write| match write {
        Write::Delete { key, .. } => Some(Deletion { end: Bytes::new(), until }.to_write(key)),
        Write::Put { key, value, .. } => {
            let stub = stub_in(key, value)?;
            let scope = scope_of(key, &stub);
            writes_all_rows(batch, &scope, &stub).then(|| LostWrites::none().to_write(&scope.start))
        }
        _ => None,
    })
}
