//! One server holds millions of 2 KB sessions. Each second, as many sessions begin as expire.
//!
//! It reports latency, disk use and write amplification. The bounds: the disk holds at most 1.3
//! times the live data, and requests pause no more often than syncs of a plain file do.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use moim_e2e::Cluster;

use crate::latencies::{Latencies, Requests};
use crate::sessions::{Sessions, VALUE_BYTES, since_1970};
use crate::{gigabytes, plain_disk, usage};

/// The fill must be this fast, or the first sessions would expire before the last is written.
const FILL_PER_SECOND_MIN: u64 = 15_000;
const FILLERS: [u16; 64] = [1; 64];
const PIPELINE: usize = 128;
/// How often the sessions that are due are written.
const TICK: Duration = Duration::from_millis(5);
const PROGRESS: Duration = Duration::from_secs(30);

/// The baseline runs for this fraction of a session's lifetime.
const PLAIN_PARTS: u32 = 10;
/// The most bytes on disk for each live byte.
const DISK_MAX: f64 = 1.3;

pub(crate) fn measure(count: u64, minutes: u64, memory: u64) -> Result<()> {
    let cluster = Cluster::start_with(1, |server| server.set("node.memory_bytes", memory))?;
    let filling = Duration::from_secs(count / FILL_PER_SECOND_MIN + 10);
    let first_expires_ms = since_1970()? + filling;
    let sessions = Sessions::new(count, Duration::from_mins(minutes), first_expires_ms);
    let began = Instant::now();
    let writes = sessions.fill(&cluster, &FILLERS, 0..count)?;
    println!("{count} sessions after {:.0?}: {writes}", began.elapsed());
    ensure!(began.elapsed() < filling, "the fill took longer than {filling:?}");
    thread::sleep(first_expires_ms.saturating_sub(since_1970()?));
    let held = hold(&cluster, &sessions)?;
    drop(cluster);
    judge(&held, &sessions)
}

/// The results of the steady state.
struct Held {
    writes: Latencies,
    reads: Latencies,
    /// The peak of bytes on disk for each live byte.
    disk: f64,
    /// Bytes written to the disk each second.
    rate: f64,
}

/// Replaces every expiring session for one lifetime, while another client reads.
fn hold(cluster: &Cluster, sessions: &Sessions) -> Result<Held> {
    let before = Written::now(cluster)?;
    let began = Instant::now();
    let is_over = AtomicBool::new(false);
    let (writes, reads, disk) = thread::scope(|scope| {
        let reader = scope.spawn(|| read(cluster, sessions, began, &is_over));
        let watcher = scope.spawn(|| watch(cluster, sessions, began, &is_over));
        let writes = write(cluster, sessions, began);
        is_over.store(true, Ordering::Relaxed);
        let reads = reader.join().expect("the reader panicked");
        let disk = watcher.join().expect("the watcher panicked");
        Ok::<_, anyhow::Error>((writes?, reads?, disk?))
    })?;
    let after = Written::now(cluster)?;
    let (log, tables) = (after.log - before.log, after.tables - before.tables);
    let begun = sessions.gigabytes();
    println!("writes of one tick: {}", writes.summary());
    println!("reads: {}", reads.summary());
    println!(
        "{:.1} bytes were written for each byte of a session: {:.1} to the log, {:.1} by flushes and compactions",
        (log + tables) / begun,
        log / begun,
        tables / begun,
    );
    println!("writers waited {:.3} s for the engine", after.stalled - before.stalled);
    let forgotten = cluster.metric(1, "moim_forgotten_total")?;
    println!("{forgotten} expired sessions have been purged");
    println!("the disk held at most {disk:.2} times the live data");
    let rate = (log + tables) * 1e9 / began.elapsed().as_secs_f64();
    Ok(Held { writes, reads, disk, rate })
}

/// Compares the pauses with those of a plain file that is synced as often, under the same write load.
fn judge(held: &Held, sessions: &Sessions) -> Result<()> {
    let tick = usize::try_from(sessions.expired(TICK))?.clamp(1, PIPELINE) * VALUE_BYTES;
    let lasts = sessions.life / PLAIN_PARTS;
    let plain = plain_disk::syncs(&sessions.noise, held.rate, tick, TICK, lasts)?;
    println!("syncs of a plain file beside {:.0} MB/s: {}", held.rate / 1e6, plain.summary());
    ensure!(
        held.disk <= DISK_MAX,
        "the disk held {:.2} times the live data, {DISK_MAX} are allowed",
        held.disk
    );
    for (what, latencies) in [("writes", &held.writes), ("reads", &held.reads)] {
        let (pauses, allowed) = (latencies.pauses_per_mille(), plain.pauses_per_mille());
        ensure!(
            pauses <= allowed,
            "{pauses:.3} of 1000 {what} were pauses, {allowed:.3} of a plain file"
        );
    }
    Ok(())
}

fn write(cluster: &Cluster, sessions: &Sessions, began: Instant) -> Result<Latencies> {
    let mut connection = cluster.redis(1)?;
    let mut requests = Requests::default();
    let mut next = sessions.count;
    while next < 2 * sessions.count {
        let due = sessions.count + sessions.expired(began.elapsed()).min(sessions.count);
        let numbers: Vec<u64> = (next..due).take(PIPELINE).collect();
        next += numbers.len() as u64;
        if !numbers.is_empty() {
            sessions.write(&mut connection, &numbers, &mut requests)?;
            ensure!(requests.errors == 0, "a write failed: {requests}");
        }
        if next == due {
            thread::sleep(TICK);
        }
    }
    Ok(requests.latencies)
}

/// Reads live sessions at random.
fn read(
    cluster: &Cluster,
    sessions: &Sessions,
    began: Instant,
    is_over: &AtomicBool,
) -> Result<Latencies> {
    let mut connection = cluster.redis(1)?;
    let mut requests = Requests::default();
    while !is_over.load(Ordering::Relaxed) {
        // The newest sessions may not be written yet, and the oldest may expire during the read.
        let (oldest, margin) = (sessions.expired(began.elapsed()), sessions.count / 20);
        let number = oldest + margin + fastrand::u64(..sessions.count - 2 * margin);
        sessions.read(&mut connection, &[number], &mut requests)?;
        ensure!(requests.errors == 0, "a read failed: {requests}");
        thread::sleep(TICK);
    }
    Ok(requests.latencies)
}

/// Returns the peak of bytes on disk for each live byte.
fn watch(
    cluster: &Cluster,
    sessions: &Sessions,
    began: Instant,
    is_over: &AtomicBool,
) -> Result<f64> {
    let (mut most, mut said) = (0.0_f64, Instant::now());
    let live = sessions.gigabytes();
    while !is_over.load(Ordering::Relaxed) {
        let files = gigabytes(usage::disk_bytes(cluster, 1)?);
        most = most.max(files / live);
        if said.elapsed() >= PROGRESS {
            said = Instant::now();
            println!(
                "    {:.0} s: {:.2} times on disk ({most:.3} at most), {} MiB of memory",
                began.elapsed().as_secs_f64(),
                files / live,
                cluster.resident_bytes(1)? >> 20
            );
        }
        thread::sleep(Duration::from_secs(1));
    }
    Ok(most)
}

/// The engine's counters since its start, in gigabytes and seconds.
struct Written {
    log: f64,
    tables: f64,
    stalled: f64,
}

impl Written {
    fn now(cluster: &Cluster) -> Result<Self> {
        Ok(Self {
            log: cluster.metric(1, "moim_storage_log_bytes_total")? / 1e9,
            tables: cluster.metric(1, "moim_storage_compaction_written_bytes_total")? / 1e9,
            stalled: cluster.metric(1, "moim_storage_stall_seconds_total")?,
        })
    }
}
