//! Decides whether a failed request to an object store is retried.
//!
//! The crate `object_store` retries only for a few seconds, and never after a request that hangs.

use std::time::Duration;

use object_store::client::{HttpError, HttpErrorKind};

/// The longest wait between two attempts.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// The upload rate that the first attempt assumes, in bytes per second.
const SLOW_BYTES_PER_S: usize = 256 << 10;

/// The cause of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The store has rejected the request.
    Permanent,
    /// There was no connection.
    Unreachable,
    /// The store is overloaded or has failed, or the connection broke.
    Temporary,
    /// The attempt has timed out.
    Timeout,
}

impl Cause {
    pub(super) fn of(error: &object_store::Error) -> Self {
        let first: &(dyn std::error::Error + 'static) = error;
        let mut causes = std::iter::successors(Some(first), |error| error.source());
        let transport = causes.find_map(|cause| cause.downcast_ref::<HttpError>());
        // The crate's type for a failed status is private, so only its text shows the status.
        let text = error.to_string();
        // Azure reports the status of a deletion inside a batch, as "(code: 503)".
        let has_status = |status| {
            ["status code", "(code"].iter().any(|it| text.contains(&format!("{it}: {status}")))
        };
        let has_code = |code| text.contains(&format!("<Code>{code}</Code>"));
        match transport.map(HttpError::kind) {
            Some(HttpErrorKind::Connect) => Self::Unreachable,
            Some(_) => Self::Temporary,
            None if has_status("501") => Self::Permanent,
            None if ["5", "408", "429"].into_iter().any(has_status) => Self::Temporary,
            // S3 rejects a stalled or broken upload with the status 400.
            None if ["RequestTimeout", "IncompleteBody"].into_iter().any(has_code) => {
                Self::Temporary
            }
            None => Self::Permanent,
        }
    }
}

/// The limits on the attempts of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) first_wait: Duration,
    pub(super) first_timeout: Duration,
    pub(super) failing_max: Duration,
    /// The limit for a store that has never answered. Its address is probably wrong.
    pub(super) unknown_max: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            first_wait: Duration::from_secs(1),
            first_timeout: Duration::from_secs(30),
            failing_max: Duration::from_mins(10),
            unknown_max: Duration::from_secs(15),
        }
    }
}

impl Limits {
    /// The timeout of an attempt. It doubles after each timeout, because the link may just be slow.
    pub(super) fn timeout(self, upload_bytes: usize, timeouts: u32) -> Duration {
        let upload = Duration::from_secs((upload_bytes / SLOW_BYTES_PER_S) as u64);
        (self.first_timeout + upload) * (1 << timeouts.min(8))
    }

    /// The wait before the next attempt.
    pub(super) fn wait(self, retries: u32) -> Duration {
        let longest = (self.first_wait * (1 << retries.min(8))).min(WAIT_MAX);
        longest.mul_f64(0.5 + fastrand::f64() / 2.0)
    }
}
