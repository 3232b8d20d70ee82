//! An *abridged* object omits the values that its receiver already has.
//!
//! A string has one value, and a small hash has one for each field. The receiver takes the
//! omitted values from a *base*, which may be any version of the key. A checksum tells it whether
//! the result is the sender's object.
//!
//! ```text
//! abridged  XXH3:u64 of the whole object, count:varint, a step for each of the base's first
//!           values, and the object's last bytes
//! step      0 skips the value. Otherwise (length + 1):varint and the bytes before the value
//! ```
//!
//! From feature level 7 on, a string with a small change has a count of 0, and then a [`splice`] of the base's value.

use std::ops::Range;

use bytes::{BufMut, Bytes};
use moim_core::codec::{Put, Reader};
use moim_core::fingerprint;
use moim_core::object::Header;
use moim_storage::splice;
use smallvec::SmallVec;

use crate::stored::StoredObject;

/// Searching many short elements costs more than sending them. The shortest object that is abridged
/// may have this many.
const ELEMENTS_OF_SHORTEST: usize = 16;

/// Returns the places of an object's values.
fn values(object: &StoredObject, element_bytes_min: usize) -> Option<SmallVec<Range<usize>, 1>> {
    match &object.header {
        Header::Lww(version) => {
            version.value()?;
            Some(std::iter::once(version.header_bytes()..object.encoded.len()).collect())
        }
        Header::Collection(hash) => {
            Some(hash.bodies_in(&object.encoded, element_bytes_min)?.into())
        }
        Header::Siblings(_) => None,
    }
}

/// Returns the value of a string.
fn string_in(object: &StoredObject) -> Option<&[u8]> {
    let Header::Lww(version) = &object.header else { return None };
    version.value()?;
    Some(&object.encoded[version.header_bytes()..])
}

/// Omits the values that `base` has at the same position. Returns `None` unless that saves more
/// than half of `bytes_min`.
pub fn abridge(object: &StoredObject, base: &StoredObject, bytes_min: usize) -> Option<Bytes> {
    let own = values(object, bytes_min / ELEMENTS_OF_SHORTEST)?;
    let pairs = own.into_iter().zip(values(base, 0)?);
    let shared =
        pairs.map(|(own, held)| (object.encoded[own.clone()] == base.encoded[held]).then_some(own));
    omit(&object.encoded, shared, bytes_min)
}

/// Omits the bytes that a changed string shares with `base`. Returns `None` unless they are most of its value.
pub fn abridge_changed(object: &StoredObject, base: &StoredObject) -> Option<Bytes> {
    let (new, old) = string_in(object).zip(string_in(base))?;
    let splice = splice::between(old, &object.encoded, object.encoded.len() - new.len())?;
    Some([&fingerprint(&object.encoded).to_be_bytes()[..], &[0], &splice].concat().into())
}

/// Like [`abridge`], but omits all values.
pub fn abridge_all(object: &StoredObject, bytes_min: usize) -> Option<Bytes> {
    let own = values(object, bytes_min / ELEMENTS_OF_SHORTEST)?;
    omit(&object.encoded, own.into_iter().map(Some), bytes_min)
}

/// `shared` has an item for each value of the base: its place in `encoded`, if it is omitted.
fn omit(
    encoded: &[u8],
    shared: impl ExactSizeIterator<Item = Option<Range<usize>>>,
    bytes_min: usize,
) -> Option<Bytes> {
    let mut out = Vec::with_capacity(256);
    out.put_u64(0);
    out.put_varint(shared.len() as u64);
    let mut copied = 0;
    let mut saved_bytes = 0;
    for place in shared {
        if let Some(own) = place {
            out.put_varint((own.start - copied + 1) as u64);
            out.put_slice(&encoded[copied..own.start]);
            copied = own.end;
            saved_bytes += own.len();
        } else {
            out.put_u8(0);
        }
    }
    if saved_bytes <= bytes_min / 2 {
        return None;
    }
    out.put_slice(&encoded[copied..]);
    out[..8].copy_from_slice(&fingerprint(encoded).to_be_bytes());
    Some(out.into())
}

/// Returns the whole object, if `base` has the omitted values. Only a mutation clears `verifies`.
pub fn restore(abridged: &Bytes, base: &StoredObject, verifies: bool) -> Option<Bytes> {
    let held = values(base, 0)?;
    let mut reader = Reader::new(abridged.clone());
    let checksum = reader.u64("checksum").ok()?;
    let count = reader.count("number of values", held.len()).ok()?;
    let whole = if count == 0 {
        splice::apply(&reader.rest(), string_in(base)?)?
    } else {
        let mut whole = Vec::with_capacity(abridged.len() + base.encoded.len());
        for value in held.into_iter().take(count) {
            if let Some(length) = reader.count("step", usize::MAX).ok()?.checked_sub(1) {
                whole.put_slice(&reader.take("bytes before a value", length).ok()?);
                whole.put_slice(&base.encoded[value]);
            }
        }
        whole.put_slice(&reader.rest());
        whole
    };
    // Caches count the length of the bytes, so they must not have spare capacity.
    (fingerprint(&whole) == checksum || !verifies).then(|| whole.into_boxed_slice().into())
}

#[cfg(test)]
pub(crate) mod tests {
    use moim_core::NodeId;
    use moim_core::clock::{Actor, Dot, Epoch, Hlc};
    use moim_core::object::{Object, Version};
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn string(written_ms: u64, byte: u8) -> StoredObject {
        string_of(written_ms, vec![byte; 2_048])
    }

    pub(crate) fn string_of(written_ms: u64, value: Vec<u8>) -> StoredObject {
        let actor = Actor { node: NodeId(7), epoch: Epoch { run: 9, serial: 0 } };
        let dot = Dot { actor, counter: 1 };
        let value = Bytes::from(value);
        StoredObject::new(Object::Lww(Version::of_value(Hlc::from_millis(written_ms), dot, value)))
    }

    #[test]
    fn any_version_with_the_same_value_restores_the_object() {
        let object = string(3, 7);
        let abridged = abridge(&object, &string(2, 7), 768).unwrap();
        assert_eq!(abridged.len(), 64);
        assert_eq!(restore(&abridged, &string(2, 8), true), None);
        assert_eq!(restore(&abridged, &string(1, 7), true), Some(object.encoded));
    }

    #[test]
    fn a_changed_value_is_not_omitted() {
        assert_eq!(abridge(&string(3, 7), &string(2, 8), 0), None);
    }

    #[test]
    fn a_small_change_is_restored_only_from_a_base_with_the_other_bytes() {
        let object = string_of(3, [&[7; 2_048][..], b"more"].concat());
        let abridged = abridge_changed(&object, &string(2, 7)).unwrap();
        assert!(abridged.len() < 100);
        assert_eq!(abridge_changed(&object, &string(2, 8)), None);
        assert_eq!(restore(&abridged, &string(2, 8), true), None);
        assert_eq!(restore(&abridged, &string(1, 7), true), Some(object.encoded));
    }

    proptest! {
        #[test]
        fn malformed_bytes_are_rejected(bytes in prop::collection::vec(0_u8..4, 0..20)) {
            prop_assert_eq!(restore(&bytes.into(), &string(1, 7), true), None);
        }
    }
}
