//! Tells the storage engine the summary of each entry, and when the entry needs work.

use bytes::Bytes;
use moim_core::merkle::Slice;
use moim_core::object::{Header, Siblings, expiry_of, hlc_of, is_plain_value};
use moim_storage::summary::{Due, NEVER, SummaryRule};

use super::Summary;
use super::encoding::TAG_WHOLE;
use crate::keyspace;
use crate::stored::StoredObject;

/// The rule for the data family. Rows and undecodable objects have empty summaries.
pub const SUMMARY_RULE: SummaryRule = SummaryRule { version: 1, summarize, due };

/// A vector clock with more pairs makes its object due for the sweep.
pub const DUE_CLOCK_PAIRS: usize = 32;

/// An object up to this size is its own summary. That includes every tombstone of a string.
const WHOLE_BYTES_MAX: usize = 128;

fn summarize(key: &[u8], value: &[u8], out: &mut Vec<u8>) {
    if keyspace::is_row(key) {
        return;
    }
    if value.len() <= WHOLE_BYTES_MAX {
        out.push(TAG_WHOLE);
        out.extend_from_slice(value);
    } else if let Some(header) = header_of(value) {
        Summary::of(&header, value.len()).put(out);
    }
}

fn header_of(value: &[u8]) -> Option<Header> {
    Header::of(value)
        .or_else(|| Some(StoredObject::decode(Bytes::copy_from_slice(value)).ok()?.header))
}

/// An object is due for the sweep once it has no value, or the slices of all its values have ended.
fn due(key: &[u8], value: &[u8]) -> Due {
    if keyspace::is_row(key) {
        return Due::NEVER;
    }
    let written_ms = hlc_of(value).millis();
    if !is_plain_value(value) {
        return match header_of(value) {
            Some(Header::Siblings(siblings)) => due_of_siblings(&siblings),
            Some(header) if !keyspace::is_logged(&header) => {
                Due { sweep_ms: written_ms, ..Due::NEVER }
            }
            _ => Due::NEVER,
        };
    }
    let end_ms = Slice::of_life(written_ms, expiry_of(value)).end_ms();
    if end_ms == NEVER {
        return Due::NEVER;
    }
    match Header::of(value) {
        Some(header) if keyspace::is_logged(&header) => Due::NEVER,
        Some(Header::Lww(version)) => {
            let reclaim_bytes = value.len().saturating_sub(version.header_bytes());
            Due { reclaim_ms: end_ms, reclaim_bytes, sweep_ms: end_ms }
        }
        // Compaction does not shrink a collection.
        _ => Due { sweep_ms: end_ms, ..Due::NEVER },
    }
}

fn due_of_siblings(siblings: &Siblings) -> Due {
    let ends = || {
        siblings
            .versions()
            .iter()
            .map(|it| (Slice::of(it).end_ms(), it.value().map_or(0, Bytes::len)))
    };
    let sweep_ms = match ends().max() {
        Some((end_ms, _)) if siblings.context().len() <= DUE_CLOCK_PAIRS => end_ms,
        _ => siblings.written().millis(),
    };
    match ends().min() {
        None | Some((NEVER, _)) => Due { sweep_ms, ..Due::NEVER },
        Some((reclaim_ms, reclaim_bytes)) => Due { reclaim_ms, reclaim_bytes, sweep_ms },
    }
}
