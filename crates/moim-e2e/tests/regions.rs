//! A region that is 100 ms away catches up at the speed of its link, and reports its lag.
//!
//! `MOIM_E2E_SESSIONS` replaces the number of sessions that the region misses.
//! `MOIM_E2E_SLOW_SECONDS` replaces the time for which the link is too slow.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use moim_e2e::{
    Cluster, LinkQuality, LongLink, Reply, Server, TIMEOUT, Workload, Writer, Written, eventually,
    step, wait_until_within,
};

use crate::memory::peak_bytes;

pub(crate) const SENDERS: [u16; 3] = [1, 3, 5];
pub(crate) const RECEIVERS: [u16; 3] = [2, 4, 6];

const BUDGET_BYTES: u64 = 256 << 20;
const LAG: &str = r#"moim_replication_lag_seconds{from="dc-1"}"#;
const HEALTHY_LAG_SECONDS: f64 = 5.0;

/// A cut lasts at least this long, so that its lag differs from a healthy one.
const CUT_MIN: Duration = Duration::from_secs(10);

const NARROW_BYTES_PER_SECOND: u32 = 250_000;
/// The bytes with which a write of a session crosses the link.
const SESSION_BYTES: u32 = 2_320;

/// The reason why the receivers miss writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Cut,
    Outage,
    /// The senders are killed at the end of a cut, and lose their queues.
    RestartOfSenders,
}

fn setting(name: &str, default: u32) -> Result<u32> {
    Ok(std::env::var(name).map_or(Ok(default), |text| text.parse())?)
}

fn configure(server: &mut Server) {
    server.in_two_data_centres(100);
    server.set("node.memory_bytes", BUDGET_BYTES);
}

/// Starts a client that writes and reads back a few small keys in another namespace.
fn local_client(cluster: &Cluster, servers: &[u16], prefix: &'static str) -> Writer {
    let small = Workload { keys: 4, value_bytes: 100, clients: 1, ..Workload::default() };
    Writer::start(cluster, servers, Workload { prefix, namespace: "1", read_back: true, ..small })
}

/// Counts the sessions in the receiving region.
fn received(cluster: &Cluster) -> Result<u32> {
    match cluster.call(RECEIVERS[0], &["DBSIZE"])? {
        Reply::Integer(count) => Ok(count.try_into()?),
        other => bail!("DBSIZE returns {other}"),
    }
}

/// Waits until the receivers have all sessions and say so. Then checks the values and the memory.
fn await_agreement(cluster: &Cluster, written: &Written) -> Result<()> {
    let began = Instant::now();
    let sessions = u32::try_from(written.keys().len())?;
    wait_until_within(4 * TIMEOUT, "all sessions have arrived", || {
        thread::sleep(Duration::from_secs(1));
        Ok(received(cluster)? >= sessions)
    })?;
    step!("RESULT: all {sessions} sessions have arrived after {:.1?}", began.elapsed());
    for server in cluster.founders() {
        let bytes = peak_bytes(cluster, server)?;
        step!("RESULT: server {server} has taken {} MiB", bytes >> 20);
        ensure!(bytes <= BUDGET_BYTES, "server {server} has exceeded its memory budget");
    }
    for server in RECEIVERS {
        let is_healthy = || Ok(cluster.metric(server, LAG)? < HEALTHY_LAG_SECONDS);
        wait_until_within(TIMEOUT, "the lag is low", is_healthy)?;
    }
    step!("RESULT: the lag is low after {:.1?}", began.elapsed());
    eventually("each receiver has each session", || {
        written.verify_at(cluster, &RECEIVERS, "LOCAL_ONE")
    })
}

fn catch_up(fault: Fault, sessions: u32) -> Result<()> {
    let keys = setting("MOIM_E2E_SESSIONS", sessions)?;
    let cluster = Cluster::start_with(6, configure)?;
    // A restart would end a server's cut, so the region that keeps running holds it.
    let running = if fault == Fault::Outage { SENDERS } else { RECEIVERS };
    let steady_client = local_client(&cluster, &running, "steady");
    running.into_iter().try_for_each(|server| cluster.cut_from_other_data_centres(server))?;
    cluster.await_connected(&cluster.founders(), 3)?;
    if fault == Fault::Outage {
        cluster.kill(&RECEIVERS)?;
    }
    let workload = Workload { keys, pause: Duration::ZERO, ..Workload::default() };
    let writer = Writer::start(&cluster, &SENDERS, workload);
    writer.await_writes(1)?;
    let first_write = Instant::now();
    let written = writer.finish()?;
    written.ensure_no_errors()?;
    thread::sleep(CUT_MIN.saturating_sub(first_write.elapsed()));
    let others = if fault == Fault::Outage { RECEIVERS } else { SENDERS };
    if fault == Fault::RestartOfSenders {
        cluster.kill(&others)?;
    }
    if fault != Fault::Cut {
        cluster.restart(&others)?;
        cluster.await_connected(&others, 3)?;
    }
    let other_client = local_client(&cluster, &others, "other");
    ensure!(received(&cluster)? == 0, "sessions have passed the cut");
    for server in RECEIVERS {
        eventually("the receiver reports a lag", || cluster.metric(server, LAG).map(drop))?;
    }
    let cut_seconds = first_write.elapsed().as_secs_f64().floor();
    let lags = RECEIVERS.map(|server| cluster.metric(server, LAG));

    step!("RESULT: {fault:?} ends after {cut_seconds} s");
    cluster.heal()?;
    await_agreement(&cluster, &written)?;
    for lag in lags {
        let lag = lag?;
        ensure!(lag >= cut_seconds, "the lag was {lag} s after a cut of {cut_seconds} s");
    }
    [steady_client, other_client].into_iter().try_for_each(|it| it.stop()?.ensure_no_errors())
}

#[test]
#[ignore = "long, alone"]
fn a_region_catches_up_after_each_fault() -> Result<()> {
    let faults = [Fault::RestartOfSenders, Fault::Outage, Fault::Cut];
    faults.into_iter().try_for_each(|fault| catch_up(fault, 2_500))
}

#[test]
#[ignore = "release, alone"]
fn many_sessions_arrive_after_a_cut() -> Result<()> {
    catch_up(Fault::Cut, 50_000)
}

#[test]
#[ignore = "release, alone"]
fn many_sessions_arrive_after_an_outage() -> Result<()> {
    catch_up(Fault::Outage, 50_000)
}

#[test]
#[ignore = "release, alone"]
fn many_sessions_arrive_after_a_restart_of_all_senders() -> Result<()> {
    catch_up(Fault::RestartOfSenders, 50_000)
}

/// A proxy loses chunks of several packets, and holds up the later ones for a round trip.
#[test]
#[ignore = "long"]
fn lost_packets_cause_no_backlog() -> Result<()> {
    let cluster = Cluster::with_proxies(6)?;
    cluster.configure_all(|server| server.in_two_data_centres(200));
    cluster.start_founders()?;
    cluster.network().set_quality(|from, to| LinkQuality {
        lost_per_mille: if from % 2 == to % 2 { 0 } else { 50 },
        ..LinkQuality::default()
    });
    let pause = Duration::from_millis(50);
    let workload = Workload {
        keys: 100_000,
        value_bytes: 10_000,
        clients: 1,
        pipeline: 10,
        pause,
        ..Workload::default()
    };
    let writer = Writer::start(&cluster, &SENDERS[..1], workload);
    writer.await_writes(4_000)?;
    let lag_seconds = cluster.metric(RECEIVERS[0], LAG)?;
    ensure!(lag_seconds < HEALTHY_LAG_SECONDS, "the lag is {lag_seconds} s");
    await_agreement(&cluster, &writer.stop()?)
}

fn overload_the_link(seconds: u32) -> Result<()> {
    let seconds = setting("MOIM_E2E_SLOW_SECONDS", seconds)?;
    let cluster = Cluster::new(6)?;
    cluster.configure_all(configure);
    let link = LongLink::between_founders(&cluster)?;
    cluster.start_founders()?;
    link.set_bandwidth(Some(NARROW_BYTES_PER_SECOND));
    let far_client = local_client(&cluster, &RECEIVERS, "far");
    // The clients write up to 160 sessions a second, and never reach a key twice.
    let pause = Duration::from_millis(300);
    let workload = Workload { keys: 200 * (seconds + 60), pause, ..Workload::default() };
    let began = Instant::now();
    let writer = Writer::start(&cluster, &SENDERS, workload);
    thread::sleep(Duration::from_secs(seconds.into()));
    let arrived = f64::from(received(&cluster)?);
    let room = began.elapsed().as_secs_f64() * f64::from(NARROW_BYTES_PER_SECOND / SESSION_BYTES);
    let written = writer.stop()?;
    let sent = f64::from(u32::try_from(written.writes())?);
    let percent = 100.0 * arrived / room;
    step!("RESULT: {arrived} of {sent} sessions have arrived, which is {percent:.0} % of the link");
    written.ensure_no_errors()?;
    ensure!(sent > room && percent < 110.0, "the link was not the limit");
    ensure!(percent >= 80.0, "only {percent:.0} % of the link was useful");
    link.set_bandwidth(None);
    await_agreement(&cluster, &written)?;
    far_client.stop()?.ensure_no_errors()
}

#[test]
#[ignore = "long, alone"]
fn a_link_that_is_briefly_too_slow_stays_useful() -> Result<()> {
    overload_the_link(30)
}

#[test]
#[ignore = "release, alone"]
fn a_link_that_is_too_slow_for_ten_minutes_stays_useful() -> Result<()> {
    overload_the_link(600)
}
