//! Three servers as processes of their own, on this machine: one is killed and started again, one is stopped gently,
//! while clients write. The crate `moim-e2e` has longer scenarios with more kinds of faults.
//!
//! No check depends on timing. No acknowledged write may be lost, a graceful stop must fail no command, and the cluster
//! must keep serving afterwards.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail the test")]

use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use moim_e2e::{Cluster, Connection, Reply, wait_until};

const CLIENTS: usize = 3;
/// The writes of each client between two faults.
const WRITES: usize = 60;
const VALUE_BYTES: usize = 2_048;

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
                    || Connection::open(nodes[node % nodes.len()]),
                    |open| {
                        if open.is_idle().unwrap() {
                            Ok(open)
                        } else {
                            Err(io::ErrorKind::NotConnected.into())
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
                    Ok(reply) if reply.is_ok() => {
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
        let goals = counts().map(|before| before + WRITES);
        wait_until("every client has written more", || {
            Ok(counts().iter().zip(goals).all(|(now, goal)| *now >= goal))
        })
        .unwrap_or_else(|error| panic!("{error}; {:?}", self.failed.lock().unwrap().last()));
    }
}

fn value(key: &str) -> String {
    let mut value = format!("{key};").repeat(VALUE_BYTES / key.len());
    value.truncate(VALUE_BYTES);
    value
}

/// Kills one node, and stops another with SIGTERM. Returns the commands that failed during the second step.
fn disturb(cluster: &Cluster, clients: &Clients) -> Vec<String> {
    clients.go_on();
    cluster.kill(&[1]).unwrap();
    clients.go_on();
    cluster.restart(&[1]).unwrap();
    clients.go_on();
    clients.failed.lock().unwrap().clear();
    cluster.stop(2).unwrap();
    clients.go_on();
    cluster.restart(&[2]).unwrap();
    clients.go_on();
    std::mem::take(&mut clients.failed.lock().unwrap())
}

#[test]
fn a_kill_loses_nothing_and_a_gentle_stop_fails_nothing() {
    play(1);
}

#[test]
fn so_it_is_with_servers_of_two_nodes() {
    play(2);
}

fn play(shards: u16) {
    let cluster = Cluster::with_shards(3, shards).unwrap();
    cluster.configure_all(|server| server.set("node.memtable_bytes", 4 << 20));
    cluster.start_founders().unwrap();
    let nodes = [1, 2, 3].map(|server| cluster.addresses(server).redis);
    let clients = Clients::default();
    let failed = std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let (clients, nodes) = (&clients, &nodes);
            scope.spawn(move || clients.run(client, nodes));
        }
        let disturbed =
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| disturb(&cluster, &clients)));
        clients.enough.store(true, Ordering::Relaxed);
        disturbed.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    assert_eq!(failed, Vec::<String>::new(), "commands failed around a gentle stop");
    let acknowledged = clients.acknowledged.into_inner().unwrap();
    for place in nodes {
        let mut connection = Connection::open(place).unwrap();
        assert!(connection.call(&["MOIM.LEVEL", "READ", "2"]).unwrap().is_ok());
        for key in &acknowledged {
            let found = connection.call(&["GET", key]).unwrap();
            assert_eq!(found, Reply::from(value(key).as_str()), "{key} at {place}");
        }
    }
}
