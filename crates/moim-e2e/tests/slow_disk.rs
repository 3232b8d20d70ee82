//! Checks that the clients of healthy servers stay fast while the leader's disk is slow.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use moim_e2e::{Cluster, Reply, eventually, step, wait_until};

/// The leader has handed the key over after this time.
const HAND_OVER: Duration = Duration::from_millis(1_500);

/// The clients run this long, which is longer than a stalled node yields.
const LOAD: Duration = Duration::from_secs(7);

/// Repeats `INCR n`. Returns the number of increments, and the waits of those that began after the hand-over.
fn increment(cluster: &Cluster, server: u16) -> Result<(u64, Vec<Duration>)> {
    let (mut connection, began) = (cluster.redis(server)?, Instant::now());
    let (mut count, mut waits) = (0, Vec::new());
    while began.elapsed() < LOAD {
        let sent = Instant::now();
        connection.expect(&["INCR", "n"])?;
        count += 1;
        waits.extend((sent >= began + HAND_OVER).then(|| sent.elapsed()));
    }
    Ok((count, waits))
}

/// The server that runs the next increment.
fn leader(cluster: &Cluster) -> Result<u16> {
    let steps = |server| cluster.metric(server, "moim_checked_steps_total");
    let before = [steps(1)?, steps(2)?, steps(3)?];
    cluster.redis(1)?.expect(&["INCR", "n"])?;
    let has_run = |&(server, before): &(u16, f64)| steps(server).is_ok_and(|it| it > before);
    Ok((1..=3).zip(before).find(has_run).context("no server has run a checked step")?.0)
}

fn hand_over(extra_ms: u64) -> Result<()> {
    let cluster = &Cluster::start(3)?;
    let slow = eventually("a server leads", || leader(cluster))?;
    cluster.redis(1)?.expect(&["SET", "n", "1"])?;
    cluster.slow_disk(slow, &format!("commit={extra_ms}ms"))?;

    let healthy: Vec<u16> = (1..=3).filter(|&it| it != slow).collect();
    let (mut total, mut waits) = (1, Vec::new());
    thread::scope(|scope| {
        let start = |server| scope.spawn(move || increment(cluster, server));
        let clients: Vec<_> = healthy.repeat(2).into_iter().map(start).collect();
        clients.into_iter().try_for_each(|client| {
            let (count, of_client) = client.join().expect("no client panics")?;
            total += count;
            waits.extend(of_client);
            anyhow::Ok(())
        })
    })?;
    waits.sort_unstable();
    let median = *waits.get(waits.len() / 2).context("no request began after the hand-over")?;
    step!("{total} increments; the median took {median:.1?}");
    ensure!(median < Duration::from_millis(extra_ms), "the steps still wait for the slow disk");
    let value = cluster.call(healthy[0], &["GET", "n"])?;
    ensure!(value == Reply::from(&*total.to_string()), "{total} increments left {value}");

    let takeovers = cluster.metric(slow, "moim_fence_takeovers_total")?;
    cluster.slow_disks("")?;
    wait_until("the server leads again", || {
        cluster.redis(healthy[0])?.expect(&["INCR", "n"])?;
        Ok(cluster.metric(slow, "moim_fence_takeovers_total")? > takeovers)
    })
}

#[test]
#[ignore = "long, timed"]
fn one_slow_disk_neither_fails_nor_slows_the_steps_of_healthy_nodes() -> Result<()> {
    [100, 300, 700].into_iter().try_for_each(hand_over)
}
