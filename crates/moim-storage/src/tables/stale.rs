//! Finds tables that hold a lot of expired data.
//!
//! A key range that gets no writes is never compacted, so its expired values would stay on disk. A background patrol
//! therefore visits the tables in turn and applies the reclaim rule to a few sample blocks of each. `choose` uses the
//! share of reclaimable data to decide which tables are worth rewriting.
//!
//! Values become reclaimable in bursts, one expiry slice at a time and in all tables at once. So if a table has more
//! expired data than at the last visit, the patrol moves on to the next table without pausing. This never happens if
//! nothing expires.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::store::Store;
use super::table::{Ahead, Table};
use crate::files::Files;
use crate::{Family, Reclaim, ReclaimRule, StorageError};

/// The number of evenly spaced samples in a table. Each is a disk read.
const PLACES: usize = 16;

/// The size of a sample in standard blocks. One block holds too few large values for a reliable estimate.
const PLACE_BLOCKS: usize = 4;

/// The position of the search for expired entries.
#[derive(Debug, Default)]
pub(super) struct Patrol {
    /// The number of tables sampled so far.
    tables: usize,
    is_finding: bool,
}

impl Patrol {
    /// Whether the last sample found more expired entries than were known.
    pub(super) fn is_finding(&self) -> bool {
        self.is_finding
    }
}

impl<F: Files> Store<F> {
    /// Samples the next table.
    pub(super) fn patrol(&self, patrol: &mut Patrol) {
        patrol.is_finding = false;
        let Some(rule) = &self.rule else { return };
        let version = self.version();
        let mut below = version.of(Family::Data).0[1..].iter().flat_map(|level| level.iter());
        let Some(table) = below.nth(patrol.tables) else {
            patrol.tables = 0;
            return;
        };
        patrol.tables += 1;
        // Ignore corruption here. A read that needs the block reports it.
        if let Ok(expired) = expired(&table.table, rule, PLACE_BLOCKS * self.options.block_bytes) {
            patrol.is_finding = expired > table.table.expired();
            table.table.note_expired(expired);
        }
    }
}

/// Estimates the expired percentage of a table, from samples of `place_bytes` each.
fn expired<F: Files>(
    table: &Table<F>,
    rule: &ReclaimRule,
    place_bytes: usize,
) -> Result<u8, StorageError> {
    let (mut seen, mut expired, mut ahead) = (0, 0, Ahead::default());
    let step = table.blocks().div_ceil(PLACES).max(1);
    for first in (0..table.blocks()).step_by(step) {
        let mut read_bytes = 0;
        for number in first..table.blocks().min(first + step) {
            // The last block may extend beyond the sample.
            let block = table.block_ahead(
                number..table.blocks(),
                &mut ahead,
                place_bytes + place_bytes / 2,
            )?;
            for entry in (0..block.count()).filter_map(|number| block.entry(number)) {
                let (key, Some(value)) = (block.key(entry), block.value(entry)) else { continue };
                seen += key.len() + value.len();
                expired += expired_bytes(rule, key, value);
            }
            read_bytes += block.bytes();
            if read_bytes >= place_bytes {
                break;
            }
        }
    }
    Ok(u8::try_from(expired * 100 / seen.max(1)).unwrap_or(100))
}

/// Returns the bytes that the rule would free in an entry, or 0 if the rule panics.
fn expired_bytes(rule: &ReclaimRule, key: &[u8], value: &[u8]) -> usize {
    match catch_unwind(AssertUnwindSafe(|| rule(key, value))) {
        Ok(Reclaim::Remove) => key.len() + value.len(),
        Ok(Reclaim::Replace(left)) => value.len().saturating_sub(left.len()),
        Ok(Reclaim::Keep) | Err(_) => 0,
    }
}
