//! The rules of the groups within a region. Each scenario must pass, and must fail without its rule.
//!
//! A, B and C own the slot of `k` in the first region, in the order in which they lead. X leads it
//! in the second region.

use std::rc::Rc;

use moim_commands::Reply;
use moim_commands::events::Classes;
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_core::ring::Copies;
use moim_protocol::membership::Change;
use moim_protocol::message::Message;
use moim_protocol::message::fence::{FenceMessage, GroupMessage, Recollection};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::{Namespace, Namespaces};
use moim_protocol::pubsub::{ChannelEvent, SubscriberId};
use moim_protocol::rule::{RegionRule, Safeguard, WideRule};
use moim_protocol::{Input, keyspace};
use moim_storage::Family;

use super::{SECOND_US, TRIP_US, planned, poll, started, wait};
use crate::world::World;
use crate::world::kinds::Kind;
use crate::world::network::Cut;
use crate::world::routers::{Received, RedisConnection};

const MS: u64 = 1_000;
const NAMESPACE: NamespaceId = NamespaceId(0);

type Verdict = Result<(), String>;
type Scenario = fn(&mut Scene, [usize; 4]) -> Verdict;

/// The cluster of a scenario.
#[derive(Clone, Copy)]
struct Cluster {
    servers: usize,
    /// The copies in the second region. The first has three.
    remote_copies: u64,
    trip_us: u64,
}

const USUAL: Cluster = Cluster { servers: 6, remote_copies: 3, trip_us: TRIP_US };

/// Each region has several groups.
const LARGE: Cluster = Cluster { servers: 12, ..USUAL };

/// Several updates at `QUORUM` fit into one timeout.
const NEAR: Cluster = Cluster { trip_us: 20 * MS, ..USUAL };

struct Scene {
    world: World,
    policy: Namespace,
}

/// A connection, and the number of replies that it expects.
struct Pending(Rc<RedisConnection>, usize);

fn play(cluster: Cluster, scenario: Scenario, mutation: Option<Mutation>) -> Verdict {
    let mut world = planned(2, |plan| {
        plan.nodes = cluster.servers;
        plan.distance.trip_us = cluster.trip_us;
    });
    let copies = [("dc0".to_owned(), 3), ("dc1".to_owned(), cluster.remote_copies)];
    let n = Copies::within(copies.into_iter().filter(|it| it.1 > 0)).unwrap();
    let policy = Namespace { n, ..world.common.namespaces.get(NAMESPACE).unwrap().clone() };
    world.common.namespaces = Namespaces::new(&policy, Vec::new()).unwrap();
    world.common.options.mutation = mutation;
    let mut scene = Scene { world: started(world), policy };
    let home = scene.world.leaders_in(0, "k");
    let x = scene.world.leaders_in(1, "k").first().copied().unwrap_or(1);
    for node in [home[0], x] {
        assert_eq!(scene.call(node, &format!("incr {{k}}{node}")), "1");
    }
    scene.wait(SECOND_US);
    scenario(&mut scene, [home[0], home[1], home[2], x])
}

#[track_caller]
fn check(cluster: Cluster, rule: RegionRule, scenario: Scenario) {
    assert_eq!(play(cluster, scenario, None), Ok(()));
    assert!(
        play(cluster, scenario, Some(Mutation::Regional(rule))).is_err(),
        "{rule:?} went unnoticed"
    );
}

fn ensure(holds: bool, seen: impl std::fmt::Debug) -> Verdict {
    if holds { Ok(()) } else { Err(format!("{seen:?}")) }
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(it) | Reply::Simple(it) | Reply::Error(it) => {
            String::from_utf8_lossy(it).into_owned()
        }
        Reply::Integer(number) => number.to_string(),
        Reply::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
        _ => "nil".to_owned(),
    }
}

impl World {
    /// Returns the owners of a key in a region, in the order in which they lead.
    pub(super) fn leaders_in(&self, region: usize, key: &str) -> Vec<usize> {
        let leaders =
            self.servers[region].node.as_ref().unwrap().leaders_of(NAMESPACE, key.as_bytes());
        let leaders = leaders.into_iter().filter_map(|it| self.index_of(it));
        leaders.filter(|&it| self.plan.region_of(it) == region).collect()
    }

    /// Returns a key that shares no owner with `k` in the first region.
    pub(super) fn key_of_another_group(&self) -> String {
        let owners = self.leaders_in(0, "k");
        let mut keys = (0..999).map(|it| format!("other{it}"));
        keys.find(|key| self.leaders_in(0, key).iter().all(|it| !owners.contains(it))).unwrap()
    }
}

impl Scene {
    fn wait(&mut self, us: u64) {
        wait(&mut self.world, us);
    }

    /// Sends commands that are separated by semicolons.
    fn begin(&mut self, node: usize, commands: &str) -> Pending {
        let client = self.world.connect(node, NAMESPACE).unwrap();
        let lines: Vec<_> = commands.split(';').collect();
        self.world.send_commands(&client, &lines);
        Pending(client, lines.len())
    }

    /// Returns the text of the last reply.
    fn end(&mut self, Pending(client, replies): &Pending) -> String {
        let mut last = None;
        for _ in 0..*replies {
            self.world.run_until(20 * SECOND_US, |_| client.is_readable());
            last = client.receive();
        }
        if let Some(Received::Reply(reply)) = &last { text(reply) } else { format!("{last:?}") }
    }

    fn call(&mut self, node: usize, commands: &str) -> String {
        let pending = self.begin(node, commands);
        self.end(&pending)
    }

    fn expect(&mut self, node: usize, commands: &str, expected: &str) -> Verdict {
        let reply = self.call(node, commands);
        ensure(reply == expected, (node, commands, reply))
    }

    /// The same, in less than a round trip between the regions.
    fn expect_at_once(&mut self, node: usize, commands: &str, expected: &str) -> Verdict {
        let began_us = self.world.now_us;
        self.expect(node, commands, expected)?;
        let took_us = self.world.now_us - began_us;
        ensure(took_us < TRIP_US, (commands, took_us))
    }

    /// Heals all faults, lets repair run, and expects a reply in both regions.
    fn ends_with(&mut self, commands: &str, expected: &str) -> Verdict {
        self.world.heal_all();
        self.wait(25 * SECOND_US);
        (0..2).try_for_each(|node| self.expect(node, commands, expected))
    }

    fn write_at(&mut self, node: usize, level: Level, commands: &str) -> String {
        let client = self.world.connect(node, NAMESPACE).unwrap();
        client.set_write_level(Some(level));
        let lines: Vec<_> = commands.split(';').collect();
        self.world.send_commands(&client, &lines);
        self.end(&Pending(client, lines.len()))
    }

    fn listen_for_expiries(&mut self, node: usize) {
        let world = &mut self.world;
        world.hand(0, Input::ChangeRing(Change::Events(NAMESPACE, Classes::parse("Ex").unwrap())));
        assert!(poll(world, 10, |it| it.nodes().all(|it| it.notifier(NAMESPACE).is_some())));
        world.has_expiry_subscribers = true;
        world.subscribe_to_expiries(node);
        self.wait(2 * SECOND_US);
    }

    fn expect_expiries(&mut self, node: usize, expected: usize) -> Verdict {
        self.wait(10 * SECOND_US);
        let is_heard = |event: &&ChannelEvent| {
            matches!(event, ChannelEvent::Deliver(_, audiences)
                if audiences.iter().any(|it| it.subscribers.contains(&SubscriberId(node as u64))))
        };
        let events = self.world.channel_events.iter().filter(is_heard).count();
        ensure(events == expected, events)
    }

    fn restart(&mut self, node: usize) {
        self.world.crash_now(node, false);
        self.world.start(node);
        self.wait(2 * SECOND_US);
    }

    fn lose(&mut self, kind: Kind) -> u64 {
        self.world.network.filter(self.world.all_links(), kind)
    }

    fn ask_for_level(&mut self, level: Level) {
        let policy = Namespace { r: level, w: level, ..self.policy.clone() };
        self.world.hand(0, Input::ChangeRing(Change::Define(Box::new(policy))));
    }

    /// Increments `k` through these nodes in turn, without waiting. No number may be repeated.
    fn draw_numbers(&mut self, nodes: &[usize], count: usize, gap_us: u64) -> Verdict {
        let mut sent = Vec::new();
        for &node in nodes.iter().cycle().take(count) {
            sent.push(self.begin(node, "incr k"));
            self.wait(gap_us);
        }
        let mut numbers = std::collections::BTreeSet::new();
        for pending in &sent {
            let reply = self.end(pending);
            ensure(reply.parse::<u64>().is_ok_and(|it| numbers.insert(it)), reply)?;
        }
        Ok(())
    }
}

#[test]
fn an_entry_that_was_never_chosen_does_not_return_from_another_region() {
    check(USUAL, RegionRule::ChosenFirst, |scene, [a, b, ..]| {
        let filter = scene.lose(Kind::Accept);
        scene.begin(a, "rpush k lost");
        scene.wait(TRIP_US);
        scene.world.crash_now(a, true);
        scene.world.network.unfilter(filter);
        scene.expect(b, "rpush k first", "1")?;
        scene.ends_with("lrange k 0 -1", "first")
    });
}

#[test]
fn a_failed_write_does_not_return_from_another_region() {
    check(USUAL, RegionRule::ChosenFirst, |scene, [a, b, c, _]| {
        for link in [(a, b), (a, c)] {
            scene.world.network.cut(link, Cut::Lose);
        }
        assert_ne!(scene.call(a, "set k failed"), "OK");
        scene.wait(2 * SECOND_US);
        scene.ends_with("get k", "nil")
    });
}

#[test]
fn an_entry_that_a_takeover_finishes_reaches_the_other_region_without_repair() {
    check(USUAL, RegionRule::TakeoverQueues, |scene, [a, b, _, x]| {
        scene.lose(Kind::Exchange);
        let filter = scene.lose(Kind::Accepted);
        let pending = scene.begin(b, "incr k");
        scene.wait(15 * MS);
        scene.world.crash_now(a, true);
        scene.world.network.unfilter(filter);
        assert_eq!(scene.end(&pending), "1");
        scene.wait(2 * TRIP_US);
        scene.expect(x, "get k", "1")
    });
}

#[test]
fn a_region_does_not_wait_for_the_locks_of_another() {
    check(LARGE, RegionRule::OwnLocks, |scene, [a, b, _, x]| {
        let other = scene.world.key_of_another_group();
        // The other group gets no request, so the part of `k` stays prepared.
        scene.lose(Kind::Submit);
        scene.begin(a, &format!("multi;incr k;incr {other};exec"));
        scene.wait(TRIP_US);
        scene.expect_at_once(x, "incrby k 10", "10")?;
        scene.world.heal_all();
        scene.wait(SECOND_US);
        scene.expect(b, &format!("get {other}"), "1")?;
        scene.ends_with("get k", "11")
    });
}

/// A client that has seen the remote write must also see a step that has missed that write.
fn write_beside_a_step(scene: &mut Scene, [a, _, c, x]: [usize; 4], write: &str) -> Verdict {
    scene.call(x, write);
    scene.wait(TRIP_US / 2 - 15 * MS);
    scene.world.network.filter(vec![(a, c)], Kind::Accept);
    scene.world.network.delay_by(|it| if Kind::Accepted.has(it) { 200 * MS } else { 0 });
    let step = scene.begin(a, "multi;get k;set {k}done 1;exec");
    scene.wait(30 * MS);
    let seen = [scene.call(c, "get k"), scene.call(c, "get {k}done"), scene.end(&step)];
    assert_eq!(seen[2], "nil OK");
    ensure(seen[0] == "nil" || seen[1] == "1", seen)?;
    scene.ends_with("get k", "new")
}

#[test]
fn a_remote_write_waits_for_a_step_that_has_read_its_key() {
    check(USUAL, RegionRule::RemoteWaits, |scene, nodes| {
        write_beside_a_step(scene, nodes, "set k new")
    });
}

#[test]
fn a_remote_write_of_several_keys_waits_too() {
    check(USUAL, RegionRule::RemoteWaits, |scene, nodes| {
        write_beside_a_step(scene, nodes, "mset k new {k}second new")
    });
}

#[test]
#[ignore = "slow"]
fn a_remote_fetch_does_not_stop_a_group() {
    check(USUAL, RegionRule::RemoteFetches, |scene, [a, .., x]| {
        let name = |it: u64| format!("{:036}", moim_core::fingerprint(&it.to_be_bytes()));
        let members: Vec<_> = (0..3_000).map(name).collect();
        scene.expect(x, &format!("sadd k {}", members[..1_000].join(" ")), "1000")?;
        scene.wait(3 * SECOND_US);
        // The first region misses a delta, because the second one restarts during a cut.
        scene.world.cut_regions();
        scene.expect(x, &format!("sadd k {}", members[1_000..].join(" ")), "2000")?;
        scene.wait(SECOND_US);
        for node in scene.world.nodes_in(1) {
            scene.restart(node);
        }
        scene.world.set_bandwidth(50_000);
        scene.world.heal_regions();
        for round in 0..50 {
            scene.expect_at_once(x, &format!("sadd k remote{round}"), "1")?;
            scene.expect_at_once(a, &format!("sadd k {round}"), "1")?;
            scene.wait(TRIP_US);
        }
        scene.ends_with("scard k", "3100")
    });
}

#[test]
fn two_regions_generate_different_stream_ids() {
    check(USUAL, RegionRule::OneLane, |scene, [a, .., x]| {
        for _ in 0..10 {
            for pending in [a, x].map(|node| scene.begin(node, "xadd k * field value")) {
                scene.end(&pending);
            }
        }
        scene.ends_with("xlen k", "20")
    });
}

#[test]
fn an_expiry_that_steps_find_in_both_regions_is_announced_once() {
    check(USUAL, RegionRule::OneAnnouncer, |scene, [a, .., x]| {
        scene.listen_for_expiries(a);
        scene.expect(a, "set k 1 px 1000", "OK")?;
        scene.wait(SECOND_US + 2 * MS);
        for pending in [a, x].map(|node| scene.begin(node, "incr k")) {
            assert_eq!(scene.end(&pending), "1");
        }
        scene.expect_expiries(a, 1)
    });
}

#[test]
fn an_expiry_is_announced_if_a_remote_step_overtakes_its_examiner() {
    let scenario: Scenario = |scene, [a, .., x]| {
        scene.listen_for_expiries(a);
        for (writer, stalled) in [(a, x), (x, a)] {
            scene.expect(writer, "set k 1 px 1000", "OK")?;
            scene.wait(SECOND_US - 20 * MS);
            scene.world.servers[stalled].paused = true;
            scene.wait(22 * MS);
            scene.expect(writer, "incr k", "1")?;
            scene.wait(TRIP_US);
            scene.world.heal_all();
            scene.wait(5 * SECOND_US);
        }
        scene.expect_expiries(a, 2)
    };
    assert_eq!(play(USUAL, scenario, None), Ok(()));
}

#[test]
fn a_transaction_whose_level_needs_a_cut_off_region_changes_nothing() {
    let scenario: Scenario = |scene, [a, ..]| {
        let other = scene.world.key_of_another_group();
        scene.world.cut_regions();
        scene.wait(20 * SECOND_US);
        let reply =
            scene.write_at(a, Level::EachQuorum, &format!("multi;incr k;incr {other};exec"));
        ensure(reply.starts_with("UNAVAILABLE"), reply)?;
        scene.ends_with(&format!("mget k {other}"), "nil nil")
    };
    assert_eq!(play(LARGE, scenario, None), Ok(()));
}

#[test]
fn commands_at_a_higher_level_cross_the_link_together() {
    let scenario: Scenario = |scene, [a, ..]| {
        let pipeline: Vec<_> = (0..20).map(|it| format!("incr key{it}")).collect();
        for (commands, expected, trips) in
            [("mset a 1 b 1 c 1 d 1", "OK", 2), (&pipeline.join(";"), "1", 6)]
        {
            let began_us = scene.world.now_us;
            assert_eq!(scene.write_at(a, Level::EachQuorum, commands), expected);
            let took_us = scene.world.now_us - began_us;
            ensure(took_us < trips * TRIP_US, (commands, took_us))?;
        }
        Ok(())
    };
    assert_eq!(play(LARGE, scenario, None), Ok(()));
}

#[test]
fn an_update_at_all_causes_no_timeout_in_its_group_while_a_local_link_is_cut() {
    let scenario: Scenario = |scene, [a, b, c, _]| {
        for link in [(a, c), (c, a)] {
            scene.world.network.cut(link, Cut::Lose);
        }
        let client = scene.world.connect(b, NAMESPACE).unwrap();
        client.set_level(Level::All);
        scene.world.send_commands(&client, &["incr {k}all"]);
        scene.wait(TRIP_US / 2);
        let began_us = scene.world.now_us;
        scene.expect(b, "incr k", "1")?;
        let took_us = scene.world.now_us - began_us;
        ensure(took_us < SECOND_US / 3, took_us)
    };
    assert_eq!(play(NEAR, scenario, None), Ok(()));
}

#[test]
fn a_later_write_does_not_overtake_a_transaction_with_a_refresh() {
    let scenario: Scenario = |scene, [a, .., x]| {
        let save = |letter: &str| format!("set {{k}}session {} ex 900", letter.repeat(2_000));
        scene.expect(a, &save("a"), "OK")?;
        scene.wait(SECOND_US);
        scene.expect(x, &save("x"), "OK")?;
        scene.expect(a, "multi;incr k;incr {k}b;expire {k}session 999;exec", "1 1 1")?;
        scene.expect(a, "incr k", "2")?;
        scene.wait(TRIP_US * 3 / 4);
        scene.expect(x, "mget k {k}b", "2 1")
    };
    assert_eq!(play(USUAL, scenario, None), Ok(()));
}

fn recalls_a_reply(message: &Message) -> bool {
    matches!(message, Message::Fence(it)
        if matches!(**it, FenceMessage::Group(_, _, GroupMessage::Recalled(_, Recollection::Ran(_)))))
}

#[test]
fn a_request_in_doubt_runs_once_although_its_voters_change() {
    let scenario: Scenario = |scene, [a, b, ..]| {
        // B and the second region never hear of the request. They are a majority of the new voters,
        // and answer before C does.
        for kind in [Kind::Accept, Kind::Chosen] {
            scene.world.network.filter(vec![(a, b)], kind);
        }
        scene.world.network.delay_by(|it| if recalls_a_reply(it) { 100 * MS } else { 0 });
        let filter = scene.lose(Kind::Answer);
        let pending = scene.begin(b, "incr k");
        scene.wait(15 * MS);
        scene.expect(a, "incr {k}later", "1")?;
        scene.ask_for_level(Level::Quorum);
        let is_global =
            |it: &moim_node::Node| !it.namespaces().get(NAMESPACE).unwrap().w.is_local();
        assert!(scene.world.run_until(SECOND_US / 2, |world| world.nodes().all(is_global)));
        scene.world.crash_now(a, true);
        scene.world.network.unfilter(filter);
        let reply = scene.end(&pending);
        ensure(reply == "1", reply)?;
        scene.ends_with("get k", "1")
    };
    check(NEAR, RegionRule::FormerVoters, scenario);
    check(NEAR, RegionRule::LevelOfRetries, scenario);
}

#[test]
fn a_script_gets_its_reply_if_its_leader_resigns_while_the_other_region_stores_it() {
    check(USUAL, RegionRule::DecidedScripts, |scene, [a, b, c, _]| {
        // No retry could complete the key `k`, because the script does not name it.
        let script = "eval 'incr k' 1 {k}x";
        scene.expect(b, script, "1")?;
        let client = scene.world.connect(b, NAMESPACE).unwrap();
        client.set_write_level(Some(Level::EachQuorum));
        scene.world.send_commands(&client, &[script]);
        scene.wait(TRIP_US / 4);
        scene.world.restart(a, SECOND_US);
        scene.expect(c, "incr k", "3")?;
        let reply = scene.end(&Pending(client, 1));
        ensure(reply == "2", reply)
    });
}

#[test]
fn a_script_that_names_its_keys_gets_its_reply_from_the_next_leader() {
    check(USUAL, RegionRule::LevelOfRetries, |scene, [a, b, c, _]| {
        let script = "eval 'incr k' 1 k";
        scene.expect(b, script, "1")?;
        let client = scene.world.connect(b, NAMESPACE).unwrap();
        client.set_write_level(Some(Level::EachQuorum));
        scene.world.send_commands(&client, &[script]);
        scene.wait(TRIP_US / 4);
        scene.world.crash_now(a, false);
        scene.expect(c, "incr k", "3")?;
        let reply = scene.end(&Pending(client, 1));
        ensure(reply == "2", reply)
    });
}

#[test]
fn no_number_is_repeated_while_the_voters_change() {
    check(NEAR, RegionRule::Regroup, |scene, [a, b, c, _]| {
        for level in [Level::Quorum, Level::LocalQuorum] {
            scene.ask_for_level(level);
            scene.draw_numbers(&[a, b, c], 200, 4 * MS)?;
        }
        scene.ends_with("get k", "400")
    });
}

#[test]
fn a_local_write_does_not_time_out_behind_a_step_of_the_former_voters() {
    let scenario: Scenario = |scene, [a, b, ..]| {
        scene.ask_for_level(Level::Quorum);
        scene.wait(5 * SECOND_US);
        scene.expect(a, "incr k", "1")?;
        scene.lose(Kind::Accepted);
        scene.begin(a, "multi;get k;incr {k}other;exec");
        scene.ask_for_level(Level::LocalQuorum);
        scene.wait(700 * MS);
        scene.expect_at_once(b, "set k 5", "OK")?;
        scene.ends_with("get k", "5")
    };
    assert_eq!(play(NEAR, scenario, None), Ok(()));
}

#[test]
fn an_owner_serves_again_after_a_restart_while_its_region_is_cut_off() {
    check(USUAL, RegionRule::OwnVoters, |scene, [a, b, c, _]| {
        scene.world.cut_regions();
        scene.expect(a, "incr k", "1")?;
        scene.restart(b);
        scene.world.crash_now(c, true);
        scene.expect(a, "set k 2;get k", "2")
    });
}

#[test]
fn a_region_recovers_a_transaction_while_it_is_cut_off() {
    let scenario: Scenario = |scene, [a, b, ..]| {
        scene.world.cut_regions();
        let other = scene.world.key_of_another_group();
        let filter = scene.lose(Kind::Answer);
        scene.begin(a, &format!("multi;incr k;incr {other};exec"));
        scene.wait(40 * MS);
        scene.world.crash_now(a, true);
        scene.world.network.unfilter(filter);
        scene.expect(b, &format!("mget k {other}"), "1 1")
    };
    assert_eq!(play(LARGE, scenario, None), Ok(()));
}

#[test]
fn a_region_with_two_copies_serves_local_one_while_an_owner_stalls() {
    check(Cluster { remote_copies: 2, ..USUAL }, RegionRule::SmallRegions, |scene, _| {
        let owners = scene.world.leaders_in(1, "k");
        scene.world.servers[owners[1]].paused = true;
        let began_us = scene.world.now_us;
        let client = scene.world.connect(owners[0], NAMESPACE).unwrap();
        client.set_level(Level::LocalOne);
        let replies = scene.world.call(&client, &["incr k"]);
        let took_us = scene.world.now_us - began_us;
        ensure(replies == [Reply::Integer(1)] && took_us < TRIP_US, (replies, took_us))
    });
}

#[test]
fn a_region_without_copies_shares_the_order_of_the_other_one() {
    check(
        Cluster { remote_copies: 0, ..USUAL },
        RegionRule::ForwardedSteps,
        |scene, [a, b, _, x]| {
            scene.draw_numbers(&[a, x, b, x], 300, MS / 2)?;
            scene.ends_with("get k", "300")
        },
    );
}

/// Counts the copies of the clients' keys in the second region.
fn stored_copies(world: &World) -> usize {
    let disks = world.nodes_in(1).into_iter().map(|node| &world.servers[node].disk);
    disks.flat_map(|disk| disk.all(Family::Data)).filter(|it| !keyspace::is_hidden(&it.0)).count()
}

#[test]
#[ignore = "slow"]
fn only_one_region_delivers_the_writes_of_a_recovered_merging_step() {
    const ROUNDS: u64 = 6;
    check(Cluster { remote_copies: 2, ..USUAL }, RegionRule::OneRecovery, |scene, [.., x]| {
        for round in 0..ROUNDS {
            let keys = ["a", "b", "c"].map(|name| format!("{name}{round}"));
            let increments = keys.map(|key| format!("incr {key}")).join(";");
            let before = stored_copies(&scene.world);
            scene.begin(x, &format!("multi;{increments};exec"));
            // The commit writes the key in the home slot.
            assert!(scene.world.run_until(SECOND_US, |it| stored_copies(it) >= before + 2));
            scene.restart(x);
            // The locks are suspended, so the recovery must add its increments to these.
            scene.call(x, &increments);
        }
        // The recoveries of both regions fail at first. After a pause, all retries are due at once.
        scene.wait(SECOND_US);
        scene.lose(Kind::Plain);
        scene.wait(45 * SECOND_US);
        for server in &mut scene.world.servers {
            server.paused = true;
        }
        scene.wait(12 * SECOND_US);
        scene.world.heal_all();
        scene.wait(25 * SECOND_US);
        (0..ROUNDS).try_for_each(|round| {
            scene.expect(x, &format!("mget a{round} b{round} c{round}"), "2 2 2")
        })
    });
}

/// Only a step among more than three voters lets a later request run while an earlier one waits for its keys.
#[test]
#[ignore = "slow"]
fn two_recoveries_in_one_step_keep_the_keys_of_a_part() {
    let scenario: Scenario = |scene, [a, b, ..]| {
        let other = scene.world.key_of_another_group();
        let holders = [0, 1].map(|region| scene.world.leaders_in(region, &other)).concat();
        scene.ask_for_level(Level::Quorum);
        scene.wait(5 * SECOND_US);
        let members: Vec<_> = (0..1_000).map(|it| format!("{it:036}")).collect();
        scene.expect(a, &format!("sadd {other} {}", members.join(" ")), "1000")?;
        for round in 0..4 {
            scene.begin(a, &format!("multi;incr k;sadd {other} {round};incr {{{other}}}n;exec"));
            let has_part = |world: &World, node: usize| {
                world.servers[node].node.as_ref().is_some_and(|it| it.stats().locked_slots > 0)
            };
            scene.world.network.filter(scene.world.all_links(), Kind::Answer);
            assert!(
                scene.world.run_until(SECOND_US, |it| has_part(it, b) && has_part(it, holders[0]))
            );
            scene.world.crash_now(a, false);
            scene.world.heal_all();
            // The owners of the part would name its keys. So only the other nodes may recover the step, all at once.
            let mut links = scene.world.all_links();
            links.retain(|(from, _)| holders.contains(from));
            scene.world.network.filter(links, Kind::Submit);
            let filter = scene.lose(Kind::Accepted);
            scene.wait((600 + 150 * round) * MS);
            scene.world.network.unfilter(filter);
            // The leader is busy, so the recoveries wait for the same step.
            for _ in 0..200 {
                scene.begin(b, &format!("incr {{{other}}}busy"));
                scene.wait(10 * MS);
            }
            scene.world.heal_all();
            if scene.world.servers[a].node.is_none() {
                scene.world.start(a);
            }
            scene.wait(5 * SECOND_US);
        }
        scene.expect(b, &format!("multi;get k;get {{{other}}}n;scard {other};exec"), "4 4 1004")
    };
    let cluster = Cluster { trip_us: NEAR.trip_us, ..LARGE };
    assert_eq!(play(cluster, scenario, None), Ok(()));
    assert!(play(cluster, scenario, Some(Mutation::Unlocked(WideRule::KeysRead))).is_err());
}

/// A writer takes a lock if it lists no reader, and a reader if the lock is missing. Both work at `QUORUM`.
#[test]
fn a_hold_waits_for_an_update_that_reads_in_the_other_region() {
    let scenario: Scenario = |scene, [a, b, ..]| {
        scene
            .world
            .network
            .delay_by(|it| if matches!(it, Message::Read { .. }) { 100 * MS } else { 0 });
        (0..20).try_for_each(|round| {
            let (lock, reader) = (format!("{{k}}writer{round}"), format!("{{k}}reader{round}"));
            let scripts = [
                (a, format!("eval 'keys {reader};stop 1;set {lock} 1' 1 {lock}")),
                (b, format!("eval 'exists {lock};stop 1;set {reader} 1' 2 {lock} {reader}")),
            ];
            let pending = scripts.map(|(node, script)| {
                let client = scene.world.connect(node, NAMESPACE).unwrap();
                client.set_level(Level::Quorum);
                scene.world.send_commands(&client, &[script]);
                scene.wait(round * 20 * MS);
                Pending(client, 1)
            });
            let replies = pending.map(|it| scene.end(&it));
            ensure(replies.iter().filter(|it| it.ends_with("OK")).count() == 1, replies)
        })
    };
    assert_eq!(play(NEAR, scenario, None), Ok(()));
    let unguarded = Mutation::Unguarded(Safeguard::HeldRemoteReads);
    assert!(play(NEAR, scenario, Some(unguarded)).is_err());
}
