//! A list, a stream with a group, a hash and a sorted set that are each larger than the memory of a server.
//!
//! `MOIM_E2E_COLLECTION_MB` sets the size of each. The default is 2,000. `MOIM_E2E_ELEMENT_BYTES` sets the size of an
//! element. The default is 16,000, and smaller elements take longer.

use std::fs;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, eventually_within, step};

const ALL: [u16; 3] = [1, 2, 3];
const KEYS: [&str; 4] = ["list", "stream", "hash", "board"];
const MEMORY_BYTES: u64 = 256 << 20;

/// The bytes of an element, and the elements in one command.
static ELEMENT_BYTES: LazyLock<usize> =
    LazyLock::new(|| setting("MOIM_E2E_ELEMENT_BYTES", 16_000).next_multiple_of(10));
static BATCH: LazyLock<usize> = LazyLock::new(|| 2_000_000_usize.div_ceil(*ELEMENT_BYTES).min(500));

/// The limit for anything that copies the collections.
const COPY_TIME: Duration = Duration::from_hours(2);

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("the variable holds a number"))
}

fn value(number: usize) -> String {
    format!("{number:09} ").repeat(*ELEMENT_BYTES / 10)
}

/// Returns the strings and numbers of a reply, without its nesting.
fn flat(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.into_iter().flat_map(flat).collect(),
        Reply::Integer(number) => vec![number.to_string()],
        other => other.text().into_iter().collect(),
    }
}

fn call(
    client: &mut Connection,
    start: &str,
    rest: impl IntoIterator<Item = String>,
) -> Result<Vec<String>> {
    let reply =
        client.call(&start.split(' ').map(str::to_owned).chain(rest).collect::<Vec<_>>())?;
    ensure!(reply.error().is_none(), "{start}: {reply}");
    Ok(flat(reply))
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
        for batch in batches(self.0.end..self.0.end + count) {
            call(client, "RPUSH list", batch.clone().map(value))?;
            for start in ["HSET hash", "ZADD board"] {
                call(client, start, batch.clone().flat_map(|it| [it.to_string(), value(it)]))?;
            }
            let add = |it: usize| command(&["XADD", "stream", &it.to_string(), "job", &value(it)]);
            client.send(&batch.clone().map(add).collect::<Vec<_>>().concat())?;
            for _ in batch {
                let reply = client.receive()?;
                ensure!(reply.error().is_none(), "XADD: {reply}");
            }
        }
        self.0.end += count;
        Ok(())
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

/// Waits for equal replicas, and checks the highest memory that each server has ever used.
fn await_equal(cluster: &Cluster) -> Result<()> {
    eventually_within(COPY_TIME, "the replicas are equal", || cluster.await_equal_replicas(&KEYS))?;
    let peak_mib = |server| -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(server)?))?;
        let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        Ok(peak.context("the kernel reports no peak")?.parse::<u64>()? >> 10)
    };
    let peaks = cluster.running().into_iter().map(peak_mib).collect::<Result<Vec<_>>>()?;
    let logged_mb = cluster.metric(1, "moim_storage_log_bytes_total")? / 1e6;
    step!(
        "the servers have used at most {peaks:?} MiB, and the first has logged {logged_mb:.0} MB since its start"
    );
    ensure!(
        peaks.iter().all(|mib| mib << 20 <= MEMORY_BYTES * 3 / 2),
        "the servers have used {peaks:?} MiB"
    );
    Ok(())
}

fn configure(server: &mut Server) {
    server.long_timeouts();
    server.set("node.memory_bytes", MEMORY_BYTES);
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
    eventually_within(COPY_TIME, "the server is refilled", || cluster.await_ready(3))?;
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

#[test]
#[ignore = "long"]
fn four_collections_survive_faults_and_a_restore_within_the_memory_budget() -> Result<()> {
    let megabytes = setting("MOIM_E2E_COLLECTION_MB", 2_000);
    let (cluster, mut expected, began) =
        (Cluster::start_with(3, configure)?, Expected(1..1), Instant::now());
    let next = |what: &str| step!("{what}, after {} s", began.elapsed().as_secs());
    call(&mut cluster.redis(1)?, "XGROUP CREATE stream workers 0 MKSTREAM", [])?;
    expected.add(&mut cluster.redis(1)?, megabytes * 1_000_000 / *ELEMENT_BYTES)?;
    expected.rotate(&mut cluster.redis(2)?)?;
    await_equal(&cluster)?;

    next("all servers restart");
    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    cluster.await_all_up(&ALL)?;
    expected.rotate(&mut cluster.redis(3)?)?;
    next("both sides of a split write");
    split(&cluster, &mut expected)?;
    next("server 3 loses its disk");
    lose_a_disk(&cluster, &mut expected)?;

    next("server 4 joins");
    cluster.join(&[4])?;
    expected.rotate(&mut cluster.redis(2)?)?;
    eventually_within(COPY_TIME, "the join ends", || cluster.await_stable_ring(&[1, 2, 3, 4], 4))?;
    expected.rotate(&mut cluster.redis(4)?)?;

    next("a backup is made");
    let place = cluster.root().join("backup").display().to_string();
    cluster.spawn_moim(4, &["backup", "create", "--to", &place])?.wait(COPY_TIME)?.successful()?;
    await_equal(&cluster)?;
    cluster.kill(&[1, 2, 3, 4])?;
    (1..=4).try_for_each(|server| fs::remove_dir_all(cluster.directory(server)))?;
    next("the backup is restored");
    let target = Cluster::start_with(3, configure)?;
    target
        .spawn_moim(1, &["backup", "restore", "--from", &place])?
        .wait(COPY_TIME)?
        .successful()?;
    expected.rotate(&mut target.redis(2)?)?;
    next("the restored keys are read");
    expected.verify(&mut target.redis(3)?)?;
    await_equal(&target)
}
