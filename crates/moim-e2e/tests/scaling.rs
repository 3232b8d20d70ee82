//! The cluster grows and shrinks under load, by command or through `moim autoscale`.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::Signal;
use moim_e2e::{
    Cluster, Server, TIMEOUT, Workload, Writer, eventually, eventually_within, step, wait_until,
    wait_until_within,
};

/// Keys of 2 KB. With this many, moving a server's share takes seconds.
const KEYS: u32 = 20_000;
const RESIZE_TIMEOUT: Duration = Duration::from_mins(10);

/// Runs `change` while clients write through servers 1 and 2 and read each write back. No request
/// may fail, no read may be stale, and all servers must return every write afterwards.
fn under_load(cluster: &Cluster, change: impl FnOnce() -> Result<()>) -> Result<()> {
    let writer = Writer::start(cluster, &[1, 2], checked_load());
    writer.await_writes(100)?;
    change()?;
    let written = writer.finish()?;
    written.ensure_no_errors()?;
    written.verify(cluster, &cluster.running())
}

fn checked_load() -> Workload {
    Workload { prefix: "checked", keys: 100, read_back: true, ..Workload::default() }
}

#[test]
#[ignore = "long"]
fn three_servers_become_six_and_three_again() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let before = Writer::fill(&cluster, &[1, 2], Workload { keys: KEYS, ..Workload::default() })?;
    under_load(&cluster, || {
        for server in [4, 5, 6] {
            cluster.join(&[server])?;
            let port = cluster.addresses(server).cluster.port().to_string();
            wait_until("CLUSTER SLOTS names the new server", || {
                Ok(cluster.call(1, &["CLUSTER", "SLOTS"])?.to_string().contains(&port))
            })?;
        }
        [5, 3, 6].into_iter().try_for_each(|server| cluster.leave(server))
    })?;
    cluster.await_stable_ring(&[1, 2, 4], 3)?;
    before.verify(&cluster, &[1, 2, 4])
}

/// The bytes that a server has received in moves, or read for other servers.
const REFILL_BYTES: &str = "moim_background_bytes_total{reason=\"refill\"}";

fn grow_and_shrink(keys: u32, stages: &[RangeInclusive<u16>]) -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.fill(keys.into())?;
    let (mut moved, mut minimum) = (0.0, 0.0);
    let mut measure = |last: u16, change: &(dyn Fn() -> Result<()> + Sync)| {
        moved += moved_bytes(&cluster, last, change)?;
        // One server's share of three copies, at 2,130 bytes for a key, its value and its header.
        minimum += f64::from(keys) * 2_130.0 * 3.0 / f64::from(last);
        Ok(())
    };
    let mut received = 0.0;
    for mut servers in stages.iter().cloned() {
        let join = |server| {
            measure(server, &|| cluster.join(&[server]))?;
            received += cluster.metric(server, REFILL_BYTES)?;
            Ok(())
        };
        under_load(&cluster, || servers.try_for_each(join))?;
        ensure_even_work(&cluster, keys)?;
    }
    let mut added = stages.iter().cloned().flatten().rev();
    under_load(&cluster, || added.try_for_each(|it| measure(it, &|| cluster.leave(it))))?;
    cluster.await_stable_ring(&[1, 2, 3], 3)?;
    let of_joins = received / (minimum / 2.0);
    step!("{:.2} times the minimum was counted, and joins received {of_joins:.2}", moved / minimum);
    ensure!((0.85..=1.15).contains(&of_joins));
    // A source also reads the edges of other partitions. Sending each value twice would exceed 2.
    ensure!((0.85..=1.75).contains(&(moved / minimum)));
    Ok(())
}

#[test]
#[ignore = "long"]
fn growing_to_five_servers_moves_little_data_and_spreads_the_work() -> Result<()> {
    grow_and_shrink(5_000, std::slice::from_ref(&(4..=5)))
}

#[test]
#[ignore = "release, alone"]
fn growing_to_twelve_servers_moves_little_data_and_spreads_the_work() -> Result<()> {
    grow_and_shrink(KEYS, &[4..=6, 7..=12])
}

/// Runs `change`, in which the server `last` joins or leaves. Returns the bytes that all servers have copied.
fn moved_bytes(
    cluster: &Cluster,
    last: u16,
    change: impl FnOnce() -> Result<()> + Send,
) -> Result<f64> {
    let of = |server| cluster.metric(server, REFILL_BYTES);
    let of_others = || (1..last).map(of).sum::<Result<f64>>();
    let mut of_last = of(last).unwrap_or(0.0);
    let before = of_others()? + of_last;
    thread::scope(|scope| {
        // A server exits when it has left, so its counter is read during the change.
        let change = scope.spawn(change);
        while !change.is_finished() {
            thread::sleep(Duration::from_millis(100));
            of_last = of(last).unwrap_or(of_last);
        }
        change.join().expect("the change does not panic")
    })?;
    // The sender and the receiver both count each byte.
    Ok((of_others()? + of_last - before) / 2.0)
}

/// Under uniform writes, the busiest replica may get at most 5 % more requests than the mean.
fn ensure_even_work(cluster: &Cluster, keys: u32) -> Result<()> {
    let requests = || -> Result<Vec<f64>> {
        let of = |server| cluster.metric(server, "moim_replica_requests_total");
        cluster.running().into_iter().map(of).collect()
    };
    let before = requests()?;
    // This writes every key once, so the result does not depend on the machine's speed.
    cluster.fill(keys.into())?;
    let each: Vec<f64> = requests()?.iter().zip(before).map(|(now, before)| now - before).collect();
    let mean = each.iter().sum::<f64>() / f64::from(u16::try_from(each.len())?);
    ensure!(each.iter().all(|count| *count <= 1.05 * mean), "requests for each server: {each:?}");
    Ok(())
}

fn double_the_servers(founders: u16, keys: u64) -> Result<()> {
    let cluster = Cluster::start_with(founders, |server| {
        server.long_timeouts();
        // An idle server soon flushes its memory table and compacts.
        server.set("node.log_rest_ms", 2_000);
    })?;
    cluster.fill(keys)?;
    // The keys of the load must count in the quota too.
    Writer::fill(&cluster, &[1, 2], checked_load())?;
    let mut last = 0;
    let total = eventually("the tables stop changing", || {
        thread::sleep(Duration::from_secs(10));
        let total = table_bytes(&cluster)?.iter().sum();
        ensure!(std::mem::replace(&mut last, total) == total, "{total} bytes");
        Ok(total)
    })?;
    // Each server starts at 80 % of a quota, and may miss its target by 2 % of the quota.
    let quota = total / u64::from(founders) * 100 / 80;
    let await_use = |percent: u64| {
        eventually_within(RESIZE_TIMEOUT, &format!("each server uses {percent} %"), || {
            let used: Vec<u64> =
                table_bytes(&cluster)?.iter().map(|it| it * 1_000 / quota).collect();
            ensure!(used.iter().all(|it| it.abs_diff(percent * 10) <= 20), "per mille: {used:?}");
            step!("per mille of the quota: {used:?}");
            Ok(())
        })
    };
    await_use(80)?;
    under_load(&cluster, || {
        (founders + 1..=2 * founders).try_for_each(|server| cluster.join(&[server]))
    })?;
    await_use(40)
}

#[test]
#[ignore = "long"]
fn doubling_three_servers_halves_the_disk_use_of_each() -> Result<()> {
    // A founder keeps over 1 MB that a join does not halve, such as its manifest and the journal of its trees.
    // With fewer keys, that exceeds the tolerance.
    double_the_servers(3, 100_000)
}

#[test]
#[ignore = "release, alone"]
fn doubling_the_servers_halves_the_disk_use_of_each() -> Result<()> {
    double_the_servers(5, 200_000)
}

/// The size of each server's tables. The commit log does not grow with the data, so it is left out.
fn table_bytes(cluster: &Cluster) -> Result<Vec<u64>> {
    let bytes_in = |directory: &Path| {
        // A compaction may delete a file after it was listed.
        let sizes = fs::read_dir(directory)?.filter_map(|it| Some(it.ok()?.metadata().ok()?.len()));
        Ok(sizes.sum())
    };
    let of = |server| bytes_in(&cluster.directory(server).join("data/tables"));
    cluster.running().into_iter().map(of).collect()
}

#[test]
#[ignore = "long, alone"]
fn autoscale_adds_servers_under_load_and_removes_them_afterwards() -> Result<()> {
    let cluster = Cluster::new(3)?;
    cluster.configure_all(Server::long_timeouts);
    cluster.start_with_moim_dev()?;
    let policy = "dev_dir = 'moim-data'
        servers_max = 5
        processors_percent_max = 0
        disk_percent_max = 0
        operations_per_second_min = 120
        operations_per_second_max = 350
        sample_every_ms = 500
        add_after_ms = 3000
        remove_after_ms = 6000
        cool_down_ms = 3000";
    cluster.write_file("policy.toml", policy)?;
    let mut scaler = cluster.spawn_moim(1, &["autoscale", "--policy", "policy.toml"])?;
    let await_members = |members: u16| {
        wait_until_within(RESIZE_TIMEOUT, &format!("there are {members} members"), || {
            let status = cluster.status(1)?;
            Ok(status["nodes"] == members && status["ring_change"].is_null())
        })
    };
    // The checking clients stay below the policy's minimum load.
    let pause = Duration::from_millis(600);
    let workload = Workload { clients: 2, pause, read_back: true, ..Workload::default() };
    let writer = Writer::start(&cluster, &[1, 2], workload);
    cluster.fill(5_000)?;
    // By the policy, this rate is too high for four servers but not for five.
    let load = cluster.spawn_bench(5_000, &["--rate", "1600", "--duration", "20m"])?;
    let resized = await_members(5).and_then(|()| {
        drop(load);
        await_members(3)
    });
    step!("{}", scaler.stdout()?);
    resized?;

    let written = writer.stop()?;
    written.ensure_no_errors()?;
    written.verify(&cluster, &[1, 2, 3])?;
    scaler.signal(Signal::INT)?;
    scaler.wait(TIMEOUT)?.successful().map(drop)
}

#[test]
#[ignore = "long, alone"]
fn ring_changes_end_although_servers_are_killed() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let written = Writer::fill(&cluster, &[1, 2], Workload { keys: KEYS, ..Workload::default() })?;
    let await_moving = |server| {
        wait_until("data is moving", || Ok(cluster.ring_change(server)?["stage"] == "moving"))
    };
    let crash = |server| cluster.kill(&[server]).and_then(|()| cluster.restart(&[server]));

    step!("the joining server is killed, so its join is rolled back");
    cluster.launch(4)?;
    await_moving(1)?;
    cluster.kill(&[4])?;
    cluster.await_stable_ring(&[1, 2, 3], 3)?;

    step!("an owner crashes during a join");
    cluster.launch(5)?;
    await_moving(1)?;
    crash(3)?;
    cluster.await_stable_ring(&[1, 2, 3, 5], 4)?;

    step!("an owner crashes while another server leaves");
    cluster.moim(&["node", "leave", &cluster.node_id(3)?, "--detach"])?.successful()?;
    await_moving(1)?;
    crash(2)?;
    cluster.await_stable_ring(&[1, 2, 5], 3)?;
    cluster.await_exit(3)?;

    step!("the server that was asked for a join crashes");
    cluster.configure(6, |server| server.join = vec![cluster.addresses(1).peer]);
    cluster.launch(6)?;
    await_moving(2)?;
    crash(1)?;
    cluster.await_stable_ring(&[1, 2, 5, 6], 4)?;

    change_on_both_sides_of_a_cut(&cluster)?;
    written.verify(&cluster, &[1, 2])
}

/// Server 1 is cut off and asked for one change, and the others are asked for another.
fn change_on_both_sides_of_a_cut(cluster: &Cluster) -> Result<()> {
    let (id, version) = (cluster.node_id(1)?, cluster.ring_change(1)?["version"].clone());
    cluster.cut(1)?;
    cluster.moim_at(1, &["node", "weight", &id, "50", "--detach", "--force"])?.successful()?;
    cluster.launch(7)?;
    wait_until("the join says what it waits for", || {
        Ok(cluster.ring_change(2)?["waits_for"].as_str().is_some_and(|it| it.contains("down")))
    })?;
    ensure!(cluster.ring_change(1)?["version"] == version, "a minority changed the ring");
    cluster.heal()?;
    eventually("the weight has changed", || {
        let members = cluster.members(2)?;
        members.iter().find(|it| it["node"] == id && it["weight"] == 50).context("not yet")?;
        Ok(())
    })?;
    cluster.await_stable_ring(&[1, 2, 5, 6, 7], 5)
}
