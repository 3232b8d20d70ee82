//! Oversized, malformed and unfinished requests affect only their own connection and use little
//! memory. Peers without the cluster's secret are rejected.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::redis::{command, connect};
use moim_e2e::{Cluster, Reply, TIMEOUT, eventually, wait_until};
use xxhash_rust::xxh3::xxh3_64;

/// The configured limit for a key and its value together.
const PAIR_BYTES_MAX: usize = 1 << 20;
const GROWTH_BYTES_MAX: u64 = 64 << 20;
const PROTOCOL_ERROR: &str = "-ERR Protocol error";

fn start() -> Result<Cluster> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("cluster.max_pair_bytes", PAIR_BYTES_MAX);
    })?;
    cluster.call(1, &["SET", "witness", "here"])?;
    Ok(cluster)
}

fn ensure_others_are_served(cluster: &Cluster) -> Result<()> {
    let reply = cluster.call(1, &["GET", "witness"])?;
    ensure!(reply == Reply::from("here"), "another client receives {reply}");
    Ok(())
}

fn peer_frame(length: u32, rest: &[u8]) -> Vec<u8> {
    [&length.to_be_bytes()[..], rest].concat()
}

fn http_put(length: usize) -> String {
    format!("PUT /v1/kv/0/large HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {length}\r\n\r\n")
}

#[test]
fn oversized_and_malformed_requests_get_an_error() -> Result<()> {
    let cluster = start()?;
    let at = cluster.addresses(1);
    let set = |bytes| command(&[&b"SET"[..], b"large", &vec![b'x'; bytes]]);
    for port in [at.redis, at.cluster] {
        ensure_reply(port, &set(PAIR_BYTES_MAX), "-TOOLARGE ")?;
        ensure_reply(port, &set(2 << 20), "-TOOLARGE ")?;
        // The start of a TLS handshake.
        ensure_reply(port, b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n", "-ERR ")?;
        for request in ["*x\r\n", "*1\r\n$-5\r\n", "*2\r\n+GET\r\n+k\r\n", "*2147483648\r\n"] {
            ensure_closed(send(port, request.as_bytes())?, PROTOCOL_ERROR).context(request)?;
        }
        ensure_closed(send(port, b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")?, "-")?;
        ensure_others_are_served(&cluster)?;
    }
    let wrong_checksum = peer_frame(64, &[0x55; 68]);
    for frame in [command(&["PING"]), vec![0xff; 64], wrong_checksum, peer_frame(0, &[0; 8])] {
        ensure_closed(send(at.peer, &frame)?, "")?;
    }
    let request = http_put(PAIR_BYTES_MAX) + &"x".repeat(PAIR_BYTES_MAX);
    ensure_reply(at.http, request.as_bytes(), "HTTP/1.1 413")?;
    ensure_closed(send(at.http, &command(&["PING"]))?, "HTTP/1.1 400")?;
    ensure_others_are_served(&cluster)?;
    cluster.await_all_up(&[1, 2, 3])
}

#[test]
#[ignore = "long"]
fn endless_and_unfinished_requests_are_closed_and_use_little_memory() -> Result<()> {
    let cluster = start()?;
    let (at, before) = (cluster.addresses(1), cluster.resident_bytes(1)?);
    let ensure_little_growth = |what: &str| {
        ensure_others_are_served(&cluster).with_context(|| format!("after {what}"))?;
        let growth = cluster.resident_bytes(1)?.saturating_sub(before);
        ensure!(growth < GROWTH_BYTES_MAX, "memory grew by {growth} bytes after {what}");
        Ok(())
    };
    // These are opened first, so that their timeouts run during the rest of the scenario.
    let unfinished = [
        send(at.peer, &peer_frame(64, &[1, 2]))?,
        send(at.redis, b"*1000000000\r\n")?,
        send(at.redis, b"*2\r\n$3\r\nGET\r\n$9\r\nwit")?,
        send(at.http, b"GET /v1/st")?,
    ];

    for port in [at.redis, at.cluster] {
        flood(port, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1073741824\r\n", PROTOCOL_ERROR)?;
        flood(port, b"PING ", PROTOCOL_ERROR)?;
    }
    flood(at.peer, &peer_frame(1 << 30, &[0; 16]), "")?;
    flood(at.http, http_put(1 << 30).as_bytes(), "HTTP/1.1 413")?;
    flood(at.http, b"GET / HTTP/1.1\r\nX: ", "HTTP/1.1 4")?;
    ensure_little_growth("endless requests")?;

    let announce = |_| send(at.redis, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$16777216\r\nxxxx");
    let announcers = (0..64).map(announce).collect::<Result<Vec<_>>>()?;
    ensure_little_growth("64 clients announced 16 MB each")?;
    drop(announcers);

    cluster.call(1, &["SET", "wanted", &"x".repeat(10_000)])?;
    let mut deaf = connect(at.redis)?;
    // The server may stop reading, and then this write times out.
    deaf.set_write_timeout(Some(Duration::from_secs(5)))?;
    drop(deaf.write_all(&command(&["GET", "wanted"]).repeat(100_000)));
    ensure_little_growth("a client asked for 1 GB and read nothing")?;
    drop(deaf);

    unfinished.into_iter().try_for_each(|stream| ensure_closed(stream, ""))?;
    ensure_little_growth("unfinished requests")?;
    cluster.await_all_up(&[1, 2, 3])
}

fn send(address: SocketAddr, bytes: &[u8]) -> Result<TcpStream> {
    let mut stream = connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    // The server may close the connection before it has read everything.
    drop(stream.write_all(bytes));
    Ok(stream)
}

fn ensure_reply(address: SocketAddr, request: &[u8], start: &str) -> Result<()> {
    let mut reply = vec![0; start.len()];
    send(address, request)?.read_exact(&mut reply).with_context(|| format!("expected {start}"))?;
    ensure!(reply == start.as_bytes(), "expected {start}, got {}", reply.escape_ascii());
    Ok(())
}

/// The server must close the connection. A reset can discard its reply, so there may be none.
fn ensure_closed(mut stream: TcpStream, start: &str) -> Result<()> {
    let mut reply = Vec::new();
    if let Err(error) = stream.read_to_end(&mut reply) {
        ensure!(error.kind() == ErrorKind::ConnectionReset, "the connection stays open: {error}");
    }
    let is_expected = reply.is_empty() || reply.starts_with(start.as_bytes());
    ensure!(is_expected, "expected {start}, got {}", reply.escape_ascii());
    Ok(())
}

/// Sends the start of a request and then filler, until the server closes the connection.
fn flood(address: SocketAddr, request: &[u8], start: &str) -> Result<()> {
    let (mut stream, filler) = (send(address, request)?, vec![b'x'; 64 << 10]);
    let is_closed = (0..1_536).any(|_| stream.write_all(&filler).is_err());
    // After an error, a Redis port discards input for 20 s, so that the client can read the error.
    wait_until("the server closes the connection", || {
        Ok(is_closed || stream.write_all(&filler).is_err())
    })?;
    ensure_closed(stream, start)
}

#[test]
#[ignore = "long"]
fn peers_without_the_secret_are_rejected() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let (right, wrong) =
        (cluster.write_file("right", "shared")?, cluster.write_file("wrong", "x")?);
    for (server, file) in [(1, &right), (2, &right), (3, &right), (4, &wrong)] {
        cluster.configure(server, |it| it.set("node.peer_secret_file", file.display()));
    }
    cluster.start_founders()?;
    eventually("a write succeeds", || cluster.call(1, &["SET", "greeting", "hello"]))?;

    // Server 4 has the wrong secret, and server 5 has none.
    for stranger in [4, 5] {
        let logged = cluster.log(1).len();
        cluster.launch(stranger)?;
        wait_until("both sides report the secret as the cause", || {
            let Ok(ready) = cluster.get(stranger, "/readyz") else { return Ok(false) };
            ensure!(ready.status != 200, "server {stranger} was admitted");
            Ok(ready.text().contains("secret") && cluster.log(1)[logged..].contains("secret"))
        })?;
    }
    // A hello without a proof is tried with a member's id and with an unknown id.
    let of_member = read_hello(&mut connect(cluster.addresses(2).peer)?)?;
    for node in [None, Some(7)] {
        let of_release_6 = without_challenge(&of_member, 0x0109, node)?;
        ensure!(!is_accepted(&cluster, 5, &of_release_6)?, "release 6 was accepted");
        let hello = without_challenge(&of_member, 0x010a, node)?;
        ensure!(is_accepted(&cluster, 5, &hello)?, "the hello is not valid even without a secret");
        ensure!(!is_accepted(&cluster, 1, &hello)?, "a hello without a proof was accepted");
    }
    // A wrongly admitted peer would need a moment to become a member.
    thread::sleep(Duration::from_secs(2));
    ensure!(cluster.members(1)?.len() == 3, "a stranger has become a member");

    cluster.stop(4)?;
    cluster.configure(4, |server| server.set("node.peer_secret_file", right.display()));
    cluster.restart(&[4])?;
    let greeting = eventually("a read succeeds", || cluster.call(4, &["GET", "greeting"]))?;
    ensure!(greeting == Reply::from("hello"), "{greeting}");
    Ok(())
}

/// A server confirms an accepted link at once, and closes a rejected one without a reply.
fn is_accepted(cluster: &Cluster, server: u16, hello: &[u8]) -> Result<bool> {
    let mut stream = connect(cluster.addresses(server).peer)?;
    read_hello(&mut stream)?;
    stream.write_all(hello)?;
    Ok(stream.read(&mut [0; 9]).is_ok_and(|count| count > 0))
}

/// Reads a hello, and returns it without its length and checksum.
fn read_hello(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    ensure!((4..=16 << 10).contains(&length), "a hello of {length} bytes");
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok(body.split_off(4))
}

/// Removes the challenge from a hello (docs/internals/peer-protocol.md), and replaces its version and optionally its id.
fn without_challenge(hello: &[u8], protocol: u16, node: Option<u64>) -> Result<Vec<u8>> {
    // Kind, protocol, cluster, settings and run; then node, machine, weight and six strings.
    const NODE_OFFSET: usize = 1 + 2 + 9 + 8 + 8;
    let mut end = NODE_OFFSET + 8 + 8 + 4;
    for _ in 0..6 {
        let length = *hello.get(end).context("the hello is too short")?;
        ensure!(length < 0x80, "a string has a length of more than one byte");
        end += 1 + usize::from(length);
    }
    // The hash of the settings, the record's version and the wish to join come next.
    let mut body = hello.get(..end + 8 + 8 + 1).context("the hello is too short")?.to_vec();
    // It has no challenge, and no namespace with one slot.
    body.extend([0, 0]);
    body[1..3].copy_from_slice(&protocol.to_be_bytes());
    if let Some(node) = node {
        body[NODE_OFFSET..NODE_OFFSET + 8].copy_from_slice(&node.to_be_bytes());
    }
    let checksum = &xxh3_64(&body).to_be_bytes()[..4];
    Ok(peer_frame(u32::try_from(4 + body.len())?, &[checksum, &body].concat()))
}
