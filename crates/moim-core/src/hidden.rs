//! Hidden keys, in which nodes store the state of commands across slots.
//!
//! A hidden key is replicated, repaired and moved like any other key of its slot. Clients cannot use it, and it is not
//! listed, counted or backed up. Its name is a hash tag of two bytes, a fixed marker, a kind and an id.
//! The key of a step within one data centre names that [`Region`] before its id.
//!
//! A *staging key* holds a collection that an import or a copy has not finished. It is not listed, counted or backed up either.
//! Otherwise it is an ordinary key: it can be large, it counts against size limits, and it expires.

use bytes::Bytes;

use crate::ring::Slot;

/// The end of the hash tag, and bytes that no client's key has by chance.
const MARKER: &[u8] = b"}\0moim\xff\x9d\x1c\xe7\x42\xb8\x05";
const MARKER_START: usize = 3;
const KIND_START: usize = MARKER_START + MARKER.len();

/// The marker of a staging key. It has the length of [`MARKER`].
const STAGING_MARKER: &[u8] = b"}\0moim\xff\x9d\x1c\xe7\x42\xb8\x06";

/// The bit of the kind that says that a region follows.
const REGIONAL: u8 = 0x80;

/// A data centre, as a hidden key names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Region([u8; 8]);

impl Region {
    /// The region with this name.
    pub fn named(name: &str) -> Self {
        Self(crate::fingerprint(name.as_bytes()).to_be_bytes())
    }

    /// The region of a hidden key, unless all regions share the key.
    #[inline]
    pub fn of_key(key: &[u8]) -> Option<Self> {
        if !is_hidden(key) || key.get(KIND_START)? & REGIONAL == 0 {
            return None;
        }
        key[KIND_START + 1..].first_chunk().copied().map(Self)
    }
}

/// The contents of a hidden key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Hidden {
    /// The lock table of a slot.
    Locks = b'l',
    /// The writes of a committed wide step.
    Record = b'c',
    /// The outcome of a request that may be sent again.
    Receipt = b'r',
    /// The keys and writes of a wide step in one group.
    Part = b'p',
}

impl Hidden {
    /// Returns the key of this kind in a slot.
    pub fn key(self, slot: Slot, id: &[u8]) -> Bytes {
        [&b"{"[..], &tag_of(slot), MARKER, &[self as u8], id].concat().into()
    }

    /// The same for a key that may belong to a region.
    pub fn key_in(self, region: Option<Region>, slot: Slot, id: &[u8]) -> Bytes {
        let Some(Region(region)) = region else { return self.key(slot, id) };
        [&b"{"[..], &tag_of(slot), MARKER, &[self as u8 | REGIONAL], &region, id].concat().into()
    }

    /// Whether a key is of this kind.
    #[inline]
    pub fn matches(self, key: &[u8]) -> bool {
        is_hidden(key) && key.get(KIND_START).is_some_and(|kind| kind & !REGIONAL == self as u8)
    }
}

/// Whether a key is hidden from clients.
#[inline]
pub fn is_hidden(key: &[u8]) -> bool {
    key.get(MARKER_START..KIND_START) == Some(MARKER)
}

/// Returns the staging key for the value with this token. It is in the slot of `key`.
pub fn staging_key(key: &[u8], token: u64) -> Bytes {
    [&b"{"[..], &tag_of(Slot::of_key(key)), STAGING_MARKER, &token.to_be_bytes(), key]
        .concat()
        .into()
}

/// Whether a key is a hidden key or a staging key. Listings, counts and events leave such keys out.
#[inline]
pub fn is_unlisted(key: &[u8]) -> bool {
    key.get(MARKER_START..KIND_START).is_some_and(|it| it == MARKER || it == STAGING_MARKER)
}

/// Returns a hash tag of the slot. It runs the CRC backwards from the four checksums that give this slot.
fn tag_of(slot: Slot) -> [u8; 2] {
    let undo_bit = |crc: u16, _| if crc & 1 == 0 { crc >> 1 } else { (crc ^ 0x1021) >> 1 | 0x8000 };
    let mut tags =
        (0..4_u16).map(|high| (0..16).fold(high << 14 | slot.get(), undo_bit).to_be_bytes());
    tags.find(|tag| !tag.contains(&b'}')).expect("a test checks all slots")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::SLOTS;

    #[test]
    fn every_slot_has_hidden_keys() {
        for slot in (0..SLOTS).filter_map(Slot::new) {
            let key = Hidden::Record.key(slot, b"{id}");
            assert_eq!(Slot::of_key(&key), slot);
            assert!(Hidden::Record.matches(&key) && !Hidden::Locks.matches(&key));
            let region = Some(Region::named("seoul"));
            let regional = Hidden::Record.key_in(region, slot, b"{id}");
            assert!(Hidden::Record.matches(&regional) && Slot::of_key(&regional) == slot);
            assert_eq!([&key, &regional].map(|it| Region::of_key(it)), [None, region]);
        }
        assert!(!is_hidden(b"{ab}moim and some more bytes"));
    }
}
