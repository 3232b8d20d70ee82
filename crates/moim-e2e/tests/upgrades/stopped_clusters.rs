//! This version opens the stopped cluster of each release up to 6, and runs it at feature level 6 without a vote.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, eventually, moim_binary, needs, step};

use super::{
    ALL, BASE_LEVEL, LATEST_FORMAT, ensure_disk_format, ensure_level, ensure_refused, finish,
    set_program, stop,
};

const KEYS: i64 = 50;

macro_rules! releases {
    ($($name:ident: $number:literal,)*) => {$(
        mod $name {
            #[test]
            #[ignore = "long"]
            fn opens_with_all_its_data() -> anyhow::Result<()> {
                super::open_whole($number)
            }

            #[test]
            #[ignore = "long"]
            fn opens_while_members_are_missing() -> anyhow::Result<()> {
                super::open_one_by_one($number)
            }
        }
    )*};
}

releases! {
    release_1: 1,
    release_2: 2,
    release_3: 3,
    release_4: 4,
    release_5: 5,
    release_6: 6,
}

fn open_whole(release: u32) -> Result<()> {
    let cluster = stopped_cluster(release)?;
    cluster.start_founders()?;
    ALL.into_iter().try_for_each(|server| ensure_data(&cluster, server, release))?;
    ensure_level(&cluster, BASE_LEVEL)?;
    use_base_level(&cluster)?;
    ensure_disk_format(&cluster, &ALL, LATEST_FORMAT)?;

    step!("neither its own release nor the previous one opens a directory now");
    cluster.stop(3)?;
    ensure_refused(&cluster, 3, &needs::release(release)?)?;
    ensure_refused(&cluster, 3, &needs::release(7)?)?;
    set_program(&cluster, &[3], &moim_binary()?);
    cluster.restart(&[3])?;

    step!("the data is still whole at the latest level");
    cluster.await_all_up(&ALL)?;
    finish(&cluster)?;
    ALL.into_iter().try_for_each(|server| ensure_data(&cluster, server, release))?;
    ensure!(cluster.call(3, &["INCR", "counter"])? == Reply::Integer(KEYS + 1));
    Ok(())
}

fn open_one_by_one(release: u32) -> Result<()> {
    let cluster = stopped_cluster(release)?;
    step!("one member runs at its level, although it has no majority");
    cluster.launch(1)?;
    eventually("server 1 reports its level", || ensure_level(&cluster, BASE_LEVEL))?;

    step!("two members serve all data, and change the cluster record");
    cluster.restart(&[2])?;
    cluster.await_ready(1)?;
    cluster.await_connected(&[1, 2], 2)?;
    [1, 2].into_iter().try_for_each(|server| ensure_data(&cluster, server, release))?;
    use_base_level(&cluster)?;

    step!("the missing member returns");
    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;
    ensure_data(&cluster, 3, release)?;
    ensure!(cluster.call(3, &["LRANGE", "done", "0", "-1"])?.to_string().contains("job"));
    eventually("server 3 has the new record", || {
        ensure!(cluster.call(3, &["ACL", "USERS"])?.to_string().contains("app"));
        Ok(())
    })
}

/// Fills a cluster of a release and stops it. Server 3 has missed the last writes. The servers are set to run this version.
fn stopped_cluster(release: u32) -> Result<Cluster> {
    let old = needs::release(release)?;
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.program.clone_from(&old);
        server.flag("--namespace", "carts:conflict=siblings");
    })?;
    eventually("a write succeeds", || cluster.call(1, &["SET", "deleted", "old"]))?;
    for key in keys() {
        cluster.call(1, &["SET", &key, &key, "EX", "86400"])?;
        cluster.call(2, &["INCR", "counter"])?;
        if release >= 3 {
            cluster.call(3, &["HSET", "hash", &key, &"x".repeat(4_000)])?;
        }
    }
    for (server, item) in [(1, "milk"), (2, "eggs")] {
        let mut connection = cluster.redis(server)?;
        connection.expect(&["SELECT", "carts"])?;
        connection.expect(&["MOIM.PUT", "cart", item])?;
    }
    cluster.kill(&[3])?;
    eventually("the key is deleted", || cluster.call(1, &["DEL", "deleted"]))?;
    stop(&cluster, &[1, 2])?;
    set_program(&cluster, &ALL, &moim_binary()?);
    Ok(cluster)
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("key-{number}"))
}

fn ensure_data(cluster: &Cluster, server: u16, release: u32) -> Result<()> {
    let mut connection = cluster.redis(server)?;
    for key in keys() {
        let (value, ttl) = (connection.call(&["GET", &key])?, connection.call(&["TTL", &key])?);
        ensure!(value == Reply::from(key.as_str()), "{key} is {value} on server {server}");
        ensure!(matches!(ttl, Reply::Integer(1..)), "{key} has TTL {ttl}");
    }
    ensure!(connection.call(&["GET", "counter"])? == Reply::from(KEYS.to_string().as_str()));
    ensure!(connection.call(&["EXISTS", "deleted"])? == Reply::Integer(0));
    if release >= 3 {
        ensure!(connection.call(&["HLEN", "hash"])? == Reply::Integer(KEYS));
    }
    connection.expect(&["SELECT", "carts"])?;
    let cart = connection.call(&["MOIM.GET", "cart"])?.to_string();
    ensure!(cart.contains("milk") && cart.contains("eggs"), "a sibling is missing: {cart}");
    Ok(())
}

/// Runs a wide step, and makes a change that a record of level 1 cannot hold.
fn use_base_level(cluster: &Cluster) -> Result<()> {
    cluster.call(1, &["RPUSH", "waiting", "job"])?;
    let script = "return redis.call('lmove', KEYS[1], KEYS[2], 'left', 'right')";
    ensure!(cluster.call(2, &["EVAL", script, "2", "waiting", "done"])? == Reply::from("job"));
    cluster.call(1, &["ACL", "SETUSER", "app", "on", ">password-of-app", "~*", "+get"]).map(drop)
}
