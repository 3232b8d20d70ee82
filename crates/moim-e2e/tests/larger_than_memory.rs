//! A list, a stream with a group, a hash and a sorted set that are each larger than the memory of a server.
//!
//! `MOIM_E2E_COLLECTION_MB` sets the size of each in the release check. The default is 2,000.
//! `MOIM_E2E_ELEMENT_BYTES` sets the size of an element. The default is 16,000, and smaller elements take longer. The
//! elements compress well, so the tables need little disk. `--nocapture` shows the progress.

use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, step, wait_until};

const ALL: [u16; 3] = [1, 2, 3];
const KEYS: [&str; 4] = ["list", "stream", "hash", "board"];
const MEMORY_BYTES: u64 = 256 << 20;

/// The bytes of an element, and the elements in one command.
static ELEMENT_BYTES: LazyLock<usize> =
    LazyLock::new(|| setting("MOIM_E2E_ELEMENT_BYTES", 16_000).max(30));
static BATCH: LazyLock<usize> = LazyLock::new(|| 2_000_000_usize.div_ceil(*ELEMENT_BYTES).min(500));

/// The highest resident memory of any server so far. It is checked at the end, so that one run shows all phases.
static PEAK_MIB: AtomicU64 = AtomicU64::new(0);

/// The limit for anything that copies the collections.
const COPY_TIME: Duration = Duration::from_hours(2);

/// The interval between lines of progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("the variable holds a number"))
}

fn value(number: usize) -> String {
    format!("{number:010}{}{number:010}", ".".repeat(*ELEMENT_BYTES - 20))
}

/// Returns the strings and numbers of a reply, without its nesting.
fn flat(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.into_iter().flat_map(flat).collect(),
        Reply::Integer(number) => vec![number.to_string()],
        other => other.text().into_iter().collect(),
    }
}

/// Repeats a request while a server whose disk is behind rejects it without any effect.
fn retrying(what: &str, mut request: impl FnMut() -> Result<Reply>) -> Result<Vec<String>> {
    let mut reply = Reply::Nil;
    wait_until(&format!("a server accepts {what}"), || {
        reply = request()?;
        let rejection = reply.error().filter(|it| it.contains("OVERLOADED"));
        Ok(rejection.inspect(|text| step!("{what}: {text}")).is_none())
    })?;
    ensure!(reply.error().is_none(), "{what}: {reply}");
    Ok(flat(reply))
}

fn call(
    client: &mut Connection,
    start: &str,
    rest: impl IntoIterator<Item = String>,
) -> Result<Vec<String>> {
    let words: Vec<_> = start.split(' ').map(str::to_owned).chain(rest).collect();
    retrying(start, || Ok(client.call(&words)?))
}

fn add_to(client: &mut Connection, key: &str, numbers: Range<usize>) -> Result<()> {
    for batch in batches(numbers) {
        let pairs = batch.clone().flat_map(|it| [it.to_string(), value(it)]);
        match key {
            "list" => call(client, "RPUSH list", batch.map(value))?,
            "hash" => call(client, "HSET hash", pairs)?,
            "board" => call(client, "ZADD board", pairs)?,
            _ => retrying("XADD", || {
                let add = |it: usize| command(&["XADD", key, &it.to_string(), "job", &value(it)]);
                client.expect(&["MULTI"])?;
                client.send(&batch.clone().map(add).collect::<Vec<_>>().concat())?;
                batch.clone().try_for_each(|_| client.receive().map(drop))?;
                Ok(client.call(&["EXEC"])?)
            })?,
        };
    }
    Ok(())
}

/// Checks that the values in a reply are those of these numbers, in order.
fn ensure_values(what: &str, reply: Vec<String>, numbers: Range<usize>) -> Result<()> {
    let values = reply.into_iter().filter(|text| text.len() == *ELEMENT_BYTES);
    ensure!(values.eq(numbers.clone().map(value)), "{what} did not return {numbers:?}");
    Ok(())
}

fn batches(numbers: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    numbers.clone().step_by(*BATCH).map(move |first| first..numbers.end.min(first + *BATCH))
}

/// The numbers of the elements that all four keys hold. A number is also the field, the score and the id.
struct Expected(Range<usize>);

impl Expected {
    fn add(&mut self, client: &mut Connection, count: usize) -> Result<()> {
        KEYS.into_iter().try_for_each(|key| add_to(client, key, self.0.end..self.0.end + count))?;
        self.0.end += count;
        Ok(())
    }

    /// Fills the four keys at the same time, a tenth after the other.
    fn filled(cluster: &Cluster, count: usize) -> Result<Self> {
        call(&mut cluster.redis(1)?, "XGROUP CREATE stream workers 0 MKSTREAM", [])?;
        for tenth in 1..=10 {
            let add = |key| {
                add_to(
                    &mut cluster.redis(1)?,
                    key,
                    1 + count * (tenth - 1) / 10..1 + count * tenth / 10,
                )
            };
            thread::scope(|scope| {
                let writers = KEYS.map(|key| scope.spawn(move || add(key)));
                writers.into_iter().try_for_each(|it| it.join().expect("a writer does not panic"))
            })?;
            report(cluster, &format!("{tenth}0 % are written"))?;
        }
        Ok(Self(1..count + 1))
    }

    /// Takes the oldest elements from the keys in turn, one at a time.
    fn consume(&mut self, client: &mut Connection, count: usize) -> Result<()> {
        for number in self.0.by_ref().take(count) {
            let read = "XREADGROUP GROUP workers one COUNT 1 STREAMS stream >";
            for take in ["LPOP list", "ZPOPMIN board", &format!("HGET hash {number}"), read] {
                ensure_values(take, call(client, take, [])?, number..number + 1)?;
            }
            for remove in ["HDEL hash", "XACK stream workers", "XDEL stream"] {
                ensure!(call(client, remove, [number.to_string()])? == ["1"], "{remove} {number}");
            }
        }
        Ok(())
    }

    fn rotate(&mut self, client: &mut Connection) -> Result<()> {
        self.consume(client, 10)?;
        self.add(client, 10)
    }

    /// Reads every element.
    fn verify(&self, client: &mut Connection) -> Result<()> {
        for length in ["LLEN list", "XLEN stream", "HLEN hash", "ZCARD board"] {
            let found = call(client, length, [])?;
            ensure!(
                found == [self.0.len().to_string()],
                "{length} is {found:?}, not {}",
                self.0.len()
            );
        }
        for batch in batches(self.0.clone()) {
            for (read, offset) in [
                ("LRANGE list", self.0.start),
                ("ZRANGE board", self.0.start),
                ("XRANGE stream", 0),
            ] {
                let ends = [batch.start, batch.end - 1].map(|it| (it - offset).to_string());
                ensure_values(read, call(client, read, ends)?, batch.clone())?;
            }
            ensure_values(
                "HMGET",
                call(client, "HMGET hash", batch.clone().map(|it| it.to_string()))?,
                batch,
            )?;
        }
        Ok(())
    }

    /// Reads every element from one server, while the others are down.
    fn verify_alone(&self, cluster: &Cluster, server: u16) -> Result<()> {
        await_equal(cluster)?;
        let all = cluster.running();
        let others: Vec<u16> = all.iter().copied().filter(|&other| other != server).collect();
        cluster.kill(&others)?;
        cluster.await_connected(&[server], 1)?;
        self.verify(&mut cluster.redis_at(server, "ONE")?)?;
        cluster.restart(&others)?;
        cluster.await_all_up(&all)
    }
}

/// Prints each server's peak memory and its use of the disk.
fn report(cluster: &Cluster, what: &str) -> Result<()> {
    let megabytes = |name| -> Vec<f64> {
        cluster
            .running()
            .into_iter()
            .map(|it| cluster.metric(it, name).unwrap_or(0.0) / 1e6)
            .collect()
    };
    let mut peaks = Vec::new();
    for server in cluster.running() {
        let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(server)?))?;
        let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        let mib = peak.context("the kernel reports no peak")?.parse::<u64>()? >> 10;
        PEAK_MIB.fetch_max(mib, Relaxed);
        peaks.push(mib);
    }
    step!(
        "{what}: peak memory {peaks:?} MiB, logged {:.0?} MB, files {:.0?} MB",
        megabytes("moim_storage_log_bytes_total"),
        megabytes("moim_storage_files_bytes")
    );
    Ok(())
}

/// Waits for work that copies the collections, and prints its progress.
fn await_copy(
    cluster: &Cluster,
    what: &str,
    mut is_done: impl FnMut() -> Result<bool>,
) -> Result<()> {
    let (began, mut reported, running) = (Instant::now(), Instant::now(), cluster.running());
    loop {
        match is_done() {
            Ok(true) => return report(cluster, what),
            last if began.elapsed() > COPY_TIME => {
                bail!("timed out waiting until {what}: {last:?}")
            }
            _ => ensure!(cluster.running() == running, "a server has ended"),
        }
        if reported.elapsed() > REPORT_INTERVAL {
            report(cluster, &format!("waiting until {what}"))?;
            reported = Instant::now();
        }
        thread::sleep(Duration::from_millis(500));
    }
}

fn await_equal(cluster: &Cluster) -> Result<()> {
    await_copy(cluster, "the replicas are equal", || {
        Ok(KEYS.into_iter().all(|key| cluster.has_equal_replicas(key).unwrap_or(false)))
    })
}

fn run_moim(cluster: &Cluster, server: u16, words: &[&str]) -> Result<()> {
    let command = cluster.spawn_moim(server, words)?;
    thread::scope(|scope| {
        let waiter = scope.spawn(|| command.wait(COPY_TIME));
        await_copy(cluster, "the command has ended", || Ok(waiter.is_finished()))?;
        waiter.join().expect("the wait does not panic")?.successful().map(drop)
    })
}

fn lose_a_disk(cluster: &Cluster, expected: &mut Expected) -> Result<()> {
    let directory = cluster.directory(3);
    let identity = fs::read(directory.join("identity.toml"))?;
    cluster.kill(&[3])?;
    fs::remove_dir_all(&directory)?;
    fs::create_dir(&directory)?;
    fs::write(directory.join("identity.toml"), identity)?;
    cluster.launch(3)?;
    cluster.await_connected(&[1, 2], 3)?;
    expected.rotate(&mut cluster.redis(1)?)?;
    await_copy(cluster, "the server is refilled", || Ok(cluster.get(3, "/readyz")?.status == 200))?;
    expected.verify_alone(cluster, 3)
}

/// One side consumes, and the other adds more than a merge handles in one turn.
fn split(cluster: &Cluster, expected: &mut Expected) -> Result<()> {
    cluster.cut(3)?;
    cluster.await_connected(&[1, 2], 2)?;
    cluster.await_connected(&[3], 1)?;
    expected.add(&mut cluster.redis(1)?, 5_000_000 / *ELEMENT_BYTES)?;
    expected.consume(&mut cluster.redis_at(3, "ONE")?, 20)?;
    cluster.heal()?;
    cluster.await_all_up(&ALL)?;
    await_equal(cluster)?;
    expected.rotate(&mut cluster.redis(3)?)
}

fn survive_faults_and_a_restore(megabytes: usize, cache_bytes: Option<u64>) -> Result<()> {
    let configure = |server: &mut Server| {
        server.long_timeouts();
        server.set("node.memory_bytes", MEMORY_BYTES);
        if let Some(bytes) = cache_bytes {
            server.set("node.cache_bytes", bytes);
        }
    };
    let cluster = Cluster::start_with(3, configure)?;

    let mut expected = Expected::filled(&cluster, megabytes * 1_000_000 / *ELEMENT_BYTES)?;
    expected.rotate(&mut cluster.redis(2)?)?;
    await_equal(&cluster)?;

    report(&cluster, "all servers restart")?;
    cluster.kill(&ALL)?;
    cluster.start_founders()?;
    expected.rotate(&mut cluster.redis(3)?)?;
    await_equal(&cluster)?;
    report(&cluster, "both sides of a split write")?;
    split(&cluster, &mut expected)?;
    report(&cluster, "server 3 loses its disk")?;
    lose_a_disk(&cluster, &mut expected)?;

    report(&cluster, "server 4 joins")?;
    cluster.launch(4)?;
    await_copy(&cluster, "the join has begun", || {
        Ok(cluster.ring_change(1)?["members_after"] == 4)
    })?;
    expected.rotate(&mut cluster.redis(2)?)?;
    await_copy(&cluster, "the join has ended", || Ok(cluster.ring_change(1)?["stage"] == "rests"))?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    cluster.await_ready(4)?;
    expected.rotate(&mut cluster.redis(4)?)?;

    let place = cluster.root().join("backup").display().to_string();
    // A server first copies the keys that it does not own, and the sorted set would take longest.
    run_moim(&cluster, cluster.owners("board")?[0], &["backup", "create", "--to", &place])?;
    await_equal(&cluster)?;
    cluster.kill(&[1, 2, 3, 4])?;
    (1..=4).try_for_each(|server| fs::remove_dir_all(cluster.directory(server)))?;
    // A restore makes ordinary writes, whose replication the first phase has tested.
    let target = Cluster::start_with(1, configure)?;
    run_moim(&target, 1, &["backup", "restore", "--from", &place])?;
    expected.rotate(&mut target.redis(1)?)?;
    expected.verify(&mut target.redis(1)?)?;
    report(&target, "the restored keys are complete")?;
    let peak_mib = PEAK_MIB.load(Relaxed);
    ensure!(peak_mib << 20 <= MEMORY_BYTES * 3 / 2, "a server has used {peak_mib} MiB");
    Ok(())
}

#[test]
#[ignore = "long"]
fn four_collections_larger_than_the_cache_survive_faults_and_a_restore() -> Result<()> {
    survive_faults_and_a_restore(20, Some(16 << 20))
}

#[test]
#[ignore = "release, alone"]
fn four_collections_survive_faults_and_a_restore_within_the_memory_budget() -> Result<()> {
    survive_faults_and_a_restore(setting("MOIM_E2E_COLLECTION_MB", 2_000), None)
}
