//! Expired keys give their space back while one of three servers or links is down.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{
    Cluster, Connection, Reply, SmallDisk, eventually, eventually_within, step, wait_until,
};

const ALL: [u16; 3] = [1, 2, 3];
const SURVIVORS: [u16; 2] = [1, 2];
const PATIENCE: Duration = Duration::from_secs(200);
const LIFETIME_S: u64 = 2;

/// Starts three servers with a namespace `sessions`, and kills the third.
fn start(disk_mib: u32, settings: &[&str]) -> Result<(Cluster, Vec<SmallDisk>, Connection)> {
    let cluster = Cluster::with_shards(3, 1)?;
    let disks = SURVIVORS.iter().map(|&server| cluster.mount_small_disk(server, disk_mib));
    let disks = disks.collect::<Result<Vec<_>>>()?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.set("node.log_rest_ms", 2_000);
    });
    cluster.start_founders()?;
    cluster.moim(&[&["namespace", "create", "sessions"], settings].concat())?.successful()?;
    let mut client = cluster.redis(1)?;
    client.expect(&["SELECT", "sessions"])?;
    client.expect(&["HSET", "refreshed", "data", "kept"])?;
    client.expect(&["HSET", "ended", "data", "old"])?;
    cluster.kill(&[3])?;
    cluster.await_connected(&SURVIVORS, 2)?;
    client.expect(&["EXPIRE", "refreshed", "86400"])?;
    client.expect(&["EXPIRE", "ended", "1"])?;
    Ok((cluster, disks, client))
}

/// Writes sessions whose values do not compress. Returns the number that got `-OOM`.
fn write(client: &mut Connection, verb: &str, keys: Range<u64>, bytes: usize) -> Result<u64> {
    let mut rejected = 0;
    for number in keys {
        let key = format!("{verb}:{number}");
        let mut value = vec![0; bytes];
        fastrand::fill(&mut value);
        let mut words = vec![verb.as_bytes(), key.as_bytes(), &value];
        if verb == "HSET" {
            words.insert(2, b"data");
        }
        client.send(&command(&words))?;
        let replies = [client.receive()?, client.call(&["EXPIRE", &key, &LIFETIME_S.to_string()])?];
        if let Some(code) = replies.iter().find_map(Reply::error_code) {
            ensure!(code == "OOM", "{key}: {replies:?}");
            rejected += 1;
            client.expect(&["DEL", &key])?;
        }
    }
    Ok(rejected)
}

fn used_bytes(disk: &SmallDisk) -> Result<u64> {
    Ok(disk.total_bytes()? - disk.free_bytes()?)
}

/// Waits until each disk has grown by at most a quarter of the written bytes.
fn await_space(disks: &[SmallDisk], before_bytes: u64, written_bytes: u64) -> Result<()> {
    for disk in disks {
        let grown_bytes = eventually_within(PATIENCE, "the space comes back", || {
            let grown_bytes = used_bytes(disk)?.saturating_sub(before_bytes);
            ensure!(
                grown_bytes <= written_bytes / 4,
                "{grown_bytes} of {written_bytes} bytes stay"
            );
            Ok(grown_bytes)
        })?;
        step!("{grown_bytes} of {written_bytes} bytes stay");
    }
    Ok(())
}

/// Waits until the hashes have shrunk, and then causes a flush. An idle node keeps a small memory
/// table, so its last heads would not replace the values on its disk.
fn flush_heads(cluster: &Cluster, client: &mut Connection, hashes: u32) -> Result<()> {
    for server in SURVIVORS {
        eventually_within(PATIENCE, "the hashes shrink", || {
            let shrunk = cluster.metric(server, "moim_collections_shrunk_total")?;
            ensure!(shrunk >= f64::from(hashes), "{shrunk} of {hashes}");
            Ok(())
        })?;
    }
    client.expect(&["SET", "filler", &"x".repeat(200_000), "EX", "2"]).map(drop)
}

fn ensure_third_agrees(cluster: &Cluster) -> Result<()> {
    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;
    eventually("all copies have only the refreshed key", || {
        for level in ["ONE", "ALL"] {
            let mut client = cluster.redis_at(3, level)?;
            client.expect(&["SELECT", "sessions"])?;
            ensure!(client.expect(&["EXISTS", "ended", "HSET:0", "SET:0"])? == Reply::Integer(0));
            ensure!(matches!(client.expect(&["TTL", "refreshed"])?, Reply::Integer(1..)));
            ensure!(client.expect(&["DBSIZE"])? == Reply::Integer(1));
        }
        Ok(())
    })
}

#[test]
#[ignore = "long, idle"]
fn ten_lifetimes_of_sessions_leave_only_headers() -> Result<()> {
    const KEYS_PER_LIFETIME: u64 = 300;
    let (cluster, disks, mut client) = start(80, &[])?;
    for verb in ["SET", "HSET"] {
        let before_bytes = used_bytes(&disks[0])?;
        for lifetime in 0..10 {
            let end = Instant::now() + Duration::from_secs(LIFETIME_S);
            let keys = lifetime * KEYS_PER_LIFETIME..(lifetime + 1) * KEYS_PER_LIFETIME;
            ensure!(write(&mut client, verb, keys, 2_000)? == 0);
            std::thread::sleep(end.saturating_duration_since(Instant::now()));
        }
        if verb == "HSET" {
            flush_heads(&cluster, &mut client, u32::try_from(10 * KEYS_PER_LIFETIME)?)?;
        }
        await_space(&disks, before_bytes, 10 * KEYS_PER_LIFETIME * 2_000)?;
    }
    ensure_third_agrees(&cluster)
}

#[test]
#[ignore = "long, idle"]
fn expired_hashes_free_their_space_while_a_link_is_down() -> Result<()> {
    const HASHES: u64 = 1_500;
    let cluster = Cluster::in_namespaces(3, 3)?;
    let disks = ALL.iter().map(|&server| cluster.mount_small_disk(server, 80));
    let disks = disks.collect::<Result<Vec<_>>>()?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.set("node.log_rest_ms", 2_000);
    });
    cluster.start_founders()?;
    cluster.network().cut(&[1], &[3])?;
    let before_bytes = used_bytes(&disks[0])?;
    let mut client = cluster.redis(2)?;
    ensure!(write(&mut client, "HSET", 0..HASHES, 20_000)? == 0);
    await_space(&disks, before_bytes, HASHES * 20_000)?;
    cluster.network().heal()?;
    cluster.await_all_up(&ALL)?;
    let mut client = cluster.redis_at(3, "ALL")?;
    ensure!(eventually("all copies answer", || client.expect(&["DBSIZE"]))? == Reply::Integer(0));
    Ok(())
}

/// Comparisons skip the hashes, because each deadline is near. So server 1 never hears of the refreshes.
#[test]
#[ignore = "long"]
fn a_hash_that_is_refreshed_often_behind_a_failed_link_keeps_its_fields() -> Result<()> {
    let cluster = Cluster::in_namespaces(3, 3)?;
    cluster.configure_all(|server| {
        server.set("node.dc", format!("dc-{}", server.number));
        server.set("cluster.n", "dc-1:1,dc-2:1,dc-3:1");
        server.set("cluster.r", "LOCAL_QUORUM");
        server.set("cluster.w", "LOCAL_QUORUM");
    });
    cluster.start_founders()?;
    let call = |server, line: &str| cluster.call(server, &line.split(' ').collect::<Vec<_>>());
    call(3, "HSET k user alice cart 3")?;
    wait_until("the hash arrives", || Ok(call(1, "HLEN k")? == Reply::Integer(2)))?;
    cluster.network().cut(&[1], &[3])?;
    call(1, "EXPIRE k 4")?;
    call(1, "HSET k note x")?;
    call(1, "HSET idle note x")?;
    call(1, "EXPIRE idle 15")?;
    let refresh_until = |what, is_done: &dyn Fn() -> Result<bool>| {
        wait_until(what, || {
            ensure!(call(3, "EXPIRE k 4")? == Reply::Integer(1), "the hash is gone");
            std::thread::sleep(Duration::from_millis(300));
            is_done()
        })
    };
    let shrunk = || cluster.metric(1, "moim_collections_shrunk_total");
    refresh_until("the idle hash shrinks", &|| Ok(shrunk()? > 0.0))?;
    cluster.network().heal()?;
    refresh_until("the copies merge", &|| Ok(call(1, "HLEN k")? == Reply::Integer(3)))
}

/// Writes 60 MB of hashes, and 20 MB more after they have expired.
fn large_hashes_make_room(disk_mib: u32, settings: &[&str]) -> Result<()> {
    let (cluster, disks, mut client) = start(disk_mib, settings)?;
    let before_bytes = used_bytes(&disks[0])?;
    let written = 1_200 - write(&mut client, "HSET", 0..1_200, 50_000)?;
    ensure!(written >= 400, "only {written} sessions fit");
    await_space(&disks, before_bytes, written * 50_000)?;
    ensure!(write(&mut client, "HSET", 1_200..1_600, 50_000)? == 0, "later writes get -OOM");
    ensure_third_agrees(&cluster)
}

#[test]
#[ignore = "long, idle"]
fn expired_hashes_free_a_nearly_full_disk() -> Result<()> {
    large_hashes_make_room(80, &[])
}

#[test]
#[ignore = "long, idle"]
fn a_limited_namespace_does_not_fill_the_disks_with_expired_hashes() -> Result<()> {
    large_hashes_make_room(120, &["max_bytes=25MiB"])
}
