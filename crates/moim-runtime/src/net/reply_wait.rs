//! Finds the clients that give up while the server runs, because a slow request holds up their replies.
//!
//! A failed disk or peer can delay one request for seconds, and the later commands of its connection
//! wait behind it. A client such as ioredis then closes the connection, and sends them all again
//! elsewhere. The first copies must not run afterwards.
//!
//! A client such as netcat also closes its side, but it does so without waiting. So a close counts
//! only if the connection was still open after [`SLOW`], and if the wait reaches [`STALL`].

use std::cell::Cell;
use std::time::{Duration, Instant};

use super::interruptions::STALL;

/// The server starts to look at a connection when its client has waited this long.
pub const SLOW: Duration = Duration::from_millis(200);

/// This much unread input may have filled the receive window, and held back the client's close.
const WINDOW_BYTES_MIN: u64 = 16 << 10;

/// The time in which such a close arrives, once the input has been read.
const CLOSE_DELAY: Duration = Duration::from_millis(100);

/// A client's wait for its next reply.
#[derive(Debug, Default)]
pub(super) struct ReplyWait {
    last_reply: Cell<Option<Instant>>,
    /// The length of the wait, if the connection needs a check.
    unchecked: Cell<Option<Duration>>,
    /// Whether a check during this wait has found the connection open.
    was_open: Cell<bool>,
    /// Whether a reply has followed that check.
    has_replied: Cell<bool>,
    /// Until then, an open connection does not prove that its client waits.
    close_due: Cell<Option<Instant>>,
}

impl ReplyWait {
    /// Records that a request has been in progress from `since` until `now`.
    pub(super) fn note_request(&self, since: Instant, now: Instant) {
        self.ask_for_check(self.waited(since, now), now);
    }

    /// The same for a long command, such as a flush. It goes on without its client, so the check only
    /// notes whether the connection is open.
    pub(super) fn note_task(&self, since: Instant, now: Instant) {
        self.ask_for_check(self.waited(since, now).min(SLOW), now);
    }

    fn waited(&self, since: Instant, now: Instant) -> Duration {
        now - self.start(since)
    }

    /// Each reply starts a new wait.
    pub(super) fn start(&self, since: Instant) -> Instant {
        self.last_reply.get().map_or(since, |it| it.max(since))
    }

    #[inline]
    pub(super) fn was_open(&self) -> bool {
        self.was_open.get()
    }

    fn ask_for_check(&self, waited: Duration, now: Instant) {
        if self.close_due.get().is_some_and(|due| now < due) {
            return;
        }
        if waited >= if self.was_open.get() { STALL } else { SLOW } {
            self.unchecked.update(|it| it.max(Some(waited)));
        }
    }

    #[inline]
    pub(super) fn needs_check(&self) -> bool {
        self.unchecked.get().is_some()
    }

    /// Records the result of a check. Returns whether the client has given up.
    pub(super) fn check(&self, is_closed: bool) -> bool {
        let Some(waited) = self.unchecked.take() else { return false };
        if !is_closed {
            self.was_open.set(true);
            self.has_replied.set(false);
        }
        is_closed && self.was_open.get() && waited >= STALL
    }

    #[inline]
    pub(super) fn note_reply(&self, now: Instant) {
        self.last_reply.set(Some(now));
        self.has_replied.set(true);
    }

    /// A client that sends more after a reply has stopped waiting. One that sends nothing may have a
    /// timeout for its whole pipeline.
    #[inline]
    pub(super) fn note_input(&self) {
        self.was_open.update(|it| it && !self.has_replied.get());
    }

    /// A close that was queued behind this input is no timeout, so the checks begin again.
    pub(super) fn note_read_ahead(&self, bytes: u64, now: Instant) {
        if bytes >= WINDOW_BYTES_MIN {
            self.cancel();
            self.unchecked.set(None);
            self.close_due.set(Some(now + CLOSE_DELAY));
        }
    }

    /// Records that the client expects no reply, so its close cannot mean a timeout.
    pub(super) fn cancel(&self) {
        self.was_open.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns when the client counts as gone. Its request runs from 0 until `end_ms`.
    fn left_ms(close_ms: u64, end_ms: u64, [reply_ms, input_ms]: [u64; 2]) -> Option<u64> {
        let (wait, start) = (ReplyWait::default(), Instant::now());
        (0..=end_ms).step_by(10).find(|&ms| {
            let now = start + Duration::from_millis(ms);
            if ms == reply_ms {
                wait.note_reply(now);
            }
            if ms == input_ms {
                wait.note_input();
            }
            wait.note_request(start, now);
            wait.check(ms >= close_ms)
        })
    }

    #[test]
    fn a_client_that_closes_during_a_long_wait_has_given_up() {
        assert_eq!(left_ms(500, 5_000, [0, 0]), Some(500));
        assert_eq!(left_ms(500, 5_000, [0, 490]), Some(500));
        assert_eq!(left_ms(250, 5_000, [0, 0]), Some(450));
        assert_eq!(left_ms(250, 440, [0, 0]), None);
    }

    #[test]
    fn a_client_that_closes_without_waiting_is_served() {
        assert_eq!(left_ms(0, 5_000, [0, 0]), None);
        assert_eq!(left_ms(190, 5_000, [0, 0]), None);
    }

    #[test]
    fn a_close_during_a_long_command_counts_when_that_command_ends() {
        let (wait, start) = (ReplyWait::default(), Instant::now());
        for (waited, is_closed) in [(SLOW, false), (2 * STALL, true)] {
            wait.note_task(start, start + waited);
            assert!(!wait.check(is_closed));
        }
        wait.note_request(start, start + 3 * STALL);
        assert!(wait.check(true));
    }

    #[test]
    fn a_close_that_was_queued_behind_much_input_is_no_timeout() {
        for (bytes, close_ms, has_left) in
            [(200_000, 210, false), (200_000, 290, false), (200_000, 310, true), (100, 210, true)]
        {
            let (wait, start) = (ReplyWait::default(), Instant::now());
            wait.note_request(start, start + SLOW);
            assert!(!wait.check(false));
            wait.note_read_ahead(bytes, start + SLOW);
            let has_given_up = (200..1_000).step_by(10).any(|ms| {
                wait.note_request(start, start + Duration::from_millis(ms));
                wait.check(ms >= close_ms)
            });
            assert_eq!(has_given_up, has_left, "{bytes} bytes, closed after {close_ms} ms");
        }
    }

    #[test]
    fn only_input_after_a_reply_starts_a_new_wait() {
        assert_eq!(left_ms(700, 5_000, [600, 650]), None);
        assert_eq!(left_ms(700, 5_000, [600, 0]), Some(1_050));
        assert_eq!(left_ms(900, 5_000, [600, 650]), Some(1_050));
    }
}
