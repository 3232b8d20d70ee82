//! The metrics of client-side caching.

use moim_runtime::metrics::{Metric, count};

use super::Tracking;

/// See [`Self::metrics`] for the meaning of each figure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrackingStats {
    pub(crate) clients: u64,
    pub(crate) keys: u64,
    pub(crate) distinct_keys: u64,
    pub(crate) prefixes: u64,
    pub(super) notices: u64,
    pub(super) evictions: u64,
    invalidations: u64,
    flushes: u64,
}

impl TrackingStats {
    pub(super) fn count_sent(&mut self, is_of_key: bool) {
        *(if is_of_key { &mut self.invalidations } else { &mut self.flushes }) += 1;
    }

    /// Adds the current numbers of clients, keys and prefixes to the counters.
    pub(crate) fn with_gauges(self, tracking: &Tracking) -> Self {
        let (keys, prefixes) = tracking.table.borrow().counts();
        let clients = tracking.clients.borrow().len() as u64;
        let distinct_keys = tracking.table.borrow().distinct_keys();
        Self { clients, distinct_keys, keys: keys as u64, prefixes: prefixes as u64, ..self }
    }

    pub(crate) fn metrics(&self) -> [Metric; 6] {
        [
            Metric::gauge(
                "moim_tracking_clients",
                "Connections that have enabled client-side caching.",
                count(self.clients),
            ),
            Metric::gauge(
                "moim_tracking_keys",
                "Tracked keys, counted once for each connection.",
                count(self.keys),
            ),
            Metric::counter(
                "moim_tracking_notices_total",
                "Notices about changed keys that this node received for its caching clients.",
                self.notices,
            ),
            Metric::counter(
                "moim_tracking_invalidations_total",
                "Invalidations of single keys that were sent to clients.",
                self.invalidations,
            ),
            Metric::counter(
                "moim_tracking_flushes_total",
                "Times that a client was told to drop its whole cache.",
                self.flushes,
            ),
            Metric::counter(
                "moim_tracking_evictions_total",
                "Keys that were invalidated because the table of tracked keys was full.",
                self.evictions,
            ),
        ]
    }
}
