//! Keys that one region writes behave there like one Redis.
//!
//! Odd servers are in one region, and even servers in another that is 100 ms away.

mod load;

use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use moim_e2e::{Cluster, LongLink, Server, wait_until};

use self::load::{DATABASES, Load};

const ALL: [u16; 6] = [1, 2, 3, 4, 5, 6];
const ONE_IN_EACH_REGION: [u16; 2] = [1, 2];
const TWO_IN_EACH_REGION: [u16; 4] = [1, 2, 3, 4];

/// The server that fails, and the other servers of its region.
const FAULTY: u16 = 5;
const HEALTHY: [u16; 2] = [1, 3];

const TAKEOVERS: &str = "moim_fence_takeovers_total";
const MERGING_ROUTES: &str = r#"moim_routes_total{route="merging"}"#;

fn configure(server: &mut Server) {
    server.in_two_data_centres(100);
    // A stall of the whole machine must not fail a request. The limit on silence keeps its default.
    server.set("node.request_timeout_ms", 10_000);
}

fn total(cluster: &Cluster, servers: &[u16], metric: &str) -> Result<f64> {
    servers.iter().map(|&server| cluster.metric(server, metric)).sum()
}

fn cut_long_link(cluster: &Cluster) -> Result<()> {
    [2, 4, 6].into_iter().try_for_each(|server| cluster.cut_from_other_data_centres(server))?;
    cluster.await_connected(&ALL, 3)
}

/// Runs `fault` and `recover` under load until the fault has stopped a leader. On a busy machine,
/// the server may have stalled just before, and may have given its groups away.
fn stop_leader(
    cluster: &Cluster,
    load: &Load<'_>,
    fault: impl Fn() -> Result<()>,
    recover: impl Fn() -> Result<()>,
) -> Result<()> {
    for _ in 0..5 {
        let mut has_new_leader = false;
        load.during(|| {
            let before = total(cluster, &HEALTHY, TAKEOVERS)?;
            load.at_full_speed(&fault)?;
            has_new_leader = total(cluster, &HEALTHY, TAKEOVERS)? > before;
            Ok(())
        })?;
        load.during(&recover)?;
        if has_new_leader {
            return Ok(());
        }
    }
    bail!("no server has taken over")
}

fn survive_each_local_fault(is_long_link_cut: bool) -> Result<()> {
    let cluster = Cluster::new(6)?;
    cluster.configure_all(configure);
    let links = LongLink::between_founders(&cluster)?;
    cluster.start_founders()?;
    let connected = if is_long_link_cut { 3 } else { 6 };
    let load = Load::new(&cluster, &HEALTHY);
    if is_long_link_cut {
        load.during(|| cut_long_link(&cluster))?;
    }

    let ends = [HEALTHY[0], FAULTY];
    load.during(|| {
        load.at_full_speed(|| {
            links.set_cut(Some(ends));
            Ok(())
        })?;
        cluster.await_connected(&ends, connected - 1)?;
        load.await_rounds(4)?;
        links.set_cut(None);
        cluster.await_connected(&ends, connected)
    })?;
    let takeovers = cluster.metric(FAULTY, TAKEOVERS)?;

    ensure!(takeovers > 0.0, "the server was no leader while its link was cut");

    let resume = || {
        cluster.resume(FAULTY)?;
        // The server yields for five seconds. A takeover in that time only settles its old vote.
        thread::sleep(Duration::from_secs(6));
        wait_until("the server leads again", || Ok(cluster.metric(FAULTY, TAKEOVERS)? > takeovers))
    };
    stop_leader(&cluster, &load, || cluster.pause(FAULTY), resume)?;

    let restart = || cluster.restart(&[FAULTY]).and_then(|()| cluster.heal());
    stop_leader(&cluster, &load, || cluster.kill(&[FAULTY]), restart)?;
    ensure!(total(&cluster, &HEALTHY, MERGING_ROUTES)? < 1.0, "an update has merged");
    load.await_all_writes(&ALL)
}

#[test]
#[ignore = "long, alone"]
fn a_local_fault_causes_no_error_or_repeat() -> Result<()> {
    survive_each_local_fault(false)
}

#[test]
#[ignore = "long, alone"]
fn a_local_fault_causes_no_error_or_repeat_while_the_long_link_is_cut() -> Result<()> {
    survive_each_local_fault(true)
}

#[test]
#[ignore = "long, alone"]
fn a_change_of_level_repeats_and_loses_nothing() -> Result<()> {
    let cluster = Cluster::start_with(6, |server| {
        configure(server);
        server.long_timeouts();
    })?;
    let load = Load::new(&cluster, &TWO_IN_EACH_REGION);
    load.during(|| {
        for level in ["QUORUM", "LOCAL_QUORUM", "QUORUM", "LOCAL_QUORUM"] {
            let [r, w] = ["r", "w"].map(|name| format!("{name}={level}"));
            for database in DATABASES {
                cluster.moim(&["namespace", "set", database, &r, &w])?.successful()?;
            }
            load.await_rounds(1)?;
        }
        Ok(())
    })?;
    ensure!(total(&cluster, &ALL, MERGING_ROUTES)? < 1.0, "an update has merged");
    load.await_all_writes(&ONE_IN_EACH_REGION)
}

fn start_with_copies(copies: &str) -> Result<Cluster> {
    Cluster::start_with(6, |server| {
        configure(server);
        server.set("cluster.n", copies);
    })
}

#[test]
#[ignore = "long, alone"]
fn a_region_with_two_copies_serves_alone_while_a_server_is_down() -> Result<()> {
    let cluster = start_with_copies("dc-1:2,dc-2:3")?;
    let load = Load::new(&cluster, &ONE_IN_EACH_REGION);
    load.during(|| cut_long_link(&cluster))?;
    cluster.kill(&[FAULTY])?;
    cluster.await_connected(&HEALTHY, 2)?;
    load.during(|| load.await_rounds(10))?;
    cluster.restart(&[FAULTY])?;
    cluster.heal()?;
    load.await_all_writes(&ONE_IN_EACH_REGION)
}

#[test]
#[ignore = "long, alone"]
fn a_region_without_copies_serves_while_a_remote_server_is_down() -> Result<()> {
    let cluster = start_with_copies("dc-1:3")?;
    let load = Load::new(&cluster, &ONE_IN_EACH_REGION);
    load.during(|| Ok(()))?;
    cluster.kill(&[FAULTY])?;
    cluster.await_connected(&cluster.running(), 5)?;
    load.during(|| Ok(()))?;
    load.await_all_writes(&ONE_IN_EACH_REGION)
}
