//! A request for a setting that a server already has is confirmed by a majority.

use std::thread;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, Server, eventually};

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";

/// Commands that set a part of the cluster record. Each can be repeated.
const COMMANDS: [&[&str]; 6] = [
    &["CONFIG", "SET", "notify-keyspace-events", "Ex"],
    &["CONFIG", "SET", "maxmemory", "0"],
    &["CONFIG", "SET", "maxmemory-policy", "noeviction", "timeout", "0"],
    &["ACL", "SETUSER", "app", "on", "nopass", "+get"],
    &["ACL", "DELUSER", "former"],
    &["FUNCTION", "LOAD", "REPLACE", LIBRARY],
];

/// The method, path and body of such requests over HTTP.
const REQUESTS: [(&str, &str, &str); 5] = [
    ("PUT", "/v1/namespaces/0", r#"{"ttl_ms": 900000}"#),
    ("POST", "/v1/backup/events/0?classes=Ex", ""),
    ("DELETE", "/v1/restores/0", ""),
    ("PUT", "/v1/users/app", r#"{"rules": ["on", "nopass", "+get"]}"#),
    ("POST", "/v1/functions", LIBRARY),
];

/// Sends all requests to a server at once, and returns whether each has succeeded.
fn set_all(cluster: &Cluster, server: u16) -> Result<Vec<bool>> {
    let weight = format!("/v1/nodes/{}/weight?weight=1", cluster.node_id(server)?);
    thread::scope(|scope| {
        let commands = COMMANDS.map(|words| {
            scope.spawn(move || Ok(cluster.redis(server)?.call(words)?.error().is_none()))
        });
        let requests = REQUESTS.into_iter().chain([("POST", weight.as_str(), "")]);
        let requests = requests.map(|(method, path, body)| {
            scope.spawn(move || Ok(cluster.http(server, method, path, body)?.status < 300))
        });
        let clients: Vec<_> = commands.into_iter().chain(requests).collect();
        clients.into_iter().map(|client| client.join().expect("no client panics")).collect()
    })
}

fn ensure_all_succeed(cluster: &Cluster, server: u16) -> Result<()> {
    let results = set_all(cluster, server)?;
    ensure!(!results.contains(&false), "{results:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_server_that_is_cut_off_confirms_no_setting() -> Result<()> {
    let cluster = Cluster::start(3)?;
    eventually("the settings are stored", || ensure_all_succeed(&cluster, 3))?;
    cluster.cut(3)?;
    cluster.await_connected(&[1, 2], 2)?;
    cluster.moim_at(1, &["namespace", "set", "0", "ttl_ms=5000"])?.successful()?;
    cluster.call(1, &["CONFIG", "SET", "notify-keyspace-events", ""])?;
    let command = cluster.spawn_moim(3, &["namespace", "set", "0", "ttl_ms=900000"])?;
    let results = set_all(&cluster, 3)?;
    ensure!(!results.contains(&true), "{results:?}");
    command.wait(moim_e2e::TIMEOUT)?.exited_with(5)?;

    // This request finds an outdated record, and takes effect when the cut ends.
    let mut client = cluster.redis(3)?;
    client.send(&moim_e2e::resp::command(COMMANDS[0]))?;
    cluster.heal()?;
    let reply = client.receive()?;
    ensure!(reply.is_ok(), "{reply}");
    let events = cluster.call(3, &["CONFIG", "GET", "notify-keyspace-events"])?;
    ensure!(matches!(&events, Reply::Array(pair) if pair[1] == Reply::from("xE")), "{events}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_unchanged_setting_needs_no_vote_while_a_server_is_down() -> Result<()> {
    for servers in [2, 3] {
        let cluster = Cluster::start_with(servers, Server::long_timeouts)?;
        eventually("the settings are stored", || ensure_all_succeed(&cluster, 1))?;
        // A vote that the kill leaves open would need both of two servers.
        cluster.await_stable_ring(&cluster.running(), servers.into())?;
        ensure_all_succeed(&cluster, 1)?;
        let version = || cluster.metric(1, "moim_cluster_record_version");
        let before = version()?;
        cluster.kill(&[servers])?;
        let mut client = cluster.redis(1)?;
        let syncs = || cluster.metric(1, "moim_storage_log_syncs_total");
        let syncs_before = syncs()?;
        for _ in 0..500 {
            client.expect(COMMANDS[0])?;
        }
        let synced = syncs()? - syncs_before;
        ensure!(synced < 100.0, "500 commands took {synced} syncs");
        if servers > 2 {
            ensure_all_succeed(&cluster, 1)?;
        }
        ensure!(version()? <= before, "the record has changed");
    }
    Ok(())
}
