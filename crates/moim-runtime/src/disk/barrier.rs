//! Tracks which batch a read must wait for.
//!
//! A node reads a key that it has just written only if it has already evicted the object from memory. That is rare. But
//! if such a read overtook the commit, it would return the older value.

use moim_protocol::api::BatchId;
use moim_storage::{Batch, Family, Write};

use super::{Load, Read};

/// The number of key buckets. A read waits needlessly, for at most one sync, if another key in its
/// bucket was just written.
const BUCKETS: usize = 4_096;

/// The last batch that touched each key bucket. Entries need no cleanup, because old batches are
/// already applied.
#[derive(Debug)]
pub(super) struct Barrier {
    buckets: Box<[BatchId]>,
    last: BatchId,
    /// The last batch that removed a range.
    range: BatchId,
    /// The last batch that set several keys of a family at once.
    many: [BatchId; Family::ALL.len()],
}

impl Default for Barrier {
    fn default() -> Self {
        let buckets = vec![BatchId::default(); BUCKETS].into_boxed_slice();
        Self {
            buckets,
            last: BatchId::default(),
            range: BatchId::default(),
            many: Default::default(),
        }
    }
}

impl Barrier {
    /// Records the keys of a batch that was submitted to the disk.
    pub(super) fn committed(&mut self, id: BatchId, batch: &Batch) {
        assert!(id > self.last, "a node counts its batches upwards");
        self.last = id;
        for write in batch {
            match write {
                Write::Put { family, key, .. } | Write::Delete { family, key } => {
                    self.buckets[bucket(*family, key)] = id;
                }
                Write::PutMany(puts) => self.many[puts.family() as usize] = id,
                Write::DeleteRange { .. } => self.range = id,
            }
        }
    }

    /// Returns the batch that this read must wait for, if any. `applied` is the last applied batch.
    pub(super) fn awaited(&self, read: &Read, applied: BatchId) -> Option<BatchId> {
        // The buckets are rarely in the CPU cache, so skip them if no batch is in flight.
        (self.last > applied).then(|| self.before(read)).filter(|&batch| batch > applied)
    }

    /// Returns the last batch that may have changed the keys of this read.
    fn before(&self, read: &Read) -> BatchId {
        match read {
            Read::Load(Load { family, key, .. }) => {
                let ranges = self.range.max(self.many[*family as usize]);
                self.buckets[bucket(*family, key)].max(ranges)
            }
            Read::List { .. } | Read::Summaries(..) => self.last,
            Read::Pin(_) => BatchId::default(),
        }
    }
}

fn bucket(family: Family, key: &[u8]) -> usize {
    let [.., a, b] = moim_core::fingerprint(key).to_be_bytes();
    (usize::from(u16::from_be_bytes([a, b])) ^ family as usize) % BUCKETS
}
