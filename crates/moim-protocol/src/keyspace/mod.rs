//! Builds and parses the keys under which a node stores data. No other module does.
//! `docs/internals/disk-format.md` describes them.
//!
//! A data key is `partition (u16) | namespace (u32) | hash of the key (u32) | key`, in big-endian
//! order. The hash spreads keys uniformly within a partition, whatever the users' keys look like.
//! As a result, a scan cursor is just a partition and a hash and needs no state in the server,
//! picking a random key takes one seek, and a Merkle leaf is one contiguous range.

mod fences;
mod groups;
mod journal;
mod limits;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Reader};
use moim_core::merkle::{Cell, CellId, Place, Slice, Trees};
use moim_core::object::{Collection, Header, Object, RowName, expiry_of};
use moim_core::ring::{Partition, PartitionCount, SLOTS};
use moim_storage::{Family, Gaps, PutMany, Reclaim, Write};

pub use self::fences::{
    META_FENCE_LOCKS, META_FENCE_LOST, META_FENCE_PROMISE, META_FENCE_VOTE, fence_key,
};
pub use self::fences::{META_FENCES, is_always_synced};
pub use self::groups::marked_group_rows;
pub use self::groups::{
    LOCAL_ROWS, LOGGED_SERIAL, META_GROUPS, group_deadline_name, group_deadlines, group_key,
    group_marker, group_ranges, group_row, groups_range, is_logged, split_group_deadline,
};
pub use self::journal::{JournalEnd, StoredJournal, put_journal_entries};
pub use self::limits::{
    DERIVED_END, POSITIONS_END, SizeRow, StoredLimits, counted_write, eviction_time_write, key_at,
    position_of, size_writes,
};

/// The length of the prefix before the user's key.
pub const PREFIX_BYTES: usize = 2 + 4 + 4;

/// The length of the partition and the namespace, with which a data key starts.
const PLACE_BYTES: usize = 2 + 4;

/// The start of the keys of all rows. No cluster has this many partitions.
const ROWS: &[u8] = &[0xff, 0xff];

/// The start of the meta keys that mark staged rows.
const META_STAGED: &[u8] = b"staged/";

/// The start of the meta keys of the objects that a salvage has set aside. The data key follows.
pub const META_SET_ASIDE: &[u8] = b"aside/";

/// The start of the meta keys that describe the losses of a salvage. A key of the data family follows.
pub const META_LOST: &[u8] = b"lost/";

/// The meta key of the cluster record.
pub const META_RECORD: &[u8] = b"record";

/// The meta key of the last cluster record in which a removed node was a member. It is stored only
/// while the node may hold data that the cluster lacks.
pub const META_FORMER_RECORD: &[u8] = b"former-record";

/// The meta key of the digests that a founder has announced. The first cluster record replaces it.
pub const META_FOUNDING: &[u8] = b"founding";

/// The meta key of the upper bound on the timestamps that this node's clock may have issued.
pub const META_CLOCK_BOUND: &[u8] = b"clock-bound";

/// The meta key of the partitions that this node has lost and not yet refilled.
pub const META_REFILL: &[u8] = b"filling";

/// The meta key of this node's votes on the next cluster record.
pub const META_VOTES: &[u8] = b"votes";

/// The meta key of the record version for which this node has removed all data that now belongs to
/// other nodes.
pub const META_LEFTOVERS: &[u8] = b"leftovers";

/// The meta key of the positions at which long jobs resume after a restart.
pub const META_BOOKMARKS: &[u8] = b"bookmarks";

/// The meta key of the time up to which each partition is complete (see `stability`).
pub const META_COMPLETE: &[u8] = b"complete";

/// The key of the time up to which expiry slices have been dropped. It is in the trees family,
/// whose other keys are longer.
pub const TREES_PASSED: &[u8] = b"passed";

/// Sorts after every cell of the trees family. The deadline rows follow, and begin with these bytes.
pub const TREES_END: [u8; 17] = [0xff; 17];

/// Sorts after every key of the trees family, including the deadline rows.
pub const DEADLINES_END: [u8; 26] = [0xff; 26];

/// A key of the trees family that exists while older values may still lack their deadline rows.
pub const DEADLINES_INCOMPLETE: &[u8] = &TREES_END;

/// The meta key of the generation of this node's latest start.
pub const META_GENERATION: &[u8] = b"generation";

/// The meta key of the runs that have written this disk.
pub const META_RUNS: &[u8] = b"runs";

/// The meta key of the latest run and durable batch that this node has heard of each co-owner.
pub const META_SEEN_RUNS: &[u8] = b"seen-runs";

/// The meta key of the latest batch's number, which every batch updates.
pub const META_BATCH: &[u8] = b"batch";

/// The meta key of the number of copies that each namespace was first served with, as pairs of id
/// (u32) and number (u8). The server maintains it.
pub const META_COPIES: &[u8] = b"copies";

/// Returns the hash that orders keys within a partition and namespace.
#[inline]
pub fn key_hash(key: &[u8]) -> u32 {
    let [a, b, c, d, ..] = moim_core::fingerprint(key).to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// Returns the persisted key for a user's key.
pub fn data_key(partition: Partition, namespace: NamespaceId, key: &[u8]) -> Bytes {
    let mut room = BytesMut::with_capacity(PREFIX_BYTES + key.len());
    put_prefix(&mut room, partition, namespace, key_hash(key));
    room.extend_from_slice(key);
    room.freeze()
}

/// Builds a persisted key in `room`, which is empty before and after the call. The keys of one turn
/// thus share an allocation for as long as it has capacity.
#[inline]
pub(crate) fn data_key_in(
    room: &mut BytesMut,
    partition: Partition,
    namespace: NamespaceId,
    key: &[u8],
) -> Bytes {
    put_prefix(room, partition, namespace, key_hash(key));
    room.extend_from_slice(key);
    room.split().freeze()
}

/// Returns the start and exclusive end of the persisted keys of one partition and namespace, from
/// `from_hash` onwards.
pub fn data_range(partition: Partition, namespace: NamespaceId, from_hash: u32) -> (Bytes, Bytes) {
    let mut from = BytesMut::with_capacity(PREFIX_BYTES);
    put_prefix(&mut from, partition, namespace, from_hash);
    let after = (u64::from(partition.get()) << 32 | u64::from(namespace.0)) + 1;
    let [_, _, to @ ..] = after.to_be_bytes();
    debug_assert!(from[..] < to[..], "the key range of a tree is empty");
    (from.freeze(), Bytes::copy_from_slice(&to))
}

/// Returns the ranges that lie between a namespace's keys in these partitions, which must ascend.
pub fn data_gaps(partitions: &[Partition], namespace: NamespaceId) -> Gaps {
    let mut bounds = Vec::with_capacity(2 * PLACE_BYTES * partitions.len());
    for partition in partitions {
        let start = u64::from(partition.get()) << 32 | u64::from(namespace.0);
        for bound in [start, start + 1] {
            bounds.extend_from_slice(&bound.to_be_bytes()[size_of::<u64>() - PLACE_BYTES..]);
        }
    }
    let bounds = Bytes::from(bounds);
    let bound = |at: usize| bounds.slice(at * PLACE_BYTES..(at + 1) * PLACE_BYTES);
    Gaps::new((1..partitions.len()).map(|at| bound(2 * at - 1)..bound(2 * at)).collect())
}

/// Returns the key ranges of these trees, merging adjacent ranges.
pub fn data_ranges(places: impl Iterator<Item = Place>) -> Vec<(Bytes, Bytes)> {
    let mut ranges: Vec<(Bytes, Bytes)> = Vec::new();
    let mut last: Option<Place> = None;
    for place in places {
        debug_assert!(
            last.is_none_or(|last| last < place),
            "the trees must be sorted and distinct"
        );
        let (from, to) = data_range(place.partition, place.namespace, 0);
        let follows = last.is_some_and(|last| {
            last.partition == place.partition && last.namespace.0 + 1 == place.namespace.0
        });
        match ranges.last_mut().filter(|_| follows) {
            Some(range) => range.1 = to,
            None => ranges.push((from, to)),
        }
        last = Some(place);
    }
    ranges
}

/// Returns the start and exclusive end of the persisted keys of a range of partitions.
pub fn partitions_range(first: Partition, last: Partition) -> (Bytes, Bytes) {
    assert!(first <= last, "a run has at least one partition");
    let key = |number: u16| Bytes::copy_from_slice(&number.to_be_bytes());
    (key(first.get()), key(last.get() + 1))
}

/// Returns the exclusive end of all data keys.
pub fn data_end() -> Bytes {
    Bytes::from_static(ROWS)
}

/// Returns the prefix of the rows with this id, which belong to the large collection at `data_key`. Rows sort after all
/// data keys: `0xffff | partition (u16) | namespace (u32) | id (u128) | name of the row`.
pub fn rows_prefix(data_key: &[u8], id: u128) -> Vec<u8> {
    [ROWS, &data_key[..PLACE_BYTES], &id.to_be_bytes()].concat()
}

/// The persisted key of a row of the collection with this prefix.
pub fn row_key(prefix: &[u8], name: &[u8]) -> Bytes {
    [prefix, name].concat().into()
}

/// Returns the start and exclusive end of the rows with this prefix.
pub fn rows_range(prefix: &[u8]) -> (Bytes, Bytes) {
    (row_key(prefix, &[]), row_key(prefix, &[0xff; size_of::<RowName>() + 1]))
}

/// Returns the range of the rows that belong to a range of whole trees.
pub fn rows_of_trees(from: &[u8], to: &[u8]) -> (Bytes, Bytes) {
    (row_key(ROWS, &from[..PLACE_BYTES]), row_key(ROWS, &to[..PLACE_BYTES]))
}

/// Returns the range of the rows of one partition.
pub fn rows_of_partition(partition: Partition) -> (Bytes, Bytes) {
    let (from, to) = partitions_range(partition, partition);
    (row_key(ROWS, &from), row_key(ROWS, &to))
}

/// Returns the range of all rows.
pub fn all_rows() -> (Bytes, Bytes) {
    (Bytes::from_static(ROWS), row_key(ROWS, ROWS))
}

/// Returns the prefix and the id in the key of a row.
pub fn split_row(persisted: &[u8]) -> Option<(&[u8], u128)> {
    let prefix = persisted.get(..ROWS.len() + PLACE_BYTES + size_of::<u128>())?;
    Some((prefix, u128::from_be_bytes(*prefix.last_chunk()?)))
}

/// Whether a key of the data family is that of a row, and not that of an object.
#[inline]
pub fn is_row(persisted: &[u8]) -> bool {
    persisted.starts_with(ROWS)
}

/// Whether a key of the data family may be a row of a paged collection.
pub fn is_row_of_volume(persisted: &[u8]) -> bool {
    let name_bytes = moim_core::object::paged::NAME_BYTES;
    persisted.starts_with(ROWS)
        && persisted.len() == ROWS.len() + PLACE_BYTES + size_of::<u128>() + name_bytes
}

/// Returns the tree that a row belongs to, or `None` if the key is not that of a row.
pub fn place_of_row(persisted: &[u8]) -> Option<Place> {
    place_of(persisted.strip_prefix(ROWS)?).map(|(place, ..)| place)
}

/// Returns the approximate bytes of the rows that belong to an encoded object. Only a large collection has rows.
pub fn rows_bytes(encoded: &Bytes) -> u64 {
    /// The parts of a row that a table does not share with the previous row, in addition to the element.
    const ROW_BYTES: u64 = 48;
    let size = Object::decode(encoded.clone()).ok().and_then(|it| Some(it.large()?.size()));
    size.map_or(0, |size| size.bytes.saturating_add(size.elements.saturating_mul(ROW_BYTES)))
}

/// Returns the range of the rows that a stub on disk names.
pub fn rows_of_stub(data_key: &[u8], stub: &Collection) -> (Bytes, Bytes) {
    rows_range(&rows_prefix(data_key, stub.location().map_or(0, |location| location.rows)))
}

/// Returns the meta key under which a salvage sets an object aside.
pub fn set_aside_key(data_key: &[u8]) -> Bytes {
    row_key(META_SET_ASIDE, data_key)
}

/// Returns the meta key that marks the rows with this prefix as staged.
pub fn staged_key(prefix: &[u8]) -> Bytes {
    row_key(META_STAGED, prefix)
}

/// Returns the start and exclusive end of all markers of staged rows.
pub fn staged_range() -> (Bytes, Bytes) {
    (staged_key(&[]), staged_key(&[0xff; 4]))
}

/// Returns the prefix and the id of the rows that a marker stands for.
pub fn staged_rows(marker: &[u8]) -> Option<(&[u8], u128)> {
    let prefix = marker.strip_prefix(META_STAGED)?;
    let id = prefix.strip_prefix(ROWS)?.get(PLACE_BYTES..)?.try_into().ok()?;
    Some((prefix, u128::from_be_bytes(id)))
}

/// Returns the smallest key that sorts after a persisted key.
pub fn after(persisted: &Bytes) -> Bytes {
    let mut bytes = BytesMut::with_capacity(persisted.len() + 1);
    bytes.put_slice(persisted);
    bytes.put_u8(0);
    bytes.freeze()
}

/// Splits a data key into namespace, hash and user's key. Returns `None` if it is malformed.
pub fn split_data_key(persisted: &Bytes) -> Option<(NamespaceId, u32, Bytes)> {
    let (namespace, hash) = split_prefix(persisted)?;
    Some((namespace, hash, persisted.slice(PREFIX_BYTES..)))
}

/// Whether a data key is that of a [hidden](moim_core::hidden) key.
#[inline]
pub fn is_hidden(persisted: &[u8]) -> bool {
    persisted.get(PREFIX_BYTES..).is_some_and(moim_core::hidden::is_hidden)
}

/// Whether a data key is that of a hidden key or a staging key.
#[inline]
pub fn is_unlisted(persisted: &[u8]) -> bool {
    persisted.get(PREFIX_BYTES..).is_some_and(moim_core::hidden::is_unlisted)
}

/// Returns the hash in a data key that this module built.
pub fn hash_of(persisted: &[u8]) -> u32 {
    split_prefix(persisted).map_or(0, |(_, hash)| hash)
}

/// Splits a data key into its tree, hash and user's key. Returns `None` if it is malformed.
#[inline]
pub fn place_of(persisted: &[u8]) -> Option<(Place, u32, &[u8])> {
    let number = persisted.get(..2)?.try_into().ok().map(u16::from_be_bytes)?;
    let (namespace, hash) = split_prefix(persisted)?;
    Some((Place { partition: partition(number)?, namespace }, hash, &persisted[PREFIX_BYTES..]))
}

/// Returns the namespace and hash of a data key, or `None` if it is malformed.
#[inline]
fn split_prefix(persisted: &[u8]) -> Option<(NamespaceId, u32)> {
    let namespace = persisted.get(2..6)?.try_into().ok().map(u32::from_be_bytes)?;
    let hash = persisted.get(6..PREFIX_BYTES)?.try_into().ok().map(u32::from_be_bytes)?;
    Some((NamespaceId(namespace), hash))
}

/// Returns the partition with this number, without checking it against the cluster's number of
/// partitions. The caller must look it up in a ring.
#[inline]
pub fn partition(number: u16) -> Option<Partition> {
    PartitionCount::new(u64::from(SLOTS)).ok()?.partition(number)
}

/// Returns the row which says that a key has to be examined at this Unix millisecond. Rows sort by time.
pub fn deadline_row(deadline_ms: u64, data_key: &[u8]) -> Bytes {
    [&TREES_END[..], &deadline_ms.to_be_bytes(), data_key].concat().into()
}

/// Splits a deadline row into its time and its data key. A malformed row is due at once and has no key.
pub fn split_deadline_row(row: &Bytes) -> (u64, Bytes) {
    let time = row.get(TREES_END.len()..).and_then(<[u8]>::first_chunk::<8>);
    time.map_or((0, Bytes::new()), |time| {
        (u64::from_be_bytes(*time), row.slice(TREES_END.len() + 8..))
    })
}

/// Encodes a set of partitions as a bitmap.
pub fn encode_partitions(partitions: impl Iterator<Item = Partition>) -> Bytes {
    let mut bits = vec![0_u8; usize::from(SLOTS) / 8];
    for partition in partitions {
        bits[usize::from(partition.get() / 8)] |= 1 << (partition.get() % 8);
    }
    let length = bits.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
    bits.truncate(length);
    bits.into()
}

/// The rules of a refill. They are stored with its partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags on disk")]
pub struct RefillTerms {
    /// Whether it is enough to compare with all other owners, even if they have lost data too.
    pub accepts_loss: bool,
    /// Whether the node has kept the undamaged records of its partitions.
    pub is_salvaged: bool,
    /// Whether the salvage has set objects aside. `salvage_merge` must restore or discard them
    /// before their partition serves.
    pub has_set_aside: bool,
    /// Whether the disk is known to be lost or old. A founder that gets its first record late also refills, but has lost nothing.
    pub is_disk_lost: bool,
}

/// Returns the write that stores the partitions that still need a refill and the lost places. It deletes
/// the record if there are none.
pub fn refill_write(pending: Vec<Partition>, terms: RefillTerms, lost: &BTreeSet<Place>) -> Write {
    let (family, key) = (Family::Meta, Bytes::from_static(META_REFILL));
    if pending.is_empty() && lost.is_empty() {
        return Write::Delete { family, key };
    }
    let mut value = encode_partitions(pending.iter().copied());
    if terms != RefillTerms::default() || !lost.is_empty() {
        // The flags follow the longest bitmap, where earlier releases do not look.
        let mut bytes = value.to_vec();
        bytes.resize(usize::from(SLOTS) / 8, 0);
        bytes.push(
            u8::from(terms.accepts_loss)
                | u8::from(terms.is_salvaged) << 1
                | u8::from(terms.has_set_aside) << 2
                | u8::from(terms.is_disk_lost) << 3,
        );
        for place in lost {
            bytes.extend(place.partition.get().to_be_bytes());
            bytes.extend(place.namespace.0.to_be_bytes());
        }
        value = bytes.into();
    }
    debug_assert!(decode_partitions(&value).eq(pending), "the partitions do not round-trip");
    Write::Put { family, key, value }
}

/// Decodes the lost places in the value that [`refill_write`] stores.
pub fn decode_lost_places(value: Option<&[u8]>) -> BTreeSet<Place> {
    let places = value.and_then(|it| it.get(usize::from(SLOTS) / 8 + 1..)).unwrap_or_default();
    let decode = |bytes: &[u8]| {
        let partition = partition(u16::from_be_bytes(*bytes.first_chunk()?))?;
        Some(Place { partition, namespace: NamespaceId(u32::from_be_bytes(*bytes.last_chunk()?)) })
    };
    places.chunks(PLACE_BYTES).filter_map(decode).collect()
}

/// Decodes the terms in the value that [`refill_write`] stores.
pub fn decode_refill_terms(value: &[u8]) -> RefillTerms {
    let flags = value.get(usize::from(SLOTS) / 8).copied().unwrap_or(0);
    RefillTerms {
        accepts_loss: flags & 1 != 0,
        is_salvaged: flags & 2 != 0,
        has_set_aside: flags & 4 != 0,
        is_disk_lost: flags & 8 != 0,
    }
}

/// Decodes the output of [`encode_partitions`].
pub fn decode_partitions(bits: &[u8]) -> impl Iterator<Item = Partition> {
    (0..SLOTS).take(8 * bits.len()).filter_map(partition).filter(|partition| {
        let byte = bits.get(usize::from(partition.get() / 8));
        byte.is_some_and(|byte| byte & (1 << (partition.get() % 8)) != 0)
    })
}

/// The partition number of the range that holds [`CompleteTimes::shared`]. No partition has it.
const SHARED_RANGE: u16 = u16::MAX;

/// The value of [`META_COMPLETE`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CompleteTimes {
    /// A fingerprint of the namespaces that the times apply to.
    pub namespaces: u64,
    /// The time up to which this node is complete in each partition.
    pub reached: BTreeMap<Partition, Hlc>,
    /// All owners of those partitions have been complete up to this time.
    pub shared: Hlc,
}

/// Encodes the fields of [`CompleteTimes`]. Neighbouring partitions with one time share a range.
pub fn encode_complete(
    namespaces: u64,
    reached: impl Iterator<Item = (Partition, Hlc)>,
    shared: Hlc,
) -> Bytes {
    let mut runs: Vec<(u16, u16, Hlc)> = Vec::new();
    for (partition, until) in reached {
        let at = partition.get();
        debug_assert!(
            runs.last().is_none_or(|&(_, last, _)| last < at),
            "the partitions must be sorted"
        );
        match runs.last_mut() {
            Some((_, last, same)) if *last + 1 == at && *same == until => *last = at,
            _ => runs.push((at, at, until)),
        }
    }
    if shared > Hlc::ZERO {
        runs.push((SHARED_RANGE, SHARED_RANGE, shared));
    }
    let mut bytes = BytesMut::with_capacity(8 + runs.len() * 12);
    bytes.put_u64(namespaces);
    for (first, last, until) in runs {
        bytes.put_u16(first);
        bytes.put_u16(last);
        bytes.put_u64(until.as_u64());
    }
    bytes.freeze()
}

/// Decodes the output of [`encode_complete`].
pub fn decode_complete(bytes: &Bytes) -> Result<CompleteTimes, DecodeError> {
    let mut reader = Reader::new(bytes.clone());
    let mut times =
        CompleteTimes { namespaces: reader.u64("namespaces")?, ..CompleteTimes::default() };
    while reader.remaining() > 0 {
        let (first, last) = (reader.u16("first partition")?, reader.u16("last partition")?);
        let until = Hlc::from_u64(reader.u64("time")?);
        if first == SHARED_RANGE {
            times.shared = until;
        } else {
            times.reached.extend((first..=last).filter_map(partition).map(|it| (it, until)));
        }
    }
    Ok(times)
}

/// Rebuilds the Merkle trees from their entries on disk, before the node starts. It also notes whether deadline rows
/// follow them.
#[derive(Clone, Debug, Default)]
pub struct StoredTrees {
    trees: Trees,
    has_deadlines: bool,
    /// Whether the index of deadlines is marked as incomplete.
    pub lacks_deadlines: bool,
    /// The sizes and eviction times of the trees.
    pub limits: StoredLimits,
    /// The later changes of cells and sizes.
    pub journal: StoredJournal,
}

impl StoredTrees {
    /// Adds a page of entries from [`Family::Trees`].
    pub fn add(&mut self, entries: &[(Bytes, Bytes)]) -> Result<(), DecodeError> {
        for (key, value) in entries {
            if key == TREES_PASSED {
                let mut reader = Reader::new(value.clone());
                self.trees.restore_passed(reader.u64("passed slices")?);
            } else if key == DEADLINES_INCOMPLETE {
                self.lacks_deadlines = true;
            } else if key.starts_with(&TREES_END) {
                self.has_deadlines = true;
            } else if !self.journal.add(key, value)? && !self.limits.add(key, value)? {
                let (id, cell) = decode_cell(key, value)?;
                self.trees.restore(id, cell);
            }
        }
        Ok(())
    }

    /// Applies the journal to the cells and sizes, after all entries have been added.
    pub fn replay_journal(&mut self) -> Result<(), DecodeError> {
        let rows = self.limits.sizes.drain(..);
        let mut sizes: BTreeMap<_, _> = rows.map(|row| ((row.0, row.1), row)).collect();
        self.journal.replay(
            |id, cell| self.trees.restore(id, cell),
            |row| _ = sizes.insert((row.0, row.1), row),
        )?;
        self.limits.sizes.extend(sizes.into_values());
        Ok(())
    }

    /// Whether a deadline row was among the entries. No further entries are needed then.
    pub fn has_deadlines(&self) -> bool {
        self.has_deadlines
    }

    /// The Merkle trees that have been read.
    pub fn into_trees(self) -> Trees {
        self.trees
    }
}

/// Returns the writes that update these cells on disk.
pub fn cell_writes(cells: Vec<(CellId, Cell)>) -> Vec<Write> {
    const KEY_BYTES: usize = 8 + 1 + 2 + 4 + 1;
    const VALUE_BYTES: usize = 8 + 8;
    const _: () = assert!(KEY_BYTES < TREES_END.len(), "`TREES_END` must sort after every cell");
    let put_key = |bytes: &mut Vec<u8>, id: CellId| {
        bytes.put_u64(id.slice.end_ms());
        bytes.put_u8(id.slice.class());
        bytes.put_u16(id.place.partition.get());
        bytes.put_u32(id.place.namespace.0);
        bytes.put_u8(id.leaf);
    };
    let (family, mut writes) = (Family::Trees, Vec::new());
    let mut puts = Vec::with_capacity(cells.len() * (KEY_BYTES + VALUE_BYTES));
    for (id, cell) in cells {
        if cell.is_empty() {
            let mut key = Vec::with_capacity(KEY_BYTES);
            put_key(&mut key, id);
            writes.push(Write::Delete { family, key: key.into() });
        } else {
            put_key(&mut puts, id);
            puts.put_u64(cell.sum);
            puts.put_u64(cell.count);
        }
    }
    if !puts.is_empty() {
        let sizes = (KEY_BYTES, VALUE_BYTES);
        writes.push(Write::PutMany(PutMany::new(family, sizes, puts.into())));
    }
    writes
}

/// Returns the writes that drop the cells of all passed slices and store `passed_ms`. The cells
/// form one range, because slices sort by their end time.
pub fn passed_writes(passed_ms: u64) -> [Write; 2] {
    let (family, bound) = (Family::Trees, passed_ms.saturating_add(1).to_be_bytes());
    let to = Bytes::copy_from_slice(&bound);
    let value = Bytes::copy_from_slice(&passed_ms.to_be_bytes());
    [
        Write::DeleteRange { family, from: Bytes::from_static(&[0]), to },
        Write::Put { family, key: Bytes::from_static(TREES_PASSED), value },
    ]
}

fn decode_cell(key: &Bytes, value: &Bytes) -> Result<(CellId, Cell), DecodeError> {
    let mut reader = Reader::new(key.clone());
    let (end_ms, class) = (reader.u64("slice end")?, reader.u8("slice class")?);
    let slice = Slice::from_parts(end_ms, class).ok_or(DecodeError::Invalid("slice"))?;
    let number = reader.u16("partition")?;
    let partition = partition(number).ok_or(DecodeError::Invalid("partition"))?;
    let namespace = NamespaceId(reader.u32("namespace")?);
    let id = CellId { slice, place: Place { partition, namespace }, leaf: reader.u8("leaf")? };
    reader.finish()?;
    let mut reader = Reader::new(value.clone());
    let cell = Cell { sum: reader.u64("sum")?, count: reader.u64("count")? };
    reader.finish().map(|()| (id, cell))
}

/// Decides what compaction may reclaim from a stored object: the values whose expiry slice passed
/// more than `grace_ms` ago. That is the maximum clock skew, so no replica drops a value that
/// another still serves or compares. The header stays (INV-7).
pub fn reclaim(encoded: &[u8], wall_ms: u64, grace_ms: u64) -> Reclaim {
    let due_ms = wall_ms.saturating_sub(grace_ms);
    let expires_ms = expiry_of(encoded);
    if expires_ms == 0 || expires_ms > due_ms {
        return Reclaim::Keep;
    }
    let reclaim = |object: Object| {
        if is_logged(&object) { moim_core::object::Reclaim::Keep } else { object.reclaim(due_ms) }
    };
    match Object::decode(Bytes::copy_from_slice(encoded)).map(reclaim) {
        Ok(moim_core::object::Reclaim::Shrink(header)) => {
            Reclaim::Replace(header.encode().to_vec())
        }
        // Either there is nothing to reclaim, or the object is damaged. Reads report damage, so
        // compaction must not hide it.
        Ok(moim_core::object::Reclaim::Keep) | Err(_) => Reclaim::Keep,
    }
}

/// Lets the commit log patch a revised string, because `EXPIRE`, `APPEND` and their relatives keep most of it. A consistent
/// group's objects are logged whole, because a salvage trusts each readable write of a group.
pub const PATCH_RULE: moim_storage::patch::PatchRule = moim_storage::patch::PatchRule {
    is_revision: |encoded| {
        let header = Header::of(encoded).filter(|it| !is_logged(it));
        matches!(header, Some(Header::Lww(version)) if version.is_revision())
    },
    header_bytes: |encoded| match Header::of(encoded)? {
        Header::Lww(version) => Some(version.header_bytes()),
        Header::Collection(_) | Header::Siblings(_) => None,
    },
};

/// Returns the bytes that precede the user's key in a persisted key.
#[inline]
pub(crate) fn prefix(
    partition: Partition,
    namespace: NamespaceId,
    hash: u32,
) -> [u8; PREFIX_BYTES] {
    let fields =
        u128::from(partition.get()) << 64 | u128::from(namespace.0) << 32 | u128::from(hash);
    let [_, _, _, _, _, _, prefix @ ..] = fields.to_be_bytes();
    prefix
}

fn put_prefix(bytes: &mut BytesMut, partition: Partition, namespace: NamespaceId, hash: u32) {
    bytes.extend_from_slice(&prefix(partition, namespace, hash));
    debug_assert_eq!(bytes.len(), PREFIX_BYTES, "the buffer was not empty");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn complete_times_round_trip(reached: BTreeMap<u8, bool>, namespaces: u64, is_shared: bool) {
            let until = |late| Hlc::from_millis(7 + u64::from(late));
            let reached = reached.into_iter().filter_map(|(at, late)| {
                Some((partition(u16::from(at))?, until(late)))
            });
            let reached: BTreeMap<_, _> = reached.collect();
            let shared = Hlc::from_millis(is_shared.into());
            let bytes = encode_complete(namespaces, reached.clone().into_iter(), shared);
            let times = CompleteTimes { namespaces, reached, shared };
            prop_assert_eq!(decode_complete(&bytes), Ok(times));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            drop(decode_complete(&bytes.into()));
        }
    }
}
