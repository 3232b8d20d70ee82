//! [`ItemMeta`]: the data that the Memcached protocol keeps beside a value, and the CAS tokens that follow from it.
//!
//! A CAS token is a hash of the value, its flags and a *nonce* of 24 bits. The nonce tells two writes of the same value
//! apart. It is usually derived from the version's stamp. A write stores a nonce if it must return its token before it
//! has a stamp, or if it must keep the token of an earlier version.

use super::Version;

/// The largest nonce. Zero is not a nonce.
const NONCE_MAX: u32 = (1 << 24) - 1;

/// The flags and the stored nonce of a value. Its seven bytes fit into the padding of a [`Header`](super::Header).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ItemMeta(pub(super) [u8; Self::BYTES]);

impl ItemMeta {
    /// The encoded size.
    pub const BYTES: usize = 7;

    /// No flags and no stored nonce. Such a value is encoded without this data.
    pub const NONE: Self = Self([0; Self::BYTES]);

    /// These flags without a stored nonce.
    pub fn of_flags(flags: u32) -> Self {
        Self::new(flags, 0)
    }

    /// These flags and the low 24 bits of this nonce.
    pub fn new(flags: u32, nonce: u32) -> Self {
        let mut bytes = [0; Self::BYTES];
        bytes[..4].copy_from_slice(&flags.to_be_bytes());
        bytes[4..].copy_from_slice(&nonce.to_be_bytes()[1..]);
        Self(bytes)
    }

    /// These flags and a nonce that is made from a random number.
    pub fn with_random_nonce(flags: u32, random: u64) -> Self {
        Self::new(flags, nonce_from(random))
    }

    /// The 32 bits that a client has stored with the value. Clients usually record their serialiser there.
    pub fn flags(self) -> u32 {
        u32::from_be_bytes([self.0[0], self.0[1], self.0[2], self.0[3]])
    }

    /// The stored nonce, or 0 if there is none.
    pub fn nonce(self) -> u32 {
        u32::from_be_bytes([0, self.0[4], self.0[5], self.0[6]])
    }

    /// The same flags without the nonce, for a write that changes or copies the value.
    #[must_use]
    pub fn only_flags(self) -> Self {
        Self::of_flags(self.flags())
    }

    /// The CAS token of `value`. It is never 0, and has 53 bits so that JavaScript clients can hold it in a number.
    pub fn cas_token(self, value: &[u8]) -> u64 {
        let seed = u64::from(self.flags()) << 32 | u64::from(self.nonce());
        (xxhash_rust::xxh3::xxh3_64_with_seed(value, seed) >> 11).max(1)
    }
}

impl<V> Version<V> {
    /// The nonce that counts while the version stores none. Two coordinators can stamp the same time, so the dot is
    /// part of it.
    pub fn implied_nonce(&self) -> u32 {
        let mut bytes = [0; super::encoding::IDENTITY_BYTES];
        super::encoding::put_stamp(&mut bytes.as_mut_slice(), self.stamp());
        nonce_from(xxhash_rust::xxh3::xxh3_64(&bytes))
    }
}

fn nonce_from(random: u64) -> u32 {
    u32::try_from(random % u64::from(NONCE_MAX)).expect("the remainder has 24 bits") + 1
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::super::{Ancestors, Content, Draft, Header, Object, Stamp, is_plain_value};
    use super::*;
    use crate::NodeId;
    use crate::clock::{Actor, Dot, Epoch, Hlc};

    fn version(node: u64, value: &[u8]) -> Version {
        let actor = Actor { node: NodeId(node), epoch: Epoch { run: 1, serial: 0 } };
        Version::of_value(Hlc::from_millis(5), Dot { actor, counter: 1 }, value.to_vec().into())
    }

    proptest! {
        #[test]
        fn flags_and_nonce_survive_encoding(
            value in proptest::collection::vec(any::<u8>(), 0..20),
            (flags, nonce, is_revision) in (any::<u32>(), 1..=NONCE_MAX, any::<bool>()),
            is_refresh in any::<bool>(),
        ) {
            let item = ItemMeta::new(flags, nonce);
            prop_assert_eq!((item.flags(), item.nonce()), (flags, nonce));
            let plain = version(1, &value);
            let base = Stamp { written: Hlc::ZERO, dot: plain.dot };
            let changed = is_refresh.then_some(base);
            let base = is_revision.then(|| Box::new(Ancestors { base, changed }));
            let version = Version { base, item, ..plain };
            let encoded = Object::Lww(version.clone()).encode();
            prop_assert!(is_plain_value(&encoded));
            prop_assert_eq!(Header::of(Header::front(&encoded).unwrap()), Some(Header::Lww(version.header())));
            prop_assert_eq!(&version.header().whole(&encoded), &version);
            for cut in 0..encoded.len() - value.len() {
                prop_assert!(Object::decode(encoded.slice(..cut)).is_err(), "{} bytes of it", cut);
            }
            if !is_revision {
                let draft = Draft::with_item(&value, item);
                prop_assert_eq!((draft.value(), draft.item()), (&value[..], item));
                prop_assert_eq!(&draft.clone().into_value(), &value);
                let blank = Version { item: ItemMeta::NONE, ..version.header() };
                prop_assert_eq!(draft.into_object(blank), (Header::Lww(version.header()), encoded.clone()));
            }
            prop_assert_eq!(Object::decode(encoded), Ok(Object::Lww(version)));
        }
    }

    #[test]
    fn a_value_without_flags_or_nonce_has_one_encoding() {
        assert_eq!(Draft::with_item(b"v", ItemMeta::of_flags(0)), Draft::new(b"v"));
        let flagged = Version { item: ItemMeta::of_flags(1), ..version(1, b"v") };
        let mut encoded = Object::Lww(flagged).encode().to_vec();
        let last_flag_byte = encoded.len() - 5;
        encoded[last_flag_byte] = 0;
        assert!(Object::decode(Bytes::from(encoded)).is_err());
    }

    #[test]
    fn an_expired_value_loses_its_flags() {
        let dropped = Version { item: ItemMeta::of_flags(1), ..version(1, b"v") }.without_value();
        assert_eq!((&dropped.content, dropped.item), (&Content::Dropped, ItemMeta::NONE));
    }

    #[test]
    fn the_token_depends_on_value_flags_and_writer() {
        let token = |node, flags, value: &[u8]| {
            ItemMeta::new(flags, version(node, value).implied_nonce()).cas_token(value)
        };
        let first = token(1, 0, b"v");
        assert!((1..1 << 53).contains(&first));
        assert!(![token(2, 0, b"v"), token(1, 1, b"v"), token(1, 0, b"w")].contains(&first));
    }

    #[test]
    fn a_header_is_no_larger_than_its_siblings() {
        assert_eq!(size_of::<Header>(), size_of::<super::super::Siblings>());
    }
}
