//! Follows the manual to add a data centre, and the runbook to lose it.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Runbook, Server, eventually};
use serde_json::{Value, json};

use super::moim;

const NAMESPACES: [&str; 4] = ["0", "15", "jobs", "strict"];

fn policy(cluster: &Cluster, name: &str) -> Result<Value> {
    cluster.json(1, &format!("/v1/namespaces/{name}"))
}

fn check_keys(cluster: &Cluster, server: u16) -> Result<()> {
    eventually("all namespaces have their keys, and accept writes", || {
        let mut client = cluster.redis(server)?;
        for name in NAMESPACES {
            client.expect(&["SELECT", name])?;
            ensure!(client.expect(&["GET", "key"])? == name.into());
            client.expect(&["INCR", "counter"])?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn a_data_centre_is_added_and_lost_and_its_backup_restores_elsewhere() -> Result<()> {
    let cluster = Cluster::new(3)?;
    for number in 1..=6 {
        cluster.configure(number, |server| {
            server.long_timeouts();
            server.set("cluster.partitions", 256);
            server.set("node.dc", if number <= 3 { "seoul" } else { "oregon" });
            server.set("node.far_delay_ms", 20);
        });
    }
    cluster.start_founders()?;
    moim(&cluster, "namespace set 15 --for sessions")?.successful()?;
    moim(&cluster, "namespace create jobs --for queue")?.successful()?;
    moim(&cluster, "namespace create strict r=2 w=2 sloppy=false")?.successful()?;
    for name in NAMESPACES {
        moim(&cluster, &format!("put key {name} -n {name}"))?.successful()?;
    }
    add_oregon(&cluster)?;
    moim(&cluster, "backup create --to saved")?.successful()?;
    lose_oregon(&cluster)?;

    let staging = Cluster::start_with(1, Server::long_timeouts)?;
    let saved = cluster.root().join("saved").display().to_string();
    let restored = staging.moim(&["backup", "restore", "--from", &saved])?.successful()?;
    ensure!(restored.stderr.contains("'jobs' gets n=3"), "{restored:?}");
    check_keys(&staging, 1)
}

fn add_oregon(cluster: &Cluster) -> Result<()> {
    let mut manual = Runbook::open("../operations/data-centres")?;
    manual.run_next(cluster)?;
    moim(cluster, "namespace place seoul:3,oregon:3")?.exited_with(1)?;
    cluster.join(&[4, 5, 6])?;
    moim(cluster, "namespace place seoul:3,oregon:3 --dry-run")?.successful()?;
    ensure!(policy(cluster, "0")?["next_n"].is_null());
    // An interrupted run leaves this state.
    moim(cluster, "namespace set 0 n=seoul:3,oregon:3")?.successful()?;
    manual.run_rest(cluster)?;
    let again = moim(cluster, "namespace place seoul:3,oregon:3 --local --json")?.json()?;
    ensure!(again["plans"] == json!({}), "{again}");

    moim(cluster, "namespace create later")?.successful()?;
    // Only a sloppy namespace gets local levels.
    for (name, level) in
        [("15", "LOCAL_QUORUM"), ("0", "QUORUM"), ("strict", "QUORUM"), ("later", "QUORUM")]
    {
        let found = policy(cluster, name)?;
        ensure!(found["n"] == json!({"seoul": 3, "oregon": 3}) && found["w"] == level, "{found}");
    }
    ensure!(policy(cluster, "jobs")?["n"] == json!({"seoul": 2, "oregon": 1}));
    check_keys(cluster, 4)
}

fn lose_oregon(cluster: &Cluster) -> Result<()> {
    let mut runbook = Runbook::open("lost-data-centre")?;
    for number in 1..=3 {
        runbook.substitute(&format!("LOST_{number}"), cluster.node_id(3 + number)?);
    }
    cluster.kill(&[4, 5, 6])?;
    for _ in 0..3 {
        runbook.run_next(cluster)?;
    }
    let status = runbook.run_next(cluster)?.stdout;
    ensure!(status.contains("3 of 3 up") && !status.contains("oregon"), "{status}");
    runbook.finish()?;
    moim(cluster, "namespace create fresh mode=consistent")?.successful()?;
    for name in NAMESPACES.into_iter().chain(["fresh"]) {
        ensure!(policy(cluster, name)?["n"] == json!({"seoul": 3}), "{name}");
    }
    check_keys(cluster, 1)
}
