//! `moim export` to a running Redis, and the function libraries, users and settings of every export.

use std::fs;

use anyhow::{Result, bail, ensure};
use moim_e2e::process::{Background, Finished, Signal};
use moim_e2e::{Cluster, Reply, Server, TIMEOUT, needs, step, wait_until};

use super::data::{Changer, contents, ensure_equal, fill};
use super::redis::Redis;
use super::{LIBRARY, await_following, await_output, cut_over, import};

const KEYS: usize = 300;

pub(super) fn start_export(cluster: &Cluster, to: &str, flags: &str) -> Result<Background> {
    let usual = ["export", "--state-dir", "state", "--to", to];
    cluster.spawn_moim(1, &usual.into_iter().chain(flags.split_whitespace()).collect::<Vec<_>>())
}

pub(super) fn export(cluster: &Cluster, to: &str, flags: &str) -> Result<Finished> {
    start_export(cluster, to, flags)?.wait(TIMEOUT)
}

pub(super) fn follow(cluster: &Cluster, to: &str, flags: &str) -> Result<Background> {
    let mut export = start_export(cluster, to, &format!("--follow {flags}"))?;
    await_following(&mut export)?;
    Ok(export)
}

/// Runs commands on one connection to a server of Moim. Spaces separate the words.
pub(super) fn run(cluster: &Cluster, server: u16, commands: &[&str]) -> Result<()> {
    let mut connection = cluster.redis(server)?;
    commands
        .iter()
        .try_for_each(|it| connection.expect(&it.split(' ').collect::<Vec<_>>()).map(drop))
}

fn get(target: &Redis, database: &str, key: &str) -> Result<Reply> {
    let mut connection = target.connect()?;
    connection.expect(&["SELECT", database])?;
    connection.expect(&["GET", key])
}

pub(super) fn await_value(target: &Redis, key: &str, value: &str) -> Result<()> {
    wait_until("a change arrives", || Ok(get(target, "0", key)? == Reply::from(value)))
}

/// Imports keys of all types and a function library from a Redis.
fn move_in(cluster: &Cluster) -> Result<()> {
    let source = Redis::start(cluster, 10, "")?;
    fill(&[&source], KEYS)?;
    source.connect()?.expect(&["FUNCTION", "LOAD", LIBRARY])?;
    import(cluster, &source.url(), "")?.successful().map(drop)
}

fn ensure_exported(
    cluster: &Cluster,
    server: u16,
    target: &Redis,
    databases: &[&str],
) -> Result<()> {
    for database in databases {
        let expected = contents(cluster.redis(server)?, database)?;
        ensure!(!expected.is_empty(), "database {database} is empty");
        ensure_equal(&expected, &contents(target.connect()?, database)?)?;
    }
    Ok(())
}

/// Follows a cluster through changes of all types, expiry and a `FLUSHDB`.
fn move_back(cluster: &Cluster) -> Result<()> {
    move_in(cluster)?;
    let target = Redis::start(cluster, 11, "")?;
    let changer = Changer::on(vec![cluster.redis(2)?], KEYS);
    let export = follow(cluster, &target.url(), "")?;
    target.run("SET own kept")?;
    changer.await_changes()?;
    run(cluster, 3, &["SELECT 3", "SET flushed x"])?;
    wait_until("a change arrives", || Ok(get(&target, "3", "flushed")? != Reply::Nil))?;
    run(cluster, 3, &["SELECT 3", "FLUSHDB", "SET own moim"])?;
    changer.await_changes()?;
    changer.stop()?;
    run(cluster, 3, &["SELECT 7", "SET first key"])?;
    cut_over(export)?;
    ensure!(target.connect()?.expect(&["GETDEL", "own"])? == Reply::from("kept"));
    ensure_exported(cluster, 1, &target, &["0", "3", "7"])?;
    ensure!(target.connect()?.expect(&["FCALL", "greet", "0"])? == Reply::from("hi"));
    ensure!(fs::read_dir(cluster.root().join("state"))?.count() == 0, "the export has left files");
    Ok(())
}

#[test]
fn a_redis_follows_keys_of_all_types() -> Result<()> {
    move_back(&Cluster::start_with(3, Server::long_timeouts)?)
}

#[test]
#[ignore = "long"]
fn a_redis_follows_servers_of_release_7() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let release = needs::release(7)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.program.clone_from(&release);
    });
    cluster.start_founders()?;
    move_back(&cluster)
}

#[test]
#[ignore = "long"]
fn no_write_is_lost_if_the_export_the_target_or_a_server_is_killed() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    move_in(&cluster)?;
    let target = Redis::start(&cluster, 11, "")?;
    let changer = Changer::on(vec![cluster.redis(3)?], KEYS);

    step!("the export is killed during its first copy, and while it follows");
    let slow = start_export(&cluster, &target.url(), "--follow --bytes-per-second 100")?;
    wait_until("a key is copied", || Ok(!contents(target.connect()?, "0")?.is_empty()))?;
    drop(slow);
    run(&cluster, 3, &["DEL stream:1", "SET old 1", "SET saved 1"])?;
    drop(follow(&cluster, &target.url(), "")?);
    run(&cluster, 3, &["DEL old"])?;
    changer.await_changes()?;

    step!("the target is killed, and returns with a key that Moim has deleted");
    let mut export = follow(&cluster, &target.url(), "")?;
    target.run("SAVE")?;
    run(&cluster, 3, &["DEL saved"])?;
    wait_until("the key is deleted", || Ok(get(&target, "0", "saved")? == Reply::Nil))?;
    drop(target);
    await_output(&mut export, "retrying")?;
    let target = Redis::start(&cluster, 11, "")?;
    run(&cluster, 3, &["SET step restarted"])?;
    await_value(&target, "step", "restarted")?;

    step!("the server that the export uses is killed");
    cluster.kill(&[1])?;
    changer.await_changes()?;
    cluster.restart(&[1])?;
    changer.await_changes()?;
    changer.stop()?;
    cut_over(export)?;
    ensure_exported(&cluster, 2, &target, &["0", "3"])
}

#[test]
#[ignore = "long"]
fn a_cut_over_notices_an_empty_target_and_a_hung_server() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    run(&cluster, 1, &["SET k old"])?;
    let target = Redis::start(&cluster, 11, "")?;
    let export = follow(&cluster, &target.url(), "")?;
    drop(target);
    let target = Redis::start(&cluster, 11, "")?;
    cut_over(export)?;
    ensure!(get(&target, "0", "k")? == Reply::from("old"));

    let export = follow(&cluster, &target.url(), "--overwrite")?;
    cluster.pause(1)?;
    run(&cluster, 2, &["SET k new"])?;
    cut_over(export)?;
    ensure!(get(&target, "0", "k")? == Reply::from("new"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_targets_own_keys_and_libraries_need_overwrite() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let target = Redis::start(&cluster, 11, "")?;
    run(&cluster, 1, &["SET both moim"])?;
    cluster.call(1, &["FUNCTION", "LOAD", LIBRARY])?;
    target.run("MSET both own other own")?;
    target.connect()?.expect(&["FUNCTION", "LOAD", &LIBRARY.replace("'hi'", "'own'")])?;
    let greeting = || target.connect()?.expect(&["FCALL", "greet", "0"]);
    export(&cluster, &target.url(), "")?.exited_with(1)?;
    let report =
        export(&cluster, &format!("{}/5", target.url()), "-n 0 --json")?.successful()?.json()?;
    ensure!(report["stays_behind"][0].to_string().contains("greeting"), "{report}");
    ensure!(get(&target, "5", "both")? == Reply::from("moim"));
    ensure!(get(&target, "0", "both")? == Reply::from("own") && greeting()? == Reply::from("own"));
    export(&cluster, &target.url(), "--overwrite")?.successful()?;
    ensure!(get(&target, "0", "both")? == Reply::from("moim") && greeting()? == Reply::from("hi"));
    ensure!(get(&target, "0", "other")? == Reply::from("own"));

    step!("another client writes a key during the export, and then Moim gets that key too");
    target.run("FLUSHALL")?;
    let following = follow(&cluster, &target.url(), "")?;
    target.run("SET late own")?;
    run(&cluster, 1, &["SET late moim"])?;
    ensure!(following.wait(TIMEOUT)?.exited_with(1)?.stderr.contains("\"late\""));
    export(&cluster, &target.url(), "")?.exited_with(1)?;
    ensure!(get(&target, "0", "late")? == Reply::from("own"));

    let itself = format!("redis://{}", cluster.addresses(1).redis);
    ensure!(export(&cluster, &itself, "--overwrite")?.exited_with(1)?.stderr.contains("is Moim"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_failed_write_or_an_earlier_export_gives_no_right_to_the_targets_keys() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let target = Redis::start(&cluster, 11, "")?;
    run(&cluster, 1, &["MSET a moim b moim"])?;
    target.run("CONFIG SET min-replicas-to-write 1")?;
    export(&cluster, &target.url(), "")?.exited_with(1)?;
    target.run("CONFIG SET min-replicas-to-write 0")?;
    target.run("SET a own")?;
    export(&cluster, &target.url(), "")?.exited_with(1)?;
    ensure!(get(&target, "0", "a")? == Reply::from("own"));

    step!("a database that was not in use has a key");
    target.run("MOVE a 1")?;
    let following = follow(&cluster, &target.url(), "")?;
    run(&cluster, 1, &["SELECT 1", "SET c moim"])?;
    ensure!(following.wait(TIMEOUT)?.exited_with(1)?.stderr.contains("database 1"));

    step!("another server has the target's address");
    drop(target);
    let target = Redis::start(&cluster, 11, "")?;
    target.run("SET b own")?;
    run(&cluster, 1, &["DEL b"])?;
    export(&cluster, &target.url(), "")?.exited_with(1)?;
    ensure!(get(&target, "0", "b")? == Reply::from("own"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_cut_over_notices_deletions_a_flushed_target_and_keys_that_were_left_out() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let target = Redis::start(&cluster, 11, "")?;
    cluster.shell(1, "moim namespace create jobs")?.successful()?;
    run(&cluster, 1, &["SELECT jobs", "SET job 1"])?;
    cluster.call(1, &["EVAL", "for i = 1, 2000 do redis.call('SET', i, i) end", "0"])?;
    export(&cluster, &target.url(), "")?.exited_with(1)?;

    step!("a client deletes keys during the cut-over");
    let mut busy = follow(&cluster, &target.url(), "--database jobs=1")?;
    busy.signal(Signal::TERM)?;
    let mut key = 0;
    wait_until("the export gives up", || {
        key += 1;
        run(&cluster, 1, &[&format!("DEL {key}")])?;
        Ok(busy.stderr()?.contains("--allow-stale"))
    })?;
    busy.wait(TIMEOUT)?.exited_with(1)?;

    step!("Moim closes idle connections, and a client flushes the target");
    run(&cluster, 1, &["CONFIG SET timeout 3"])?;
    let slow = follow(&cluster, &target.url(), "--database jobs=1 --bytes-per-second 5000")?;
    target.run("FLUSHALL")?;
    cut_over(slow)?;
    ensure_exported(&cluster, 1, &target, &["0"])
}

#[test]
#[ignore = "long"]
fn each_kind_of_namespace_is_followed_and_unsupported_keys_are_named() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let script =
        "moim namespace create carts --for siblings; moim namespace create jobs mode=consistent
        moim namespace set 4 r=ONE w=ONE; moim namespace set 5 r=LOCAL_QUORUM w=LOCAL_QUORUM";
    cluster.shell(1, script)?.successful()?;
    let write_all = |command: &str| {
        ["0", "carts", "jobs", "4", "5"]
            .iter()
            .try_for_each(|name| run(&cluster, 2, &[&format!("SELECT {name}"), command]))
    };
    write_all("MSET k:first 1 unselected 1")?;
    let target = Redis::start(&cluster, 11, "")?;
    let flags = "--database carts=1 --database jobs=2 --prefix k: --json";
    let mut export = follow(&cluster, &target.url(), flags)?;
    write_all("MSET k:second 2 unselected:too 2")?;
    run(&cluster, 2, &["SELECT carts", "SET k:first sibling", "SET k:second sibling"])?;
    run(
        &cluster,
        2,
        &["HSETEX k:fields PXAT 4102444800000 FIELDS 1 f v", "SETBIT k:bits 80000000 1"],
    )?;
    await_output(&mut export, "leaving out")?;
    let mut carts = cluster.redis(2)?;
    carts.expect(&["SELECT", "carts"])?;
    let Reply::Array(read) = carts.expect(&["MOIM.GET", "k:second"])? else { bail!("no siblings") };
    carts.expect(&["MOIM.PUT", "k:second", "2", "CONTEXT", &read[0].text().unwrap_or_default()])?;
    export.signal(Signal::TERM)?;
    let report = export.wait(TIMEOUT)?.exited_with(1)?.json()?;

    let mut redis = target.connect()?;
    let deadline = redis.call(&["HPEXPIRETIME", "k:fields", "FIELDS", "1", "f"])?;
    let has_fields = deadline.error().is_none();
    ensure!(
        !has_fields || deadline == Reply::Array(vec![Reply::Integer(4_102_444_800_000)]),
        "{deadline}"
    );
    let left_out = report["left_out"].as_object().into_iter().flatten();
    let counts: Vec<_> = left_out.map(|(_, tally)| tally["count"].as_u64()).collect();
    ensure!(counts == vec![Some(1); if has_fields { 1 } else { 2 }], "{report}");
    ensure!(redis.expect(&["BITPOS", "k:bits", "1"])? == Reply::Integer(80_000_000));
    for database in ["0", "1", "2", "4", "5"] {
        ensure!(get(&target, database, "k:second")? == Reply::from("2"), "database {database}");
        ensure!((get(&target, database, "k:first")? == Reply::Nil) == (database == "1"));
        for key in ["unselected", "unselected:too"] {
            ensure!(get(&target, database, key)? == Reply::Nil, "database {database}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_export_says_when_the_target_is_behind_or_has_lost_keys() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    move_in(&cluster)?;
    let target = Redis::start(&cluster, 11, "")?;
    let changer = Changer::on(vec![cluster.redis(1)?], KEYS);
    let mut slow = start_export(&cluster, &target.url(), "--follow --bytes-per-second 5000")?;
    await_output(&mut slow, "ms behind Moim")?;
    await_output(&mut slow, "cannot keep up")?;
    drop(slow);

    step!("the writers continue during the cut-over");
    let mut busy = follow(&cluster, &target.url(), "")?;
    busy.signal(Signal::TERM)?;
    ensure!(busy.wait(TIMEOUT)?.exited_with(1)?.stderr.contains("--allow-stale"));
    changer.stop()?;

    step!("the target evicts keys");
    let mut evicted = follow(&cluster, &target.url(), "")?;
    target.run("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1")?;
    target.run("CONFIG SET maxmemory 0")?;
    evicted.signal(Signal::TERM)?;
    ensure!(evicted.wait(TIMEOUT)?.exited_with(1)?.stderr.contains("evicted"));
    cut_over(follow(&cluster, &target.url(), "")?)?;
    ensure_exported(&cluster, 1, &target, &["0", "3"])
}

#[test]
#[ignore = "long"]
fn more_deadlines_than_a_server_tracks_cause_no_full_copy() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.set("node.cache_bytes", 1 << 20);
    })?;
    run(&cluster, 1, &["SET k old"])?;
    let target = Redis::start(&cluster, 11, "")?;
    let export = follow(&cluster, &target.url(), "")?;
    let mut cache = cluster.redis(1)?;
    cache.send(b"HELLO 3\r\nCLIENT TRACKING ON\r\n")?;
    let flushes = || cluster.metric(1, "moim_tracking_flushes_total");
    let before = flushes()?;
    let script = "for i = 1, 2000 do redis.call('SET', 'brief:' .. i, i, 'PX', 1000) end";
    cluster.call(1, &["EVAL", script, "0"])?;
    wait_until("an ordinary client drops its cache", || Ok(flushes()? > before))?;
    run(&cluster, 1, &["SET k new"])?;
    await_value(&target, "k", "new")?;
    ensure!(!export.stderr()?.contains("copied again"), "{}", export.stderr()?);
    cut_over(export)?;
    ensure_exported(&cluster, 1, &target, &["0"])
}

#[test]
#[ignore = "long"]
fn users_with_the_documented_rights_export_over_tls() -> Result<()> {
    let cluster = Cluster::new(1)?;
    cluster.shell(1, "moim certificate --dir tls --host 127.0.0.1")?.successful()?;
    let tls = cluster.root().join("tls");
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.password = Some("the-password-of-this-cluster".to_owned());
        server.set("node.tls", "optional");
        for (setting, file) in [("cert", "node.pem"), ("key", "node.key"), ("ca", "ca.pem")] {
            server.set(&format!("node.tls_{setting}_file"), tls.join(file).display());
        }
    });
    cluster.start_founders()?;
    let rules = "%R~* +@read +function|dump +info +select +ping +client|tracking +moim.level";
    run(&cluster, 1, &["SET k old", &format!("ACL SETUSER reader on >reader-secret {rules}")])?;
    cluster.call(1, &["FUNCTION", "LOAD", LIBRARY])?;
    let port = cluster.addresses(11).http.port();
    let flags = format!(
        "--tls-port {port} --tls-cert-file tls/node.pem --tls-key-file tls/node.key --tls-ca-cert-file tls/ca.pem"
    );
    let target = Redis::start(&cluster, 11, &flags)?;
    target.run("ACL SETUSER mover on >secret ~* +info +select +exists +restore +unlink +dump +pexpiretime +function|list +function|load")?;
    let url = format!("rediss://mover@127.0.0.1:{port}");
    let flags = "--user reader --password-file reader --tls-ca tls/ca.pem --target-password-file password \
                 --target-tls-ca tls/ca.pem --target-tls-cert tls/node.pem --target-tls-key tls/node.key";
    cluster.write_file("reader", "reader-secret\n")?;
    cluster.write_file("password", "a-guess\n")?;
    let rejected = export(&cluster, &url, flags)?.exited_with(1)?.stderr;
    ensure!(
        rejected.contains("--target-password-file") && !rejected.contains("a-guess"),
        "{rejected}"
    );

    cluster.write_file("password", "secret\n")?;
    let export = follow(&cluster, &url, flags)?;
    run(&cluster, 1, &["SET k new"])?;
    cut_over(export)?;
    ensure!(get(&target, "0", "k")? == Reply::from("new"));
    ensure!(target.connect()?.expect(&["FCALL", "greet", "0"])? == Reply::from("hi"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_file_carries_or_names_libraries_users_and_settings() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    cluster.call(1, &["FUNCTION", "LOAD", LIBRARY])?;
    run(
        &cluster,
        1,
        &["SET k v", "ACL SETUSER worker on >secret", "CONFIG SET notify-keyspace-events Ex"],
    )?;
    let warnings =
        |line: &str| -> Result<String> { Ok(cluster.shell(1, line)?.successful()?.stderr) };
    for line in ["moim export", "moim export --to old.rdb --rdb-version 9"] {
        let stderr = warnings(line)?;
        let names = ["greeting", "worker", "notify-keyspace-events"];
        ensure!(names.iter().all(|name| stderr.contains(name)), "{stderr}");
    }
    ensure!(!warnings("moim export --to redis-11.rdb")?.contains("greeting"));
    let loaded = Redis::start(&cluster, 11, "")?;
    ensure!(loaded.connect()?.expect(&["FCALL", "greet", "0"])? == Reply::from("hi"));
    run(&cluster, 1, &["FUNCTION FLUSH", "HSETEX fields EX 9999 FIELDS 1 f v"])?;
    import(&cluster, "redis-11.rdb", "")?.successful()?;
    ensure!(cluster.call(1, &["FCALL", "greet", "0"])? == Reply::from("hi"));
    ensure!(warnings("moim export --to new.rdb")?.contains("--rdb-version 80"));
    Ok(())
}
