//! The rate limiter for background work. Hint delivery, repair, refill and sweeps read and send only what it grants,
//! so that they yield to clients but always make progress.
//!
//! The limiter watches the p99 latency of the requests that this node coordinates, and compares it with the p99 when no
//! background work runs. While the two are close, the rate rises. When several requests take much longer, the rate is
//! halved, down to a floor. It thus adapts as TCP does, unlike the fixed throttles of Cassandra and Riak. The
//! rate rises by a quarter per window, but only by a thirty-second near the rate that last slowed clients down, so it
//! spends most of its time there (Ha, Rhee, Xu: CUBIC, 2008).
//!
//! While there are no client requests, the rate doubles in each window, and the rate that clients tolerate is
//! remembered. The first request restores that rate at once, so clients do not pay for the idle period.
//!
//! The floor is the highest of the setting, a tenth of the node's data in an hour, and twice the rate at which the node
//! stores new writes. So a refill ends within twelve hours, and catching up takes less time than the outage did.
//!
//! A refilling node serves no clients and so observes no latencies. The nodes that send it data therefore apply their
//! own limiters too. A setting can give refill a minimum rate of its own.
//!
//! Invariants:
//!
//! - Progress: a caller is never told to wait longer than [`WAIT_MS_MAX`].
//! - Bounded rate: in any second, the limiter grants at most the rate (plus the refill minimum), one burst, and the
//!   work that was in flight when the credit ran out.
//! - Determinism: the same calls give the same results. Time is an argument, and the limiter sets no timers.
//!
//! Each kind of background work decides for itself what to send, in which order, and how much to keep in flight.

use moim_protocol::options::Options;
use moim_protocol::status::background::{REASONS, RateLimiterView, Reason, ShareView};

use crate::latency::{FADE_AT, Latencies};

/// The limiter's answer to a request to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Grant {
    /// Send now.
    Go,
    /// Ask again after this many milliseconds, from 1 to [`WAIT_MS_MAX`].
    Wait(u32),
}

/// The longest wait that the limiter returns.
pub const WAIT_MS_MAX: u32 = 1_000;

/// The overhead charged for each message, because a flood of small messages is work too.
const MESSAGE_BYTES: u64 = 512;

/// The time in which the floor moves a node's data. It leaves two of the twelve hours for summaries
/// and comparisons.
const REFILL_SECONDS: u64 = 10 * 3_600;

/// The rate of new writes is their average over about this many milliseconds.
const WRITES_MS: u64 = 2_000;

/// A latency up to this many milliseconds, or up to twice the usual p99, is no harm.
const HARMLESS_MS: u32 = 10;

/// So many slow requests in a window are noise, such as a script and the request behind it.
const OUTLIERS: u32 = 2;

/// The credit that an idle kind of work can accumulate, in milliseconds at its rate.
const BURST_MS: u64 = 50;

/// A kind of work that has not asked for this long gives up its share to the others.
const ACTIVE_MS: u64 = 1_000;

/// How long latencies are collected before they are evaluated.
const WINDOW_MS: u64 = 500;

/// The length to which a window extends if it has fewer than [`SAMPLES_MIN`] latencies. Must exceed [`WINDOW_MS`].
const WINDOW_MS_MAX: u64 = 2_000;

/// The number of latencies needed for a meaningful p99.
const SAMPLES_MIN: u32 = 50;

const _: () = assert!(SAMPLES_MIN < FADE_AT / 4, "fading would leave too few samples");

/// After a good window, the rate rises by itself divided by this number.
const RISE: u64 = 4;

/// The divisor used instead of [`RISE`] from [`NEAR_PERCENT`] of the rate that last slowed clients down.
const RISE_NEAR: u64 = 32;
const NEAR_PERCENT: u64 = 75;

/// The smallest increase is the maximum rate divided by this number.
const RISE_MIN: u64 = 1_024;

const _: () = assert!(WINDOW_MS < WINDOW_MS_MAX, "a window with few samples must be able to grow");

/// The adaptive rate limiter. See the module's documentation.
#[derive(Debug)]
pub struct RateLimiter {
    rate_min: u64,
    rate_max: u64,
    /// The lowest rate that the data and the writes allow. It lies between the two settings.
    floor: u64,
    /// The minimum rate for refill, regardless of its share.
    refill_min: u64,
    /// The bytes of new writes per second.
    write_rate: u64,
    /// The bytes of new writes that `write_rate` includes, and when they were counted.
    written: (u64, u64),
    /// The total rate that clients are known to tolerate, in bytes per second.
    limit: u64,
    /// The rate that applies instead of `limit` while there are no client requests.
    free: Option<u64>,
    /// The rate that last slowed clients down. It is cleared once the rate exceeds it without harm.
    suffered: Option<u64>,
    window: Latencies,
    window_since_ms: u64,
    granted_in_window: bool,
    /// Whether a caller had to wait in this window. If so, the rate limited the work, and raising it is worth trying.
    limited_in_window: bool,
    p99_ms: Option<u32>,
    quiet_p99_ms: Option<u32>,
    shares: [Share; REASONS.len()],
}

/// The state of one kind of work.
#[derive(Debug, Default)]
struct Share {
    /// The bytes that it may send. This is negative after a grant that exceeded the credit.
    credit: i64,
    credited_ms: u64,
    asked_ms: Option<u64>,
    view: ShareView,
}

impl RateLimiter {
    /// Creates a limiter at the minimum rate, because it must first observe the clients' usual p99.
    pub fn new(mono_ms: u64, options: &Options) -> Self {
        let rate_min = options.background_bytes_per_second_min.max(1);
        let rate_max = options.background_bytes_per_second_max.max(rate_min);
        Self {
            rate_min,
            rate_max,
            floor: rate_min,
            refill_min: options.refill_bytes_per_second_min,
            write_rate: 0,
            written: (0, mono_ms),
            limit: rate_min,
            free: None,
            suffered: None,
            window: Latencies::default(),
            window_since_ms: mono_ms,
            granted_in_window: false,
            limited_in_window: false,
            p99_ms: None,
            quiet_p99_ms: None,
            shares: Default::default(),
        }
    }

    /// Replaces the configured rates.
    pub fn set_rates(&mut self, options: &Options) {
        let new = Self::new(0, options);
        self.rate_min = new.rate_min;
        self.rate_max = new.rate_max;
        self.refill_min = new.refill_min;
        self.set_floor(self.floor);
    }

    /// Advances time, even if there are no requests or grants.
    #[inline]
    pub fn pass(&mut self, mono_ms: u64) {
        self.roll(mono_ms);
    }

    /// Records the latency of a client request.
    #[inline]
    pub fn observe(&mut self, mono_ms: u64, latency_ms: u64) {
        self.roll(mono_ms);
        if self.free.take().is_some() {
            // The traffic of an idle period says nothing about the rate that clients tolerate.
            self.begin_window(mono_ms);
        }
        self.window.record(latency_ms);
    }

    /// Lets the floor follow the size of the data that a refill would move, and the bytes of all
    /// new writes since the node started.
    pub fn follow_data(&mut self, mono_ms: u64, data_bytes: u64, written_bytes: u64) {
        let (before_bytes, since_ms) =
            std::mem::replace(&mut self.written, (written_bytes, mono_ms));
        let new_bytes = written_bytes.saturating_sub(before_bytes);
        let span_ms = WRITES_MS + mono_ms.saturating_sub(since_ms);
        self.write_rate = (self.write_rate * WRITES_MS + new_bytes * 1_000) / span_ms;
        self.set_floor((data_bytes / REFILL_SECONDS).max(2 * self.write_rate));
    }

    fn set_floor(&mut self, wanted: u64) {
        let was_at_floor = self.limit == self.floor;
        self.floor = wanted.clamp(self.rate_min, self.rate_max);
        // Clients have not tolerated a rate that only the former floor enforced.
        let limit = if was_at_floor { self.floor } else { self.limit };
        self.limit = limit.clamp(self.floor, self.rate_max);
        self.free = self.free.map(|free| free.clamp(self.floor, self.rate_max));
    }

    /// Decides whether a message of this size may be sent now. Granted bytes count as sent.
    pub fn grant(&mut self, mono_ms: u64, reason: Reason, bytes: u64) -> Grant {
        let grant = self.check(mono_ms, reason);
        if grant == Grant::Go {
            self.charge(mono_ms, reason, bytes);
        }
        grant
    }

    /// Decides whether work of unknown size may start. It must call [`Self::charge`] when it ends.
    pub fn check(&mut self, mono_ms: u64, reason: Reason) -> Grant {
        self.roll(mono_ms);
        self.shares[reason.at()].asked_ms = Some(mono_ms);
        let rate = self.rate_of(mono_ms, reason);
        let share = &mut self.shares[reason.at()];
        share.credit_up_to(mono_ms, rate);
        if share.credit <= 0 {
            share.view.waits += 1;
            self.limited_in_window = true;
            let missing = share.credit.unsigned_abs() + 1;
            let wait_ms = missing.saturating_mul(1_000).div_ceil(rate);
            return Grant::Wait(u32::try_from(wait_ms).unwrap_or(u32::MAX).clamp(1, WAIT_MS_MAX));
        }
        Grant::Go
    }

    /// Counts bytes that were read or sent.
    pub fn charge(&mut self, mono_ms: u64, reason: Reason, bytes: u64) {
        let share = &mut self.shares[reason.at()];
        share.asked_ms = Some(mono_ms);
        let cost = MESSAGE_BYTES.saturating_add(bytes);
        share.credit = share.credit.saturating_sub_unsigned(cost);
        share.view.grants += 1;
        share.view.bytes += bytes;
        self.granted_in_window = true;
    }

    /// Returns the state for status pages and metrics.
    pub fn view(&self) -> RateLimiterView {
        RateLimiterView {
            rate_bytes_per_second: self.rate(),
            p99_ms: self.p99_ms,
            quiet_p99_ms: self.quiet_p99_ms,
            shares: std::array::from_fn(|at| self.shares[at].view),
        }
    }

    fn rate(&self) -> u64 {
        self.free.unwrap_or(self.limit)
    }

    /// Returns the share of the rate for one kind of work, among the kinds that have asked recently.
    pub fn rate_of(&self, mono_ms: u64, reason: Reason) -> u64 {
        let active = |other: &&Reason| {
            **other == reason
                || self.shares[other.at()].asked_ms.is_some_and(|at| mono_ms < at + ACTIVE_MS)
        };
        let weights: u64 = REASONS.iter().filter(active).map(|other| weight(*other)).sum();
        let part = (self.rate() * weight(reason) / weights).max(1);
        if reason == Reason::Refill { part.max(self.refill_min) } else { part }
    }

    /// Evaluates the current window and starts a new one, if the current one has ended.
    fn roll(&mut self, mono_ms: u64) {
        let lasted_ms = mono_ms.saturating_sub(self.window_since_ms);
        let few = (1..SAMPLES_MIN).contains(&self.window.count());
        if lasted_ms < WINDOW_MS || (few && lasted_ms < WINDOW_MS_MAX) {
            return;
        }
        let p99_ms = self.window.quantile_ms(990);
        match p99_ms {
            // There are no clients to slow down.
            None => self.free = Some(self.rate().saturating_mul(2).min(self.rate_max)),
            Some(p99_ms) => self.judge(p99_ms),
        }
        self.p99_ms = p99_ms;
        self.begin_window(mono_ms);
        let is_within = (self.floor..=self.rate_max).contains(&self.rate());
        debug_assert!(is_within, "the rate is outside its limits");
    }

    fn begin_window(&mut self, mono_ms: u64) {
        self.window.clear();
        self.window_since_ms = mono_ms;
        self.granted_in_window = false;
        self.limited_in_window = false;
    }

    fn judge(&mut self, p99_ms: u32) {
        let quiet = !self.granted_in_window || self.limit == self.floor;
        if !quiet && self.shows_harm() {
            self.suffered = Some(self.limit);
            self.limit = (self.limit / 2).max(self.floor);
        } else if self.granted_in_window && self.limited_in_window {
            self.rise();
        }
        if quiet {
            self.quiet_p99_ms = Some(match self.quiet_p99_ms {
                // A single spike barely moves the baseline, but a lasting change is learnt within
                // seconds.
                Some(before) if p99_ms > before => before + (p99_ms - before).div_ceil(8),
                Some(before) => before - (before - p99_ms).div_ceil(2),
                None => p99_ms,
            });
        }
    }

    /// Whether the window has more slow requests than noise explains.
    fn shows_harm(&self) -> bool {
        let count = self.window.count();
        let per_mille = (count - OUTLIERS.min(count / 2)) * 1_000 / count;
        let slow_ms = self.window.quantile_ms(per_mille.min(990)).unwrap_or(0);
        self.quiet_p99_ms.is_none_or(|quiet_ms| slow_ms > HARMLESS_MS.max(2 * quiet_ms))
    }

    fn rise(&mut self) {
        let is_near = |suffered| self.limit >= suffered / 100 * NEAR_PERCENT;
        let part = if self.suffered.is_some_and(is_near) { RISE_NEAR } else { RISE };
        let step = (self.limit / part).max(self.rate_max / RISE_MIN).max(1);
        self.limit = self.limit.saturating_add(step).min(self.rate_max);
        self.suffered = self.suffered.filter(|suffered| self.limit <= *suffered);
    }
}

/// Returns a reason's relative share of the rate when several kinds of work compete. Refill gets the most, because a copy
/// of all the node's data is missing until it ends. A sweep can wait.
fn weight(reason: Reason) -> u64 {
    match reason {
        Reason::Hint => 4,
        Reason::Repair => 2,
        Reason::Refill => 8,
        Reason::Sweep => 1,
    }
}

impl Share {
    fn credit_up_to(&mut self, mono_ms: u64, rate: u64) {
        let earned = rate.saturating_mul(mono_ms.saturating_sub(self.credited_ms)) / 1_000;
        if earned == 0 {
            // Too little time has passed to earn a whole byte, so let it accumulate.
            return;
        }
        self.credited_ms = mono_ms;
        let burst = i64::try_from((rate * BURST_MS / 1_000).max(1)).unwrap_or(i64::MAX);
        self.credit = self.credit.saturating_add_unsigned(earned).min(burst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: u64 = 100_000;
    const MAX: u64 = 10_000_000;
    const REFILL_MIN: u64 = 300_000;
    const MESSAGE: u64 = 4_096;

    fn limiter() -> RateLimiter {
        let options = Options {
            background_bytes_per_second_min: MIN,
            background_bytes_per_second_max: MAX,
            refill_bytes_per_second_min: REFILL_MIN,
            ..Options::default()
        };
        RateLimiter::new(0, &options)
    }

    /// Requests as much as possible during `ms`, while a client makes one request per millisecond. `latency_ms` gives
    /// that request's latency from the bytes granted in the same millisecond. Returns the total bytes granted.
    fn run(
        limiter: &mut RateLimiter,
        ms: std::ops::Range<u64>,
        reasons: &[Reason],
        latency_ms: impl Fn(u64) -> Option<u64>,
    ) -> u64 {
        let mut all = 0;
        for now_ms in ms {
            let mut bytes = 0;
            for &reason in reasons {
                while limiter.grant(now_ms, reason, MESSAGE) == Grant::Go {
                    bytes += MESSAGE;
                }
            }
            if let Some(latency_ms) = latency_ms(bytes) {
                limiter.observe(now_ms, latency_ms);
            }
            all += bytes;
        }
        all
    }

    #[test]
    fn without_clients_the_rate_is_the_maximum() {
        let mut limiter = limiter();
        run(&mut limiter, 0..20_000, &[Reason::Repair], |_| None);
        assert_eq!(limiter.view().rate_bytes_per_second, MAX);
        let bytes = run(&mut limiter, 20_000..30_000, &[Reason::Repair], |_| None);
        let most = 10 * MAX + MAX / 10;
        assert!((7 * MAX..most).contains(&bytes), "{bytes} bytes in ten seconds");
    }

    #[test]
    fn high_latency_lowers_the_rate_to_the_minimum_but_no_further() {
        let mut limiter = limiter();
        run(&mut limiter, 0..2_000, &[], |_| Some(3));
        assert_eq!(limiter.view().quiet_p99_ms, Some(3));
        run(&mut limiter, 2_000..20_000, &[Reason::Repair], |_| Some(3));
        assert_eq!(limiter.view().rate_bytes_per_second, MAX);
        run(&mut limiter, 20_000..24_000, &[Reason::Repair], |_| Some(12));
        assert_eq!(limiter.view().rate_bytes_per_second, MIN);
        let bytes = run(&mut limiter, 24_000..25_000, &[Reason::Repair], |_| Some(30));
        assert!(bytes >= MIN / 2, "{bytes} bytes: no progress");
    }

    #[test]
    fn noise_and_an_occasional_script_do_not_lower_the_rate() {
        let mut limiter = limiter();
        for now_ms in 0..60_000 {
            run(&mut limiter, now_ms..now_ms + 1, &[Reason::Repair], |_| match now_ms % 1_000 {
                0 => Some(40),
                16 => Some(25),
                at if at % 16 == 0 => Some(1 + now_ms % 7),
                _ => None,
            });
            assert!(now_ms < 40_000 || limiter.view().rate_bytes_per_second == MAX, "{now_ms}");
        }
    }

    #[test]
    fn the_floor_is_twice_the_rate_of_new_writes() {
        let mut limiter = limiter();
        let mut written_bytes = 0;
        let mut rate_after = |seconds: std::ops::Range<u64>, bytes_per_second| {
            for second in seconds {
                written_bytes += bytes_per_second;
                limiter.follow_data((second + 1) * 1_000, 0, written_bytes);
            }
            limiter.rate_of(0, Reason::Hint)
        };
        assert!((1_900_000..=2_000_000).contains(&rate_after(0..14, 1_000_000)));
        assert_eq!(rate_after(14..26, 0), MIN);
        assert_eq!(rate_after(26..38, MAX), MAX);
    }

    #[test]
    fn refill_has_its_own_minimum_rate() {
        let mut limiter = limiter();
        let slow = |_: u64| Some(30);
        run(&mut limiter, 0..2_000, &[], |_| Some(3));
        run(&mut limiter, 2_000..12_000, &[Reason::Repair], slow);
        let [_, repair, refill, _] = limiter.view().shares;
        run(&mut limiter, 12_000..14_000, &[Reason::Repair, Reason::Refill], slow);
        let [_, repair_after, refill_after, _] = limiter.view().shares;
        assert!(refill_after.bytes - refill.bytes > REFILL_MIN, "{refill_after:?}");
        assert!(repair_after.bytes - repair.bytes > 0, "{repair_after:?}");
    }

    #[test]
    fn the_floor_moves_the_data_in_twelve_hours_unless_the_maximum_is_lower() {
        let mut limiter = limiter();
        limiter.follow_data(0, 200 << 30, 0);
        for reason in REASONS {
            let hours = (200 << 30) / limiter.rate_of(0, reason) / 3_600;
            assert!((8..12).contains(&hours), "{reason:?}: {hours} hours");
        }
        limiter.follow_data(0, u64::MAX, 0);
        assert_eq!(limiter.rate_of(0, Reason::Refill), MAX);
    }

    #[test]
    fn the_rate_settles_where_latency_begins_to_rise() {
        let mut limiter = limiter();
        // Model a disk with 2 MB per second to spare. Faster background traffic queues up ahead of
        // the clients.
        let queued = std::cell::Cell::new(0);
        let latency = |bytes: u64| {
            queued.set((queued.get() + bytes).saturating_sub(2_000));
            Some(2 + queued.get() / 2_000)
        };
        run(&mut limiter, 0..2_000, &[], |_| Some(2));
        run(&mut limiter, 2_000..30_000, &[Reason::Refill], latency);
        let bytes = run(&mut limiter, 30_000..60_000, &[Reason::Refill], latency);
        assert!(bytes > 30 * 500_000, "at least a quarter of the capacity is used: {bytes}");
        assert!(bytes < 30 * 2_000_000, "the spare capacity is not exceeded: {bytes}");
        assert!(queued.get() < 2_000_000, "the queue is short: {}", queued.get());
    }

    #[test]
    fn returning_clients_restore_the_rate_that_they_tolerated() {
        let mut limiter = limiter();
        run(&mut limiter, 0..2_000, &[], |_| Some(3));
        assert_eq!(limiter.view().is_suffered_by_clients(), Some(false));
        run(&mut limiter, 2_000..3_500, &[Reason::Repair], |_| Some(30));
        assert_eq!(limiter.view().is_suffered_by_clients(), Some(true));
        run(&mut limiter, 3_500..12_000, &[Reason::Repair], |_| Some(30));
        // The current window may still raise the rate once.
        let limit = limiter.view().rate_bytes_per_second * 5 / 4;
        run(&mut limiter, 12_000..30_000, &[Reason::Repair], |_| None);
        assert_eq!(limiter.view().is_suffered_by_clients(), None);
        assert_eq!(limiter.view().rate_bytes_per_second, MAX, "there are no clients");
        limiter.observe(30_000, 3);
        assert!(limiter.view().rate_bytes_per_second <= limit, "{:?}", limiter.view());
        // The clients must not pay for the burst that was saved up at the higher rate either.
        let bytes = run(&mut limiter, 30_001..30_101, &[Reason::Repair], |_| Some(3));
        assert!(bytes <= limit / 5 + MESSAGE, "{bytes} bytes at once");
    }

    #[test]
    fn an_unused_rate_is_not_raised() {
        let mut limiter = limiter();
        // Send a tenth of the minimum rate for a minute.
        for now_ms in (1_000..60_000).step_by(400) {
            assert_eq!(limiter.grant(now_ms, Reason::Hint, MESSAGE), Grant::Go);
            limiter.observe(now_ms, 3);
        }
        assert_eq!(limiter.view().rate_bytes_per_second, MIN);
    }

    #[test]
    fn a_lasting_rise_in_latency_becomes_the_baseline() {
        let mut limiter = limiter();
        run(&mut limiter, 0..2_000, &[], |_| Some(1));
        // The clients became slower regardless of the background work.
        run(&mut limiter, 2_000..60_000, &[Reason::Repair], |_| Some(20));
        assert!(limiter.view().rate_bytes_per_second > MAX / 8, "{:?}", limiter.view());
    }

    #[test]
    fn reasons_share_the_rate_by_weight_and_use_idle_shares() {
        let mut limiter = limiter();
        run(&mut limiter, 0..20_000, &[Reason::Hint, Reason::Repair], |_| None);
        let [hint, repair, ..] = limiter.view().shares;
        let ratio = hint.bytes * 10 / repair.bytes;
        assert!((17..=23).contains(&ratio), "hints get twice as much: {ratio} tenths");
        let before = limiter.view().shares[1].bytes;
        run(&mut limiter, 30_000..31_000, &[Reason::Repair], |_| None);
        assert!(
            limiter.view().shares[1].bytes - before > MAX / 2,
            "a lone reason gets the whole rate"
        );
    }

    #[test]
    fn a_large_message_is_paid_off_and_the_wait_is_bounded() {
        let mut limiter = limiter();
        let huge = 100 * MAX;
        assert_eq!(limiter.grant(10, Reason::Sweep, huge), Grant::Go);
        assert_eq!(limiter.grant(11, Reason::Sweep, 1), Grant::Wait(WAIT_MS_MAX));
        assert_eq!(limiter.grant(11, Reason::Hint, 1), Grant::Go, "others are not held up");
        assert_eq!(limiter.view().shares[3], ShareView { grants: 1, bytes: huge, waits: 1 });
    }
}
