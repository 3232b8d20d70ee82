//! Keys expire while their leader fails, stalls or changes. Each expiry must be announced at least
//! once, and a node that returns must not repeat the announcements of the others.

use moim_commands::events::Classes;
use moim_core::NamespaceId;
use moim_protocol::Input;
use moim_protocol::membership::Change;
use moim_protocol::namespace::{Conflict, Namespace, Slots};
use moim_protocol::pubsub::{ChannelEvent, SubscriberId};
use moim_protocol::rule::Safeguard;

use super::lifetimes::three;
use super::{SECOND_US, founded_in_shards, poll, wait};
use crate::world::World;
use crate::world::kinds::Kind;

const KEYS: usize = 12;

/// A cluster whose nodes all subscribe to the expiries of one namespace.
struct Stage {
    world: World,
    namespace: NamespaceId,
    /// The first leader of the keys, and a node that stays up unless all fail.
    leader: usize,
    other: usize,
}

impl Stage {
    fn of(mut world: World, namespace: NamespaceId) -> Self {
        let classes = Classes::parse("Ex").unwrap();
        world.hand(0, Input::ChangeRing(Change::Events(namespace, classes)));
        assert!(poll(&mut world, 10, |it| it.nodes().all(|it| it.notifier(namespace).is_some())));
        world.has_expiry_subscribers = true;
        world.members().into_iter().for_each(|node| world.subscribe_to_expiries(node));
        wait(&mut world, 2 * SECOND_US);
        let leaders = world.leaders_of(namespace, b"k");
        Self { world, namespace, leader: leaders[0], other: leaders[leaders.len() - 1] }
    }

    fn three(without: Option<Safeguard>) -> Self {
        Self::of(three(without), NamespaceId(0))
    }

    fn call(&mut self, node: usize, line: &str) {
        let client = self.world.connect(node, self.namespace).unwrap();
        let reply = self.world.call(&client, &[line]).remove(0);
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }

    /// Writes keys of one slot. The first expires after `first_ms`, and each other `gap_ms` later.
    fn write(&mut self, first_ms: u64, gap_ms: u64) {
        let first_ms = self.world.wall_ms(self.other) + first_ms;
        for key in 0..KEYS as u64 {
            self.call(self.other, &format!("set {{k}}{key} v pxat {}", first_ms + key * gap_ms));
        }
    }

    fn wait_ms(&mut self, ms: u64) {
        wait(&mut self.world, ms * 1_000);
    }

    fn stop_all(&mut self) {
        self.wait_ms(500);
        self.world.members().into_iter().for_each(|node| self.world.crash_now(node, false));
    }

    /// Heals all faults, and returns how often the other node has heard of each key.
    fn heard(&mut self) -> [usize; KEYS] {
        self.world.heal_all();
        assert!(poll(&mut self.world, 60, World::is_ready));
        self.wait_ms(20_000);
        let mut counts = [0; KEYS];
        for event in &self.world.channel_events {
            if let ChannelEvent::Deliver(message, audiences) = event
                && audiences
                    .iter()
                    .any(|it| it.subscribers.contains(&SubscriberId(self.other as u64)))
            {
                counts[str::from_utf8(&message.payload[3..]).unwrap().parse::<usize>().unwrap()] +=
                    1;
            }
        }
        counts
    }

    /// Lets the keys be written while the leader is away. It returns without them.
    fn write_behind_the_leader(&mut self, first_ms: u64) {
        self.world.crash_now(self.leader, false);
        self.wait_ms(2_000);
        self.write(first_ms, 0);
        // Neither write retries nor comparisons reach the leader.
        for kind in [Kind::Write, Kind::Exchange] {
            let links = self.world.all_links().into_iter().filter(|link| link.1 == self.leader);
            self.world.network.filter(links.collect(), kind);
        }
        self.world.start(self.leader);
    }
}

#[test]
fn the_next_leader_continues_where_a_failed_or_stalled_one_has_stopped() {
    let faults: [fn(&mut World, usize); 3] = [
        |world, node| world.crash_now(node, true),
        |world, node| world.servers[node].paused = true,
        |world, node| world.cut_off(node, 60 * SECOND_US),
    ];
    for fault in faults {
        let mut it = Stage::three(None);
        it.write(2_000, 100);
        it.wait_ms(2_250);
        fault(&mut it.world, it.leader);
        it.wait_ms(20_000);
        let heard = it.heard();
        assert!(heard.iter().all(|count| (1..=2).contains(count)), "{heard:?}");
    }
}

#[test]
fn no_expiry_is_lost_before_a_failure_is_noticed() {
    let play = |without| {
        let mut it = Stage::three(without);
        it.write(2_000, 20);
        it.wait_ms(1_900);
        it.world.servers[it.leader].paused = true;
        it.wait_ms(1_000);
        it.world.servers[it.leader].paused = false;
        it.world.crash_now(it.leader, true);
        it.wait_ms(5_000);
        it.heard()
    };
    assert_eq!(play(None), [1; KEYS]);
    assert!(play(Some(Safeguard::SharedExpiries)).contains(&0));
}

#[test]
fn a_leader_with_a_slow_disk_loses_no_expiry() {
    let mut it = Stage::three(None);
    it.write(1_000, 700);
    it.world.servers[it.leader].disk_slow_us = 400_000;
    for _ in 0..60 {
        it.call(it.other, "incr {k}load");
        it.wait_ms(100);
    }
    assert!(!it.heard().contains(&0));
}

#[test]
fn a_leader_that_returns_repeats_nothing() {
    let play = |without| {
        let mut it = Stage::three(without);
        it.write(5_000, 100);
        it.wait_ms(500);
        it.world.crash_now(it.leader, false);
        it.wait_ms(60_000);
        it.heard()
    };
    assert_eq!(play(None), [1; KEYS]);
    assert_eq!(play(Some(Safeguard::PassedExpiries)), [2; KEYS]);
}

#[test]
fn a_leader_that_has_missed_the_write_announces_its_expiry() {
    let play = |without| {
        let mut it = Stage::three(without);
        it.write_behind_the_leader(3_000);
        it.wait_ms(6_000);
        let heard_in_time = it.world.channel_events.len();
        (heard_in_time > 0, it.heard())
    };
    assert_eq!(play(None), (true, [1; KEYS]));
    assert!(!play(Some(Safeguard::OverdueExpiries)).0);
}

#[test]
fn a_leader_that_has_missed_the_write_announces_its_expiry_before_an_overwrite() {
    let mut it = Stage::three(None);
    it.write_behind_the_leader(3_000);
    it.wait_ms(3_100);
    it.call(it.other, "append {k}0 new");
    assert_eq!(it.heard()[0], 1);
}

#[test]
fn keys_that_expire_while_all_servers_are_down_are_announced() {
    for (servers, shards) in [(3, 1), (1, 1), (1, 3), (2, 2)] {
        let mut it = Stage::of(founded_in_shards(1, servers, shards), NamespaceId(0));
        it.write(2_000, 100);
        let members = it.world.members();
        it.stop_all();
        it.wait_ms(600_000);
        for node in members {
            it.world.start(node);
        }
        assert_eq!(it.heard(), [1; KEYS], "{servers} servers with {shards} shards");
    }
}

#[test]
fn compaction_leaves_expired_siblings_until_their_expiry_is_announced() {
    let play = |without: Option<Safeguard>| {
        let mut world = three(without);
        let policy = Namespace { conflict: Conflict::Siblings, made: 2, ..Namespace::new("bags") };
        world.hand(0, Input::ChangeRing(Change::Define(Box::new(policy.clone()))));
        wait(&mut world, 2 * SECOND_US);
        let mut it = Stage::of(world, policy.id());
        it.write(2_000, 0);
        it.stop_all();
        it.wait_ms(900_000);
        for node in it.world.members() {
            it.world.start(node);
        }
        // The nodes compact while they wait for subscribers.
        it.wait_ms(3_000);
        (0..10).for_each(|_| it.world.compact());
        let heard = it.heard();
        (heard, it.world.tally["values given back"])
    };
    assert_eq!(play(None), ([1; KEYS], 3 * KEYS as u64));
    assert_eq!(play(Some(Safeguard::KeptExpiries)).0, [0; KEYS]);
}

#[test]
fn the_sweep_leaves_an_expired_header_until_its_expiry_is_announced() {
    let play = |without: Option<Safeguard>| {
        let mut world = three(without);
        // With this limit, the header could go although the node is alone.
        let policy = Namespace { max_ttl_ms: Some(3_000), made: 2, ..Namespace::new("brief") };
        world.hand(0, Input::ChangeRing(Change::Define(Box::new(policy.clone()))));
        wait(&mut world, 2 * SECOND_US);
        let mut it = Stage::of(world, policy.id());
        it.write(2_000, 0);
        it.wait_ms(500);
        // The nodes hear each other, but no read gets a quorum.
        let reads = it.world.all_links();
        it.world.network.filter(reads.clone(), Kind::Consensus);
        it.world.network.filter(reads, Kind::Plain);
        it.wait_ms(40_000);
        it.heard()
    };
    assert!(!play(None).contains(&0));
    assert!(play(Some(Safeguard::KeptExpiries)).contains(&0));
}

#[test]
#[ignore = "slow"]
fn no_expiry_is_lost_while_the_owners_change() {
    for (seed, servers) in [(1, 1), (2, 1), (1, 2), (1, 3), (2, 3)] {
        let mut it = Stage::of(founded_in_shards(seed, servers, 1), NamespaceId(0));
        let keys = 400;
        let first_ms = it.world.wall_ms(0) + 5_000;
        for key in 0..keys {
            it.call(0, &format!("set {key} v pxat {}", first_ms + key * 20));
        }
        let left_ms = first_ms.saturating_sub(it.world.wall_ms(0));
        it.wait_ms(left_ms);
        it.world.join();
        assert!(poll(&mut it.world, 60, |it| it.is_ready() && it.members().len() > servers));
        assert!(it.world.wall_ms(0) < first_ms + keys * 20, "the move has ended too late");
        it.wait_ms(20_000);
        let heard = it.world.channel_events.iter().filter_map(|event| match event {
            ChannelEvent::Deliver(message, _) => Some(&message.payload),
            _ => None,
        });
        assert_eq!(
            heard.collect::<std::collections::BTreeSet<_>>().len() as u64,
            keys,
            "{servers} servers"
        );
    }
}

#[test]
fn the_next_leader_of_a_consistent_group_announces_the_expiries_of_a_recovered_entry() {
    let play = |without: Option<Safeguard>| {
        let mut world = three(without);
        let policy = Namespace { slots: Slots::One, made: 2, ..Namespace::new("log") }.consistent();
        world.hand(0, Input::ChangeRing(Change::Define(Box::new(policy.clone()))));
        wait(&mut world, 3 * SECOND_US);
        let mut it = Stage::of(world, policy.id());
        it.write(2_000, 0);
        it.wait_ms(1_500);
        // The owners accept the leader's entry, but the leader never learns that it is chosen.
        let links = it.world.all_links();
        it.world.network.filter(links, Kind::Accepted);
        it.wait_ms(1_000);
        it.world.crash_now(it.leader, false);
        it.heard()
    };
    assert!(!play(None).contains(&0));
    assert!(play(Some(Safeguard::RecoveredExpiries)).contains(&0));
}
