//! Starting, stopping and restarting servers.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Writer, eventually, wait_until};
use rustix::process::Signal;

use super::{
    await_served, ensure_start_fails, ensure_value, in_memory, on_disk, put, rotate, single_writes,
};

#[test]
fn a_stopped_server_is_gone_and_its_ports_are_free() -> Result<()> {
    let cluster = Cluster::start_with(3, in_memory)?;
    cluster.stop(2)?;
    ensure!(cluster.get(2, "/healthz").is_err());
    put(&cluster, 1, "k", "v")?;
    cluster.restart(&[2])?;
    ensure_value(&cluster, 2, "k", "v")
}

/// If the kernel accepted a connection during the shutdown, that client would never get a reply.
#[test]
fn a_stopping_server_rejects_new_clients_while_it_waits_for_idle_ones() -> Result<()> {
    let cluster = Cluster::start_with(3, in_memory)?;
    let address = cluster.addresses(2).redis;
    let mut idle = TcpStream::connect(address)?;
    idle.write_all(b"PING\r\n")?;
    idle.read_exact(&mut [0; 7])?;
    cluster.signal(2, Signal::TERM)?;
    wait_until("new clients are refused", || Ok(TcpStream::connect(address).is_err()))?;
    ensure!(cluster.is_running(2), "the server has not waited for its idle client");
    ensure!(cluster.await_exit(2)?.success());
    ensure!(idle.read(&mut [0])? == 0);
    Ok(())
}

#[test]
fn a_directory_in_use_is_refused() -> Result<()> {
    let cluster = Cluster::start_with(1, in_memory)?;
    cluster.configure(2, |server| server.directory = cluster.directory(1));
    ensure_start_fails(&cluster, 2, "another server uses this data directory")
}

#[test]
fn a_server_with_other_settings_is_rejected() -> Result<()> {
    let cluster = Cluster::start_with(3, in_memory)?;
    cluster.kill(&[3])?;
    cluster.configure(3, |server| server.set("cluster.max_clock_skew_ms", 77));
    cluster.launch(3)?;
    eventually("server 3 runs", || cluster.get(3, "/healthz"))?;
    // The server gets time to connect to its peers.
    std::thread::sleep(Duration::from_millis(500));
    put(&cluster, 1, "k", "v")?;
    ensure!(cluster.get(3, "/v1/kv/0/k")?.status != 200);
    cluster.kill(&[3])?;
    cluster.configure(3, |server| server.set("cluster.max_clock_skew_ms", 5_000));
    cluster.launch(3)?;
    await_served(&cluster, 3, "k")
}

#[test]
fn a_server_that_was_cut_off_reconnects() -> Result<()> {
    let cluster = Cluster::start_with(3, in_memory)?;
    put(&cluster, 1, "k", "1")?;
    cluster.cut(3)?;
    // This write has another key, because an unacknowledged write may still take effect.
    ensure!(cluster.put(3, "/v1/kv/0/other", "x")?.status == 503);
    put(&cluster, 1, "k", "2")?;
    cluster.heal()?;
    await_served(&cluster, 3, "k")?;
    ensure_value(&cluster, 3, "k", "2")
}

#[test]
fn a_cluster_restarts_with_its_data() -> Result<()> {
    let cluster = Cluster::start_with(3, on_disk)?;
    for key in 0..50 {
        put(&cluster, rotate(key), &format!("k{key}"), &format!("v{key}"))?;
    }
    cluster.stop(1)?;
    cluster.kill(&[2])?;
    cluster.stop(3)?;
    cluster.restart(&[1, 2, 3])?;
    await_served(&cluster, 1, "k0")?;
    (0..50).try_for_each(|key| {
        ensure_value(&cluster, rotate(key + 1), &format!("k{key}"), &format!("v{key}"))
    })
}

/// Clients that do not check readiness reconnect as soon as the port is open. The server accepts
/// them only after its peers have reported their view of it.
#[test]
fn the_first_commands_at_a_restarted_server_are_served() -> Result<()> {
    let cluster = Cluster::start_with(3, on_disk)?;
    for round in 1..=3 {
        cluster.kill(&[3])?;
        cluster.launch(3)?;
        // The usual wait polls too rarely to connect before the server is ready.
        let mut client = loop {
            if let Ok(client) = TcpStream::connect(cluster.addresses(3).redis) {
                break client;
            }
            cluster.pid(3)?;
            std::thread::sleep(Duration::from_millis(1));
        };
        for key in 0..30 {
            client.write_all(format!("INCR counter-{key}\r\n").as_bytes())?;
        }
        let expected = format!(":{round}\r\n").repeat(30);
        let mut replies = vec![0; expected.len()];
        client.read_exact(&mut replies)?;
        ensure!(replies == expected.as_bytes(), "round {round}: {}", replies.escape_ascii());
    }
    Ok(())
}

#[test]
fn a_kill_loses_no_write_and_a_stop_fails_no_command() -> Result<()> {
    kill_one_server_and_stop_another(1)
}

#[test]
fn a_kill_loses_no_write_and_a_stop_fails_no_command_with_two_shards() -> Result<()> {
    kill_one_server_and_stop_another(2)
}

fn kill_one_server_and_stop_another(shards: u16) -> Result<()> {
    const ALL: [u16; 3] = [1, 2, 3];
    const WRITES: u64 = 180;
    let cluster = Cluster::with_shards(3, shards)?;
    cluster.configure_all(|server| server.set("node.memtable_bytes", 4 << 20));
    cluster.start_founders()?;
    let writer = Writer::start(&cluster, &ALL, single_writes());
    writer.await_writes(WRITES)?;
    cluster.kill(&[1])?;
    writer.await_writes(WRITES)?;
    cluster.restart(&[1])?;
    writer.await_writes(WRITES)?;
    let stopped = Instant::now();
    cluster.stop(2)?;
    writer.await_writes(WRITES)?;
    cluster.restart(&[2])?;
    writer.await_writes(WRITES)?;
    let written = writer.stop()?;
    let failed = super::failures(&written).find(|error| error.was_sent && error.at > stopped);
    ensure!(failed.is_none(), "a command failed around the stop: {failed:?}");
    written.verify_at(&cluster, &ALL, "2")
}
