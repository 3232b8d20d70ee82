//! The names that `OBJECT ENCODING` returns.
//!
//! Moim stores all values of a type in the same way. It reports the encoding that Redis would choose for a new key
//! with the same value, because tools and tests ask for it.

use crate::sets::INTSET_MEMBERS_MAX;
use crate::{Contents, Kind, number};

/// Redis stores a string up to this length together with its header.
const EMBEDDED_BYTES_MAX: usize = 44;

/// The bytes that a listpack adds to a short item.
const PACKED_ITEM_BYTES: usize = 2;

/// The sizes up to which Redis uses a compact encoding. The defaults are those of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// The most fields of a hash in a listpack.
    pub hash_entries: usize,
    /// The most bytes of each name and value of such a hash.
    pub hash_bytes: usize,
    /// The most members of a set in an intset.
    pub intset_entries: usize,
    /// The most members of another set in a listpack.
    pub set_entries: usize,
    /// The most bytes of each member of such a set.
    pub set_bytes: usize,
    /// The most items of a list in a listpack. The values -1 to -5 limit its size to 4 to 64 KiB instead.
    pub list_size: i32,
    /// The most members of a sorted set in a listpack.
    pub sorted_set_entries: usize,
    /// The most bytes of each such member.
    pub sorted_set_bytes: usize,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            hash_entries: 512,
            hash_bytes: 64,
            intset_entries: INTSET_MEMBERS_MAX,
            set_entries: 128,
            set_bytes: 64,
            list_size: -2,
            sorted_set_entries: 128,
            sorted_set_bytes: 64,
        }
    }
}

impl Thresholds {
    /// The encoding of a collection.
    pub fn encoding(&self, contents: &Contents) -> &'static str {
        let elements = || contents.range(0..contents.len());
        let fits = |entries_max, bytes_max| {
            contents.len() <= entries_max
                && elements().all(|it| it.name().len().max(it.value().len()) <= bytes_max)
        };
        let is_intset = || {
            contents.len() <= self.intset_entries
                && elements().all(|member| number::integer(member.name()).is_some())
        };
        let is_short_list = || {
            let (entries_max, bytes_max) = match usize::try_from(self.list_size) {
                Ok(entries_max) => (entries_max.max(1), 8_192),
                Err(_) => (usize::MAX, 2_048 << self.list_size.unsigned_abs().min(5)),
            };
            contents.len() <= entries_max.min(bytes_max / PACKED_ITEM_BYTES)
                && elements().map(|it| it.value().len() + PACKED_ITEM_BYTES).sum::<usize>()
                    < bytes_max
        };
        match contents.kind() {
            Kind::List if is_short_list() => "listpack",
            Kind::List => "quicklist",
            Kind::Counter => "int",
            Kind::Stream => "stream",
            Kind::Bitmap => "raw",
            Kind::Hash if fits(self.hash_entries, self.hash_bytes) => {
                contents.next_field_deadline_ms().map_or("listpack", |_| "listpackex")
            }
            Kind::Set if is_intset() => "intset",
            Kind::Set if fits(self.set_entries, self.set_bytes) => "listpack",
            Kind::Hash | Kind::Set => "hashtable",
            Kind::SortedSet if fits(self.sorted_set_entries, self.sorted_set_bytes) => "listpack",
            Kind::SortedSet => "skiplist",
        }
    }
}

/// The encoding of a collection that is too large for every compact one.
pub fn of_large(kind: Kind) -> &'static str {
    match kind {
        Kind::List => "quicklist",
        Kind::Stream => "stream",
        Kind::Bitmap => "raw",
        Kind::SortedSet => "skiplist",
        _ => "hashtable",
    }
}

/// The encoding of a string.
pub fn of_string(string: &[u8]) -> &'static str {
    match number::integer(string) {
        Some(_) => "int",
        None if string.len() <= EMBEDDED_BYTES_MAX => "embstr",
        None => "raw",
    }
}
