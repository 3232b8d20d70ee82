//! The methods of [`Keys`] that read and write collections.
//!
//! A command gets a *view*: a snapshot of one collection that takes constant time to make. It changes the view and then
//! saves it. A command that fails before it saves has changed nothing.

use moim_core::object::{Contents, Kind};

use super::{Collections, Hash, Held, KeyType, Keys, List, Refusal, Set, SortedSet, Want};
use crate::{Expiry, Reply, wrong_type};

/// The work of copying one element, in nanoseconds.
const COPY_NS: u64 = 100;

/// The work of storing one new element, in nanoseconds.
pub(super) const STORE_NS: u64 = 1_000;

/// A collection as a command sees it: a [`Hash`](struct@Hash), [`Set`], [`SortedSet`], [`List`], or [`Contents`] of any type.
pub trait View {
    /// Returns the elements and the record of their changes.
    fn into_contents(self) -> Contents;
}

impl View for Contents {
    fn into_contents(self) -> Contents {
        self
    }
}

/// Defines a view with the methods that all types have.
macro_rules! view {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub struct $name(pub(super) moim_core::object::Contents);

        impl $name {
            /// Returns the number of elements.
            pub fn len(&self) -> usize {
                self.0.len()
            }

            /// Whether there is no element. The view of a missing key is empty.
            pub fn is_empty(&self) -> bool {
                self.0.is_empty()
            }

            /// Returns the bytes of the elements.
            pub fn bytes(&self) -> u64 {
                self.0.bytes()
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self(moim_core::object::Contents::new(moim_core::object::Kind::$name))
            }
        }

        impl super::View for $name {
            fn into_contents(self) -> moim_core::object::Contents {
                self.0
            }
        }
    };
}
pub(super) use view;

impl Keys {
    /// The key's hash, which is empty if the key is missing. Fails with `WRONGTYPE` for another type.
    pub fn hash(&mut self, key: &[u8]) -> Result<Hash, Reply> {
        Ok(Hash::of(self.contents(key, Kind::Hash)?, self.now_ms()))
    }

    /// The key's set, which is empty if the key is missing. Fails with `WRONGTYPE` for another type.
    pub fn members(&mut self, key: &[u8]) -> Result<Set, Reply> {
        self.contents(key, Kind::Set).map(Set)
    }

    /// The key's sorted set, which is empty if the key is missing. Fails with `WRONGTYPE` for another type.
    pub fn sorted_set(&mut self, key: &[u8]) -> Result<SortedSet, Reply> {
        self.contents(key, Kind::SortedSet).map(SortedSet)
    }

    /// The key's list, which is empty if the key is missing. Fails with `WRONGTYPE` for another type.
    pub fn list(&mut self, key: &[u8]) -> Result<List, Reply> {
        self.contents(key, Kind::List).map(List)
    }

    /// The key's collection of any type. Fails with `WRONGTYPE` for a string.
    pub fn collection(&mut self, key: &[u8]) -> Result<Option<Contents>, Reply> {
        match self.look(key)? {
            Held::Missing => Ok(None),
            held if held.is_bitmap() => Err(wrong_type()),
            Held::Collection(contents) => Ok(Some(contents)),
            Held::OmittedCollection { .. } => Err(self.refuse(Refusal::Omitted)),
            Held::Stub { .. } => Err(self.want(key, Want::Elements)),
            Held::Value(_) | Held::Omitted { .. } | Held::Siblings(_) => Err(wrong_type()),
        }
    }

    /// Writes a view back to the key that it came from. The key must not have been written since.
    ///
    /// An unchanged view writes nothing. A key whose view has become empty is missing. A new key gets the namespace's
    /// default expiry.
    pub fn save(&mut self, key: &[u8], view: impl View) -> Result<(), Reply> {
        let contents = view.into_contents();
        match self.collection(key)? {
            Some(old) if old.changes() == contents.changes() => return Ok(()),
            Some(_) => {}
            None if contents.is_empty() => return Ok(()),
            None => return self.store(key, contents, Expiry::Default),
        }
        self.put_collection(key, contents)
    }

    /// See [`Rules::rewrites_members`](super::Rules::rewrites_members).
    pub(crate) fn rewrites_members(&self) -> bool {
        self.rules.rewrites_members
    }

    /// Writes the key's collection without changing an element, so that `WATCH` sees a write. A missing key stays missing.
    pub(crate) fn rewrite(&mut self, key: &[u8]) -> Result<(), Reply> {
        self.collection(key)?.map_or(Ok(()), |contents| self.put_collection(key, contents))
    }

    /// Replaces the key's value, of whatever type, with the elements of any view. An empty view or an expiry in the past
    /// deletes the key.
    pub fn store(&mut self, key: &[u8], view: impl View, expiry: Expiry) -> Result<(), Reply> {
        let contents = view.into_contents();
        if contents.is_empty() {
            return self.delete(key).map(drop);
        }
        if !contents.is_new() {
            self.check_written_elements(contents.len() as u64)?;
            self.spend(COPY_NS * contents.len() as u64)?;
        }
        let mut contents = contents.detached();
        contents.set_expires_ms(self.deadline(expiry));
        self.put_collection(key, contents)
    }

    /// Like [`Self::store`], for a view of the key's own collection. It writes only the changes of the view.
    pub(crate) fn store_in_place(&mut self, key: &[u8], view: impl View) -> Result<Reply, Reply> {
        let mut contents = view.into_contents();
        let count = contents.len();
        contents.set_expires_ms(self.deadline(Expiry::Default));
        self.put_collection(key, contents).map(|()| Reply::count(count))
    }

    /// The key's collection of this type, which is empty if the key is missing. Fails with `WRONGTYPE` for another type.
    pub(super) fn contents(&mut self, key: &[u8], kind: Kind) -> Result<Contents, Reply> {
        match self.look(key)? {
            Held::Missing => Ok(Contents::new(kind)),
            held if held.key_type() != Some(KeyType::Collection(kind)) => Err(wrong_type()),
            Held::Collection(contents) => Ok(contents),
            Held::Stub { .. } => Err(self.want(key, Want::Elements)),
            _ => Err(self.refuse(Refusal::Omitted)),
        }
    }

    pub(super) fn put_collection(&mut self, key: &[u8], contents: Contents) -> Result<(), Reply> {
        self.check_collections()?;
        if (1..=self.now_ms()).contains(&contents.expires_ms()) {
            return self.delete(key).map(drop);
        }
        // Replicas never ask for a later timestamp for a collection, so its write must follow a read.
        if self.fetch(key)?.is_some_and(|entry| !entry.loaded) {
            self.note_unread(key);
        }
        self.check_growth(key, &contents)?;
        let entry =
            self.prepare_write_of(key, contents.written().bytes, contents.largest_written_bytes())?;
        (entry.held, entry.changed) = (Held::Collection(contents), true);
        Ok(())
    }

    /// Checks the limits on the memory of a collection, and on the elements that one program writes.
    fn check_growth(&mut self, key: &[u8], contents: &Contents) -> Result<(), Reply> {
        let (size, written) = match self.entries.get(key).map(|entry| &entry.held) {
            Some(Held::Collection(held)) => (held.size(), held.written()),
            _ => Default::default(),
        };
        let (bytes, limit_bytes) =
            (contents.size().memory_bytes(), self.rules.collection_bytes_max);
        if bytes > limit_bytes && bytes > size.memory_bytes() && !contents.is_paged() {
            return Err(self.refuse_with(format!(
                "OOM the collection would take {bytes} bytes of memory, and one collection may take {limit_bytes}; \
                 nothing was changed. Remove elements, use several keys, or raise node.memory_bytes on all servers"
            )));
        }
        let more = contents.written().elements.saturating_sub(written.elements);
        self.run.written_elements += more;
        self.check_written_elements(self.run.written_elements)?;
        self.spend(STORE_NS * more)
    }

    pub(crate) fn check_written_elements(&mut self, elements: u64) -> Result<(), Reply> {
        self.run.limits.check_elements(elements).map_err(|it| self.refuse(Refusal::Other(it)))
    }

    fn check_collections(&mut self) -> Result<(), Reply> {
        let text = match self.rules.collections {
            Collections::Allowed => return Ok(()),
            Collections::Siblings => {
                "ERR a namespace with conflict = \"siblings\" stores only strings; nothing was changed. Use a namespace \
                 with conflict = \"lww\" for hashes, lists, sets, sorted sets and streams"
            }
        };
        Err(self.refuse_with(text))
    }
}
