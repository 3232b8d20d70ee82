//! Several servers have damaged files, or lose power, at the same time. No server reports an existing key as missing,
//! and the cluster keeps every key that some disk still has.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Runbook, Server, eventually, wait_until};

const ALL: [u16; 3] = [1, 2, 3];
const KEYS: usize = 40;

/// An available namespace and a consistent one.
const NAMESPACES: [&str; 2] = ["0", "locks"];

fn start(servers: u16, configure: impl Fn(&mut Server)) -> Result<Cluster> {
    let cluster = Cluster::start_with(servers, |server| {
        server.set("cluster.partitions", 256);
        configure(server);
    })?;
    cluster.moim(&["namespace", "create", "locks", "mode=consistent"])?.successful()?;
    for namespace in NAMESPACES {
        for number in 0..KEYS {
            eventually("a key is written", || {
                connect(&cluster, 1, namespace)?.expect(&[
                    "SET",
                    &key(number),
                    &value(namespace, number),
                ])
            })?;
        }
    }
    cluster.moim(&["repair"])?.successful()?;
    Ok(cluster)
}

fn connect(cluster: &Cluster, server: u16, namespace: &str) -> Result<Connection> {
    let mut connection = cluster.redis(server)?;
    connection.expect(&["SELECT", namespace])?;
    Ok(connection)
}

/// All keys share a slot, so one consistent group has them all.
fn key(number: usize) -> String {
    format!("{{tag}}key:{number}")
}

/// A value that does not compress, so that it can be found in tables.
fn value(namespace: &str, number: usize) -> String {
    let seed = (number + 100 * namespace.len()) as u64;
    let next = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    let states = std::iter::successors(Some(seed), next).skip(2).take(600);
    states.map(|state| char::from(b'0' + (state >> 58).to_le_bytes()[0])).collect()
}

/// Fails if a server returns a wrong value or none. Returns the number of reads that were rejected.
fn count_rejected(cluster: &Cluster, server: u16) -> Result<usize> {
    let mut rejected = 0;
    for namespace in NAMESPACES {
        // A rejection may take a whole timeout, so the reads run in parallel.
        let get = |number| -> Result<Connection> {
            let mut connection = connect(cluster, server, namespace)?;
            connection.send(&moim_e2e::redis::command(&["GET", &key(number)]))?;
            Ok(connection)
        };
        let connections = (0..KEYS).map(get).collect::<Result<Vec<_>>>()?;
        for (number, mut connection) in connections.into_iter().enumerate() {
            let reply = connection.receive()?;
            let is_right = reply == Reply::from(value(namespace, number).as_str());
            ensure!(
                is_right || reply.error_code().is_some(),
                "key {number} of {namespace}: {reply}"
            );
            rejected += usize::from(!is_right);
        }
    }
    Ok(rejected)
}

fn await_all_keys(cluster: &Cluster) -> Result<()> {
    for server in cluster.running() {
        cluster.await_ready(server)?;
        wait_until("all keys are served", || Ok(count_rejected(cluster, server)? == 0))?;
    }
    Ok(())
}

fn await_blocked(cluster: &Cluster, server: u16) -> Result<()> {
    eventually("the refill is blocked", || {
        let status = cluster.status(server)?;
        ensure!(status["local"]["blocked_partitions"].as_u64() > Some(0), "{status}");
        Ok(())
    })
}

/// Waits until a server has written its keys to tables, and has emptied its log.
fn await_flush(cluster: &Cluster, server: u16) -> Result<()> {
    // An idle server keeps a small memory table in memory.
    eventually("the filler is written", || {
        cluster.redis_at(server, "ALL")?.expect(&["SET", "filler", &"x".repeat(100_000)])
    })?;
    wait_until("the keys are in tables", || {
        let is_flushed = cluster.metric(server, "moim_storage_memtable_bytes")? < 10_000.0;
        Ok(is_flushed && find(cluster, server, "tables", &value("locks", KEYS - 1)).is_ok())
    })
}

/// Returns each file in a directory of the engine that has the middle of a value, with its last position there.
fn find(
    cluster: &Cluster,
    server: u16,
    directory: &str,
    value: &str,
) -> Result<Vec<(PathBuf, usize)>> {
    let (part, mut found) = (&value.as_bytes()[300..316], Vec::new());
    for entry in fs::read_dir(cluster.directory(server).join("data").join(directory))? {
        let path = entry?.path();
        let content = fs::read(&path).unwrap_or_default();
        let used = content.chunks(4_096).rposition(|block| block != [0; 4_096]).unwrap_or(0);
        let content = &content[..content.len().min((used + 1) * 4_096)];
        found.extend(content.windows(part.len()).rposition(|it| it == part).map(|at| (path, at)));
    }
    ensure!(!found.is_empty(), "no file in {directory} of server {server} has the value");
    Ok(found)
}

/// Flips the lowest bit in some bytes of a value.
fn damage(cluster: &Cluster, server: u16, at: (&str, String), bytes: usize) -> Result<()> {
    flip(cluster, server, at, &vec![1; bytes])
}

/// Flips the bits of `error` in the middle of a value.
fn flip(
    cluster: &Cluster,
    server: u16,
    (directory, value): (&str, String),
    error: &[u8],
) -> Result<()> {
    for (path, at) in find(cluster, server, directory, &value)? {
        let flipped: Vec<u8> =
            value.bytes().skip(300).zip(error).map(|(byte, bits)| byte ^ bits).collect();
        fs::File::options().write(true).open(path)?.write_all_at(&flipped, at as u64)?;
    }
    Ok(())
}

fn recover(cluster: &Cluster) -> Result<()> {
    eventually("the loss is accepted", || {
        cluster.moim(&["cluster", "recover", "--accept-data-loss"])?.successful().map(drop)
    })
}

/// Damages other keys in the log of each server.
fn damage_logs(cluster: &Cluster, servers: &[u16], bytes: usize) -> Result<()> {
    for (&server, number) in servers.iter().zip([10, 20, KEYS - 1]) {
        for namespace in NAMESPACES {
            damage(cluster, server, ("commit-log", value(namespace, number)), bytes)?;
        }
    }
    Ok(())
}

fn launch(cluster: &Cluster, servers: &[u16]) -> Result<()> {
    servers.iter().try_for_each(|&server| cluster.launch(server))
}

#[test]
fn a_value_with_a_flipped_bit_on_every_server_is_corrected_by_a_recovery() -> Result<()> {
    let cluster = start(3, |_| {})?;
    cluster.kill(&ALL)?;
    ALL.into_iter().try_for_each(|server| damage_logs(&cluster, &[server], 1))?;
    launch(&cluster, &ALL)?;
    ALL.into_iter().try_for_each(|server| await_blocked(&cluster, server))?;
    recover(&cluster)?;
    await_all_keys(&cluster)?;
    ensure!(cluster.moim(&["doctor"])?.output().contains("data.corrupt-"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn wider_damage_with_the_checksum_of_one_bit_is_not_served() -> Result<()> {
    // The polynomial of CRC-32 leaves the checksum as it is. One more flipped bit follows it.
    const ERROR: [u8; 6] = [0x41, 0x06, 0x71, 0xdb, 0x01, 0x01];
    let cluster = start(3, |_| {})?;
    cluster.kill(&[1])?;
    for namespace in NAMESPACES {
        flip(&cluster, 1, ("commit-log", value(namespace, 20)), &ERROR)?;
    }
    cluster.restart(&[1])?;
    ensure!(cluster.log(1).contains("had a flipped bit"));
    await_all_keys(&cluster)?;
    cluster.kill(&[2, 3])?;
    let reply = eventually("server 1 reads its own copy", || {
        cluster.redis_at(1, "ONE")?.expect(&["GET", &key(20)])
    })?;
    ensure!(reply == Reply::from(value("0", 20).as_str()), "{reply}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_damaged_last_record_is_not_denied_after_a_power_failure() -> Result<()> {
    let cluster = start(3, |_| {})?;
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    eventually("the key is written", || {
        cluster.redis(1)?.expect(&["SET", "last", &value("last", 0)])
    })?;
    cluster.kill(&[1, 2])?;
    damage(&cluster, 1, ("commit-log", value("last", 0)), 16)?;
    change_boot_id(&cluster, 1)?;
    launch(&cluster, &[1, 3])?;
    cluster.await_connected(&[1, 3], 2)?;
    wait_until("server 1 is refilling", || {
        Ok(cluster.get(1, "/readyz")?.text().contains("refilling"))
    })?;
    ensure!(cluster.log(1).contains("has lost its votes"));
    let reply = cluster.redis(3)?.call(&["GET", "last"])?;
    ensure!(reply.error_code().is_some(), "{reply}");
    cluster.restart(&[2])?;
    cluster.await_ready(1)?;
    cluster.kill(&[2])?;
    let reply = eventually("the key is read", || cluster.redis(3)?.expect(&["GET", "last"]))?;
    ensure!(reply == Reply::from(value("last", 0).as_str()), "{reply}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_recovery_merges_tables_that_have_lost_different_blocks() -> Result<()> {
    let cluster = start(3, |server| {
        server.set("node.log_rest_ms", 2_000);
        server.set("node.memtable_bytes", 1 << 20);
    })?;
    let item = |namespace, number| value(namespace, KEYS + number);
    for namespace in NAMESPACES {
        let mut connection = connect(&cluster, 1, namespace)?;
        for number in 0..KEYS {
            connection.expect(&["RPUSH", "{tag}list", &item(namespace, number)])?;
        }
    }
    cluster.moim(&["repair"])?.successful()?;
    for server in ALL {
        await_flush(&cluster, server)?;
    }
    cluster.kill(&ALL)?;
    let mut numbers = (0..KEYS).collect::<Vec<_>>();
    numbers.sort_by_cached_key(|&number| find(&cluster, 1, "tables", &value("locks", number)).ok());
    for (server, at) in ALL.into_iter().zip([9, 20, 31]) {
        for lost in [item("0", at), item("locks", at), value("locks", numbers[at])] {
            damage(&cluster, server, ("tables", lost), 16)?;
        }
        // This makes the server salvage at its start, instead of when a read finds the damage.
        fs::create_dir(cluster.directory(server).join("data.salvaging"))?;
    }
    launch(&cluster, &ALL)?;
    ALL.into_iter().try_for_each(|server| await_blocked(&cluster, server))?;
    recover(&cluster)?;
    await_all_keys(&cluster)?;
    for namespace in NAMESPACES {
        let list = eventually("the list is read", || {
            connect(&cluster, 2, namespace)?.expect(&["LRANGE", "{tag}list", "0", "-1"])
        })?;
        let expected = (0..KEYS).map(|number| Reply::from(item(namespace, number).as_str()));
        ensure!(list == Reply::Array(expected.collect()), "the list in {namespace} is wrong");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_lost_record_on_every_server_waits_for_the_runbook() -> Result<()> {
    let cluster = start(3, |_| {})?;
    cluster.kill(&ALL)?;
    damage_logs(&cluster, &ALL, 16)?;
    launch(&cluster, &ALL)?;
    ALL.into_iter().try_for_each(|server| await_blocked(&cluster, server))?;
    ensure!(count_rejected(&cluster, 2)? == 2 * KEYS);
    ensure!(cluster.get(2, "/readyz")?.status == 503);
    wait_until("the log names the remedy", || Ok(cluster.log(2).contains("moim cluster recover")))?;

    let mut runbook = Runbook::open("damaged-data")?;
    ensure!(runbook.try_next(&cluster)?.stdout.contains("moim cluster recover"));
    let plan = runbook.run_next(&cluster)?.stdout;
    ensure!(plan.contains("may lack") && !plan.contains("no surviving copy"), "{plan}");
    runbook.run_next(&cluster)?;
    await_all_keys(&cluster)?;
    runbook.run_rest(&cluster)?;
    // Each owner has all keys.
    cluster.kill(&[1])?;
    await_all_keys(&cluster)
}

#[test]
#[ignore = "long"]
fn a_large_hash_survives_damage_that_misses_it_on_one_server() -> Result<()> {
    let cluster = start(3, |_| {})?;
    let mut connection = cluster.redis_at(1, "ALL")?;
    let mut set = |hash: &str, field: usize, value: &str| {
        connection.expect(&["HSET", hash, &field.to_string(), value]).map(drop)
    };
    let hashes = ["untouched", "damaged"];
    for hash in hashes {
        (0..KEYS).try_for_each(|field| set(hash, field, &"old".repeat(200)))?;
    }
    set("damaged", 0, &value("big", 0))?;
    cluster.redis_at(1, "ALL")?.expect(&["SET", "lost", &value("big", 1)])?;
    for hash in hashes {
        set(hash, 1, "new")?;
    }
    cluster.kill(&ALL)?;
    for (server, number) in [(1, 0), (2, 0), (3, 1)] {
        damage(&cluster, server, ("commit-log", value("big", number)), 16)?;
    }
    launch(&cluster, &ALL)?;
    ALL.into_iter().try_for_each(|server| await_blocked(&cluster, server))?;
    cluster.moim(&["cluster", "recover", "--accept-data-loss"])?.successful()?;
    await_all_keys(&cluster)?;
    let mut connection = cluster.redis_at(1, "ALL")?;
    for hash in hashes {
        ensure!(connection.call(&["HLEN", hash])? == Reply::Integer(KEYS.try_into()?), "{hash}");
        ensure!(connection.call(&["HGET", hash, "1"])? == Reply::from("new"), "{hash}");
    }
    ensure!(connection.call(&["HGET", "damaged", "0"])? == Reply::from(value("big", 0).as_str()));
    Ok(())
}

#[test]
#[ignore = "long"]
fn three_damaged_servers_of_five_report_no_key_as_missing() -> Result<()> {
    let cluster = start(5, |_| {})?;
    let servers = cluster.founders();
    cluster.kill(&servers)?;
    let is_owner = |&server: &u16| find(&cluster, server, "commit-log", &value("0", 0)).is_ok();
    let owners: Vec<u16> = servers.iter().copied().filter(is_owner).collect();
    ensure!(owners.len() == 3, "{owners:?}");
    damage_logs(&cluster, &owners, 16)?;
    launch(&cluster, &servers)?;
    owners.iter().try_for_each(|&server| await_blocked(&cluster, server))?;
    ensure!(count_rejected(&cluster, owners[0])? == 2 * KEYS);
    cluster.moim(&["cluster", "recover", "--accept-data-loss"])?.successful()?;
    await_all_keys(&cluster)
}

#[test]
#[ignore = "long"]
fn one_server_recovers_from_each_kind_of_damage_by_itself() -> Result<()> {
    let cluster = start(3, |server| {
        server.set("node.log_rest_ms", 2_000);
        server.set("node.memtable_bytes", 1 << 20);
    })?;
    let (directory, data) = (cluster.directory(3), cluster.directory(3).join("data"));
    let table = || Ok::<_, anyhow::Error>(find(&cluster, 3, "tables", &value("0", 20))?.remove(0));
    let kinds: [&dyn Fn() -> Result<()>; 6] = [
        &|| damage(&cluster, 3, ("tables", value("0", 20)), 16),
        &|| {
            table().and_then(|(path, at)| {
                Ok(fs::File::options().write(true).open(path)?.set_len(at as u64)?)
            })
        },
        &|| Ok(fs::remove_file(table()?.0)?),
        &|| Ok(fs::remove_file(data.join("tables/manifest"))?),
        &|| Ok(fs::remove_file(data.join("commit-log/control"))?),
        &|| Ok(fs::remove_dir_all(data.join("commit-log"))?),
    ];
    for harm in kinds {
        await_flush(&cluster, 3)?;
        cluster.stop(3)?;
        harm()?;
        cluster.launch(3)?;
        let aside = eventually("the damaged files are set aside", || {
            cluster.redis_at(3, "ALL")?.call(&["GET", &key(20)])?;
            let second = cluster.status(3)?["local"]["set_aside_s"][0].as_u64();
            second.context("nothing is set aside")
        })?;
        cluster.await_ready(3)?;
        cluster.await_all_up(&ALL)?;
        // Server 3 is needed for every quorum.
        cluster.stop(1)?;
        await_all_keys(&cluster)?;
        cluster.restart(&[1])?;
        fs::remove_dir_all(directory.join(format!("data.corrupt-{aside}")))?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn servers_without_their_data_found_no_new_cluster() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.call(1, &["SET", "key", "value"])?;
    cluster.kill(&ALL)?;
    ALL.iter()
        .try_for_each(|&server| fs::remove_dir_all(cluster.directory(server).join("data")))?;
    // The second start finds an empty engine.
    for start in 1..=2 {
        launch(&cluster, &ALL)?;
        for server in ALL {
            let alarms = || cluster.log(server).matches("does not found a new cluster").count();
            wait_until("the log names the problem", || Ok(alarms() == start))?;
            ensure!(cluster.get(server, "/readyz")?.status == 503);
        }
        ensure!(cluster.moim(&["doctor"])?.output().contains("restore a backup"));
        cluster.kill(&ALL)?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_single_server_keeps_its_undamaged_keys() -> Result<()> {
    let cluster = start(1, |_| {})?;
    cluster.kill(&[1])?;
    damage(&cluster, 1, ("commit-log", value("0", 20)), 16)?;
    cluster.launch(1)?;
    await_blocked(&cluster, 1)?;
    ensure!(count_rejected(&cluster, 1)? == 2 * KEYS);
    cluster.moim(&["cluster", "recover", "--accept-data-loss"])?.successful()?;
    cluster.await_ready(1)?;
    ensure!(cluster.call(1, &["EXISTS", &key(20)])? == Reply::Integer(0));
    cluster.call(1, &["SET", &key(20), &value("0", 20)])?;
    await_all_keys(&cluster)
}

/// Makes a killed server's machine look as if it had restarted.
fn change_boot_id(cluster: &Cluster, server: u16) -> Result<()> {
    let marker = cluster.directory(server).join("running.toml");
    Ok(fs::write(&marker, fs::read_to_string(&marker)?.replace("boot_id = \"", "boot_id = \"0"))?)
}

/// Writes the key `last` and kills the servers 1 and 2. A power failure takes the log of server 1 from within that write on.
fn tear_last_write(cluster: &Cluster) -> Result<()> {
    let control = cluster.directory(1).join("data/commit-log/control");
    let before = fs::read(&control)?;
    cluster.call(1, &["SET", "last", &(value("last", 0) + &"x".repeat(1_000))])?;
    cluster.kill(&[1, 2])?;
    fs::write(control, before)?;
    for (path, at) in find(cluster, 1, "commit-log", &value("last", 0))? {
        let file = fs::File::options().write(true).open(path)?;
        let bytes = file.metadata()?.len();
        file.set_len(at.next_multiple_of(512) as u64)?;
        file.set_len(bytes)?;
    }
    change_boot_id(cluster, 1)
}

#[test]
#[ignore = "long"]
fn a_server_with_a_torn_last_record_serves_while_another_is_down() -> Result<()> {
    let cluster = start(3, |_| {})?;
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    tear_last_write(&cluster)?;
    launch(&cluster, &[1, 3])?;
    await_all_keys(&cluster)
}

#[test]
#[ignore = "long"]
fn a_server_that_lost_power_does_not_deny_its_unsynced_writes() -> Result<()> {
    let cluster = start(3, |server| server.set("node.durability", "interval"))?;
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    tear_last_write(&cluster)?;
    launch(&cluster, &[1, 3])?;
    cluster.await_ready(3)?;
    cluster.await_connected(&[1, 3], 2)?;
    eventually("server 1 is refilling", || {
        ensure!(cluster.get(1, "/readyz")?.text().contains("refilling"));
        Ok(())
    })?;
    let reply = cluster.redis(3)?.call(&["GET", "last"])?;
    ensure!(reply.error_code().is_some(), "{reply}");
    // Its votes were synced.
    eventually("the consistent namespace serves", || {
        connect(&cluster, 3, "locks")?.expect(&["GET", &key(1)])
    })?;

    cluster.restart(&[2])?;
    await_all_keys(&cluster)?;
    cluster.kill(&[2])?;
    let reply =
        eventually("the key is read", || cluster.call(3, &["GETRANGE", "last", "0", "599"]))?;
    ensure!(reply == Reply::from(value("last", 0).as_str()), "{reply}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn servers_that_lose_power_together_need_no_operator() -> Result<()> {
    let cluster = start(3, |server| server.set("node.durability", "interval"))?;
    cluster.kill(&ALL)?;
    ALL.into_iter().try_for_each(|server| change_boot_id(&cluster, server))?;
    cluster.start_founders()?;
    await_all_keys(&cluster)?;

    // Neither a clean stop nor a killed process causes a refill.
    cluster.stop(1)?;
    ensure!(!cluster.directory(1).join("running.toml").exists());
    cluster.kill(&[2])?;
    cluster.restart(&[1, 2])?;
    for server in [1, 2] {
        ensure!(cluster.log(server).matches("may have lost acknowledged writes").count() == 1);
    }
    Ok(())
}

/// Starts a single server, and damages `bytes` of one value in a table. Restarts the server after a read has failed.
fn salvage_single_server(bytes: usize) -> Result<Cluster> {
    let cluster = start(1, |server| {
        server.set("node.log_rest_ms", 2_000);
        server.set("node.memtable_bytes", 1 << 20);
    })?;
    await_flush(&cluster, 1)?;
    cluster.stop(1)?;
    damage(&cluster, 1, ("tables", value("0", 20)), bytes)?;
    cluster.launch(1)?;
    eventually("a read finds the damage", || {
        cluster.redis(1)?.call(&["GET", &key(20)])?;
        ensure!(cluster.log(1).contains("Restart this server to salvage its data"));
        Ok(())
    })?;
    cluster.stop(1)?;
    cluster.launch(1)?;
    Ok(cluster)
}

#[test]
#[ignore = "long"]
fn a_recovery_corrects_a_flipped_bit_in_a_table_of_a_single_server() -> Result<()> {
    let cluster = salvage_single_server(1)?;
    await_blocked(&cluster, 1)?;
    recover(&cluster)?;
    await_all_keys(&cluster)
}

#[test]
#[ignore = "long"]
fn a_joining_server_is_no_source_for_lost_keys() -> Result<()> {
    let cluster = salvage_single_server(16)?;
    await_blocked(&cluster, 1)?;
    cluster.configure(2, |server| {
        server.set("cluster.partitions", 256);
    });
    cluster.launch(2)?;
    eventually("the servers have compared their data", || {
        ensure!(cluster.ring_change(1)?["members_after"] == 2);
        cluster.moim_at(1, &["repair"])?.successful()
    })?;
    await_blocked(&cluster, 1)?;
    let reply = cluster.redis(1)?.call(&["GET", &key(20)])?;
    ensure!(reply.error_code().is_some(), "{reply}");
    recover(&cluster)?;
    cluster.await_stable_ring(&[1, 2], 2)
}

#[test]
#[ignore = "long"]
fn a_namespace_with_one_copy_waits_for_a_recovery_and_keeps_its_other_data() -> Result<()> {
    let cluster = start(3, |server| {
        server.flag("--namespace", "1:n=1");
    })?;
    let mut connection = connect(&cluster, 1, "1")?;
    for field in 0..KEYS {
        connection.expect(&["HSET", "hash", &field.to_string(), &"old".repeat(200)])?;
    }
    connection.expect(&["HSET", "hash", "lost", &value("big", 0)])?;
    connection.expect(&["SET", "{hash}lost", &value("big", 1)])?;
    connection.expect(&["HSET", "hash", "0", "new"])?;
    let has_hash = |&server: &u16| find(&cluster, server, "commit-log", &value("big", 0)).is_ok();
    let owner = ALL.into_iter().find(has_hash).context("no server has the hash")?;
    cluster.kill(&[owner])?;
    for number in [0, 1] {
        damage(&cluster, owner, ("commit-log", value("big", number)), 16)?;
    }
    cluster.launch(owner)?;
    await_blocked(&cluster, owner)?;
    wait_until("the other namespaces serve", || Ok(count_rejected(&cluster, owner)? == 0))?;
    let reply = connect(&cluster, owner, "1")?.call(&["GET", "{hash}lost"])?;
    ensure!(reply.error_code().is_some(), "{reply}");
    recover(&cluster)?;
    let length = eventually("the hash is read", || {
        connect(&cluster, owner, "1")?.expect(&["HLEN", "hash"])
    })?;
    ensure!(length == Reply::Integer(KEYS.try_into()?), "{length}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_namespace_with_one_copy_also_waits_if_the_cluster_record_is_lost() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.flag("--namespace", "1:n=1");
    })?;
    connect(&cluster, 1, "1")?.expect(&["SET", "lost", &value("1", 0)])?;
    let has_key = |&server: &u16| find(&cluster, server, "commit-log", &value("1", 0)).is_ok();
    let owner = ALL.into_iter().find(has_key).context("no server has the key")?;
    cluster.kill(&[owner])?;
    for (segment, _) in find(&cluster, owner, "commit-log", &value("1", 0))? {
        fs::remove_file(segment)?;
    }
    cluster.launch(owner)?;
    await_blocked(&cluster, owner)?;
    let reply = connect(&cluster, owner, "1")?.call(&["GET", "lost"])?;
    ensure!(reply.error_code().is_some(), "{reply}");
    recover(&cluster)?;
    cluster.await_ready(owner)
}

#[test]
#[ignore = "long"]
fn snapshots_of_running_servers_do_not_count_as_a_power_failure() -> Result<()> {
    let cluster = start(3, |server| server.set("node.durability", "interval"))?;
    let restored = [1, 2];
    let snapshot = |server: u16| cluster.root().join(format!("snapshot-{server}"));
    cluster.kill(&restored)?;
    for server in restored {
        let mut copy = cluster.command("cp");
        ensure!(
            copy.arg("-a").arg(cluster.directory(server)).arg(snapshot(server)).status()?.success()
        );
    }
    cluster.restart(&restored)?;
    for _ in 0..200 {
        eventually("a write is stored", || cluster.redis_at(1, "ALL")?.expect(&["INCR", "count"]))?;
    }
    // A start syncs the disk, and tells server 3 how far it is synced.
    for server in restored {
        cluster.stop(server)?;
        cluster.restart(&[server])?;
        cluster.await_all_up(&ALL)?;
    }
    for server in restored {
        cluster.stop(server)?;
        fs::remove_dir_all(cluster.directory(server))?;
        fs::rename(snapshot(server), cluster.directory(server))?;
        change_boot_id(&cluster, server)?;
    }
    launch(&cluster, &restored)?;
    wait_until("both servers know that their disks are old", || {
        Ok(restored.iter().all(|&it| cluster.log(it).contains("has started on an old copy")))
    })?;
    await_all_keys(&cluster)?;
    let count =
        eventually("the counter is served", || cluster.redis(1)?.expect(&["INCR", "count"]))?;
    ensure!(matches!(count, Reply::Integer(201..)), "{count}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_removal_of_a_dead_server_ends_the_wait_after_a_power_failure() -> Result<()> {
    let cluster = start(3, |server| server.set("node.durability", "interval"))?;
    let dead = cluster.node_id(3)?;
    cluster.kill(&ALL)?;
    ALL.into_iter().try_for_each(|server| change_boot_id(&cluster, server))?;
    launch(&cluster, &[1, 2])?;
    cluster.await_connected(&[1, 2], 2)?;
    let reply = cluster.redis(1)?.call(&["GET", &key(1)])?;
    ensure!(reply.error_code().is_some(), "{reply}");
    eventually("the doctor names the cause", || {
        let report = cluster.moim(&["doctor"])?.output();
        ensure!(report.contains("may be waiting") && !report.contains("only copies"), "{report}");
        Ok(())
    })?;
    let removal = eventually("the dead server is removed", || {
        Ok(cluster.moim(&["node", "remove", &dead, "--force"])?.successful()?.output())
    })?;
    ensure!(removal.contains("copies are kept") && !removal.contains("their keys"), "{removal}");
    await_all_keys(&cluster)
}

#[test]
#[ignore = "long"]
fn a_namespace_with_one_copy_waits_for_a_recovery_after_the_loss_of_a_disk() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.set("cluster.partitions", 256);
        server.flag("--namespace", "1:n=1");
    })?;
    connect(&cluster, 1, "1")?.expect(&["SET", "lost", &value("1", 0)])?;
    let has_key = |&server: &u16| find(&cluster, server, "commit-log", &value("1", 0)).is_ok();
    let owner = ALL.into_iter().find(has_key).context("no server has the key")?;
    // This key is in the same partition, but has three copies.
    cluster.call(1, &["SET", "lost", "kept"])?;
    cluster.kill(&[owner])?;
    fs::remove_dir_all(cluster.directory(owner).join("data"))?;
    for is_restart in [false, true] {
        if is_restart {
            cluster.stop(owner)?;
        }
        cluster.launch(owner)?;
        cluster.await_ready(owner)?;
        await_blocked(&cluster, owner)?;
        for server in ALL {
            wait_until("the error names the remedy", || {
                let reply = connect(&cluster, server, "1")?.call(&["GET", "lost"])?;
                assert!(reply.error_code().is_some(), "{reply}");
                Ok(reply.to_string().contains("moim cluster recover"))
            })?;
        }
    }
    for command in [&["INCR", "{lost}count"][..], &["KEYS", "*"]] {
        let reply = connect(&cluster, owner, "1")?.call(command)?;
        ensure!(reply.error_code().is_some(), "{command:?}: {reply}");
    }
    let second = owner % 3 + 1;
    cluster.kill(&[second])?;
    let reply = eventually("the key is read", || cluster.call(owner, &["GET", "lost"]))?;
    ensure!(reply == Reply::from("kept"), "{reply}");
    eventually("the key is written", || cluster.call(owner, &["SET", "lost", "new"]))?;
    cluster.restart(&[second])?;
    recover(&cluster)?;
    ensure!(connect(&cluster, owner, "1")?.call(&["GET", "lost"])? == Reply::Nil);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_recovery_keeps_a_transaction_that_only_one_damaged_log_has() -> Result<()> {
    let cluster = start(3, Server::long_timeouts)?;
    let item = |namespace, number| value(namespace, KEYS + number);
    for namespace in NAMESPACES {
        let mut connection = connect(&cluster, 1, namespace)?;
        for number in 0..KEYS {
            connection.expect(&["RPUSH", "{tag}list", &item(namespace, number)])?;
        }
        connection.expect(&["SET", "{tag}old", "value"])?;
        connection.expect(&["MULTI"])?;
        connection.expect(&["RENAME", "{tag}old", "{tag}new"])?;
        connection.expect(&["RPOP", "{tag}list"])?;
        connection.expect(&["RPUSH", "{tag}list", &item(namespace, KEYS)])?;
        connection.expect(&["EXEC"])?;
        for number in KEYS + 1..KEYS + 9 {
            connection.expect(&["RPUSH", "{tag}list", &item(namespace, number)])?;
        }
    }
    cluster.moim(&["repair"])?.successful()?;
    cluster.kill(&ALL)?;
    for (server, number) in [(1, KEYS), (2, KEYS), (3, KEYS - 8)] {
        for namespace in NAMESPACES {
            // The vote has the item too.
            damage(&cluster, server, ("commit-log", item(namespace, number)), 16)?;
            while damage(&cluster, server, ("commit-log", item(namespace, number)), 16).is_ok() {}
        }
    }
    launch(&cluster, &ALL)?;
    ALL.into_iter().try_for_each(|server| await_blocked(&cluster, server))?;
    recover(&cluster)?;
    for server in ALL {
        let status = cluster.status(server)?;
        ensure!(status["local"]["groups"]["copying"] == 0, "the command ended early: {status}");
    }
    for namespace in NAMESPACES {
        let mut connection = connect(&cluster, 2, namespace)?;
        let numbers = (0..KEYS + 9).filter(|&number| number != KEYS - 1);
        let expected = numbers.map(|number| Reply::from(item(namespace, number).as_str()));
        let list = connection.expect(&["LRANGE", "{tag}list", "0", "-1"])?;
        ensure!(list == Reply::Array(expected.collect()), "the list in {namespace} is wrong");
        let keys = connection.expect(&["MGET", "{tag}old", "{tag}new"])?;
        ensure!(keys == Reply::Array(vec![Reply::Nil, "value".into()]), "{namespace}: {keys}");
    }
    Ok(())
}
