//! A server's disk fills up, returns I/O errors, or holds corrupted files.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Reply, Server, SmallDisk, Workload, Writer, eventually, wait_until};

const ALL: [u16; 3] = [1, 2, 3];
const DISK_MIB: u32 = 128;
/// Less than a tenth of the disk.
const LOW_BYTES: u64 = 9 << 20;

#[test]
#[ignore = "long, alone"]
fn a_full_disk_rejects_writes_until_there_is_room_again() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let disks = ALL.map(|server| cluster.mount_small_disk(server, DISK_MIB));
    let disks = disks.into_iter().collect::<Result<Vec<_>>>()?;
    cluster.start_founders()?;
    let written = Writer::fill(&cluster, &ALL, Workload::default())?;
    with_one_disk_low(&cluster, &disks[1])?;
    with_one_disk_exhausted(&cluster, &disks[1])?;

    for (server, disk) in ALL.into_iter().zip(&disks) {
        disk.fill(LOW_BYTES)?;
        await_room(&cluster, server, "low")?;
    }
    for server in ALL {
        let reply = cluster.redis(server)?.call(&["SET", "last", "v"])?;
        ensure!(reply.error_code() == Some("OOM"), "SET with all disks low: {reply}");
        ensure!(cluster.call(server, &["GET", "exhausted"])? == Reply::from("at ALL"));
    }
    disks.iter().try_for_each(SmallDisk::empty)?;
    await_writes_at_all(&cluster, "last")?;
    written.verify(&cluster, &ALL)?;
    ensure!(cluster.running() == ALL, "a server has exited");
    Ok(())
}

fn with_one_disk_low(cluster: &Cluster, disk: &SmallDisk) -> Result<()> {
    disk.fill(LOW_BYTES)?;
    await_room(cluster, 2, "low")?;
    cluster.call(2, &["SET", "low", "on the other two"])?;
    let reply = cluster.redis_at(2, "ALL")?.call(&["SET", "low", "v"])?;
    ensure!(reply.error_code() == Some("OOM") && reply.to_string().contains("disk"), "{reply}");
    let response = cluster.put(2, "/v1/kv/0/low?w=ALL", "v")?;
    ensure!(response.status == 507, "{} {}", response.status, response.text());
    // Reads and deletions still work on the server.
    cluster.redis_at(2, "ONE")?.expect(&["GET", "key:0"])?;
    cluster.call(1, &["SET", "deleted", "v"])?;
    ensure!(cluster.redis_at(2, "ALL")?.call(&["DEL", "deleted"])? == Reply::Integer(1));
    Ok(())
}

fn with_one_disk_exhausted(cluster: &Cluster, disk: &SmallDisk) -> Result<()> {
    // Deletions with long keys use up the space that the commit log has reserved.
    let (mut connection, mut number) = (cluster.redis(1)?, 0);
    wait_until("server 2 has no room for its commit log", || {
        // The server releases its reserve and frees what it can. The other files take that too.
        disk.fill(0)?;
        for _ in 0..100 {
            number += 1;
            let key = format!("{number:4096}");
            connection.send(&[command(&["SET", &key, "v"]), command(&["DEL", &key])].concat())?;
        }
        (0..200).try_for_each(|_| connection.receive().map(drop))?;
        Ok(cluster.status(2)?["local"]["disk_room"] == "exhausted")
    })?;
    cluster.call(2, &["SET", "exhausted", "on the other two"])?;
    ensure!(cluster.call(2, &["GET", "exhausted"])? == Reply::from("on the other two"));
    disk.empty()?;
    await_room(cluster, 2, "enough")?;
    await_writes_at_all(cluster, "exhausted")
}

fn await_room(cluster: &Cluster, server: u16, room: &str) -> Result<()> {
    wait_until(&format!("the disk room of server {server} is {room}"), || {
        Ok(cluster.status(server)?["local"]["disk_room"] == room)
    })
}

fn await_writes_at_all(cluster: &Cluster, key: &str) -> Result<()> {
    eventually("writes at ALL succeed on every server", || {
        let set = |server| cluster.redis_at(server, "ALL")?.expect(&["SET", key, "at ALL"]);
        ALL.into_iter().try_for_each(|server| set(server).map(drop))
    })
}

#[test]
#[ignore = "long"]
fn a_server_with_io_errors_stops_serving_and_is_refilled_on_a_new_disk() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let disk = cluster.mount_failing_disk(2, 160)?;
    cluster.start_founders()?;
    let identity_path = cluster.directory(2).join("identity.toml");
    let identity = fs::read(&identity_path)?;
    // Large values make the server write to new blocks soon.
    let writer =
        Writer::start(&cluster, &ALL, Workload { value_bytes: 8 << 10, ..Workload::default() });
    writer.await_writes(1_000)?;

    disk.fail()?;
    wait_until("server 2 closes its Redis port", || Ok(cluster.redis(2).is_err()))?;
    let ready = cluster.get(2, "/readyz")?;
    ensure!(ready.status == 503 && ready.text().contains("disk"), "/readyz: {}", ready.text());
    writer.await_writes(1_000)?;
    let written = writer.finish()?;
    written.verify(&cluster, &[1, 3])?;

    cluster.kill(&[2])?;
    disk.replace()?;
    fs::write(&identity_path, identity)?;
    cluster.restart(&[2])?;
    cluster.await_all_up(&ALL)?;
    written.verify(&cluster, &ALL)
}

#[test]
#[ignore = "long"]
fn corrupted_files_are_set_aside_and_never_returned() -> Result<()> {
    // With this little memory, most of the data ends up in tables.
    let cluster = Cluster::start_with(3, |server: &mut Server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 64 << 20);
    })?;
    let written = Writer::fill(&cluster, &ALL, Workload { keys: 12_000, ..Workload::default() })?;
    let data = cluster.directory(3).join("data");
    let await_recovery = |times: usize| {
        eventually("server 3 has set its data aside", || {
            let set_aside = &cluster.status(3)?["local"]["set_aside_s"];
            ensure!(set_aside.as_array().is_some_and(|all| all.len() == times), "{set_aside}");
            Ok(())
        })?;
        cluster.await_ready(3)?;
        cluster.await_all_up(&ALL)?;
        written.verify(&cluster, &ALL)
    };

    // A restart empties the caches. The tables are then corrupted under the running process.
    cluster.kill(&[3])?;
    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;
    // The pause keeps the server from moving its files away before all are corrupted.
    cluster.pause(3)?;
    corrupt(&data.join("tables"), ".table")?;
    cluster.resume(3)?;
    written.verify(&cluster, &ALL)?;
    await_recovery(1)?;

    cluster.kill(&[3])?;
    corrupt(&data.join("commit-log"), "segment-")?;
    cluster.restart(&[3])?;
    await_recovery(2)
}

/// Flips bits in half the bytes of each file whose name contains `pattern`, in place.
fn corrupt(directory: &Path, pattern: &str) -> Result<()> {
    let mut files = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().contains(pattern) {
            let bytes = fs::read(entry.path())?;
            let (from, to) = (bytes.len() / 8, bytes.len() * 5 / 8);
            let flipped: Vec<u8> = bytes[from..to].iter().map(|byte| byte ^ 0x55).collect();
            fs::File::options()
                .write(true)
                .open(entry.path())?
                .write_all_at(&flipped, from as u64)?;
            files += 1;
        }
    }
    ensure!(files > 0, "{} has no file to corrupt", directory.display());
    Ok(())
}
