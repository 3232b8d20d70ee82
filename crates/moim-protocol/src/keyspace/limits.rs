//! The rows of the trees family that hold the sizes and the eviction times of the trees.

use bytes::{BufMut, Bytes};
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Reader};
use moim_core::merkle::{Place, Slice};
use moim_storage::{Family, PutMany, Write};

use crate::limits::{EvictionTime, Size};

/// The key of the position up to which the sizes include the objects that earlier releases have stored without counting them.
const COUNTED: &[u8] = b"counted";
/// A size's key is that of a cell without the leaf. Objects without a live value have this class.
pub(super) const DEAD_CLASS: u8 = 0xfe;
const SIZE_KEY_BYTES: usize = 8 + 1 + super::PLACE_BYTES;
const SIZE_VALUE_BYTES: usize = 3 * 8;
/// The start of the keys of eviction times. The tree follows.
const TIME_PREFIX: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
/// Sorts after all rows that can be computed from the objects, and before the eviction times.
pub const DERIVED_END: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0\0\0\0\0";

/// The size of one expiry slice of a tree.
pub type SizeRow = (Place, Option<Slice>, Size);

/// The position after the last tree.
pub const POSITIONS_END: u64 = 0xffff << 32;

/// The position of a tree in the order of data keys.
#[inline]
pub fn position_of(place: Place) -> u64 {
    u64::from(place.partition.get()) << 32 | u64::from(place.namespace.0)
}

/// The lowest data key at a position.
pub fn key_at(position: u64) -> Bytes {
    Bytes::copy_from_slice(&position.to_be_bytes()[2..])
}

/// The rows that a node has read at its start.
#[derive(Clone, Debug, Default)]
pub struct StoredLimits {
    /// The position up to which the node has counted its keys.
    pub counted: Option<u64>,
    /// The size of each tree, by expiry slice.
    pub sizes: Vec<SizeRow>,
    /// The eviction time of each tree that has one.
    pub times: Vec<(Place, EvictionTime)>,
}

impl StoredLimits {
    /// Adds a row. Returns false if the key is of another kind.
    pub(super) fn add(&mut self, key: &Bytes, value: &Bytes) -> Result<bool, DecodeError> {
        let mut reader = Reader::new(value.clone());
        let mut number = || reader.u64("size or eviction time");
        if key == COUNTED {
            self.counted = Some(number()?);
        } else if key.starts_with(TIME_PREFIX) {
            let (until, cleared) = (Hlc::from_u64(number()?), Hlc::from_u64(number()?));
            let time = EvictionTime { until, cleared, horizon_ms: number()? };
            self.times.push((place(Reader::new(key.slice(TIME_PREFIX.len()..)))?, time));
        } else if key.len() == SIZE_KEY_BYTES {
            let mut key = Reader::new(key.clone());
            let slice = match (key.u64("slice end")?, key.u8("slice class")?) {
                (u64::MAX, DEAD_CLASS) => None,
                (end_ms, class) => {
                    Some(Slice::from_parts(end_ms, class).ok_or(DecodeError::Invalid("slice"))?)
                }
            };
            let [keys, bytes, lasting_bytes] =
                [number()?, number()?, number()?].map(u64::cast_signed);
            self.sizes.push((place(key)?, slice, Size { keys, bytes, lasting_bytes }));
        } else {
            return Ok(false);
        }
        reader.finish().map(|()| true)
    }
}

fn place(mut reader: Reader) -> Result<Place, DecodeError> {
    let partition =
        super::partition(reader.u16("partition")?).ok_or(DecodeError::Invalid("partition"))?;
    let namespace = NamespaceId(reader.u32("namespace")?);
    reader.finish().map(|()| Place { partition, namespace })
}

/// The write that stores the position up to which the node has counted its keys.
pub fn counted_write(position: u64) -> Write {
    let value = Bytes::copy_from_slice(&position.to_be_bytes());
    Write::Put { family: Family::Trees, key: Bytes::from_static(COUNTED), value }
}

/// Returns the write that stores or deletes a tree's eviction time.
pub fn eviction_time_write(place: Place, time: Option<EvictionTime>) -> Write {
    let (family, key) = (Family::Trees, super::row_key(TIME_PREFIX, &key_at(position_of(place))));
    let Some(time) = time else { return Write::Delete { family, key } };
    let numbers = [time.until.as_u64(), time.cleared.as_u64(), time.horizon_ms];
    Write::Put { family, key, value: numbers.map(u64::to_be_bytes).concat().into() }
}

/// Returns the writes that update these sizes on disk.
pub fn size_writes(sizes: Vec<SizeRow>) -> Vec<Write> {
    let (family, mut writes) = (Family::Trees, Vec::new());
    let mut puts = Vec::with_capacity(sizes.len() * (SIZE_KEY_BYTES + SIZE_VALUE_BYTES));
    for (place, slice, size) in sizes {
        let start = puts.len();
        puts.put_u64(slice.map_or(u64::MAX, Slice::end_ms));
        puts.put_u8(slice.map_or(DEAD_CLASS, Slice::class));
        puts.put_u16(place.partition.get());
        puts.put_u32(place.namespace.0);
        if size == Size::default() {
            writes.push(Write::Delete { family, key: Bytes::copy_from_slice(&puts[start..]) });
            puts.truncate(start);
        } else {
            puts.put_i64(size.keys);
            puts.put_i64(size.bytes);
            puts.put_i64(size.lasting_bytes);
        }
    }
    if !puts.is_empty() {
        writes.push(Write::PutMany(PutMany::new(
            family,
            (SIZE_KEY_BYTES, SIZE_VALUE_BYTES),
            puts.into(),
        )));
    }
    writes
}
