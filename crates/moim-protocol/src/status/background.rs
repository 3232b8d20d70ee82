//! The kinds of background work, and a snapshot of the rate limiter that throttles them.

/// The kind of background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// Delivering a write that an owner missed.
    Hint,
    /// Comparing replicas and transferring their differences.
    Repair,
    /// Filling a replica that lost its disk, or a new owner.
    Refill,
    /// Scanning local data to rebuild trees or to drop what is expired or stable.
    Sweep,
}

/// Every reason, in the order of [`RateLimiterView::shares`].
pub const REASONS: [Reason; 4] = [Reason::Hint, Reason::Repair, Reason::Refill, Reason::Sweep];

impl Reason {
    /// Returns the name used in metrics and on status pages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hint => "hint",
            Self::Repair => "repair",
            Self::Refill => "refill",
            Self::Sweep => "sweep",
        }
    }

    /// The position of this reason in [`REASONS`].
    pub const fn at(self) -> usize {
        match self {
            Self::Hint => 0,
            Self::Repair => 1,
            Self::Refill => 2,
            Self::Sweep => 3,
        }
    }
}

const _: () = {
    let mut at = 0;
    while at < REASONS.len() {
        assert!(REASONS[at].at() == at, "a reason's index must match `REASONS`");
        at += 1;
    }
};

/// The totals for one kind of work since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareView {
    /// Messages granted.
    pub grants: u64,
    /// Bytes granted.
    pub bytes: u64,
    /// The number of times that it was told to wait.
    pub waits: u64,
}

/// A snapshot of the limiter's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimiterView {
    /// The total rate that background work may use.
    pub rate_bytes_per_second: u64,
    /// The p99 of client requests in the last window, in milliseconds.
    pub p99_ms: Option<u32>,
    /// The p99 of client requests when no background work was running.
    pub quiet_p99_ms: Option<u32>,
    /// The totals for each kind of work, in the order of [`REASONS`].
    pub shares: [ShareView; REASONS.len()],
}

impl RateLimiterView {
    /// Whether client latency is higher than usual, or `None` if there are no client requests.
    pub fn is_suffered_by_clients(&self) -> Option<bool> {
        let usual_ms = self.quiet_p99_ms;
        self.p99_ms.map(|p99_ms| usual_ms.is_none_or(|usual_ms| p99_ms > tolerated_ms(usual_ms)))
    }
}

/// Returns the highest acceptable p99: a tenth above the usual one, plus a millisecond for the clock's resolution.
fn tolerated_ms(quiet_p99_ms: u32) -> u32 {
    quiet_p99_ms + quiet_p99_ms / 10 + 1
}
