//! Wakes a node's loop when its next timer is due.
//!
//! The next timer changes with nearly every request. Moving the runtime's timer to an earlier time
//! costs a system call, so it is left in place when a request ends. If it then fires early, it is
//! set again without a turn.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::time::{Instant, Sleep, sleep_until};

/// One timer of the runtime.
pub(crate) struct Alarm(Pin<Box<Sleep>>);

impl Alarm {
    pub(crate) fn new() -> Self {
        Self(Box::pin(sleep_until(Instant::now())))
    }

    /// Waits until this time.
    pub(crate) fn poll_until(&mut self, due: Instant, context: &mut Context<'_>) -> Poll<()> {
        if due < self.0.deadline() {
            self.0.as_mut().reset(due);
        }
        while self.0.as_mut().poll(context).is_ready() {
            if due == self.0.deadline() {
                return Poll::Ready(());
            }
            self.0.as_mut().reset(due);
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Waker;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn an_alarm_follows_the_latest_time_that_was_set() {
        let mut alarm = Alarm::new();
        for first_ms in [3_600_000, 5] {
            let first = Instant::now() + Duration::from_millis(first_ms);
            _ = alarm.poll_until(first, &mut Context::from_waker(Waker::noop()));
            let due = Instant::now() + Duration::from_millis(50);
            let rung = poll_fn(|context| alarm.poll_until(due, context));
            tokio::time::timeout(Duration::from_mins(1), rung).await.unwrap();
            assert!(Instant::now() >= due);
        }
    }
}
