//! A move to or from Redis exits with 0 only if the other side has every key.

use anyhow::{Result, ensure};
use moim_e2e::process::Signal;
use moim_e2e::{Cluster, Reply, Server, TIMEOUT, needs};

use super::redis::Redis;
use super::way_back::{await_value, export, follow, run};
use super::{cut_over, import};

#[test]
#[ignore = "long"]
fn a_redis_whose_clock_differs_is_refused_by_name() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let library = needs::preloaded_library(&cluster, "shifted_clock")?;
    cluster.kill(&[1])?;
    cluster.configure(1, |server| {
        server.env("LD_PRELOAD", library.display());
        server.env("CLOCK_SHIFT_S", 120);
    });
    cluster.restart(&[1])?;
    run(&cluster, 1, &["SET session x EX 60"])?;
    let redis = Redis::start(&cluster, 10, "")?;
    for finished in [export(&cluster, &redis.url(), "")?, import(&cluster, &redis.url(), "")?] {
        let output = finished.exited_with(1)?.output();
        ensure!(output.contains(&redis.address.to_string()), "{output}");
        ensure!(output.contains("behind Moim's clock"), "{output}");
    }
    ensure!(redis.connect()?.expect(&["DBSIZE"])? == Reply::Integer(0));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_cut_over_fails_if_the_target_has_become_a_replica() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    run(&cluster, 1, &["SET k v"])?;
    let (master, target) = (Redis::start(&cluster, 10, "")?, Redis::start(&cluster, 11, "")?);
    let mut export = follow(&cluster, &target.url(), "")?;
    target.run(&format!("REPLICAOF 127.0.0.1 {}", master.address.port()))?;
    // The export may have noticed the change already.
    drop(export.signal(Signal::INT));
    let output = export.wait(TIMEOUT)?.exited_with(1)?.output();
    ensure!(output.contains("replica"), "{output}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_stream_with_an_idle_consumer_is_verified_after_a_cut_over() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let poll = "XREADGROUP GROUP workers one STREAMS jobs >";
    run(&cluster, 1, &["XADD jobs * job 1", "XGROUP CREATE jobs workers 0", poll])?;
    let target = Redis::start(&cluster, 11, "")?;
    let export = follow(&cluster, &target.url(), "-n 0")?;
    run(&cluster, 1, &["SET k v"])?;
    await_value(&target, "k", "v")?;
    run(&cluster, 1, &[poll])?;
    cut_over(export)?;
    import(&cluster, &target.url(), "--verify")?.successful().map(drop)
}
