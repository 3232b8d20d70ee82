//! Timeouts for clients that are idle, do not log in, stop in the middle of a command, or do not read their replies.

use std::future::Future;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use moim_router::PAUSE_POLL_INTERVAL;
use moim_runtime::net::interruptions::postpone;
use moim_runtime::net::reply_wait::SLOW;

use super::Worker;
use crate::connection::Closing;

/// The longest time between two checks of a connection that waits for the node.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The action that the server awaits from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    /// The client must read replies, because it sends more than the buffers hold.
    Reading,
    /// The client must log in.
    Login,
    /// The rest of a command.
    Rest,
    /// The next command.
    Command,
    /// The client must close the connection after the last reply.
    End,
    /// Nothing: the connection is paused, and checks again whether it may go on.
    Resume,
}

impl Worker {
    /// Waits for the next event, or for a timeout.
    pub(super) fn rest(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.tidy();
        if self.connection.closing() == Closing::Now {
            return Poll::Ready(());
        }
        // Thousands of connections may wait, so a long wait is checked less often.
        let resume = (self.pacing.is_paused || self.crammed).then(|| {
            let since = if self.crammed { Some(self.heard_at) } else { self.pacing.waiting_since };
            let waited = since.map_or(Duration::ZERO, |since| self.now.duration_since(since));
            (self.now + (waited / 4).clamp(PAUSE_POLL_INTERVAL, POLL_INTERVAL_MAX), Awaited::Resume)
        });
        let release = self.pacing.held_until.map(|until| (until, Awaited::Resume));
        // The client may give up during these waits, of which the node's loop knows nothing.
        let check = (self.pacing.is_queued() || self.has_busy_task()).then(|| {
            let since = self.pacing.waiting_since.unwrap_or(self.running_since);
            let first = self.stream.start_of_wait(since) + SLOW;
            (if first > self.now { first } else { self.now + SLOW }, Awaited::Resume)
        });
        let first =
            [self.due(), resume, release, check].into_iter().flatten().min_by_key(|(due, _)| *due);
        let Some((due, awaited)) = first else { return Poll::Pending };
        loop {
            let timer = match &mut self.timer {
                Some(timer) if timer.deadline().into_std() <= due => timer,
                other => other.insert(Box::pin(tokio::time::sleep_until(due.into()))),
            };
            if timer.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            self.timer = None;
            if Instant::now() >= due {
                break;
            }
        }
        if awaited == Awaited::Resume {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if awaited != Awaited::End {
            self.connection.server.count(|stats| stats.connections_timed_out += 1);
        }
        if matches!(awaited, Awaited::End | Awaited::Command) {
            return Poll::Ready(());
        }
        self.now = Instant::now();
        self.say_last(&self.reproach(awaited));
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Returns this client's deadline, if it has one, and the awaited action.
    fn due(&self) -> Option<(Instant, Awaited)> {
        let settings = &self.connection.server.settings;
        let after = |since: Instant, limit_ms: u64, awaited| {
            (limit_ms > 0)
                .then(|| (postpone(since + Duration::from_millis(limit_ms), self.now), awaited))
        };
        if let Some(lingering) = &self.lingering {
            let unread = Duration::from_millis(settings.unread_timeout_ms);
            return Some((lingering.until(unread), Awaited::End));
        }
        let seen = &self.connection.seen;
        let idle_ms = self.connection.server.configuration.borrow().idle_timeout_ms();
        let is_monitor = self.connection.session.borrow().monitor.is_some();
        let idle_ms = if self.connection.is_subscriber() || is_monitor { 0 } else { idle_ms };
        let idle = after(seen.active.get(), idle_ms, Awaited::Command);
        let is_stranger = !self.connection.session.borrow().admitted;
        let since = self.connection.stranger_since.get();
        let login_ms = if is_stranger { settings.login_timeout_ms } else { 0 };
        let login = after(since, login_ms, Awaited::Login);
        if !self.output.is_empty() {
            let holds_excess = !self.owes_write_reply
                && self.connection.server.is_over_budget()
                && self.waiting_bytes() > self.reply_room();
            let unread_ms =
                if self.crammed || holds_excess { settings.unread_timeout_ms } else { 0 };
            let unread = after(seen.unread_since.get(), unread_ms, Awaited::Reading);
            return [unread, idle, login].into_iter().flatten().min_by_key(|(due, _)| *due);
        }
        if is_stranger {
            return login;
        }
        if self.connection.flow.borrow().len() > 0 || self.pacing.is_waiting() {
            return None;
        }
        let unfinished_ms = if self.begin < self.input.len() || self.parser.is_within() {
            settings.unfinished_timeout_ms
        } else {
            0
        };
        let unfinished = after(seen.active.get(), unfinished_ms, Awaited::Rest);
        [unfinished, idle].into_iter().flatten().min_by_key(|(due, _)| *due)
    }

    /// Returns the error for a client that has timed out.
    fn reproach(&self, awaited: Awaited) -> String {
        let settings = &self.connection.server.settings;
        match awaited {
            Awaited::Reading => format!(
                "TOOLARGE more than {} bytes of commands and replies are waiting, and no reply was read for {} ms; no \
                further command was executed. Read replies while sending, or send less at once",
                self.connection.room_bytes(),
                settings.unread_timeout_ms
            ),
            Awaited::Login => format!(
                "NOAUTH Authentication required, and not given within {} ms",
                settings.login_timeout_ms
            ),
            Awaited::Rest | Awaited::Command | Awaited::End | Awaited::Resume => format!(
                "ERR Protocol error: the rest of a command did not arrive within {} ms",
                settings.unfinished_timeout_ms
            ),
        }
    }
}
