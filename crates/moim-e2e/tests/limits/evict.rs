//! What the clients of an evicting namespace see.

use anyhow::{Result, bail, ensure};
use moim_e2e::{Connection, Reply, eventually, step, wait_until};

use crate::limits::{
    BOUNDED, MIB, VALUE_BYTES, await_size, connect, figure, fill, memcached, run, start,
};

const SMALL_CACHE: &str = "max_bytes=1MiB,when_full=evict";

#[test]
#[ignore = "long"]
fn a_lower_limit_shrinks_a_cache_while_it_serves() -> Result<()> {
    let cluster = start("when_full=reject")?;
    let mut client = connect(&cluster, 1)?;
    run(&mut client, "CONFIG SET maxmemory 8mb maxmemory-policy allkeys-lru")?;
    fill(&mut client, 0..600)?;
    wait_until("all keys are counted", || Ok(figure(&cluster, 2, "keys")? == 600))?;
    ensure!(figure(&cluster, 2, "evictions")? == 0);

    let lowering = cluster.spawn_moim(2, &["namespace", "set", BOUNDED, "max_bytes=1MiB"])?;
    let mut next = 600;
    wait_until("the cache has shrunk", || {
        fill(&mut client, next..next + 5)?;
        run(&mut client, &format!("GET filler:{next}"))?;
        next += 5;
        Ok(figure(&cluster, 1, "bytes")? < MIB * 5 / 4)
    })?;
    lowering.wait(moim_e2e::TIMEOUT)?.successful()?;
    await_size(&cluster, MIB)?;
    wait_until("the evictions are counted", || Ok(figure(&cluster, 3, "evictions")? >= 500))?;

    let info = run(&mut client, "INFO memory")?.text().unwrap_or_default();
    ensure!(
        info.contains("maxmemory:1048576\r\n") && info.contains("maxmemory_policy:allkeys-lru"),
        "{info}"
    );
    ensure!(memcached(&cluster, "stats")?.contains("STAT limit_maxbytes 1048576"));
    let table = cluster.moim(&["namespace", "list", "--usage"])?.successful()?.stdout;
    step!("{table}");
    ensure!(table.contains("evict") && table.contains("hit ratio"), "{table}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_switch_to_reject_succeeds_only_when_all_members_have_taken_part() -> Result<()> {
    let cluster = start(SMALL_CACHE)?;
    let mut client = connect(&cluster, 1)?;
    let is_shown = |when_full: &str| {
        anyhow::Ok(cluster.json(1, &format!("/v1/namespaces/{BOUNDED}"))?["when_full"] == when_full)
    };
    fill(&mut client, 0..150)?;
    cluster.kill(&[3])?;
    let switch = cluster.moim(&["namespace", "set", BOUNDED, "when_full=reject"])?;
    ensure!(switch.stderr.contains("keys can still vanish"), "{}", switch.stderr);
    ensure!(switch.successful().is_err() && is_shown("evict")?);
    ensure!(run(&mut client, "CONFIG GET maxmemory-policy")?.to_string().contains("allkeys-lru"));

    cluster.restart(&[3])?;
    eventually("the switch has finished", || {
        run(&mut connect(&cluster, 1)?, "CONFIG SET maxmemory-policy noeviction")
    })?;
    ensure!(is_shown("reject")?);
    // The first switch may have stopped eviction above the limit, and only `--force` then starts it again.
    for (when_full, flags) in [("evict", &["--force"][..]), ("reject", &[])] {
        step!("switching to {when_full}");
        let setting = format!("when_full={when_full}");
        eventually("the command succeeds", || {
            cluster.moim(&[&["namespace", "set", BOUNDED, &setting], flags].concat())?.successful()
        })?;
        ensure!(is_shown(when_full)?);
    }
    step!("switched");
    Ok(())
}

/// Waits for a published message whose text includes `wanted`.
fn await_message(subscriber: &mut Connection, wanted: &str) -> Result<()> {
    while !subscriber.receive()?.to_string().contains(wanted) {}
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_eviction_is_announced_and_invalidates_the_caches_of_clients() -> Result<()> {
    let cluster = start(SMALL_CACHE)?;
    let (mut client, mut invalidations, mut events) =
        (connect(&cluster, 1)?, connect(&cluster, 1)?, connect(&cluster, 2)?);
    run(&mut client, "CONFIG SET notify-keyspace-events Ee")?;
    run(&mut client, "SET unused 1")?;
    run(&mut events, &format!("SUBSCRIBE __keyevent@{BOUNDED}__:evicted"))?;
    let Reply::Integer(id) = run(&mut invalidations, "CLIENT ID")? else {
        bail!("the id is no number")
    };
    run(&mut invalidations, "SUBSCRIBE __redis__:invalidate")?;
    run(&mut client, &format!("CLIENT TRACKING ON REDIRECT {id}"))?;
    run(&mut client, "GET unused")?;
    fill(&mut connect(&cluster, 3)?, 0..700)?;
    await_message(&mut events, "unused")?;
    await_message(&mut invalidations, "unused")?;
    ensure!(run(&mut client, "GET unused")? == Reply::Nil);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_returning_server_brings_back_no_old_value_and_no_part_of_a_collection() -> Result<()> {
    let cluster = start(SMALL_CACHE)?;
    let (mut client, value) = (connect(&cluster, 1)?, ".".repeat(VALUE_BYTES));
    let for_keys = |client: &mut Connection, lines: &[&str]| -> Result<Vec<Reply>> {
        let all =
            lines.iter().flat_map(|line| (0..10).map(|key| line.replace('#', &key.to_string())));
        all.map(|line| run(client, &line)).collect()
    };
    for_keys(&mut client, &["SET replaced# old", "SET deleted# old", "HSET hash# a old b old"])?;
    // This hash is large enough to be stored in pages.
    for_keys(&mut client, &[&format!("HSET paged a# {value} b# {value} c# {value}")])?;
    cluster.ensure_repair_converges(3)?;

    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    for_keys(&mut client, &["SET replaced# new", "DEL deleted#", "HDEL hash# a", "HDEL paged a#"])?;
    fill(&mut client, 0..700)?;
    await_size(&cluster, MIB)?;
    run(&mut client, "CONFIG SET maxmemory 8mb")?;
    for_keys(&mut client, &["HSET hash# c new", "HSET paged d# new"])?;

    // Every quorum now includes the server with the old values.
    cluster.kill(&[1, 2])?;
    cluster.restart(&[2, 3])?;
    cluster.await_connected(&[2, 3], 2)?;
    let mut client = connect(&cluster, 3)?;
    let values = for_keys(&mut client, &["GET replaced#", "GET deleted#"])?;
    ensure!(values.iter().all(|it| *it == Reply::Nil), "{values:?}");
    let lengths = for_keys(&mut client, &["HLEN hash#"])?;
    ensure!(lengths.iter().all(|it| *it == Reply::Integer(1)), "{lengths:?}");
    ensure!(run(&mut client, "HLEN paged")? == Reply::Integer(10));
    cluster.restart(&[1])?;
    cluster.await_all_up(&[1, 2, 3])?;
    cluster.ensure_repair_converges(3)
}

#[test]
#[ignore = "long"]
fn large_values_stay_whole_in_a_flooded_cache_with_read_leases() -> Result<()> {
    let cluster = start("max_bytes=6MiB,when_full=evict,read_leases=true")?;
    let (mut writer, mut reader) = (connect(&cluster, 1)?, connect(&cluster, 2)?);
    let fields: Vec<_> = (0..110).map(|it| format!("{it} {}", ".".repeat(VALUE_BYTES))).collect();
    let (mut whole, mut missing) = (0, 0);
    for round in 0..8 {
        run(&mut writer, &format!("HSET {{{round}}}a {}", fields.join(" ")))?;
        run(&mut writer, &format!("BITFIELD bits{round} SET u1 0 1 SET u1 900000 1"))?;
        // Every second name is in another slot.
        let name = |round| format!("{{{}}}b{round}", round / 2 * 2);
        let renamed = writer.call(&["RENAME", &format!("{{{round}}}a"), &name(round)])?;
        ensure!(renamed.is_ok() || renamed.to_string().contains("no such key"), "{renamed}");
        run(&mut writer, &format!("SET round {round}"))?;
        for earlier in 0..=round {
            for (line, count) in
                [(format!("HLEN {}", name(earlier)), 110), (format!("BITCOUNT bits{earlier}"), 2)]
            {
                match run(&mut reader, &line)? {
                    Reply::Integer(0) => missing += 1,
                    Reply::Integer(found) if found == count => whole += 1,
                    part => bail!("{line}: {part}"),
                }
                let seen = run(&mut reader, "GET round")?;
                ensure!(seen == Reply::Nil || seen.text() == Some(round.to_string()), "{seen}");
            }
        }
        fill(&mut writer, 200 * round..200 * (round + 1))?;
    }
    ensure!(whole > 0 && missing > 0, "{whole} values were found, and {missing} were not");
    await_size(&cluster, 6 * MIB)?;
    cluster.ensure_repair_converges(3)
}
