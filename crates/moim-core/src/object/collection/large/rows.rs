//! The rows in which a disk stores the elements of a large collection. A row does not depend on the head, so it never
//! changes.

use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::super::contents::Elements;
use super::super::element::WriteId;
use super::super::head::{Head, Writer};
use super::super::tree::is_many;
use super::super::{Collection, Element, encoding};
use super::Assembly;
use super::assembly::decode_element;
use crate::clock::{Dot, Hlc};
use crate::codec::{DecodeError, Reader};
use crate::object::Stamp;
use crate::object::encoding::{FORMAT, actor, put_actor};

/// The first byte of a row.
pub(crate) const ROW_FORMAT: u8 = 0;

const _: () = assert!(ROW_FORMAT != FORMAT, "compaction must not take a row for an object");

/// The approximate bytes that putting or deleting a row writes, apart from the row's element.
const ROW_WRITE_BYTES: u64 = 48;

/// One write deletes at most this many ranges of rows, because the storage engine checks each range in later reads.
const RANGES_MAX: usize = 16;

/// Identifies a row within its collection: the time of the element's write, then a hash of the row. The rows of a queue
/// are therefore written and deleted in the order of their names.
pub type RowName = [u8; 24];

/// The name and the content of a row.
pub type Row = (RowName, Bytes);

/// The rows in which two states of a collection differ.
#[derive(Debug)]
pub struct RowChanges {
    /// The rows that only the earlier state has.
    pub removed: Vec<RowName>,
    /// More such rows. The later state has no row in these ranges.
    pub removed_ranges: Vec<Range<RowName>>,
    /// The rows that only the later state has.
    pub added: Vec<Row>,
}

/// Encodes the elements of a page or of a tail's row.
pub(crate) struct SequenceEncoder {
    previous: WriteId,
}

impl SequenceEncoder {
    pub(crate) fn new() -> Self {
        Self { previous: WriteId::pending() }
    }

    /// Writes the next element. Its time and actor are left out if the previous element has the same.
    #[inline]
    pub(crate) fn put_next(&mut self, out: &mut Vec<u8>, element: &Element) {
        let WriteId { time, actor } = element.id;
        let has_time = time != self.previous.time;
        let has_actor = actor != self.previous.actor;
        out.push(u8::from(has_time) | u8::from(has_actor) << 1);
        if has_time {
            out.put_u64(time.as_u64());
        }
        if has_actor {
            put_actor(out, actor);
        }
        self.previous = element.id;
        encoding::put_sole_element(out, element);
    }
}

/// Encodes elements as members of a collection whose only write is the element's own.
pub(crate) struct RowCodec {
    head: Head,
    row: Vec<u8>,
}

impl RowCodec {
    pub(crate) fn new() -> Self {
        let mut codec = Self { head: Head::default(), row: Vec::new() };
        codec.set_write(WriteId::pending());
        codec
    }

    /// Reads the output of [`SequenceEncoder::put_next`].
    pub(crate) fn take_next(&mut self, reader: &mut Reader) -> Result<Element, DecodeError> {
        let (flags, previous) =
            (reader.count("flags of an element", 3)?, &mut self.head.writers[0]);
        if flags & 1 != 0 {
            previous.newest = Hlc::from_u64(reader.u64("element time")?);
        }
        if flags & 2 != 0 {
            previous.actor = actor(reader)?;
        }
        encoding::element(reader, &self.head).map(|(_, element)| element)
    }

    /// Reads an element that an encoder has written as its first.
    pub(crate) fn take_alone(&mut self, reader: &mut Reader) -> Result<Element, DecodeError> {
        let (WriteId { time, actor }, previous) = (WriteId::pending(), &mut self.head.writers[0]);
        (previous.newest, previous.actor) = (time, actor);
        self.take_next(reader)
    }

    fn set_write(&mut self, WriteId { time, actor }: WriteId) {
        let (base, complete) = (Stamp { written: Hlc::ZERO, dot: Dot::LAST }, Hlc::ZERO);
        self.head.writers.clear();
        self.head.writers.push(Writer {
            actor,
            base,
            first: time,
            newest: time,
            complete,
            changed: None,
            elements: 0,
        });
    }

    fn encode(&mut self, element: &Element) -> &[u8] {
        self.row.clear();
        self.row.put_u8(ROW_FORMAT);
        self.row.put_u64(element.id.time.as_u64());
        put_actor(&mut self.row, element.id.actor);
        encoding::put_sole_element(&mut self.row, element);
        &self.row
    }

    pub(super) fn decode(&mut self, row: Bytes) -> Result<Element, DecodeError> {
        let mut reader = Reader::new(row);
        reader.count("row format", ROW_FORMAT.into())?;
        let time = Hlc::from_u64(reader.u64("row time")?);
        self.set_write(WriteId { time, actor: actor(&mut reader)? });
        decode_element(&reader.rest(), &self.head)
    }

    /// Returns a hash that identifies the element.
    pub(super) fn hash(&mut self, element: &Element) -> u64 {
        crate::fingerprint(self.encode(element))
    }

    pub(super) fn name(&mut self, element: &Element) -> RowName {
        let mut name = RowName::default();
        let mut rest = &mut name[..];
        rest.put_u64(element.id.time.as_u64());
        rest.put_u128(xxhash_rust::xxh3::xxh3_128(self.encode(element)));
        name
    }

    fn row(&mut self, element: &Element) -> Row {
        (self.name(element), Bytes::copy_from_slice(&self.row))
    }
}

impl Collection {
    /// Returns the rows of the elements from rank `from` on, until they have `bytes_max`.
    pub fn rows(&self, from: usize, bytes_max: u64) -> Vec<Row> {
        let (elements, mut codec, mut bytes) = (self.elements(), RowCodec::new(), 0);
        let page = elements.range(from..usize::MAX).take_while(|element| {
            let fits = bytes < bytes_max;
            bytes += element.bytes();
            fits
        });
        page.map(|element| codec.row(element)).collect()
    }

    /// Counts the rows of this state that `other` lacks.
    pub fn rows_missing_in(&self, other: &Self) -> usize {
        other.elements().changes_to(&self.elements()).added.len()
    }

    /// Returns the rows that turn `before` into this state. Returns `None` if writing this state's own rows takes fewer
    /// bytes. If the two states share their memory, this takes O(log n) for each changed element.
    ///
    /// At least `range_rows_min` removed rows with adjacent names become a range.
    pub fn rows_after(&self, before: &Self, range_rows_min: usize) -> Option<RowChanges> {
        let (old, new, mut codec) = (before.elements(), self.elements(), RowCodec::new());
        let changes = old.changes_to(&new);
        let mut removed: Vec<&Element> =
            old.ranked(&changes.removed).map(|(_, it)| &**it).collect();
        let removed_ranges = take_ranges(&mut removed, &new, range_rows_min);
        let added_bytes: u64 = changes.added.iter().map(|element| element.bytes()).sum();
        let kept = (new.len() - changes.added.len()) as u64;
        let kept_bytes = self.size().bytes.saturating_sub(added_bytes) + kept * ROW_WRITE_BYTES;
        (removed.len() as u64 * ROW_WRITE_BYTES <= kept_bytes).then(|| RowChanges {
            removed: removed.into_iter().map(|element| codec.name(element)).collect(),
            removed_ranges,
            added: changes.added.iter().map(|element| codec.row(element)).collect(),
        })
    }
}

/// Finds the periods in which many `removed` elements were written and no `kept` one. Takes their elements out of
/// `removed`, and returns the names of their rows.
fn take_ranges(
    removed: &mut Vec<&Element>,
    kept: &Elements,
    rows_min: usize,
) -> Vec<Range<RowName>> {
    // The search visits every kept element, so it must save enough.
    if removed.len() < rows_min || !is_many(removed.len(), kept.len()) {
        return Vec::new();
    }
    let mut bounds: Vec<u64> = kept.iter().map(|element| element.id.time.as_u64()).collect();
    bounds.dedup();
    bounds.sort_unstable();
    bounds.dedup();
    // Period `at` lies between the bounds `at - 1` and `at`.
    let period_of = |element: &Element| bounds.binary_search(&element.id.time.as_u64()).err();
    let mut counts = vec![0; bounds.len() + 1];
    removed.iter().filter_map(|element| period_of(element)).for_each(|at| counts[at] += 1);
    let rows_min = rows_min.max(removed.len().div_ceil(RANGES_MAX));
    removed.retain(|element| period_of(element).is_none_or(|at| counts[at] < rows_min));
    let first_name = |time: u64| {
        let mut name = RowName::default();
        (&mut name[..]).put_u64(time);
        name
    };
    let names_of = |at: usize| {
        let start = at.checked_sub(1).map_or(0, |before| bounds[before] + 1);
        first_name(start)..first_name(bounds.get(at).copied().unwrap_or(u64::MAX))
    };
    (0..counts.len()).filter(|&at| counts[at] >= rows_min).map(names_of).collect()
}

/// The element of a row that an [`Assembly`] has added.
#[derive(Debug)]
pub struct AddedRow(Arc<Element>);

impl Assembly {
    /// Like [`Self::add_rows`], but returns the elements in the order of the rows, for [`Self::remove_row`].
    pub fn add_removable_rows(
        &mut self,
        rows: impl IntoIterator<Item = Bytes>,
    ) -> Result<Vec<AddedRow>, DecodeError> {
        let mut codec = RowCodec::new();
        let add = |row| {
            let element = Arc::new(codec.decode(row)?);
            self.insert(Arc::clone(&element)).map(|()| AddedRow(element))
        };
        rows.into_iter().map(add).collect()
    }

    /// Removes the element of a row that has been deleted since it was added.
    pub fn remove_row(&mut self, AddedRow(element): &AddedRow) {
        let rank = self.elements.partition_point(|other| other.storage_order(element).is_lt());
        if self.elements.get(rank).is_some_and(|found| found.storage_order(element).is_eq()) {
            self.remove(&[rank]);
        }
    }

    /// Adds the elements of rows, which may come in any order.
    pub fn add_rows(&mut self, rows: impl IntoIterator<Item = Bytes>) -> Result<(), DecodeError> {
        let mut codec = RowCodec::new();
        rows.into_iter().try_for_each(|row| self.insert(codec.decode(row)?))
    }
}
