//! `moim namespace create --for`, as `docs/namespaces.md#choose-a-preset` describes it.

mod conversion;
mod libraries;
mod listings;
mod numbers;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, eventually};

fn connect(cluster: &Cluster, server: u16, database: &str) -> Result<Connection> {
    let mut client = cluster.redis(server)?;
    client.expect(&["SELECT", database])?;
    Ok(client)
}

fn run(cluster: &Cluster, server: u16, namespace: &str, line: &str) -> Result<Reply> {
    connect(cluster, server, namespace)?.expect(&line.split(' ').collect::<Vec<_>>())
}

/// Creates a namespace with the name of its preset, and returns the command's output.
fn create(cluster: &Cluster, preset: &str) -> Result<String> {
    let limit = if preset == "cache" { "max_bytes=1MiB" } else { "" };
    let line = format!("moim namespace create {preset} --for {preset} {limit}");
    Ok(cluster.shell(1, &line)?.successful()?.output())
}

#[test]
#[ignore = "long"]
fn each_preset_serves_and_explains_its_guarantees() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    for (preset, words) in [
        ("sessions", "both sides keep writing"),
        ("cache", "not atomic across slots"),
        ("queue", "No job or lock is given out twice"),
        ("locks", "No job or lock is given out twice"),
        ("siblings", "must use MOIM.GET and MOIM.PUT"),
    ] {
        let output = create(&cluster, preset)?;
        ensure!(output.contains(words), "{output}");
        run(&cluster, 1, preset, "SET key value")?;
    }
    for value in ["apple", "pear"] {
        run(&cluster, 1, "sessions", &format!("SET cart {value}"))?;
        ensure!(run(&cluster, 1, "sessions", "GET cart")? == Reply::from(value));
    }
    ensure!(run(&cluster, 1, "sessions", "HSET cart:7 apple 1")? == Reply::Integer(1));
    ensure!(cluster.json(1, "/v1/namespaces/cache")?["max_bytes"] == 1 << 20);
    cluster.shell(1, "moim namespace create exact --for sessions mode=consistent")?.successful()?;
    let list = cluster.moim(&["namespace", "list"])?.successful()?.stderr;
    ensure!(list.contains("cache: In a split, a side without a majority"), "{list}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn only_one_of_two_concurrent_creations_succeeds() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    for (server, rival) in [(1, "cache"), (2, "cache"), (1, "queue"), (2, "queue")] {
        let (name, address) = (format!("{rival}{server}"), cluster.addresses(server).http);
        let script = format!(
            "moim namespace create {name} --for sessions && echo first-has-won &
             moim namespace create {name} --for {rival} --addr {address} && echo rival-has-won
             wait"
        );
        let output = cluster.shell(1, &script)?.output();
        ensure!(output.matches("has-won").count() == 1, "{output}");
        ensure!(output.contains("already exists"), "{output}");
        // A creation that is still queued would be decided with these changes.
        for server in [1, 2] {
            cluster
                .shell(server, &format!("moim namespace create {name}-{server}"))?
                .successful()?;
        }
        let policy = cluster.json(3, &format!("/v1/namespaces/{name}"))?;
        ensure!(policy["sloppy"] == output.contains("first-has-won"), "{policy}: {output}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn concurrent_changes_of_different_settings_all_take_effect() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    create(&cluster, "cache")?;
    for round in 1..=6 {
        let server = round % 2 + 1;
        let (address, value) = (cluster.addresses(server).http, u64::from(round) * 1_000_000);
        let mut client = cluster.redis(server)?;
        client.expect(&["SELECT", "cache"])?;
        let limit = std::thread::spawn(move || {
            client.expect(&["CONFIG", "SET", "maxmemory", &(value * 2).to_string()])
        });
        let script = format!(
            "moim namespace set cache ttl_ms={value} &
             moim namespace set cache max_pair_bytes={value} --addr {address} && wait $!"
        );
        cluster.shell(1, &script)?.successful()?;
        limit.join().expect("the client does not panic")?;
        let policy = cluster.json(3, "/v1/namespaces/cache")?;
        ensure!(policy["ttl_ms"] == value && policy["max_pair_bytes"] == value, "{policy}");
        ensure!(policy["max_bytes"] == value * 2, "{policy}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_change_that_meets_a_rival_or_a_split_explains_its_result() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let address = cluster.addresses(2).http;
    let race = |name: &str, rival: &str| {
        let script = format!(
            "moim namespace create {name} > /dev/null
             moim namespace {rival} --addr {address} > /dev/null 2>&1 &
             moim namespace set {name} slots=one ttl_ms=900000
             wait"
        );
        cluster.shell(1, &script).map(|it| it.output())
    };
    for round in 0..3 {
        let name = format!("changed{round}");
        let output = race(&name, &format!("set {name} max_ttl_ms=5000"))?;
        let policy = cluster.json(1, &format!("/v1/namespaces/{name}"))?;
        let is_partial = policy["slots"] == "one" && policy["ttl_ms"] != 900_000;
        ensure!(output.contains("has switched to slots=one") == is_partial, "{policy}: {output}");
        let name = format!("deleted{round}");
        let output = race(&name, &format!("delete {name} --yes"))?;
        ensure!(!output.contains("may still get one slot"), "{output}");
    }
    cluster.cut(3)?;
    cluster.await_connected(&[3], 1)?;
    cluster.shell(3, "moim namespace set changed0 n=3")?.exited_with(5)?;
    Ok(())
}

#[test]
#[ignore = "long"]
fn only_one_data_centre_gives_out_a_job_or_a_lock() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.dc", if server.number < 3 { "seoul" } else { "oregon" });
        server.set("cluster.n", "seoul:2,oregon:1");
        server.set("cluster.r", "LOCAL_QUORUM");
        server.set("cluster.w", "LOCAL_QUORUM");
    })?;
    ensure!(create(&cluster, "sessions")?.contains("each data centre keeps writing"));
    create(&cluster, "queue")?;
    create(&cluster, "locks")?;
    run(&cluster, 3, "queue", "RPUSH jobs first")?;
    cluster.cut(3)?;
    cluster.await_connected(&[1, 2], 2)?;
    for (namespace, line) in [("queue", "LPOP jobs"), ("locks", "SET report mine NX")] {
        ensure!(run(&cluster, 3, namespace, line).is_err(), "{line}");
        let reply = run(&cluster, 1, namespace, line)?;
        ensure!(reply.is_ok() || reply == Reply::from("first"), "{reply}");
    }
    for server in [1, 3] {
        eventually("a session is saved", || run(&cluster, server, "sessions", "SET alice 1"))?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_number_selects_a_named_namespace_within_the_users_rights() -> Result<()> {
    // Clients' configurations depend on this number, so it must never change.
    const SESSIONS: &str = "118022145";
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let output = create(&cluster, "sessions")?;
    ensure!(output.contains(SESSIONS), "{output}");
    run(&cluster, 1, SESSIONS, "SET key value")?;
    ensure!(run(&cluster, 1, "sessions", "GET key")? == Reply::from("value"));
    let script = format!("redis.call('SELECT', {SESSIONS}) return redis.call('GET', 'key')");
    ensure!(cluster.call(1, &["EVAL", &script, "0"])? == Reply::from("value"));
    cluster.moim(&["namespace", "create", SESSIONS])?.exited_with(1)?;
    for (user, rule, may_select) in [("app", "db=sessions", true), ("other", "db=0", false)] {
        cluster.call(1, &["ACL", "SETUSER", user, "on", ">secret", "~*", "+@all", rule])?;
        let mut client = cluster.redis(1)?;
        client.expect(&["AUTH", user, "secret"])?;
        ensure!(client.call(&["SELECT", SESSIONS])?.is_ok() == may_select, "{rule}");
    }
    Ok(())
}
