//! The rows in which a disk stores the elements of a large collection. A row does not depend on the head, so it never
//! changes.

use bytes::{BufMut, Bytes};

use super::super::element::WriteId;
use super::super::head::{Head, Writer};
use super::super::{Collection, Element, encoding};
use super::Assembly;
use super::assembly::decode_element;
use crate::clock::{Dot, Hlc};
use crate::codec::{DecodeError, Reader};
use crate::object::Stamp;
use crate::object::encoding::{FORMAT, actor, put_actor};

/// The first byte of a row.
const ROW_FORMAT: u8 = 0;

const _: () = assert!(ROW_FORMAT != FORMAT, "compaction must not take a row for an object");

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
    /// The rows that only the later state has.
    pub added: Vec<Row>,
}

/// Encodes elements as members of a collection whose only write is the element's own.
pub(super) struct RowCodec {
    head: Head,
    row: Vec<u8>,
}

impl RowCodec {
    pub(super) fn new() -> Self {
        Self { head: Head::default(), row: Vec::new() }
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
            elements: 0,
        });
    }

    fn encode(&mut self, element: &Element) -> &[u8] {
        self.set_write(element.id);
        self.row.clear();
        self.row.put_u8(ROW_FORMAT);
        self.row.put_u64(element.id.time.as_u64());
        put_actor(&mut self.row, element.id.actor);
        encoding::put_element(&mut self.row, &self.head, element);
        &self.row
    }

    fn decode(&mut self, row: Bytes) -> Result<Element, DecodeError> {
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

    fn name(&mut self, element: &Element) -> RowName {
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

    /// Returns the rows that turn `before` into this state, or `None` if they outnumber this state's own rows. If the
    /// two states share their memory, this takes O(log n) for each changed element.
    pub fn rows_after(&self, before: &Self) -> Option<RowChanges> {
        let (old, new, mut codec) = (before.elements(), self.elements(), RowCodec::new());
        let changes = old.changes_to(&new, Element::storage_order);
        (changes.removed.len() + changes.added.len() <= new.len()).then(|| RowChanges {
            removed: changes.removed.iter().map(|(_, element)| codec.name(element)).collect(),
            added: changes.added.iter().map(|element| codec.row(element)).collect(),
        })
    }
}

impl Assembly {
    /// Adds the elements of rows, which may come in any order.
    pub fn add_rows(&mut self, rows: impl IntoIterator<Item = Bytes>) -> Result<(), DecodeError> {
        let mut codec = RowCodec::new();
        rows.into_iter().try_for_each(|row| self.insert(codec.decode(row)?))
    }
}
