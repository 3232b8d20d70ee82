//! Decides when a memory table is full and must be flushed.
//!
//! The memory table shares values with their writer (see `memtable`), and recently written values are also in the
//! node's object cache, whose budget already counts them. The size limit therefore applies to the memory that *only*
//! the table holds. A frequently overwritten working set that fits in the cache then stays in memory and in the log
//! (see `clean`). If shared values counted, it would be flushed again and again.
//!
//! Whether a value is shared is recorded next to the value itself, so the shared amount is estimated by sampling a few
//! entries from time to time.

use super::tables::Tables;
use super::{Inner, Writer};
use crate::files::Files;

/// Between two checks, the log grows by this fraction of a memory table's limit.
const LOOK_PART: u64 = 64;

/// The result of the last check.
#[derive(Clone, Copy, Debug)]
pub(super) struct Look {
    /// The log's written bytes at that time.
    written_bytes: u64,
    is_full: bool,
}

impl<F: Files, T: Tables> Inner<F, T> {
    /// Whether the active table must be flushed. During a flush, whether writers must wait.
    pub(super) fn is_memory_full(&self, writer: &mut Writer<F>) -> bool {
        let table_bytes = self.options.memtable_bytes;
        let memtables = self.memtables.read();
        let are_too_many = |active: usize, frozen: usize| {
            active >= table_bytes || active + frozen >= 2 * table_bytes
        };
        let (active, frozen) = (&memtables.active, memtables.frozen.as_ref());
        if !are_too_many(active.bytes(), frozen.map_or(0, |table| table.bytes())) {
            return false;
        }
        let has_shared = memtables.layers().any(|table| table.shared_bytes() > 0);
        if active.bytes() >= self.options.whole_bytes() || !has_shared {
            return true;
        }
        let written_bytes = writer.log.written_bytes();
        let look_bytes = table_bytes as u64 / LOOK_PART;
        if let Some(last) = writer.flushing.look
            && written_bytes - last.written_bytes < look_bytes
        {
            return last.is_full;
        }
        let is_full =
            are_too_many(active.alone_bytes(), frozen.map_or(0, |table| table.alone_bytes()));
        writer.flushing.look = Some(Look { written_bytes, is_full });
        is_full
    }
}
