//! One server holds sixty times its memory in expiring sessions.
//!
//! The server is filled at full speed. It then serves a steady load through `DBSIZE`, a full `SCAN`
//! and a scrub, and is killed. The bounds: no request fails, no acknowledged write is lost, and the
//! process stays below 1.5 times its memory budget.

#![expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]

use std::ops::Range;
use std::time::{Duration, Instant};
use std::{env, mem, thread};

use anyhow::{Result, bail, ensure};
use moim_e2e::{Cluster, Reply};

use crate::gigabytes;
use crate::latencies::Requests;
use crate::sessions::{Sessions, VALUE_BYTES};
use crate::steady_load::SteadyLoad;
use crate::usage::{self, Usage};
use crate::verdict::Verdict;

const CONNECTIONS: [u16; 4] = [1; 4];
const SESSIONS_PER_GB: u64 = 1_000_000_000_u64.div_ceil(VALUE_BYTES as u64);
const COLD_READS: u32 = 10_000;
/// The highest resident memory, as a multiple of the budget.
const MEMORY_MAX: f64 = 1.5;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The size of all sessions, in MB
    #[arg(long, default_value_t = 30_000, value_parser = clap::value_parser!(u64).range(1..))]
    data_mb: u64,
    /// The memory budget, in MiB
    #[arg(long, default_value_t = 512)]
    memory_mib: u32,
    /// The requests of the steady load in a second
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// The speed of the scrub, in MB a second
    #[arg(long, default_value_t = 200)]
    scrub_mb: u64,
    /// How long the idle server and the undisturbed load are measured
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
}

pub(crate) fn measure(options: &Options) -> Result<()> {
    let bytes = options.data_mb * 1_000_000;
    let disk = rustix::fs::statvfs(env::temp_dir())?;
    let needed = bytes + bytes / 4;
    ensure!(
        disk.f_bavail * disk.f_frsize >= needed,
        "TMPDIR needs {:.1} GB of free space; lower --data-mb",
        gigabytes(needed)
    );
    let cluster = Cluster::start_with(1, |server| {
        server.store_sessions();
        server.set("node.memory_bytes", u64::from(options.memory_mib) << 20);
        server.set("node.scrub_bytes_per_second", options.scrub_mb * 1_000_000);
    })?;
    let sessions = Sessions::expiring_tomorrow(bytes)?;
    Verdict::of(&cluster, &[1], |verdict| {
        Run { cluster: &cluster, sessions: &sessions, options, verdict }.all_stages()
    })
}

struct Run<'a> {
    cluster: &'a Cluster,
    sessions: &'a Sessions,
    options: &'a Options,
    verdict: &'a mut Verdict,
}

impl Run<'_> {
    fn all_stages(&mut self) -> Result<()> {
        let count = self.sessions.count;
        let mut writes = self.fill(0..count / 10)?;
        let small = self.costs(count / 10)?;
        writes.add(self.fill(count / 10..count)?);
        println!("the whole fill: {writes}");
        self.verdict.require(writes.errors == 0, "writes of the fill failed");
        for ((name, small), (_, large)) in small.into_iter().zip(self.costs(count)?) {
            println!("{name}: {small:.1} at a tenth, {large:.1} at the full size");
        }
        let load = SteadyLoad::new(self.cluster, self.sessions, count);
        let (mut numbers, added) =
            load.during(&CONNECTIONS, self.options.rate, || self.serve(&load))?;
        let began = Instant::now();
        self.cluster.restart(&[1])?;
        println!("ready {:.1?} after the kill", began.elapsed());
        // The latest writes come first, because a kill is most likely to lose them.
        numbers.splice(..0, added);
        self.check(&numbers)?;
        self.check_memory()
    }

    fn usage(&self) -> Result<Usage> {
        Usage::of(self.cluster, &[1])
    }

    fn fill(&self, numbers: Range<u64>) -> Result<Requests> {
        let mut all = Requests::default();
        let mut start = numbers.start;
        while start < numbers.end {
            let end = numbers.end.min(start + SESSIONS_PER_GB);
            let began = Instant::now();
            let before = self.usage()?;
            let requests = self.sessions.fill(self.cluster, &CONNECTIONS, start..end)?;
            let used = self.usage()?.since(before);
            let bytes = (end - start) as f64 * VALUE_BYTES as f64;
            println!(
                "{:.1} GB: {:.1} MB/s, {requests}, {:.0} s of CPU, written {:.1} times, \
                 {:.1} GB on disk, {:.1} GB to compact, peak {:.0} MiB",
                gigabytes(end * VALUE_BYTES as u64),
                bytes / 1e6 / began.elapsed().as_secs_f64(),
                used.cpu_seconds,
                used.written_bytes / bytes,
                gigabytes(usage::disk_bytes(self.cluster, 1)?),
                self.cluster.metric(1, "moim_storage_compaction_pending_bytes")? / 1e9,
                usage::peak_mib(self.cluster, 1)?,
            );
            all.add(requests);
            start = end;
        }
        Ok(all)
    }

    /// Measures the costs that should not grow with the data.
    fn costs(&mut self, stored: u64) -> Result<[(&'static str, f64); 4]> {
        println!("compactions continued for {:.0?}", usage::await_compactions(self.cluster)?);
        let before = self.usage()?;
        thread::sleep(Duration::from_secs(self.options.seconds));
        let idle = self.usage()?.since(before);
        let minutes = self.options.seconds as f64 / 60.0;
        let idle_ms = idle.cpu_seconds * 1e3 / minutes;
        let idle_kb = idle.read_bytes / 1e3 / minutes;
        println!("an idle minute: {idle_ms:.0} ms of CPU, {idle_kb:.0} KB read");

        usage::evict_files(self.cluster, 1)?;
        let mut connection = self.cluster.redis(1)?;
        let mut reads = Requests::default();
        let before = self.usage()?;
        for _ in 0..COLD_READS {
            self.sessions.read(&mut connection, &[fastrand::u64(..stored)], &mut reads)?;
        }
        let cold = self.usage()?.since(before);
        let cold_us = cold.cpu_seconds * 1e6 / f64::from(COLD_READS);
        let cold_kb = cold.read_bytes / 1e3 / f64::from(COLD_READS);
        println!("a cold read: {cold_us:.0} µs of CPU, {cold_kb:.1} KB read, {reads}");
        self.verdict.require(reads.errors == 0, "cold reads failed");
        Ok([
            ("an idle minute, ms of CPU", idle_ms),
            ("an idle minute, KB read", idle_kb),
            ("a cold read, µs of CPU", cold_us),
            ("a cold read, KB read", cold_kb),
        ])
    }

    /// Runs the stages under load, and kills the server. Returns the sessions of the fill. They are
    /// in the order of the scan, so that their check reads the disk sequentially.
    fn serve(&mut self, load: &SteadyLoad<'_>) -> Result<Vec<u64>> {
        let cluster = self.cluster;
        let count = self.sessions.count;
        let window = Duration::from_secs(self.options.seconds);
        self.stage("the load alone", load, || {
            thread::sleep(window);
            Ok(())
        })?;
        self.stage("DBSIZE", load, || {
            let reply = cluster.redis(1)?.call(&["DBSIZE"])?;
            let expected = count..=count + load.added_keys_max();
            let is_right =
                matches!(reply, Reply::Integer(keys) if expected.contains(&keys.cast_unsigned()));
            ensure!(is_right, "got {reply}, expected {expected:?}");
            Ok(())
        })?;
        let listed = self.stage("a full SCAN", load, || scan(cluster, count))?;
        self.stage("a scrub", load, || {
            cluster.spawn_moim(1, &["scrub"])?.wait(Duration::from_hours(24))?.successful()
        })?;
        self.check_memory()?;
        load.kill(1)?;
        Ok(listed.unwrap_or_else(|| (0..count).collect()))
    }

    /// Prints the cost of `work` and its effect on the load. Returns `None` if `work` failed.
    fn stage<T>(
        &mut self,
        name: &str,
        load: &SteadyLoad<'_>,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<Option<T>> {
        let began = Instant::now();
        let before = self.usage()?;
        let result = work().map_err(|error| self.verdict.fail(format!("{name}: {error:#}")));
        let used = self.usage()?.since(before);
        let requests = load.take_requests();
        println!(
            "{name}: {:.1?}, {:.1} s of CPU, read {:.3} times the data, peak {:.0} MiB; \
             the load: {requests}",
            began.elapsed(),
            used.cpu_seconds,
            used.read_bytes / 1e9 / self.sessions.gigabytes(),
            usage::peak_mib(self.cluster, 1)?,
        );
        self.verdict.require(requests.errors == 0, format!("requests failed during {name}"));
        Ok(result.ok())
    }

    fn check(&mut self, numbers: &[u64]) -> Result<()> {
        let began = Instant::now();
        let mut checked = 0;
        let mut errors = 0;
        for part in numbers.chunks(usize::try_from(SESSIONS_PER_GB)?) {
            let reads = self.sessions.check(self.cluster, &CONNECTIONS, part)?;
            checked += part.len();
            errors += reads.errors;
            let total = numbers.len();
            println!("{checked} of {total} writes found after {:.0?}: {reads}", began.elapsed());
        }
        self.verdict.require(errors == 0, "reads failed after the restart");
        Ok(())
    }

    fn check_memory(&mut self) -> Result<()> {
        let peak = usage::peak_mib(self.cluster, 1)?;
        let limit = f64::from(self.options.memory_mib) * MEMORY_MAX;
        println!("peak resident memory: {peak:.0} MiB, limit {limit:.0} MiB");
        self.verdict.require(peak < limit, format!("the process took {peak:.0} MiB"));
        Ok(())
    }
}

/// Scans all keys. Returns the sessions below `count`, and fails if one of them is missing.
fn scan(cluster: &Cluster, count: u64) -> Result<Vec<u64>> {
    let mut connection = cluster.redis(1)?;
    let mut is_listed = vec![false; usize::try_from(count)?];
    let mut numbers = Vec::with_capacity(is_listed.len());
    let mut cursor = b"0".to_vec();
    loop {
        let reply = connection.call(&[b"SCAN", &cursor[..], b"COUNT", b"1000"])?;
        let Reply::Array(page) = &reply else { bail!("got {reply}") };
        let [Reply::Bulk(next), Reply::Array(keys)] = &page[..] else { bail!("got {reply}") };
        for number in keys.iter().filter_map(|key| Sessions::number(key.bytes()?)) {
            if number < count && !mem::replace(&mut is_listed[usize::try_from(number)?], true) {
                numbers.push(number);
            }
        }
        if next == b"0" {
            break;
        }
        cursor.clone_from(next);
    }
    ensure!(numbers.len() == is_listed.len(), "listed {} of {count} sessions", numbers.len());
    Ok(numbers)
}
