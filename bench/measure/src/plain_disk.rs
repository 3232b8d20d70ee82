//! Measures the disk without a storage engine, as a baseline.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::latencies::Latencies;

/// The file whose syncs are timed is preallocated, like a commit log.
const LOG_BYTES: usize = 64 << 20;

/// Writes and syncs records of `record` bytes on an otherwise idle disk. Returns how long the syncs took.
pub(crate) fn sync_often(
    directory: &Path,
    noise: &[u8],
    record: usize,
    lasts: Duration,
) -> Result<Latencies> {
    let mut log = OpenOptions::new().write(true).create_new(true).open(directory.join("log"))?;
    for _ in (0..LOG_BYTES).step_by(noise.len()) {
        log.write_all(noise)?;
    }
    log.sync_all()?;
    let (began, mut latencies, mut at) = (Instant::now(), Latencies::default(), 0);
    while began.elapsed() < lasts {
        latencies.of(|| {
            log.write_all_at(&noise[..record], at as u64)?;
            Ok(log.sync_data()?)
        })?;
        at = (at + record) % (LOG_BYTES - record);
    }
    Ok(latencies)
}
