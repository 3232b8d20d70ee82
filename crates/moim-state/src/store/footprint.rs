//! The size of one object or one tree, by expiry slice.
//!
//! Compaction drops expired values without telling the node. So sizes are kept by slice, and a slice stops counting when
//! it leaves the Merkle trees.

use moim_core::merkle::Slice;
use moim_core::object::Header;
use moim_protocol::keyspace;
use moim_protocol::limits::{KEY_OVERHEAD_BYTES, Size};
use moim_protocol::stored::StoredObject;
use moim_protocol::summary::{Form, Summary};
use smallvec::SmallVec;

/// A count can be negative until its tree has been counted for the first time.
fn at_least_zero(count: i64) -> u64 {
    count.max(0).unsigned_abs()
}

#[inline]
fn key_bytes(data_key: &[u8]) -> u64 {
    data_key.len().saturating_sub(keyspace::PREFIX_BYTES) as u64 + KEY_OVERHEAD_BYTES
}

#[inline]
fn size_of_one(key_bytes: u64, value_bytes: u64, lasting_bytes: u64) -> Size {
    Size {
        keys: 1,
        bytes: key_bytes.wrapping_add(value_bytes).cast_signed(),
        lasting_bytes: lasting_bytes.cast_signed(),
    }
}

/// Sizes by expiry slice. `None` stands for tombstones and the remains of expired values. No entry is zero.
#[derive(Clone, Debug, Default)]
pub struct Footprint(SmallVec<(Option<Slice>, Size), 2>);

impl Footprint {
    /// Visits the sizes of an object with this persisted key, whose record has `record_bytes`.
    #[inline]
    fn visit(
        data_key: &[u8],
        object: &Header,
        record_bytes: usize,
        mut add: impl FnMut(Option<Slice>, Size),
    ) {
        if keyspace::is_hidden(data_key) {
            return;
        }
        let key_bytes = key_bytes(data_key);
        let size = |value_bytes, lasting_bytes| size_of_one(key_bytes, value_bytes, lasting_bytes);
        let (slice, size) = match object {
            Header::Lww(version) => {
                let value_bytes = record_bytes.saturating_sub(version.header_bytes()) as u64;
                (version.value().map(|()| Slice::of(version)), size(value_bytes, key_bytes))
            }
            // An expired collection keeps its elements until it is shrunk or forgotten.
            Header::Collection(it) => {
                let bytes = object
                    .large()
                    .map_or(0, |large| large.size().bytes)
                    .wrapping_add(record_bytes as u64);
                let slice =
                    it.kind().map(|_| Slice::of_life(it.written().millis(), it.expires_ms()));
                (slice, size(bytes, key_bytes.wrapping_add(bytes)))
            }
            Header::Siblings(siblings) => {
                for (version, value) in
                    siblings.versions().iter().filter_map(|it| Some((it, it.value()?)))
                {
                    add(Some(Slice::of(version)), size(value.len() as u64, 0));
                }
                return;
            }
        };
        // A consistent group deletes its expired keys itself.
        let slice = if keyspace::is_logged(object) { Some(Slice::NEVER) } else { slice };
        add(slice, if slice.is_some() { size } else { size.expired() });
    }

    /// Adds the difference that the replacement of an object makes. `old` has the header and the length of the record.
    pub(super) fn add_change(
        &mut self,
        data_key: &[u8],
        old: Option<(&Header, usize)>,
        new: Option<&StoredObject>,
    ) {
        // Many writes replace a string with one of the same size.
        if let Some((Header::Lww(old), old_bytes)) = old
            && let Some(StoredObject { header: Header::Lww(new), encoded }) = new
            && (old.expires_ms, new.expires_ms) == (0, 0)
            && old.value().is_some()
            && new.value().is_some()
            && old_bytes + new.header_bytes() == encoded.len() + old.header_bytes()
        {
            return;
        }
        if let Some(new) = new {
            Self::visit(data_key, &new.header, new.encoded.len(), |slice, size| {
                self.add(slice, size);
            });
        }
        if let Some((old, bytes)) = old {
            Self::visit(data_key, old, bytes, |slice, size| _ = self.add(slice, size.negative()));
        }
    }

    pub fn of(data_key: &[u8], stored: &StoredObject) -> Self {
        let mut footprint = Self::default();
        footprint.add_change(data_key, None, Some(stored));
        footprint
    }

    /// Returns the same sizes as [`Self::of`] does for the object itself.
    pub fn of_summary(data_key: &[u8], summary: &Summary) -> Self {
        let mut footprint = Self::default();
        if keyspace::is_hidden(data_key) {
            return footprint;
        }
        let key_bytes = key_bytes(data_key);
        for (version, value_bytes) in &summary.versions {
            let lasting_bytes = match summary.form {
                Form::Lww => key_bytes,
                Form::Collection { .. } => key_bytes.wrapping_add(*value_bytes),
                Form::Siblings { .. } => 0,
            };
            let size = size_of_one(key_bytes, *value_bytes, lasting_bytes);
            let slice = if summary.is_logged {
                Some(Slice::NEVER)
            } else {
                version.value().map(|()| Slice::of(version))
            };
            footprint.add(slice, if slice.is_some() { size } else { size.expired() });
        }
        footprint
    }

    pub fn entries(&self) -> impl Iterator<Item = (Option<Slice>, Size)> {
        self.0.iter().copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds to one slice, and returns its new size.
    pub(super) fn add(&mut self, slice: Option<Slice>, size: Size) -> Size {
        let at = self.0.iter().position(|(other, _)| *other == slice);
        let sum = at.map_or(size, |at| self.0[at].1.plus(size));
        match (at, sum == Size::default()) {
            (Some(at), false) => self.0[at].1 = sum,
            (Some(at), true) => _ = self.0.swap_remove(at),
            (None, false) => self.0.push((slice, sum)),
            (None, true) => {}
        }
        sum
    }

    pub fn add_all(&mut self, other: &Self) {
        for (slice, size) in other.entries() {
            self.add(slice, size);
        }
    }

    pub(super) fn minus(mut self, other: &Self) -> Self {
        for (slice, size) in other.entries() {
            self.add(slice, size.negative());
        }
        self
    }

    /// The footprint once the slices up to this Unix millisecond have passed.
    #[must_use]
    pub fn after(mut self, passed_ms: u64) -> Self {
        while let Some(at) =
            self.0.iter().position(|(slice, _)| slice.is_some_and(|it| it.has_passed(passed_ms)))
        {
            let (_, size) = self.0.swap_remove(at);
            self.add(None, size.expired());
        }
        self
    }

    fn live(&self) -> Size {
        self.entries()
            .filter(|(slice, _)| slice.is_some())
            .fold(Size::default(), |sum, (_, size)| sum.plus(size))
    }

    pub fn keys(&self) -> u64 {
        at_least_zero(self.live().keys)
    }

    pub fn live_bytes(&self) -> u64 {
        at_least_zero(self.live().bytes)
    }

    /// The bytes including tombstones and the remains of expired values.
    pub fn stored_bytes(&self) -> u64 {
        at_least_zero(self.entries().fold(0, |sum, (_, size)| size.bytes.wrapping_add(sum)))
    }
}
