//! Remembers when this thread last stalled, and when its node was last cut off. Clients may have
//! timed out and moved to another server then.
//!
//! The thread has stalled if it has not reported the time for [`STALL`]. The node's loop and the
//! connections report it before they act, so the first task that runs after a stall detects it. A
//! slow command or script reports it too. The CPU time of a command's long steps does not count.
//!
//! The monotonic clock stops while a machine is suspended, so a gap on the wall clock counts too.
//! A clock that is set ahead then looks like a stall, which only causes a check of the connections.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use rustix::time::{ClockId, clock_gettime};
use tokio::sync::Notify;

/// The shortest gap that counts as a stall. An idle server calls [`check`] four times a second.
pub const STALL: Duration = Duration::from_millis(450);

/// TCP may deliver old input for this long after a cut.
const AFTER_CUT: Duration = Duration::from_secs(30);

/// If the whole machine has stalled, TCP retransmits within about the length of the stall. This is
/// the least time to allow.
const AFTER_STALL_MIN: Duration = Duration::from_secs(1);

thread_local! {
    static INTERRUPTIONS: Interruptions = const { Interruptions::new() };
    static RESUMED: Rc<Notify> = Rc::default();
}

#[derive(Debug)]
struct Interruptions {
    /// The thread has stalled if it has not reported the time by then. It is `None` before the
    /// first check.
    deadline: Cell<Option<Moment>>,
    /// The thread's CPU time at the last report, if a command made that.
    working_since: Cell<Option<Duration>>,
    /// The latest check that found a cut.
    cut: Cell<Option<Instant>>,
    stall: Cell<Option<Stall>>,
    stalls: Cell<u64>,
}

/// A time on both clocks.
#[derive(Clone, Copy, Debug)]
struct Moment {
    mono: Instant,
    wall: SystemTime,
}

impl Moment {
    /// The present, whose monotonic time the caller has just read.
    #[inline]
    fn now(mono: Instant) -> Self {
        Self { mono, wall: SystemTime::now() }
    }

    #[inline]
    fn plus(self, time: Duration) -> Self {
        Self { mono: self.mono + time, wall: self.wall + time }
    }
}

#[derive(Clone, Copy, Debug)]
struct Stall {
    began: Instant,
    ended: Instant,
    /// Old input may arrive until this time.
    delays_until: Instant,
}

/// Records whether the node is cut off. The first call starts the detection of stalls on this
/// thread. Later calls must follow at intervals well below [`STALL`].
pub fn check(is_cut_off: bool) {
    INTERRUPTIONS.with(|it| it.check(is_cut_off, Moment::now(Instant::now())));
}

/// Reports that this thread runs, and returns how often it has stalled.
#[inline]
pub(crate) fn count_stalls(now: Instant) -> u64 {
    INTERRUPTIONS.with(|it| it.count_stalls(Moment::now(now)))
}

/// Reports that this thread runs, and begins a command's next step.
pub(crate) fn expect_work(now: Instant) {
    count_stalls(now);
    INTERRUPTIONS.with(|it| it.working_since.set(Some(cpu_time())));
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Waits until this thread has stalled more than `known` times.
pub(super) async fn next_stall(known: u64) {
    let resumed = RESUMED.with(Rc::clone);
    while count_stalls(Instant::now()) == known {
        resumed.notified().await;
    }
}

/// Postpones a client's deadline that has passed during the latest stall, or just after it.
pub fn postpone(due: Instant, now: Instant) -> Instant {
    INTERRUPTIONS.with(|it| {
        it.count_stalls(Moment::now(now));
        let stall = it.stall.get().filter(|stall| stall.began < due);
        stall.map_or(due, |stall| due.max(stall.ended + AFTER_STALL_MIN))
    })
}

/// The beginning of the latest stall.
pub(super) fn stall_began() -> Option<Instant> {
    INTERRUPTIONS.with(|it| Some(it.stall.get()?.began))
}

/// Whether input from the time of the latest stall may still arrive.
pub(super) fn is_after_stall(now: Instant) -> bool {
    INTERRUPTIONS.with(|it| it.stall.get().is_some_and(|stall| now <= stall.delays_until))
}

/// Whether an interruption may have delayed the input of a client that was last heard at this time.
#[inline]
pub(super) fn may_have_delayed(heard: Instant, now: Instant) -> bool {
    INTERRUPTIONS.with(|it| it.may_have_delayed(heard, now))
}

impl Interruptions {
    const fn new() -> Self {
        Self {
            deadline: Cell::new(None),
            working_since: Cell::new(None),
            cut: Cell::new(None),
            stall: Cell::new(None),
            stalls: Cell::new(0),
        }
    }

    fn check(&self, is_cut_off: bool, now: Moment) {
        if is_cut_off {
            self.cut.set(Some(now.mono));
        }
        self.count_stalls(now);
        self.deadline.set(Some(now.plus(STALL)));
    }

    #[inline]
    fn count_stalls(&self, now: Moment) -> u64 {
        if let Some(mut deadline) = self.deadline.get() {
            if let Some(since) = self.working_since.take() {
                deadline = deadline.plus(cpu_time().saturating_sub(since));
            }
            if now.mono >= deadline.mono || now.wall >= deadline.wall {
                self.note_stall(deadline, now);
            }
            // A caller may have read the monotonic clock before the last report.
            let next = now.plus(STALL);
            let mono = self.deadline.get().map_or(next.mono, |it| it.mono.max(next.mono));
            self.deadline.set(Some(Moment { mono, ..next }));
        }
        self.stalls.get()
    }

    #[cold]
    fn note_stall(&self, deadline: Moment, Moment { mono: now, wall }: Moment) {
        let began = deadline.mono.checked_sub(STALL).unwrap_or(deadline.mono).min(now);
        let suspended = wall.duration_since(deadline.wall).unwrap_or_default() + STALL;
        let until = now + (now - began).max(suspended).clamp(AFTER_STALL_MIN, AFTER_CUT);
        let delays_until = self.stall.get().map_or(until, |last| last.delays_until.max(until));
        self.stall.set(Some(Stall { began, ended: now, delays_until }));
        self.stalls.update(|count| count + 1);
        RESUMED.with(|resumed| resumed.notify_waiters());
    }

    #[inline]
    fn may_have_delayed(&self, heard: Instant, now: Instant) -> bool {
        let follows_stall = |stall: Stall| heard < stall.ended && now <= stall.delays_until;
        // A cut does not delay a client on the node's side, which keeps sending.
        let follows_cut = |cut| heard <= cut && now <= cut + AFTER_CUT && now >= heard + STALL;
        self.stall.get().is_some_and(follows_stall) || self.cut.get().is_some_and(follows_cut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the moment after so many milliseconds on the monotonic clock and on the wall clock.
    fn moment(start: Instant, mono_ms: u64, wall_ms: u64) -> Moment {
        let wall = SystemTime::UNIX_EPOCH + Duration::from_millis(wall_ms);
        Moment { mono: start + Duration::from_millis(mono_ms), wall }
    }

    #[test]
    fn a_suspension_is_a_stall_although_the_monotonic_clock_has_stopped() {
        let (start, interruptions) = (Instant::now(), Interruptions::new());
        let at = |mono_ms, wall_ms| moment(start, mono_ms, wall_ms);
        interruptions.check(false, at(0, 0));
        assert_eq!(interruptions.count_stalls(at(100, 2_600)), 1);
        assert_eq!(interruptions.count_stalls(at(200, 2_700)), 1);
        assert!(interruptions.may_have_delayed(start, at(2_500, 0).mono));
        // A clock that is set back hides no later suspension.
        interruptions.check(false, at(300, 0));
        assert_eq!(interruptions.count_stalls(at(400, 1_000)), 2);
    }

    #[test]
    fn only_the_cpu_time_of_a_commands_step_is_no_stall() {
        let (start, interruptions) = (Instant::now(), Interruptions::new());
        let at = |ms| moment(start, ms, ms);
        interruptions.check(false, at(0));
        while cpu_time() < Duration::from_millis(20) {}
        interruptions.working_since.set(Some(Duration::ZERO));
        assert_eq!(interruptions.count_stalls(at(460)), 0);
        interruptions.working_since.set(Some(Duration::ZERO));
        assert_eq!(interruptions.count_stalls(at(1_460)), 1);
    }

    #[test]
    fn only_the_first_input_after_a_stall_or_a_cut_may_be_delayed() {
        let start = Instant::now();
        let at = |ms| moment(start, ms, ms);
        let interruptions = Interruptions::new();
        let is_delayed = |heard, now| {
            interruptions.count_stalls(at(now));
            interruptions.may_have_delayed(at(heard).mono, at(now).mono)
        };
        interruptions.check(false, at(0));
        assert_eq!([is_delayed(0, 300), is_delayed(0, 900)], [false, true]);
        assert_eq!([is_delayed(0, 950), is_delayed(950, 990)], [true, false]);
        (4..=8).for_each(|quarter| interruptions.check(false, at(250 * quarter)));
        assert!(!is_delayed(0, 2_000));
        for quarter in 9..=160 {
            interruptions.check(quarter == 9, at(250 * quarter));
            assert_eq!(is_delayed(0, 250 * quarter), quarter <= 129);
        }
        for quarter in 192..=240 {
            interruptions.check(false, at(250 * quarter));
            assert_eq!(is_delayed(0, 250 * quarter), quarter <= 224, "after a stall of 8 s");
        }
        assert_eq!(interruptions.stalls.get(), 2);
    }

    #[test]
    fn a_cut_does_not_delay_a_client_that_keeps_sending() {
        let start = Instant::now();
        let at = |ms| moment(start, ms, ms);
        let interruptions = Interruptions::new();
        interruptions.check(true, at(100));
        assert!(!interruptions.may_have_delayed(at(0).mono, at(200).mono));
        assert!(interruptions.may_have_delayed(at(0).mono, at(500).mono));
    }
}
