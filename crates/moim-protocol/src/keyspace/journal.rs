//! The rows of the journal, which has the latest changes of cells and sizes. `moim-state/src/store/journal.rs` has its rules.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put as _, Reader};
use moim_core::merkle::{Cell, CellId, Place, Slice};
use moim_storage::{Family, Write};

use super::limits::{DEAD_CLASS, SizeRow};
use crate::limits::Size;

/// The flags above the partition of an entry. Without the first, the entry has the namespace and slice of the previous one.
const HAS_SLICE: u16 = 1 << 15;
const IS_SIZE: u16 = 1 << 14;

/// The end of the journal.
#[derive(Clone, Copy, Debug, Default)]
pub struct JournalEnd {
    /// The current lap. It overwrites the rows of the lap before the previous one.
    pub lap: u64,
    /// The number of its rows.
    pub rows: u32,
    /// The first partition whose cells and sizes it has not stored.
    pub partition: u16,
}

impl JournalEnd {
    /// Which of the two sets of keys the lap uses.
    pub fn side(self) -> u8 {
        (self.lap % 2 == 1).into()
    }

    /// Returns the write of the next row.
    pub fn write(self, entries: &[u8]) -> Write {
        let mut value = Vec::with_capacity(entries.len() + 12);
        value.put_varint(self.lap);
        value.put_varint(self.partition.into());
        value.extend_from_slice(entries);
        Write::Put { family: Family::Trees, key: key(self.side(), self.rows), value: value.into() }
    }

    /// Returns the deletion of the rows that longer laps have left behind this one.
    pub fn trim(self) -> Write {
        let (from, to) = (key(self.side(), self.rows), key(self.side(), u32::MAX));
        Write::DeleteRange { family: Family::Trees, from, to }
    }
}

/// A slice that ends this late is so wide that the second byte of its end is zero. So a range of rows contains no cell.
const PREFIX: &[u8] = b"j";

fn key(side: u8, row: u32) -> Bytes {
    [PREFIX, &[b'0' + side], &row.to_be_bytes()].concat().into()
}

/// Appends the entries of one row.
pub fn put_journal_entries(out: &mut Vec<u8>, cells: &[(CellId, Cell)], sizes: &[SizeRow]) {
    let mut previous = None;
    let mut put_start = |out: &mut Vec<u8>, kind: u16, place: Place, slice: Option<Slice>| {
        let start = kind | place.partition.get();
        if previous == Some((place.namespace, slice)) {
            return out.extend_from_slice(&start.to_be_bytes());
        }
        previous = Some((place.namespace, slice));
        out.extend_from_slice(&(start | HAS_SLICE).to_be_bytes());
        out.put_varint(place.namespace.0.into());
        out.push(slice.map_or(DEAD_CLASS, Slice::class));
        if let Some(slice) = slice.filter(|&it| it != Slice::NEVER) {
            out.put_varint(slice.end_ms());
        }
    };
    for (id, cell) in cells {
        put_start(out, 0, id.place, Some(id.slice));
        out.push(id.leaf);
        out.extend_from_slice(&cell.sum.to_be_bytes());
        out.put_varint(cell.count);
    }
    for &(place, slice, size) in sizes {
        put_start(out, IS_SIZE, place, slice);
        for number in [size.keys, size.bytes, size.lasting_bytes] {
            out.put_varint(number.cast_unsigned());
        }
    }
}

/// The journal that a node has read at its start.
#[derive(Clone, Debug, Default)]
pub struct StoredJournal {
    /// The end and the entries of each side's lap.
    laps: [(JournalEnd, Vec<u8>); 2],
    /// The bytes of each side's rows, including those that earlier laps have left.
    pub side_bytes: [usize; 2],
}

impl StoredJournal {
    /// Adds the next row in the order of keys. Returns false if the key is of another kind.
    pub(super) fn add(&mut self, key: &[u8], value: &Bytes) -> Result<bool, DecodeError> {
        let Some(&[side @ (b'0' | b'1'), _, _, _, _]) = key.strip_prefix(PREFIX) else {
            return Ok(false);
        };
        let side = usize::from(side - b'0');
        let mut reader = Reader::new(value.clone());
        let lap = reader.varint("journal lap")?;
        let partition = u16::try_from(reader.varint("journal partition")?)
            .or(Err(DecodeError::Invalid("journal partition")))?;
        self.side_bytes[side] += key.len() + value.len();
        let (end, entries) = &mut self.laps[side];
        if end.rows == 0 || end.lap == lap {
            *end = JournalEnd { lap, rows: end.rows + 1, partition };
            entries.extend_from_slice(&reader.rest());
        }
        Ok(true)
    }

    /// Returns the end, unless the disk has no journal.
    pub fn end(&self) -> Option<JournalEnd> {
        self.laps.iter().map(|(end, _)| *end).filter(|it| it.rows > 0).max_by_key(|it| it.lap)
    }

    /// Takes all entries, oldest first.
    pub(super) fn replay(
        &mut self,
        mut set_cell: impl FnMut(CellId, Cell),
        mut set_size: impl FnMut(SizeRow),
    ) -> Result<(), DecodeError> {
        let latest = usize::from(self.end().unwrap_or_default().side());
        for side in [1 - latest, latest] {
            let mut reader = Reader::new(std::mem::take(&mut self.laps[side].1).into());
            let mut current = None;
            while reader.remaining() > 0 {
                let start = reader.u16("journal entry")?;
                if start & HAS_SLICE != 0 {
                    current = Some(namespace_and_slice(&mut reader)?);
                }
                let ((namespace, slice), partition) = current
                    .zip(super::partition(start & !(HAS_SLICE | IS_SIZE)))
                    .ok_or(DecodeError::Invalid("journal entry"))?;
                let place = Place { partition, namespace };
                if start & IS_SIZE == 0 {
                    let slice = slice.ok_or(DecodeError::Invalid("slice"))?;
                    let id = CellId { slice, place, leaf: reader.u8("leaf")? };
                    set_cell(id, Cell { sum: reader.u64("sum")?, count: reader.varint("count")? });
                } else {
                    let mut number = || reader.varint("size").map(u64::cast_signed);
                    let size = Size { keys: number()?, bytes: number()?, lasting_bytes: number()? };
                    set_size((place, slice, size));
                }
            }
        }
        Ok(())
    }
}

fn namespace_and_slice(reader: &mut Reader) -> Result<(NamespaceId, Option<Slice>), DecodeError> {
    let id =
        u32::try_from(reader.varint("namespace")?).or(Err(DecodeError::Invalid("namespace")))?;
    let slice = match reader.u8("slice class")? {
        DEAD_CLASS => None,
        class if class == Slice::NEVER.class() => Some(Slice::NEVER),
        class => {
            let slice = Slice::from_parts(reader.varint("slice end")?, class);
            Some(slice.ok_or(DecodeError::Invalid("slice"))?)
        }
    };
    Ok((NamespaceId(id), slice))
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_malformed_row_causes_no_panic(value: Vec<u8>) {
            let mut journal = StoredJournal::default();
            if journal.add(&key(0, 0), &value.into()).is_ok() {
                journal.replay(|_, _| {}, |_| {}).ok();
            }
        }
    }
}
