//! Decides whether a failed request is retried, and after which wait.

use std::time::Duration;

use moim_api::client::RequestError;

use crate::{Error, ErrorKind, text};

/// The longest wait between two attempts, unless the node asks for a longer one.
const WAIT_MAX: Duration = Duration::from_secs(4);

/// The longest wait that a node can ask for, in seconds.
const RETRY_AFTER_S_MAX: u32 = 60;

/// The range of the pause between requests after an overload.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The effect of a failure on the next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Permanent,
    /// The same node may succeed later.
    Temporary,
    /// Another node may succeed.
    NodeFailed,
    /// The node has asked for this wait.
    Overloaded(Duration),
}

impl Verdict {
    pub(super) fn of(error: &RequestError) -> Self {
        match error {
            // A load balancer answers 502 if its node has failed.
            RequestError::Rejected(problem) if problem.status == 502 => Self::NodeFailed,
            _ if !error.is_temporary() => Self::Permanent,
            RequestError::Rejected(problem)
                if problem.status == 429 || problem.kind.ends_with(":overloaded") =>
            {
                let seconds = problem.retry_after_s.unwrap_or(1).min(RETRY_AFTER_S_MAX);
                Self::Overloaded(Duration::from_secs(seconds.into()))
            }
            RequestError::Rejected(problem)
                if problem.kind.ends_with(":timeout") || problem.kind.ends_with(":unfinished") =>
            {
                Self::Temporary
            }
            // This includes too few replicas, which a node also reports if only it is cut off.
            _ => Self::NodeFailed,
        }
    }
}

/// Describes the failure of a request to `address`.
pub(super) fn describe(error: &RequestError, address: &str) -> Error {
    let kind = match error {
        RequestError::NoResponse(error) => {
            return Error::unavailable(format!("no answer from {address}: {error}"));
        }
        RequestError::Rejected(problem) if matches!(problem.status, 429 | 502..=504 | 507) => {
            ErrorKind::Unavailable
        }
        RequestError::Rejected(problem) if problem.status == 410 => ErrorKind::Gone,
        RequestError::Rejected(_) | RequestError::Malformed(_) => ErrorKind::Failed,
    };
    Error::new(kind, text::visible(error.to_string().as_bytes()))
}

/// The limits on the retries of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) first_wait: Duration,
    pub(super) failing_max: Duration,
    pub(super) overloaded_max: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            first_wait: Duration::from_millis(200),
            failing_max: Duration::from_secs(30),
            overloaded_max: Duration::from_mins(10),
        }
    }
}

impl Limits {
    /// Returns the wait before the next attempt, or `None` if the request has failed for good.
    pub(super) fn wait(
        self,
        verdict: Verdict,
        retries: u32,
        failing: Duration,
    ) -> Option<Duration> {
        let backoff = (self.first_wait * (1 << retries.min(10))).min(WAIT_MAX) / 2;
        let (least, limit) = match verdict {
            Verdict::Permanent => return None,
            Verdict::Temporary | Verdict::NodeFailed => (backoff, self.failing_max),
            Verdict::Overloaded(asked) => (backoff.max(asked), self.overloaded_max),
        };
        (failing < limit).then(|| least.mul_f64(1.0 + fastrand::f64()))
    }
}

/// The pause before each request. An overload doubles it, and each request shortens it a little.
#[derive(Debug, Default)]
pub(super) struct Pause(Duration);

impl Pause {
    pub(super) fn lengthen(&mut self) {
        self.0 = (self.0 * 2).clamp(PAUSE_MIN, PAUSE_MAX);
    }

    pub(super) fn next(&mut self) -> Duration {
        let shorter = if self.0 < PAUSE_MIN / 10 { Duration::ZERO } else { self.0 * 15 / 16 };
        std::mem::replace(&mut self.0, shorter)
    }
}
