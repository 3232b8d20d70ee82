//! Clients that send faster than the node can work are slowed down. They are not refused or disconnected.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use moim_core::NamespaceId;
use moim_node::Node;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::options::Options;
use moim_protocol::{Boot, Outcome, Request};
use moim_runtime::clock::Clock;
use moim_runtime::disk::{Disk, InjectedLatency, Syncing};
use moim_runtime::handle::NodeHandle;
use moim_runtime::inbox::Inbox;
use moim_runtime::links::Trust;
use moim_runtime::turn::TurnTask;
use moim_storage::memory::MemoryEngine;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::spawn_local;

use super::harness::{Client, Ports, encode, lone_boot, on_loop};
use crate::buffers::Shortage;
use crate::{RedisServer, RespSettings};

pub(super) const MIB: usize = 1 << 20;

/// The limits of a node with 64 MiB of memory, and timeouts that a busy machine does not reach.
pub(super) fn small() -> (RespSettings, Options) {
    let settings = RespSettings {
        buffers_bytes_max: 4 * MIB,
        in_progress_bytes_max: MIB / 2,
        long_timeout_ms: 60_000,
        unread_timeout_ms: 60_000,
        stalled_timeout_ms: 60_000,
        ..RespSettings::default()
    };
    let options =
        Options { unsynced_bytes_max: 4 << 20, request_timeout_ms: 30_000, ..Options::default() };
    (settings, options)
}

/// Runs a test against a real node whose disk can be slowed down.
pub(super) fn with<F: Future<Output = ()>>(
    (settings, options): (RespSettings, Options),
    test: impl FnOnce(Ports, Arc<InjectedLatency>) -> F,
) {
    on_loop(async {
        let (clock, inbox) = (Clock::start(), Rc::<Inbox>::default());
        let node = Node::new(clock.now(), Boot { options, ..lone_boot() }).unwrap();
        let engine = Arc::new(MemoryEngine::new(None));
        let disk = Disk::threaded(engine, Rc::clone(&inbox), Syncing::EveryGroup).unwrap();
        let latency = disk.injected_latency();
        let scripts = crate::script_runner(moim_script::Limits::default());
        let handle = NodeHandle::new(Box::new(node), clock, inbox, scripts);
        let links = handle.links(Trust::in_anybody());
        spawn_local(TurnTask::new(handle.clone(), disk, links).run());
        until(|| handle.readiness().is_ok()).await;
        test(Ports::of(RedisServer::new(handle, settings)).await, Arc::clone(&latency)).await;
        latency.set(0, 0);
    });
}

pub(super) async fn until(is_so: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_so() {
        assert!(started.elapsed() < Duration::from_mins(1), "the condition was never met");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Encodes a command whose last argument is a value of this size. `encode` is too slow for large values.
pub(super) fn with_value(words: &str, bytes: usize) -> Vec<u8> {
    let mut command = encode(&format!("{words} x"));
    command.truncate(command.len() - b"$1\r\nx\r\n".len());
    [command, bulk(bytes)].concat()
}

pub(super) fn bulk(bytes: usize) -> Vec<u8> {
    [format!("${bytes}\r\n").as_bytes(), &vec![b'x'; bytes], b"\r\n"].concat()
}

pub(super) fn sets(prefix: &str, count: usize, bytes: usize) -> Vec<u8> {
    let set = |number| with_value(&format!("SET {prefix}{number}"), bytes);
    (0..count).map(set).collect::<Vec<_>>().concat()
}

/// Writes all requests before it reads, and expects exactly these bytes in return.
pub(super) async fn exchange(client: &mut Client, requests: &[u8], expected: &[u8]) {
    let mut replies = vec![0; expected.len()];
    let talk = async {
        client.stream.write_all(requests).await.unwrap();
        client.stream.read_exact(&mut replies).await
    };
    let outcome = tokio::time::timeout(Duration::from_mins(2), talk).await;
    if replies != expected {
        let at = replies.iter().zip(expected).position(|(got, wanted)| got != wanted).unwrap();
        let got = String::from_utf8_lossy(&replies[at..replies.len().min(at + 200)]);
        panic!("{outcome:?}: the replies differ at byte {at}: {got:?}");
    }
}

pub(super) fn oks(count: usize) -> Vec<u8> {
    b"+OK\r\n".repeat(count)
}

#[test]
fn a_pipeline_of_large_values_waits_for_a_slow_disk() {
    with(small(), |ports, disk| async move {
        let mut client = Client::connect(ports.plain).await;
        disk.set(0, 20);
        exchange(&mut client, &sets("a", 50, 1_000_000), &oks(50)).await;
        exchange(&mut client, &sets("b", 200, 100_000), &oks(200)).await;
        assert!(ports.server.stats().throttled > 0);
    });
}

#[test]
fn many_loaders_share_the_budget() {
    with(small(), |ports, disk| async move {
        disk.set(0, 10);
        let load = |number| async move {
            let mut client = Client::connect(ports.plain).await;
            exchange(&mut client, &sets(&format!("{number}:"), 30, 30_000), &oks(30)).await;
        };
        for loader in (0..30).map(|number| spawn_local(load(number))).collect::<Vec<_>>() {
            loader.await.unwrap();
        }
    });
}

#[test]
fn large_commands_of_many_connections_take_turns_in_memory() {
    with(small(), |ports, disk| async move {
        disk.set(0, 5);
        let load = |number| async move {
            let mut client = Client::connect(ports.plain).await;
            exchange(&mut client, &sets(&format!("{number}:"), 2, 1_000_000), &oks(2)).await;
        };
        let loaders: Vec<_> = (0..30).map(|number| spawn_local(load(number))).collect();
        until(|| {
            let held = ports.server.stats().buffers_bytes;
            assert!(held <= 4 << 20, "buffers hold {held} bytes");
            loaders.iter().all(tokio::task::JoinHandle::is_finished)
        })
        .await;
        for loader in loaders {
            loader.await.unwrap();
        }
    });
}

#[test]
fn an_mset_larger_than_the_disk_queue_is_written_in_batches() {
    let (settings, options) = small();
    with(
        (RespSettings { buffers_bytes_max: 64 * MIB, ..settings }, options),
        |ports, disk| async move {
            let mut client = Client::connect(ports.plain).await;
            disk.set(0, 5);
            for (pairs, bytes) in [(100, 100_000), (1_100, 8_000)] {
                let mut mset = format!("*{}\r\n$4\r\nMSET\r\n", 2 * pairs + 1).into_bytes();
                for number in 0..pairs {
                    mset.extend(format!("$9\r\n{{a}}{number:06}\r\n").bytes());
                    mset.extend(bulk(bytes));
                }
                exchange(&mut client, &mset, &oks(1)).await;
                exchange(&mut client, &encode("GET {a}000099"), &bulk(bytes)).await;
            }
        },
    );
}

#[test]
fn a_pipeline_waits_out_a_stall_that_is_longer_than_the_request_timeout() {
    let (settings, options) = small();
    with((settings, Options { request_timeout_ms: 100, ..options }), |ports, disk| async move {
        let mut client = Client::connect(ports.plain).await;
        disk.set(0, 250);
        let requests = [sets("a", 5, 10), encode("INCR n"), encode("DEL a0")].concat();
        exchange(&mut client, &requests, &[&oks(5), b":1\r\n:1\r\n".as_slice()].concat()).await;
        // The last command belongs to the pipeline even if nothing else is in progress when it starts.
        exchange(&mut client, &[encode("PING"), sets("b", 1, 10)].concat(), b"+PONG\r\n+OK\r\n")
            .await;
    });
}

#[test]
fn a_hung_disk_ends_a_pipeline_in_errors() {
    let (settings, options) = small();
    let settings = RespSettings { long_timeout_ms: 200, ..settings };
    with((settings, Options { request_timeout_ms: 100, ..options }), |ports, disk| async move {
        let mut client = Client::connect(ports.plain).await;
        disk.set(0, 6_000);
        let replies = client.say(&sets("a", 100, 10_000), 100).await;
        let is_error =
            |reply: &String| reply.starts_with("-UNAVAILABLE") || reply.starts_with("-OVERLOADED");
        assert!(replies.len() == 100 && replies.iter().all(is_error), "{replies:?}");
    });
}

#[test]
fn writes_wait_while_other_clients_have_filled_the_disk_queue() {
    let (settings, options) = small();
    // The budget does not bind, as when the queue is filled by peers.
    let settings = RespSettings { in_progress_bytes_max: 1 << 30, ..settings };
    with((settings, options), |ports, disk| async move {
        let mut client = Client::connect(ports.plain).await;
        disk.set(0, 100);
        let mut loaders = Vec::new();
        for number in 0..16 {
            let mut loader = Client::connect(ports.plain).await;
            exchange(&mut loader, &encode("PING"), b"+PONG\r\n").await;
            loader.stream.write_all(&sets(&format!("{number}:"), 1, 500_000)).await.unwrap();
            loaders.push(loader);
        }
        assert_eq!(client.ask(&["SET a 1", "GET a"]).await, ["+OK", "\"1\""]);
        for loader in &mut loaders {
            exchange(loader, b"", &oks(1)).await;
        }
    });
}

#[test]
fn a_small_command_does_not_wait_for_a_large_transaction() {
    with(small(), |ports, disk| async move {
        let mut client = Client::connect(ports.plain).await;
        let queued = [encode("MULTI"), sets("{tag}", 2, 700_000)].concat();
        exchange(&mut client, &queued, b"+OK\r\n+QUEUED\r\n+QUEUED\r\n").await;
        disk.set(0, 1_000);
        let read = ports.server.stats().input_bytes;
        client.stream.write_all(&encode("EXEC")).await.unwrap();
        until(|| ports.server.stats().input_bytes > read).await;
        assert!(ports.server.throttle.may_skip_queue(1));
        disk.set(0, 0);
        exchange(&mut client, b"", b"*2\r\n+OK\r\n+OK\r\n").await;
    });
}

#[test]
fn a_small_command_skips_the_queue_and_a_closed_connection_leaves_it() {
    with(small(), |ports, disk| async move {
        let mut clients = Vec::new();
        for _ in 0..4 {
            clients.push(Client::connect(ports.plain).await);
        }
        let [first, killed, last, other] = &mut clients[..] else { unreachable!() };
        let id = killed.ask(&["CLIENT ID"]).await[0][1..].to_owned();
        disk.set(0, 1_000);
        for (client, throttled) in [(&mut *first, 0), (killed, 1), (&mut *last, 2)] {
            let (set, read) = (sets("a", 1, 600_000), ports.server.stats().input_bytes);
            client.stream.write_all(&set).await.unwrap();
            until(|| {
                let stats = ports.server.stats();
                stats.input_bytes >= read + set.len() as u64
                    && (stats.throttled >= throttled || ports.server.throttle.has_room())
            })
            .await;
        }
        assert_eq!(other.ask(&[&format!("CLIENT KILL ID {id}")]).await, [":1"]);
        disk.set(0, 0);
        exchange(first, b"", &oks(1)).await;
        exchange(last, b"", &oks(1)).await;
        assert!(ports.server.throttle.has_room() && !ports.server.throttle.has_queue());
    });
}

#[test]
fn large_replies_after_small_ones_are_all_sent() {
    with(small(), |ports, _| async move {
        let mut client = Client::connect(ports.plain).await;
        exchange(&mut client, &sets("large", 1, 1_000_000), &oks(1)).await;
        let large = (encode("GET large0").repeat(100), bulk(1_000_000).repeat(100));
        for (small, reply) in [("SET s 1", "+OK\r\n"), ("GET s", "$1\r\n1\r\n")] {
            let requests = [encode(small).repeat(300), large.0.clone()].concat();
            exchange(&mut client, &requests, &[reply.repeat(300).as_bytes(), &large.1].concat())
                .await;
        }
        assert_eq!(client.ask(&["PING"]).await, ["+PONG"]);
        assert_eq!(ports.server.stats().buffers_bytes, 0);
    });
}

#[test]
fn large_values_that_did_not_come_through_this_port_are_expected_too() {
    with(small(), |ports, _| async move {
        let action = Action::Put {
            value: "x".repeat(1_000_000).as_str().into(),
            expiry: Expiry::Default,
            context: None,
        };
        let (namespace, key) = (NamespaceId(0), "large".into());
        let put = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
        assert!(matches!(ports.server.node.request(put).await, Outcome::Written { .. }));
        let mut client = Client::connect(ports.plain).await;
        for _ in 0..5 {
            exchange(&mut client, &encode("GET b").repeat(200), &b"$-1\r\n".repeat(200)).await;
        }
        exchange(&mut client, &encode("GET large").repeat(100), &bulk(1_000_000).repeat(100)).await;
    });
}

#[test]
fn one_reply_may_be_larger_than_all_buffers() {
    with(small(), |ports, _| async move {
        let mut client = Client::connect(ports.plain).await;
        exchange(&mut client, &sets("a", 1, 10_000), &oks(1)).await;
        let mget = encode(&format!("MGET{}", " a0".repeat(1_700)));
        let reply = [b"*1700\r\n".to_vec(), bulk(10_000).repeat(1_700)].concat();
        exchange(&mut client, &mget.repeat(2), &reply.repeat(2)).await;
    });
}

#[test]
fn a_client_that_leaves_an_oversized_reply_unread_is_closed() {
    with(
        (RespSettings { unread_timeout_ms: 200, ..small().0 }, small().1),
        |ports, _| async move {
            let mut client = Client::connect(ports.plain).await;
            exchange(&mut client, &sets("a", 1, 1_000_000), &oks(1)).await;
            client.stream.write_all(&encode(&format!("MGET{}", " a0".repeat(60)))).await.unwrap();
            until(|| ports.server.connections() == 0).await;
            let stats = ports.server.stats();
            assert!(stats.connections_timed_out + stats.connections_overfull > 0);
            assert_eq!(stats.buffers_bytes, 0);
        },
    );
}

#[test]
fn a_large_command_that_waits_for_the_node_is_not_closed_as_unfinished() {
    let settings = RespSettings { stalled_timeout_ms: 2_000, ..small().0 };
    with((settings, small().1), |ports, _| async move {
        let mut operator = Client::connect(ports.plain).await;
        assert_eq!(operator.ask(&["CLIENT PAUSE 3000 WRITE"]).await, ["+OK"]);
        let write = |()| {
            let address = ports.plain;
            spawn_local(async move {
                let mut client = Client::connect(address).await;
                exchange(&mut client, &sets("a", 1, 1_000_000), &oks(1)).await;
            })
        };
        for writer in [(); 6].map(write) {
            writer.await.unwrap();
        }
    });
}

#[test]
fn a_large_command_is_not_closed_after_a_stall_of_the_node() {
    let limit = Duration::from_secs(5);
    let settings =
        RespSettings { unread_timeout_ms: 5_000, stalled_timeout_ms: 5_000, ..small().0 };
    with((settings, small().1), |ports, _| async move {
        let write = |()| {
            let address = ports.plain;
            spawn_local(async move {
                let (mut client, command) =
                    (Client::connect(address).await, sets("a", 1, 1_000_000));
                let (start, end) = command.split_at(990_000);
                client.stream.write_all(start).await.unwrap();
                // The second sleep begins after the stall, so the waiting connections run first.
                tokio::time::sleep(limit / 5).await;
                tokio::time::sleep(limit / 500).await;
                exchange(&mut client, end, &oks(1)).await;
            })
        };
        let writers = [(); 6].map(write);
        tokio::time::sleep(limit / 10).await;
        // This starts the detection of stalls.
        ports.server.look_at_peers();
        std::thread::sleep(limit);
        for writer in writers {
            writer.await.unwrap();
        }
    });
}

#[test]
fn a_client_with_unsent_replies_is_not_closed_after_a_stall_of_the_node() {
    let limit = Duration::from_secs(5);
    let settings =
        RespSettings { unread_timeout_ms: 5_000, stalled_timeout_ms: 5_000, ..small().0 };
    with((settings, small().1), |ports, _| async move {
        let reply = [b"*60\r\n".to_vec(), bulk(1_000_000).repeat(60)].concat();
        let mut client = Client::connect(ports.plain).await;
        exchange(&mut client, &sets("a", 1, 1_000_000), &oks(1)).await;
        client.stream.write_all(&encode(&format!("MGET{}", " a0".repeat(60)))).await.unwrap();
        until(|| ports.server.has_unsent() && ports.server.is_over_budget()).await;
        // This starts the detection of stalls.
        ports.server.look_at_peers();
        std::thread::sleep(limit);
        assert!(!ports.server.reclaim(Shortage::Replies, Instant::now()));
        exchange(&mut client, b"", &reply).await;
        assert_eq!(client.ask(&["PING"]).await, ["+PONG"]);
    });
}
