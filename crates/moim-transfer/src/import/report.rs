//! The result of an import.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::entry::{Entry, Item, id};
use crate::rows::excerpt;
use crate::text::visible;

/// The most keys that are remembered by name. Further keys are only counted.
const NAMED_MAX: usize = 10_000;

/// The counts of an import, including those of the runs that it has resumed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The keys that were imported.
    pub keys: u64,
    /// The keys that were dropped because they had expired.
    pub expired: u64,
    /// The keys that expire earlier than in the source, because their namespace has a maximum TTL.
    #[serde(default)]
    pub shortened: u64,
    /// The keys that were copied again or deleted, because they changed in a running source.
    pub changes: u64,
    /// The function libraries that were loaded.
    pub libraries: u64,
    /// The keys that were left out, by the hash of their id.
    named: BTreeMap<u64, (String, Example)>,
    /// The number of further keys that were left out, by reason.
    unnamed: BTreeMap<String, u64>,
}

/// The keys that were left out for one reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Omissions {
    /// The reason.
    pub reason: String,
    /// The number of keys.
    pub count: u64,
    /// The keys. If very many were left out, not all are here.
    pub keys: Vec<Example>,
}

/// A key or a function library that was left out.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Example {
    /// The namespace. It is empty for a library.
    pub namespace: String,
    /// The key in quotes, escaped and shortened for a terminal. For a library, it is the first line of the code.
    pub key: String,
    /// The line or offset in a file.
    pub place: Option<String>,
    /// The cause, and a remedy.
    pub detail: String,
}

impl Report {
    /// The keys that were left out, by reason.
    pub fn omissions(&self) -> Vec<Omissions> {
        let mut reasons = BTreeMap::<&String, Omissions>::new();
        for (reason, example) in self.named.values() {
            reasons.entry(reason).or_default().keys.push(example.clone());
        }
        for (reason, count) in &self.unnamed {
            reasons.entry(reason).or_default().count = *count;
        }
        let complete = |(reason, Omissions { count, mut keys, .. }): (&String, _)| {
            keys.sort();
            Omissions { reason: reason.clone(), count: count + keys.len() as u64, keys }
        };
        reasons.into_iter().map(complete).collect()
    }

    /// The number of keys and libraries that were left out.
    pub fn omitted(&self) -> u64 {
        self.named.len() as u64 + self.unnamed.values().sum::<u64>()
    }

    /// Records that an entry was left out. A key that is left out again counts once.
    pub(super) fn omit(&mut self, entry: &Entry, reason: &str, detail: &str) {
        let hash = hash(entry);
        if self.named.len() >= NAMED_MAX && !self.named.contains_key(&hash) {
            *self.unnamed.entry(reason.to_owned()).or_default() += 1;
            return;
        }
        let example = Example {
            namespace: entry.namespace.clone(),
            key: excerpt(name(entry)),
            place: entry.place.map(|place| place.to_string()),
            detail: visible(detail.as_bytes()),
        };
        self.named.insert(hash, (reason.to_owned(), example));
    }

    /// Records that an entry has arrived, although it may have been left out before.
    pub(super) fn settle(&mut self, entry: &Entry) {
        if !self.named.is_empty() {
            self.named.remove(&hash(entry));
        }
    }

    /// Whether the key with this id is known to have been left out.
    pub(super) fn has_omitted(&self, id: &[u8]) -> bool {
        self.named.contains_key(&xxh3_64(id))
    }

    /// The number of keys that were left out, without libraries.
    pub(super) fn omitted_keys(&self) -> u64 {
        let libraries = self.named.values().filter(|(_, example)| example.namespace.is_empty());
        self.omitted() - libraries.count() as u64
    }

    /// Forgets which keys were left out, before a pass that visits each of them again.
    pub(super) fn clear_omitted_keys(&mut self) {
        self.named.retain(|_, (_, example)| example.namespace.is_empty());
        self.unnamed.clear();
    }
}

fn name(entry: &Entry) -> &[u8] {
    match &entry.item {
        Item::Library(code) => code.split(|byte| *byte == b'\n').next().unwrap_or_default(),
        item => item.key().map_or(&[][..], |key| &key[..]),
    }
}

fn hash(entry: &Entry) -> u64 {
    xxh3_64(&id(&entry.namespace, name(entry)))
}
