//! The namespaces and settings that a backup has.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, Server, needs};
use serde_json::{Value, json};

fn run(cluster: &Cluster, namespace: &str, line: &str) -> Result<Reply> {
    let mut client = cluster.redis(1)?;
    client.expect(&["SELECT", namespace])?;
    client.expect(&line.split(' ').collect::<Vec<_>>())
}

fn back_up(cluster: &Cluster, flags: &[&str]) -> Result<Value> {
    cluster
        .moim(&[&["backup", "create", "--to", "saved", "--json"], flags].concat())?
        .successful()?
        .json()
}

#[test]
#[ignore = "long"]
fn every_kind_of_namespace_is_saved_while_a_server_is_down() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        for namespace in [
            "jobs:mode=consistent,slots=one",
            "unused:mode=consistent,slots=one",
            "accounts:mode=consistent",
            "empty:mode=consistent",
            "queue:slots=one",
            "carts:conflict=siblings",
            "1:n=1,max_bytes=1MiB,when_full=evict",
        ] {
            server.flag("--namespace", namespace);
        }
    })?;
    for namespace in ["0", "jobs", "accounts", "queue", "carts"] {
        run(&cluster, namespace, "SET key value")?;
    }
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    let backup = back_up(&cluster, &[])?;
    ensure!(backup["keys"] == 5 && backup["complete"] == true, "{backup}");
    // A backup skips a range that has a fingerprint and no values.
    let empty = cluster.json(1, "/v1/fingerprints/empty")?;
    ensure!(empty["values"] == 0 && empty["fingerprint"].is_string(), "{empty}");
    ensure!(cluster.moim(&["export", "-n", "jobs"])?.successful()?.stdout.lines().count() == 1);
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_caches_and_notifications_that_clients_configure_are_restored() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        // A cache is strict, so this shows below that database 0 has not become one.
        server.store_sessions();
        server.flag("--namespace", "pages:max_bytes=1MiB,when_full=evict");
    })?;
    run(&cluster, "0", "CONFIG SET maxmemory-policy allkeys-lru notify-keyspace-events Ex")?;
    run(&cluster, "1", "CONFIG SET maxmemory-policy allkeys-lru maxmemory 8mb")?;
    run(&cluster, "pages", "CONFIG SET notify-keyspace-events K$")?;
    let namespaces = ["0", "1", "pages"];
    for namespace in namespaces {
        run(&cluster, namespace, "SET key value")?;
    }
    // A policy without a limit makes no cache.
    let limited = cluster.moim(&["namespace", "set", "0", "max_bytes=8MiB"])?.exited_with(1)?;
    ensure!(limited.stderr.contains("when_full=reject"), "{}", limited.stderr);
    ensure!(cluster.json(1, "/v1/namespaces/0")?["sloppy"] == true);
    ensure!(back_up(&cluster, &["--exclude-caches"])?["namespaces"] == json!(["0"]));
    let usual = back_up(&cluster, &[])?;
    ensure!(usual["keys"] == 2 && usual["excluded_caches"] == json!(["pages"]), "{usual}");
    ensure!(back_up(&cluster, &["--include-caches"])?["keys"] == 3);

    let target = Cluster::start_with(1, Server::long_timeouts)?;
    run(&target, "0", "CONFIG SET maxmemory-policy allkeys-lru")?;
    let place = cluster.root().join("saved").display().to_string();
    target.moim(&["backup", "restore", "--from", &place])?.successful()?;
    for namespace in namespaces {
        for line in ["GET key", "CONFIG GET notify-keyspace-events maxmemory*"] {
            let restored = run(&target, namespace, line)?;
            ensure!(restored == run(&cluster, namespace, line)?, "{namespace}: {restored}");
        }
    }
    run(&cluster, "1", "CONFIG SET maxmemory 0")?;
    ensure!(cluster.moim(&["doctor"])?.output().contains("when_full=reject"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn only_an_operator_takes_a_named_cache_out_of_the_backups() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        for namespace in
            ["a", "b:when_full=evict", "c:max_bytes=8MiB", "d:max_bytes=2MiB,when_full=evict"]
        {
            server.flag("--namespace", namespace);
        }
    })?;
    for namespace in ["a", "b", "c", "d"] {
        run(&cluster, namespace, "CONFIG SET maxmemory-policy allkeys-lfu")?;
        run(&cluster, namespace, "CONFIG SET maxmemory 8mb")?;
        run(&cluster, namespace, "SET key value")?;
    }
    cluster.stop(1)?;
    cluster.restart(&[1])?;
    ensure!(back_up(&cluster, &[])?["excluded_caches"] == json!(["d"]));

    let target = Cluster::start_with(1, Server::long_timeouts)?;
    let place = cluster.root().join("saved").display().to_string();
    target.moim(&["backup", "restore", "--from", &place])?.successful()?;
    ensure!(target.json(1, "/v1/namespaces/a")?["when_full"] == "evict");
    ensure!(run(&target, "a", "CONFIG GET maxmemory-policy")?.to_string().contains("allkeys-lfu"));
    ensure!(back_up(&target, &[])?["keys"] == 3);
    target.moim(&["namespace", "set", "a", "when_full=evict"])?.successful()?;
    ensure!(back_up(&target, &[])?["keys"] == 2);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_backup_with_a_key_in_parts_needs_release_4() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    run(&cluster, "0", "SETBIT bits 268435456 1")?;
    back_up(&cluster, &[])?;
    let verify = |release| {
        let program = needs::release(release)?;
        cluster.shell(1, &format!("{} backup verify --from saved", program.display()))
    };
    ensure!(verify(3)?.exited_with(1)?.stderr.contains("needs a newer version"));
    verify(4)?.successful().map(drop)
}

#[test]
#[ignore = "long"]
fn a_wrong_clock_on_the_operators_machine_changes_nothing() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let library = needs::preloaded_library(&cluster, "shifted_clock")?;
    let ahead = |line: &str| {
        let shift = format!("env LD_PRELOAD={} CLOCK_SHIFT_S={}", library.display(), 400 * 86_400);
        cluster.shell(1, &format!("{shift} moim {line}"))?.successful()
    };
    run(&cluster, "0", "SET key value EX 86400")?;
    let first = ahead("backup create --to saved --json")?.json()?;
    let second = back_up(&cluster, &[])?;
    ensure!(first["started_ms"].as_u64() < second["started_ms"].as_u64(), "{first} {second}");
    ahead("export --to saved.rdb")?;
    for line in ["backup restore --from saved --missing", "import --from saved.rdb"] {
        run(&cluster, "0", "DEL key")?;
        ahead(line)?;
        let ttl = run(&cluster, "0", "TTL key")?;
        ensure!(matches!(ttl, Reply::Integer(80_000..=86_400)), "{line}: {ttl}");
    }
    Ok(())
}
