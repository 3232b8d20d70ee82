//! Tests of renames, trims and bitmaps on paged collections, within one slot and across slots.

use bytes::Bytes;
use moim_commands::program::{Code, NoScripts};
use moim_commands::{Held, Keys, OwnedArguments, Rules, split_array};
use moim_core::NamespaceId;
use moim_core::object::paged::Shape;
use moim_core::quorum::Level;
use moim_protocol::api::Action;
use moim_protocol::message::Message;
use moim_protocol::program::Program;
use moim_protocol::status::{STALLED_MS, TransferReason};
use moim_protocol::{Outcome, Request};

use super::loads::{AVAILABLE, ITEMS, Stage};
use super::{SECOND_US, poll, wait};
use crate::groups::Groups;
use crate::history::{Key, Use};
use crate::plan::{Plan, Settings, Workload};
use crate::profile::Profile;
use crate::random::Random;
use crate::step::text_of;
use crate::world::clients::is_definite;
use crate::world::disk::Disk;
use crate::world::{World, consistent};

const KEYS: [&str; 3] = ["{t}a", "{t}b", "{u}c"];

/// For each type: a command that adds the numbers `N`, one that reads everything, and other writes. `K` and `L` are keys.
const TYPES: [&[&str]; 5] = [
    &[
        "rpush K N N N N N N N",
        "lrange K 0 -1",
        "ltrim K 3 -2",
        "lmove K L left right",
        "lpush K N",
    ],
    &[
        "zadd K N N N N N N N N N N",
        "zrange K 0 -1 withscores",
        "zremrangebyrank K 0 2",
        "zincrby K 1 N",
        "zunionstore K 2 K L",
    ],
    &[
        "hset K N N N N N N N N N N",
        "hgetall K",
        "hdel K N N N",
        "hincrby K N 1",
        "hexpireat K 9N00000000 fields 1 N",
    ],
    &[
        "bitfield K set u9 N0000 N set u1 N0001 1 set u1 N0002 1",
        "get K",
        "setbit K N0001 0",
        "setbit K N0003 1",
        "bitop xor K K L",
    ],
    &["sadd K N N N N N N", "sort K", "srem K N N N", "sunionstore K K L", "smove K L N"],
];

const GENERIC: [&str; 7] = [
    "rename K L",
    "rename K L",
    "rename K L",
    "rename K L",
    "copy K L replace",
    "del K",
    "expireat K 9N00000000",
];

/// Draws a transaction. Its commands are separated by semicolons.
fn draw(commands: &[&str], random: &mut Random) -> String {
    let keys = if random.chance(250) { &KEYS[..] } else { &KEYS[..2] };
    let mut lines = Vec::new();
    for _ in 0..random.between(1, 4) {
        let group = *random.pick(&[&commands[..1], commands, &GENERIC]);
        let (first, distance) = (random.index(keys.len()), 1 + random.index(keys.len() - 1));
        let mut line = random
            .pick(group)
            .replace('K', keys[first])
            .replace('L', keys[(first + distance) % keys.len()]);
        while line.contains('N') {
            line = line.replacen('N', &random.between(10, 30).to_string(), 1);
        }
        lines.push(line);
    }
    lines.join(";")
}

fn code(lines: &str) -> Code {
    let commands =
        lines.split(';').map(|line| OwnedArguments::gather(line.split(' ').map(str::as_bytes)));
    Code { may_span: true, ..Code::transaction(commands.collect()) }
}

/// One Redis without pages or blocks.
struct Model(Keys);

impl Model {
    fn new() -> Self {
        let mut keys = Keys::new(Rules::default());
        for key in KEYS.into_iter().chain(["{t}log"]) {
            keys.load(key.into(), Held::Missing);
        }
        Self(keys)
    }

    fn run(&mut self, lines: &str) -> Bytes {
        self.0.begin(1);
        let result = code(lines).run(&mut self.0, &mut NoScripts);
        self.0.end().unwrap();
        result.reply().unwrap().as_bytes().clone()
    }
}

pub(super) struct Scene {
    pub(super) world: World,
    pub(super) namespace: NamespaceId,
}

impl Scene {
    /// Four nodes, so that one of them reads the pages of another. Each change of pages is audited.
    pub(super) fn available(seed: u64) -> Self {
        Self::of_four_nodes(seed, None)
    }

    /// Uses the consistent namespace if there are groups.
    pub(super) fn of_four_nodes(seed: u64, groups: Option<Groups>) -> Self {
        let (profile, workload) = (Some(Profile::Calm), Some(Workload::Usual));
        let settings = Settings {
            profile,
            workload,
            ring_changes: Some(false),
            pages: true,
            keeps_rows: Some(seed.is_multiple_of(3)),
            ..Settings::of_seed(seed)
        };
        let plan = Plan {
            nodes: 4,
            spares: 0,
            clocks: vec![(0, 0); 4],
            idle_copies: None,
            by_centre: [0, 0, 0],
            latency_us: (200, 3_000),
            sync_us: (150, 2_000),
            logged: false,
            background_removals_min: if seed.is_multiple_of(2) { 1 } else { 1_024 },
            groups,
            ..Plan::draw(&settings, &mut Random::new(seed))
        };
        let mut world = World::with_plan(&settings, plan);
        assert!(poll(&mut world, 60, World::is_ready), "{}", world.unready());
        Self { world, namespace: groups.map_or(AVAILABLE, |_| consistent::namespace()) }
    }

    fn consistent() -> Self {
        let namespace = consistent::namespace();
        let stage =
            Stage::new(namespace, |it| (it.pages, it.large_collection_bytes) = (Shape::TINY, 0));
        Self { world: stage.world, namespace }
    }

    fn begin(&mut self, node: usize, lines: &str, level: Option<Level>) -> u64 {
        let program = Program::of(code(lines), []);
        let (key, action) = (program.keys[0].clone(), Action::Run(Box::new(program)));
        self.world.begin_request(
            node,
            Request {
                namespace: self.namespace,
                key,
                action,
                r: level,
                w: level,
                timeout_ms: None,
            },
        )
    }

    pub(super) fn call(&mut self, node: usize, lines: &str, level: Option<Level>) -> Bytes {
        let look = self.begin(node, lines, level);
        self.world.run_until(10 * SECOND_US, |world| world.looked.contains_key(&look));
        match self.world.looked.remove(&look) {
            Some(Outcome::Ran(result)) => result.reply().unwrap().as_bytes().clone(),
            other => panic!("{lines}: {other:?}, {:?}", self.world.broken),
        }
    }

    pub(super) fn fail(&mut self, node: usize, random: &mut Random) {
        wait(&mut self.world, random.between(0, 6_000));
        match random.index(6) {
            0 | 1 => self.world.servers[node].paused = true,
            2 => self.world.cut_off(node, SECOND_US),
            kind => {
                self.world.crash_now(node, false);
                if kind == 3 {
                    self.world.servers[node].disk.replace(Disk::default());
                }
            }
        }
    }

    pub(super) fn heal(&mut self) {
        self.world.heal_all();
        let is_whole = |world: &World| {
            world.is_ready() && world.members().into_iter().all(|it| world.servers[it].is_whole())
        };
        assert!(
            poll(&mut self.world, 60, is_whole),
            "{} {:?}",
            self.world.unready(),
            self.world.broken
        );
    }

    /// Waits until all owners have equal and valid copies on disk.
    pub(super) fn assert_settles(&mut self) {
        let are_equal = |world: &World| {
            KEYS.into_iter().all(|name| {
                let copies = world.copies_of(&Key::strict(Use::Register, name), name).into_iter();
                let live: Vec<_> =
                    copies.map(|(_, copy)| copy.filter(|it| it.created_ms(0).is_some())).collect();
                live.iter().all(|it| *it == live[0])
                    && live.iter().flatten().all(|it| it.stub().is_none())
            })
        };
        assert!(poll(&mut self.world, 60, are_equal), "the copies differ");
        assert_eq!((self.world.broken.clone(), self.world.orphaned_rows()), (None, None));
    }

    /// Runs two transactions at a time, while one node after the other fails. Each transaction logs its number, which gives
    /// the order in which the model must return the same replies.
    fn assert_acts_as_one_redis(&mut self, seed: u64) {
        let (mut random, mut sent) = (Random::new(seed), Vec::new());
        let (commands, nodes) =
            (TYPES[usize::try_from(seed).unwrap() % TYPES.len()], self.world.members());
        for _ in 0..3 {
            let victim = *random.pick(&nodes);
            for round in 0..8 {
                let up: Vec<_> =
                    nodes.iter().copied().filter(|&it| it != victim || round <= 4).collect();
                let looks = [(); 2].map(|()| {
                    let lines =
                        format!("rpush {{t}}log {};{}", sent.len(), draw(commands, &mut random));
                    let look = self.begin(*random.pick(&up), &lines, None);
                    sent.push((look, lines));
                    look
                });
                if round == 4 {
                    self.fail(victim, &mut random);
                }
                self.world.run_until(SECOND_US, |world| {
                    looks.iter().all(|it| world.looked.contains_key(it))
                });
            }
            self.heal();
        }
        wait(&mut self.world, 5 * SECOND_US);
        let (log, mut model) = (self.call(0, "lrange {t}log 0 -1", None), Model::new());
        let log = split_array(&split_array(&log).unwrap()[0]).unwrap();
        assert!(
            log.len() > sent.len() / 2,
            "seed {seed}: only {} transactions have run",
            log.len()
        );
        for number in log {
            let (look, lines) = &sent
                [str::from_utf8(&text_of(&number).unwrap()).unwrap().parse::<usize>().unwrap()];
            let expected = model.run(lines);
            match self.world.looked.remove(look) {
                Some(Outcome::Ran(result)) => assert_eq!(
                    *result.reply().unwrap().as_bytes(),
                    expected,
                    "seed {seed}: {lines}"
                ),
                Some(Outcome::Failed(failure)) => assert!(
                    !is_definite(&failure),
                    "seed {seed}: {lines} has run despite {failure:?}"
                ),
                _ => {}
            }
        }
        for (look, lines) in sent {
            let outcome = self.world.looked.remove(&look);
            assert!(
                !matches!(outcome, Some(Outcome::Ran(_))),
                "seed {seed}: {lines} is lost after {outcome:?}"
            );
        }
        for read in KEYS.map(|key| format!("{};expiretime K", commands[1]).replace('K', key)) {
            assert_eq!(self.call(1, &read, None), model.run(&read), "seed {seed}: {read}");
        }
        self.assert_settles();
    }

    /// Cuts an owner of the first key off. Returns it and another owner, each with the level that its side reaches.
    fn split(&mut self, which: usize) -> [(usize, Option<Level>); 2] {
        let owners = self.world.copies_of(&Key::strict(Use::Register, KEYS[0]), KEYS[0]);
        self.assert_settles();
        self.world.cut_off(owners[which].0, 600 * SECOND_US);
        wait(&mut self.world, 6 * SECOND_US);
        [(owners[which].0, Some(Level::Count(1))), (owners[(which + 1) % 3].0, None)]
    }
}

/// Both sides of a split rename and change the same keys. The merged keys can then be renamed without a change.
fn assert_split_merges(seed: u64) {
    let (mut scene, mut random) = (Scene::available(seed), Random::new(seed));
    let commands = TYPES[usize::try_from(seed).unwrap() % TYPES.len()];
    let mut write = |scene: &mut Scene, (node, level)| {
        scene.call(node, &draw(commands, &mut random).replace(KEYS[2], KEYS[0]), level)
    };
    for _ in 0..6 {
        write(&mut scene, (0, None));
    }
    for side in scene.split(usize::try_from(seed % 3).unwrap()).repeat(2) {
        write(&mut scene, side);
    }
    scene.heal();
    scene.assert_settles();
    for key in &KEYS[..2] {
        let merged = scene.call(0, &commands[1].replace('K', key), None);
        scene.call(1, &format!("del {{t}}new;rename {key} {{t}}new"), None);
        assert_eq!(scene.call(2, &commands[1].replace('K', "{t}new"), None), merged, "seed {seed}");
    }
    scene.assert_settles();
}

/// Each type gets two seeds.
const SEEDS: std::ops::Range<u64> = 0..10;

#[test]
#[ignore = "long"]
fn further_seeds_pass() {
    for seed in SEEDS.end..200 {
        Scene::available(seed).assert_acts_as_one_redis(seed);
        Scene::consistent().assert_acts_as_one_redis(seed);
        assert_split_merges(seed);
    }
}

#[test]
#[ignore = "slow"]
fn renames_trims_and_bits_survive_single_faults() {
    let mut jobs = 0;
    for seed in SEEDS {
        let mut scene = Scene::available(seed);
        scene.assert_acts_as_one_redis(seed);
        jobs += scene.world.tally.get("background jobs on pages").unwrap_or(&0);
    }
    assert!(jobs > 10, "only {jobs} background jobs have run");
}

#[test]
fn renames_and_trims_survive_single_faults_in_a_consistent_namespace() {
    SEEDS.for_each(|seed| Scene::consistent().assert_acts_as_one_redis(seed));
}

#[test]
fn renames_on_both_sides_of_a_split_merge() {
    SEEDS.for_each(assert_split_merges);
}

#[test]
fn both_sides_of_a_split_keep_their_bits_and_fields_of_one_block() {
    let (mut scene, mut model) = (Scene::available(1), Model::new());
    let start = "setbit {t}a 200000 1;bitfield {t}a set u32 0 4294967295;setbit {t}b 0 1";
    assert_eq!(scene.call(0, start, None), model.run(start));
    let writes = [
        "setbit {t}a 1 0;bitfield {t}a set u4 8 5 set u16 8190 77;setrange {t}a 3 x;bitfield {t}b set u1 5 1",
        "setbit {t}a 2 0;bitfield {t}a set u4 12 9 set u16 8190 40000;setbit {t}a 40 1;bitfield {t}b set u1 6 1",
    ];
    for ((node, level), lines) in scene.split(2).into_iter().zip(writes) {
        scene.call(node, lines, level);
        model.run(lines);
        wait(&mut scene.world, SECOND_US);
    }
    scene.heal();
    scene.assert_settles();
    let read = "getrange {t}a 0 7;getrange {t}a 1020 1030;bitcount {t}a;get {t}b";
    assert_eq!(scene.call(0, read, None), model.run(read));
}

#[test]
fn a_later_write_of_a_small_string_wins_over_a_bit_that_the_other_side_cleared() {
    let (mut scene, mut model) = (Scene::available(1), Model::new());
    let start = "set {t}a 11;set {t}b 11";
    assert_eq!(scene.call(0, start, None), model.run(start));
    let writes = ["setbit {t}a 15 0;setbit {t}b 15 0", "getset {t}a zz;getdel {t}b"];
    for ((node, level), lines) in scene.split(2).into_iter().zip(writes) {
        scene.call(node, lines, level);
        model.run(lines);
        wait(&mut scene.world, 5 * SECOND_US);
    }
    scene.heal();
    scene.assert_settles();
    let read = "get {t}a;get {t}b";
    assert_eq!(scene.call(0, read, None), model.run(read));
}

#[test]
fn a_refill_that_fetches_one_key_for_minutes_raises_no_alarm() {
    let mut stage =
        Stage::new(AVAILABLE, |it| (it.pages, it.catch_up_chunk_bytes) = (Shape::TINY, 300));
    let [a, _, c] = stage.nodes;
    stage.fill(a, "{t}list");
    wait(&mut stage.world, SECOND_US);
    stage.world.network.delay_by(|message| {
        if matches!(message, Message::CatchUp(_)) { 3 * SECOND_US / 2 } else { 0 }
    });
    stage.world.crash_now(c, false);
    stage.world.servers[c].disk.replace(Disk::default());
    stage.world.start(c);
    let seconds = (0..600).find(|_| {
        wait(&mut stage.world, SECOND_US);
        assert!(!stage.is_stalled(c, TransferReason::Refill));
        stage.node(c).readiness().is_ok()
    });
    assert!(seconds > Some(STALLED_MS / 1_000 + 15), "the refill has taken {seconds:?} s");
    assert!(stage.items(c, "{t}list").into_iter().eq(0..ITEMS));
}

/// With a job for each removal, the transaction would run a hundred times and miss its timeout.
#[test]
fn a_transaction_with_many_large_removals_starts_few_background_jobs() {
    let groups =
        Groups { has_one_slot: false, owners: 3, log_keep_ms: 10_000, log_bytes_max: 1 << 20 };
    let members: Vec<_> = (0..200).map(|it| it.to_string()).collect();
    let fill = format!("sadd {{t}}a {}", members.join(" "));
    let removals: Vec<_> = members[..100].iter().map(|it| format!("srem {{t}}a {it}")).collect();
    for groups in [None, Some(groups)] {
        // With an even seed, every removal counts as large.
        let (mut scene, mut model) = (Scene::of_four_nodes(0, groups), Model::new());
        for lines in [fill.as_str(), &removals.join(";"), "sort {t}a"] {
            assert_eq!(scene.call(0, lines, None), model.run(lines));
            wait(&mut scene.world, SECOND_US);
        }
        let jobs = scene.world.tally["background jobs on pages"];
        assert!((5..50).contains(&jobs), "{jobs} background jobs have run");
    }
}
