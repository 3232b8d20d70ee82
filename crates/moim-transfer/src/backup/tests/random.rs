//! Runs random commands at the same time, with kills, store errors, long pauses, damaged files and
//! clients that write. Each command has a thread, and a seeded scheduler lets one run at a time.
//!
//! `MOIM_BACKUP_SEEDS=FIRST..END` runs other seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};

use moim_api::record::{Cursor, ValueType};

use super::fakes::PARTITIONS;
use super::gate::{TURNS, Turns};
use super::*;
use crate::backup::manifest::{self, Manifest};

const STEPS: usize = 1_500;
const COMMANDS_MAX: usize = 4;

type Records = BTreeMap<(String, Cursor), KeyRecord>;

enum Goal {
    /// The backup must not be older than this state of the source.
    Create(usize),
    Prune,
    /// Whether the backup had a damaged file when the command began.
    Verify(bool),
    /// The target must get these records. `None` if the operator has reset the target meanwhile.
    Restore(Option<Records>),
}

/// A command that waits for its turn.
struct Command {
    goal: Goal,
    asks: Receiver<bool>,
    answers: Sender<bool>,
    writes_manifest: bool,
    /// Returns the id of the backup, if the command has one.
    thread: JoinHandle<Result<Option<String>>>,
}

struct Simulation {
    world: World,
    random: fastrand::Rng,
    commands: Vec<Command>,
    /// Every state that the source has had.
    history: Vec<Records>,
    /// The files that the test has damaged.
    damaged: BTreeSet<String>,
    has_had_backup: bool,
    /// The backup that the operator restores, and the clients' writes to the target.
    restored_id: Option<String>,
    client_writes: Records,
    /// The commands that have succeeded, by name.
    successes: BTreeMap<&'static str, usize>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let world = World::new().with_groups();
        Self {
            history: vec![world.source.snapshot().records],
            world,
            random: fastrand::Rng::with_seed(seed),
            commands: Vec::new(),
            damaged: BTreeSet::new(),
            has_had_backup: false,
            restored_id: None,
            client_writes: Records::new(),
            successes: BTreeMap::new(),
        }
    }

    fn step(&mut self) {
        let chosen = (!self.commands.is_empty()).then(|| self.random.usize(..self.commands.len()));
        match (self.random.u32(..1_000), chosen) {
            (0..120, _) if self.commands.len() < COMMANDS_MAX => self.start_command(),
            (120..220, _) => self.change_source(),
            (220..260, _) => self.write_to_target(),
            (260..270, _) => self.reset_target(),
            (270..275, _) => self.world.source.is_cut_lost.set(true),
            (275..280, _) => self.damage_a_file(),
            // No check can protect a manifest whose own request is suspended for days.
            (280..284, _) if !self.commands.iter().any(|it| it.writes_manifest) => {
                self.world.store.age_by_hours(self.random.choice([1, 13, 49]).unwrap());
            }
            (284..300, Some(at)) => self.kill(at),
            (300..310, Some(at)) => drop(self.run(at, false)),
            (_, Some(at)) => {
                // Long turns let one command overtake another.
                let operations = self.random.choice([1, 1, 3, 10, 50]).unwrap();
                (0..operations).all(|_| self.run(at, true));
            }
            (_, None) => {}
        }
    }

    fn start_command(&mut self) {
        let ids = manifest::ids(&self.world.store.place()).unwrap();
        match (self.random.u8(..10), self.random.choice(ids)) {
            (0..3, Some(_)) => self.spawn(Goal::Prune, |world| world.prune().map(|_| None)),
            (3, Some(id)) => {
                let goal = Goal::Verify(self.good_backups().iter().all(|backup| backup.id != id));
                self.spawn(goal, move |world| world.verify_id(Some(&id)).map(|_| None));
            }
            (4..7, Some(id)) => {
                let id = self.restored_id.get_or_insert(id).clone();
                let Ok(expected) = self.world.contents_of(&id) else { return };
                let options = RestoreOptions { id: Some(id), ..everything() };
                let goal = Goal::Restore(Some(expected.records));
                self.spawn(goal, move |world| world.restore(&options).map(|_| None));
            }
            _ => {
                let options = CreateOptions { verify: self.random.bool(), ..small_files() };
                let goal = Goal::Create(self.history.len() - 1);
                self.spawn(goal, move |world| Ok(Some(world.create_with(&options)?.backup.id)));
            }
        }
    }

    fn spawn(
        &mut self,
        goal: Goal,
        command: impl FnOnce(&World) -> Result<Option<String>> + Send + 'static,
    ) {
        let ((ask, asks), (answers, answer)) = (channel(), channel());
        let (world, seed) = (self.world.clone(), self.random.u64(..));
        let thread = thread::spawn(move || {
            fastrand::seed(seed);
            TURNS.set(Some(Turns { asks: ask, answers: answer }));
            let result = command(&world);
            TURNS.set(None);
            result
        });
        let writes_manifest = asks.recv().unwrap();
        self.commands.push(Command { goal, asks, answers, writes_manifest, thread });
    }

    /// Lets a command run one operation. Returns whether the command goes on.
    fn run(&mut self, at: usize, succeeds: bool) -> bool {
        let command = &mut self.commands[at];
        command.answers.send(succeeds).unwrap();
        if let Ok(writes_manifest) = command.asks.recv() {
            command.writes_manifest = writes_manifest;
            return true;
        }
        let Command { goal, thread, .. } = self.commands.remove(at);
        if let Ok(id) = thread.join().unwrap() {
            self.check_success(goal, id.as_deref());
        }
        self.check_place();
        false
    }

    fn kill(&mut self, at: usize) {
        let Command { answers, thread, .. } = self.commands.remove(at);
        drop(answers);
        drop(thread.join().unwrap());
        self.check_place();
    }

    /// Writes or deletes a few keys at once. They are all in one group. The keys 0 to 4 always exist.
    fn change_source(&mut self) {
        let (namespace, first) =
            (self.random.choice(["0", "carts"]).unwrap(), self.random.u16(..3));
        for _ in 0..self.random.u8(1..4) {
            let key = first + PARTITIONS * self.random.u16(..5);
            let mut record = self.new_record(key);
            if key >= PARTITIONS && self.random.u8(..4) == 0 {
                record.versions.clear();
            }
            self.world.source.write(namespace, record);
        }
        self.history.push(self.world.source.snapshot().records);
    }

    fn new_record(&self, key: u16) -> KeyRecord {
        let now_ms = self.world.gate.now_ms();
        let mut record =
            KeyRecord::new(key.to_string().into(), ValueType::String, now_ms.to_string().into(), 0);
        record.versions[0].written_ms = now_ms;
        record
    }

    /// Writes a key if a restore has opened its namespace.
    fn write_to_target(&mut self) {
        let (target, key) = (self.world.target.snapshot(), self.random.u16(..24));
        for (at, record) in &self.client_writes {
            assert_eq!(target.records.get(at), Some(record), "a restore has overwritten a write");
        }
        if target.has_keys("0") && !target.marks.contains_key("0") {
            let record = self.new_record(key);
            self.client_writes
                .insert(("0".to_owned(), fakes::position(&record.key)), record.clone());
            self.world.target.write("0", record);
        }
    }

    /// Abandons the restore, and deletes all keys of the target.
    fn reset_target(&mut self) {
        self.write_to_target();
        let mut target = self.world.target.contents.lock();
        // A restore notices the reset, unless it has already written all keys.
        let is_opening = |mark: &Restore| mark.position % (1 << 32) > 1 << 31;
        let has_scripts = target.has_keys(SCRIPTS);
        if target.marks.is_empty() || has_scripts || target.marks.values().any(is_opening) {
            for command in &mut self.commands {
                if let Goal::Restore(expected) = &mut command.goal {
                    *expected = None;
                }
            }
        }
        target.marks.clear();
        target.records.clear();
        self.client_writes.clear();
        self.restored_id = None;
    }

    /// Damages a file, unless that would destroy the last good backup.
    fn damage_a_file(&mut self) {
        let Some(name) = self.random.choice(self.world.store.names(Folder::Data)) else { return };
        let has_other = self.good_backups().iter().any(|it| it.files().all(|it| it.sha256 != name));
        let is_pruning = self.commands.iter().any(|it| matches!(it.goal, Goal::Prune));
        if has_other && !is_pruning && self.damaged.insert(name.clone()) {
            self.world.store.flip_bit(Folder::Data, &name);
        }
    }

    /// The backups that have no file that the test has damaged.
    fn good_backups(&self) -> Vec<Manifest> {
        let place = self.world.store.place();
        let ids = manifest::ids(&place).unwrap();
        let all = ids.iter().map(|id| Manifest::fetch(&place, id).unwrap().unwrap());
        all.filter(|it| it.files().all(|file| !self.damaged.contains(&file.sha256))).collect()
    }

    /// Every backup has all its files, and a good one is left.
    fn check_place(&mut self) {
        let (good, stored) = (self.good_backups(), self.world.store.names(Folder::Data));
        for backup in &good {
            let has_files = backup.files().all(|file| stored.binary_search(&file.sha256).is_ok());
            assert!(has_files, "backup {} has lost a file", backup.id);
        }
        assert!(!good.is_empty() || !self.has_had_backup, "the last good backup is gone");
        self.has_had_backup |= !good.is_empty();
    }

    fn check_success(&mut self, goal: Goal, id: Option<&str>) {
        let name = match goal {
            Goal::Create(first) => {
                // A prune may have removed it in favour of a later backup.
                if let Some(backup) = self.good_backups().iter().find(|it| Some(&*it.id) == id) {
                    self.check_backup(&backup.summary(), &self.history[first..]);
                }
                "create"
            }
            Goal::Restore(Some(mut expected)) => {
                expected.extend(self.client_writes.clone());
                let target = self.world.target.snapshot();
                assert_eq!((target.records, target.marks), (expected, BTreeMap::new()));
                "restore"
            }
            Goal::Restore(None) => return,
            Goal::Verify(is_damaged) => {
                assert!(!is_damaged, "a damaged backup has passed");
                "verify"
            }
            Goal::Prune => "prune",
        };
        *self.successes.entry(name).or_default() += 1;
    }

    /// The backup is one of these states as a whole.
    fn check_backup(&self, backup: &Summary, states: &[Records]) {
        let saved = self.world.contents_of(&backup.id).unwrap().records;
        assert_eq!(backup.keys + 1, saved.len() as u64, "the other record is the script");
        assert!(states.contains(&saved), "the backup shows no single moment");
    }

    /// Without faults, the operator can finish the restore, back up, and prune everything else.
    fn finish(mut self) -> BTreeMap<&'static str, usize> {
        while !self.commands.is_empty() {
            self.run(0, true);
        }
        self.write_to_target();
        if let Some(mark) = self.world.target.snapshot().marks.into_values().next() {
            let id = mark.flags("").replace("--id ", "");
            if let Ok(expected) = self.world.contents_of(&id) {
                self.world.restore(&RestoreOptions { id: Some(id), ..everything() }).unwrap();
                self.check_success(Goal::Restore(Some(expected.records)), None);
            }
        }
        let files = self.world.create().unwrap().backup.files;
        self.world.store.age_by_hours(49);
        assert!(self.world.prune().unwrap().damaged.is_empty());
        self.world.assert_backup_equals_source();
        assert_eq!(self.world.store.files.lock().len(), files + 1, "only one backup is left");
        self.successes
    }
}

#[test]
#[ignore = "slow"]
fn random_commands_agree_with_the_model_and_keep_a_good_backup() {
    let seeds = std::env::var("MOIM_BACKUP_SEEDS").unwrap_or_else(|_| "0..4".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let mut successes = BTreeMap::<_, usize>::new();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let simulate = move || {
            fastrand::seed(seed);
            let mut simulation = Simulation::new(seed);
            (0..STEPS).for_each(|_| simulation.step());
            simulation.finish()
        };
        let named = thread::Builder::new().name(format!("seed {seed}"));
        for (name, count) in named.spawn(simulate).unwrap().join().unwrap() {
            *successes.entry(name).or_default() += count;
        }
    }
    assert!(successes.len() == 4 && successes.values().all(|count| *count >= 5), "{successes:?}");
}
