//! Remembers recent changes in a fixed amount of memory. An inexact answer only causes a needless invalidation.

use std::collections::{BTreeMap, VecDeque};

use moim_protocol::tracking::{Caller, VersionHash};

/// The number of groups into which keys are hashed.
const BUCKETS: u64 = 4_096;

/// The most versions whose authors are remembered.
const AUTHORS_MAX: usize = 8_192;

#[derive(Debug, Default)]
pub(super) struct Recent {
    /// For each bucket, the position of the last command that started before one of its keys changed.
    changes: Vec<u64>,
    authors: BTreeMap<VersionHash, Caller>,
    oldest_first: VecDeque<VersionHash>,
}

fn bucket_of(key: &[u8]) -> usize {
    usize::try_from(moim_core::fingerprint(key) % BUCKETS).expect("a bucket's number is small")
}

impl Recent {
    pub(super) fn note_change(&mut self, key: &[u8], position: u64) {
        if self.changes.is_empty() {
            self.changes = (0..BUCKETS).map(|_| 0).collect();
        }
        self.changes[bucket_of(key)] = position;
    }

    /// Whether a notice about the key may have arrived since the command at this position started.
    pub(super) fn may_have_changed(&self, key: &[u8], position: u64) -> bool {
        self.changes.get(bucket_of(key)).is_some_and(|&changed| changed >= position)
    }

    pub(super) fn note_author(&mut self, version: VersionHash, author: Caller) {
        self.authors.insert(version, author);
        self.oldest_first.push_back(version);
        if self.oldest_first.len() > AUTHORS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.authors.remove(&oldest);
        }
    }

    pub(super) fn author_of(&self, version: VersionHash) -> Option<Caller> {
        self.authors.get(&version).copied()
    }
}
