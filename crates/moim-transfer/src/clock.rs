//! The one clock by which a command decides what has expired.
//!
//! Nobody monitors the clock of an operator's machine. So a command takes the cluster's time when it connects, and advances
//! it with the monotonic clock. Only a command without a cluster uses the machine's time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

use crate::import::live::connection::Connection;
use crate::{Error, Result};

/// The most that the clock of a Redis server may differ from the cluster's, beyond the round trips.
const DIFFERENCE_MAX: Duration = Duration::from_secs(1);

/// The cluster's time, when it was known, and by how much it may be off.
static KNOWN: Mutex<Option<(Duration, Instant, Duration)>> = Mutex::new(None);

/// Records the time that the cluster has given for a request that began at `asked`.
pub(crate) fn learn(time_ms: Option<u64>, asked: Instant) {
    let error = asked.elapsed() / 2;
    *KNOWN.lock() = time_ms.map(|ms| (Duration::from_millis(ms), asked + error, error));
}

/// The time in Unix milliseconds.
pub(crate) fn now_ms() -> u64 {
    let own = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = KNOWN.lock().map_or_else(own, |(time, at, _)| time + at.elapsed());
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// Reads a section of `INFO` that has the server's time, and fails if that differs from the cluster's. Deadlines move as
/// absolute times, so keys would lose or gain that difference.
pub(crate) fn checked_info(
    connection: &mut Connection,
    section: &str,
) -> Result<BTreeMap<String, String>> {
    let before_ms = now_ms();
    let info = connection.info(section)?;
    let margin = DIFFERENCE_MAX + KNOWN.lock().map_or(Duration::ZERO, |(.., error)| error);
    let theirs_ms =
        info.get("server_time_usec").and_then(|it| it.parse::<u64>().ok()).map(|it| it / 1_000);
    let Some(theirs_ms) = theirs_ms else { return Ok(info) };
    let ours_ms = theirs_ms.clamp(before_ms, now_ms().max(before_ms));
    let difference = Duration::from_millis(theirs_ms.abs_diff(ours_ms));
    if difference <= margin {
        return Ok(info);
    }
    Err(Error::failed(format!(
        "the clock of {connection} is {:.1} s {} Moim's clock, so keys would expire at other times. Set both clocks \
         right, and run the same command again",
        difference.as_secs_f64(),
        if theirs_ms > ours_ms { "ahead of" } else { "behind" }
    )))
}
