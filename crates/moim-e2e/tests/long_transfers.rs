//! Refills and joins end however long they take, and resume after a server is killed.

use std::fs;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Workload, Writer, eventually, eventually_within, step};

/// The database that has one slot.
const ONE_SLOT: &str = "1";

const REFILL_BYTES: &str = "moim_background_bytes_total{reason=\"refill\"}";
const LONG: Duration = Duration::from_hours(2);

/// The number of keys in one `MSET`, and of items in one `RPUSH`.
const BATCH: u64 = 500;

/// How much data a cluster holds.
#[derive(Clone, Copy)]
struct Data {
    keys: u64,
    one_slot_keys: u64,
    list_items: u64,
}

fn start(data: Data) -> Result<Cluster> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.flag("--namespace", format!("{ONE_SLOT}:slots=one"));
        // That loads the data faster.
        server.flag("--namespace", "0:key_by_key=true");
    })?;
    let mut connection = cluster.redis_at(1, "ALL")?;
    for batch in batches(data.keys) {
        write(&mut connection, &["MSET"], batch.flat_map(|at| [key(at), at.to_string()]))?;
    }
    connection.expect(&["SELECT", ONE_SLOT])?;
    for batch in batches(data.one_slot_keys) {
        write(&mut connection, &["MSET"], batch.flat_map(|at| [key(at), at.to_string()]))?;
    }
    for batch in batches(data.list_items) {
        write(&mut connection, &["RPUSH", "list"], batch.map(|at| format!("{at:0100}")))?;
    }
    step!("the data is written");
    Ok(cluster)
}

fn batches(count: u64) -> impl Iterator<Item = Range<u64>> {
    (0..count.div_ceil(BATCH)).map(move |at| at * BATCH..count.min((at + 1) * BATCH))
}

/// The keys of a batch share a slot, which makes filling and checking quick. The batches spread over all slots.
fn key(at: u64) -> String {
    format!("{{{}}}:{at}", at / BATCH)
}

fn call(
    connection: &mut Connection,
    start: &[&str],
    rest: impl Iterator<Item = String>,
) -> Result<Reply> {
    let words: Vec<_> = start.iter().map(|word| (*word).to_owned()).chain(rest).collect();
    connection.send(&command(&words))?;
    Ok(connection.receive()?)
}

fn write(
    connection: &mut Connection,
    start: &[&str],
    rest: impl Iterator<Item = String>,
) -> Result<()> {
    let reply = call(connection, start, rest)?;
    ensure!(reply.error().is_none(), "{start:?}: {reply:?}");
    Ok(())
}

/// Checks every key and the list through one server, with reads of a single copy.
fn verify(cluster: &Cluster, server: u16, data: Data) -> Result<()> {
    let mut connection = cluster.redis_at(server, "ONE")?;
    for (database, keys) in [("0", data.keys), (ONE_SLOT, data.one_slot_keys)] {
        connection.expect(&["SELECT", database])?;
        for batch in batches(keys) {
            let reply = call(&mut connection, &["MGET"], batch.clone().map(key))?;
            let Reply::Array(values) = &reply else { anyhow::bail!("{batch:?}: {reply:?}") };
            let is_right =
                values.iter().map(Reply::text).eq(batch.clone().map(|at| Some(at.to_string())));
            ensure!(is_right, "keys {batch:?} of database {database} are wrong");
        }
    }
    let length = connection.expect(&["LLEN", "list"])?;
    ensure!(length == Reply::Integer(data.list_items.try_into()?), "the list has {length:?} items");
    if let Some(last) = data.list_items.checked_sub(1) {
        let item = connection.expect(&["LINDEX", "list", "-1"])?.text();
        ensure!(item == Some(format!("{last:0100}")), "the list ends with {item:?}");
    }
    Ok(())
}

/// Restarts a server with its identity, and without its data.
pub(crate) fn wipe(cluster: &Cluster, server: u16) -> Result<()> {
    let directory = cluster.directory(server);
    let identity = fs::read(directory.join("identity.toml"))?;
    fs::remove_dir_all(&directory)?;
    fs::create_dir(&directory)?;
    fs::write(directory.join("identity.toml"), identity)?;
    cluster.launch(server)
}

/// Waits until a server has received this many bytes since its start.
fn await_received(cluster: &Cluster, server: u16, bytes: u32) -> Result<()> {
    eventually_within(LONG, "the transfer makes progress", || {
        let received = cluster.metric(server, REFILL_BYTES)?;
        ensure!(received >= f64::from(bytes), "{received} bytes");
        Ok(())
    })
}

fn await_ready(cluster: &Cluster, server: u16) -> Result<()> {
    eventually_within(LONG, "the server has all its data", || {
        let response = cluster.get(server, "/readyz")?;
        ensure!(response.status == 200, "{}", response.text());
        Ok(())
    })?;
    step!(
        "server {server} is ready, and received {} bytes in this run",
        cluster.metric(server, REFILL_BYTES)?
    );
    Ok(())
}

/// Kills the receiver and then a source, each after the receiver has got `bytes` more.
fn interrupt(cluster: &Cluster, receiver: u16, bytes: u32, delays: &str) -> Result<()> {
    for victim in [receiver, 2] {
        await_received(cluster, receiver, bytes)?;
        cluster.kill(&[victim])?;
        cluster.launch(victim)?;
        eventually("the disks are slow again", || cluster.slow_disks(delays))?;
    }
    Ok(())
}

/// A scan of the one partition takes longer than twice the clock skew.
#[test]
#[ignore = "long"]
fn a_refill_that_outlasts_its_horizon_ends() -> Result<()> {
    let data = Data { keys: 0, one_slot_keys: 40_000, list_items: 0 };
    let cluster = start(data)?;
    cluster.kill(&[3])?;
    cluster.slow_disks("read=300ms")?;
    wipe(&cluster, 3)?;
    cluster.await_ready(3)?;
    cluster.kill(&[1, 2])?;
    verify(&cluster, 3, data)
}

fn refill_and_join(data: Data, bytes: u32, delays: &str) -> Result<()> {
    let cluster = start(data)?;
    // The sources then read from their disks.
    cluster.kill(&[1, 2, 3])?;
    cluster.restart(&[1, 2, 3])?;
    let writer = Writer::start(&cluster, &[1], Workload::default());
    cluster.kill(&[3])?;
    cluster.slow_disks(delays)?;
    wipe(&cluster, 3)?;
    interrupt(&cluster, 3, bytes, delays)?;
    await_ready(&cluster, 3)?;
    cluster.slow_disks("")?;
    writer.stop()?.verify(&cluster, &[1, 2, 3])?;
    cluster.kill(&[1, 2])?;
    verify(&cluster, 3, data).context("on the refilled server alone")?;
    cluster.restart(&[1, 2])?;

    let writer =
        Writer::start(&cluster, &[1], Workload { prefix: "joined", ..Workload::default() });
    cluster.slow_disks(delays)?;
    cluster.launch(4)?;
    interrupt(&cluster, 4, bytes, delays)?;
    await_ready(&cluster, 4)?;
    eventually_within(LONG, "the join ends", || cluster.await_stable_ring(&[1, 2, 3, 4], 4))?;
    cluster.slow_disks("")?;
    writer.stop()?.verify(&cluster, &[1, 2, 3, 4])?;
    // A quarter of the partitions now have only one copy, on the new server, and another quarter on the refilled one.
    cluster.kill(&[1, 2])?;
    verify(&cluster, 4, data).context("without the first two servers")
}

#[test]
#[ignore = "long"]
fn a_refill_and_a_join_resume_after_kills() -> Result<()> {
    let data = Data { keys: 100_000, one_slot_keys: 50_000, list_items: 20_000 };
    refill_and_join(data, 2 << 20, "read=20ms")
}

#[test]
#[ignore = "release, alone"]
fn a_refill_and_a_join_of_six_million_keys_resume_after_kills() -> Result<()> {
    let data = Data { keys: 5_000_000, one_slot_keys: 1_000_000, list_items: 200_000 };
    refill_and_join(data, 120 << 20, "read=2ms&commit=2ms")
}

#[test]
#[ignore = "long, idle"]
fn a_refill_without_progress_is_reported_everywhere() -> Result<()> {
    let cluster = start(Data { keys: 5_000, one_slot_keys: 0, list_items: 0 })?;
    cluster.kill(&[3])?;
    cluster.slow_disks("read=8s")?;
    wipe(&cluster, 3)?;
    eventually("the stall is reported", || {
        ensure!(cluster.metric(3, "moim_transfers_stalled{reason=\"refill\"}")? > 0.0, "no metric");
        ensure!(cluster.log(3).contains("ALARM: the refill job"), "no log line");
        let report = cluster.moim(&["doctor"])?.stdout;
        ensure!(report.contains("The refill has made no progress"), "{report}");
        Ok(())
    })?;
    cluster.slow_disks("")?;
    cluster.await_ready(3)
}
