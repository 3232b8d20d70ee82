//! The result of a read, and the state that commands see in it.

use moim_commands::{Held, KeyType, Value};
use moim_core::object::{Bitmap, Collection, Content, Context, ItemMeta, Version};

/// The most bytes of a collection that a node fetches for a client, in order to work on all its elements.
pub const COPIED_BYTES_MAX: u64 = 16 << 20;

/// The result of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The context that covers the versions read, or `None` if the key was never written. Deleted
    /// and expired keys have a context too. In a consistent namespace it is always present, and holds
    /// the time of the log at the read.
    pub context: Option<Context>,
    /// The live versions. Only a `siblings` namespace can have more than one. A collection has one
    /// version, with its times and an empty value.
    pub versions: Vec<Version>,
    /// The hash, set, sorted set or list, if the key holds one. A large one may lack its elements.
    pub collection: Option<Collection>,
    /// Whether a replica that the result depended on had to read its disk, or was so slow that
    /// another replica was asked instead.
    pub from_disk: bool,
    /// When the read began, in Unix milliseconds, if it has found a hash whose fields can expire. Otherwise 0.
    pub begun_ms: u64,
}

impl Found {
    /// The type of the key's value, if it has one.
    pub fn key_type(&self) -> Option<KeyType> {
        match &self.collection {
            Some(collection) => collection.kind().map(KeyType::of),
            None => (!self.versions.is_empty()).then_some(KeyType::String),
        }
    }

    /// The mark of a collection that an import or a restore has written only in part.
    pub fn unfinished(&self) -> Option<moim_commands::transfer::Unfinished> {
        moim_commands::transfer::Unfinished::of_deadline(self.collection.as_ref()?.expires_ms())
    }

    /// Shows a key as missing until an import or a restore has written its last part.
    pub fn hide_unfinished(&mut self) {
        if self.unfinished().is_some() {
            (self.collection, self.versions) = (None, Vec::new());
        }
    }

    /// The state that commands see for the key.
    pub fn held(&self) -> Held {
        match (&self.collection, &self.versions[..]) {
            (Some(collection), _) if !collection.has_elements() => omitted(collection),
            (Some(collection), _) => Held::Collection(collection.contents()),
            (None, []) => Held::Missing,
            (None, [version]) => Value::of(version).map_or(Held::Missing, Held::Value),
            (None, several) => Held::Siblings(u32::try_from(several.len()).unwrap_or(u32::MAX)),
        }
    }

    /// Like [`Self::held`], but omits a large collection that this node would have to index first. It may read pages, so it
    /// must run in an attempt.
    fn held_if_cheap(&self) -> Held {
        match &self.collection {
            Some(it) if it.is_large() && !it.is_indexed() && !it.is_paged() => omitted(it),
            _ => self.held(),
        }
    }

    /// Like [`Self::held`], but omits the value.
    pub fn omitted(&self) -> Held {
        self.collection.as_ref().map_or_else(|| self.held().omitted(), omitted)
    }

    /// Like `held_if_cheap`. If the command only looks up this `name`, the other elements may be left out.
    pub fn held_for(&self, name: Option<&[u8]>) -> Held {
        let excerpt = name.and_then(|name| self.collection.as_ref()?.excerpt(name));
        excerpt.map_or_else(|| self.held_if_cheap(), Held::Collection)
    }

    /// Whether the key holds a large collection whose elements only an [`Action::Fetch`](crate::request::Action::Fetch)
    /// would bring.
    pub fn lacks_elements(&self) -> bool {
        self.collection.as_ref().is_some_and(|it| !it.is_resident()) && !self.is_too_large_to_copy()
    }

    /// Whether the key holds a collection with more than [`COPIED_BYTES_MAX`].
    pub fn is_too_large_to_copy(&self) -> bool {
        self.collection
            .as_ref()
            .is_some_and(|it| it.is_large() && it.size().bytes > COPIED_BYTES_MAX)
    }

    /// Whether the key holds a bitmap in blocks. Clients see it as a string.
    pub fn is_bitmap(&self) -> bool {
        self.collection.as_ref().is_some_and(Collection::is_bitmap)
    }

    /// Replaces a bitmap in blocks with its string, if the blocks are in memory and it has at most [`COPIED_BYTES_MAX`].
    pub fn join_blocks(&mut self) {
        let blocks = self
            .collection
            .as_ref()
            .filter(|it| it.is_bitmap() && it.is_resident() && self.unfinished().is_none());
        if let Some(bitmap) = blocks.and_then(|it| Bitmap::of(it.contents()))
            && bitmap.len() as u64 <= COPIED_BYTES_MAX
            && let [version] = &mut self.versions[..]
        {
            version.content = Content::Value(bitmap.read(0..bitmap.len()).into());
            version.item = ItemMeta::new(0, bitmap.nonce());
            self.collection = None;
        }
    }

    /// Like [`Self::held`], but omits the value if the program's keys take more than `bytes_max`. `kept_bytes`
    /// counts the memory of the keys that were loaded so far.
    pub fn held_within(&self, kept_bytes: &mut u64, bytes_max: u64) -> Held {
        if let Some(collection) = self.collection.as_ref().filter(|_| *kept_bytes > bytes_max) {
            return omitted(collection);
        }
        let held = self.held();
        if let Held::Collection(contents) = &held {
            *kept_bytes += contents.size().memory_bytes();
            return held;
        }
        *kept_bytes += held.bytes();
        if *kept_bytes > bytes_max { held.omitted() } else { held }
    }
}

fn omitted(collection: &Collection) -> Held {
    if let Some(location) = collection.location() {
        let length = collection.known_length();
        return Held::Stub { collection: collection.to_stub(location), length };
    }
    let expires_ms = collection.expires_ms();
    collection.kind().map_or(Held::Missing, |kind| Held::OmittedCollection { kind, expires_ms })
}
