//! Servers that get an old copy of their data directory back, as `docs/runbooks/old-disk.md` describes it.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Reply, Server, eventually};

const ALL: [u16; 3] = [1, 2, 3];

/// The number of appends and of jobs that only two servers get.
const WRITES: usize = 20;

/// Database 0, and a namespace that never merges.
const AVAILABLE: [&str; 2] = ["0", "strict"];

fn run(cluster: &Cluster, server: u16, namespace: &str, line: &str) -> Result<Reply> {
    let mut client = cluster.redis(server)?;
    client.expect(&["SELECT", namespace])?;
    client.expect(&line.split(' ').collect::<Vec<_>>())
}

fn check(cluster: &Cluster, server: u16, namespace: &str, line: &str, reply: &str) -> Result<()> {
    let got = eventually(line, || run(cluster, server, namespace, line))?.to_string();
    ensure!(got == reply, "{line} in {namespace} returned {got}, expected {reply}");
    Ok(())
}

/// Starts the founders, and creates a strict namespace and two consistent ones.
fn start(cluster: Cluster) -> Result<Cluster> {
    cluster.configure_all(Server::long_timeouts);
    cluster.start_founders()?;
    for line in ["strict sloppy=false", "queue --for queue", "locks --for locks"] {
        cluster.shell(1, &format!("moim namespace create {line}"))?.successful()?;
    }
    await_service(&cluster, &cluster.founders())?;
    Ok(cluster)
}

/// Waits until these servers are ready and can update a key in each namespace.
fn await_service(cluster: &Cluster, servers: &[u16]) -> Result<()> {
    for &server in servers {
        cluster.await_ready(server)?;
        for namespace in ["0", "strict", "queue", "locks"] {
            eventually("the server serves", || run(cluster, server, namespace, "INCR probe"))?;
        }
    }
    Ok(())
}

/// Copies the directory of a server that is not running.
fn copy_directory(cluster: &Cluster, server: u16) -> Result<PathBuf> {
    let copy = cluster.root().join(format!("copy-{server}"));
    let status = cluster.command("cp").arg("-a").arg(cluster.directory(server)).arg(&copy).status();
    ensure!(status?.success(), "the directory was not copied");
    Ok(copy)
}

/// Takes a snapshot of a server's directory, and lets all servers run on.
fn take_snapshot(cluster: &Cluster, server: u16) -> Result<PathBuf> {
    cluster.kill(&[server])?;
    let copy = copy_directory(cluster, server)?;
    cluster.restart(&[server])?;
    let founders = cluster.founders();
    cluster.await_all_up(&founders)?;
    // A server has stored all that it has heard when it acknowledges a later write.
    eventually("all servers store a write", || {
        cluster.redis_at(server, "ALL")?.expect(&["SET", "heard", "1"])
    })?;
    await_service(cluster, &founders)?;
    Ok(copy)
}

/// Replaces a server's directory. All servers get short timeouts, because some requests must fail
/// afterwards, and a refill may wait for a vote until that is overdue.
fn put_back(cluster: &Cluster, server: u16, copy: PathBuf) -> Result<()> {
    cluster.configure_all(|server| {
        server.set("node.request_timeout_ms", 2_000);
        server.set("node.stand_in_after_ms", 1_000);
        server.set("node.silence_ms", 1_000);
    });
    fs::remove_dir_all(cluster.directory(server))?;
    Ok(fs::rename(copy, cluster.directory(server))?)
}

fn write(cluster: &Cluster, server: u16) -> Result<()> {
    for _ in 0..WRITES {
        for namespace in AVAILABLE {
            run(cluster, server, namespace, "APPEND log x")?;
        }
        run(cluster, server, "queue", "RPUSH jobs job")?;
    }
    for namespace in AVAILABLE {
        check(cluster, server, namespace, "SET order paid NX", "OK")?;
    }
    check(cluster, server, "locks", "SET lock first NX", "OK")
}

fn verify(cluster: &Cluster, server: u16) -> Result<()> {
    let last = WRITES - 1;
    for namespace in AVAILABLE {
        check(cluster, server, namespace, &format!("GETRANGE log {last} {last}"), "\"x\"")?;
        check(cluster, server, namespace, "SET order again NX", "(nil)")?;
    }
    check(cluster, server, "queue", &format!("LINDEX jobs {last}"), "\"job\"")?;
    check(cluster, server, "locks", "SET lock second NX", "(nil)")
}

/// Leaves all servers down. Only server 2 has the writes, because server 1 has its old disk back.
fn restore_after_an_outage(cluster: Cluster) -> Result<Cluster> {
    let cluster = start(cluster)?;
    let copy = take_snapshot(&cluster, 1)?;
    cluster.kill(&[3])?;
    await_service(&cluster, &[1, 2])?;
    write(&cluster, 1)?;
    cluster.kill(&[1, 2])?;
    put_back(&cluster, 1, copy)?;
    Ok(cluster)
}

/// Waits until the doctor's findings about old disks have exactly these severities.
fn await_findings(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    eventually("the doctor reports the old disk", || {
        let report = cluster.moim(&["doctor", "--json"])?.json()?;
        let findings = report["findings"].as_array().context("no findings")?.iter();
        let about_disks = findings.filter(|it| it["remedy"].to_string().contains("old-disk.md"));
        let severities: Vec<_> = about_disks.filter_map(|it| it["severity"].as_str()).collect();
        ensure!(severities == expected, "{report}");
        Ok(())
    })
}

fn start_without_the_last_writes(cluster: Cluster) -> Result<()> {
    let cluster = restore_after_an_outage(cluster)?;
    cluster.launch(1)?;
    cluster.launch(3)?;
    eventually("server 3 accepts clients", || cluster.redis(3))?;
    eventually("server 1 notices its old disk", || {
        ensure!(cluster.metric(1, "moim_old_disks_total")? > 0.0);
        Ok(())
    })?;
    for server in [3, 1] {
        for (namespace, line) in [
            ("0", "APPEND log y"),
            ("0", "SET order again NX"),
            ("strict", "APPEND log y"),
            ("strict", "GET order"),
            ("queue", "RPUSH jobs late"),
            ("locks", "SET lock second NX"),
        ] {
            let reply = run(&cluster, server, namespace, line);
            ensure!(reply.is_err(), "{line} in {namespace} returned {reply:?}");
        }
    }
    cluster.launch(2)?;
    await_service(&cluster, &ALL)?;
    ALL.into_iter().try_for_each(|server| verify(&cluster, server))?;
    await_findings(&cluster, &["note"])?;

    // The restored server has the writes itself, and counts again.
    cluster.kill(&[2])?;
    await_service(&cluster, &[1, 3])?;
    verify(&cluster, 1)
}

#[test]
#[ignore = "long"]
fn an_old_disk_makes_no_majority_with_a_server_that_has_restarted() -> Result<()> {
    start_without_the_last_writes(Cluster::new(3)?)
}

#[test]
#[ignore = "long"]
fn old_shards_make_no_majority_with_a_server_that_has_restarted() -> Result<()> {
    start_without_the_last_writes(Cluster::with_shards(3, 2)?)
}

#[test]
#[ignore = "long"]
fn an_old_disk_loses_nothing_if_all_servers_start_together() -> Result<()> {
    let cluster = restore_after_an_outage(Cluster::new(3)?)?;
    cluster.restart(&ALL)?;
    await_service(&cluster, &ALL)?;
    ALL.into_iter().try_for_each(|server| verify(&cluster, server))?;
    await_findings(&cluster, &["note"])
}

#[test]
#[ignore = "long"]
fn one_of_two_servers_gets_its_writes_back_without_an_operator() -> Result<()> {
    let cluster = start(Cluster::new(2)?)?;
    let copy = take_snapshot(&cluster, 1)?;
    write(&cluster, 1)?;
    cluster.kill(&[1, 2])?;
    put_back(&cluster, 1, copy)?;
    cluster.restart(&[1, 2])?;
    await_service(&cluster, &[1, 2])?;
    verify(&cluster, 1)?;
    await_findings(&cluster, &["note"])
}

#[test]
#[ignore = "long"]
fn copies_of_different_moments_are_merged_and_reported() -> Result<()> {
    let cluster = start(Cluster::new(3)?)?;
    let first = take_snapshot(&cluster, 1)?;
    let second = take_snapshot(&cluster, 2)?;
    // Server 3 takes part in every write, and has the latest copy.
    cluster.kill(&[1])?;
    await_service(&cluster, &[2, 3])?;
    write(&cluster, 3)?;
    cluster.kill(&[2, 3])?;
    put_back(&cluster, 1, first)?;
    put_back(&cluster, 2, second)?;
    cluster.restart(&ALL)?;
    await_service(&cluster, &ALL)?;
    ALL.into_iter().try_for_each(|server| verify(&cluster, server))?;
    await_findings(&cluster, &["warning", "note"])
}

#[test]
#[ignore = "long"]
fn a_copy_that_no_running_server_can_notice_is_reported_when_the_last_one_returns() -> Result<()> {
    let cluster = start(Cluster::new(3)?)?;
    cluster.kill(&[1, 3])?;
    let copy = copy_directory(&cluster, 1)?;
    cluster.launch(1)?;
    await_service(&cluster, &[1, 2])?;
    write(&cluster, 1)?;
    cluster.kill(&[1, 2])?;
    put_back(&cluster, 1, copy)?;
    cluster.restart(&[1, 3])?;
    await_service(&cluster, &[1, 3])?;
    cluster.launch(2)?;
    await_findings(&cluster, &["critical"])?;
    eventually("the log has the alarm", || {
        ensure!(cluster.log(1).contains("has served with an old copy"));
        Ok(())
    })?;
    await_service(&cluster, &ALL)
}

#[test]
#[ignore = "long"]
fn disks_can_be_replaced_in_turn_as_soon_as_each_server_is_ready() -> Result<()> {
    let cluster = Cluster::start(3)?;
    eventually("the key is written", || run(&cluster, 1, "0", "SET key value"))?;
    for server in ALL {
        cluster.stop(server)?;
        let other = server % 3 + 1;
        eventually("the others serve", || run(&cluster, other, "0", "INCR probe"))?;
        fs::remove_dir_all(cluster.directory(server).join("data"))?;
        cluster.restart(&[server])?;
    }
    eventually("all serve", || run(&cluster, 1, "0", "INCR probe"))?;
    check(&cluster, 1, "0", "GET key", "\"value\"")
}
