//! Clients that stop reading or sending pay for the memory that they hold. Other clients lose nothing.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use moim_protocol::options::Options;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpSocket;
use tokio::task::spawn_local;

use super::harness::{Client, encode};
use super::pacing::{MIB, bulk, exchange, oks, sets, small, until, with, with_value};
use crate::RespSettings;
use crate::buffers::Shortage;

/// A reply of this size does not fit into the kernel's buffers of a stalled client.
const LARGE: usize = 8 * MIB;

/// Buffers of 4 MiB, which replies may exceed by 16 MiB. `stalled_timeout_ms` says how soon a stalled client pays.
fn limits(stalled_timeout_ms: u64) -> (RespSettings, Options) {
    let (settings, options) = small();
    let settings = RespSettings { output_bytes_max: 16 * MIB, stalled_timeout_ms, ..settings };
    (settings, Options { unsynced_bytes_max: 64 << 20, ..options })
}

/// Connects a client with a small window, which sends these bytes and reads nothing yet.
async fn stalled(address: SocketAddr, requests: &[u8]) -> Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 << 10).unwrap();
    let mut client = Client::connect(address).await;
    client.stream = socket.connect(address).await.unwrap();
    client.stream.write_all(requests).await.unwrap();
    client
}

async fn store(client: &mut Client, command: &str, reply: &str) {
    exchange(client, &with_value(command, LARGE), reply.as_bytes()).await;
}

#[test]
fn writes_get_their_replies_beside_clients_that_do_not_read() {
    with(limits(50), |ports, _| async move {
        let mut worker = Client::connect(ports.plain).await;
        store(&mut worker, "SET page", "+OK\r\n").await;
        let job = bulk(LARGE);
        let array = |head: &str| [head.as_bytes(), &job].concat();
        let script = encode("EVAL \"return redis.call('LPOP', KEYS[1])\" 1 jobs");
        let transaction = ["MULTI", "LPOP jobs", "EXEC"].map(encode).concat();
        let cases = [
            ("RPUSH jobs", ":1\r\n", encode("LPOP jobs"), job.clone()),
            ("RPUSH jobs", ":1\r\n", encode("BLPOP jobs 0"), array("*2\r\n$4\r\njobs\r\n")),
            ("RPUSH jobs", ":1\r\n", script, job.clone()),
            ("RPUSH jobs", ":1\r\n", transaction, array("+OK\r\n+QUEUED\r\n*1\r\n")),
            ("SET jobs", "+OK\r\n", encode("GETDEL jobs"), job.clone()),
        ];
        for (push, pushed, pop, reply) in cases {
            store(&mut worker, push, pushed).await;
            let requests = [encode("CLIENT SETNAME frozen"), encode("GET page")].concat();
            let mut frozen = Vec::new();
            for _ in 0..4 {
                frozen.push(stalled(ports.plain, &requests).await);
            }
            until(|| ports.server.is_over_budget()).await;
            exchange(&mut worker, &pop, &reply).await;
            assert_eq!(worker.ask(&["EXISTS jobs"]).await, [":0"]);
        }
        assert_eq!(ports.server.stats().last_stalled.unwrap().name, "frozen");
    });
}

#[test]
fn workers_that_read_late_get_every_job_within_the_memory() {
    with(limits(1), |ports, _| async move {
        let mut client = Client::connect(ports.plain).await;
        let mut workers = Vec::new();
        for length in 1..=6 {
            store(&mut client, "RPUSH jobs", &format!(":{length}\r\n")).await;
        }
        for _ in 0..6 {
            workers.push(stalled(ports.plain, &encode("LPOP jobs")).await);
        }
        until(|| ports.server.is_over_budget()).await;
        let length = client.ask(&["LLEN jobs"]).await.remove(0);
        assert!([":3", ":4", ":5"].contains(&length.as_str()), "{length} jobs are left");
        let read =
            |mut worker| spawn_local(async move { exchange(&mut worker, b"", &bulk(LARGE)).await });
        for reader in workers.into_iter().map(read).collect::<Vec<_>>() {
            reader.await.unwrap();
        }
        assert_eq!(ports.server.stats().connections_overfull, 0);
    });
}

#[test]
fn a_pop_without_room_changes_nothing_and_keeps_its_place_in_a_pipeline() {
    let (settings, options) = limits(60_000);
    with((RespSettings { long_timeout_ms: 3_000, ..settings }, options), |ports, _| async move {
        let mut worker = Client::connect(ports.plain).await;
        store(&mut worker, "SET page", "+OK\r\n").await;
        store(&mut worker, "RPUSH jobs", ":1\r\n").await;
        let frozen = stalled(ports.plain, &encode("MGET page")).await;
        until(|| ports.server.is_over_budget()).await;
        let replies = worker.ask(&["LPOP jobs", "LLEN jobs"]).await;
        assert!(replies[0].contains("OVERLOADED") && replies[1] == ":1", "{replies:.200?}");
        let received = ports.server.stats().input_bytes;
        let pipeline = ["RPUSH jobs a", "LPOP jobs", "LPOP jobs", "LLEN jobs"].map(encode).concat();
        worker.stream.write_all(&pipeline).await.unwrap();
        until(|| ports.server.stats().input_bytes > received).await;
        exchange(&mut worker, b"", b":2\r\n").await;
        drop(frozen);
        exchange(&mut worker, b"", &[&bulk(LARGE), b"$1\r\na\r\n:0\r\n".as_slice()].concat()).await;
    });
}

#[test]
fn small_commands_do_not_wait_for_stalled_clients_and_large_reads_run_again() {
    with(limits(60_000), |ports, _| async move {
        let mut client = Client::connect(ports.plain).await;
        store(&mut client, "SET page", "+OK\r\n").await;
        let mut frozen = Vec::new();
        for _ in 0..10 {
            frozen.push(stalled(ports.plain, &encode("GET page")).await);
            frozen.push(stalled(ports.plain, &with_value("SET other", LARGE)[..100_000]).await);
        }
        until(|| ports.server.is_over_budget() && ports.server.stats().throttled > 0).await;
        let mut new = Client::connect(ports.plain).await;
        assert_eq!(new.ask(&["MGET a b c d"]).await, ["[nil nil nil nil]"]);
        exchange(&mut new, &sets("a", 1, 200_000), &oks(1)).await;
        exchange(&mut new, &encode("GET a0"), &bulk(200_000)).await;
        assert!(ports.server.buffers_bytes() <= 30 * MIB, "{}", ports.server.buffers_bytes());
        new.stream.write_all(&["GET page", "DEL page"].map(encode).concat()).await.unwrap();
        assert_eq!(client.ask(&["EXISTS page"]).await, [":1"]);
        assert_eq!(ports.server.stats().connections_overfull, 0);
        drop(frozen);
        exchange(&mut new, b"", &[&bulk(LARGE), b":1\r\n".as_slice()].concat()).await;
    });
}

#[test]
fn a_small_read_that_cannot_run_again_does_not_wait_for_stalled_clients() {
    with(limits(60_000), |ports, _| async move {
        let mut client = Client::connect(ports.plain).await;
        store(&mut client, "SET page", "+OK\r\n").await;
        let mut frozen = Vec::new();
        for _ in 0..10 {
            frozen.push(stalled(ports.plain, &encode("GET page")).await);
        }
        until(|| ports.server.is_over_budget() && ports.server.stats().throttled > 0).await;
        let throttled = ports.server.stats().throttled;
        let mut new = Client::connect(ports.plain).await;
        assert_eq!(new.ask(&["XREAD BLOCK 1 STREAMS events 0"]).await, ["nil*"]);
        assert!(ports.server.stats().throttled - throttled < 10);
        assert_eq!(ports.server.stats().connections_overfull, 0);
    });
}

#[test]
fn a_slow_reader_keeps_its_connection() {
    with(limits(1_000), |ports, _| async move {
        let mut client = Client::connect(ports.plain).await;
        store(&mut client, "SET page", "+OK\r\n").await;
        let mut slow = stalled(ports.plain, &encode("GET page")).await;
        let reply = bulk(LARGE);
        let (start, rest) = reply.split_at(MIB);
        for piece in start.chunks(32 << 10) {
            exchange(&mut slow, b"", piece).await;
            tokio::time::sleep(Duration::from_millis(60)).await;
            ports.server.reclaim(Shortage::Replies, Instant::now());
        }
        exchange(&mut slow, b"", rest).await;
    });
}

#[test]
fn a_client_that_writes_before_it_reads_gets_the_job_that_it_has_popped() {
    let (settings, options) = limits(1);
    with((RespSettings { unread_timeout_ms: 300, ..settings }, options), |ports, _| async move {
        let mut client = Client::connect(ports.plain).await;
        store(&mut client, "RPUSH jobs", ":1\r\n").await;
        let mut worker = stalled(ports.plain, &encode("LPOP jobs")).await;
        worker.stream.write_all(&sets("a", 40, 1_000_000)).await.unwrap();
        exchange(&mut worker, b"", &bulk(LARGE)).await;
    });
}

#[test]
fn a_slow_sender_does_not_hold_up_other_large_commands() {
    with(limits(60_000), |ports, _| async move {
        let _slow = stalled(ports.plain, &with_value("SET other", LARGE)[..100_000]).await;
        until(|| ports.server.stats().input_bytes == 100_000).await;
        store(&mut Client::connect(ports.plain).await, "SET page", "+OK\r\n").await;
    });
}

#[test]
fn a_large_command_overtakes_the_senders_that_have_stalled_before_it() {
    with(limits(500), |ports, _| async move {
        let mut frozen = Vec::new();
        for _ in 0..40 {
            frozen.push(stalled(ports.plain, &with_value("SET other", LARGE)[..100_000]).await);
        }
        let mut client = Client::connect(ports.plain).await;
        store(&mut client, "SET page", "+OK\r\n").await;
        let closed = ports.server.stats().connections_overfull;
        assert!((1..20).contains(&closed), "{closed} clients were closed first");
    });
}

#[test]
fn the_buffers_of_many_connections_are_counted_and_stay_within_the_budget() {
    with(small(), |ports, disk| async move {
        disk.set(0, 5);
        let mut clients = Vec::new();
        for _ in 0..300 {
            clients.push(Client::connect(ports.plain).await);
        }
        let write = |(number, mut client): (usize, Client)| async move {
            exchange(&mut client, &sets(&format!("{number}:"), 1, 100_000), &oks(1)).await;
        };
        let writers: Vec<_> = clients.into_iter().enumerate().map(write).map(spawn_local).collect();
        let most = std::cell::Cell::new(0);
        until(|| {
            most.set(most.get().max(ports.server.buffers_bytes()));
            writers.iter().all(tokio::task::JoinHandle::is_finished)
        })
        .await;
        for writer in writers {
            writer.await.unwrap();
        }
        assert!((MIB..=4 * MIB).contains(&most.get()), "the buffers took {most:?} bytes");
    });
}
