//! Finding tables of which much has expired.
//!
//! What nobody writes to is not compacted, and what expires there would stay. So now and then a few blocks of the next table
//! are shown to the rule: how much of them would go says which table is worth writing anew (`choose`).
//!
//! Values become due in bursts, a slice of time at once, and in all tables alike. So where a table has more that has expired than at
//! the last look, the next is looked at without a rest. Where nothing expires, that never happens.

use super::store::Store;
use super::table::{Buffers, Table};
use crate::files::Files;
use crate::{Family, Reclaim, ReclaimRule, StorageError};

/// Blocks that are looked at of a table, evenly spread.
const BLOCKS: usize = 16;

/// How far the round has got.
#[derive(Debug, Default)]
pub(super) struct Patrol {
    /// Tables that were looked at.
    tables: usize,
    is_finding: bool,
}

impl Patrol {
    /// Whether more had expired of the last table than was known.
    pub(super) fn is_finding(&self) -> bool {
        self.is_finding
    }
}

impl<F: Files> Store<F> {
    /// Looks at the next table.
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
        // Damage is told to whoever needs the block.
        if let Ok(expired) = expired(&table.table, rule) {
            patrol.is_finding = expired > table.table.expired();
            table.table.note_expired(expired);
        }
    }
}

/// About how much of a table has expired, in hundredths.
fn expired<F: Files>(table: &Table<F>, rule: &ReclaimRule) -> Result<u8, StorageError> {
    let (mut seen, mut expired, mut buffers) = (0, 0, Buffers::default());
    let step = table.blocks().div_ceil(BLOCKS).max(1);
    for number in (0..table.blocks()).step_by(step) {
        let block = table.block(number, &mut buffers)?;
        for entry in (0..block.count()).filter_map(|number| block.entry(number)) {
            let (key, Some(value)) = (block.key(entry), block.value(entry)) else { continue };
            seen += key.len() + value.len();
            let judge = std::panic::AssertUnwindSafe(|| rule(key, value));
            expired += match std::panic::catch_unwind(judge) {
                Ok(Reclaim::Remove) => key.len() + value.len(),
                Ok(Reclaim::Replace(left)) => value.len().saturating_sub(left.len()),
                Ok(Reclaim::Keep) | Err(_) => 0,
            };
        }
    }
    Ok(u8::try_from(expired * 100 / seen.max(1)).unwrap_or(100))
}
