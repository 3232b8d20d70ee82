//! A healthy cluster, and a cluster with servers down.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::TcpStream;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Reply, http, wait_until};

use super::{ensure_value, in_memory, put, rotate};

#[test]
fn a_single_server_serves() -> Result<()> {
    let cluster = Cluster::start_with(1, in_memory)?;
    ensure!(cluster.get(1, "/v1/kv/0/k")?.status == 404);
    put(&cluster, 1, "k", "v")?;
    ensure_value(&cluster, 1, "k", "v")
}

#[test]
fn every_server_serves_every_key() -> Result<()> {
    let cluster = Cluster::start_with(3, in_memory)?;
    for key in 0..30 {
        put(&cluster, rotate(key), &format!("k{key}"), &format!("v{key}"))?;
    }
    (0..30).try_for_each(|key| {
        ensure_value(&cluster, rotate(key + 1), &format!("k{key}"), &format!("v{key}"))
    })
}

/// Checks the naming rules of Prometheus and its linter: <https://prometheus.io/docs/practices/naming/>.
#[test]
fn metrics_follow_the_naming_rules_of_prometheus() -> Result<()> {
    let other_units = "milliseconds microseconds ms us minutes hours days mille percent kilobytes kib mib mb bits";
    let cluster = Cluster::start_with(1, in_memory)?;
    let text = cluster.get(1, "/metrics")?.text();
    let helps = text.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    let helps: BTreeMap<_, _> = helps.collect();
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    ensure!(types.clone().count() > 100 && helps.contains_key("moim_redis_connections"));
    for (name, kind) in types {
        ensure!(name.ends_with("_total") == (kind == "counter"), "{name} is a {kind}");
        let help = helps[name];
        ensure!(help.len() > 8 && help.ends_with('.'), "{name}: {help}");
        ensure!(name.split('_').all(|word| word != kind), "{name}");
        let has_other_unit =
            name.split('_').any(|it| other_units.split(' ').any(|unit| unit == it));
        ensure!(!has_other_unit, "{name}");
        ensure!(name.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '_')), "{name}");
        ensure!(!["_count", "_sum", "_bucket"].iter().any(|end| name.ends_with(end)), "{name}");
    }
    for name in ["moim_settled_lag_seconds", "moim_shed_ratio"] {
        ensure!(helps.contains_key(name), "{name}");
    }
    Ok(())
}

#[test]
fn siblings_are_kept_and_resolved_with_their_context() -> Result<()> {
    let cluster = Cluster::start_with(3, in_memory)?;
    let path = "/v1/kv/carts/alice";
    for (server, value) in [(1, "milk"), (2, "bread")] {
        ensure!(cluster.put(server, path, value)?.status == 204);
    }
    let both = cluster.get(3, path)?;
    ensure!(both.status == 300, "{both:?}");
    let context = [("X-Moim-Context", both.header("x-moim-context").context("no context")?)];
    let resolved = http::request(cluster.addresses(2).http, "PUT", path, &context, b"both")?;
    ensure!(resolved.status == 204, "{resolved:?}");
    let one = cluster.get(1, path)?;
    ensure!(one.status == 200 && one.text() == "both", "{one:?}");
    Ok(())
}

#[test]
fn two_of_three_servers_continue_and_the_third_catches_up() -> Result<()> {
    let cluster = Cluster::start_with(3, in_memory)?;
    put(&cluster, 1, "before", "1")?;
    cluster.kill(&[3])?;
    for number in 0..20 {
        put(&cluster, 1 + number % 2, &format!("k{number}"), "while away")?;
        ensure_value(&cluster, 2 - number % 2, &format!("k{number}"), "while away")?;
    }
    cluster.restart(&[3])?;
    for number in 0..20 {
        ensure_value(&cluster, 3, &format!("k{number}"), "while away")?;
    }
    ensure_value(&cluster, 3, "before", "1")
}

#[test]
fn without_a_quorum_nothing_is_acknowledged() -> Result<()> {
    let cluster = Cluster::start_with(3, in_memory)?;
    let write = |value| cluster.put(1, "/v1/kv/0/k", value).map(|response| response.status);
    put(&cluster, 1, "k", "v")?;
    cluster.kill(&[2, 3])?;
    wait_until("server 1 sees the failures", || Ok(write("w")? == 503))?;
    ensure!(cluster.get(1, "/v1/kv/0/k")?.status == 503);
    // A server with the memory engine restarts empty. Alone, it cannot know which writes it has
    // acknowledged.
    cluster.launch(2)?;
    wait_until("server 2 runs", || Ok(cluster.get(2, "/healthz").is_ok()))?;
    ensure!(write("x")? == 503);
    cluster.launch(3)?;
    wait_until("there is a quorum again", || Ok(write("x")? == 204))?;
    cluster.await_ready(2)?;
    ensure_value(&cluster, 2, "k", "x")
}

#[test]
fn three_servers_have_one_range_of_slots_each() -> Result<()> {
    let cluster = Cluster::start_with(3, in_memory)?;
    let table = |server| -> Result<String> {
        let mut client = TcpStream::connect(cluster.addresses(server).cluster)?;
        client.write_all(b"CLUSTER SLOTS\r\nQUIT\r\n")?;
        Ok(std::io::read_to_string(client)?)
    };
    wait_until("all servers have the same small table", || {
        let first = table(1)?;
        let is_small = first.starts_with("*3\r\n") && first.len() <= 2_000;
        Ok(is_small && table(2)? == first && table(3)? == first)
    })
}

/// Size limits differ between servers while an operator changes them one server at a time.
#[test]
fn a_size_limit_is_raised_server_by_server() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        in_memory(server);
        server.set("cluster.max_pair_bytes", if server.number == 1 { 0 } else { 10_240 });
    })?;
    let large = "x".repeat(20_000);
    // Each server leads some of these keys.
    for key in (0..12).map(|number| format!("k{number}")) {
        // The leader accepts a value that the client's server has admitted, and commands that
        // leave the value unchanged.
        ensure!(cluster.call(1, &["SET", &key, &large, "NX"])?.is_ok());
        ensure!(cluster.call(2, &["EXPIRE", &key, "1000"])? == Reply::Integer(1));
        ensure!(cluster.call(3, &["GET", &key])? == Reply::from(large.as_str()));
        ensure!(cluster.call(1, &["APPEND", &key, "y"])? == Reply::Integer(20_001));
        let refused = cluster.redis(2)?.call(&["APPEND", &key, &"y".repeat(10_240)])?;
        ensure!(refused.error_code() == Some("TOOLARGE"), "{refused}");
    }
    let refused = cluster.redis(2)?.call(&["SET", "k", &large])?;
    let remedy = "moim namespace set 0 max_pair_bytes=20480";
    ensure!(refused.error().is_some_and(|text| text.contains(remedy)), "{refused}");
    for server in [2, 3] {
        cluster.stop(server)?;
        cluster.configure(server, |it| it.flag("--namespace", "0:max_pair_bytes=20480"));
        cluster.restart(&[server])?;
        ensure!(cluster.call(server, &["SET", "k", &large])?.is_ok());
    }
    Ok(())
}

#[test]
fn the_parts_of_the_memory_add_up_and_stay_within_the_budget() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        in_memory(server);
        server.set("node.memory_bytes", 64 << 20);
    })?;
    for number in 0..50 {
        put(&cluster, 1, &format!("k{number}"), &"v".repeat(5_000))?;
    }
    let text = cluster.call(1, &["INFO", "memory"])?.text().context("INFO returns a text")?;
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    let info: BTreeMap<&str, u64> =
        fields.filter_map(|(name, value)| Some((name, value.parse().ok()?))).collect();
    ensure!((info["maxmemory"], info["moim_budget_bytes"]) == (0, 64 << 20), "{info:?}");
    let setting = cluster.call(1, &["CONFIG", "GET", "maxmemory"])?;
    ensure!(setting == Reply::Array(vec!["maxmemory".into(), "0".into()]), "{setting}");
    let parts = info.iter().filter(|(name, _)| name.starts_with("moim_memory_"));
    ensure!(parts.map(|(_, bytes)| bytes).sum::<u64>() == info["used_memory"], "{info:?}");
    ensure!(info["moim_memory_objects"] > 50 * 5_000, "{info:?}");
    ensure!(info["used_memory"] < info["moim_budget_bytes"], "{info:?}");
    ensure!(cluster.metric(1, "moim_memory_bytes{part=\"objects\"}")? > 0.0);
    let limits = cluster.metric(1, "moim_memory_limit_bytes")?;
    ensure!((limits - f64::from(64 << 20)).abs() < 64.0, "{limits}");
    Ok(())
}
