//! Load shedding: when a node is overloaded, it rejects a share of its clients' requests at once,
//! so that it can serve the rest in time.
//!
//! The measure of load is how long inputs wait for a turn. As in `CoDel`, a delay that stays above
//! the target for a while means overload rather than a burst. As in PIE, the rejected share then
//! rises in proportion to the excess, and it falls again below the target. Rejecting is cheap, so
//! the delay returns to the target. A request that has already waited longer than its timeout is
//! always rejected.
//!
//! Only requests from this node's own clients are shed. Messages from peers are work that is
//! already half done, and their own deadlines drop them if they are late. Shedding is
//! deterministic, because it uses a counter instead of random numbers.

use moim_protocol::api::Request;
use moim_protocol::options::Options;

/// A share of 100 %, in thousandths.
const WHOLE: u32 = 1_000;

/// The largest share that is rejected. A few requests still pass, which shows when the overload has
/// ended.
const SHARE_MAX: u32 = 980;

const _: () = assert!(SHARE_MAX < WHOLE, "some requests must pass to show that overload has ended");

/// The most that the share rises in one step, in thousandths.
const RISE_MAX: u32 = 400;

/// The time between two adjustments, in milliseconds. It lets one take effect before the next.
const STEP_MS: u64 = 20;

/// Whether a request is exempt from shedding. Shedding protects the usual timeout, and this request's client has chosen to
/// wait longer than that.
#[inline]
pub fn prefers_waiting(request: &Request, options: &Options) -> bool {
    request.timeout_ms.is_some_and(|timeout_ms| timeout_ms > options.request_timeout_ms)
        && request.action.is_of_key()
}

/// The maximum number of replies that may wait for a disk that is more than the default timeout
/// behind. It is a fraction of `operations_max`, so that one stalled replica cannot use up the
/// operations of the nodes that write to it.
pub(crate) fn held_while_stalled_max(options: &Options) -> usize {
    (options.operations_max / 4).max(1)
}

/// The controller that adjusts the rejected share.
#[derive(Debug, Default)]
pub struct Shedding {
    share: u32,
    /// Grows by the share with each request. The request at which it reaches `WHOLE` is rejected.
    count: u32,
    above_since_ms: Option<u64>,
    stepped_ms: u64,
}

impl Shedding {
    /// Adjusts the share, given how long the inputs of this turn have waited.
    pub fn observe(&mut self, mono_ms: u64, queued_ms: u32, options: &Options) {
        let target_ms = options.turn_delay_target_ms.max(1);
        if queued_ms < target_ms {
            self.above_since_ms = None;
        }
        if mono_ms < self.stepped_ms + STEP_MS || (self.share == 0 && queued_ms < target_ms) {
            return;
        }
        self.stepped_ms = mono_ms;
        if queued_ms < target_ms {
            self.share -= (self.share / 8).max(1);
            return;
        }
        let since_ms = *self.above_since_ms.get_or_insert(mono_ms);
        if mono_ms - since_ms >= u64::from(options.turn_delay_patience_ms) {
            let excess = (queued_ms - target_ms).saturating_mul(WHOLE) / target_ms;
            self.share = (self.share + (excess / 4).clamp(1, RISE_MAX)).min(SHARE_MAX);
        }
    }

    /// Whether to reject the current request.
    #[inline]
    pub fn refuses(&mut self) -> bool {
        self.count += self.share;
        let refused = self.count >= WHOLE;
        if refused {
            self.count -= WHOLE;
        }
        debug_assert!(self.count < WHOLE, "the share exceeds 100 %");
        refused
    }

    /// The share that is currently rejected, in thousandths.
    pub fn share(&self) -> u32 {
        self.share
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a node that serves a request in 10 µs, rejects one in 1 µs, and receives
    /// `arrivals` requests per millisecond. Returns the requests served per millisecond and the
    /// longest wait, measured from `settled_ms` on.
    fn run(shedding: &mut Shedding, from_ms: u64, arrivals: u64, settled_ms: u64) -> (u64, u32) {
        let options = Options::default();
        let (end_ms, mut now_us) = ((from_ms + 10_000), from_ms * 1_000);
        let (mut served, mut longest_ms, mut turn_us) = (0, 0, 1_000);
        while now_us < end_ms * 1_000 {
            let queued_ms = u32::try_from(turn_us / 1_000).unwrap();
            shedding.observe(now_us / 1_000, queued_ms, &options);
            let requests = arrivals * turn_us / 1_000;
            let refused = (0..requests).filter(|_| shedding.refuses()).count() as u64;
            if now_us > (from_ms + settled_ms) * 1_000 {
                served += requests - refused;
                longest_ms = longest_ms.max(queued_ms);
            }
            // An idle node waits for the next arrivals.
            turn_us = ((requests - refused) * 10 + refused).max(1_000);
            now_us += turn_us;
        }
        (served / (10_000 - settled_ms), longest_ms)
    }

    #[test]
    fn within_capacity_nothing_is_refused() {
        let mut shedding = Shedding::default();
        let (served, longest_ms) = run(&mut shedding, 0, 90, 0);
        assert_eq!((served.div_ceil(10), shedding.share()), (9, 0));
        assert!(longest_ms < 10);
    }

    #[test]
    fn triple_overload_keeps_the_delay_near_the_target_and_most_throughput() {
        let mut shedding = Shedding::default();
        let (served, longest_ms) = run(&mut shedding, 0, 300, 5_000);
        let target_ms = Options::default().turn_delay_target_ms;
        assert!(longest_ms < 4 * target_ms, "{longest_ms} ms");
        assert!(served >= 65, "{served} of 100 a millisecond");
    }

    #[test]
    fn after_a_spike_everything_is_served_again() {
        let mut shedding = Shedding::default();
        run(&mut shedding, 0, 300, 0);
        let (served, _) = run(&mut shedding, 10_000, 50, 2_000);
        assert_eq!((served.div_ceil(10), shedding.share()), (5, 0));
    }

    #[test]
    fn a_burst_is_not_overload() {
        let (mut shedding, options) = (Shedding::default(), Options::default());
        shedding.observe(1_000, 3 * options.turn_delay_target_ms, &options);
        assert!((0..100).all(|_| !shedding.refuses()));
    }
}
