//! Every way out of full disks works while the disks are full, and no key becomes unreadable.

use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{
    Cluster, Reply, Runbook, SmallDisk, Workload, Writer, Written, eventually, wait_until,
};

const OLD: [u16; 3] = [1, 2, 3];
const NEW: [u16; 3] = [4, 5, 6];
const DISK_MIB: u32 = 200;

/// 60 MB of values that do not compress.
fn values() -> Workload {
    Workload { keys: 3_000, value_bytes: 20_000, ..Workload::default() }
}

/// Starts founders that each have a small disk. Spare servers get a large one.
fn start(founders: u16, shards: u16) -> Result<(Cluster, Vec<SmallDisk>)> {
    let cluster = Cluster::with_shards(founders, shards)?;
    let disks = (1..=founders).map(|server| cluster.mount_small_disk(server, DISK_MIB));
    let disks = disks.collect::<Result<Vec<_>>>()?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.set("node.memtable_bytes", 2 << 20);
    });
    cluster.start_founders()?;
    Ok((cluster, disks))
}

/// Fills the disks with other files until all are above the limit, even after compactions have freed what they can.
fn fill(cluster: &Cluster, disks: &[SmallDisk], percent: u64) -> Result<()> {
    let mut calm_checks = 0;
    wait_until("all disks stay low", || {
        let mut is_calm = true;
        for (server, disk) in (1..).zip(disks) {
            is_calm &= disk.free_bytes()? * 100 <= disk.total_bytes()? * (101 - percent);
            is_calm &= cluster.metric(server, "moim_disk_low")? > 0.0;
            disk.fill_to_percent(percent)?;
        }
        calm_checks = if is_calm { calm_checks + 1 } else { 0 };
        std::thread::sleep(Duration::from_millis(500));
        Ok(calm_checks == 12)
    })
}

/// Lets the founders finish the compactions that a low disk starts. Those can need a server's reserve, which the ballast then
/// takes. Each server holds its reserve again afterwards.
fn compact(cluster: &Cluster, disks: &[SmallDisk]) -> Result<()> {
    fill(cluster, disks, 92)?;
    disks.iter().try_for_each(SmallDisk::empty)?;
    await_room(cluster, &OLD)
}

fn await_room(cluster: &Cluster, servers: &[u16]) -> Result<()> {
    eventually(&format!("servers {servers:?} have room again"), || {
        for &server in servers {
            ensure!(cluster.metric(server, "moim_disk_low")? == 0.0, "server {server} is low");
        }
        Ok(())
    })
}

/// Reads every key once, without the retries of [`Written::verify`].
fn ensure_readable(cluster: &Cluster, server: u16, written: &Written) -> Result<()> {
    let mut connection = cluster.redis(server)?;
    for keys in written.keys().chunks(32) {
        let commands: Vec<u8> = keys.iter().flat_map(|key| command(&["GET", key])).collect();
        connection.send(&commands)?;
        for key in keys {
            let reply = connection.receive()?;
            ensure!(reply.bytes().is_some(), "GET {key}: {reply}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_runbook_rescues_a_full_cluster_with_new_servers() -> Result<()> {
    let (cluster, disks) = start(3, 1)?;
    cluster.moim(&["namespace", "create", "scratch"])?.successful()?;
    cluster.call(1, &["SET", "obsolete", "v"])?;
    let writer = Writer::start(&cluster, &OLD, Workload { pause: Duration::ZERO, ..values() });
    writer.await_writes(3_000)?;
    let first = writer.finish()?;
    // The disks fill one after the other, so the first lacks writes that the others have acknowledged.
    let writer = Writer::start(&cluster, &OLD, Workload { prefix: "more", keys: 300, ..values() });
    fill(&cluster, &disks[..1], 92)?;
    writer.await_writes(300)?;
    fill(&cluster, &disks, 92)?;
    wait_until("writes fail", || {
        Ok(writer.errors().iter().any(|it| it.message.starts_with("OOM")))
    })?;
    ensure_readable(&cluster, 1, &first)?;

    let mut runbook = Runbook::open("disks-full")?;
    runbook.substitute("DATA_DIR", cluster.directory(1).display());
    runbook.substitute("OLD_KEY", "obsolete");
    runbook.substitute("OLD_NAMESPACE", "scratch");
    runbook.substitute("PEER_ADDRESS", cluster.addresses(1).peer);
    runbook.run_next(&cluster)?;
    runbook.run_next(&cluster)?;
    let start_server = runbook.take_next()?;
    for server in NEW {
        let directory = cluster.directory(server).display().to_string();
        cluster.launch_shell(server, &start_server.replace("NEW_DATA_DIR", &directory))?;
    }
    ensure_readable(&cluster, 2, &first)?;
    cluster.await_stable_ring(&[OLD, NEW].concat(), 6)?;
    await_room(&cluster, &OLD)?;
    writer.await_writes(300)?;
    let confirm = runbook.take_next()?;
    eventually("the runbook's check passes", || cluster.shell(1, &confirm)?.successful())?;
    runbook.finish()?;

    let second = writer.stop()?;
    first.verify(&cluster, &[1, 4])?;
    second.verify(&cluster, &[1, 4])
}

#[test]
#[ignore = "long"]
fn a_new_server_rescues_servers_with_shards() -> Result<()> {
    let (cluster, disks) = start(3, 2)?;
    let written = Writer::fill(&cluster, &OLD, values())?;
    fill(&cluster, &disks, 92)?;
    cluster.join(&[4])?;
    await_room(&cluster, &OLD)?;
    written.verify(&cluster, &[1, 4])
}

#[test]
#[ignore = "long"]
fn keys_stay_readable_while_a_leave_waits_for_room() -> Result<()> {
    let (cluster, disks) = start(4, 1)?;
    let filled = Writer::fill(&cluster, &OLD, values())?;
    let writer = Writer::start(&cluster, &OLD, Workload { prefix: "more", keys: 300, ..values() });
    writer.await_writes(300)?;
    fill(&cluster, &disks[..3], 92)?;
    cluster.moim(&["node", "leave", &cluster.node_id(4)?, "--detach", "--force"])?.successful()?;
    wait_until("the leave has begun", || Ok(cluster.ring_change(1)?["stage"] != "rests"))?;
    let errors = writer.errors().len();
    wait_until("writes fail", || Ok(writer.errors().len() > errors))?;
    let overwritten = writer.stop()?;
    for written in [&filled, &overwritten] {
        ensure_readable(&cluster, 1, written)?;
        written.verify(&cluster, &[4])?;
    }
    ensure!(cluster.ring_change(1)?["stage"] != "rests", "the leave had no room");

    // Cancelling needs no room either.
    cluster.moim(&["node", "cancel"])?.successful()?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    filled.verify(&cluster, &[2])?;
    overwritten.verify(&cluster, &[2])
}

#[test]
#[ignore = "long"]
fn deleting_keys_frees_a_disk_that_is_completely_full() -> Result<()> {
    let (cluster, disks) = start(3, 1)?;
    let kept = Writer::fill(&cluster, &OLD, Workload { prefix: "kept", ..Workload::default() })?;
    let deleted = Writer::fill(&cluster, &OLD, values())?;
    compact(&cluster, &disks)?;
    fill(&cluster, &disks, 92)?;
    disks.iter().try_for_each(|disk| disk.fill(0))?;
    for key in deleted.keys() {
        eventually("a deletion succeeds", || cluster.call(1, &["DEL", &key]))?;
    }
    await_room(&cluster, &OLD)?;
    eventually("writes resume", || cluster.redis_at(1, "ALL")?.expect(&["SET", "new", "v"]))?;
    ensure!(cluster.call(2, &["EXISTS", "key:7"])? == Reply::Integer(0));
    kept.verify(&cluster, &OLD)
}

#[test]
#[ignore = "long"]
fn full_servers_restart_remove_a_dead_one_and_drop_a_namespace() -> Result<()> {
    let (cluster, disks) = start(3, 1)?;
    cluster.moim(&["namespace", "create", "bulk"])?.successful()?;
    eventually("all servers know the namespace", || {
        OLD.into_iter().try_for_each(|server| cluster.call(server, &["SELECT", "bulk"]).map(drop))
    })?;
    Writer::fill(&cluster, &OLD, Workload { namespace: "bulk", ..values() })?;
    compact(&cluster, &disks)?;
    // Server 1 misses these writes.
    fill(&cluster, &disks[..1], 92)?;
    let kept = Writer::fill(&cluster, &OLD, Workload { keys: 100, ..Workload::default() })?;
    fill(&cluster, &disks, 92)?;
    let dead = cluster.node_id(3)?;
    disks.iter().try_for_each(|disk| disk.fill(0))?;
    cluster.kill(&OLD)?;
    cluster.restart(&[1, 2])?;
    kept.verify(&cluster, &[1, 2])?;

    eventually("the dead server is removed", || {
        cluster.moim(&["node", "remove", &dead, "--force"])?.successful()
    })?;
    cluster.await_stable_ring(&[1, 2], 2)?;
    cluster.moim(&["namespace", "delete", "bulk", "--yes"])?.successful()?;
    await_room(&cluster, &[1, 2])?;
    eventually("writes resume", || cluster.call(1, &["SET", "new", "v"]))?;
    kept.verify(&cluster, &[1, 2])
}

#[test]
#[ignore = "long"]
fn a_file_size_limit_is_reported_instead_of_killing_the_server() -> Result<()> {
    moim_e2e::needs::program("prlimit")?;
    let cluster = Cluster::new(1)?;
    cluster.configure(1, |server| server.wrapper = vec!["prlimit".into(), "--fsize=65536".into()]);
    cluster.launch(1)?;
    wait_until("the failed write is logged with its remedy", || {
        let signal = cluster.exit_status(1).filter(|status| status.code().is_none());
        ensure!(signal.is_none(), "the server was killed: {signal:?}");
        let log = cluster.log(1);
        Ok(log.lines().any(|line| line.contains("os error 27") && line.contains("ulimit -f")))
    })
}
