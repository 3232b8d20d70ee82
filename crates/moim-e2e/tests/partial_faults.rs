//! The doctor and the dashboard name each server that is slow, failing or different, and no healthy one.

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Connection, LinkQuality, Server, eventually, step, wait_until};
use serde_json::Value;

/// The servers judge their delays over this many milliseconds.
const WINDOW_MS: u64 = 20_000;

/// Returns the findings that name a slow, failing or different server, as `SEVERITY CHECK SERVER`.
/// Slow links between most servers are `warning slow most`.
fn named(cluster: &Cluster, report: &Value) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for finding in report["findings"].as_array().context("no findings")? {
        let text = |name: &str| finding[name].as_str().unwrap_or_default();
        let is_named = |it: &u16| cluster.addresses(*it).http.to_string() == text("server");
        if let Some(server) = cluster.founders().into_iter().find(is_named)
            && ["slow", "failing", "settings"].contains(&text("check"))
        {
            found.push(format!("{} {} {server}", text("severity"), text("check")));
        } else if text("check") == "slow" {
            found.push(format!("{} slow most", text("severity")));
        }
    }
    Ok(found)
}

/// Waits until the dashboard and the doctor both have exactly these findings.
fn await_named(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    eventually(&format!("the dashboard and the doctor find {expected:?}"), || {
        let overview = cluster.json(1, "/v1/cluster")?;
        ensure!(named(cluster, &overview)? == expected, "{}", overview["findings"]);
        let report = cluster.moim(&["doctor", "--json"])?.json()?;
        ensure!(named(cluster, &report)? == expected, "{report}");
        Ok(())
    })?;
    step!("the findings are {expected:?}");
    Ok(())
}

/// Checks that no server is named for a whole window.
fn ensure_none_is_named(cluster: &Cluster) -> Result<()> {
    let mut first_ms = None;
    wait_until("a window has passed", || {
        let overview = cluster.json(1, "/v1/cluster")?;
        ensure!(named(cluster, &overview)?.is_empty(), "{}", overview["findings"]);
        let time_ms = overview["time_ms"].as_u64().context("no time")?;
        Ok(time_ms >= *first_ms.get_or_insert(time_ms) + WINDOW_MS)
    })
}

/// Lets the links of server 3 lose 15 % of their packets.
fn lose_packets(cluster: &Cluster) {
    step!("the links of server 3 lose packets");
    cluster.network().set_quality(|from, to| LinkQuality {
        lost_per_mille: if from == 3 || to == 3 { 150 } else { 0 },
        ..LinkQuality::default()
    });
}

#[test]
#[ignore = "long, timed"]
fn links_that_lose_packets_are_reported_until_they_recover() -> Result<()> {
    let cluster = Cluster::with_proxies(3)?;
    cluster.start_founders()?;
    lose_packets(&cluster);
    await_named(&cluster, &["warning slow 3"])?;
    step!("all links lose packets");
    let lossy = |_, _| LinkQuality { lost_per_mille: 150, ..LinkQuality::default() };
    cluster.network().set_quality(lossy);
    await_named(&cluster, &["warning slow most"])?;
    cluster.network().set_quality(|_, _| LinkQuality::default());
    await_named(&cluster, &[])
}

#[test]
#[ignore = "long, timed"]
fn one_two_and_three_slow_disks_are_named() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let expected = ["warning slow 1", "warning slow 2", "warning slow 3"];
    for server in 1..=3 {
        cluster.slow_disk(server, "commit=200ms")?;
        await_named(&cluster, &expected[..server.into()])?;
    }
    eventually("`moim advise` names the three disks", || {
        let advice = cluster.moim(&["advise"])?.successful()?.stdout;
        ensure!(advice.matches("for a commit").count() == 3, "{advice}");
        Ok(())
    })
}

#[test]
#[ignore = "long, idle"]
fn the_slow_disk_of_a_single_server_is_named() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    cluster.slow_disk(1, "commit=200ms")?;
    let mut bench = cluster.spawn_bench(100, &["--duration", "10m", "--rate", "50"])?;
    await_named(&cluster, &["warning slow 1"])?;
    bench.ensure_running()
}

#[test]
fn a_server_that_rejects_clients_is_named_and_logs_it_once() -> Result<()> {
    let cluster = Cluster::start_with(2, |server| {
        server.long_timeouts();
        server.set("node.redis_connections_max", 4);
    })?;
    let mut leaked = Vec::new();
    for _ in 0..8 {
        leaked.push(Connection::open(cluster.addresses(2).redis)?);
    }
    await_named(&cluster, &["critical failing 2"])?;
    cluster.moim(&["doctor"])?.exited_with(1)?;
    eventually("the log names the setting once", || {
        ensure!(cluster.log(2).matches("or raise node.redis_connections_max").count() == 1);
        Ok(())
    })?;
    drop(leaked);
    Ok(())
}

#[test]
#[ignore = "long, timed"]
fn a_server_that_fails_many_requests_is_named() -> Result<()> {
    let cluster = Cluster::new(3)?;
    cluster.configure(3, |server| server.set("node.operations_max", 2));
    cluster.start_founders()?;
    let load = ["--duration", "10m", "--rate", "600", "--connections", "12", "--pipeline", "8"];
    let mut bench = cluster.spawn_bench(1_000, &load)?;
    await_named(&cluster, &["warning failing 3"])?;
    bench.ensure_running()
}

#[test]
#[ignore = "long"]
fn a_server_with_other_settings_is_named() -> Result<()> {
    for (setting, value, finding) in [
        ("node.durability", "os", "warning settings 3"),
        ("node.engine", "memory", "warning settings 3"),
        ("node.pipeline_order", "slot", "note settings 3"),
    ] {
        let cluster = Cluster::new(3)?;
        cluster.configure(3, |server| server.set(setting, value));
        cluster.start_founders()?;
        await_named(&cluster, &[finding])?;
        let report = cluster.moim(&["doctor"])?.stdout;
        ensure!(report.contains(&format!("{setting}: \"{value}\"")), "{report}");
    }
    Ok(())
}

#[test]
#[ignore = "long, timed"]
fn a_distant_data_centre_with_slower_disks_has_no_slow_server() -> Result<()> {
    let cluster = Cluster::start_with(6, |server| server.in_two_data_centres(300))?;
    for server in [2, 4, 6] {
        cluster.slow_disk(server, "commit=60ms")?;
    }
    ensure_none_is_named(&cluster)
}

#[test]
#[ignore = "long, alone"]
fn a_saturated_cluster_of_unequal_machines_has_no_slow_server() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.set("node.weight", 100 * u32::from(server.number));
    })?;
    cluster.slow_disk(1, "commit=5ms")?;
    let load = ["--duration", "10m", "--connections", "150", "--pipeline", "16"];
    let mut bench = cluster.spawn_bench(10_000, &load)?;
    ensure_none_is_named(&cluster)?;
    bench.ensure_running()
}
