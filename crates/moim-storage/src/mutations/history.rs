//! Applies the same random operations to the engine and to a model.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::files::{Directory, Machine};
use crate::files::Files as _;
use crate::files::memory::Fate;
use crate::lsm::{LsmEngine, LsmOptions};
use crate::memory::MemoryEngine;
use crate::tables::{MANIFEST, TableEngine, TableOptions};
use crate::test_listing::{RULE, compare_with_scan};
use crate::{
    Batch, Cached, Durability, Engine as _, Family, PageLimit, Snapshot, StorageError, Write,
};

pub(super) const WHOLE: PageLimit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
const TOP: &[u8] = &[0xff; 8];
const HOME: &str = "home";

type Subject = LsmEngine<Directory, TableEngine<Directory>>;

/// Uses tiny sizes, so that a few entries fill tables and levels.
fn open([tables, log]: [Directory; 2]) -> Result<Subject, StorageError> {
    let options = TableOptions {
        cache_bytes: 64 << 10,
        block_bytes: 40,
        table_bytes: 300,
        tables_max: 512,
        run_bytes: 75,
        summary_rule: Some(RULE),
    };
    let tables = TableEngine::open(tables, options, None)?;
    tables.allow_summaries();
    let options = LsmOptions {
        memtable_bytes: 6 << 10,
        segment_bytes: 8 << 10,
        log_bytes_max: 64 << 10,
        hash_seed: 0,
        idle_after: Duration::MAX,
    };
    LsmEngine::open(log, tables, options, None)
}

/// An operation that a crash may interrupt.
#[derive(Clone, Debug)]
pub(super) enum Deed {
    Apply(Vec<Batch>, Durability),
    /// A write followed by a flush.
    Flush(Vec<Batch>),
    DropRange(Family, Vec<u8>, Vec<u8>),
    /// This many compaction steps.
    Compact(usize),
    CompactAll,
    Checkpoint,
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    Do(Deed),
    /// The machine crashes after this many disk changes, or at the end of the operation.
    Die(u64, Deed, Fate, u64),
    /// Only the process dies, so unsynced writes remain visible.
    Kill(u64, Deed),
    /// A sync fails during the operation, and the process is then killed.
    FailSync(Deed),
    Reopen,
    /// One bit of the manifest flips while the engine is closed.
    Damage(usize),
}

pub(super) fn steps() -> impl Strategy<Value = Vec<Step>> {
    // The unsynced writes of a killed process are lost only if the machine crashes soon afterwards.
    let both = (kill(), die()).prop_map(|(process, machine)| vec![process, machine]);
    let steps = prop_oneof![30 => step().prop_map(|step| vec![step]), 2 => both];
    prop::collection::vec(steps, 1..60).prop_map(|steps| steps.concat())
}

pub(super) fn deeds() -> impl Strategy<Value = Vec<Deed>> {
    prop::collection::vec(deed(), 1..20)
}

/// The process dies after `process` changes, and the machine after `machine` more.
pub(super) fn two_deaths(process: u64, machine: u64) -> Vec<Step> {
    let put = |key: u64| {
        let (key, value) = (key.to_be_bytes().to_vec().into(), vec![7; 200].into());
        vec![vec![Write::Put { family: Family::Data, key, value }]]
    };
    let kill = Step::Kill(process, Deed::CompactAll);
    let die =
        |seed| Step::Die(machine, Deed::Apply(put(seed), Durability::Synced), Fate::Torn, seed);
    let runs = (0..3).map(|key| Step::Do(Deed::Flush(put(key))));
    let rounds = (0..4).flat_map(|seed| [kill.clone(), die(process * 4 + seed)]);
    runs.chain([Step::Do(Deed::Apply(put(1), Durability::Synced))]).chain(rounds).collect()
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => deed().prop_map(Step::Do),
        4 => die(),
        1 => kill(),
        1 => deed().prop_map(Step::FailSync),
        1 => Just(Step::Reopen),
        1 => any::<usize>().prop_map(Step::Damage),
    ]
}

fn die() -> impl Strategy<Value = Step> {
    let fate = prop_oneof![1 => Just(Fate::Lost), 1 => Just(Fate::Kept), 3 => Just(Fate::Torn)];
    (changes(), deed(), fate, any::<u64>())
        .prop_map(|(changes, deed, fate, seed)| Step::Die(changes, deed, fate, seed))
}

fn kill() -> impl Strategy<Value = Step> {
    (changes(), deed()).prop_map(|(changes, deed)| Step::Kill(changes, deed))
}

/// Some operations make few changes, while a full compaction makes many.
fn changes() -> impl Strategy<Value = u64> {
    prop_oneof![0..12_u64, 0..40_u64]
}

fn deed() -> impl Strategy<Value = Deed> {
    let batches = || prop::collection::vec(prop::collection::vec(write(), 0..8), 1..4);
    let durability = prop_oneof![2 => Just(Durability::Written), 1 => Just(Durability::Synced)];
    prop_oneof![
        12 => (batches(), durability).prop_map(|(batches, how)| Deed::Apply(batches, how)),
        12 => batches().prop_map(Deed::Flush),
        4 => (family(), key(), key()).prop_map(|(family, a, b)| Deed::DropRange(family, a, b)),
        10 => (1..5_usize).prop_map(Deed::Compact),
        2 => Just(Deed::CompactAll),
        1 => Just(Deed::Checkpoint),
    ]
}

fn write() -> impl Strategy<Value = Write> {
    let value = prop_oneof![6 => 0..40_usize, 1 => 300..400_usize]
        .prop_flat_map(|bytes| prop::collection::vec(any::<u8>(), bytes));
    prop_oneof![
        8 => (family(), key(), value).prop_map(|(family, key, value)| {
            Write::Put { family, key: key.into(), value: value.into() }
        }),
        3 => (family(), key()).prop_map(|(family, key)| Write::Delete { family, key: key.into() }),
        1 => (family(), key(), key()).prop_map(|(family, from, to)| {
            Write::DeleteRange { family, from: from.into(), to: to.into() }
        }),
    ]
}

/// One family gets most entries, so that it fills several levels.
fn family() -> impl Strategy<Value = Family> {
    prop_oneof![6 => Just(Family::Data), 1 => prop::sample::select(&Family::ALL)]
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(&[0_u8, 1, b'a', 0xff]), 0..4)
}

type State = Vec<Vec<(Bytes, Bytes)>>;

fn state(view: &dyn Snapshot, limit: PageLimit) -> State {
    let family = |family| {
        let (mut all, mut from) = (Vec::new(), Vec::new());
        loop {
            let page = view.scan(family, &from..TOP, limit).unwrap();
            assert!(!page.more || !page.entries.is_empty(), "a page that does not get on");
            all.extend(page.entries);
            if !page.more {
                return all;
            }
            from = [&all.last().unwrap().0[..], &[0]].concat();
        }
    };
    Family::ALL.into_iter().map(family).collect()
}

/// The engine, its expected state, and its states since the last sync.
struct Play {
    machine: Machine,
    engine: Option<Subject>,
    model: MemoryEngine,
    possible: Vec<State>,
    /// The last checkpoint and its expected state, which is checked after the next crash.
    copy: Option<(String, State)>,
    copies: u32,
    limit: PageLimit,
}

impl Play {
    fn new(machine: Machine, limit: PageLimit) -> Self {
        let engine = Some(open(machine.engine(HOME)).unwrap());
        let model = MemoryEngine::new(None);
        let possible = vec![state(&*model.snapshot(), WHOLE)];
        Self { machine, engine, model, possible, copy: None, copies: 0, limit }
    }

    fn engine(&self) -> &Subject {
        self.engine.as_ref().unwrap()
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Do(deed) => self.act(deed).unwrap(),
            Step::Die(changes, deed, fate, seed) => {
                self.act_until(changes, deed);
                self.crash(fate, seed);
                self.recover();
                self.check_copy();
            }
            Step::Kill(changes, deed) => {
                self.act_until(changes, deed);
                self.machine.revive();
                self.recover();
            }
            Step::FailSync(deed) => {
                self.machine.fail_sync();
                drop(self.act(deed));
                self.end();
                self.machine.revive();
                self.recover();
            }
            Step::Reopen => self.reopen(|_| {}),
            Step::Damage(bit) => self.reopen(|tables| damage_manifest(tables, bit)),
        }
    }

    fn act(&mut self, deed: Deed) -> Result<(), StorageError> {
        match deed {
            Deed::Apply(batches, durability) => self.apply(&batches, durability)?,
            Deed::Flush(batches) => {
                self.apply(&batches, Durability::Written)?;
                self.engine().flush()?;
                self.synced();
            }
            Deed::DropRange(family, from, to) => {
                self.model.drop_range(family, &from..&to).unwrap();
                self.possible.push(state(&*self.model.snapshot(), WHOLE));
                self.engine().drop_range(family, &from..&to)?;
                if from < to {
                    self.synced();
                }
            }
            Deed::Compact(steps) => {
                for _ in 0..steps {
                    self.engine().tables().step()?;
                }
            }
            Deed::CompactAll => {
                self.engine().compact()?;
                self.synced();
            }
            Deed::Checkpoint => {
                self.copies += 1;
                let name = format!("copy-{}", self.copies);
                self.engine().checkpoint(name.as_ref())?;
                self.synced();
                self.copy = Some((name, self.possible[0].clone()));
            }
        }
        Ok(())
    }

    fn apply(&mut self, batches: &[Batch], durability: Durability) -> Result<(), StorageError> {
        self.model.apply(batches, durability).unwrap();
        self.possible.push(state(&*self.model.snapshot(), WHOLE));
        self.engine().apply(batches, durability)?;
        if durability == Durability::Synced {
            self.synced();
        }
        Ok(())
    }

    fn synced(&mut self) {
        self.possible.drain(..self.possible.len() - 1);
    }

    /// Runs an operation until the disk stops. It may have taken effect even if it failed.
    fn act_until(&mut self, changes: u64, deed: Deed) {
        self.machine.stop_after(changes);
        drop(self.act(deed));
        self.end();
    }

    /// The process ends without closing anything.
    fn end(&mut self) {
        self.machine.stop_after(0);
        self.engine = None;
    }

    fn crash(&mut self, fate: Fate, mut seed: u64) {
        self.machine.crash(fate, &mut |bound| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963);
            (seed >> 33) % bound
        });
    }

    /// Checks that the recovered state is one of those since the last sync. Later crashes must keep it.
    fn recover(&mut self) {
        self.engine = Some(open(self.machine.engine(HOME)).unwrap());
        let now = state(&*self.engine().snapshot(), WHOLE);
        assert!(self.possible.contains(&now), "none of the states since the last sync is back");
        self.possible = vec![now.clone()];
        self.model = MemoryEngine::new(None);
        for (family, entries) in Family::ALL.into_iter().zip(now) {
            let put = |(key, value)| Write::Put { family, key, value };
            let batch = entries.into_iter().map(put).collect();
            self.model.apply(&[batch], Durability::Synced).unwrap();
        }
    }

    fn reopen(&mut self, meanwhile: impl FnOnce(&Directory)) {
        self.engine = None;
        let [tables, log] = self.machine.engine(HOME);
        meanwhile(&tables);
        self.engine = Some(open([tables, log]).unwrap());
        self.synced();
    }

    fn check_copy(&mut self) {
        if let Some((name, expected)) = self.copy.take() {
            let copy = open(self.machine.engine(&name)).unwrap();
            assert_eq!(state(&*copy.snapshot(), WHOLE), expected, "{name}");
        }
    }

    fn compare(&self) {
        let expected = state(&*self.model.snapshot(), WHOLE);
        assert_eq!(state(&*self.engine().snapshot(), self.limit), expected);
        compare_with_scan(self.engine(), self.limit);
        for (family, entries) in Family::ALL.into_iter().zip(&expected) {
            for (key, value) in entries {
                assert_eq!(self.engine().get(family, key).unwrap().as_ref(), Some(value));
                let cached = self.engine().get_cached(family, key).unwrap();
                assert_eq!(cached, Cached::Known(Some(value.clone())), "it was just read");
            }
            for key in [&b""[..], b"a", b"\0", b"a\xff"] {
                let held = self.model.get(family, key).unwrap();
                assert_eq!(self.engine().get(family, key).unwrap(), held);
            }
        }
    }
}

/// Flips a bit in the used part of the manifest.
fn damage_manifest(tables: &Directory, bit: usize) {
    let files = tables.files.contents();
    let (_, content) = files.iter().find(|(name, _)| name == MANIFEST).unwrap();
    let used: Vec<usize> = (0..content.len()).filter(|byte| content[*byte] != 0).collect();
    tables.files.flip(MANIFEST, used[bit / 8 % used.len()] * 8 + bit % 8);
}

/// Takes these steps, and compares engine and model after each.
pub(super) fn play(machine: Machine, steps: Vec<Step>, limit: PageLimit) {
    let mut play = Play::new(machine, limit);
    for step in steps {
        play.step(step);
        play.compare();
    }
}

/// Checks that a snapshot sees the operations in `before` and none in `after`.
pub(super) fn look_back(machine: Machine, before: Vec<Deed>, after: Vec<Deed>) {
    let mut play = Play::new(machine, WHOLE);
    for deed in before {
        play.act(deed).unwrap();
    }
    let expected = state(&*play.model.snapshot(), WHOLE);
    let engine = play.engine.take().unwrap();
    let snapshot = engine.snapshot();
    for deed in after {
        match deed {
            Deed::Apply(batches, durability) => engine.apply(&batches, durability).unwrap(),
            Deed::DropRange(..) | Deed::Checkpoint => {}
            Deed::Flush(batches) => {
                engine.apply(&batches, Durability::Written).unwrap();
                engine.flush().unwrap();
            }
            Deed::Compact(_) => while engine.tables().step().unwrap().is_some() {},
            Deed::CompactAll => engine.compact().unwrap(),
        }
        assert_eq!(state(&*snapshot, WHOLE), expected);
    }
    drop(snapshot);
    drop(engine);
    // Unused files must be gone after the next start.
    let [tables, log] = play.machine.engine(HOME);
    let engine = open([tables.clone(), log]).unwrap();
    let names = tables.list().unwrap();
    let tables = names.iter().filter(|name| name.strip_suffix(".table").is_some()).count();
    assert_eq!(tables as u64, engine.stats().tables);
}
