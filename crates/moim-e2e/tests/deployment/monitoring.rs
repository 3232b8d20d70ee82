//! The alert rules and the dashboard in `deploy/monitoring`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::{Background, run};
use moim_e2e::{Cluster, TIMEOUT, checkout, eventually, eventually_within, http, needs};
use serde_json::Value;

use crate::deployment::{items, read, text};

/// An alert fires only after its condition has held for minutes.
const ALERT_TIMEOUT: Duration = Duration::from_mins(10);

/// Starts servers that accept TLS, and also the harness's plain connections.
fn start_with_tls(servers: u16, password: Option<&str>) -> Result<Cluster> {
    let cluster = Cluster::new(servers)?;
    cluster.shell(1, "moim certificate --dir tls --host 127.0.0.1")?.successful()?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.password = password.map(str::to_owned);
        server.set("node.tls", "optional");
        server.set("node.tls_cert_file", "tls/node.pem");
        server.set("node.tls_key_file", "tls/node.key");
        server.set("node.tls_ca_file", "tls/ca.pem");
    });
    cluster.start_founders()?;
    Ok(cluster)
}

/// The values of a key in a YAML file that has one key on each line.
fn values<'a>(yaml: &'a str, key: &str) -> Vec<&'a str> {
    let lines = yaml.lines().map(|line| line.trim_start_matches([' ', '-']));
    lines.filter_map(|line| line.strip_prefix(key)?.strip_prefix(": ")).collect()
}

#[test]
fn every_metric_of_the_alerts_and_the_dashboard_exists() -> Result<()> {
    let metrics = start_with_tls(1, None)?.get(1, "/metrics")?.text();
    let is_exported = |name: &str| {
        let histogram = ["_bucket", "_count", "_sum"].iter().find_map(|end| name.strip_suffix(end));
        metrics.contains(&format!("# TYPE {name} "))
            || histogram.is_some_and(|name| metrics.contains(&format!("# TYPE {name} histogram")))
    };
    for file in ["alerts.yml", "dashboard.json"] {
        let content = read(&format!("deploy/monitoring/{file}"))?;
        let words = content.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let names: BTreeSet<_> = words.filter(|word| word.starts_with("moim_")).collect();
        ensure!(!names.is_empty(), "{file} uses no metric");
        let unknown: Vec<_> = names.into_iter().filter(|name| !is_exported(name)).collect();
        ensure!(unknown.is_empty(), "{file} uses metrics that do not exist: {unknown:?}");
    }
    Ok(())
}

#[test]
fn every_alert_has_a_test_and_a_section_in_a_runbook() -> Result<()> {
    let rules = read("deploy/monitoring/alerts.yml")?;
    let tests = read("deploy/monitoring/alerts-test.yml")?;
    let (alerts, links) = (values(&rules, "alert"), values(&rules, "runbook_url"));
    ensure!(!alerts.is_empty() && alerts.len() == links.len(), "an alert has no runbook_url");
    for (alert, link) in alerts.into_iter().zip(links) {
        ensure!(values(&tests, "alertname").contains(&alert), "{alert} has no test");
        let (page, anchor) = link.split_once('#').context("the link names no section")?;
        ensure!(anchor == alert.to_lowercase(), "{alert} links to {link}");
        ensure!(read(page)?.lines().any(|it| it == format!("## {alert}")), "{link} is missing");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_tests_of_the_alerts_pass() -> Result<()> {
    needs::program("promtool")?;
    let mut promtool = std::process::Command::new("promtool");
    promtool.args(["test", "rules", "alerts-test.yml"]);
    run(promtool.current_dir(checkout().join("deploy/monitoring")), TIMEOUT)?.successful().map(drop)
}

/// Returns the samples of a query.
fn query(prometheus: SocketAddr, expression: &str) -> Result<Vec<Value>> {
    let encoded: Vec<_> = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let path = format!("/api/v1/query?query={}", encoded.concat());
    let answer = http::request(prometheus, "GET", &path, &[], b"")?.json()?;
    ensure!(answer["status"] == "success", "{expression}: {answer}");
    Ok(items(&answer["data"]["result"]).to_vec())
}

/// Starts Prometheus with the example configuration, as the user that the example names.
fn start_prometheus(cluster: &Cluster, at: SocketAddr) -> Result<Background> {
    cluster.shell(1, "moim user create prometheus +info >moim.password")?.successful()?;
    let mut config = read("deploy/monitoring/prometheus.yml")?
        .replace("/etc/prometheus/moim-ca.pem", "tls/ca.pem")
        .replace("/etc/prometheus/", "")
        .replace("15s", "2s");
    for server in 1..=3 {
        let address = cluster.addresses(server).http.to_string();
        config = config.replace(&format!("10.0.0.{server}:7379"), &address);
    }
    ensure!(!config.contains("10.0.0."), "the example has another target");
    cluster.write_file("prometheus.yml", config)?;
    cluster.write_file("alerts.yml", read("deploy/monitoring/alerts.yml")?)?;
    let mut prometheus = cluster.command("prometheus");
    prometheus.args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"]);
    Background::start(prometheus.arg(format!("--web.listen-address={at}")))
}

#[test]
#[ignore = "long, idle"]
fn prometheus_fills_the_dashboard_and_alerts_when_a_server_is_killed() -> Result<()> {
    needs::program("prometheus")?;
    let cluster = start_with_tls(3, Some("sesame"))?;
    let at = cluster.addresses(4).http;
    let _prometheus = start_prometheus(&cluster, at)?;
    let dashboard: Value = serde_json::from_str(&read("deploy/monitoring/dashboard.json")?)?;
    for target in items(&dashboard["panels"]).iter().flat_map(|panel| items(&panel["targets"])) {
        let expression = text(&target["expr"]).replace("$job", "moim").replace("$instance", ".*");
        let expression = expression.replace("$__rate_interval", "1m");
        eventually(&format!("{expression} has data"), || {
            cluster.call(1, &["SET", "key", "value"])?;
            ensure!(!query(at, &expression)?.is_empty());
            Ok(())
        })?;
    }
    // The disks are this machine's, and may be nearly full.
    let alerts = query(at, "ALERTS{alertstate='firing', alertname!~'MoimDisk.*'}")?;
    ensure!(alerts.is_empty(), "a healthy cluster raised {alerts:?}");

    let (id, instance) = (cluster.node_id(3)?, cluster.addresses(3).http);
    cluster.kill(&[3])?;
    for labels in [
        format!("alertname='MoimMemberDown', peer='{id}'"),
        format!("alertname='MoimServerUnreachable', instance='{instance}'"),
    ] {
        eventually_within(ALERT_TIMEOUT, &format!("the alert {labels} fires"), || {
            std::thread::sleep(Duration::from_secs(1));
            ensure!(!query(at, &format!("ALERTS{{alertstate='firing', {labels}}}"))?.is_empty());
            Ok(())
        })?;
    }
    cluster.restart(&[3])?;
    eventually("the alerts end", || {
        let alerts = query(at, "ALERTS{alertname=~'MoimMemberDown|MoimServerUnreachable'}")?;
        ensure!(alerts.is_empty(), "{alerts:?}");
        Ok(())
    })
}
