//! The commands of a connection take effect in order, on any number of servers.

use std::io::{BufRead as _, BufReader, Write as _};
use std::sync::Barrier;
use std::thread;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, eventually, step, wait_until};

/// These lengths take single commands, phases, a short run and a long one.
const LENGTHS: [usize; 5] = [2, 4, 8, 16, 100];

fn send(client: &mut Connection, lines: &[String]) -> Result<()> {
    Ok(client.send(format!("{}\r\n", lines.join("\r\n")).as_bytes())?)
}

/// The numbers in the next replies. Null and `OK` count as 0.
fn numbers(client: &mut Connection, count: usize) -> Result<Vec<u64>> {
    let number = |reply: Reply| {
        ensure!(!reply.to_string().contains("(error)"), "{reply}");
        Ok(reply.text().and_then(|it| it.parse().ok()).unwrap_or(0))
    };
    let replies: Vec<_> = (0..count).map(|_| client.receive()).collect::<Result<_, _>>()?;
    replies.into_iter().map(number).collect()
}

/// Reads keys from the last to the first. A pipeline writes them in the opposite order, so no number may fall.
fn ensure_prefix(reader: &mut Connection, name: &str, length: usize) -> Result<Vec<u64>> {
    send(reader, &(0..length).rev().map(|at| format!("GET {name}:{at}")).collect::<Vec<_>>())?;
    let seen = numbers(reader, length)?;
    ensure!(seen.is_sorted(), "{name}: a later write is visible without an earlier one: {seen:?}");
    Ok(seen)
}

/// Reads while `write` gives the keys each number in turn.
fn watch(
    reader: &mut Connection,
    name: &str,
    length: usize,
    rounds: u64,
    mut write: impl FnMut(u64) -> Result<()> + Send,
) -> Result<()> {
    thread::scope(|scope| {
        let writing = scope.spawn(|| (1..=rounds).try_for_each(&mut write));
        while !writing.is_finished() {
            ensure_prefix(reader, name, length)?;
        }
        writing.join().expect("the writer does not panic")
    })?;
    ensure!(ensure_prefix(reader, name, length)? == vec![rounds; length]);
    Ok(())
}

fn sets(name: &str, length: usize, number: u64) -> Vec<String> {
    (0..length).map(|at| format!("SET {name}:{at} {number}")).collect()
}

fn check(servers: u16, shards: u16, rounds: u64) -> Result<()> {
    let cluster = Cluster::with_shards(servers, shards)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.serve_memcached();
        server.flag("--namespace", "1:mode=consistent");
        server.flag("--namespace", "2:n=1,r=1,w=1");
    });
    cluster.start_founders()?;
    cluster.await_all_up(&cluster.founders())?;
    let (mut writer, mut reader) = (cluster.redis(1)?, cluster.redis(servers)?);

    step!("no client sees a later write without an earlier one");
    for length in LENGTHS {
        let name = format!("redis{length}");
        watch(&mut reader, &name, length, rounds, |number| {
            send(&mut writer, &sets(&name, length, number))?;
            numbers(&mut writer, length).map(drop)
        })?;
    }

    step!("the order also holds where a run locks its slots");
    for database in ["1", "2", "0"] {
        for client in [&mut writer, &mut reader] {
            client.expect(&["SELECT", database])?;
        }
        watch(&mut reader, "locked", 40, rounds / 5, |number| {
            send(&mut writer, &sets("locked", 40, number))?;
            numbers(&mut writer, 40).map(drop)
        })?;
    }

    step!("all commands run although their client closes without reading");
    for length in [20, 300] {
        let name = format!("unread{length}");
        send(&mut cluster.redis(1)?, &sets(&name, length, 1))?;
        wait_until("the last key is written", || {
            Ok(ensure_prefix(&mut reader, &name, length)?[0] == 1)
        })?;
    }

    step!("the quiet commands of Memcached keep their order too");
    let mut memcached = BufReader::new(moim_e2e::redis::connect(cluster.addresses(1).memcached())?);
    for length in [3, 16] {
        let name = format!("memcached{length}");
        watch(&mut reader, &name, length, rounds, |number| {
            let set = |at| format!("set {name}:{at} 0 0 4 noreply\r\n{number:04}\r\n");
            let lines: String = (0..length).map(set).chain(["mn\r\n".to_owned()]).collect();
            memcached.get_mut().write_all(lines.as_bytes())?;
            let mut line = String::new();
            memcached.read_line(&mut line)?;
            ensure!(line == "MN\r\n", "{line}");
            Ok(())
        })?;
    }

    step!("of two clients that each set a flag, one finds the other's");
    for round in 0..rounds {
        let start = Barrier::new(2);
        let run = |client: &mut Connection, own: u8| {
            let lines =
                [format!("SET flag{round}:{own} 1"), format!("GET flag{round}:{}", 1 - own)];
            start.wait();
            send(client, &lines)?;
            numbers(client, 2)
        };
        let (one, other) = thread::scope(|scope| {
            let other = scope.spawn(|| run(&mut reader, 1));
            (run(&mut writer, 0), other.join().expect("the client does not panic"))
        });
        ensure!(one?[1] + other?[1] > 0, "neither client has found a flag in round {round}");
    }
    kill_during_a_pipeline(&cluster, servers)
}

fn kill_during_a_pipeline(cluster: &Cluster, servers: u16) -> Result<()> {
    step!("after a kill, the stored commands are a prefix");
    let mut reader = cluster.redis(servers)?;
    let lines = sets("killed", 20_000, 1);
    let mut sender = moim_e2e::redis::connect(cluster.addresses(1).redis)?;
    let sending = thread::spawn(move || {
        // The kill ends the connection.
        drop(sender.write_all(format!("{}\r\n", lines.join("\r\n")).as_bytes()));
        sender
    });
    wait_until("the pipeline has begun", || {
        Ok(reader.expect(&["GET", "killed:100"])?.text().is_some())
    })?;
    cluster.kill(&[1])?;
    sending.join().expect("the sender does not panic");
    cluster.restart(&[1])?;
    let mut reader = cluster.redis(servers)?;
    eventually("the server answers", || reader.expect(&["GET", "killed:0"]))?;
    ensure!(ensure_prefix(&mut reader, "killed", 20_000)?.ends_with(&[1; 101]));
    Ok(())
}

#[test]
fn pipelines_keep_their_order_on_five_servers() -> Result<()> {
    check(5, 1, 10)
}

#[test]
#[ignore = "long"]
fn pipelines_keep_their_order_on_any_number_of_servers_and_shards() -> Result<()> {
    [(1, 1), (1, 4), (3, 1), (3, 2), (5, 1), (9, 1)]
        .into_iter()
        .try_for_each(|(servers, shards)| check(servers, shards, 100))
}
