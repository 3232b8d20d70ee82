//! Measures the disk without a storage engine, as a baseline. Cloud disks pause now and then,
//! especially under heavy writes.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::latencies::Latencies;

/// The background file is rewritten after this many bytes, and synced after each part.
const FILE_BYTES: usize = 128 << 20;
const PART_BYTES: usize = 1 << 20;
/// The file whose syncs are timed is preallocated, like a commit log.
const LOG_BYTES: usize = 64 << 20;

/// Writes one file at `rate` bytes a second. Meanwhile it writes and syncs records of `record` bytes
/// in another file, sleeping for `rest` after each. Returns how long those syncs took.
pub(crate) fn syncs(
    noise: &[u8],
    rate: f64,
    record: usize,
    rest: Duration,
    lasts: Duration,
) -> Result<Latencies> {
    let scratch = tempfile::tempdir()?;
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let beside = scope.spawn(|| write(scratch.path(), noise, rate, &is_over));
        let syncs = sync_often(scratch.path(), noise, record, rest, lasts);
        is_over.store(true, Ordering::Relaxed);
        beside.join().expect("the writer panicked")?;
        syncs
    })
    .context("write plain files")
}

fn write(directory: &Path, noise: &[u8], rate: f64, is_over: &AtomicBool) -> Result<()> {
    let (began, mut written) = (Instant::now(), 0.0);
    loop {
        let mut file = File::create(directory.join("tables"))?;
        for at in (0..FILE_BYTES).step_by(noise.len()) {
            if is_over.load(Ordering::Relaxed) {
                return Ok(());
            }
            file.write_all(noise)?;
            written += f64::from(u32::try_from(noise.len())?);
            if at % PART_BYTES < noise.len() {
                file.sync_data()?;
            }
            let due = Duration::from_secs_f64(written / rate);
            thread::sleep(due.saturating_sub(began.elapsed()));
        }
    }
}

/// Like [`syncs`], on an otherwise idle disk.
pub(crate) fn sync_often(
    directory: &Path,
    noise: &[u8],
    record: usize,
    rest: Duration,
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
        thread::sleep(rest);
    }
    Ok(latencies)
}
