//! A server runs no request whose client has left during a stall, or during a long wait for a reply.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::resp::{command, connect};
use moim_e2e::{Cluster, Reply, Server, TIMEOUT, eventually, needs, wait_until, wait_until_within};

/// The line that a server logs for each connection whose requests it rejects.
const REJECTED: &str = "rejected the requests of a client that left";

/// More than a server's socket buffer takes, so the close waits in the client's kernel.
const LARGE_BYTES: usize = 900_000;

/// A request that replaces or deletes the value of `key`.
struct Write {
    key: String,
    address: SocketAddr,
    bytes: Vec<u8>,
    /// The start of the error for each of its commands.
    error: &'static str,
    commands: usize,
}

fn configure(server: &mut Server) {
    server.set("node.request_timeout_ms", 10_000);
    server.serve_memcached();
    server.set("node.memcached_namespace", "0");
}

/// Returns a write of each kind for each port of server 1. Their keys start with `prefix`.
fn writes(cluster: &Cluster, prefix: &str) -> Vec<Write> {
    let at = cluster.addresses(1);
    let large = "x".repeat(LARGE_BYTES);
    let large_set = format!("*3\r\n$3\r\nSET\r\n$8\r\nKEY\r\n${LARGE_BYTES}\r\n{large}\r\n");
    let put = |value: &str| {
        let length = value.len();
        format!("PUT /v1/kv/0/KEY HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{value}")
    };
    let binary_delete = format!("\u{1}\u{4}\0\u{8}\0\0\0\0\0\0\0\u{8}{}KEY", "\0".repeat(12));
    let (redis, memcached, http) = ("-NOTREADY ", "SERVER_ERROR NOTREADY ", "HTTP/1.1 503 ");
    let table = [
        (at.redis, "SET KEY old\r\n".to_owned(), redis, 1),
        (at.redis, "DEL KEY\r\n".to_owned(), redis, 1),
        (at.redis, "MULTI\r\nSET KEY old\r\nEXEC\r\n".to_owned(), redis, 3),
        (at.redis, "EVAL \"redis.call('del', ARGV[1])\" 1 KEY KEY\r\n".to_owned(), redis, 1),
        (at.redis, "SET KEY old\r\n".repeat(30_000), redis, 30_000),
        (at.redis, large_set, redis, 1),
        (at.cluster, "SET KEY old\r\n".to_owned(), "-CLUSTERDOWN NOTREADY ", 1),
        (at.memcached(), "set KEY 0 0 3\r\nold\r\n".to_owned(), memcached, 1),
        (at.memcached(), format!("set KEY 0 0 {LARGE_BYTES}\r\n{large}\r\n"), memcached, 1),
        (at.memcached(), binary_delete, "NOTREADY ", 1),
        (at.http, put("old"), http, 1),
        (at.http, "DELETE /v1/kv/0/KEY HTTP/1.1\r\nHost: x\r\n\r\n".to_owned(), http, 1),
        (at.http, put(&large), http, 1),
        (at.http, put("old") + &put(&large), http, 2),
    ];
    let write = |(number, (address, text, error, commands)): (usize, (_, String, _, _))| {
        let key = format!("{prefix:-<6}{number:02}");
        let mut bytes = text.replace("KEY", &key).into_bytes();
        // The magic byte of a binary request is not valid in a string.
        if bytes[0] == 1 {
            bytes[0] = 0x80;
        }
        Write { key, address, bytes, error, commands }
    };
    table.into_iter().enumerate().map(write).collect()
}

fn open_all(writes: &[Write]) -> Result<Vec<TcpStream>> {
    Ok(writes.iter().map(|write| connect(write.address)).collect::<Result<_, _>>()?)
}

fn send_all(writes: &[Write], connections: &mut [TcpStream]) -> Result<()> {
    for (write, connection) in writes.iter().zip(connections) {
        connection.write_all(&write.bytes)?;
    }
    Ok(())
}

/// Pauses server 1 for longer than the shortest stall.
fn stall(cluster: &Cluster) -> Result<()> {
    cluster.pause(1)?;
    sleep(Duration::from_secs(1));
    Ok(())
}

fn set_all<'a>(cluster: &Cluster, mut writes: impl Iterator<Item = &'a Write>) -> Result<()> {
    let server = *cluster.founders().last().expect("a cluster has a server");
    writes.try_for_each(|write| {
        eventually("the write succeeds", || cluster.call(server, &["SET", &write.key, "new"]))
            .map(drop)
    })
}

fn ensure_kept<'a>(cluster: &Cluster, writes: impl Iterator<Item = &'a Write>) -> Result<()> {
    for Write { key, address, .. } in writes {
        let value = eventually("server 1 serves", || cluster.call(1, &["GET", key]))?;
        ensure!(value == Reply::from("new"), "{key} at {address} is {:.20}", value.to_string());
    }
    Ok(())
}

fn await_rejections(cluster: &Cluster, count: usize) -> Result<()> {
    wait_until("server 1 has looked at all connections", || {
        Ok(cluster.log(1).matches(REJECTED).count() >= count)
    })
}

/// Abandons each write on an older connection, on a new one, and on one that is only half closed.
fn abandon_writes(cluster: &Cluster) -> Result<()> {
    let [older, newer, half] = ["older", "newer", "half"].map(|it| writes(cluster, it));
    let all = || older.iter().chain(&newer).chain(&half);
    let mut connections = open_all(&older)?;
    set_all(cluster, all())?;
    stall(cluster)?;
    send_all(&older, &mut connections)?;
    drop(connections);
    send_all(&newer, &mut open_all(&newer)?)?;
    let mut half_closed = open_all(&half)?;
    send_all(&half, &mut half_closed)?;
    half_closed.iter().try_for_each(|it| it.shutdown(Shutdown::Write))?;
    if cluster.founders().len() > 1 {
        set_all(cluster, all())?;
    }
    cluster.resume(1)?;
    let mut replies = Vec::new();
    for mut connection in half_closed {
        let mut bytes = Vec::new();
        connection.read_to_end(&mut bytes)?;
        replies.push(String::from_utf8_lossy(&bytes).into_owned());
    }
    ensure_kept(cluster, all())?;
    for (write, replies) in half.iter().zip(replies) {
        let counts = [write.error, "was not executed"].map(|it| replies.matches(it).count());
        ensure!(counts == [write.commands; 2], "{} got {replies:.300}", write.key);
    }
    await_rejections(cluster, all().count())?;
    ensure_kept(cluster, all())
}

#[test]
fn an_abandoned_write_replaces_no_newer_value() -> Result<()> {
    abandon_writes(&Cluster::start_with(3, configure)?)
}

#[test]
#[ignore = "long"]
fn a_suspended_machine_rejects_abandoned_writes() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let library = needs::preloaded_library(&cluster, "suspended_machine")?;
    cluster.configure_all(configure);
    cluster.configure(1, |server| server.env("LD_PRELOAD", library.display()));
    cluster.start_founders()?;
    abandon_writes(&cluster)
}

#[test]
#[ignore = "long"]
fn one_server_with_shards_rejects_abandoned_writes() -> Result<()> {
    let cluster = Cluster::with_shards(1, 3)?;
    cluster.configure_all(configure);
    cluster.start_founders()?;
    abandon_writes(&cluster)
}

#[test]
#[ignore = "long"]
fn abandoned_writes_are_rejected_over_tls() -> Result<()> {
    let cluster = Cluster::new(1)?;
    cluster.shell(1, "moim certificate --dir tls --host 127.0.0.1")?.successful()?;
    cluster.configure_all(|server| {
        configure(server);
        server.set("node.tls", "optional");
        server.set("node.tls_cert_file", "tls/node.pem");
        server.set("node.tls_key_file", "tls/node.key");
        server.set("node.tls_ca_file", "tls/ca.pem");
    });
    cluster.restart(&[1])?;
    let writes = writes(&cluster, "tls");
    set_all(&cluster, writes.iter())?;
    let mut python = cluster.command("python3");
    python.arg(needs::client_file("tls/raw.py")).args(["abandon", "tls/ca.pem"]);
    for write in &writes {
        cluster.write_file(&write.key, &write.bytes)?;
        python.arg(format!("{}:{}", write.address.port(), write.key));
    }
    let mut clients = Background::start(&mut python)?;
    wait_until("the clients have connected", || {
        clients.ensure_running()?;
        Ok(clients.stdout()?.contains("connected"))
    })?;
    stall(&cluster)?;
    clients.send(b"\n")?;
    clients.wait(TIMEOUT)?.successful()?;
    cluster.resume(1)?;
    await_rejections(&cluster, writes.len())?;
    ensure_kept(&cluster, writes.iter())?;
    // Plain connections share the ports with TLS.
    abandon_writes(&cluster)
}

#[test]
#[ignore = "long"]
fn an_abandoned_pop_takes_no_job() -> Result<()> {
    let cluster = Cluster::start_with(3, configure)?;
    cluster.moim(&["namespace", "create", "jobs", "--for", "queue"])?.successful()?;
    let open = |server| {
        eventually("the server has the namespace", || {
            let mut connection = cluster.redis(server)?;
            connection.expect(&["SELECT", "jobs"])?;
            Ok(connection)
        })
    };
    let [mut blocked, mut popping, mut blocking, mut transaction] =
        [open(1)?, open(1)?, open(1)?, open(1)?];
    blocked.send(&command(&["BLPOP", "q", "0"]))?;
    transaction.expect(&["MULTI"])?;
    transaction.expect(&["LPOP", "q"])?;
    let is_blocked = || {
        let info = cluster.call(1, &["INFO", "clients"])?.text().unwrap_or_default();
        Ok(info.contains("blocked_clients:1"))
    };
    wait_until("a client is blocked", is_blocked)?;
    stall(&cluster)?;
    popping.send(&command(&["LPOP", "q"]))?;
    blocking.send(&command(&["BLMOVE", "q", "taken", "LEFT", "LEFT", "0"]))?;
    transaction.send(&command(&["EXEC"]))?;
    drop((blocked, popping, blocking, transaction));
    let mut producer = open(2)?;
    producer.expect(&["RPUSH", "q", "a", "b", "c", "d"])?;
    cluster.resume(1)?;
    await_rejections(&cluster, 3)?;
    wait_until("no client is blocked", || Ok(!is_blocked()?))?;
    let jobs = eventually("server 1 serves", || open(1)?.expect(&["LLEN", "q"]))?;
    ensure!(jobs == Reply::Integer(4), "{jobs} jobs are left");
    Ok(())
}

/// Stalls server 1 while its clients have writes in progress, and others that wait behind those.
fn abandon_running_writes(shards: u16) -> Result<()> {
    let cluster = Cluster::with_shards(3, shards)?;
    cluster.configure_all(configure);
    cluster.start_founders()?;
    cluster.await_all_up(&[1, 2, 3])?;
    let keys: Vec<_> = (0..12).map(|it| format!("key:{it}")).collect();
    let mut clients = keys.iter().map(|_| cluster.redis(1)).collect::<Result<Vec<_>>>()?;
    clients.iter_mut().try_for_each(|client| client.expect(&["PING"]).map(drop))?;
    cluster.slow_disks("commit=300ms&read=300ms")?;
    for (number, (key, client)) in keys.iter().zip(&mut clients).enumerate() {
        let first = if number % 3 == 0 { "APPEND" } else { "SET" };
        client.send(format!("{first} {key} first\r\nSET {key} old\r\n").as_bytes())?;
    }
    sleep(Duration::from_millis(100));
    stall(&cluster)?;
    drop(clients);
    for server in [2, 3] {
        cluster.slow_disk(server, "")?;
    }
    for key in &keys {
        eventually("the write succeeds", || cluster.call(2, &["SET", key, "new"]))?;
    }
    cluster.resume(1)?;
    cluster.slow_disk(1, "")?;
    ensure_no_late_write(&cluster, &keys)
}

fn ensure_no_late_write(cluster: &Cluster, keys: &[String]) -> Result<()> {
    wait_until("server 1 has closed the connections", || {
        Ok(cluster.metric(1, "moim_redis_connections")? < 1.0)
    })?;
    for key in keys {
        // This update takes as long as an abandoned one would.
        eventually("server 1 serves", || cluster.call(1, &["INCR", &format!("{{{key}}}count")]))?;
        let value = eventually("a read", || cluster.redis_at(2, "ALL")?.expect(&["GET", key]))?;
        ensure!(value == Reply::from("new"), "{key} is {value}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn writes_that_were_in_progress_are_abandoned_too() -> Result<()> {
    abandon_running_writes(1)
}

#[test]
#[ignore = "long"]
fn writes_that_were_in_progress_on_another_shard_are_abandoned_too() -> Result<()> {
    abandon_running_writes(2)
}

/// Sends the small writes, each behind a write that waits for the disks. Half closes the connections
/// after `wait`, and returns when the server has closed them too.
fn write_behind_slow_requests(cluster: &Cluster, wait: Duration) -> Result<Vec<Write>> {
    let at = cluster.addresses(1);
    let mut writes = writes(cluster, "slow");
    writes.retain(|it| it.bytes.len() < 1_000 && it.bytes.is_ascii());
    set_all(cluster, writes.iter())?;
    let mut connections = open_all(&writes)?;
    cluster.slow_disks("commit=3000ms")?;
    for (Write { key, address, .. }, connection) in writes.iter().zip(&mut connections) {
        let slow = if *address == at.http {
            format!("PUT /v1/kv/0/{key} HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nnew")
        } else if *address == at.memcached() {
            format!("replace {key} 0 0 3\r\nnew\r\n")
        } else {
            format!("EXPIRE {key} 9999\r\n")
        };
        connection.write_all(slow.as_bytes())?;
    }
    // Commands that arrive together would share a step.
    sleep(wait / 2);
    send_all(&writes, &mut connections)?;
    sleep(wait / 2);
    connections.iter().try_for_each(|it| it.shutdown(Shutdown::Write))?;
    sleep(Duration::from_secs(1));
    cluster.slow_disks("")?;
    for mut connection in connections {
        connection.read_to_end(&mut Vec::new())?;
    }
    Ok(writes)
}

#[test]
#[ignore = "long"]
fn writes_behind_a_slow_request_run_only_if_their_client_has_not_waited() -> Result<()> {
    for servers in [1, 3] {
        let cluster = Cluster::start_with(servers, configure)?;
        let abandoned = write_behind_slow_requests(&cluster, Duration::from_secs(1))?;
        ensure_kept(&cluster, abandoned.iter())?;
        // A busy machine can stall the server by itself.
        eventually("clients that close at once are served", || {
            for Write { key, .. } in write_behind_slow_requests(&cluster, Duration::ZERO)? {
                ensure!(cluster.call(1, &["GET", &key])? != Reply::from("new"), "{key}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_client_without_replies_may_close_during_a_slow_write() -> Result<()> {
    let cluster = Cluster::start_with(1, configure)?;
    let at = cluster.addresses(1);
    for (address, first, second) in [
        (at.redis, "CLIENT REPLY OFF\r\nSET k a\r\n", "APPEND k b\r\n"),
        (at.memcached(), "set k 0 0 1 noreply\r\na\r\n", "append k 0 0 1 noreply\r\nb\r\nquit\r\n"),
        (at.memcached(), "ms k 1 q\r\na\r\n", "ms k 1 MA q\r\nb\r\n"),
    ] {
        // A busy machine can stall the server by itself.
        eventually(first, || {
            cluster.call(1, &["DEL", "k"])?;
            cluster.slow_disks("commit=2000ms")?;
            let mut client = connect(address)?;
            for command in [first, second] {
                client.write_all(command.as_bytes())?;
                sleep(Duration::from_millis(400));
            }
            client.shutdown(Shutdown::Write)?;
            cluster.slow_disks("")?;
            client.read_to_end(&mut Vec::new())?;
            ensure!(cluster.call(1, &["GET", "k"])? == Reply::from("ab"));
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_quiet_memcached_batch_is_abandoned_only_if_its_client_awaits_a_reply() -> Result<()> {
    let cluster = Cluster::start_with(1, configure)?;
    let (meta, text) = ("ms KEY 3 q\r\nold\r\n", "set KEY 0 0 2 noreply\r\nmn\r\n");
    let large = format!("set KEY 0 0 2000 noreply\r\n{}\r\n", "x".repeat(2_000));
    let set_quietly = format!("\u{80}\u{11}\0\u{4}\u{8}\0\0\0\0\0\0\u{d}{}KEYv", "\0".repeat(20));
    let noop = format!("\u{80}\u{a}{}", "\0".repeat(22));
    let bytes = |text: &str| text.chars().map(u8::try_from).collect::<Result<Vec<_>, _>>();
    for (write, end, runs) in [
        (meta, "mn\r\n", false),
        (meta, "quit\r\n", true),
        (text, "get k\r\nquit\r\n", false),
        (text, "", true),
        (&large, "mn\r\n", false),
        (&large, "", true),
        (&set_quietly, &noop, false),
        (&set_quietly, "", true),
    ] {
        let batch: String = (100..300).map(|at| write.replace("KEY", &format!("k{at}"))).collect();
        let batch = bytes(&batch)?;
        let try_once = |late_bytes: usize, delay_ms| {
            let (early, late) = batch.split_at(batch.len() - late_bytes);
            cluster.call(1, &["DEL", "k299"])?;
            cluster.slow_disks("commit=2500ms")?;
            let mut client = connect(cluster.addresses(1).memcached())?;
            client.write_all(early)?;
            sleep(Duration::from_millis(delay_ms));
            client.write_all(&[late, &bytes(end)?].concat())?;
            sleep(Duration::from_secs(1));
            client.shutdown(Shutdown::Write)?;
            cluster.slow_disks("")?;
            client.read_to_end(&mut Vec::new())?;
            let has_run = cluster.call(1, &["GET", "k299"])? != Reply::Nil;
            ensure!(has_run == runs, "{write:.30} before {end:?}");
            Ok(())
        };
        // With the long delay, the server's first search ends within a command.
        for (late_bytes, delay_ms) in [(0, 10), (3, 500)] {
            let try_once = || try_once(late_bytes, delay_ms);
            // A busy machine can stall the server by itself.
            if runs { eventually("the batch runs", try_once) } else { try_once() }?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_close_behind_a_large_memcached_batch_is_no_timeout() -> Result<()> {
    let cluster = Cluster::start_with(1, configure)?;
    let value = "x".repeat(1_000);
    // The close of some of these batches waits behind a full receive window.
    for groups in [2, 4, 5, 6, 10] {
        let mut batch = Vec::new();
        for at in 1..=groups * 50 {
            let end = if at % 50 == 0 { "mn\r\n" } else { "" };
            write!(batch, "set k{at} 0 0 1000 noreply\r\n{value}\r\n{end}")?;
        }
        // A busy machine can stall the server by itself.
        eventually("the batch runs", || {
            cluster.slow_disks("commit=1500ms")?;
            let mut client = connect(cluster.addresses(1).memcached())?;
            client.write_all(&batch)?;
            client.shutdown(Shutdown::Write)?;
            sleep(Duration::from_secs(1));
            cluster.slow_disks("")?;
            let mut replies = String::new();
            client.read_to_string(&mut replies)?;
            ensure!(replies == "MN\r\n".repeat(groups), "{groups} groups: {replies:.200}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn writes_that_wait_for_a_hung_disk_replace_no_newer_value() -> Result<()> {
    for shards in [1, 2] {
        let cluster = Cluster::with_shards(3, shards)?;
        cluster.configure_all(configure);
        cluster.start_founders()?;
        cluster.await_all_up(&[1, 2, 3])?;
        let keys: Vec<_> = (0..12).map(|it| format!("key:{it}")).collect();
        let mut clients = keys.iter().map(|_| cluster.redis(1)).collect::<Result<Vec<_>>>()?;
        cluster.slow_disk(1, "commit=7000ms&read=7000ms")?;
        // The server uses up the timestamps that it has reserved on its disk.
        sleep(Duration::from_secs(3));
        for (key, client) in keys.iter().zip(&mut clients) {
            client.send(format!("SET {key} first\r\n").as_bytes())?;
            sleep(Duration::from_millis(10));
            client.send(format!("APPEND {key} old\r\n").as_bytes())?;
        }
        sleep(Duration::from_secs(1));
        drop(clients);
        for key in &keys {
            eventually("the write succeeds", || cluster.call(2, &["SET", key, "new"]))?;
        }
        cluster.slow_disk(1, "")?;
        ensure_no_late_write(&cluster, &keys)?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_slow_command_of_another_client_is_no_stall() -> Result<()> {
    let cluster = Cluster::start_with(1, configure)?;
    let members: Vec<_> = (0..20_000).flat_map(|it| [it.to_string(), format!("m{it}")]).collect();
    let members: Vec<_> = members.iter().map(String::as_str).collect();
    cluster.call(1, &[&["ZADD", "z"], &members[..]].concat())?;
    cluster.call(1, &["SET", "text", &"abc".repeat(3_000)])?;
    // The first command counts its work as it goes, and the second one before it begins.
    let intersect = [&["ZINTERCARD", "150"][..], &["z"; 150]].concat();
    for slow in [command(&intersect), command(&["LCS", "text", "text", "LEN"]).repeat(8)] {
        // A busy machine can stall the server by itself.
        eventually("clients that write and close are served", || {
            cluster.call(1, &["DEL", "n"])?;
            let mut busy = cluster.redis(1)?;
            busy.send(&slow)?;
            sleep(Duration::from_millis(50));
            for _ in 0..10 {
                connect(cluster.addresses(1).redis)?.write_all(b"INCR n\r\n")?;
            }
            busy.receive()?;
            let is_complete = || Ok(cluster.call(1, &["GET", "n"])? == Reply::from("10"));
            wait_until_within(Duration::from_secs(10), "all writes have run", is_complete)
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_slow_script_is_no_stall() -> Result<()> {
    let cluster = Cluster::start_with(1, configure)?;
    // The script runs until its time limit of 800 ms.
    let script = "while true do redis.call('time') end";
    // A busy machine can stall the server by itself.
    eventually("a client that has half closed is served", || {
        let mut client = connect(cluster.addresses(1).redis)?;
        client
            .write_all(&[command(&["EVAL", script, "0"]), command(&["SET", "k", "v"])].concat())?;
        client.shutdown(Shutdown::Write)?;
        let mut replies = String::new();
        client.read_to_string(&mut replies)?;
        ensure!(replies.starts_with("-ERR ") && replies.ends_with("\n+OK\r\n"), "{replies}");
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn a_starting_server_rejects_the_writes_that_were_abandoned_meanwhile() -> Result<()> {
    let cluster = Cluster::start_with(3, configure)?;
    let writes = writes(&cluster, "start");
    cluster.stop(1)?;
    cluster.launch(1)?;
    // A server opens its ports before it reads its disk. The pause stands for a long recovery.
    while TcpStream::connect(cluster.addresses(1).memcached()).is_err() {
        ensure!(cluster.is_running(1), "server 1 has exited");
    }
    stall(&cluster)?;
    send_all(&writes, &mut open_all(&writes)?)?;
    set_all(&cluster, writes.iter())?;
    cluster.resume(1)?;
    await_rejections(&cluster, writes.len())?;
    ensure_kept(&cluster, writes.iter())
}

#[test]
#[ignore = "long"]
fn clients_that_stay_or_come_later_are_served() -> Result<()> {
    let cluster = Cluster::start_with(1, configure)?;
    let is_changed =
        |write: &Write| Ok(cluster.call(1, &["GET", &write.key])? != Reply::from("new"));
    let write_and_close = |prefix| {
        for write in writes(&cluster, prefix) {
            set_all(&cluster, [&write].into_iter())?;
            // A busy machine can stall the server by itself. Only then does the client retry.
            let mut rejections = None;
            wait_until(&format!("{} is written", write.key), || {
                let count = Some(cluster.log(1).matches(REJECTED).count());
                if std::mem::replace(&mut rejections, count) != count {
                    connect(write.address)?.write_all(&write.bytes)?;
                }
                is_changed(&write)
            })?;
        }
        anyhow::Ok(())
    };
    write_and_close("before")?;
    let writes = writes(&cluster, "stays");
    set_all(&cluster, writes.iter())?;
    stall(&cluster)?;
    let mut connections = open_all(&writes)?;
    send_all(&writes, &mut connections)?;
    cluster.resume(1)?;
    for write in &writes {
        wait_until(&format!("{} is written", write.key), || is_changed(write))?;
    }
    write_and_close("after")
}
