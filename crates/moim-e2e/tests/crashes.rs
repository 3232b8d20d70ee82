//! Servers are killed, paused, stopped and wiped while clients write. No acknowledged write is lost.

use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::libraries::{Libraries, Mode, restart_in_turn};
use moim_e2e::{Cluster, Reply, Server, Workload, Writer, eventually, step, wait_until};

const ALL: [u16; 3] = [1, 2, 3];

/// Small memory tables, so that a light load reaches the sorted tables too.
fn with_small_memtables(server: &mut Server) {
    server.long_timeouts();
    server.set("node.memtable_bytes", 2 << 20);
}

#[test]
fn clients_continue_while_one_server_is_killed() -> Result<()> {
    kill_one_server(Workload {
        keys: 2_000,
        pause: Duration::from_millis(20),
        ..Workload::default()
    })
}

#[test]
#[ignore = "release, alone"]
fn clients_continue_under_full_load_while_one_server_is_killed() -> Result<()> {
    let pause = Duration::ZERO;
    kill_one_server(Workload { keys: 100_000, clients: 6, pause, ..Workload::default() })
}

fn kill_one_server(workload: Workload) -> Result<()> {
    let cluster = Cluster::start_with(3, with_small_memtables)?;
    let third = u64::from(workload.keys) / 3;
    let writer = Writer::start(&cluster, &ALL, workload);
    writer.await_writes(third)?;
    ensure!(writer.errors().is_empty(), "errors before the kill: {:?}", writer.errors());

    cluster.kill(&[2])?;
    cluster.await_connected(&[1, 3], 2)?;
    wait_until("clients have moved on", || Ok(writer.errors().iter().any(|it| it.server == 2)))?;
    wait_until("writes succeed without server 2", || {
        let errors = writer.errors().len();
        writer.await_writes(third)?;
        Ok(writer.errors().len() == errors)
    })?;

    let recovered = Instant::now();
    cluster.restart(&[2])?;
    cluster.await_all_up(&ALL)?;
    writer.rebalance();
    writer.await_writes(third)?;
    let written = writer.finish()?;
    let late = written.errors().into_iter().find(|error| error.at > recovered);
    ensure!(late.is_none(), "a request failed when server 2 came back: {late:?}");
    written.verify(&cluster, &ALL)?;
    cluster.await_equal_replicas(&written.keys())
}

#[test]
#[ignore = "long"]
fn reads_repair_a_server_that_missed_writes() -> Result<()> {
    // Anti-entropy gets almost no bandwidth, so only reads can repair.
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.background_bytes_per_second_min", 1);
        server.set("node.background_bytes_per_second_max", 1);
        server.set("node.refill_bytes_per_second_min", 1);
    })?;
    cluster.kill(&[2])?;
    cluster.await_connected(&[1, 3], 2)?;
    let written = Writer::fill(&cluster, &[1, 3], Workload::default())?;
    // Write retries are kept in memory, so this loses them.
    cluster.kill(&[1, 3])?;
    cluster.start_founders()?;

    let keys = written.keys();
    let mut missed = 0;
    for key in &keys {
        missed += usize::from(!cluster.has_equal_replicas(key)?);
    }
    step!("server 2 lacks {missed} of {} keys", keys.len());
    ensure!(missed > keys.len() / 2, "server 2 lacks only {missed} keys before any read");
    written.verify(&cluster, &ALL)?;
    cluster.await_equal_replicas(&keys)
}

#[test]
fn no_write_is_lost_when_all_servers_are_killed_at_once() -> Result<()> {
    let cluster = Cluster::start_with(3, with_small_memtables)?;
    // There are more keys than writes, so a later write does not hide a lost one.
    let pause = Duration::from_millis(10);
    let workload = Workload { keys: 30_000, clients: 6, pause, ..Workload::default() };
    let writer = Writer::start(&cluster, &ALL, workload);
    for _ in 0..3 {
        writer.await_writes(1_000)?;
        cluster.kill(&ALL)?;
        cluster.start_founders()?;
    }
    writer.stop()?.verify(&cluster, &ALL)
}

fn survive_faults(workload: Workload, mut kinds: Vec<u8>) -> Result<()> {
    let cluster = Cluster::start(3)?;
    let writer = Writer::start(&cluster, &ALL, workload);
    fastrand::shuffle(&mut kinds);
    for kind in kinds {
        inject_fault(&cluster, kind)?;
        writer.rebalance();
        sleep_randomly();
    }
    let written = writer.finish()?;
    cluster.await_all_up(&ALL)?;
    written.verify(&cluster, &ALL)?;
    eventually("every replica has every write", || written.verify_at(&cluster, &ALL, "ONE"))
}

#[test]
#[ignore = "long"]
fn no_write_is_lost_in_one_fault_of_each_kind() -> Result<()> {
    let workload = Workload { keys: 5_000, ..Workload::default() };
    survive_faults(workload, (0..FAULT_KINDS).collect())
}

#[test]
#[ignore = "release, alone"]
fn no_write_is_lost_in_forty_random_faults() -> Result<()> {
    let workload =
        Workload { keys: 20_000, clients: 6, pause: Duration::ZERO, ..Workload::default() };
    survive_faults(workload, (0..40).map(|_| fastrand::u8(..FAULT_KINDS)).collect())
}

const FAULT_KINDS: u8 = 6;

fn inject_fault(cluster: &Cluster, kind: u8) -> Result<()> {
    let one = fastrand::u16(1..=3);
    let other = one % 3 + 1;
    let kill_for_a_while = |servers: &[u16]| {
        cluster.kill(servers)?;
        sleep_randomly();
        cluster.restart(servers)
    };
    match kind {
        0 => kill_for_a_while(&[one]),
        1 => kill_for_a_while(&[one, other]),
        2 => kill_for_a_while(&ALL),
        3 => {
            cluster.pause(one)?;
            sleep_randomly();
            cluster.resume(one)
        }
        _ => {
            cluster.cut(one)?;
            sleep_randomly();
            if kind == 5 {
                cluster.kill(&[other])?;
                sleep_randomly();
                cluster.launch(other)?;
                eventually("the restarted server listens", || cluster.get(other, "/healthz"))?;
            }
            eventually("the cut ends", || cluster.heal())?;
            cluster.await_ready(other)
        }
    }
}

fn sleep_randomly() {
    thread::sleep(Duration::from_millis(fastrand::u64(..3_000)));
}

#[test]
#[ignore = "long, timed"]
fn client_libraries_recover_from_a_killed_and_a_paused_server() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let mut clients = Libraries::start(&cluster, Mode::Plain)?;
    clients.recover_from("server 2 is killed", || cluster.kill(&[2]))?;
    clients.continue_through("server 2 restarts", || cluster.restart(&[2]))?;
    clients.recover_from("server 3 is paused", || cluster.pause(3))?;
    clients.continue_through("server 3 resumes", || cluster.resume(3))?;
    clients.finish_and_verify(&cluster)
}

#[test]
#[ignore = "long, timed"]
fn a_resumed_server_holds_requests_until_it_has_reconnected() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let mut connection = cluster.redis(3)?;
    connection.expect(&["PING"])?;
    cluster.pause(3)?;
    wait_until("the peers close their links", || {
        Ok([1, 2].into_iter().all(|server| cluster.log(server).contains("it sent nothing")))
    })?;
    connection.send(&moim_e2e::redis::command(&["SET", "key", "1"]))?;
    cluster.resume(3)?;
    let reply = connection.receive()?;
    ensure!(reply.error_code().is_none(), "{reply}");
    ensure!(connection.call(&["INCR", "key"])? == Reply::Integer(2));
    Ok(())
}

#[test]
#[ignore = "long, timed"]
fn no_command_fails_in_a_rolling_restart() -> Result<()> {
    let cluster = Cluster::start_with(3, |it| it.flag("--namespace", "carts:conflict=siblings"))?;
    restart_in_turn(&cluster, |_| {})
}

#[test]
#[ignore = "long, timed"]
fn a_wiped_server_never_reports_an_existing_key_as_missing() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let id = cluster.node_id(2)?;
    let mut clients = Libraries::start(&cluster, Mode::Plain)?;
    let keys = clients.acknowledged_keys();
    let keys: Vec<String> = keys.iter().step_by((keys.len() / 50).max(1)).cloned().collect();

    clients.recover_from("server 2 is killed", || cluster.kill(&[2]))?;
    // The identity lies outside the engine's directory, so it survives.
    fs::remove_dir_all(cluster.directory(2).join("data"))?;
    clients.continue_through("server 2 is refilled", || {
        cluster.launch(2)?;
        watch_refill(&cluster, &id, &keys)?;
        cluster.await_ready(2)?;
        cluster.await_equal_replicas(&keys)
    })?;
    let written = clients.finish()?;
    cluster.ensure_repair_converges(3)?;

    // Without its identity, the server is unknown to the others.
    cluster.kill(&[2])?;
    fs::remove_dir_all(cluster.directory(2))?;
    cluster.launch(2)?;
    for key in keys.iter().cycle().take(100) {
        let reply = cluster.redis(2).and_then(|mut it| Ok(it.call(&["GET", key])?));
        ensure!(!matches!(reply, Ok(Reply::Nil)), "an unknown server reports {key} as missing");
        thread::sleep(Duration::from_millis(30));
    }
    written.verify(&cluster, &[1, 3])
}

/// Polls the replicas of existing keys on server 2 until it holds all of them.
fn watch_refill(cluster: &Cluster, id: &str, keys: &[String]) -> Result<()> {
    let mut not_ready = 0;
    wait_until("server 2 holds all keys", || {
        let mut held = 0;
        for key in keys {
            let replicas = cluster.replicas(1, key)?;
            let replica = replicas.iter().find(|it| it["node"] == id).context("not an owner")?;
            ensure!(replica["state"] != "missing", "{key} is reported as missing: {replica}");
            held += usize::from(replica["state"] == "held");
            not_ready += usize::from(replica["why"] == "not ready");
            // During the refill, the server answers clients from the other replicas.
            if let Ok(Reply::Array(parts)) = cluster.call(2, &["MOIM.GET", key, "R", "ONE"]) {
                ensure!(parts.len() >= 2, "a read at ONE found no value for {key}");
            }
        }
        Ok(held == keys.len())
    })?;
    step!("server 2 answered `not ready` {not_ready} times");
    ensure!(not_ready > 0, "the refill was never observed");
    Ok(())
}
