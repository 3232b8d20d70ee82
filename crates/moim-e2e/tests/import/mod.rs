//! `moim import` from real Redis servers and from their files, and the way back.

mod advice;
mod data;
mod juicefs;
mod large;
mod redis;
mod sources;
mod targets;
mod way_back;
mod way_back_measured;

use std::{env, fs};

use anyhow::{Result, ensure};
use moim_e2e::process::{Background, Finished, Signal};
use moim_e2e::{Cluster, Reply, Server, TIMEOUT, eventually, needs, step, wait_until};

use self::data::{Changer, Contents, contents, ensure_equal, fill};
use self::redis::Redis;

/// The databases that the scenarios use.
const DATABASES: [&str; 2] = ["0", "3"];

const LIBRARY: &str =
    "#!lua name=greeting\nredis.register_function('greet', function() return 'hi' end)";

fn start_import(cluster: &Cluster, from: &str, flags: &str) -> Result<Background> {
    let usual = ["import", "--state-dir", "state", "--from", from];
    cluster.spawn_moim(1, &usual.into_iter().chain(flags.split_whitespace()).collect::<Vec<_>>())
}

fn import(cluster: &Cluster, from: &str, flags: &str) -> Result<Finished> {
    start_import(cluster, from, flags)?.wait(4 * TIMEOUT)
}

fn await_output(import: &mut Background, text: &str) -> Result<()> {
    moim_e2e::wait_until_within(4 * TIMEOUT, &format!("the command prints '{text}'"), || {
        import.ensure_running()?;
        Ok(import.stderr()?.contains(text))
    })
}

fn await_following(import: &mut Background) -> Result<()> {
    await_output(import, "the first copy is complete")
}

fn cut_over(mut import: Background) -> Result<Finished> {
    import.signal(Signal::INT)?;
    let finished = import.wait(4 * TIMEOUT)?.successful()?;
    step!("{}", finished.output());
    Ok(finished)
}

/// Returns a key of the namespace 0, as soon as the import has written one.
fn await_first_key(cluster: &Cluster) -> Result<String> {
    eventually("the import has written a key", || {
        let keys = cluster.call(2, &["KEYS", "string:*"])?;
        let Reply::Array(keys) = keys else { anyhow::bail!("{keys}") };
        keys.first().and_then(Reply::text).ok_or_else(|| anyhow::anyhow!("there is no key"))
    })
}

fn ensure_imported(cluster: &Cluster, source: &Redis) -> Result<()> {
    DATABASES.iter().try_for_each(|database| {
        ensure_equal(
            &contents(source.connect()?, database)?,
            &contents(cluster.redis(2)?, database)?,
        )
    })
}

/// Follows a Redis that is being written to, and moves the keys back. The import is killed twice.
fn move_in_and_back(keys: usize) -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let source = Redis::start(&cluster, 10, "")?;
    fill(&[&source], keys)?;
    source.connect()?.expect(&["FUNCTION", "LOAD", LIBRARY])?;
    cluster.call(1, &["SET", "own", "not from the source"])?;
    let changer = Changer::start(&[&source], keys)?;

    step!("the import is killed during its first copy");
    let slow = format!("--follow --bytes-per-second {keys}");
    let import = start_import(&cluster, &source.url(), &slow)?;
    let copied = await_first_key(&cluster)?;
    drop(import);
    source.run(&format!("DEL {copied}"))?;

    step!("the import is killed while it follows");
    let mut import = start_import(&cluster, &source.url(), "--follow")?;
    await_following(&mut import)?;
    changer.await_changes()?;
    drop(import);
    changer.await_changes()?;

    step!("the import loses its connection, and a database is flushed");
    let mut import = start_import(&cluster, &source.url(), "--follow")?;
    await_following(&mut import)?;
    changer.await_changes()?;
    source.run("CLIENT KILL TYPE replica")?;
    let mut third = source.connect()?;
    third.expect(&["SELECT", "3"])?;
    third.expect(&["FLUSHDB"])?;
    changer.await_changes()?;
    changer.stop()?;
    cut_over(import)?;
    ensure!(cluster.call(3, &["DEL", "own"])? == Reply::Integer(1), "a key of Moim's own is gone");
    ensure_imported(&cluster, &source)?;
    ensure!(cluster.call(1, &["FCALL", "greet", "0"])? == Reply::from("hi"));
    ensure!(fs::read_dir(cluster.root().join("state"))?.count() == 0, "the import has left files");

    step!("the keys go back into a new Redis");
    let export = ["export", "--to", "redis-11.rdb"];
    cluster.spawn_moim(1, &export)?.wait(4 * TIMEOUT)?.successful()?;
    let back = Redis::start(&cluster, 11, "")?;
    for database in DATABASES {
        let expected = contents(source.connect()?, database)?;
        ensure!(database != "0" || expected.len() > keys / 2, "{} keys", expected.len());
        ensure_equal(&expected, &contents(back.connect()?, database)?)?;
    }
    Ok(())
}

#[test]
fn keys_of_all_types_move_from_a_busy_redis_and_back() -> Result<()> {
    move_in_and_back(500)
}

/// `IMPORT_KEYS` sets another size.
#[test]
#[ignore = "release"]
fn a_hundred_thousand_keys_move_from_a_busy_redis_and_back() -> Result<()> {
    move_in_and_back(env::var("IMPORT_KEYS").map_or(Ok(100_000), |keys| keys.parse())?)
}

#[test]
#[ignore = "long"]
fn a_snapshot_is_checked_first_and_its_import_resumes() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("cluster.max_pair_bytes", 1 << 20);
    })?;
    let source = Redis::start(&cluster, 10, "")?;
    fill(&[&source], 500)?;
    for command in ["MOVE hash:1 3", "SETRANGE large 2000000 x", "SAVE", "DEL large"] {
        source.run(command)?;
    }
    let mut damaged = fs::read(cluster.root().join("redis-10.rdb"))?;
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    cluster.write_file("damaged.rdb", damaged)?;
    let rejected = import(&cluster, "damaged.rdb", "")?.exited_with(1)?;
    ensure!(rejected.stderr.contains("damaged.rdb: offset "), "{}", rejected.stderr);
    ensure!(contents(cluster.redis(1)?, "0")?.is_empty(), "the damaged file was imported");

    let mut slow = start_import(&cluster, "redis-10.rdb", "--bytes-per-second 2000")?;
    await_output(&mut slow, "importing: ")?;
    slow.signal(Signal::INT)?;
    slow.wait(TIMEOUT)?.exited_with(1)?;
    let resumed = import(&cluster, "redis-10.rdb", "--json")?.exited_with(1)?;
    let report = resumed.json()?;
    ensure!(resumed.stderr.contains("resuming"), "{}", resumed.stderr);
    ensure!(report["keys"] == 500 && report["left_out"][0]["count"] == 1, "{report}");
    ensure_imported(&cluster, &source)?;
    import(&cluster, "redis-10.rdb", "--skip-unsupported")?.successful().map(drop)
}

#[test]
#[ignore = "long"]
fn a_managed_redis_is_followed_by_its_notifications_over_tls() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.shell(1, "moim certificate --dir tls --host 127.0.0.1")?.successful()?;
    let port = cluster.addresses(10).http.port();
    let flags = format!(
        "--tls-port {port} --tls-cert-file tls/node.pem --tls-key-file tls/node.key \
         --tls-ca-cert-file tls/ca.pem --notify-keyspace-events EA"
    );
    let source = Redis::start(&cluster, 10, &flags)?;
    source.run("ACL SETUSER mover on >secret ~* &* +@all -@admin -@write +info")?;
    fill(&[&source], 2_000)?;
    let changer = Changer::start(&[&source], 2_000)?;
    let url = format!("rediss://mover@127.0.0.1:{port}");
    let flags = "--follow --source-password-file password --source-tls-ca tls/ca.pem \
                 --source-tls-cert tls/node.pem --source-tls-key tls/node.key";
    cluster.write_file("password", "a-guess\n")?;
    let rejected = import(&cluster, &url, flags)?.exited_with(1)?.stderr;
    ensure!(rejected.contains("WRONGPASS") && !rejected.contains("a-guess"), "{rejected}");

    cluster.write_file("password", "secret\n")?;
    let mut import = start_import(&cluster, &url, flags)?;
    await_following(&mut import)?;
    source.run("SET notified yes")?;
    wait_until("a change arrives", || Ok(cluster.call(1, &["GET", "notified"])? != Reply::Nil))?;
    step!("notifications are lost");
    source.connect()?.expect(&["CONFIG", "SET", "notify-keyspace-events", ""])?;
    changer.await_changes()?;
    changer.stop()?;
    ensure!(cut_over(import)?.stderr.contains("keyspace notifications"));
    ensure_imported(&cluster, &source)
}

#[test]
#[ignore = "long"]
fn a_redis_cluster_is_followed_while_its_slots_move() -> Result<()> {
    needs::program("redis-cli")?;
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let start = |number: u16| {
        let bus = cluster.addresses(number).peer.port();
        let flags = format!(
            "--cluster-enabled yes --cluster-port {bus} --cluster-config-file {number}.conf"
        );
        Redis::start(&cluster, number, &flags)
    };
    let masters = [&start(10)?, &start(11)?, &start(12)?];
    let [first, second, third] = masters.map(|master| master.address);
    let create = format!("redis-cli --cluster create {first} {second} {third} --cluster-yes");
    cluster.shell(1, &create)?.successful()?;
    for master in masters {
        wait_until("the Redis cluster serves", || {
            Ok(master.connect()?.expect(&["CLUSTER", "INFO"])?.to_string().contains("state:ok"))
        })?;
    }
    fill(&masters, 3_000)?;
    let all_keys = || -> Result<Contents> {
        let parts = masters.map(|master| contents(master.connect()?, "0"));
        Ok(parts.into_iter().collect::<Result<Vec<_>>>()?.into_iter().flatten().collect())
    };
    import(&cluster, &masters[1].url(), "-n 5")?.successful()?;
    ensure_equal(&all_keys()?, &contents(cluster.redis(2)?, "5")?)?;

    let changer = Changer::start(&masters, 3_000)?;
    let mut import = start_import(&cluster, &masters[0].url(), "--follow")?;
    await_following(&mut import)?;
    let reshard = format!(
        "redis-cli --cluster reshard {first} --cluster-from all --cluster-slots 1000 --cluster-yes \
         --cluster-to $(redis-cli -p {} cluster myid) > /dev/null",
        first.port()
    );
    cluster.shell(1, &reshard)?.successful()?;
    changer.await_changes()?;
    changer.stop()?;
    cut_over(import)?;
    ensure_equal(&all_keys()?, &contents(cluster.redis(2)?, "0")?)
}

#[test]
#[ignore = "long"]
fn a_paused_server_does_not_apply_a_killed_import_over_the_next_one() -> Result<()> {
    let cluster = Cluster::start(3)?;
    for value in ["old", "new"] {
        let rows: Vec<_> = (0..1_000).map(|key| format!("{key},{value}\n")).collect();
        cluster.write_file(&format!("{value}.csv"), format!("key,value\n{}", rows.concat()))?;
    }
    let first = start_import(&cluster, "old.csv", "--bytes-per-second 500")?;
    eventually("a key is imported", || {
        ensure!(cluster.call(2, &["GET", "0"])? != Reply::Nil);
        Ok(())
    })?;
    cluster.pause(1)?;
    // Meanwhile the import sends more batches to the paused server.
    cluster.await_connected(&[2, 3], 2)?;
    drop(first);
    let second = cluster.moim_at(2, &["import", "--from", "new.csv"])?.successful()?;
    ensure!(second.stderr.contains("may hold writes"), "{}", second.stderr);
    cluster.resume(1)?;
    cluster.await_all_up(&[1, 2, 3])?;
    let rows = cluster.moim(&["export"])?.successful()?.stdout;
    ensure!(rows.matches("\"new\"").count() == 1_000, "old values have returned");
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_import_does_not_serve_old_values_as_current() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let source = Redis::start(&cluster, 10, "--appendonly yes")?;
    cluster.moim(&["namespace", "set", "0", "max_pair_bytes=1MiB"])?.successful()?;
    source.run("SET key small")?;
    let base = "moim import --from $(find . -name '*.base.rdb')";
    ensure!(cluster.shell(1, base)?.exited_with(1)?.stderr.contains("append-only"));
    cluster.shell(1, &format!("{base} --format rdb"))?.successful()?;

    let mut import = start_import(&cluster, &source.url(), "--follow")?;
    await_following(&mut import)?;
    ensure!(cluster.call(1, &["GET", "key"])? == Reply::from("small"));
    source.run("SETRANGE key 2000000 large")?;
    wait_until("the old value is gone", || Ok(cluster.call(1, &["GET", "key"])? == Reply::Nil))
}
