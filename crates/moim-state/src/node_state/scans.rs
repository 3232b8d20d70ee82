//! Starts the page reads of scans, and charges the rate limiter for the bytes of background scans.

use bytes::Bytes;
use moim_protocol::api::{Effect, ReadId};
use moim_protocol::status::background::Reason;
use moim_protocol::summary::SummaryRead;

use super::NodeState;
use crate::rate_limiter::Grant;

/// A smaller debt waits for later reads. Each grant takes a share from other background work, and
/// keeps the limiter from measuring the clients' undisturbed latency.
const PAYMENT_BYTES_MIN: u64 = 64 << 10;

impl NodeState {
    /// Like [`Self::list`], but the page has summaries instead of values.
    pub fn list_summaries(&mut self, range: (Bytes, Bytes), limit: usize) -> ReadId {
        let id = self.read_summaries(SummaryRead::new(range, limit));
        self.listings.insert(id);
        id
    }

    /// Starts reading a page of keys for a client, unless too many are in progress. These pages have
    /// a limit of their own, so that they take no places from backups and repair.
    pub fn list_keys(&mut self, read: SummaryRead) -> Option<ReadId> {
        if self.key_pages.len() >= self.options.listings_max {
            return None;
        }
        let id = self.read_summaries(read);
        self.key_pages.insert(id);
        Some(id)
    }

    /// Starts reading a page of summaries for a job that limits its own reads.
    pub fn read_summaries(&mut self, read: SummaryRead) -> ReadId {
        let id = self.store.next_read();
        self.effects.push(Effect::ListSummaries(id, Box::new(read)));
        id
    }

    /// Records the bytes that a background scan of this node's own data has read.
    pub fn note_scanned(&mut self, bytes: u64) {
        self.unpaid_scan_bytes = self.unpaid_scan_bytes.saturating_add(bytes);
    }

    /// Pays for the recorded bytes. Returns whether a background scan may read its next page.
    pub fn pay_for_scans(&mut self) -> Grant {
        if self.unpaid_scan_bytes < PAYMENT_BYTES_MIN {
            return Grant::Go;
        }
        let grant =
            self.rate_limiter.grant(self.now.mono_ms, Reason::Sweep, self.unpaid_scan_bytes);
        if grant == Grant::Go {
            self.unpaid_scan_bytes = 0;
        }
        grant
    }
}
