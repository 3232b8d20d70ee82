//! The keys and prefixes that connections track. As in Redis, a name stands for that key in every namespace.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// The memory of a tracked key apart from its name, in bytes.
const ENTRY_BYTES: usize = 192;

#[derive(Debug, Default)]
pub(super) struct Table {
    /// For each key and client, the position of the client's last read.
    reads: BTreeMap<(Bytes, u64), u64>,
    by_client: BTreeSet<(u64, Bytes)>,
    bytes: usize,
    distinct_keys: u64,
    /// Eviction goes round the table, and continues here.
    last_evicted: (Bytes, u64),
    /// The prefixes with their clients, by length.
    prefixes: BTreeMap<usize, BTreeSet<(Bytes, u64)>>,
}

impl Table {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The numbers of tracked keys and prefixes. Each counts once for each client.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.reads.len(), self.prefixes.values().map(BTreeSet::len).sum())
    }

    pub(super) fn distinct_keys(&self) -> u64 {
        self.distinct_keys
    }

    fn is_tracked(&self, key: &Bytes) -> bool {
        self.reads.range((key.clone(), 0)..).next().is_some_and(|((found, _), _)| found == key)
    }

    pub(super) fn insert(&mut self, key: &[u8], client: u64, position: u64) {
        let key = Bytes::copy_from_slice(key);
        self.distinct_keys += u64::from(!self.is_tracked(&key));
        let read_at = self.reads.entry((key.clone(), client)).or_insert_with(|| {
            self.bytes += ENTRY_BYTES + key.len();
            self.by_client.insert((client, key));
            position
        });
        *read_at = position.max(*read_at);
    }

    pub(super) fn remove(&mut self, key: &Bytes, client: u64) {
        if self.reads.remove(&(key.clone(), client)).is_some() {
            self.by_client.remove(&(client, key.clone()));
            self.bytes -= ENTRY_BYTES + key.len();
            self.distinct_keys -= u64::from(!self.is_tracked(key));
        }
    }

    /// Removes and returns a client's keys.
    pub(super) fn take_keys(&mut self, client: u64) -> Vec<Bytes> {
        let own = self.by_client.range((client, Bytes::new())..).take_while(|it| it.0 == client);
        let keys: Vec<Bytes> = own.map(|it| it.1.clone()).collect();
        for key in &keys {
            self.remove(key, client);
        }
        keys
    }

    /// Removes and returns a key with its client, if the table takes more than `bytes_max`.
    pub(super) fn evict(&mut self, bytes_max: usize) -> Option<(Bytes, u64)> {
        if self.bytes <= bytes_max {
            return None;
        }
        let mut following = self.reads.range(&self.last_evicted..).skip(1).chain(&self.reads);
        let (key, client) = following.next()?.0.clone();
        self.remove(&key, client);
        self.last_evicted = (key.clone(), client);
        Some((key, client))
    }

    pub(super) fn add_prefix(&mut self, prefix: Bytes, client: u64) {
        self.prefixes.entry(prefix.len()).or_default().insert((prefix, client));
    }

    pub(super) fn remove_prefix(&mut self, prefix: Bytes, client: u64) {
        let length = prefix.len();
        if self
            .prefixes
            .get_mut(&length)
            .is_some_and(|it| it.remove(&(prefix, client)) && it.is_empty())
        {
            self.prefixes.remove(&length);
        }
    }

    /// The clients that track a key, each with the position of its last read if it has one.
    pub(super) fn audience(&self, key: &Bytes) -> BTreeMap<u64, Option<u64>> {
        let all_of = |name: Bytes| (name.clone(), 0)..=(name, u64::MAX);
        let mut audience = BTreeMap::new();
        for (&length, prefixes) in self.prefixes.range(..=key.len()) {
            audience.extend(prefixes.range(all_of(key.slice(..length))).map(|it| (it.1, None)));
        }
        audience.extend(self.reads.range(all_of(key.clone())).map(|(it, &at)| (it.1, Some(at))));
        audience
    }
}
