//! Tests of a cluster of server processes that grows and shrinks while clients write.
//!
//! No check depends on timing. No acknowledged write may be lost, no command may fail at a node that stays, and a
//! server that has left must exit by itself.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail the test")]

mod cluster;

use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use moim_api::document::{Nodes, RingChange};
use rustix::process::Signal;
use serde::de::DeserializeOwned;

use cluster::{Cluster, Connection, PATIENCE};

/// The number of keys before the ring changes.
const KEYS: usize = 3_000;
/// With more partitions, comparing them would dominate the test's time.
const FEW_PARTITIONS: [&str; 1] = ["cluster.partitions=256"];
/// Keys in one command.
const KEYS_AT_ONCE: usize = 100;
/// The servers that clients use throughout.
const STAY: [usize; 2] = [0, 1];
/// The server that leaves.
const LEAVES: usize = 2;
/// The server that joins.
const COMES: usize = 3;

impl Cluster {
    fn moim(&self, words: &[&str]) -> Output {
        let http = self.at(0, "http").to_string();
        let mut command = Command::new(env!("CARGO_BIN_EXE_moim"));
        command.env("MOIM_ADDR", http).args(words).stdin(Stdio::null()).output().unwrap()
    }

    /// Runs a command that must succeed, and parses its output.
    fn ask<T: DeserializeOwned>(&self, words: &[&str]) -> T {
        let output = self.moim(&[words, &["--json"]].concat());
        let (out, err) = (text(&output.stdout), text(&output.stderr));
        assert!(output.status.success(), "{words:?}: {out}{err}\n{}", self.log(0));
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{words:?}: {error}: {out}"))
    }

    /// Runs a command that must fail, and returns its error.
    fn refused(&self, words: &[&str]) -> String {
        let output = self.moim(words);
        assert_eq!(output.status.code(), Some(1), "{words:?}: {}", text(&output.stdout));
        text(&output.stderr)
    }

    fn peer(&self, node: usize) -> String {
        self.at(node, "peer").to_string()
    }

    /// The part of all copies that a node has.
    fn share(&self, node: usize) -> f64 {
        let nodes: Nodes = self.ask(&["nodes"]);
        let found = nodes.nodes.iter().find(|it| it.addresses.peer == self.peer(node));
        found.map_or(0.0, |found| found.share)
    }

    /// Whether cluster clients that ask this node for its table are sent to the other one.
    fn leads_to(&self, asked: usize, other: usize) -> bool {
        let mut connection = Connection::open(self.at(asked, "redis")).unwrap();
        let (_, table) = connection.call(&["CLUSTER", "NODES"]).unwrap();
        let address = self.at(other, "cluster").to_string();
        let of = |line: &&str| line.contains(&address);
        text(&table).lines().find(of).is_some_and(|line| line.split(' ').count() > 8)
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn wait_until(what: &str, mut is_true: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_true() {
        assert!(began.elapsed() < PATIENCE, "{what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn fill(place: SocketAddr) -> Vec<String> {
    let keys: Vec<_> = (0..KEYS).map(|number| format!("before:{number}")).collect();
    let mut connection = Connection::open(place).unwrap();
    for some in keys.chunks(KEYS_AT_ONCE) {
        let pairs = some.iter().flat_map(|key| [key.as_str(), key.as_str()]);
        let words: Vec<_> = std::iter::once("MSET").chain(pairs).collect();
        assert_eq!(connection.call(&words).unwrap().0, "+OK");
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
        assert!(matches!(&answer, Ok((line, _)) if line == "+OK"), "{key}: {answer:?}");
        written.push(key);
    }
    written
}

/// Adds one server, and makes another leave.
fn change(cluster: &mut Cluster) {
    let plan = cluster.moim(&["node", "add", "--dry-run"]);
    let told = text(&plan.stdout);
    assert!(told.contains("moim server") && told.contains("--join "), "{told}");
    assert!(told.contains(&cluster.peer(0)), "{told}");
    cluster.launch(COMES);
    cluster.await_ready(COMES);
    wait_until("the new node gets its share", || {
        let change: RingChange = cluster.ask_change();
        change.stage == "rests" && change.members_after == 4
    });
    assert!(cluster.share(COMES) > 0.2, "{}", cluster.share(COMES));
    wait_until("clients hear of the new node", || cluster.leads_to(STAY[0], COMES));

    let leaves = cluster.peer(LEAVES);
    let refused = cluster.refused(&["node", "remove", &leaves]);
    assert!(refused.contains("is not down") && refused.contains("moim node leave"), "{refused}");
    let after: RingChange = cluster.ask(&["node", "leave", &leaves]);
    assert_eq!((after.stage.as_str(), after.members_after), ("rests", 3));
    let ended = cluster.await_end(LEAVES);
    assert!(ended.success(), "{ended}\n{}", cluster.log(LEAVES));
    assert!(cluster.log(LEAVES).contains("its data directory can be deleted"));
}

impl Cluster {
    fn ask_change(&self) -> RingChange {
        let status: serde_json::Value = self.ask(&["status"]);
        match status["status"].get("ring_change") {
            Some(change) => serde_json::from_value(change.clone()).unwrap(),
            None => RingChange {
                stage: "rests".to_owned(),
                members_after: status["status"]["nodes"].as_u64().unwrap(),
                ..RingChange::default()
            },
        }
    }
}

#[test]
fn a_cluster_grows_and_shrinks_while_clients_write() {
    let mut cluster = Cluster::start(1, &FEW_PARTITIONS);
    let mut acknowledged = fill(cluster.at(0, "redis"));
    let enough = AtomicBool::new(false);
    let places = STAY.map(|node| cluster.at(node, "redis"));
    std::thread::scope(|scope| {
        let writers = places.map(|place| {
            scope.spawn({
                let enough = &enough;
                move || write(place, enough)
            })
        });
        let changed =
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| change(&mut cluster)));
        enough.store(true, Ordering::Relaxed);
        let written = writers.map(|writer| writer.join().expect("no command fails"));
        changed.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        acknowledged.extend(written.into_iter().flatten());
    });
    for node in [0, 1, COMES] {
        let mut connection = Connection::open(cluster.at(node, "redis")).unwrap();
        for key in &acknowledged {
            let (line, found) = connection.call(&["GET", key]).unwrap();
            assert_eq!(text(&found), *key, "{line} at {node}");
        }
    }

    // The data directory records that the node has left, so it cannot start again.
    cluster.launch(LEAVES);
    assert_eq!(cluster.await_end(LEAVES).code(), Some(1));
    assert!(cluster.log(LEAVES).contains("start with an empty one (--data)"));
}

#[test]
fn a_member_that_is_gone_for_good_is_removed() {
    let mut cluster = Cluster::start(1, &FEW_PARTITIONS);
    let acknowledged = fill(cluster.at(0, "redis"));
    cluster.end(LEAVES, Signal::KILL);
    let gone = cluster.peer(LEAVES);
    wait_until("members agree that it is down", || {
        cluster.moim(&["node", "remove", &gone, "--dry-run"]).status.success()
    });
    let refused = cluster.refused(&["node", "leave", &gone]);
    assert!(refused.contains("is down") && refused.contains("moim node remove"), "{refused}");
    let after: RingChange = cluster.ask(&["node", "remove", &gone]);
    assert_eq!(after.members_after, 2);
    let mut connection = Connection::open(cluster.at(1, "redis")).unwrap();
    for key in &acknowledged {
        assert_eq!(text(&connection.call(&["GET", key]).unwrap().1), *key);
    }

    // The server was down, and learns of its removal now.
    cluster.launch(LEAVES);
    let ended = cluster.await_end(LEAVES);
    assert!(ended.success(), "{ended}\n{}", cluster.log(LEAVES));
    let unknown = cluster.refused(&["node", "weight", "nobody", "7"]);
    assert!(unknown.contains("`moim nodes` lists them"), "{unknown}");
}
