//! The data that [`super::Keys`] exchanges with its caller: stored states and rules in, edits and refusals out.

use bytes::Bytes;
use moim_core::object::{Collection, Contents, Increments, ItemMeta, Kind, Version};
use moim_core::ring::Slot;

use crate::program::Need;
use crate::{Reply, TtlPolicy};

/// A string and its deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The string.
    pub bytes: Bytes,
    /// When it expires, in Unix milliseconds; 0 for never.
    pub expires_ms: u64,
    /// Its Memcached flags and nonce, which are stored with it.
    pub item: ItemMeta,
    /// The nonce of the version that it was loaded from, or 0 if its bytes have been written since.
    pub implied_nonce: u32,
}

impl Value {
    /// A string without Memcached flags.
    pub fn new(bytes: Bytes, expires_ms: u64) -> Self {
        Self { bytes, expires_ms, item: ItemMeta::NONE, implied_nonce: 0 }
    }

    /// The string of a version, if it has one.
    pub fn of(version: &Version) -> Option<Self> {
        let (bytes, implied_nonce) = (version.value()?.clone(), version.implied_nonce());
        Some(Self { bytes, expires_ms: version.expires_ms, item: version.item, implied_nonce })
    }

    /// Whether no command has written the bytes since they were loaded. A value from another node
    /// has no implied nonce, so only its `increments` can show that.
    pub fn is_unchanged(&self, increments: Option<Increments>) -> bool {
        self.implied_nonce != 0 || increments == Some(Increments::default())
    }

    /// Its Memcached CAS token.
    pub fn cas_token(&self) -> u64 {
        self.item_with_nonce().cas_token(&self.bytes)
    }

    /// Its flags, with the nonce that its token is made from.
    pub(crate) fn item_with_nonce(&self) -> ItemMeta {
        match self.item.nonce() {
            0 => ItemMeta::new(self.item.flags(), self.implied_nonce),
            _ => self.item,
        }
    }
}

/// The stored state of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Held {
    /// Nothing.
    #[default]
    Missing,
    /// A string.
    Value(Value),
    /// A string that the caller did not keep, because it had already loaded too many bytes. `DEL` and `EXISTS` work.
    Omitted {
        /// When it expires, in Unix milliseconds; 0 for never.
        expires_ms: u64,
    },
    /// A hash, set, sorted set or list. It counts as missing if it is empty, or if all its fields have expired.
    Collection(Contents),
    /// A collection that the caller did not keep, like [`Held::Omitted`].
    OmittedCollection {
        /// Its type.
        kind: Kind,
        /// When it expires, in Unix milliseconds; 0 for never.
        expires_ms: u64,
    },
    /// A large collection whose elements the caller loads only if a command needs them.
    Stub {
        /// The collection. Only its type, its size and its deadlines are used.
        collection: Collection,
        /// Its [length](Collection::known_length), if that is known.
        length: Option<usize>,
    },
    /// This many concurrent versions, in a `siblings` namespace.
    Siblings(u32),
}

impl Held {
    /// The deadline in Unix milliseconds; 0 if there is none.
    pub fn expires_ms(&self) -> u64 {
        match self {
            Self::Value(Value { expires_ms, .. })
            | Self::Omitted { expires_ms }
            | Self::OmittedCollection { expires_ms, .. } => *expires_ms,
            Self::Collection(contents) => contents.expires_ms(),
            Self::Stub { collection, .. } => collection.expires_ms(),
            Self::Missing | Self::Siblings(_) => 0,
        }
    }

    pub(super) fn key_type(&self) -> Option<KeyType> {
        match self {
            Self::Missing => None,
            Self::Value(_) | Self::Omitted { .. } | Self::Siblings(_) => Some(KeyType::String),
            Self::Collection(contents) => Some(KeyType::of(contents.kind())),
            Self::OmittedCollection { kind, .. } => Some(KeyType::of(*kind)),
            Self::Stub { collection, .. } => collection.kind().map(KeyType::of),
        }
    }

    /// Whether the key has a value at this time, in Unix milliseconds.
    pub fn is_live(&self, now_ms: u64) -> bool {
        match self {
            Self::Missing => false,
            _ if self.unfinished().is_some() => false,
            Self::Stub { collection, .. } => collection.is_live(now_ms),
            Self::Collection(contents) if !contents.has_live_elements(now_ms) => false,
            _ => !(1..=now_ms).contains(&self.expires_ms()),
        }
    }

    /// The bytes that writing this state takes. Of a collection, only the new elements are written.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Value(value) => value.bytes.len() as u64,
            Self::Collection(contents) => contents.written().bytes,
            Self::Missing
            | Self::Omitted { .. }
            | Self::OmittedCollection { .. }
            | Self::Stub { .. }
            | Self::Siblings(_) => 0,
        }
    }

    /// The same state without its string or elements.
    #[must_use]
    pub fn omitted(self) -> Self {
        let expires_ms = self.expires_ms();
        match self {
            Self::Value(_) => Self::Omitted { expires_ms },
            Self::Collection(contents) if contents.is_empty() => Self::Missing,
            Self::Collection(contents) => {
                Self::OmittedCollection { kind: contents.kind(), expires_ms }
            }
            Self::Missing
            | Self::Omitted { .. }
            | Self::OmittedCollection { .. }
            | Self::Stub { .. }
            | Self::Siblings(_) => self,
        }
    }
}

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// A string.
    String,
    /// A hash, set, sorted set or list.
    Collection(Kind),
}

impl KeyType {
    /// All types. Their order is part of the peer protocol.
    pub const ALL: [Self; 6] = [
        Self::String,
        Self::Collection(Kind::Hash),
        Self::Collection(Kind::Set),
        Self::Collection(Kind::SortedSet),
        Self::Collection(Kind::List),
        Self::Collection(Kind::Stream),
    ];

    /// The type that clients see for a collection of this kind.
    pub fn of(kind: Kind) -> Self {
        if kind == Kind::Bitmap { Self::String } else { Self::Collection(kind) }
    }

    /// The type with this name, in any case.
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|it| name.eq_ignore_ascii_case(it.name().as_bytes()))
    }

    /// The name that `TYPE` returns.
    pub fn name(self) -> &'static str {
        match self {
            Self::String | Self::Collection(Kind::Counter | Kind::Bitmap) => "string",
            Self::Collection(Kind::Hash) => "hash",
            Self::Collection(Kind::Set) => "set",
            Self::Collection(Kind::SortedSet) => "zset",
            Self::Collection(Kind::List) => "list",
            Self::Collection(Kind::Stream) => "stream",
        }
    }
}

/// Whether a namespace can store collections, or the reason that it cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Collections {
    /// It can.
    Allowed,
    /// The namespace keeps siblings, which are always strings.
    Siblings,
}

/// The settings of a namespace that commands must follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// How long values live.
    pub ttl: TtlPolicy,
    /// A refresh is skipped if it adds less than this share of its time to live. 0 skips none.
    pub refresh_slack_percent: u8,
    /// Whether an addition writes a member that exists already. It then wins over a removal on the other side of a split.
    pub rewrites_members: bool,
    /// The most bytes of a key together with its string, or with one element of its collection.
    pub pair_bytes_max: u64,
    /// The most keys and elements of one program.
    pub limits: super::SizeLimits,
    /// The most bytes that the names of one program's keys may take together.
    pub name_bytes_max: u64,
    /// The most memory that the decoded elements of one unpaged collection may take, in bytes.
    pub collection_bytes_max: u64,
    /// Whether the caller can store [renamed](Contents::renamed) contents. Otherwise `RENAME` copies the elements.
    pub renames_pages: bool,
    /// Bit commands store a string in blocks if it has more bytes, or exceeds the pair limit. `None` allows no blocks.
    pub whole_bitmap_bytes_max: Option<u64>,
    /// The slot that all keys must hash to; `None` allows any key.
    pub slot: Option<Slot>,
    /// Whether a key must be read even if it is only overwritten, as in a `siblings` namespace.
    pub reads_before_writes: bool,
    /// Whether commands may write collections.
    pub collections: Collections,
    /// Set while the namespace rejects new data.
    pub fullness: Option<super::Fullness>,
}

impl Default for Rules {
    fn default() -> Self {
        let ttl = TtlPolicy::default();
        Self {
            ttl,
            refresh_slack_percent: 0,
            rewrites_members: false,
            limits: super::SizeLimits::SMALL,
            name_bytes_max: 64 << 20,
            pair_bytes_max: 1 << 20,
            collection_bytes_max: u64::MAX,
            renames_pages: false,
            whole_bitmap_bytes_max: None,
            slot: None,
            reads_before_writes: false,
            collections: Collections::Allowed,
            fullness: None,
        }
    }
}

/// Why Moim does not run a program that Redis would run. The whole program is undone, even if a script catches the error.
#[derive(Clone, Debug, PartialEq)]
pub enum Refusal {
    /// A key and its value would exceed the namespace's limit.
    TooLarge {
        /// Bytes of the key and the value.
        pair_bytes: u64,
        /// The limit.
        limit_bytes: u64,
    },
    /// A key has several siblings, and the command needs one value.
    Conflict {
        /// How many.
        siblings: u32,
    },
    /// The program needs a value that is [`Held::Omitted`] or [`Held::OmittedCollection`], or more of a [`Held::Stub`].
    Omitted,
    /// The program can run once the client's node supplies this.
    Needs(Need),
    /// The program would add data to a namespace that is full.
    Full(super::Fullness),
    /// Any other reason, as the error reply for the client.
    Other(Reply),
}

/// A change to one key that the caller has to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// The client with `NOLOOP` that made the whole change, if there is one.
    pub author: Option<crate::trace::Caller>,
    /// The key.
    pub key: Bytes,
    /// Its new value.
    pub value: NewValue,
    /// Whether a program overwrote or deleted the key without looking at it. Otherwise the edit is a revision of what
    /// was loaded. The key of a collection has always been loaded, even if its edit is independent.
    pub independent: bool,
    /// False for the deletion of a key that held nothing. `WATCH` does not count that as a change.
    pub changed: bool,
    /// The increments that lead from the loaded state to the new string, if no other write changed its bytes.
    pub increments: Option<Increments>,
}

impl Edit {
    /// Whether the edit changes only the deadline of the loaded string.
    pub fn is_refresh(&self) -> bool {
        !self.independent
            && matches!(&self.value, NewValue::String(it) if it.is_unchanged(self.increments))
    }
}

/// The value that an [`Edit`] gives to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewValue {
    /// The key is deleted.
    Deleted,
    /// A string.
    String(Value),
    /// A collection, with the record of the elements that were added and removed. An empty collection is not a deletion:
    /// it removes only the elements that were read.
    Collection(Contents),
}

#[cfg(test)]
impl NewValue {
    /// The string, if the value is one.
    pub(crate) fn into_string(self) -> Option<Value> {
        if let Self::String(value) = self { Some(value) } else { None }
    }
}
