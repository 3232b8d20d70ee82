//! Decides whether the records that were read from a range are exactly the state that its
//! fingerprint describes. Only then may a later backup reuse them.
//!
//! Equal fingerprints before and after the read show that no key was changed or deleted meanwhile.
//! They do not reveal a key that was created, read and deleted again, because they ignore deletions.
//! Such a key would return in every later backup. It shows as one value too many. An expired value,
//! which the fingerprint still counts for a while, could make up for that, so the write times are
//! checked as well.

use moim_api::document::Fingerprint;
use moim_api::record::Record;
use serde::{Deserialize, Serialize};

/// The state of a range before it is read, and a summary of the records that were read since.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::backup) struct Observation {
    before: Fingerprint,
    /// When `before` was requested, in Unix milliseconds.
    began_ms: u64,
    values_read: u64,
    has_new_value: bool,
}

impl Observation {
    pub(super) fn new(before: Fingerprint, began_ms: u64) -> Self {
        Self { before, began_ms, values_read: 0, has_new_value: false }
    }

    pub(super) fn add(&mut self, record: &Record) {
        self.values_read += record.versions.len() as u64;
        self.has_new_value |= record.versions.iter().any(|it| it.written_ms >= self.began_ms);
    }

    /// The fingerprint that describes a part of the records, provided that the range still has it.
    pub(super) fn fingerprint_so_far(&self) -> Option<&str> {
        self.before.fingerprint.as_deref().filter(|_| !self.has_new_value)
    }

    /// The fingerprint that describes all records, provided that the range still has it.
    pub(super) fn fingerprint(&self) -> Option<&str> {
        self.fingerprint_so_far().filter(|_| self.values_read == self.before.values)
    }
}
