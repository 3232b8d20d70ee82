//! The names that `OBJECT ENCODING` returns.
//!
//! Moim stores all values of a type in the same way. It reports the encoding that Redis 7.0 would choose for a new key
//! with the same value, because tools and tests ask for it.

use crate::sets::INTSET_MEMBERS_MAX;
use crate::{Contents, Kind, number};

/// Redis stores a string up to this length together with its header.
const EMBEDDED_BYTES_MAX: usize = 44;

/// The sizes up to which Redis uses a compact encoding. The defaults are those of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// The most fields of a hash in a listpack.
    pub hash_entries: usize,
    /// The most bytes of each name and value of such a hash.
    pub hash_bytes: usize,
    /// The most members of a set in an intset.
    pub intset_entries: usize,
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
        match contents.kind() {
            Kind::List => "quicklist",
            Kind::Counter => "int",
            Kind::Stream => "stream",
            Kind::Hash if fits(self.hash_entries, self.hash_bytes) => {
                contents.next_field_deadline_ms().map_or("listpack", |_| "listpackex")
            }
            Kind::Set if is_intset() => "intset",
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
