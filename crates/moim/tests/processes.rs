//! Three servers as processes of their own, on this machine: one is killed and started again, one is stopped gently,
//! while clients write. The crate `moim-e2e` has longer scenarios with more kinds of faults.
//!
//! No check depends on timing. No acknowledged write may be lost, a graceful stop must fail no command, and the cluster
//! must keep serving afterwards.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail the test")]

mod cluster;

use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use cluster::{Cluster, Connection, NODES, PATIENCE};

const CLIENTS: usize = 3;
/// The writes of each client between two faults.
const WRITES: usize = 60;
const VALUE_BYTES: usize = 2_048;

impl Connection {
    /// Whether the node has closed the idle connection.
    pub(crate) fn has_ended(&mut self) -> bool {
        let stream = self.0.get_mut();
        stream.set_nonblocking(true).unwrap();
        let looked = stream.peek(&mut [0]);
        stream.set_nonblocking(false).unwrap();
        !matches!(looked, Err(error) if error.kind() == io::ErrorKind::WouldBlock)
    }
}

/// The state that the clients share.
#[derive(Default)]
struct Clients {
    acknowledged: Mutex<Vec<String>>,
    /// Writes of each client.
    written: [AtomicUsize; CLIENTS],
    /// Commands that were sent and failed.
    failed: Mutex<Vec<String>>,
    enough: AtomicBool,
}

impl Clients {
    /// Writes this client's keys. A failed write is retried at the next node until it is acknowledged.
    fn run(&self, client: usize, nodes: &[SocketAddr]) {
        let (mut node, mut connection) = (client, None::<Connection>);
        for number in 0.. {
            let key = format!("{client}:{number}");
            let mut is_written = false;
            while !is_written {
                if self.enough.load(Ordering::Relaxed) {
                    return;
                }
                let open = connection.take().map_or_else(
                    || Connection::open(nodes[node % NODES]),
                    |mut open| {
                        if open.has_ended() {
                            Err(io::ErrorKind::NotConnected.into())
                        } else {
                            Ok(open)
                        }
                    },
                );
                let Ok(mut open) = open else {
                    // No command was sent, so this is not a failure.
                    node += 1;
                    std::thread::sleep(Duration::from_millis(5));
                    continue;
                };
                match open.call(&["SET", &key, &value(&key)]) {
                    Ok((line, _)) if line == "+OK" => {
                        is_written = true;
                        connection = Some(open);
                    }
                    other => {
                        self.failed.lock().unwrap().push(format!("{key}: {other:?}"));
                        node += 1;
                    }
                }
            }
            self.acknowledged.lock().unwrap().push(key);
            self.written[client].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until every client has written some more.
    fn go_on(&self) {
        let counts = || self.written.each_ref().map(|written| written.load(Ordering::Relaxed));
        let (before, began) = (counts(), Instant::now());
        while counts().iter().zip(before).any(|(now, before)| *now < before + WRITES) {
            let failed = self.failed.lock().unwrap();
            assert!(began.elapsed() < PATIENCE, "clients stand still; {:?}", failed.last());
            drop(failed);
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

fn value(key: &str) -> String {
    let mut value = format!("{key};").repeat(VALUE_BYTES / key.len());
    value.truncate(VALUE_BYTES);
    value
}

/// Kills one node, and stops another with SIGTERM. Returns the commands that failed during the second step.
fn disturb(cluster: &mut Cluster, clients: &Clients) -> Vec<String> {
    clients.go_on();
    cluster.end(0, Signal::KILL);
    clients.go_on();
    cluster.launch(0);
    cluster.await_ready(0);
    clients.go_on();
    clients.failed.lock().unwrap().clear();
    let status = cluster.end(1, Signal::TERM);
    assert!(status.success(), "{status}\n{}", cluster.log(1));
    clients.go_on();
    cluster.launch(1);
    cluster.await_ready(1);
    clients.go_on();
    std::mem::take(&mut clients.failed.lock().unwrap())
}

#[test]
fn a_kill_loses_nothing_and_a_gentle_stop_fails_nothing() {
    play(Cluster::start(1, &[]));
}

#[test]
fn so_it_is_with_servers_of_two_nodes() {
    play(Cluster::start(2, &[]));
}

fn play(mut cluster: Cluster) {
    let nodes: Vec<_> = (0..NODES).map(|node| cluster.at(node, "redis")).collect();
    let clients = Clients::default();
    let failed = std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let (clients, nodes) = (&clients, &nodes);
            scope.spawn(move || clients.run(client, nodes));
        }
        let disturbed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            disturb(&mut cluster, &clients)
        }));
        clients.enough.store(true, Ordering::Relaxed);
        disturbed.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    assert_eq!(failed, Vec::<String>::new(), "commands failed around a gentle stop");
    let acknowledged = clients.acknowledged.into_inner().unwrap();
    for place in nodes {
        let mut connection = Connection::open(place).unwrap();
        assert_eq!(connection.call(&["MOIM.LEVEL", "READ", "2"]).unwrap().0, "+OK");
        for key in &acknowledged {
            let (line, found) = connection.call(&["GET", key]).unwrap();
            assert_eq!(
                (line.as_str(), found),
                ("$2048", value(key).into_bytes()),
                "{key} at {place}"
            );
        }
    }
}
