//! Pipelines that compete with each other, with single commands and with transactions.
//!
//! Each pipeline increments the same counters in the same order, so an earlier counter is never below a later one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use moim_commands::Reply;
use moim_core::NamespaceId;

use super::{SECOND_US, founded_in_shards, poll};
use crate::world::World;
use crate::world::routers::{Received, RedisConnection};

const PIPELINE: &str = "incr a; incr b; incr c; incr hot; incr d; incr e; incr f; incr g; incr h";

/// The commands that the clients repeat. A `|` waits for the replies so far.
const CLIENTS: [&str; 7] = [
    PIPELINE,
    PIPELINE,
    PIPELINE,
    "incr hot",
    "incr hot",
    "get h | get b | get a",
    "get g | get c",
];

struct Client {
    connection: Option<Rc<RedisConnection>>,
    script: &'static str,
    writes_sent: usize,
    unanswered: VecDeque<&'static str>,
    /// The last value that this repetition of the script has read.
    seen: i64,
}

#[derive(Default)]
struct Load {
    clients: Vec<Client>,
    /// The number of increments that were sent for each key, and their replies.
    counters: BTreeMap<&'static str, (i64, BTreeSet<i64>)>,
    failures: usize,
}

fn number(reply: &Reply) -> i64 {
    match reply {
        Reply::Integer(number) => *number,
        Reply::Bulk(text) => str::from_utf8(text).unwrap().parse().unwrap(),
        Reply::Null => 0,
        other => panic!("{other:?} is no number"),
    }
}

impl Load {
    fn new(scripts: &[&'static str]) -> Self {
        let client = |&script| Client {
            connection: None,
            script,
            writes_sent: 0,
            unanswered: VecDeque::new(),
            seen: 0,
        };
        Self { clients: scripts.iter().map(client).collect(), ..Self::default() }
    }

    fn run(&mut self, world: &mut World, duration_us: u64) {
        let until_us = world.now_us + duration_us;
        while world.now_us < until_us {
            self.send(world);
            self.receive(world);
        }
    }

    fn send(&mut self, world: &mut World) {
        for (at, client) in self.clients.iter_mut().enumerate() {
            if client.connection.is_none() {
                client.connection = world.connect(at % world.plan.nodes, NamespaceId(0));
            }
            let Some(connection) =
                client.connection.as_ref().filter(|_| client.unanswered.is_empty())
            else {
                continue;
            };
            let writes: Vec<_> = client.script.split(" | ").collect();
            let next = client.writes_sent % writes.len();
            client.writes_sent += 1;
            if next == 0 {
                client.seen = 0;
            }
            let lines: Vec<_> = writes[next].split("; ").collect();
            for key in lines.iter().filter_map(|it| it.strip_prefix("incr ")) {
                self.counters.entry(key).or_default().0 += 1;
            }
            world.send_commands(connection, &lines);
            client.unanswered = lines.into();
        }
    }

    fn receive(&mut self, world: &mut World) {
        world.run_until(5_000, |_| false);
        assert_eq!(world.broken, None);
        for client in &mut self.clients {
            while let Some(received) = client.connection.as_ref().and_then(|it| it.receive()) {
                let Received::Reply(reply) = received else {
                    client.connection = None;
                    client.unanswered.clear();
                    break;
                };
                match client.unanswered.pop_front().unwrap().split_once(' ').unwrap() {
                    _ if reply.is_error() => self.failures += 1,
                    ("incr", key) => {
                        let is_new = self.counters.entry(key).or_default().1.insert(number(&reply));
                        assert!(is_new, "two increments of {key} returned {reply:?}");
                    }
                    // After a failed command, the later ones of its pipeline still run.
                    ("get", key) if self.failures == 0 => {
                        assert!(number(&reply) >= client.seen, "{key} is below a later counter");
                        client.seen = number(&reply);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Waits for all replies, and checks that no increment was lost or repeated and that no lock is left.
    fn finish(&mut self, world: &mut World) {
        let until_us = world.now_us + 30 * SECOND_US;
        while self.clients.iter().any(|it| !it.unanswered.is_empty()) {
            assert!(world.now_us < until_us, "a client has no reply");
            self.receive(world);
        }
        let is_unlocked = |world: &World| {
            world
                .servers
                .iter()
                .filter_map(|it| it.node.as_ref())
                .all(|it| it.stats().locked_slots == 0)
        };
        assert!(poll(world, 30, |it| it.is_ready() && is_unlocked(it)), "{}", world.unready());
        let connection = world.connect(0, NamespaceId(0)).unwrap();
        for (key, (sent, replies)) in &self.counters {
            let value = number(&world.call(&connection, &[format!("get {key}")])[0]);
            assert!(replies.last() <= Some(&value) && value <= *sent, "{key} is {value} of {sent}");
        }
    }

    fn fewest_repetitions(&self) -> usize {
        self.clients.iter().map(|it| it.writes_sent).min().unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn competing_pipelines_keep_their_order_and_lock_only_the_hot_key() {
    for (servers, shards) in [(1, 1), (1, 4), (6, 1)] {
        let (mut world, mut load) = (founded_in_shards(1, servers, shards), Load::new(&CLIENTS));
        let mut locks_max = 0;
        for _ in 0..150 {
            load.run(&mut world, 10_000);
            let nodes = world.servers.iter().filter_map(|it| it.node.as_ref());
            locks_max = locks_max.max(nodes.map(|it| it.stats().locked_slots).sum());
        }
        assert!(locks_max <= 18, "{servers} x {shards}: {locks_max} tables and parts");
        load.finish(&mut world);
        assert_eq!(load.failures, 0, "{servers} x {shards}");
        assert!(load.fewest_repetitions() >= 10, "{servers} x {shards}: a client starves");
    }
}

#[test]
#[ignore = "slow"]
fn pipelines_on_one_server_respect_the_locks_of_commands_across_slots() {
    for shards in [1, 4] {
        let mut world = founded_in_shards(2, 1, shards);
        let mut load =
            Load::new(&[&CLIENTS[..], &["copy hot x replace", "copy a y replace"]].concat());
        load.run(&mut world, 2 * SECOND_US);
        load.finish(&mut world);
        assert_eq!(load.failures, 0, "{shards} shards");
        assert!(load.fewest_repetitions() >= 5, "{shards} shards: a client starves");
    }
}

#[test]
#[ignore = "slow"]
fn competing_pipelines_survive_crashes() {
    for (servers, shards) in [(1, 1), (1, 4), (6, 1)] {
        let (mut world, mut load) = (founded_in_shards(3, servers, shards), Load::new(&CLIENTS));
        for round in 0..3 {
            load.run(&mut world, SECOND_US / 2);
            let first = round % servers * shards;
            (first..first + shards).for_each(|node| world.crash_now(node, true));
            (first..first + shards).for_each(|node| world.start(node));
            assert!(poll(&mut world, 30, World::is_ready), "{}", world.unready());
        }
        load.finish(&mut world);
    }
}

#[test]
#[ignore = "slow"]
fn a_shard_joins_one_node() {
    join_under_load(1, true);
}

#[test]
#[ignore = "slow"]
fn a_shard_joins_three_shards() {
    join_under_load(3, true);
}

#[test]
#[ignore = "slow"]
fn a_server_joins_one_node() {
    join_under_load(1, false);
}

#[test]
#[ignore = "slow"]
fn a_server_joins_four_shards() {
    join_under_load(4, false);
}

fn join_under_load(shards: usize, is_shard: bool) {
    for seed in [4, 5] {
        let (mut world, mut load) = (founded_in_shards(seed, 1, shards), Load::new(&CLIENTS));
        load.run(&mut world, SECOND_US / 4);
        if is_shard {
            world.servers[shards].info.member.machine = world.servers[0].info.member.machine;
        }
        world.join();
        let until_us = world.now_us + 60 * SECOND_US;
        while world.latest_record().unwrap().ring.members().len() == shards {
            assert!(world.now_us < until_us, "the join does not end");
            load.run(&mut world, SECOND_US / 4);
        }
        load.run(&mut world, SECOND_US / 2);
        load.finish(&mut world);
    }
}

#[test]
#[ignore = "slow"]
fn plain_writes_of_one_key_do_not_starve_a_pipeline() {
    for (servers, shards) in [(1, 4), (6, 1)] {
        let mut world = founded_in_shards(8, servers, shards);
        let pipeline = "incr a; incr b; append last x; incr c; incr d; incr e; incr f; incr g";
        let mut load = Load::new(&[&[pipeline][..], &["set last t"; 4]].concat());
        load.run(&mut world, 2 * SECOND_US);
        load.finish(&mut world);
        assert_eq!(load.failures, 0, "{servers} x {shards}");
        assert!(load.fewest_repetitions() >= 10, "{servers} x {shards}: a client starves");
    }
}

#[test]
fn pipelines_that_reach_a_shard_during_a_step_share_the_next_step() {
    let mut world = founded_in_shards(1, 1, 4);
    let connections = [0; 8].map(|node| world.connect(node, NamespaceId(0)).unwrap());
    for (client, connection) in connections.iter().enumerate() {
        let lines: Vec<_> = (0..16).map(|key| format!("incr {client}:{key}")).collect();
        world.send_commands(connection, &lines);
        world.run_until(100, |_| false);
    }
    world.run_until(SECOND_US, |_| false);
    let stats = world.nodes().next().unwrap().stats();
    assert_eq!((stats.wide_requests, stats.wide_steps), (8, 2));
}
