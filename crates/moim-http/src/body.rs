//! Reads a request's body, within a size limit and a timeout.
//!
//! A body whose declared length is too large is rejected before it is read. Any other body is
//! rejected as soon as it exceeds the limit.
//!
//! After any rejection, the server reads and discards the rest of the body, within limits. Otherwise
//! a client that is still sending would see a connection reset instead of the error. The exception is
//! a client that sent `Expect: 100-continue`: it sends nothing until the server starts to read.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::http::request::Parts;
use hyper::{Version, header};
use tokio::time::{Instant, timeout, timeout_at};

use super::memory::{SMALL_BYTES, STALLED, Share};
use super::problem::{Kind, Refusal};

/// The most bytes of a rejected body that are read and discarded. It exceeds the largest value, so
/// that a client with an oversized one can read the error.
const DISCARD_BYTES_MAX: u64 = 64 << 20;

/// The time limit for discarding a rejected body.
const DISCARD_TIME: Duration = Duration::from_secs(10);

/// Discarding stops if no data arrives for this long.
const DISCARD_PAUSE: Duration = Duration::from_secs(1);

/// The reason why a body was rejected.
pub(super) enum BodyRefused {
    /// The body has at least this many bytes, which exceeds the limit.
    TooLarge(u64),
    /// Anything else.
    Other(Refusal),
}

impl BodyRefused {
    /// Returns the refusal for the client. `too_large` builds it from the size of an oversized
    /// body.
    pub(super) fn or_too_large(self, too_large: impl FnOnce(u64) -> Refusal) -> Refusal {
        match self {
            Self::TooLarge(bytes) => too_large(bytes),
            Self::Other(refusal) => refusal,
        }
    }
}

/// Whether the client waits for `100 Continue` before it sends the body.
pub(super) fn asks_first(request: &Parts) -> bool {
    let expects = request.headers.get(header::EXPECT);
    request.version > Version::HTTP_10
        && expects.is_some_and(|what| what.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// The whole body of a request, if it has at most `limit_bytes` and arrives within `patience`.
pub(super) async fn read(
    body: &mut Incoming,
    limit_bytes: u64,
    patience: Duration,
) -> Result<Bytes, BodyRefused> {
    read_counted(body, limit_bytes, patience, None).await
}

/// Like [`read`], but adds a large body to `share`. A wait for memory does not count towards `patience`.
pub(super) async fn read_counted(
    body: &mut Incoming,
    limit_bytes: u64,
    patience: Duration,
    share: Option<&Share>,
) -> Result<Bytes, BodyRefused> {
    let declared = body.size_hint().lower();
    if declared > limit_bytes {
        return Err(BodyRefused::TooLarge(declared));
    }
    let whole = collect(body, limit_bytes, patience, share).await;
    if matches!(whole, Err(BodyRefused::TooLarge(_))) {
        // Discard the rest even if the client waited for `100 Continue`, because it is sending by now.
        read_rest(body).await;
    }
    whole
}

async fn collect(
    body: &mut Incoming,
    limit_bytes: u64,
    patience: Duration,
    share: Option<&Share>,
) -> Result<Bytes, BodyRefused> {
    // The buffer grows with the received bytes, never with the declared length.
    let mut whole = BytesMut::new();
    let declared = body.size_hint().lower();
    let mut counted = 0;
    let mut deadline = Instant::now() + patience;
    loop {
        let frame = match timeout_at(deadline.min(Instant::now() + STALLED), body.frame()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => break,
            Err(_) if Instant::now() >= deadline => return Err(slow(patience)),
            Err(_) if share.is_some_and(Share::gives_way) => {
                let why = "the body stopped arriving while other requests needed its memory";
                return Err(BodyRefused::Other(Kind::SlowBody.because(why)));
            }
            Err(_) => continue,
        };
        let frame = frame.map_err(|error| {
            BodyRefused::Other(
                Kind::BadRequest.because(format!("failed to read the body: {error}")),
            )
        })?;
        let Ok(data) = frame.into_data() else { continue };
        let received = (whole.len() + data.len()) as u64;
        if let Some(share) = share
            && received > counted.max(SMALL_BYTES)
        {
            // If bodies were counted in pieces, unfinished ones would fill the budget.
            let more = declared.max(received) - counted;
            counted += more;
            let began = Instant::now();
            share.grow(more).await.map_err(BodyRefused::Other)?;
            deadline += began.elapsed();
        }
        whole.extend_from_slice(&data);
        if whole.len() as u64 > limit_bytes {
            return Err(BodyRefused::TooLarge(whole.len() as u64));
        }
    }
    super::presence::check_not_abandoned().map_err(BodyRefused::Other)?;
    Ok(whole.freeze())
}

/// Discards the rest of a rejected request's body, within limits. Returns whether it reached the
/// end.
pub(super) async fn discard(request: &Parts, body: &mut Incoming) -> bool {
    body.is_end_stream() || (!asks_first(request) && read_rest(body).await)
}

async fn read_rest(body: &mut Incoming) -> bool {
    let mut left = DISCARD_BYTES_MAX;
    let rest = async {
        while let Some(frame) = timeout(DISCARD_PAUSE, body.frame()).await.ok()? {
            let bytes = frame.ok()?.data_ref().map_or(0, |data| data.len() as u64);
            left = left.checked_sub(bytes)?;
        }
        Some(())
    };
    matches!(timeout(DISCARD_TIME, rest).await, Ok(Some(())))
}

fn slow(patience: Duration) -> BodyRefused {
    let seconds = patience.as_secs();
    BodyRefused::Other(
        Kind::SlowBody.because(format!("the body did not arrive within {seconds} s")),
    )
}
