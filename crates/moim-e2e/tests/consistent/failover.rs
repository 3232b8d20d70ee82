//! Writes continue while one of three servers is killed or paused. The longest gap is printed.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, eventually, step};

use crate::consistent::{ALL, connect, with_namespace};

/// With this many keys, every server leads the groups of some.
const KEYS: u32 = 100;

/// Writes every key twice, one write at a time, and returns the longest time without a success.
fn longest_gap(connection: &mut Connection) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    for key in (0..KEYS).chain(0..KEYS).map(|number| format!("key-{number}")) {
        let start = Instant::now();
        eventually("the write succeeds", || connection.expect(&["SET", &key, "value"]))?;
        longest = longest.max(start.elapsed());
    }
    Ok(longest)
}

#[test]
#[ignore = "long, timed"]
fn writes_continue_while_a_server_is_killed_or_paused() -> Result<()> {
    let cluster = Cluster::start_with(3, with_namespace)?;
    let mut connection = connect(&cluster, 1)?;
    step!("longest gap without a fault: {:?}", longest_gap(&mut connection)?);
    cluster.kill(&[2])?;
    step!("longest gap with a killed server: {:?}", longest_gap(&mut connection)?);
    cluster.restart(&[2])?;
    cluster.await_all_up(&ALL)?;
    step!("longest gap after its restart: {:?}", longest_gap(&mut connection)?);
    cluster.pause(3)?;
    step!("longest gap with a paused server: {:?}", longest_gap(&mut connection)?);
    cluster.resume(3)?;
    step!("longest gap after the pause: {:?}", longest_gap(&mut connection)?);
    Ok(())
}

/// Without periodic reports, a server that waits for one would become ready only after 30 seconds.
#[test]
#[ignore = "long, timed"]
fn a_restarted_server_is_ready_before_the_next_periodic_report() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        with_namespace(server);
        server.set("node.experiments", "true");
        server.set("node.manual_repair", "true");
    })?;
    longest_gap(&mut connect(&cluster, 1)?)?;
    cluster.kill(&[2])?;
    let start = Instant::now();
    cluster.restart(&[2])?;
    cluster.await_all_up(&ALL)?;
    ensure!(start.elapsed() < Duration::from_secs(25), "ready after {:?}", start.elapsed());
    Ok(())
}
