//! A Sentinel client that was sent to another region returns when its own region serves again.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, eventually, step, wait_until};
use rustix::process::Signal;

use crate::one_server::{check, run};
use crate::regions::{RECEIVERS as AWAY, SENDERS as HOME};

/// A client that keeps its connection for this long is not being sent back.
const RETURN_TIME: Duration = Duration::from_secs(7);

fn start(shards: u16) -> Result<Cluster> {
    let cluster = Cluster::with_shards(6, shards)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.in_two_data_centres(100);
        server.set("node.stop_notice_ms", 60_000);
    });
    cluster.start_founders()?;
    Ok(cluster)
}

fn master(cluster: &Cluster, sentinel: u16) -> Result<u16> {
    let reply = cluster.call(sentinel, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"])?;
    let is_named = |server: &u16| {
        reply.to_string().contains(&format!("\"{}\"", cluster.addresses(*server).redis.port()))
    };
    (1..=6).find(is_named).with_context(|| format!("{reply}"))
}

/// Stops the home region. Returns the server of the other region that a stopping Sentinel has named.
fn stop_home(cluster: &Cluster) -> Result<u16> {
    // A stopping server keeps its ports open only while it has clients.
    let mut clients = HOME.iter().map(|it| cluster.redis(*it)).collect::<Result<Vec<_>>>()?;
    clients.iter_mut().try_for_each(|client| check(client, "GET key", ""))?;
    HOME.into_iter().try_for_each(|server| cluster.signal(server, Signal::TERM))?;
    let away = eventually("a Sentinel names the other region", || {
        clients.iter_mut().try_for_each(|client| check(client, "PING", "PONG"))?;
        let named = master(cluster, HOME[0])?;
        ensure!(AWAY.contains(&named), "server {named} is at home");
        Ok(named)
    })?;
    for server in HOME {
        cluster.signal(server, Signal::TERM)?;
    }
    HOME.into_iter().try_for_each(|server| cluster.await_exit(server).map(drop))?;
    Ok(away)
}

fn connect(cluster: &Cluster, server: u16, line: &str, reply: &str) -> Result<Connection> {
    let mut client = cluster.redis(server)?;
    check(&mut client, line, reply)?;
    Ok(client)
}

fn await_close(what: &str, client: &mut Connection) -> Result<()> {
    wait_until(&format!("the {what} connection is closed"), || Ok(!client.is_idle()?))?;
    let reply = client.receive();
    ensure!(reply.is_err(), "the {what} connection got {reply:?}");
    Ok(())
}

fn ensure_stays(client: &mut Connection) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < RETURN_TIME {
        check(client, "PING", "PONG")?;
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Keeps 50 increments in flight until the server closes the connection. Returns the number of replies.
fn increment_until_closed(mut client: Connection, gives_up: &AtomicBool) -> Result<i64> {
    let increment = b"INCR count\r\n";
    client.send(&increment.repeat(50))?;
    let mut count = 0;
    while !gives_up.load(SeqCst) {
        match client.receive() {
            Ok(Reply::Integer(_)) => count += 1,
            Ok(reply) => ensure!(reply.error_code() == Some("OVERLOADED"), "INCR returns {reply}"),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(count),
            Err(error) => return Err(error.into()),
        }
        client.send(increment)?;
    }
    bail!("the busy connection is still open")
}

fn every_connection_returns(shards: u16) -> Result<()> {
    let cluster = start(shards)?;
    let away = stop_home(&cluster)?;
    let mut idle = connect(&cluster, away, "SET session alice", "OK")?;

    step!("the clients stay while their region has no quorum");
    cluster.launch(HOME[0])?;
    cluster.await_connected(&[away], (4 * shards).into())?;
    ensure_stays(&mut idle)?;

    step!("a pool opens more connections without asking a Sentinel");
    let mut subscriber = connect(&cluster, away, "SUBSCRIBE news", "subscribe")?;
    let mut watcher = connect(&cluster, away, "WATCH total", "OK")?;
    let mut transaction = connect(&cluster, away, "MULTI", "OK")?;
    let mut blocked = cluster.redis(away)?;
    blocked.send(b"BLPOP jobs 0\r\n")?;

    step!("the region restarts, and its Sentinels do not know where their clients are");
    cluster.cut_from_other_data_centres(away)?;
    cluster.restart(&HOME[1..])?;
    cluster.await_connected(&HOME, (5 * shards).into())?;
    wait_until("the Sentinel names its region", || Ok(HOME.contains(&master(&cluster, HOME[1])?)))?;
    let mut announcements = connect(&cluster, HOME[1], "SUBSCRIBE +switch-master", "subscribe")?;

    step!("every connection closes, and each command has a reply or no effect");
    let (busy, gives_up) = (cluster.redis(away)?, AtomicBool::new(false));
    let count = thread::scope(|scope| {
        let counter = scope.spawn(|| increment_until_closed(busy, &gives_up));
        let returned = cluster.heal().and_then(|()| {
            await_close("idle", &mut idle)?;
            wait_until("the busy connection is closed", || Ok(counter.is_finished()))
        });
        gives_up.store(true, SeqCst);
        let count = counter.join().expect("the counter does not panic");
        returned.and(count)
    })?;
    let stored = eventually("the count is read", || cluster.call(away, &["GET", "count"]))?;
    ensure!(stored == Reply::from(count.to_string().as_str()), "{count} replies, but {stored}");
    await_close("subscribed", &mut subscriber)?;
    await_close("blocked", &mut blocked)?;
    let switch = format!("mymaster 127.0.0.1 {} 127.0.0.1 ", cluster.addresses(away).redis.port());
    while !announcements.receive()?.to_string().contains(&switch) {}

    step!("a transaction ends before its connection does");
    check(&mut watcher, "MULTI", "OK")?;
    for (client, total) in [(&mut watcher, 1), (&mut transaction, 2)] {
        check(client, "INCR total", "QUEUED")?;
        let replies = run(client, "EXEC")?;
        ensure!(replies == Reply::Array(vec![Reply::Integer(total)]), "{replies}");
        await_close("transaction's", client)?;
    }

    step!("a refresh after a logout finds nothing");
    let home = master(&cluster, HOME[0])?;
    ensure!(HOME.contains(&home), "the Sentinel names server {home}");
    let mut client =
        eventually("the session is at home", || connect(&cluster, home, "GET session", "alice"))?;
    cluster.call(HOME[1], &["DEL", "session"])?;
    ensure!(run(&mut client, "GETEX session EX 60")? == Reply::Nil);

    step!("a client of the other region stays there, although it has the same address");
    // A slower shard may still close it once.
    eventually("it keeps its connection", || {
        ensure_stays(&mut cluster.redis(master(&cluster, AWAY[0])?)?)
    })
}

#[test]
#[ignore = "long"]
fn every_connection_returns_to_its_region() -> Result<()> {
    every_connection_returns(1)
}

#[test]
#[ignore = "long"]
fn every_connection_returns_to_its_region_with_shards() -> Result<()> {
    every_connection_returns(2)
}
