//! Joins, leaves and added shards on a busy cluster. Disks are slow and records arrive late, but
//! nothing fails, so no request may fail.

use std::rc::Rc;

use moim_core::NamespaceId;
use moim_node::Node;
use moim_protocol::Input;
use moim_protocol::membership::{Change, SHARED_WEIGHT};
use moim_protocol::message::{MembershipMessage, Message};
use moim_protocol::namespace::{Namespace, Slots};
use moim_protocol::rule::Safeguard;

use super::lifetimes::{calm, founded_plainly};
use super::listing_races::founded;
use super::{SECOND_US, wait};
use crate::plan::Settings;
use crate::random::Random;
use crate::regions::Regions;
use crate::world::routers::{Received, RedisConnection};
use crate::world::server::Part;
use crate::world::{SLOPPY, World};

/// The commands of the clients. `@` stands for a number.
const COMMANDS: [&str; 12] = [
    "lpush queue@ job",
    "rpop queue@",
    "incr counter@",
    "set string@ value",
    "get string@",
    "hset hash@ field value",
    "lpush large@ job",
    "rpop large@",
    "lmove large@ queue@ left right",
    "mset string@ value other@ value",
    "mget string@ other@",
    "del other@",
];

const NUMBERS: u64 = 4;

/// The longest additional time of a sync, in microseconds.
const DISK_US_MAX: u64 = 40_000;

const RECORD_DELAY_US: u64 = 80_000;

/// How the ring changes.
#[derive(Clone, Copy, Debug)]
enum Growth {
    /// This many servers join, and then leave again.
    Servers(usize),
    /// Each server gets one more shard.
    Shards,
}

struct Client {
    connection: Rc<RedisConnection>,
    /// The open command, and when it was sent.
    sent: Option<(String, u64)>,
}

struct Stage {
    world: World,
    random: Random,
    clients: Vec<Client>,
    failures: Vec<String>,
    replies: u64,
}

/// Delays each record, and the messages behind it.
fn late_records(message: &Message) -> u64 {
    match message {
        Message::Membership(MembershipMessage::Record(_)) => RECORD_DELAY_US,
        _ => 0,
    }
}

impl Stage {
    fn new(seed: u64, nodes: usize, spares: usize, without: Option<Safeguard>) -> Self {
        let mut world = founded_plainly(&calm(seed, without), nodes, spares);
        let policy = Namespace { slots: Slots::One, made: 2, ..Namespace::new("log") }.consistent();
        world.hand(0, Input::ChangeRing(Change::Define(Box::new(policy))));
        wait(&mut world, 3 * SECOND_US);
        let id = |name| world.policy_at(0, name).unwrap().id();
        let namespaces = [NamespaceId(0), id(SLOPPY), id("log")];
        let mut clients = Vec::new();
        for namespace in namespaces {
            let first = world.connect(0, namespace).unwrap();
            for number in 0..NUMBERS {
                let line =
                    format!("rpush large{number}{}", " an-element-of-a-long-list".repeat(400));
                assert!(!world.call(&first, &[line])[0].is_error());
            }
            for node in (0..nodes).cycle().take(4) {
                let connection = world.connect(node, namespace).unwrap();
                clients.push(Client { connection, sent: None });
            }
        }
        world.network.delay_by(late_records);
        Self { world, random: Random::new(seed), clients, failures: Vec::new(), replies: 0 }
    }

    /// Keeps the clients busy until the ring is at rest with this many members.
    fn work_until(&mut self, members: usize) {
        let end_us = self.world.now_us() + 120 * SECOND_US;
        let mut rest_us = 0;
        while rest_us < SECOND_US {
            assert!(
                self.world.now_us() < end_us,
                "{} {:?}",
                self.world.unready(),
                self.world.broken
            );
            if self.random.chance(30) {
                let node = self.random.index(self.world.servers.len());
                self.world.servers[node].disk_slow_us = self.random.between(0, DISK_US_MAX);
            }
            self.serve_clients();
            wait(&mut self.world, 10_000);
            let record = self.world.latest_record().unwrap();
            if record.next.is_none() && record.members.len() == members {
                rest_us += 10_000;
            }
        }
    }

    fn serve_clients(&mut self) {
        let now_us = self.world.now_us();
        for (at, client) in self.clients.iter_mut().enumerate() {
            if let Some(received) = client.connection.receive() {
                let (line, sent_us) = client.sent.take().unwrap();
                self.replies += 1;
                if !matches!(&received, Received::Reply(reply) if !reply.is_error()) {
                    let waited_ms = (now_us - sent_us) / 1_000;
                    let version = self.world.latest_record().unwrap().version;
                    self.failures.push(format!(
                        "client {at}, {line} at {sent_us} us, record {version}, after {waited_ms} ms: {received:?}"
                    ));
                }
            }
            if client.sent.is_none() && self.random.chance(400) {
                let number = self.random.between(0, NUMBERS - 1).to_string();
                let line = self.random.pick(&COMMANDS).replace('@', &number);
                self.world.send_commands(&client.connection, &[&line]);
                client.sent = Some((line, now_us));
            }
        }
    }

    fn start_joiner(&mut self, node: usize) {
        self.world.servers[node].part = Part::Joiner;
        self.world.start(node);
    }
}

/// Returns the requests that fail while the ring of `servers` changes.
fn failures(seed: u64, servers: usize, growth: Growth, without: Option<Safeguard>) -> Vec<String> {
    let spares = if let Growth::Servers(count) = growth { count } else { servers };
    let mut it = Stage::new(seed, servers, spares, without);
    for node in servers..servers + spares {
        if let Growth::Shards = growth {
            let server = it.world.servers[node - servers].info.clone();
            let shard = &mut it.world.servers[node].info;
            shard.member.machine = server.member.machine;
            shard.member.weight = SHARED_WEIGHT;
            shard.http_address = server.http_address;
        }
        it.start_joiner(node);
    }
    it.work_until(servers + spares);
    if let Growth::Servers(_) = growth {
        for node in servers..servers + spares {
            let leaver = it.world.servers[node].id();
            it.world.hand(0, Input::ChangeRing(Change::Leave(leaver)));
        }
        it.work_until(servers);
    }
    assert!(it.replies > 100, "{} replies", it.replies);
    it.failures
}

#[test]
#[ignore = "slow"]
fn no_request_fails_while_servers_join_and_leave() {
    for (servers, joiners) in [(1, 1), (1, 2), (2, 1), (3, 1), (3, 3)] {
        let failed = failures(1, servers, Growth::Servers(joiners), None);
        assert!(failed.is_empty(), "{servers} and {joiners} servers: {failed:#?}");
    }
}

#[test]
#[ignore = "slow"]
fn no_request_fails_while_shards_are_added() {
    for servers in [1, 3] {
        let failed = failures(1, servers, Growth::Shards, None);
        assert!(failed.is_empty(), "{servers} servers: {failed:#?}");
    }
}

#[test]
fn requests_fail_without_retries() {
    let fails =
        |seed| !failures(seed, 2, Growth::Servers(1), Some(Safeguard::RingRetries)).is_empty();
    assert!((1..=8).any(fails));
}

#[test]
fn the_last_server_serves_although_it_was_down_when_the_other_one_left() {
    let serves = |without: Option<Safeguard>| {
        (0..2).all(|leaver| {
            let mut world = founded(2, without);
            let (stayer, id) = (1 - leaver, world.servers[leaver].id());
            world.hand(leaver, Input::ChangeRing(Change::Leave(id)));
            let has_left =
                |world: &World| world.servers[leaver].node.as_ref().is_none_or(Node::has_left);
            assert!(world.run_until(60 * SECOND_US, has_left));
            world.crash_now(stayer, true);
            wait(&mut world, 10 * SECOND_US);
            world.start(stayer);
            let is_alone = |world: &World| {
                let record = world.servers[stayer].node.as_ref().and_then(Node::record);
                record.is_some_and(|it| it.is_outsider(id))
            };
            world.run_until(30 * SECOND_US, is_alone)
        })
    };
    assert_eq!([None, Some(Safeguard::ToldLeaves)].map(serves), [true, false]);
}

/// These runs have more than eight nodes, and lose one announcement of the first record.
#[test]
#[ignore = "slow"]
fn a_lost_announcement_does_not_fail_requests_for_seconds() {
    for (seed, leases) in [(510_834, false), (511_101, true)] {
        let settings = Settings {
            operations: 150,
            regions: Regions::Drawn,
            leases,
            ..Settings::of_seed(seed)
        };
        let report = crate::run::run(settings);
        assert!(report.servers * report.shards > 8);
        assert!(report.violations.is_empty(), "{:?}", report.violations);
    }
}
