//! The persisted keys of consistent groups.
//!
//! A group's objects and rows have the usual keys. Its index of deadlines consists of the rows with id 0, named
//! `deadline (u64) | key`. Its votes and entries are in the meta family, under `group/ | partition | namespace`.

use std::ops::Range;

use bytes::Bytes;
use moim_core::merkle::Place;
use moim_core::object::Object;

use super::{PLACE_BYTES, ROWS, data_range, rows_of_trees, rows_range};

/// The start of the meta keys of all groups. The key itself exists while a loss of votes is not marked in the groups yet.
pub const META_GROUPS: &[u8] = b"group/";

/// The serial in the epoch of every object that a group has written.
pub const LOGGED_SERIAL: u32 = u32::MAX;

/// The rows from this id on are the node's own. They are not part of the group, so a copy leaves them out.
pub const LOCAL_ROWS: u128 = u128::MAX << u64::BITS;

/// The byte that follows the group in the key of a marker. The slots for entries have 0 and 1.
const MARKER: u8 = 2;

const DEADLINES: [u8; 16] = [0; 16];

pub(super) fn place_bytes(place: Place) -> [u8; PLACE_BYTES] {
    let mut bytes = [0; PLACE_BYTES];
    bytes[..2].copy_from_slice(&place.partition.get().to_be_bytes());
    bytes[2..].copy_from_slice(&place.namespace.0.to_be_bytes());
    bytes
}

/// Returns the meta key of a group's state, or of its slot for entries with an even or an odd index.
#[inline]
pub fn group_key(place: Place, is_odd: Option<bool>) -> Bytes {
    [META_GROUPS, &place_bytes(place), is_odd.map(u8::from).as_slice()].concat().into()
}

/// Returns the meta key which tells the next run to delete the row with this name, or all rows with this id.
pub fn group_marker(place: Place, name: &[u8]) -> Bytes {
    [META_GROUPS, &place_bytes(place), &[MARKER], name].concat().into()
}

/// Returns the persisted key or the prefix of the rows that a meta key marks, if it is the marker of a group.
pub fn marked_group_rows(key: &[u8]) -> Option<Bytes> {
    let (place, rest) = key.strip_prefix(META_GROUPS)?.split_at_checked(PLACE_BYTES)?;
    let name = rest.strip_prefix(&[MARKER]).filter(|name| name.len() >= size_of::<u128>())?;
    Some([ROWS, place, name].concat().into())
}

/// Returns the start and exclusive end of the meta keys of all groups.
pub fn groups_range() -> (Bytes, Bytes) {
    (Bytes::from_static(META_GROUPS), [META_GROUPS, &[0xff; 2]].concat().into())
}

/// Returns the ranges of a group's objects and of its rows.
pub fn group_ranges(place: Place) -> [Range<Bytes>; 2] {
    let (from, to) = data_range(place.partition, place.namespace, 0);
    let rows = rows_of_trees(&from, &to);
    [from..to, rows.0..rows.1]
}

/// Returns the persisted key of a group's row.
pub fn group_row(place: Place, name: &[u8]) -> Bytes {
    [ROWS, &place_bytes(place), name].concat().into()
}

/// Returns the name of the row which says that a key or one of its fields expires at this Unix millisecond.
pub fn group_deadline_name(deadline_ms: u64, key: &[u8]) -> Bytes {
    [&DEADLINES[..], &deadline_ms.to_be_bytes(), key].concat().into()
}

/// Returns the start and exclusive end of a group's deadline rows from this Unix millisecond on.
pub fn group_deadlines(place: Place, from_ms: u64) -> (Bytes, Bytes) {
    (
        group_row(place, &group_deadline_name(from_ms, &[])),
        rows_range(&group_row(place, &DEADLINES)).1,
    )
}

/// Splits the persisted key of a deadline row into its time and the user's key.
pub fn split_group_deadline(row: &Bytes) -> Option<(u64, Bytes)> {
    let start = ROWS.len() + PLACE_BYTES + DEADLINES.len();
    let time = row.get(start..)?.first_chunk::<8>()?;
    Some((u64::from_be_bytes(*time), row.slice(start + 8..)))
}

/// Whether a group has written the object. Such an object expires only through the group's log.
pub fn is_logged<V>(object: &Object<V>) -> bool {
    match object {
        Object::Lww(version) => {
            version.dot.actor.epoch.serial == LOGGED_SERIAL && !version.is_eviction()
        }
        Object::Collection(it) => {
            it.writers().any(|(actor, _)| actor.epoch.serial == LOGGED_SERIAL)
        }
        Object::Siblings(_) => false,
    }
}
