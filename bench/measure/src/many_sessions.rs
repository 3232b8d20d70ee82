//! One server holds millions of 2 KB sessions. Each second, as many sessions begin as expire.
//!
//! It reports latency, disk use and write amplification. The bounds: the disk holds at most 1.3
//! times the live data, and requests pause no more often than syncs of a plain file do.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::Cluster;
use moim_e2e::redis::{Connection, Reply, command};

use crate::latencies::Latencies;
use crate::{gigabytes, plain_disk};

const VALUE_BYTES: usize = 2_048;
/// The fill must be this fast, or the first sessions would expire before the last is written.
const FILL_PER_SECOND_MIN: u64 = 15_000;
const FILLERS: u16 = 16;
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
    fill(&cluster, &sessions, filling)?;
    thread::sleep(first_expires_ms.saturating_sub(since_1970()?));
    let held = hold(&cluster, &sessions)?;
    drop(cluster);
    judge(&held, &sessions)
}

fn since_1970() -> Result<Duration> {
    SystemTime::now().duration_since(UNIX_EPOCH).context("the clock is before 1970")
}

/// Numbered sessions. Each expires a moment after the previous one.
struct Sessions {
    count: u64,
    life: Duration,
    first_expires: Duration,
    noise: Vec<u8>,
}

impl Sessions {
    fn new(count: u64, life: Duration, first_expires: Duration) -> Self {
        let mut noise = vec![0; 1 << 20];
        fastrand::fill(&mut noise);
        Self { count, life, first_expires, noise }
    }

    fn key(number: u64) -> String {
        format!("session:{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn value(&self, number: u64) -> Vec<u8> {
        let at =
            usize::try_from(number * 61 % (self.noise.len() - VALUE_BYTES) as u64).unwrap_or(0);
        let mut value = number.to_be_bytes().to_vec();
        value.extend(&self.noise[at..at + VALUE_BYTES - 8]);
        value
    }

    /// The size of all live sessions.
    fn gigabytes(&self) -> f64 {
        gigabytes(self.count * VALUE_BYTES as u64)
    }

    /// How long the sessions before this one take to expire.
    fn due(&self, number: u64) -> Duration {
        let nanos = self.life.as_nanos() * u128::from(number) / u128::from(self.count);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// How many sessions have expired after this time.
    fn expired(&self, after: Duration) -> u64 {
        let number = after.as_nanos() * u128::from(self.count) / self.life.as_nanos();
        u64::try_from(number).unwrap_or(u64::MAX)
    }

    /// Writes these sessions in one pipeline. Returns how many were rejected, and the last error.
    fn begin(&self, connection: &mut Connection, numbers: &[u64]) -> Result<(u64, String)> {
        let request = |&number: &u64| {
            let expires = (self.first_expires + self.due(number)).as_millis().to_string();
            let (key, value) = (Self::key(number), self.value(number));
            command(&[b"SET", key.as_bytes(), &value, b"PXAT", expires.as_bytes()])
        };
        connection.send(&numbers.iter().map(request).collect::<Vec<_>>().concat())?;
        let (mut refused, mut why) = (0, String::new());
        for _ in numbers {
            match connection.receive()? {
                Reply::Status(_) => {}
                Reply::Error(error) => (refused, why) = (refused + 1, error),
                other => bail!("SET returned {other}"),
            }
        }
        Ok((refused, why))
    }
}

/// Writes all sessions as fast as possible. Rejected pipelines are sent again.
fn fill(cluster: &Cluster, sessions: &Sessions, limit: Duration) -> Result<()> {
    let began = Instant::now();
    let fill_part = |filler: u16| -> Result<(Latencies, u64)> {
        let mut connection = cluster.redis(1)?;
        let (mut latencies, mut refused) = (Latencies::default(), 0);
        let own: Vec<u64> = (filler.into()..sessions.count).step_by(FILLERS.into()).collect();
        for numbers in own.chunks(PIPELINE) {
            while let (again @ 1.., _) =
                latencies.of(|| sessions.begin(&mut connection, numbers))?
            {
                refused += again;
            }
            ensure!(began.elapsed() < limit, "the fill takes longer than {limit:?}");
        }
        Ok((latencies, refused))
    };
    let (latencies, refused) = thread::scope(|scope| {
        let fillers: Vec<_> =
            (0..FILLERS).map(|filler| scope.spawn(move || fill_part(filler))).collect();
        fillers.into_iter().try_fold((Latencies::default(), 0), |(mut all, refused), filler| {
            let (latencies, more) = filler.join().expect("a filler panicked")?;
            all.add(latencies);
            Ok::<_, anyhow::Error>((all, refused + more))
        })
    })
    .context("fill")?;
    println!("{} sessions after {:.0} s", sessions.count, began.elapsed().as_secs_f64());
    println!("{PIPELINE} at a time: {}; {refused} were refused", latencies.summary());
    Ok(())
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
    let mut latencies = Latencies::default();
    let mut next = sessions.count;
    while next < 2 * sessions.count {
        let due = sessions.count + sessions.expired(began.elapsed()).min(sessions.count);
        let numbers: Vec<u64> = (next..due).take(PIPELINE).collect();
        next += numbers.len() as u64;
        if !numbers.is_empty() {
            let (refused, why) = latencies.of(|| sessions.begin(&mut connection, &numbers))?;
            ensure!(refused == 0, "{refused} sessions were refused: {why}");
        }
        if next == due {
            thread::sleep(TICK);
        }
    }
    Ok(latencies)
}

/// Reads live sessions at random.
fn read(
    cluster: &Cluster,
    sessions: &Sessions,
    began: Instant,
    is_over: &AtomicBool,
) -> Result<Latencies> {
    let mut connection = cluster.redis(1)?;
    let mut latencies = Latencies::default();
    while !is_over.load(Ordering::Relaxed) {
        // The newest sessions may not be written yet, and the oldest may expire during the read.
        let (oldest, margin) = (sessions.expired(began.elapsed()), sessions.count / 20);
        let number = oldest + margin + fastrand::u64(..sessions.count - 2 * margin);
        let key = Sessions::key(number);
        let reply = latencies.of(|| Ok(connection.call(&["GET", &key])?))?;
        let is_it = reply.bytes() == Some(&sessions.value(number)[..]);
        ensure!(is_it, "session {number} is missing or has a wrong value");
        thread::sleep(TICK);
    }
    Ok(latencies)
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
        let files = gigabytes(bytes_below(&cluster.directory(1).join("data"))?);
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

/// The disk space of all files. Files that are deleted meanwhile do not count.
fn bytes_below(directory: &std::path::Path) -> Result<u64> {
    use std::os::unix::fs::MetadataExt as _;
    let mut bytes = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(found) if found.is_dir() => bytes += bytes_below(&entry.path())?,
            Ok(found) => bytes += found.blocks() * 512,
            Err(_gone) => {}
        }
    }
    Ok(bytes)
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
