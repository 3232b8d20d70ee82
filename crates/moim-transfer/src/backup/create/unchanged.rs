//! Stores a [`RangeRead`] in the journal. It decides whether a later backup may reuse a range.

use moim_api::document::Fingerprint;
use moim_api::record::KeyRecord;
use moim_core::backup::{RangeRead, RangeSurvey};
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

    pub(super) fn occupied(&self) -> Option<&[[u16; 2]]> {
        self.before.occupied.as_deref()
    }

    pub(super) fn add(&mut self, record: &KeyRecord) {
        let mut read = self.read();
        read.add(record.versions.iter().map(|it| it.written_ms));
        (self.values_read, self.has_new_value) = (read.values_read, read.has_new_value);
    }

    pub(super) fn read(&self) -> RangeRead<&str> {
        let Self { began_ms, values_read, has_new_value, .. } = *self;
        RangeRead { before: survey(&self.before), began_ms, values_read, has_new_value }
    }
}

pub(super) fn survey(range: &Fingerprint) -> RangeSurvey<&str> {
    RangeSurvey { values: range.values, fingerprint: range.fingerprint.as_deref() }
}
