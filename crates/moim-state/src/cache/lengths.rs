//! The lengths of large collections that have been in memory.
//!
//! A stub usually does not give its collection's length. Without this cache, a dashboard that asks for the lengths of many
//! long queues would load all of them again each time.

use std::collections::BTreeMap;

use moim_core::object::Collection;

/// The most lengths in one generation. Two generations take about 1.5 MB.
const GENERATION_LENGTHS_MAX: usize = 16_384;

/// Lengths by digest. Equal digests mean equal elements, so a length is never outdated.
#[derive(Debug, Default)]
pub(super) struct Lengths {
    current: BTreeMap<u128, usize>,
    previous: BTreeMap<u128, usize>,
}

impl Lengths {
    pub(super) fn get(&self, digest: u128) -> Option<usize> {
        self.current.get(&digest).or_else(|| self.previous.get(&digest)).copied()
    }

    /// Remembers the length of a collection, if it is known.
    pub(super) fn note(&mut self, collection: &Collection) {
        let Some(length) = collection.known_length() else { return };
        if self.current.len() >= GENERATION_LENGTHS_MAX {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(collection.digest(), length);
    }
}
