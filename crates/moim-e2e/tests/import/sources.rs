//! Sources that are old, restart, fail over or are still written to, and sources with unusual certificates.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::process::Signal;
use moim_e2e::{Cluster, Reply, Server, TIMEOUT, needs, wait_until};

use crate::import::redis::Redis;
use crate::import::{await_following, cut_over, import, start_import};

fn info(server: &Redis, section: &str) -> Result<String> {
    Ok(server.connect()?.expect(&["INFO", section])?.text().unwrap_or_default())
}

fn await_info(server: &Redis, text: &str) -> Result<()> {
    wait_until(&format!("INFO shows {text}"), || Ok(info(server, "replication")?.contains(text)))
}

fn start_replica(cluster: &Cluster, master: &Redis) -> Result<Redis> {
    let flags = format!("--replicaof 127.0.0.1 {}", master.address.port());
    let replica = Redis::start(cluster, 11, &flags)?;
    await_info(&replica, "master_link_status:up")?;
    Ok(replica)
}

fn await_key(cluster: &Cluster, key: &str) -> Result<()> {
    wait_until("the key is in Moim", || Ok(cluster.call(1, &["EXISTS", key])? == Reply::Integer(1)))
}

/// Runs `work` while another client sends a command again and again.
pub(crate) fn while_repeating<T>(
    source: &Redis,
    command: &str,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (is_done, mut connection) = (AtomicBool::new(false), source.connect()?);
    let words: Vec<_> = command.split(' ').collect();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) && connection.call(&words).is_ok() {
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        result
    })
}

#[test]
#[ignore = "long"]
fn a_followed_master_sends_no_keys_in_its_snapshot_and_can_fail_over() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let master = Redis::start(&cluster, 10, "--rdbcompression no")?;
    master.run("SETRANGE large 500000 x")?;
    let mut following = start_import(&cluster, &master.url(), "--follow")?;
    await_following(&mut following)?;
    let stats = info(&master, "stats")?;
    let sent = stats.lines().find_map(|line| line.strip_prefix("total_net_repl_output_bytes:"));
    ensure!(sent.is_some_and(|bytes| bytes.parse().is_ok_and(|it: u64| it < 100_000)), "{stats}");

    master.run("GEOADD places 0 0 origin")?;
    master.run("GEORADIUS places 0 0 1 km STORE first STORE last")?;
    await_key(&cluster, "last")?;
    let mut client = master.connect()?;
    client.expect(&["SET", "waited", "1"])?;
    ensure!(client.expect(&["WAIT", "1", "20000"])? == Reply::Integer(1));

    // The import is the master's first replica, so it would be chosen if it had caught up.
    let replica = start_replica(&cluster, &master)?;
    master.run("SET last-write 1")?;
    await_key(&cluster, "last-write")?;
    master.run("FAILOVER")?;
    await_info(&replica, "role:master")?;
    await_info(&master, "master_link_status:up")?;
    replica.run("SET after-failover 1")?;
    await_key(&cluster, "after-failover")
}

#[test]
#[ignore = "long"]
fn a_master_that_shuts_down_does_not_wait_in_vain_for_the_import() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let master = Redis::start(&cluster, 10, "--shutdown-timeout 25")?;
    let mut following = start_import(&cluster, &master.url(), "--follow")?;
    await_following(&mut following)?;
    master.run("SET last-write 1")?;
    await_key(&cluster, "last-write")?;
    let log = master.shut_down()?;
    ensure!(log.contains("1 of 1 replicas are in sync"), "{log}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_restart_of_the_source_deletes_nothing_without_consent() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let source = Redis::start(&cluster, 10, "")?;
    source.run("MSET a 1 b 2")?;
    let mut following = start_import(&cluster, &source.url(), "--follow")?;
    await_following(&mut following)?;
    drop(source);
    let source = Redis::start(&cluster, 10, "")?;
    let stopped = following.wait(4 * TIMEOUT)?.exited_with(1)?;
    ensure!(stopped.stderr.contains("--trust-source"), "{}", stopped.stderr);
    import(&cluster, &source.url(), "")?.exited_with(1)?;
    ensure!(cluster.call(1, &["EXISTS", "a", "b"])? == Reply::Integer(2));
    import(&cluster, &source.url(), "--trust-source")?.successful()?;
    ensure!(cluster.call(1, &["EXISTS", "a", "b"])? == Reply::Integer(0));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_replica_without_its_master_is_not_imported() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let master = Redis::start(&cluster, 10, "--repl-ping-replica-period 1")?;
    let replica = start_replica(&cluster, &master)?;
    master.run("SET early 1")?;
    import(&cluster, &replica.url(), "")?.successful()?;
    let mut following = start_import(&cluster, &replica.url(), "--follow")?;
    await_following(&mut following)?;
    replica.run("CONFIG SET masterauth wrong")?;
    master.run("CLIENT KILL TYPE replica")?;
    await_info(&replica, "master_link_status:down")?;
    master.run("SET late 1")?;
    following.signal(Signal::INT)?;
    following.wait(4 * TIMEOUT)?.exited_with(5)?;
    for flags in ["", "--verify"] {
        import(&cluster, &replica.url(), flags)?.exited_with(5)?;
    }
    import(&cluster, &replica.url(), "--allow-stale")?.successful().map(drop)
}

#[test]
#[ignore = "long"]
fn writes_to_the_source_fail_a_cut_over_and_a_plain_copy() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let source = Redis::start(&cluster, 10, "")?;
    source.run("INCR counter")?;
    while_repeating(&source, "INCR counter", || {
        // The limit makes each pass last longer than the pause between two writes.
        let copied = import(&cluster, &source.url(), "--bytes-per-second 50")?.exited_with(1)?;
        ensure!(copied.stderr.contains("node.plain_port_mode"), "{}", copied.stderr);
        ensure!(copied.stderr.contains("--allow-stale"), "{}", copied.stderr);
        let mut accepting = start_import(&cluster, &source.url(), "--follow --allow-stale")?;
        await_following(&mut accepting)?;
        accepting.signal(Signal::INT)?;
        accepting.wait(TIMEOUT)?.successful()?;
        let mut following = start_import(&cluster, &source.url(), "--follow")?;
        await_following(&mut following)?;
        following.signal(Signal::INT)?;
        following.wait(TIMEOUT)?.exited_with(1)
    })?;
    let mut following = start_import(&cluster, &source.url(), "--follow")?;
    await_following(&mut following)?;
    cut_over(following)?;
    import(&cluster, &source.url(), "--verify")?.successful().map(drop)
}

#[test]
#[ignore = "long"]
fn verify_names_each_difference_and_changes_nothing() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let source = Redis::start(&cluster, 10, "")?;
    crate::import::data::fill(&[&source], 90)?;
    source.run("MSET missing 1 value 1 deadline 1")?;
    source.connect()?.expect(&["FUNCTION", "LOAD", crate::import::LIBRARY])?;
    import(&cluster, &source.url(), "")?.successful()?;
    import(&cluster, &source.url(), "--verify")?.successful()?;
    for command in ["DEL missing", "SET value 2", "EXPIRE deadline 9999", "FUNCTION FLUSH"] {
        cluster.call(1, &command.split(' ').collect::<Vec<_>>())?;
    }
    let mut other = cluster.redis(1)?;
    other.expect(&["SELECT", "7"])?;
    other.expect(&["SET", "extra", "1"])?;
    let first = import(&cluster, &source.url(), "--verify --json")?.exited_with(1)?.json()?;
    for (kind, key) in [
        ("missing in Moim", "\"missing\""),
        ("only in Moim", "\"extra\""),
        ("different value", "\"value\""),
        ("different deadline", "\"deadline\""),
        ("function library missing or different", "\"#!lua name=greeting\""),
    ] {
        let found = &first["differences"][kind];
        ensure!(found["count"] == 1 && found["keys"][0]["key"] == key, "{kind}: {first}");
    }
    ensure!(import(&cluster, &source.url(), "--verify --json")?.json()? == first);
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_import_counts_the_keys_whose_life_the_namespace_shortens() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    cluster.moim(&["namespace", "set", "0", "max_ttl_ms=600000"])?.successful()?;
    let source = Redis::start(&cluster, 10, "")?;
    source.run("SET forever 1")?;
    source.run("SET brief 1 EX 300")?;
    let report = import(&cluster, &source.url(), "--json")?.successful()?.json()?;
    ensure!(report["shortened"] == 1 && report["changes"] == 0, "{report}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_sentinel_is_rejected_without_the_advice_to_retry() -> Result<()> {
    let cluster = Cluster::start(1)?;
    let sentinel = Redis::start_sentinel(&cluster, 10)?;
    let error = import(&cluster, &sentinel.url(), "")?.exited_with(1)?.stderr;
    ensure!(error.contains("Sentinel") && !error.contains("again"), "{error}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn sources_with_the_certificates_that_redis_cli_accepts_are_imported() -> Result<()> {
    needs::program("openssl")?;
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let script = "set -e; key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        openssl req -x509 $key -keyout ca.key -out ca.pem -subj /CN=ca
        openssl req $key -keyout server.key -out server.csr -subj /O=test/CN=Server-only
        sign='openssl x509 -req -in server.csr -CA ca.pem -CAkey ca.key -CAcreateserial'
        $sign -out bare.pem
        echo extendedKeyUsage=serverAuth > common.ext; $sign -extfile common.ext -out common.pem
        echo subjectAltName=DNS:localhost > named.ext; $sign -extfile named.ext -out named.pem";
    cluster.shell(1, script)?.successful()?;
    let start = |certificate: &str, more: &str| {
        let port = cluster.addresses(10).http.port();
        let flags = format!(
            "--tls-port {port} --tls-cert-file {certificate}.pem --tls-key-file server.key \
             --tls-ca-cert-file ca.pem --tls-auth-clients no {more}"
        );
        anyhow::Ok((Redis::start(&cluster, 10, &flags)?, format!("rediss://localhost:{port}")))
    };
    let (common, url) = start("common", "")?;
    import(&cluster, &url, "--source-tls-ca ca.pem")?.exited_with(1)?;
    import(&cluster, &url, "--source-tls-ca ca.pem --source-tls-name other")?.exited_with(1)?;
    import(&cluster, &url, "--source-tls-ca ca.pem --source-tls-name Server-only")?.successful()?;
    drop(common);
    for version in ["TLSv1.2", "TLSv1.3"] {
        let (_bare, url) = start("bare", &format!("--tls-protocols {version}"))?;
        import(&cluster, &url, "--source-tls-pin common.pem")?.exited_with(1)?;
        import(&cluster, &url, "--source-tls-pin bare.pem")?.successful()?;
    }
    let bus = cluster.addresses(10).peer.port();
    let flags = format!(
        "--cluster-enabled yes --tls-cluster yes --cluster-port {bus} --cluster-announce-ip 127.0.0.1"
    );
    let (node, url) = start("named", &flags)?;
    node.run("CLUSTER ADDSLOTSRANGE 0 16383")?;
    wait_until("the Redis cluster serves", || Ok(node.run("SET announced 1").is_ok()))?;
    import(&cluster, &url, "--source-tls-ca ca.pem")?.successful()?;
    await_key(&cluster, "announced")
}
