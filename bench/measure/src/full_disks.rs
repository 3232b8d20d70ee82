//! Five servers have disks that are 80 % full, and five more join under load.
//!
//! Each disk is a tmpfs, so the measurement needs root, and free memory of seven times one disk.
//! The bounds: no request of the load fails, no write is lost, and every disk ends near 40 %.

use std::ops::RangeInclusive;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Server, SmallDisk, eventually};

use crate::gigabytes;
use crate::growth::has_ten_members;
use crate::latencies::Requests;
use crate::sessions::{Sessions, VALUE_BYTES};
use crate::steady_load::SteadyLoad;
use crate::usage::{self, Usage};
use crate::verdict::Verdict;

const OLD: [u16; 5] = [1, 2, 3, 4, 5];
const NEW: [u16; 5] = [6, 7, 8, 9, 10];
const REPLICAS: u64 = 3;
const FULL_PERCENT: u64 = 80;
/// The commit log and the reserve do not shrink with the data, so a disk ends a little above 40 %.
const FINAL_PERCENT: RangeInclusive<u64> = 35..=47;
/// One round of the fill adds at most this much to each disk.
const ROUND_PERCENT_MAX: u64 = 8;
const PROGRESS: Duration = Duration::from_secs(15);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The size of each disk, in MB
    #[arg(long, default_value_t = 2_500, value_parser = clap::value_parser!(u64).range(50..))]
    disk_mb: u64,
    /// The requests of the load in a second
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// The time limit of the move. The old servers then have a fifth of it to free their space
    #[arg(long, default_value_t = 60)]
    minutes: u64,
}

pub(crate) fn measure(options: &Options) -> Result<()> {
    let disk_bytes = options.disk_mb * 1_000_000;
    let disk_mib = u32::try_from(disk_bytes >> 20)?;
    let servers = [OLD, NEW].concat();
    let cluster = Cluster::new(5)?;
    cluster.configure_all(Server::store_sessions);
    let mount = |&server: &u16| cluster.mount_small_disk(server, disk_mib);
    let disks = servers.iter().map(mount).collect::<Result<Vec<_>>>()?;
    cluster.start_founders()?;
    let sessions = Sessions::expiring_tomorrow(disk_bytes * OLD.len() as u64 / REPLICAS)?;
    Verdict::of(&cluster, &servers, |verdict| {
        let stored = fill(&cluster, &sessions, &disks[..OLD.len()])?;
        let load = SteadyLoad::new(&cluster, &sessions, stored);
        let mut growth =
            Growth { cluster: &cluster, disks: &disks, load: &load, requests: Requests::default() };
        let limit = Duration::from_mins(options.minutes);
        let (is_even, mut numbers) = load.during(&OLD, options.rate, || {
            growth.join(stored, limit)?;
            growth.watch("freeing space", limit / 5, || {
                Ok(used_percent(&disks)?.iter().all(|used| FINAL_PERCENT.contains(used)))
            })
        })?;
        growth.requests.add(load.take_requests());
        println!("the whole load: {}", growth.requests);
        verdict.require(growth.requests.errors == 0, "requests failed during the growth");
        verdict.require(is_even, format!("a disk ended outside {FINAL_PERCENT:?} %"));
        numbers.extend(0..stored);
        check(&cluster, &sessions, &numbers)
    })
}

fn used_percent(disks: &[SmallDisk]) -> Result<Vec<u64>> {
    let used = |disk: &SmallDisk| {
        let total = disk.total_bytes()?;
        Ok((total - disk.free_bytes()?) * 100 / total)
    };
    disks.iter().map(used).collect()
}

/// Fills the disks to [`FULL_PERCENT`] on average. Returns the number of sessions.
fn fill(cluster: &Cluster, sessions: &Sessions, disks: &[SmallDisk]) -> Result<u64> {
    let missing_percent = || -> Result<u64> {
        let mean = used_percent(disks)?.iter().sum::<u64>() / disks.len() as u64;
        Ok(FULL_PERCENT.saturating_sub(mean))
    };
    let began = Instant::now();
    let mut stored = 0;
    while let missing @ 1.. = missing_percent()? {
        let end = stored + sessions.count * (missing * 3 / 4).clamp(1, ROUND_PERCENT_MAX) / 100;
        let writes = sessions.fill(cluster, &OLD, stored..end)?;
        stored = end;
        if missing_percent()? < ROUND_PERCENT_MAX {
            // The temporary files of compactions must not count as data.
            usage::await_compactions(cluster)?;
        }
        let used = used_percent(disks)?;
        println!("{stored} sessions after {:.0?}: disks {used:?} %, {writes}", began.elapsed());
    }
    Ok(stored)
}

struct Growth<'a> {
    cluster: &'a Cluster,
    disks: &'a [SmallDisk],
    load: &'a SteadyLoad<'a>,
    requests: Requests,
}

impl Growth<'_> {
    fn join(&mut self, stored: u64, limit: Duration) -> Result<()> {
        let cluster = self.cluster;
        let before = Usage::of(cluster, &OLD)?;
        let began = Instant::now();
        NEW.iter().try_for_each(|&server| cluster.launch(server))?;
        let has_ended = self.watch("moving", limit, || has_ten_members(cluster))?;
        ensure!(has_ended, "the move has not ended: {}", cluster.ring_change(1)?);
        let seconds = began.elapsed().as_secs_f64();
        let old = Usage::of(cluster, &OLD)?.since(before);
        // The new servers receive half of all copies.
        let moved_gb = gigabytes(stored * VALUE_BYTES as u64 * REPLICAS / 2);
        println!(
            "moved {moved_gb:.2} GB in {seconds:.0} s: {:.1} MB/s, {:.0} s of CPU on all servers; \
             the old servers read {:.1} times that data, including the load and compactions",
            moved_gb * 1e3 / seconds,
            old.cpu_seconds + Usage::of(cluster, &NEW)?.cpu_seconds,
            old.read_bytes / 1e9 / moved_gb,
        );
        Ok(())
    }

    /// Prints progress until `is_done` returns true. Returns false after `limit`.
    fn watch(
        &mut self,
        name: &str,
        limit: Duration,
        is_done: impl Fn() -> Result<bool>,
    ) -> Result<bool> {
        let began = Instant::now();
        let mut printed = began;
        loop {
            thread::sleep(Duration::from_secs(1));
            let running = self.cluster.running();
            ensure!(running.len() == self.disks.len(), "only servers {running:?} are running");
            let has_succeeded = is_done()?;
            let is_over = has_succeeded || began.elapsed() > limit;
            if is_over || printed.elapsed() >= PROGRESS {
                printed = Instant::now();
                let requests = self.load.take_requests();
                let used = used_percent(self.disks)?;
                println!("{name} for {:.0?}: disks {used:?} %, {requests}", began.elapsed());
                self.requests.add(requests);
            }
            if is_over {
                return Ok(has_succeeded);
            }
        }
    }
}

fn check(cluster: &Cluster, sessions: &Sessions, numbers: &[u64]) -> Result<()> {
    // The copies are counted first, because reads would repair missing ones.
    eventually("the servers hold three copies for each session", || {
        let mut copies = 0;
        for server in cluster.running() {
            copies += cluster.status(server)?["local"]["keys"].as_u64().context("no count yet")?;
        }
        ensure!(copies >= numbers.len() as u64 * REPLICAS, "they hold {copies} copies");
        Ok(())
    })?;
    let reads = sessions.check(cluster, &NEW, numbers)?;
    println!("all {} writes found: {reads}", numbers.len());
    Ok(())
}
