//! Tests of the rules by which a backup reads a chunk. Each scenario must pass, and must fail when its rule is switched
//! off.

use bytes::Bytes;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::membership::Change;
use moim_protocol::message::{Message, OverviewMessage};
use moim_protocol::mutations::Mutation;
use moim_protocol::objects::{Objects, Part, Query};
use moim_protocol::{Input, Outcome};

use super::{SECOND_US, founded_with, wait};
use crate::history::{Key, Use};
use crate::profile::Profile;
use crate::random::Random;
use crate::world::World;
use crate::world::clients::namespace;

/// A delay that outlasts every scenario, in microseconds.
const FOREVER_US: u64 = 10_000 * SECOND_US;

/// The timeout of a chunk. It is long enough for a deletion to be forgotten meanwhile.
const TIMEOUT_MS: u32 = 300_000;

/// A cluster with fallbacks, and the key `k` in a strict or a sloppy namespace.
struct Scene {
    world: World,
    key: Key,
    owners: Vec<usize>,
    others: Vec<usize>,
}

impl Scene {
    fn new(sloppy: bool, mutation: Option<Mutation>) -> Self {
        let mut world = founded_with(1, Profile::StandIns, mutation);
        // This applies to the nodes that restart, which are the ones that read the chunks.
        world.common.options.request_timeout_max_ms = TIMEOUT_MS;
        let key = Key { sloppy, ..Key::strict(Use::Register, "k") };
        let owners: Vec<_> = world.copies_of(&key, "k").into_iter().map(|(node, _)| node).collect();
        let others = world.members().into_iter().filter(|node| !owners.contains(node)).collect();
        Self { world, key, owners, others }
    }

    /// Puts a value, or deletes the key.
    fn write(&mut self, node: usize, value: Option<&'static str>) {
        let action = value.map_or(Action::Delete { context: None }, |value| Action::Put {
            value: Bytes::from(value).into(),
            expiry: Expiry::Never,
            context: None,
        });
        let outcome = self.world.look_at(node, &self.key, action, (None, None));
        assert!(matches!(outcome, Some(Outcome::Written { .. })), "{outcome:?}");
        wait(&mut self.world, SECOND_US);
    }

    /// Writes while these nodes are down. They start again, but get no hint, write retry or repair.
    fn write_without(&mut self, absent: &[usize], node: usize, value: Option<&'static str>) {
        for &node in absent {
            self.world.crash_now(node, false);
        }
        wait(&mut self.world, 5 * SECOND_US);
        self.write(node, value);
        self.restart_without_repair(absent);
    }

    fn restart_without_repair(&mut self, nodes: &[usize]) {
        self.world.network.delay_by(|message| match message {
            Message::Write { .. } | Message::Exchange { .. } => FOREVER_US,
            _ => 0,
        });
        for &node in nodes {
            self.world.start(node);
        }
        wait(&mut self.world, 5 * SECOND_US);
    }

    /// Leaves the value `hinted` only on two fallbacks.
    fn write_to_fallbacks(&mut self) {
        self.write_without(&self.owners.clone(), self.others[0], Some("hinted"));
        assert_eq!(self.world.hints(), 2);
    }

    /// Asks the first owner. Returns `None` if the query fails.
    fn ask(&mut self, query: impl FnOnce(moim_core::ring::Partition) -> Query) -> Option<Objects> {
        let id = namespace(&self.key);
        let query = query(self.world.latest_record().unwrap().partition_of(id, b"k"));
        let look = self.world.begin_query(self.owners[0], id, "", query, TIMEOUT_MS);
        match self.world.end_query(look, TIMEOUT_MS).expect("every query ends") {
            Outcome::Objects(objects) => Some(*objects),
            _ => None,
        }
    }

    /// Reads the key's chunk, and returns its value, `missing` or `failed`.
    fn chunk(&mut self) -> String {
        let query = |partition| Query::Chunk { partition, from_hash: 0, limit: 16 };
        let Some(Objects::Chunk(chunk)) = self.ask(query) else { return "failed".to_owned() };
        let value = chunk.entries.first().and_then(|(_, found)| found.versions[0].value());
        String::from_utf8_lossy(value.map_or(&b"missing"[..], |value| &value[..])).into_owned()
    }

    /// Whether a survey says that the key's partition has a fingerprint, or `None` if it fails.
    fn has_fingerprint(&mut self) -> Option<bool> {
        match self.ask(|partition| Query::Survey { first: partition, last: partition })? {
            Objects::Survey(summaries) => Some(summaries[0].fingerprint.is_some()),
            _ => unreachable!("a survey returns summaries"),
        }
    }
}

fn part_of(message: &Message) -> Option<&Part> {
    if let Message::Overview(OverviewMessage::Objects { question, .. }) = message {
        Some(&question.part)
    } else {
        None
    }
}

#[test]
fn a_chunk_has_a_write_that_only_fallbacks_hold() {
    let play = |mutation| {
        let mut scene = Scene::new(true, mutation);
        assert_eq!(scene.has_fingerprint(), Some(true));
        scene.write_to_fallbacks();
        assert_eq!(scene.has_fingerprint(), Some(false));
        scene.chunk()
    };
    assert_eq!(play(None), "hinted");
    assert_eq!(play(Some(Mutation::BackupSkipsHints)), "missing");
}

#[test]
fn a_chunk_has_a_hint_that_is_delivered_while_it_is_read() {
    let play = |mutation| {
        let mut scene = Scene::new(true, mutation);
        scene.write_to_fallbacks();
        scene.world.network.delay_by(|message| match (message, part_of(message)) {
            (_, Some(Part::Hints(_))) => 30 * SECOND_US,
            (Message::Write { .. }, _) => SECOND_US / 5,
            _ => 0,
        });
        let value = scene.chunk();
        assert_eq!(scene.world.hints(), 0);
        value
    };
    assert_eq!(play(None), "hinted");
    assert_eq!(play(Some(Mutation::BackupReadsHintsLast)), "missing");
}

#[test]
fn a_chunk_joins_the_writes_and_deletions_that_its_coordinator_has_missed() {
    let play = |value, mutation| {
        let mut scene = Scene::new(false, mutation);
        scene.write(scene.owners[1], Some("old"));
        scene.write_without(&[scene.owners[0]], scene.owners[1], value);
        assert_eq!(scene.has_fingerprint(), Some(false));
        scene.chunk()
    };
    assert_eq!([play(Some("new"), None), play(None, None)], ["new", "missing"]);
    assert_eq!(play(Some("new"), Some(Mutation::BackupTrustsOneOwner)), "old");
    assert_eq!(play(None, Some(Mutation::BackupIgnoresDeletions)), "old");
}

#[test]
#[ignore = "slow"]
fn a_deletion_is_not_forgotten_while_a_chunk_holds_an_older_copy() {
    let play = |mutation| {
        let mut scene = Scene::new(false, mutation);
        scene.write(scene.owners[1], Some("old"));
        scene.write_without(&[scene.owners[0]], scene.owners[1], None);
        scene.world.network.delay_by(|message| match part_of(message) {
            Some(Part::Digests(_)) => 200 * SECOND_US,
            _ => 0,
        });
        scene.chunk()
    };
    assert_eq!(play(None), "missing");
    assert_eq!(play(Some(Mutation::BackupHoldsNoWatermark)), "old");
}

#[test]
fn a_chunk_fails_if_all_holders_of_a_write_may_be_silent() {
    let play = |sloppy, mutation| {
        let mut scene = Scene::new(sloppy, mutation);
        let holders = if sloppy {
            scene.write_to_fallbacks();
            let has_hint =
                |node: &usize| scene.world.servers[*node].node.as_ref().unwrap().stats().hints > 0;
            scene.others.iter().copied().filter(has_hint).collect()
        } else {
            scene.write_without(&[scene.owners[0]], scene.owners[1], Some("hinted"));
            scene.owners[1..].to_vec()
        };
        scene.world.crash_now(holders[0], false);
        assert_eq!(scene.chunk(), "hinted", "one silent node is tolerated");
        scene.world.crash_now(holders[1], false);
        (scene.chunk(), scene.has_fingerprint().is_some())
    };
    for sloppy in [false, true] {
        assert_eq!(play(sloppy, None), ("failed".to_owned(), false));
        assert_eq!(
            play(sloppy, Some(Mutation::BackupToleratesSilence)),
            ("missing".to_owned(), true)
        );
    }
}

#[test]
fn a_chunk_ignores_a_forgotten_hint_on_an_old_disk() {
    let play = |mutation| {
        let mut scene = Scene::new(true, mutation);
        scene.write_to_fallbacks();
        let has_hint =
            |node: &usize| scene.world.servers[*node].node.as_ref().unwrap().stats().hints > 0;
        let fallback = scene.others.iter().copied().find(has_hint).unwrap();
        let old_disk = scene.world.servers[fallback].disk.copy();
        scene.world.network.delay_by(|_| 0);
        wait(&mut scene.world, 20 * SECOND_US);
        scene.write(scene.owners[0], None);
        let is_forgotten =
            |world: &World| world.copies_of(&scene.key, "k").iter().all(|it| it.1.is_none());
        assert!(scene.world.run_until_nodes(300 * SECOND_US, is_forgotten));
        scene.world.crash_now(fallback, false);
        scene.world.servers[fallback].disk.replace(old_disk);
        scene.restart_without_repair(&[fallback]);
        scene.chunk()
    };
    assert_eq!(play(None), "missing");
    assert_eq!(play(Some(Mutation::BackupKeepsForgottenHints)), "hinted");
}

/// The silent next owners could have ended the move, and acknowledged a write that no other node has.
#[test]
fn a_chunk_of_a_moving_partition_needs_its_next_owners() {
    let play = |mutation| {
        let mut scene = Scene::new(false, mutation);
        scene.write(scene.owners[0], Some("old"));
        // The move cannot end without exchanges.
        scene.restart_without_repair(&[]);
        let leaver = scene.world.servers[scene.owners[1]].id();
        scene.world.hand(scene.owners[0], Input::ChangeRing(Change::Leave(leaver)));
        wait(&mut scene.world, 5 * SECOND_US);
        assert!(scene.world.latest_record().unwrap().next.is_some());
        assert_eq!(scene.chunk(), "old");
        for &node in scene.others.iter().chain([&scene.owners[2]]) {
            scene.world.crash_now(node, false);
        }
        (scene.chunk(), scene.has_fingerprint().is_some())
    };
    assert_eq!(play(None), ("failed".to_owned(), false));
    assert_eq!(play(Some(Mutation::NextOwnersIgnored)), ("old".to_owned(), false));
}

/// The act passes, and its checks notice a chunk that misses writes or returns deleted values.
#[test]
#[ignore = "slow"]
fn backups_during_random_faults_are_complete() {
    let play = |seed, mutation| {
        founded_with(seed, Profile::StandIns, mutation).play_backups(Random::new(seed))
    };
    for seed in 1..=4 {
        assert_eq!(play(seed, None), Ok(()), "seed {seed}");
    }
    for mutation in [Mutation::BackupTrustsOneOwner, Mutation::BackupIgnoresDeletions] {
        let caught = (1..=200).any(|seed| play(seed, Some(mutation)).is_err());
        assert!(caught, "{mutation:?} went unnoticed");
    }
}
