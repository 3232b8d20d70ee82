//! Expiry slices. Versions that expire at about the same time are summed together, so that they can be dropped from the
//! Merkle tree together.

use crate::object::Version;

/// A group of versions whose deadlines fall in the same interval and whose lifetimes are similar.
///
/// The slice depends only on the version's own timestamps, so all replicas assign a version to the same slice. Its
/// width is a power of two between a sixteenth and an eighth of the lifetime. That is narrow enough for expired data to
/// leave comparisons soon, and wide enough that a namespace with a single TTL has only about a dozen slices. Slices
/// sort by their end time, so those that have passed come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slice {
    end_ms: u64,
    class: u8,
}

/// A slice's width is the lifetime divided by this number, rounded down to a power of two.
const SLICES_PER_LIFE: u64 = 8;

/// The minimum width of a slice. Clocks differ by more than this, so narrower slices would never be compared.
const WIDTH_MS_MIN: u64 = 1 << 10;

const _: () = assert!(WIDTH_MS_MIN.is_power_of_two(), "a class is the logarithm of a width");

/// The class of [`Slice::NEVER`]. No real width has this logarithm.
const CLASS_NEVER: u8 = 64;

impl Slice {
    /// The slice for versions that never expire.
    pub const NEVER: Self = Self { end_ms: u64::MAX, class: CLASS_NEVER };

    /// Returns the slice that a version belongs to.
    #[inline]
    pub fn of<V>(version: &Version<V>) -> Self {
        Self::of_life(version.written.millis(), version.expires_ms)
    }

    /// Returns the slice for a version with these write and expiry times, in Unix milliseconds. An expiry of 0 means
    /// never.
    #[inline]
    pub fn of_life(written_ms: u64, expires_ms: u64) -> Self {
        if expires_ms == 0 {
            return Self::NEVER;
        }
        let life_ms = expires_ms.saturating_sub(written_ms);
        let class = (life_ms / SLICES_PER_LIFE).max(WIDTH_MS_MIN).ilog2();
        let end_ms = ((expires_ms >> class) + 1).checked_mul(1 << class);
        let class = u8::try_from(class).expect("a logarithm of 64 bits is below 64");
        let slice = Self { end_ms: end_ms.unwrap_or(u64::MAX), class };
        debug_assert!(slice.end_ms >= expires_ms, "a slice ends before its version expires");
        slice
    }

    /// Rebuilds a slice from [`Self::end_ms`] and [`Self::class`]. Returns `None` if no version could have that class.
    pub fn from_parts(end_ms: u64, class: u8) -> Option<Self> {
        let slice = Self { end_ms, class };
        let narrowest = u8::try_from(WIDTH_MS_MIN.ilog2()).unwrap_or(u8::MAX);
        (slice == Self::NEVER || (narrowest..CLASS_NEVER).contains(&class)).then_some(slice)
    }

    /// Returns the time by which all its versions have expired, in Unix milliseconds.
    pub fn end_ms(self) -> u64 {
        self.end_ms
    }

    /// Returns the earliest time at which one of its versions can expire, in Unix milliseconds.
    pub fn begin_ms(self) -> u64 {
        if self == Self::NEVER { u64::MAX } else { self.end_ms.saturating_sub(1 << self.class) }
    }

    /// Returns the base-2 logarithm of its width in milliseconds.
    pub fn class(self) -> u8 {
        self.class
    }

    /// Whether all its versions have expired at `wall_ms`.
    pub fn has_passed(self, wall_ms: u64) -> bool {
        self.end_ms <= wall_ms && self != Self::NEVER
    }

    /// Returns the leaf for a key hash. It uses the hash's leading bits, so that a leaf covers a contiguous range of
    /// keys: eight bits for versions that never expire, and four for the others, which are already spread over a dozen
    /// slices.
    #[inline]
    pub(super) fn leaf(self, key_hash: u32) -> u8 {
        let [first, ..] = key_hash.to_be_bytes();
        if self == Self::NEVER { first } else { first >> 4 }
    }

    /// Returns the group that a leaf belongs to. In every slice, this is the first four bits of the key hash.
    pub(super) fn group(self, leaf: u8) -> usize {
        usize::from(if self == Self::NEVER { leaf >> 4 } else { leaf & 0x0f })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;
    use crate::clock::{Actor, Dot, Epoch, Hlc};
    use crate::object::Content;
    use bytes::Bytes;
    use proptest::prelude::*;

    fn version(written_ms: u64, expires_ms: u64) -> Version {
        let actor = Actor { node: NodeId(1), epoch: Epoch { run: 1, serial: 0 } };
        Version {
            written: Hlc::from_millis(written_ms),
            dot: Dot { actor, counter: 1 },
            created_ms: 0,
            expires_ms,
            content: Content::Value(Bytes::new()),
            base: None,
            item: crate::object::ItemMeta::NONE,
        }
    }

    proptest! {
        #[test]
        fn a_slice_passes_after_its_versions_and_not_long_after(
            written_ms in 0_u64..1 << 48,
            life_ms in 1_u64..1 << 40,
        ) {
            let slice = Slice::of(&version(written_ms, written_ms + life_ms));
            let late_ms = slice.end_ms() - (written_ms + life_ms);
            prop_assert!(late_ms > 0, "a slice passed before its version's deadline");
            prop_assert!(late_ms <= (life_ms / SLICES_PER_LIFE).max(WIDTH_MS_MIN));
            prop_assert!(slice.begin_ms() <= written_ms + life_ms);
            prop_assert!(!slice.has_passed(slice.end_ms() - 1));
            prop_assert!(slice.has_passed(slice.end_ms()));
            prop_assert_eq!(Slice::from_parts(slice.end_ms(), slice.class()), Some(slice));
        }

        #[test]
        fn any_stamps_have_a_slice(written: u64, expires_ms: u64) {
            let slice = Slice::of(&version(written, expires_ms));
            prop_assert!(slice.end_ms() >= expires_ms);
        }
    }

    #[test]
    fn the_slice_of_values_without_expiry_never_passes() {
        assert_eq!(Slice::of(&version(5, 0)), Slice::NEVER);
        assert!(!Slice::NEVER.has_passed(u64::MAX));
        assert_eq!(Slice::from_parts(u64::MAX, CLASS_NEVER), Some(Slice::NEVER));
        assert_eq!(Slice::from_parts(1, CLASS_NEVER), None);
        assert_eq!(Slice::from_parts(1, 3), None);
    }

    #[test]
    fn sessions_of_one_ttl_have_about_a_dozen_slices() {
        let ttl_ms = 28 * 60_000;
        let mut slices: Vec<_> = (0..ttl_ms / 1_000)
            .map(|s| Slice::of(&version(s * 1_000, s * 1_000 + ttl_ms)))
            .collect();
        slices.dedup();
        assert!((8..=17).contains(&slices.len()), "{}", slices.len());
    }
}
