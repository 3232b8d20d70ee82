//! A server stays near its memory budget, whatever its clients send.

mod requests;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, eventually, needs, step};

use self::requests::{LARGE_READS, LARGE_WRITES};
use crate::environment::create_cgroup;

fn start(cluster: &Cluster, budget_bytes: u64) -> Result<()> {
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.serve_memcached();
        server.set("node.memory_bytes", budget_bytes);
    });
    cluster.start_founders()?;
    requests::fill(cluster)
}

fn info_bytes(cluster: &Cluster, server: u16, field: &str) -> Result<u64> {
    let mut client = moim_e2e::Connection::open(cluster.addresses(server).cluster)?;
    let text = client.expect(&["INFO", "memory"])?.text().unwrap_or_default();
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    Ok(value.context(field.to_owned())?.parse()?)
}

/// The highest memory of a server so far, without the program's file, which the kernel can evict.
pub(crate) fn peak_bytes(cluster: &Cluster, server: u16) -> Result<u64> {
    let program_bytes = info_bytes(cluster, server, "moim_memory_program")?;
    Ok(info_bytes(cluster, server, "used_memory_peak")? - program_bytes)
}

#[test]
#[ignore = "long"]
fn many_different_lifetimes_stay_near_the_budget_or_the_doctor_names_them() -> Result<()> {
    const BUDGET_BYTES: u64 = 128 << 20;
    let cluster = Cluster::with_shards(1, 1)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.set("node.memory_bytes", BUDGET_BYTES);
    });
    cluster.start_founders()?;
    let mut client = cluster.redis(1)?;
    for batch in 0..1_100 {
        for number in 0..1_000 {
            // From ten minutes to a month, evenly over the logarithm.
            let seconds = format!("{:.0}", 600.0 * 4_320_f64.powf(fastrand::f64()));
            client.send(&command(&["SET", &format!("{batch}:{number}"), "v", "EX", &seconds]))?;
        }
        for _ in 0..1_000 {
            ensure!(client.receive()?.is_ok());
        }
        let bytes = peak_bytes(&cluster, 1)?;
        if bytes > BUDGET_BYTES / 2 * 3 {
            let report = cluster.moim(&["doctor"])?.stdout;
            ensure!(report.contains("Merkle trees"), "the server has taken {bytes}: {report}");
            break;
        }
    }
    let index_bytes = cluster.status(1)?["local"]["index_bytes"].as_f64();
    ensure!(index_bytes > Some(cluster.metric(1, "moim_tree_bytes")?), "{index_bytes:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_doctor_names_the_trees_of_many_databases_when_they_exceed_the_budget() -> Result<()> {
    const BUDGET_BYTES: u64 = 64 << 20;
    let cluster = Cluster::with_shards(1, 1)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.set("node.memory_bytes", BUDGET_BYTES);
    });
    cluster.start_founders()?;
    let mut client = cluster.redis(1)?;
    for batch in 0..1_000 {
        client.expect(&["SELECT", &(batch % 16).to_string()])?;
        for number in 0..1_000 {
            let seconds = fastrand::u32(86_400..172_800).to_string();
            client.send(&command(&["SET", &format!("{batch}:{number}"), "v", "EX", &seconds]))?;
        }
        for _ in 0..1_000 {
            ensure!(client.receive()?.is_ok());
        }
        if batch % 16 == 15 {
            let report = cluster.moim(&["doctor"])?.stdout;
            if report.contains("The largest measured part is the Merkle trees") {
                step!("{report}");
                return Ok(());
            }
        }
    }
    let bytes = cluster.resident_bytes(1)?;
    ensure!(bytes <= BUDGET_BYTES / 2 * 3, "the server takes {bytes}, and the trees are not named");
    Ok(())
}

#[test]
#[ignore = "long"]
fn reads_of_more_than_the_budget_stay_near_it() -> Result<()> {
    const BUDGET_BYTES: u64 = 128 << 20;
    let cluster = Cluster::new(3)?;
    start(&cluster, BUDGET_BYTES)?;
    for (name, request) in LARGE_READS {
        step!("{name}");
        request(&cluster).context(name)?;
        for server in 1..=3 {
            let bytes = peak_bytes(&cluster, server)?;
            ensure!(bytes <= BUDGET_BYTES / 2 * 3, "{name}: server {server} has taken {bytes}");
        }
    }
    eventually("INFO accounts for the size of the process", || {
        let resident = info_bytes(&cluster, 1, "used_memory_rss")?;
        let used = info_bytes(&cluster, 1, "used_memory")?;
        ensure!(resident.abs_diff(used) <= BUDGET_BYTES / 3, "{used} of {resident} bytes");
        Ok(())
    })
}

#[test]
#[ignore = "release"]
fn each_large_write_stays_near_the_budget() -> Result<()> {
    const BUDGET_BYTES: u64 = 128 << 20;
    for (name, request) in LARGE_WRITES {
        let cluster = Cluster::start_with(3, |server| {
            server.long_timeouts();
            server.set("node.memory_bytes", BUDGET_BYTES);
        })?;
        request(&cluster).context(name)?;
        for server in 1..=3 {
            let bytes = peak_bytes(&cluster, server)?;
            step!("{name}: server {server} has taken {} MiB", bytes >> 20);
            ensure!(bytes <= BUDGET_BYTES / 2 * 3, "{name}: server {server} has taken {bytes}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_small_server_accepts_a_transaction_near_the_limit() -> Result<()> {
    requests::write_large_transaction(&Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 128 << 20);
    })?)
}

fn variable(name: &str, default: u64) -> Result<u64> {
    std::env::var(name).map_or(Ok(default), |text| text.parse().context(name.to_owned()))
}

/// The CPU time that all servers have used, in seconds.
fn cpu_s(cluster: &Cluster) -> Result<f64> {
    (1..=3).map(|server| cluster.metric(server, "moim_process_cpu_seconds_total")).sum()
}

/// `MOIM_E2E_MEMORY_SECONDS` sets the length, and `MOIM_E2E_MEMORY_MIB` the budget. Every request runs at least once.
#[test]
#[ignore = "release, idle"]
fn servers_survive_mixed_load_under_a_limit_of_one_and_a_half_budgets() -> Result<()> {
    /// The load pauses so that all servers together use about this many cores.
    const CORES: f64 = 0.25;
    needs::root()?;
    let length = Duration::from_secs(variable("MOIM_E2E_MEMORY_SECONDS", 1_200)?);
    let budget_bytes = variable("MOIM_E2E_MEMORY_MIB", 256)? << 20;
    let cluster = Cluster::new(3)?;
    for server in 1..=3 {
        let group = create_cgroup(&cluster, server, budget_bytes / 2 * 3)?;
        let script = format!("echo $$ >{}/cgroup.procs && exec \"$0\" \"$@\"", group.display());
        cluster.configure(server, |it| it.wrapper = vec!["sh".into(), "-c".into(), script]);
    }
    start(&cluster, budget_bytes)?;
    let began = Instant::now();
    let first_cpu_s = cpu_s(&cluster)?;
    let all = [&LARGE_READS[..], &LARGE_WRITES].concat();
    for (round, &(name, request)) in all.iter().cycle().enumerate() {
        if round >= all.len() && began.elapsed() >= length {
            break;
        }
        std::thread::scope(|scope| {
            let ordinary = scope.spawn(|| requests::send_ordinary(&cluster, round));
            request(&cluster)?;
            ordinary.join().expect("the client does not panic")
        })
        .context(name)?;
        ensure!(cluster.running().len() == 3, "a server was killed during: {name}");
        let mib = [1, 2, 3].map(|server| cluster.resident_bytes(server).unwrap_or(0) >> 20);
        let peaks = [1, 2, 3].map(|server| peak_bytes(&cluster, server).unwrap_or(0) >> 20);
        step!("{name}: the servers take {mib:?} MiB, and their data has taken up to {peaks:?}");
        let due = Duration::from_secs_f64((cpu_s(&cluster)? - first_cpu_s) / CORES);
        std::thread::sleep(due.min(length).saturating_sub(began.elapsed()));
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_small_write_succeeds_while_one_large_value_fills_the_disk_queue() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 64 << 20);
    })?;
    cluster.slow_disks("commit=2000ms")?;
    let value = "v".repeat(5_000_000);
    std::thread::scope(|scope| {
        let large = scope.spawn(|| cluster.put(1, "/v1/kv/0/large", &value));
        moim_e2e::wait_until("the value waits for the disk", || {
            Ok(large.is_finished() || cluster.metric(2, "moim_unsynced_bytes")? > 5e6)
        })?;
        let small = cluster.put(2, "/v1/kv/0/small", "v")?;
        ensure!(small.status == 204, "{}", small.text());
        ensure!(large.join().expect("the client does not panic")?.status == 204);
        Ok(())
    })
}
