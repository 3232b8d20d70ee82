//! Keeps the publications that a peer has not confirmed, so that they can take another route if its link fails.

use std::collections::VecDeque;

use moim_protocol::pubsub::Batch;

/// The most bytes that are kept. A peer that lacks older publications finds a gap.
const BYTES_MAX: usize = 4 << 20;

/// This node's latest batches.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    batches: VecDeque<Batch>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn push(&mut self, batch: Batch) {
        self.bytes += batch.weight();
        self.batches.push_back(batch);
        self.trim(0);
    }

    /// Drops the batches below this number, and those that exceed the limit.
    pub(super) fn trim(&mut self, first: u64) {
        while let Some(oldest) =
            self.batches.pop_front_if(|it| it.end() <= first || self.bytes > BYTES_MAX)
        {
            self.bytes -= oldest.weight();
        }
    }

    /// Returns the kept batches that have items from this number on. A batch joins its predecessor unless it follows other
    /// publishers, whose items may in turn follow that predecessor.
    pub(super) fn since(&self, first: u64) -> Vec<Batch> {
        let mut joined: Vec<Batch> = Vec::new();
        for batch in self.batches.iter().filter(|it| it.end() > first) {
            match joined.last_mut() {
                Some(last) if batch.after.is_empty() => last.items.extend_from_slice(&batch.items),
                _ => joined.push(batch.clone()),
            }
        }
        joined
    }
}
