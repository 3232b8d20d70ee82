//! Large collections that several regions write at once.

use std::ops::Range;
use std::rc::Rc;

use moim_commands::Reply;
use moim_core::NamespaceId;
use moim_core::object::paged::Shape;
use moim_core::quorum::Level;
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::RegionRule;

use super::{SECOND_US, TRIP_US, planned, poll, started, wait};
use crate::history::{Key, Use};
use crate::plan::Plan;
use crate::world::World;
use crate::world::routers::{Received, RedisConnection};

/// Each region sends one command in this time, which is also the limit for its reply.
const ROUND_US: u64 = 100_000;

/// The budget for the bytes that one command sends to another region.
const COMMAND_BYTES_MAX: u64 = 1_500;

/// One client in each region. All of them use the key `k`.
struct Scene {
    world: World,
    clients: Vec<Rc<RedisConnection>>,
    /// The number of commands that [`Self::run`] has sent.
    sent: u64,
    /// The time within which each command must succeed.
    reply_us_max: u64,
}

/// Returns a name of 36 bytes. Consecutive numbers are far apart in the order of names.
fn name(number: u64) -> String {
    format!("{:036}", moim_core::fingerprint(&number.to_be_bytes()))
}

impl Scene {
    fn new(regions: u8, adjust: impl FnOnce(&mut Plan)) -> Self {
        let mut world = started(planned(regions, |plan| {
            plan.large_collection_bytes = None;
            plan.background_removals_min = 1_024;
            adjust(plan);
        }));
        let connect = |node| world.connect(node, NamespaceId(0)).unwrap();
        let clients = (0..usize::from(regions)).map(connect).collect();
        Self { world, clients, sent: 0, reply_us_max: ROUND_US }
    }

    fn call(&mut self, region: usize, line: &str) -> Reply {
        let reply = self.world.call(&self.clients[region], &[line]).remove(0);
        assert!(!reply.is_error(), "{line:.60}: {reply:?}");
        reply
    }

    /// Sends one command in the first region. It repeats `words` with each name in place of `N`.
    fn fill(&mut self, command: &str, words: &str, numbers: Range<u64>) {
        let words: Vec<_> = numbers.map(|it| words.replace('N', &name(it))).collect();
        self.call(0, &format!("{command} {}", words.join(" ")));
    }

    /// Sends these commands in turn, ten a second in each region. `N` stands for a new name, `O` for
    /// a name of the first fill, and `I` for a number.
    fn run(&mut self, commands: &[&str], rounds: usize) {
        for command in commands.iter().cycle().take(rounds) {
            let began_us = self.world.now_us();
            for client in &self.clients {
                self.sent += 1;
                let line = command
                    .replace('N', &name(1_000_000 + self.sent))
                    .replace('O', &name(self.sent))
                    .replace('I', &self.sent.to_string());
                self.world.send_commands(client, &[line]);
            }
            self.world
                .run_until(self.reply_us_max, |_| self.clients.iter().all(|it| it.is_readable()));
            for client in &self.clients {
                let reply = client.receive();
                let is_done = matches!(&reply, Some(Received::Reply(it)) if !it.is_error());
                assert!(is_done, "{command}, {} at n{}: {reply:?}", self.sent, client.node);
            }
            // The commands drift against the arrival of the remote ones.
            let next_us = began_us + ROUND_US - self.sent % 7 * 500;
            let left_us = next_us.saturating_sub(self.world.now_us());
            wait(&mut self.world, left_us);
        }
    }

    fn assert_converges(&mut self, seconds: u64) {
        let are_equal = |world: &World| {
            let copies = world.copies_of(&Key::strict(Use::Register, "k"), "k");
            copies.iter().all(|(_, it)| it.is_some() && *it == copies[0].1)
        };
        assert!(poll(&mut self.world, seconds, are_equal), "the copies differ");
        assert_eq!(self.world.broken, None);
    }

    /// Runs commands until the regions agree. Returns the bytes of one command for each other region.
    fn bytes_of(&mut self, commands: &[&str], rounds: usize) -> u64 {
        self.assert_converges(5);
        let idle = self.world.wan_cost(|world| wait(world, 2 * SECOND_US));
        let began_us = self.world.now_us();
        let bytes_before = self.world.network.wan.bytes;
        self.run(commands, rounds);
        self.assert_converges(1);
        let idle_bytes = idle.bytes * (self.world.now_us() - began_us) / (2 * SECOND_US);
        let crossings = rounds * self.clients.len() * (self.clients.len() - 1);
        (self.world.network.wan.bytes - bytes_before - idle_bytes) / crossings as u64
    }

    /// Checks that each region has this many elements, and one for each command of [`Self::run`].
    fn assert_length(&mut self, command: &str, filled: u64) {
        let length = Reply::Integer((filled + self.sent).cast_signed());
        for region in 0..self.clients.len() {
            assert_eq!(self.call(region, command), length);
        }
    }

    /// Adds members to the set in the first region. The others get no delta of them, because the
    /// first region restarts during a cut.
    fn leave_gap(&mut self, numbers: Range<u64>) {
        self.assert_converges(20);
        self.world.cut_regions();
        self.fill("sadd k", "N", numbers);
        wait(&mut self.world, SECOND_US);
        for node in self.world.nodes_in(0) {
            self.world.crash_now(node, false);
            self.world.start(node);
            wait(&mut self.world, 3 * SECOND_US);
        }
        self.clients[0] = self.world.connect(0, NamespaceId(0)).unwrap();
    }

    fn has_member(&mut self, region: usize, number: u64) -> bool {
        self.call(region, &format!("sismember k {}", name(number))) == Reply::Integer(1)
    }
}

#[test]
#[ignore = "slow"]
fn an_element_of_a_shared_set_or_hash_stays_within_its_budget() {
    for (regions, trip_us) in [(2, TRIP_US), (2, 2 * TRIP_US), (3, TRIP_US)] {
        for [add, words, length] in [["sadd k", "N", "scard k"], ["hset k", "N 1", "hlen k"]] {
            let mut scene = Scene::new(regions, |plan| plan.distance.trip_us = trip_us);
            scene.fill(add, words, 0..1_000);
            let bytes = scene.bytes_of(&[&format!("{add} {words}")], 100);
            assert!(bytes <= COMMAND_BYTES_MAX, "{add} at {trip_us} us: {bytes} bytes");
            scene.assert_length(length, 1_000);
        }
    }
}

#[test]
#[ignore = "slow"]
fn removals_and_deadlines_of_every_type_need_no_remote_fetch() {
    let types: [(&str, &str, &[&str]); 5] = [
        ("sadd k", "N", &["srem k O", "spop k", "expire k 900I", "sadd k N", "persist k"]),
        ("hset k", "N 1", &["hdel k O", "hincrby k n 1", "hexpire k 900 fields 1 O", "hset k f I"]),
        ("zadd k", "0 N", &["zadd k I N", "zincrby k 1 O", "zpopmin k", "zremrangebyrank k 0 9"]),
        ("rpush k", "N", &["rpush k N", "lpop k", "ltrim k 9 -1", "lset k 100 N"]),
        (
            "xadd k *",
            "N 1",
            &["xadd k * f N", "xreadgroup group g c count 1 streams k >", "expire k 900I"],
        ),
    ];
    for (add, words, commands) in types {
        let mut scene = Scene::new(2, |plan| plan.distance.trip_us = 2 * TRIP_US);
        scene.fill(add, words, 0..1_000);
        if add.starts_with("xadd") {
            scene.call(0, "xgroup create k g $");
        }
        let bytes = scene.bytes_of(commands, 40);
        assert!(bytes <= COMMAND_BYTES_MAX, "{add}: {bytes} bytes");
    }
}

#[test]
fn concurrent_bits_of_a_large_bitmap_add_up() {
    let mut scene = Scene::new(2, |_| {});
    for block in 1..=8 {
        scene.call(0, &format!("setbit k {} 1", block * 65_536 - 1));
    }
    scene.assert_converges(5);
    scene.run(&["setbit k I000 1"], 30);
    scene.assert_converges(1);
    scene.assert_length("bitcount k", 8);
}

/// The gap closes although both regions keep writing.
fn assert_serves_during_a_slow_and_cut_fetch(mut scene: Scene) {
    scene.fill("sadd k", "N", 0..1_000);
    scene.leave_gap(1_000..3_000);
    scene.world.set_bandwidth(100_000);
    scene.world.heal_regions();
    scene.run(&["sadd k N"], 25);
    assert!(!scene.has_member(1, 1_000), "the fetch has ended before the cut");
    scene.world.cut_regions();
    scene.run(&["sadd k N"], 30);
    scene.world.heal_regions();
    let has_arrived = (0..30).any(|_| {
        scene.run(&["sadd k N"], 10);
        scene.has_member(1, 1_000)
    });
    assert!(has_arrived);
    scene.run(&["sadd k N"], 30);
    scene.assert_converges(60);
    scene.assert_length("scard k", 3_000);
}

#[test]
fn local_commands_do_not_wait_for_a_slow_or_cut_fetch() {
    assert_serves_during_a_slow_and_cut_fetch(Scene::new(2, |_| {}));
}

#[test]
#[ignore = "slow"]
fn local_commands_do_not_wait_for_a_fetch_that_outgrows_its_memory() {
    let shape = Shape { turn_bytes: 32 << 10, ..Shape::DEFAULT };
    let mut scene = Scene::new(2, |plan| plan.pages = Some(shape));
    // A transfer between the local owners takes many of these short turns.
    scene.reply_us_max = 5 * ROUND_US;
    assert_serves_during_a_slow_and_cut_fetch(scene);
}

#[test]
fn local_commands_do_not_wait_for_a_fetch_of_rows() {
    assert_serves_during_a_slow_and_cut_fetch(Scene::new(2, |plan| {
        plan.keeps_rows = true;
        plan.pages = Some(Shape { paged_bytes: 64 << 20, ..Shape::DEFAULT });
    }));
}

#[test]
fn an_owner_with_a_gap_fetches_from_its_own_region() {
    let mut scene = Scene::new(2, |_| {});
    scene.fill("sadd k", "N", 0..1_000);
    scene.assert_converges(5);
    scene.world.crash_now(5, false);
    scene.fill("sadd k", "N", 1_000..9_000);
    wait(&mut scene.world, 2 * SECOND_US);
    for node in 0..5 {
        scene.world.crash_now(node, false);
        scene.world.start(node);
        wait(&mut scene.world, 2 * SECOND_US);
    }
    scene.clients = vec![scene.world.connect(0, NamespaceId(0)).unwrap()];
    let bytes_before = scene.world.network.wan.bytes;
    scene.world.start(5);
    scene.run(&["sadd k N"], 20);
    scene.assert_converges(1);
    let bytes = scene.world.network.wan.bytes - bytes_before;
    assert!(bytes < 8_000 * 36 / 2, "{bytes} bytes");
}

/// Both regions add to pairs of large sets at once, at `ALL`. Returns the number of commands that fail or take half a second.
fn failures_of_crossing_transactions(pairs: &[[&str; 2]], mutation: Option<Mutation>) -> usize {
    let mut world = planned(2, |plan| {
        plan.large_collection_bytes = Some(0);
        // Each merge takes several turns.
        plan.pages = Some(Shape { turn_bytes: 1, ..Shape::TINY });
        plan.cache_bytes = 99_000_000;
        plan.background_removals_min = 1;
        plan.distance.trip_us = 10_000;
        // The steps of a region with two copies always merge.
        (plan.nodes, plan.by_centre) = (4, [2, 2, 0]);
        (plan.shape.n, plan.shape.r, plan.shape.w) = (4, 3, 3);
    });
    world.common.options.mutation = mutation;
    let mut world = started(world);
    let clients: Vec<_> = (0..4).map(|node| world.connect(node, NamespaceId(0)).unwrap()).collect();
    let mut failures = 0;
    for round in 0..5 {
        for (number, client) in clients.iter().enumerate() {
            let members = [0, 1, 2, 3, 4].map(|it| format!("{it}-{round}-{number}")).join(" ");
            let [first, second] =
                pairs[number % pairs.len()].map(|key| format!("sadd {{k}}{key} {members}"));
            client.set_write_level(Some(Level::All));
            world.send_commands(client, &["multi", &first, &second, "exec"]);
            wait(&mut world, round * 500);
        }
        wait(&mut world, SECOND_US / 2);
        let replies = clients.iter().flat_map(|client| (0..4).map(|_| client.receive()));
        failures += replies.filter(|it| !matches!(it, Some(Received::Reply(it)) if !format!("{it:?}").contains("Error"))).count();
        wait(&mut world, 2 * SECOND_US);
        for client in &clients {
            while client.receive().is_some() {}
        }
    }
    failures
}

#[test]
#[ignore = "slow"]
fn transactions_that_merge_several_sets_do_not_block_each_other() {
    let same = [["a", "b"]];
    let mutation = Mutation::Regional(RegionRule::MergesTakeTurns);
    assert_eq!(failures_of_crossing_transactions(&same, None), 0);
    assert!(failures_of_crossing_transactions(&same, Some(mutation)) > 0);
    assert_eq!(failures_of_crossing_transactions(&[["a", "b"], ["b", "c"], ["c", "a"]], None), 0);
}
