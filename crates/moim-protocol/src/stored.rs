//! An encoded object together with its decoded header. Replicas store objects in this form, and nodes send its bytes to
//! each other.

use bytes::Bytes;
use moim_core::codec::DecodeError;
use moim_core::object::{Content, Header, OBJECT_BYTES_MAX, Object, Version};

/// An object's encoded bytes and its decoded header. Any values in the header share the allocation of the bytes.
#[derive(Clone, Debug)]
pub struct StoredObject {
    /// The decoded header.
    pub header: Header,
    /// The bytes of the object.
    pub encoded: Bytes,
}

impl StoredObject {
    /// Encodes an object.
    pub fn new(object: Object) -> Self {
        let encoded = object.encode();
        // Decode the object again, so that its values are slices of the encoded bytes and are
        // stored only once.
        let header = match (Self::decode(encoded.clone()), object) {
            (Ok(stored), _) => stored.header,
            (Err(_too_long), Object::Siblings(siblings)) => Header::Siblings(siblings),
            (Err(_too_long), Object::Collection(collection)) => Header::Collection(collection),
            (Err(_too_long), Object::Lww(_)) => {
                Header::of(&encoded).expect("the bytes encode a single version")
            }
        };
        Self { header, encoded }
    }

    /// Encodes an object, or returns `None` if the result could not be decoded again, usually because it exceeds
    /// [`OBJECT_BYTES_MAX`].
    ///
    /// Each side of a network partition can hold as many siblings as fit, so that their union is too large. Each side
    /// then keeps its own siblings, and nothing is lost, until a client that has read both resolves them.
    pub fn readable(object: &Object) -> Option<Self> {
        let values = object.versions().iter().filter_map(Version::value);
        // Check the size before copying the values.
        let is_too_large = values.map(Bytes::len).sum::<usize>() > OBJECT_BYTES_MAX;
        if is_too_large { None } else { Self::decode(object.encode()).ok() }
    }

    /// Whether other replicas could decode the object.
    pub fn is_readable(&self) -> bool {
        Self::decode(self.encoded.clone()).is_ok()
    }

    /// Decodes the header of an encoded object.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let header = match Header::of(&encoded).filter(|_| encoded.len() <= OBJECT_BYTES_MAX) {
            Some(header) => header,
            None => match Object::decode(encoded.clone())? {
                Object::Siblings(siblings) => Header::Siblings(siblings),
                Object::Collection(collection) => Header::Collection(collection),
                Object::Lww(_) => unreachable!("its header was read"),
            },
        };
        Ok(Self { header, encoded })
    }

    /// Returns its encoded size, including the elements of a large collection.
    pub fn total_bytes(&self) -> u64 {
        self.encoded.len() as u64 + self.header.large().map_or(0, |large| large.size().bytes)
    }

    /// Whether a reader finds a value at `wall_ms`. This decodes no element.
    #[inline]
    pub fn is_live(&self, wall_ms: u64) -> bool {
        match &self.header {
            Header::Collection(collection) => collection.is_live(wall_ms),
            header => header.created_ms(wall_ms).is_some(),
        }
    }

    /// Returns the object with its values.
    pub fn whole(&self) -> Object {
        match &self.header {
            Header::Lww(version) => Object::Lww(version.whole(&self.encoded)),
            Header::Siblings(siblings) => Object::Siblings(siblings.clone()),
            Header::Collection(collection) => Object::Collection(collection.clone()),
        }
    }

    /// Returns the versions that are visible to a reader at `wall_ms`, in Unix milliseconds. A collection appears as
    /// one version with an empty value, and a counter as its string.
    pub fn live(&self, wall_ms: u64) -> Vec<Version> {
        match &self.header {
            Header::Lww(version) if version.is_live(wall_ms) => vec![version.whole(&self.encoded)],
            Header::Collection(collection) if collection.is_live(wall_ms) => {
                vec![collection.as_string().unwrap_or_else(|| without_bytes(collection.summary()))]
            }
            Header::Lww(_) | Header::Collection(_) => Vec::new(),
            Header::Siblings(siblings) => {
                let versions = siblings.versions().iter();
                versions.filter(|version| version.is_live(wall_ms)).cloned().collect()
            }
        }
    }
}

/// Returns a version whose value, if it has one, is empty.
pub fn without_bytes(header: Version<()>) -> Version {
    let Version { written, dot, created_ms, expires_ms, content, base, item } = header;
    let content = match content {
        Content::Value(()) => Content::Value(Bytes::new()),
        Content::Deleted => Content::Deleted,
        Content::Dropped => Content::Dropped,
    };
    Version { written, dot, created_ms, expires_ms, content, base, item }
}

#[cfg(test)]
mod tests {
    use moim_core::NodeId;
    use moim_core::clock::{Actor, Dot, Epoch, Hlc};

    use super::*;

    #[test]
    fn the_header_holds_the_times_and_the_bytes_hold_the_value() {
        let actor = Actor { node: NodeId(7), epoch: Epoch { run: 9, serial: 0 } };
        let (written, dot) = (Hlc::from_millis(5), Dot { actor, counter: 1 });
        let object = Object::Lww(Version::of_value(written, dot, Bytes::from(vec![7; 2_048])));
        let stored = StoredObject::new(object.clone());
        assert_eq!(stored.header.digest(), object.digest());
        assert!(object.covers(&stored.header) && stored.header.covers(&object));
        assert_eq!(stored.whole(), object);
        assert!(StoredObject::decode(stored.encoded.slice(..20)).is_err());
        let mut long = stored.encoded.to_vec();
        long.resize(OBJECT_BYTES_MAX + 1, 7);
        assert!(StoredObject::decode(long.into()).is_err(), "the object is too long to decode");
    }
}
