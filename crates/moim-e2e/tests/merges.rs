//! Elements, removals, deadlines, bitmaps and sketches merge after a split. A wrong clock removes no key.
//!
//! A split drops packets between network namespaces, so it needs root.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Reply, Server, eventually, eventually_within, wait_until_within};

const ALL: [u16; 5] = [1, 2, 3, 4, 5];

/// The lifetime of the keys that one side refreshes, in seconds. The servers must notice the split within this time.
const LIFETIME_S: u64 = 60;

/// Long enough for a server to reclaim a value that has expired by its clock, if nothing prevents that.
const RECLAIM_TIME: Duration = Duration::from_secs(75);

/// Runs commands that are separated by semicolons, and returns their replies. `@` stands for the keys' hash tag.
fn run(cluster: &Cluster, server: u16, commands: &str) -> Result<String> {
    let (mut client, mut replies) = (cluster.redis(server)?, Vec::new());
    for command in commands.replace('@', "{tag}").split("; ") {
        if let Some(key) = command.strip_prefix("HTTP-DELETE {tag}") {
            let response =
                cluster.http(server, "DELETE", &format!("/v1/kv/0/%7Btag%7D{key}"), "")?;
            ensure!(response.status == 204, "{response:?}");
            continue;
        }
        replies.push(match client.expect(&command.split(' ').collect::<Vec<_>>())? {
            Reply::Integer(number) => number.to_string(),
            other => other.text().unwrap_or_default(),
        });
    }
    Ok(replies.join(" "))
}

fn expect(cluster: &Cluster, server: u16, commands: &str, expected: &str) -> Result<()> {
    let replies = run(cluster, server, commands)?;
    ensure!(replies == expected, "`{commands}` returned `{replies}`, not `{expected}`");
    Ok(())
}

#[test]
#[ignore = "long, idle"]
fn a_split_neither_loses_writes_nor_brings_back_removed_counts() -> Result<()> {
    let cluster = Cluster::in_namespaces(5, 5)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.store_sessions();
        server.set("node.silence_ms", 5_000);
        server.set("node.memtable_bytes", 1 << 20);
    });
    cluster.start_founders()?;
    let owners = cluster.owners("tag")?;
    let fallbacks: Vec<u16> = ALL.into_iter().filter(|it| !owners.contains(it)).collect();
    let (minority, majority) = ([owners[0], fallbacks[0]], [owners[1], owners[2], fallbacks[1]]);
    let (few, many) = (minority[0], majority[0]);
    let visitors = (0..3_000).map(|it| it.to_string()).collect::<Vec<_>>().join(" ");
    run(&cluster, few, &format!("PFADD @expected x y z {visitors}"))?;
    run(&cluster, few, "HINCRBY @views page 1000; INCRBY @taken 10; SET @number 100")?;
    run(&cluster, few, "HSET @session old 1; HSET @idle old 1; INCRBY @hits 50")?;
    let expire = |seconds| {
        format!("EXPIRE @session {seconds}; EXPIRE @idle {seconds}; EXPIRE @hits {seconds}")
    };
    run(&cluster, few, &expire(LIFETIME_S))?;
    cluster.await_equal_replicas(
        &["views", "taken", "number", "session", "idle", "hits"].map(|it| format!("%7Btag%7D{it}")),
    )?;

    cluster.network().cut(&minority, &majority)?;
    cluster.await_connected(&minority, 2)?;
    cluster.await_connected(&majority, 3)?;
    expect(&cluster, many, &expire(3_600), "1 1 1")?;
    run(&cluster, many, "HSET @session early 1; INCR @hits; HINCRBY @views page 1; INCR @taken")?;
    run(&cluster, many, &format!("INCRBY @number 50; SETBIT @bits 1 1; PFADD @sketch {visitors}"))?;
    run(&cluster, few, "HSET @idle new 1; HDEL @views page; HINCRBY @views page 5; GETDEL @taken")?;
    run(&cluster, few, "EXPIRE @number 3600; SETBIT @bits 70 1; PFADD @sketch x y z")?;
    eventually_within(Duration::from_secs(2 * LIFETIME_S), "the keys expire on one side", || {
        expect(&cluster, few, "EXISTS @hits", "0")
    })?;
    thread::sleep(RECLAIM_TIME);
    expect(&cluster, few, "HSET @session late 1; HLEN @session; INCR @hits", "1 1 1")?;
    // A full memory table is flushed, which reclaims expired values.
    for filler in 0..40 {
        run(&cluster, few, &format!("SET @{filler} {}", "x".repeat(100_000)))?;
    }
    cluster.stop(few)?;
    cluster.network().heal()?;
    cluster.restart(&[few])?;
    cluster.await_all_up(&ALL)?;

    let merged = format!("6 1 150 3 2 52 2 {}", run(&cluster, many, "PFCOUNT @expected")?);
    let reads = "HGET @views page; GET @taken; GET @number; HLEN @session; HLEN @idle; GET @hits; BITCOUNT @bits; PFCOUNT @sketch";
    for server in ALL {
        eventually("both sides have merged", || expect(&cluster, server, reads, &merged))?;
    }
    expect(
        &cluster,
        few,
        "PERSIST @session; PERSIST @idle; PERSIST @hits; PERSIST @number",
        "1 1 1 1",
    )?;
    cluster.ensure_repair_converges(ALL.len())
}

/// The commands before a split, those of one side, and the later ones of the other side. The last two
/// strings are reads and their replies after healing. `#` stands for the key.
const MERGES: &[[&str; 5]] = &[
    ["PING", "DEL #", "RPUSH # new", "LLEN #", "1"],
    ["SET # ann PX 1", "DEL #", "SET # bob NX PX 600000", "GET #", "bob"],
    ["RPUSH # old", "DEL #", "RPUSH # new", "LLEN #; LINDEX # 0", "1 new"],
    ["HSET # old 1", "UNLINK #", "HSET # new 1", "HLEN #; HGET # new", "1 1"],
    ["RPUSH # old", "RPUSH # new", "MULTI; LRANGE # 0 -1; DEL #; EXEC", "LINDEX # 0", "new"],
    ["SADD # old", "MULTI; DEL #; SADD # own; EXEC", "SADD # new", "SCARD #", "2"],
    ["SADD # old", "DEL # other", "SADD # new", "SCARD #; SISMEMBER # new", "1 1"],
    ["HSET # old 1", "HTTP-DELETE #; HTTP-DELETE #", "HSET # new 1", "HLEN #; HGET # new", "1 1"],
    ["HSET # user ann; EXPIRE # 900", "HTTP-DELETE #", "HSET # seen 1", "EXISTS #", "0"],
    ["ZADD # 2 m", "ZREM # m", "ZADD # 2 m", "ZCARD #", "1"],
    ["SADD # m", "SREM # m", "SADD # m", "SCARD #", "1"],
    ["HSET # f 1", "HDEL # f", "HSET # f 1", "HLEN #", "1"],
    ["SET # ann EX 900", "DEL #", "EXPIRE # 999", "EXISTS #", "0"],
    ["HSET # user ann; EXPIRE # 900", "DEL #", "HSET # seen 1; EXPIRE # 999", "EXISTS #", "0"],
];

#[test]
#[ignore = "long"]
fn a_merge_keeps_added_elements_and_logouts() -> Result<()> {
    let cluster = Cluster::in_namespaces(4, 4)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.set("node.silence_ms", 5_000);
    });
    cluster.start_founders()?;
    cluster.moim(&["namespace", "set", "0", "--for", "sessions"])?.successful()?;
    // One side has a majority of the owners, so each case runs in both directions.
    let directions = [[1, 3], [3, 1]];
    let cases = MERGES.iter().flat_map(|case| directions.map(|sides| (case, sides))).enumerate();
    let cases: Vec<_> = cases
        .map(|(at, (case, sides))| (case.map(|it| it.replace('#', &format!("@{at}"))), sides))
        .collect();
    for ([before, ..], _) in &cases {
        run(&cluster, 1, before)?;
    }
    cluster.ensure_repair_converges(4)?;

    cluster.network().cut(&[1, 2], &[3, 4])?;
    cluster.await_connected(&[1, 2, 3, 4], 2)?;
    for ([_, earlier, later, ..], sides) in &cases {
        run(&cluster, sides[0], earlier)?;
        thread::sleep(Duration::from_millis(10));
        run(&cluster, sides[1], later)?;
    }
    cluster.network().heal()?;
    cluster.await_all_up(&[1, 2, 3, 4])?;
    cluster.ensure_repair_converges(4)?;
    for ([_, earlier, later, reads, merged], _) in &cases {
        for server in [1, 3] {
            expect(&cluster, server, reads, merged)
                .with_context(|| format!("after `{earlier}` and `{later}`"))?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "long, idle"]
fn a_server_that_is_cut_off_with_a_fast_clock_reclaims_nothing() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    run(&cluster, 1, "SET string live EX 3600; HSET hash field live; EXPIRE hash 3600")?;
    cluster.await_equal_replicas(&["string", "hash"])?;
    // A later tombstone is forgotten once the keys are stable.
    run(&cluster, 1, "DEL {string}later {hash}later")?;
    wait_until_within(Duration::from_mins(5), "the keys are stable", || {
        Ok(cluster.metric(1, "moim_forgotten_total")? >= 2.0)
    })?;
    cluster.cut(1)?;
    cluster.await_connected(&[1], 1)?;
    ensure!(cluster.post(1, "/v1/dev/clock?ahead=2h")?.status == 204);
    thread::sleep(RECLAIM_TIME);
    cluster.stop(1)?;
    cluster.restart(&[1])?;
    cluster.await_all_up(&[1, 2, 3])?;
    for server in [1, 2, 3] {
        expect(&cluster, server, "GET string; HGET hash field", "live live")?;
    }
    cluster.await_equal_replicas(&["string", "hash"])
}
