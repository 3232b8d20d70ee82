//! What clients notice of failed servers, distant data centres, and servers that join and leave.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Workload, Writer};

use crate::report::{Report, quartiles};

/// The bounds: errors end within 2 s of a fault, and a graceful stop takes at most 5 s.
pub(crate) fn failover() -> Result<()> {
    let cluster = Cluster::start(3)?;
    // Only the clients of healthy servers are measured. The others depend on their own timeouts.
    let workload = Workload { clients: 4, pause: Duration::from_millis(5), ..Workload::default() };
    let writer = Writer::start(&cluster, &[1, 3], workload);
    let measure = |what: &str, fault: &dyn Fn() -> Result<()>| {
        writer.await_writes(2_000)?;
        let began = Instant::now();
        fault()?;
        let took = began.elapsed();
        thread::sleep(Duration::from_secs(8));
        let errors = writer.errors();
        let after: Vec<_> =
            errors.iter().filter_map(|it| it.at.checked_duration_since(began)).collect();
        let last = after.iter().max().copied().unwrap_or_default();
        println!("{what} took {took:.0?}: {} errors, the last after {last:.0?}", after.len());
        ensure!(last <= Duration::from_secs(2), "errors continued for more than 2 s");
        ensure!(took <= Duration::from_secs(5), "{what} took more than 5 s");
        Ok(())
    };
    measure("SIGKILL", &|| cluster.kill(&[2]))?;
    cluster.restart(&[2])?;
    measure("SIGSTOP", &|| cluster.pause(2))?;
    cluster.resume(2)?;
    cluster.await_all_up(&[1, 2, 3])?;
    measure("a cut", &|| cluster.cut(2))?;
    cluster.heal()?;
    cluster.await_all_up(&[1, 2, 3])?;
    measure("SIGTERM", &|| cluster.stop(2))?;
    writer.stop()?.verify(&cluster, &[1, 3])
}

/// The bounds: a write at `LOCAL_QUORUM` does not wait for the other data centre; `QUORUM` does.
pub(crate) fn data_centres() -> Result<()> {
    const ROUND_TRIP_MS: u32 = 40;
    let cluster = Cluster::start_with(6, |server| server.in_two_data_centres(ROUND_TRIP_MS))?;
    let median_ms = |server, level| -> Result<f64> {
        let mut connection = cluster.redis_at(server, level)?;
        let time = |key: u32| {
            let began = Instant::now();
            connection.expect(&["SET", &key.to_string(), "value"])?;
            Ok(began.elapsed().as_secs_f64() * 1e3)
        };
        Ok(quartiles((0..51).map(time).collect::<Result<Vec<_>>>()?)[1])
    };
    for server in [1, 2] {
        let (local, global) = (median_ms(server, "LOCAL_QUORUM")?, median_ms(server, "QUORUM")?);
        println!(
            "server {server}: SET takes {local:.1} ms at LOCAL_QUORUM, {global:.1} ms at QUORUM"
        );
        ensure!(local < f64::from(ROUND_TRIP_MS / 2), "a local write waits for the other side");
        ensure!(global >= f64::from(ROUND_TRIP_MS), "a global write does not wait for it");
    }
    Ok(())
}

/// The bounds: no request fails, and the p99 at most doubles while servers join and leave.
pub(crate) fn resize() -> Result<()> {
    const KEYS: u64 = 20_000;
    let cluster = Cluster::start(3)?;
    cluster.fill(KEYS)?;
    // A window is long enough that a single disk stall does not decide its p99.
    let [first, second] = [1, 2].map(|server| cluster.addresses(server).redis);
    let load = format!("--redis {first},{second} --connections 8 --rate 500 --duration 30s");
    let before = Report::of(&cluster, KEYS, &load)?;
    println!("before: {before}");
    let mut during = Vec::new();
    thread::scope(|scope| {
        let changes = scope.spawn(|| {
            [4, 5, 6].into_iter().try_for_each(|server| cluster.join(&[server]))?;
            [5, 3, 6].into_iter().try_for_each(|server| cluster.leave(server))
        });
        while !changes.is_finished() {
            let report = Report::of(&cluster, KEYS, &load)?;
            println!("during: {report}");
            during.push(report);
        }
        changes.join().expect("the changes do not panic")
    })?;
    ensure!(during.iter().all(|report| report.failed() == 0), "requests failed");
    let worst = during.iter().map(|report| report.latency_ms("p99")).fold(0.0, f64::max);
    let growth = worst / before.latency_ms("p99");
    ensure!(growth <= 2.0, "the p99 grew {growth:.1} times");
    Ok(())
}
