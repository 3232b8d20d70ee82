//! Keeps recently used collections decoded and indexed, so that a command does not have to decode them again. Large
//! collections, which are stored as rows, have a cache of their own.
//!
//! The cache holds one state of each collection, and uses it only for an object with the same digest. So it needs no
//! invalidation. It does not know keys: a collection is identified by its first writer, because an epoch belongs to one key.

use std::collections::BTreeMap;

use moim_core::clock::Actor;
use moim_core::object::{Collection, Contents};

/// The time to decode a collection depends on its number of elements. Fewer than these take a few
/// microseconds, so they are decoded for each use.
const ELEMENTS_MIN: usize = 32;

/// A smaller collection is not indexed either. With many tiny elements, its index would take over
/// ten times its own memory.
const ENCODED_BYTES_MIN: usize = 2 << 10;

/// The indexed collections, of which the least recently used is evicted first.
#[derive(Debug)]
pub struct IndexedCollections {
    entries: BTreeMap<Actor, Entry>,
    by_use: BTreeMap<u64, Actor>,
    uses: u64,
    bytes: u64,
    bytes_max: u64,
}

#[derive(Debug)]
struct Entry {
    collection: Collection,
    used: u64,
    /// The size of the encoded object that the elements were decoded from. They keep all of it in memory.
    source_bytes: u64,
    bytes: u64,
}

impl IndexedCollections {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { entries: BTreeMap::new(), by_use: BTreeMap::new(), uses: 0, bytes: 0, bytes_max }
    }

    /// The approximate memory that the collections take.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns an equal collection, which is indexed if that is worth it.
    pub(crate) fn get(&mut self, collection: &Collection, encoded_bytes: usize) -> Collection {
        if encoded_bytes < ENCODED_BYTES_MIN
            || collection.is_large()
            || collection.stored_elements() < ELEMENTS_MIN
        {
            return collection.clone();
        }
        self.index(collection, encoded_bytes)
    }

    fn index(&mut self, collection: &Collection, encoded_bytes: usize) -> Collection {
        let (indexed, source_bytes) = match self.take(collection) {
            Some(entry) => (entry.collection, entry.source_bytes),
            None => (collection.indexed(), encoded_bytes as u64),
        };
        self.insert(indexed.clone(), source_bytes);
        indexed
    }

    /// Replaces the collection that was `read`, if it is cached, with the one that was made from `written`.
    pub fn note_write(&mut self, read: &Collection, revised: &Collection, written: Contents) {
        if let Some(entry) = self.take(read) {
            self.insert(revised.indexed_after(written), entry.source_bytes);
        }
    }

    /// Removes the cached state of a collection, and returns it if it is equal to this state.
    fn take(&mut self, collection: &Collection) -> Option<Entry> {
        let entry = self.remove(identity(collection)?)?;
        (entry.collection.digest() == collection.digest()).then_some(entry)
    }

    fn remove(&mut self, identity: Actor) -> Option<Entry> {
        let entry = self.entries.remove(&identity)?;
        self.by_use.remove(&entry.used);
        self.bytes -= entry.bytes;
        Some(entry)
    }

    fn insert(&mut self, collection: Collection, source_bytes: u64) {
        let contents = collection.contents();
        let bytes = source_bytes + contents.size().memory_bytes();
        let is_worth_keeping = !contents.is_empty() && bytes <= self.bytes_max;
        let Some(identity) = identity(&collection).filter(|_| is_worth_keeping) else { return };
        self.remove(identity);
        while self.bytes + bytes > self.bytes_max
            && let Some((_, &oldest)) = self.by_use.first_key_value()
        {
            self.remove(oldest);
        }
        self.uses += 1;
        self.bytes += bytes;
        self.by_use.insert(self.uses, identity);
        self.entries.insert(identity, Entry { collection, used: self.uses, source_bytes, bytes });
    }
}

fn identity(collection: &Collection) -> Option<Actor> {
    collection.writers().next().map(|(actor, _)| actor)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use moim_core::NodeId;
    use moim_core::clock::{Dot, Epoch, Hlc};
    use moim_core::object::{Amount, Author, Header, JoinResult, Kind, Object, Stamp};
    use proptest::prelude::*;

    use super::*;

    const LARGE: usize = ENCODED_BYTES_MIN;

    fn write(held: Option<&Collection>, contents: &Contents, node: u64) -> Collection {
        let fresh = Actor { node: NodeId(node), epoch: Epoch { run: 1, serial: 1 } };
        let floor = Stamp { written: Hlc::ZERO, dot: Dot::LAST };
        let (time, complete, kept) = (Hlc::from_millis(1), Hlc::ZERO, Some(fresh));
        let author = Author {
            time,
            wall_ms: 1,
            complete,
            floor,
            independent: false,
            kept,
            fresh,
            writers_max: None,
        };
        Collection::revise(held.cloned().map(Header::Collection).as_ref(), contents, &author)
    }

    fn encode(collection: &Collection) -> Bytes {
        Object::Collection(collection.clone()).encode()
    }

    fn as_stored(collection: &Collection) -> Collection {
        let Ok(Object::Collection(stored)) = Object::decode(encode(collection)) else {
            panic!("damaged")
        };
        stored
    }

    fn change(contents: &mut Contents, (verb, number): (u8, u8)) {
        let (name, rank) = (Bytes::from(vec![number]), usize::from(number));
        match (contents.kind(), verb) {
            (_, 0) if contents.len() > 1 => drop(contents.remove_at(rank % contents.len())),
            (Kind::Hash, 1) => drop(contents.put_field(name, "1".into(), Some(Amount::Integer(1)))),
            (Kind::Hash, _) => drop(contents.put_field(name, "0".into(), None)),
            (Kind::Set, _) => drop(contents.put_member(name)),
            (Kind::SortedSet, _) => {
                contents.put_score(name, verb.into(), (verb == 1).then_some(1.0));
            }
            (Kind::List, 1) => drop(contents.replace_item(rank, name)),
            (Kind::List, _) => contents.insert_item(rank % (contents.len() + 1), name),
            (Kind::Stream | Kind::Bitmap | Kind::Counter, _) => {
                unreachable!("the test has no such kind")
            }
        }
    }

    fn first_state(kind: Kind, node: u64) -> Collection {
        let mut contents = Contents::new(kind);
        (0..3).for_each(|number| change(&mut contents, (2, number)));
        write(None, &contents, node)
    }

    proptest! {
        /// The first state may be a merge, which has hidden elements.
        #[test]
        fn the_cached_state_equals_the_stored_one(
            kind in prop::sample::select(vec![Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List]),
            is_merged: bool,
            steps in prop::collection::vec(prop::collection::vec((0..4_u8, 0..8_u8), 1..5), 1..12),
        ) {
            let mut stored = first_state(kind, 1);
            let other = Header::Collection(first_state(kind, 2));
            if is_merged && let Ok(JoinResult::Merged(Object::Collection(both))) = Header::Collection(stored.clone()).join(&other) {
                stored = both;
            }
            let mut cache = IndexedCollections::new(1 << 20);
            for changes in steps {
                let (mut cached, mut plain) = (cache.index(&stored, LARGE).contents(), stored.contents());
                let by_score = |it: &Contents| it.range_by_score(0..it.len()).cloned().collect::<Vec<_>>();
                prop_assert!(cached.range(0..cached.len()).eq(plain.range(0..plain.len())));
                prop_assert_eq!(cached.bytes(), plain.bytes());
                prop_assert!(kind != Kind::SortedSet || by_score(&cached) == by_score(&plain));
                for one in changes {
                    change(&mut cached, one);
                    change(&mut plain, one);
                }
                prop_assert_eq!(&cached, &plain);
                let revised = write(Some(&stored), &cached, 1);
                cache.note_write(&stored, &revised, cached);
                stored = as_stored(&revised);
                let digests: Vec<_> = cache.entries.values().map(|it| it.collection.digest()).collect();
                prop_assert_eq!(digests, [stored.digest()]);
                prop_assert_eq!(encode(&cache.index(&stored, LARGE)), encode(&stored));
            }
        }
    }

    #[test]
    fn only_a_collection_with_many_elements_is_indexed() {
        for (fields, value_bytes, is_indexed) in
            [(10, 200, false), (31, 400, false), (32, 100, true), (100, 1, false)]
        {
            let mut contents = Contents::new(Kind::Hash);
            for name in 0..fields {
                contents.put_field(vec![name].into(), vec![0; value_bytes].into(), None);
            }
            let hash = as_stored(&write(None, &contents, 1));
            let mut cache = IndexedCollections::new(1 << 20);
            assert_eq!(cache.get(&hash, encode(&hash).len()).is_indexed(), is_indexed, "{fields}");
            assert_eq!(cache.bytes() > 0, is_indexed, "{fields}");
        }
    }

    #[test]
    fn the_least_recently_used_collection_is_evicted() {
        let mut cache = IndexedCollections::new(7_000);
        let sets = [1, 2, 3].map(|node| first_state(Kind::Set, node));
        for at in [0, 1, 0, 2] {
            cache.index(&sets[at], LARGE);
        }
        assert!(cache.entries.keys().map(|actor| actor.node.0).eq([1, 3]));
        assert!(cache.bytes() <= 7_000);
        cache.index(&sets[1], 7_000);
        assert_eq!(cache.entries.len(), 2, "a collection above the limit evicted others");
    }
}
