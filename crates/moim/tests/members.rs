//! Tests of a cluster of server processes that grows and shrinks while clients write.
//!
//! No check depends on timing. No acknowledged write may be lost, no command may fail at a node that stays, and a
//! server that has left must exit by itself.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail the test")]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use moim_api::document::{Nodes, RingChange};
use moim_e2e::{Cluster, Connection, Reply, wait_until};
use serde::de::DeserializeOwned;

/// The number of keys before the ring changes.
const KEYS: usize = 3_000;
/// Keys in one command.
const KEYS_AT_ONCE: usize = 100;
/// The servers that clients use throughout.
const STAY: [u16; 2] = [1, 2];
/// The server that leaves.
const LEAVES: u16 = 3;
/// The server that joins.
const COMES: u16 = 4;

fn start() -> Cluster {
    let started = Cluster::start_with(3, |server| {
        // With more partitions, comparing them would dominate the test's time.
        server.set("cluster.partitions", 256);
        server.set("node.memtable_bytes", 4 << 20);
    });
    started.unwrap()
}

/// Runs a command that must succeed, and parses its output.
fn ask<T: DeserializeOwned>(cluster: &Cluster, words: &[&str]) -> T {
    let finished = cluster.moim(&[words, &["--json"]].concat()).unwrap();
    serde_json::from_str(&finished.successful().unwrap().stdout).unwrap()
}

/// Runs a command that must fail, and returns its error.
fn refusal(cluster: &Cluster, words: &[&str]) -> String {
    cluster.moim(words).unwrap().exited_with(1).unwrap().stderr
}

fn peer(cluster: &Cluster, server: u16) -> String {
    cluster.addresses(server).peer.to_string()
}

/// The part of all copies that a server has.
fn share(cluster: &Cluster, server: u16) -> f64 {
    let nodes: Nodes = ask(cluster, &["nodes"]);
    let found = nodes.nodes.iter().find(|it| it.addresses.peer == peer(cluster, server));
    found.map_or(0.0, |found| found.share)
}

/// Whether cluster clients that ask this server for its table are sent to the other one.
fn leads_to(cluster: &Cluster, asked: u16, other: u16) -> bool {
    let table = cluster.call(asked, &["CLUSTER", "NODES"]).unwrap().text().unwrap();
    let address = cluster.addresses(other).cluster.to_string();
    table
        .lines()
        .find(|line| line.contains(&address))
        .is_some_and(|line| line.split(' ').count() > 8)
}

/// Checks that a server returns each key's name as its value.
fn verify(cluster: &Cluster, server: u16, keys: &[String]) {
    let mut connection = cluster.redis(server).unwrap();
    for key in keys {
        assert_eq!(
            connection.call(&["GET", key]).unwrap(),
            Reply::from(key.as_str()),
            "server {server}"
        );
    }
}

fn fill(place: SocketAddr) -> Vec<String> {
    let keys: Vec<_> = (0..KEYS).map(|number| format!("before:{number}")).collect();
    let mut connection = Connection::open(place).unwrap();
    for some in keys.chunks(KEYS_AT_ONCE) {
        let pairs = some.iter().flat_map(|key| [key.as_str(), key.as_str()]);
        let words: Vec<_> = std::iter::once("MSET").chain(pairs).collect();
        assert_eq!(connection.call(&words).unwrap(), Reply::Status("OK".into()));
    }
    keys
}

/// Writes until it is told to stop, over one connection; every write must be acknowledged.
fn write(place: SocketAddr, enough: &AtomicBool) -> Vec<String> {
    let mut connection = Connection::open(place).unwrap();
    let mut written = Vec::new();
    while !enough.load(Ordering::Relaxed) {
        let key = format!("{place}:{}", written.len());
        let answer = connection.call(&["SET", &key, &key]);
        assert!(answer.as_ref().is_ok_and(Reply::is_ok), "{key}: {answer:?}");
        written.push(key);
    }
    written
}

/// Adds one server, and makes another leave.
fn change(cluster: &Cluster) {
    let told = cluster.moim(&["node", "add", "--dry-run"]).unwrap().stdout;
    assert!(told.contains("moim server") && told.contains("--join "), "{told}");
    assert!(told.contains(&peer(cluster, 1)), "{told}");
    cluster.restart(&[COMES]).unwrap();
    wait_until("the new node gets its share", || {
        let change = ask_change(cluster);
        Ok(change.stage == "rests" && change.members_after == 4)
    })
    .unwrap();
    assert!(share(cluster, COMES) > 0.2, "{}", share(cluster, COMES));
    wait_until("clients hear of the new node", || Ok(leads_to(cluster, STAY[0], COMES))).unwrap();

    let leaves = peer(cluster, LEAVES);
    let refused = refusal(cluster, &["node", "remove", &leaves]);
    assert!(refused.contains("is not down") && refused.contains("moim node leave"), "{refused}");
    let after: RingChange = ask(cluster, &["node", "leave", &leaves]);
    assert_eq!((after.stage.as_str(), after.members_after), ("rests", 3));
    let ended = cluster.await_exit(LEAVES).unwrap();
    assert!(ended.success(), "{ended}\n{}", cluster.log(LEAVES));
    assert!(cluster.log(LEAVES).contains("its data directory can be deleted"));
}

fn ask_change(cluster: &Cluster) -> RingChange {
    let status: serde_json::Value = ask(cluster, &["status"]);
    match status["status"].get("ring_change") {
        Some(change) => serde_json::from_value(change.clone()).unwrap(),
        None => RingChange {
            stage: "rests".to_owned(),
            members_after: status["status"]["nodes"].as_u64().unwrap(),
            ..RingChange::default()
        },
    }
}

#[test]
fn a_cluster_grows_and_shrinks_while_clients_write() {
    let cluster = start();
    let mut acknowledged = fill(cluster.addresses(1).redis);
    let enough = AtomicBool::new(false);
    let places = STAY.map(|server| cluster.addresses(server).redis);
    std::thread::scope(|scope| {
        let writers = places.map(|place| {
            scope.spawn({
                let enough = &enough;
                move || write(place, enough)
            })
        });
        let changed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| change(&cluster)));
        enough.store(true, Ordering::Relaxed);
        let written = writers.map(|writer| writer.join().expect("no command fails"));
        changed.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        acknowledged.extend(written.into_iter().flatten());
    });
    for server in [1, 2, COMES] {
        verify(&cluster, server, &acknowledged);
    }

    // The data directory records that the node has left, so it cannot start again.
    cluster.launch(LEAVES).unwrap();
    assert_eq!(cluster.await_exit(LEAVES).unwrap().code(), Some(1));
    assert!(cluster.log(LEAVES).contains("start with an empty one (--data)"));
}

#[test]
fn a_member_that_is_gone_for_good_is_removed() {
    let cluster = start();
    let acknowledged = fill(cluster.addresses(1).redis);
    cluster.kill(&[LEAVES]).unwrap();
    let gone = peer(&cluster, LEAVES);
    wait_until("members agree that it is down", || {
        Ok(cluster.moim(&["node", "remove", &gone, "--dry-run"])?.status.success())
    })
    .unwrap();
    let refused = refusal(&cluster, &["node", "leave", &gone]);
    assert!(refused.contains("is down") && refused.contains("moim node remove"), "{refused}");
    let after: RingChange = ask(&cluster, &["node", "remove", &gone]);
    assert_eq!(after.members_after, 2);
    verify(&cluster, 2, &acknowledged);

    // The server was down, and learns of its removal now.
    cluster.launch(LEAVES).unwrap();
    let ended = cluster.await_exit(LEAVES).unwrap();
    assert!(ended.success(), "{ended}\n{}", cluster.log(LEAVES));
    let unknown = refusal(&cluster, &["node", "weight", "nobody", "7"]);
    assert!(unknown.contains("`moim nodes` lists them"), "{unknown}");
}
