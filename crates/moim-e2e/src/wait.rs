//! Polls for a condition, so that scenarios do not depend on the speed of the machine.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The default limit for waits and commands. Only a failing test waits this long.
pub const TIMEOUT: Duration = Duration::from_mins(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls until `condition` returns true. An error from `condition` ends the wait at once.
pub fn wait_until(what: &str, condition: impl FnMut() -> Result<bool>) -> Result<()> {
    wait_until_within(TIMEOUT, what, condition)
}

/// Like [`wait_until`], with another time limit.
pub fn wait_until_within(
    limit: Duration,
    what: &str,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<()> {
    let deadline = Instant::now() + limit;
    while !condition()? {
        if Instant::now() >= deadline {
            bail!("timed out after {} s waiting until {what}", limit.as_secs());
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Retries `attempt` until it succeeds, and returns its value. A timeout reports the last error.
pub fn eventually<T>(what: &str, attempt: impl FnMut() -> Result<T>) -> Result<T> {
    eventually_within(TIMEOUT, what, attempt)
}

/// Like [`eventually`], with another time limit.
pub fn eventually_within<T>(
    limit: Duration,
    what: &str,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() >= deadline => {
                let seconds = limit.as_secs();
                bail!("timed out after {seconds} s waiting until {what}: {error:#}");
            }
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
    }
}
