//! Large collections in imports and restores that are killed, repeated or slowed down.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::{Cluster, Connection, Reply, Server, step, wait_until_within};

use crate::import::redis::Redis;
use crate::import::sources::while_repeating;
use crate::import::{await_following, import, start_import};

const PATIENCE: Duration = Duration::from_mins(20);

fn write_list(cluster: &Cluster, items: i64) -> Result<()> {
    let mut row = r#"{"key": "jobs", "type": "list", "value": ["0""#.to_owned();
    (1..items).try_for_each(|item| write!(row, ",\"{item}\""))?;
    cluster.write_file("list.jsonl", row + "]}\n").map(drop)
}

/// Checks that `jobs` has the numbers from 0 in order.
fn ensure_list(connection: &mut Connection, items: i64) -> Result<()> {
    let length = connection.expect(&["LLEN", "jobs"])?;
    ensure!(length == Reply::Integer(items), "the list has {length} items");
    for first in (0..items).step_by(50_000) {
        let end = items.min(first + 50_000);
        let found =
            connection.expect(&["LRANGE", "jobs", &first.to_string(), &(end - 1).to_string()])?;
        let expected = (first..end).map(|item| Reply::from(&*item.to_string())).collect();
        ensure!(found == Reply::Array(expected), "the items from {first} differ");
    }
    Ok(())
}

/// Kills a command as soon as a new cluster has stored the first part of a key.
fn kill_after_first_part(cluster: &Cluster, mut command: Background) -> Result<()> {
    wait_until_within(PATIENCE, "a part is stored", || {
        Ok(stored_bytes(cluster)? > 0.0 || !command.is_running()?)
    })
}

/// The bytes that server 1 stores for the namespace 0, including unfinished values.
fn stored_bytes(cluster: &Cluster) -> Result<f64> {
    cluster.metric(1, r#"moim_namespace_stored_bytes{namespace="0"}"#)
}

#[test]
#[ignore = "long"]
fn a_key_keeps_its_value_when_its_import_or_restore_and_all_servers_are_killed() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let item = "j".repeat(100_000);
    for _ in 0..180 {
        cluster.redis(1)?.expect(&["RPUSH", "jobs", &item])?;
    }
    let start = |line: &str| cluster.spawn_moim(1, &line.split(' ').collect::<Vec<_>>());
    let run = |line: &str| start(line)?.wait(PATIENCE)?.successful();
    run("export --to jobs.jsonl")?;
    run("backup create --to backup -n 0")?;
    for command in [
        "import --state-dir state --from jobs.jsonl",
        "backup restore --from backup -n 0 --key jobs --replace",
    ] {
        cluster.redis(1)?.expect(&["DEL", "jobs"])?;
        cluster.redis(1)?.expect(&["RPUSH", "jobs", "0"])?;
        wait_until_within(PATIENCE, "only the short list is stored", || {
            Ok(stored_bytes(&cluster)? < 1e5)
        })?;
        cluster.slow_disks("commit=500ms")?;
        let mut running = start(command)?;
        wait_until_within(PATIENCE, "two parts are stored", || {
            running.ensure_running()?;
            Ok(stored_bytes(&cluster)? > 2e6)
        })?;
        drop(running);
        cluster.slow_disks("")?;
        cluster.kill(&[1, 2, 3])?;
        cluster.start_founders()?;

        step!("after `{command}`, clients and exports see only the old value");
        cluster.redis(2)?.expect(&["RPUSH", "jobs", "1"])?;
        ensure_list(&mut cluster.redis(3)?, 2)?;
        ensure!(cluster.call(2, &["KEYS", "*"])? == Reply::Array(vec!["jobs".into()]));
        ensure!(cluster.call(2, &["DBSIZE"])? == Reply::Integer(1));
        ensure!(run("export")?.json()?["value"] == r#"["0","1"]"#);

        run(command)?;
        ensure!(cluster.call(3, &["LLEN", "jobs"])? == Reply::Integer(180));
        ensure!(cluster.call(3, &["TTL", "jobs"])? == Reply::Integer(-1));
        wait_until_within(PATIENCE, "the replicas are equal", || {
            cluster.has_equal_replicas("jobs")
        })?;
    }
    Ok(())
}

/// The list is too long for a copy in one write, so its staging key must be renamed.
#[test]
#[ignore = "long"]
fn a_long_list_replaces_a_value_in_a_consistent_namespace() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.flag("--namespace", "1:mode=consistent,slots=one");
    })?;
    let mut connection = cluster.redis(2)?;
    connection.expect(&["SELECT", "1"])?;
    connection.expect(&["SET", "jobs", "old"])?;
    write_list(&cluster, 140_000)?;
    start_import(&cluster, "list.jsonl", "-n 1")?.wait(PATIENCE)?.successful()?;
    ensure_list(&mut connection, 140_000)
}

fn move_a_hash_through_each_format(megabytes: u64) -> Result<()> {
    const MEMORY_MIB_MAX: u64 = 128;
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let source = Redis::start(&cluster, 10, "--rdbcompression no")?;
    let script =
        "for field = 1, ARGV[1] * 50 do redis.call('HSET', 'h', field, field .. ARGV[2]) end";
    source.connect()?.expect(&[
        "EVAL",
        script,
        "0",
        &megabytes.to_string(),
        &".".repeat(20_000),
    ])?;
    let run = |line: String| -> Result<()> {
        let (mut command, mut peak_mib) =
            (cluster.spawn_moim(1, &line.split(' ').collect::<Vec<_>>())?, 0);
        wait_until_within(PATIENCE, "the command has ended", || {
            peak_mib = command.peak_memory_mib().unwrap_or(peak_mib);
            Ok(!command.is_running()?)
        })?;
        command.wait(PATIENCE)?.successful()?;
        step!("`{line}` has used {peak_mib} MiB");
        ensure!((1..=MEMORY_MIB_MAX).contains(&peak_mib), "`{line}` has used {peak_mib} MiB");
        Ok(())
    };
    let (import, url) = ("import --state-dir state --from", source.url());
    run(format!("{import} {url}"))?;
    for (format, from, to) in [("jsonl", 0, 1), ("csv", 1, 2)] {
        run(format!("export -n {from} --to all.{format}"))?;
        run(format!("{import} all.{format} -n {to}"))?;
    }
    // With compression, a short reply to DUMP holds the whole hash.
    source.run("CONFIG SET rdbcompression yes")?;
    run(format!("{import} {url} -n 2 --verify"))?;
    run("export -n 2 --to all.parquet".to_owned())
}

#[test]
#[ignore = "long"]
fn a_hash_of_ten_megabytes_moves_from_redis_through_each_format() -> Result<()> {
    move_a_hash_through_each_format(10)
}

#[test]
#[ignore = "release, alone"]
fn a_large_hash_moves_from_redis_through_each_format_in_little_memory() -> Result<()> {
    move_a_hash_through_each_format(
        std::env::var("MOIM_E2E_COLLECTION_MB").map_or(Ok(200), |it| it.parse())?,
    )
}

#[test]
#[ignore = "long"]
fn a_killed_import_of_a_large_list_is_repeated_at_once_and_no_reader_sees_a_part() -> Result<()> {
    const ITEMS: i64 = 100_000;
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    write_list(&cluster, ITEMS)?;
    kill_after_first_part(&cluster, start_import(&cluster, "list.jsonl", "")?)?;
    let mut again = start_import(&cluster, "list.jsonl", "")?;
    wait_until_within(PATIENCE, "the import ends", || {
        let length = cluster.call(1, &["LLEN", "jobs"])?;
        ensure!(matches!(length, Reply::Integer(0 | ITEMS)), "a reader saw {length} items");
        Ok(!again.is_running()?)
    })?;
    again.wait(PATIENCE)?.successful()?;
    ensure_list(&mut cluster.redis(1)?, ITEMS)
}

#[test]
#[ignore = "long"]
fn a_resumed_import_deletes_an_unfinished_key_that_the_source_has_deleted() -> Result<()> {
    // Without paging, the parts go to the key itself and do not expire.
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.set("node.paged_collection_bytes", 1_u64 << 40);
    })?;
    let source = Redis::start(&cluster, 10, "")?;
    let script = "for item = 1, 100000 do redis.call('RPUSH', 'jobs', item) end";
    source.connect()?.expect(&["EVAL", script, "0"])?;
    // With --follow, the import cannot finish before the kill.
    kill_after_first_part(&cluster, start_import(&cluster, &source.url(), "--follow")?)?;
    source.run("DEL jobs")?;
    start_import(&cluster, &source.url(), "")?.wait(PATIENCE)?.successful()?;
    wait_until_within(moim_e2e::TIMEOUT, "the key is gone", || {
        Ok(cluster.call(1, &["DBSIZE"])? == Reply::Integer(0))
    })
}

#[test]
#[ignore = "long"]
fn readers_always_see_a_whole_sorted_set_while_its_source_changes() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let source = Redis::start(&cluster, 10, "")?;
    let script = "for member = 1, 140000 do redis.call('ZADD', 'board', member, member) end";
    source.connect()?.expect(&["EVAL", script, "0"])?;
    let mut following = start_import(&cluster, &source.url(), "--follow")?;
    await_following(&mut following)?;
    while_repeating(&source, "ZINCRBY board 1 7", || {
        let mut scores = std::collections::BTreeSet::new();
        wait_until_within(PATIENCE, "three changes have arrived", || {
            let members = cluster.call(2, &["ZCARD", "board"])?;
            ensure!(members == Reply::Integer(140_000), "a reader saw {members} members");
            scores.insert(cluster.call(2, &["ZSCORE", "board", "7"])?.to_string());
            Ok(scores.len() > 3)
        })
    })?;
    crate::import::cut_over(following)?;
    import(&cluster, &source.url(), "--verify")?.successful().map(drop)
}

/// Fills a stream until it is rejected, and then makes as many entries pending as the server allows. Paging must be off.
fn fill_stream(connection: &mut Connection) -> Result<()> {
    connection.expect(&["XGROUP", "CREATE", "events", "group", "0", "MKSTREAM"])?;
    let add = "for _ = 1, tonumber(ARGV[2]) do redis.call('XADD', KEYS[1], '*', 'f', ARGV[1]) end";
    let value = "x".repeat(1_000);
    for count in ["2000", "100", "1"] {
        loop {
            let reply = connection.call(&["EVAL", add, "1", "events", &value, count])?;
            match reply.error_code() {
                None => {}
                Some("OOM") => break,
                Some(_) => anyhow::bail!("{reply}"),
            }
        }
    }
    let read =
        ["XREADGROUP", "GROUP", "group", "reader", "COUNT", "2000", "STREAMS", "events", ">"];
    step!("the entries are delivered");
    loop {
        let reply = connection.call(&read)?;
        if reply == Reply::Nil || reply.error_code() == Some("OOM") {
            return Ok(());
        }
        ensure!(reply.error().is_none(), "{reply}");
    }
}

/// The counters, the groups and the pending entries of the stream.
fn describe_stream(connection: &mut Connection) -> Result<[Reply; 3]> {
    Ok([
        connection.expect(&["XINFO", "STREAM", "events"])?,
        connection.expect(&["XINFO", "GROUPS", "events"])?,
        connection.expect(&["XPENDING", "events", "group"])?,
    ])
}

#[test]
#[ignore = "long"]
fn a_stream_above_the_memory_limit_is_restored() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.set("node.paged_collection_bytes", 1_u64 << 40);
        server.set("node.memory_bytes", 64 << 20);
    })?;
    let mut connection = cluster.redis(1)?;
    fill_stream(&mut connection)?;
    let before = describe_stream(&mut connection)?;
    cluster
        .spawn_moim(1, &["backup", "create", "--to", "backups"])?
        .wait(PATIENCE)?
        .successful()?;
    connection.expect(&["DEL", "events"])?;
    let restore = ["backup", "restore", "--from", "backups"];
    cluster.spawn_moim(1, &restore)?.wait(PATIENCE)?.successful()?;
    ensure!(describe_stream(&mut connection)? == before);
    Ok(())
}

/// The list is in a consistent namespace, and the stream in an available one. Each server is a data centre.
fn restore_across_a_delay(items: i64, memory_bytes: u64, backup_rate: &str) -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", memory_bytes);
        server.set("node.paged_collection_bytes", 1_u64 << 40);
        server.set("node.dc", format!("dc-{}", server.number));
        server.set("node.far_delay_ms", 75);
        server.flag("--namespace", "1:mode=consistent,slots=one");
    })?;
    let select = |database: &str| {
        let mut connection = cluster.redis(1)?;
        connection.expect(&["SELECT", database])?;
        anyhow::Ok(connection)
    };
    let run = |words: &[&str]| cluster.spawn_moim(1, words)?.wait(PATIENCE)?.successful();
    step!("the list is imported");
    write_list(&cluster, items)?;
    start_import(&cluster, "list.jsonl", "-n 1")?.wait(PATIENCE)?.successful()?;
    step!("the stream is filled");
    fill_stream(&mut select("0")?)?;
    let before = describe_stream(&mut select("0")?)?;
    step!(
        "the stream has {} entries; both are backed up",
        select("0")?.expect(&["XLEN", "events"])?
    );
    let create = ["backup", "create", "--to", "backups"];
    for files in [1, 2] {
        step!("the backup is killed after {files} files");
        // Reading the files back at this rate keeps the command running.
        let slow = [&create[..], &["--verify", "--bytes-per-second", backup_rate]].concat();
        let mut running = cluster.spawn_moim(1, &slow)?;
        wait_until_within(PATIENCE, "a file is stored", || {
            let stored = std::fs::read_dir(cluster.root().join("backups/data"))
                .into_iter()
                .flatten()
                .flatten();
            let is_stored = stored.filter(|it| it.path().extension().is_none()).count() >= files;
            if !is_stored {
                running.ensure_running()?;
            }
            Ok(is_stored)
        })?;
    }
    run(&create)?;
    select("0")?.expect(&["DEL", "events"])?;
    select("1")?.expect(&["DEL", "jobs"])?;

    let restore = ["backup", "restore", "--from", "backups"];
    for namespace in ["0", "1"] {
        step!("the restore is killed while it writes the namespace {namespace}");
        let mut running = cluster.spawn_moim(1, &restore)?;
        wait_until_within(PATIENCE, "a part is stored", || {
            running.ensure_running()?;
            let summary = cluster.get(1, &format!("/v1/fingerprints/{namespace}"))?;
            Ok(summary.status == 200 && summary.json()?["values"] != 0)
        })?;
    }
    step!("the restore finishes");
    run(&restore)?;
    step!("the keys are compared");
    ensure!(describe_stream(&mut select("0")?)? == before);
    ensure_list(&mut select("1")?, items)
}

#[test]
#[ignore = "long, idle"]
fn a_list_and_a_full_stream_are_restored_across_a_delay_with_two_kills() -> Result<()> {
    restore_across_a_delay(50_000, 64 << 20, "150KB")
}

#[test]
#[ignore = "release, alone"]
fn a_million_items_and_a_full_stream_are_restored_across_a_delay_with_two_kills() -> Result<()> {
    restore_across_a_delay(1_000_000, 800 << 20, "3MB")
}
