//! Compares paged collections with those in memory, and counts the pages that each operation reads.

mod background;
mod costs;
mod damage;
mod deltas;
mod edits;
mod renames;
mod rules;
mod tails;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use proptest::prelude::*;

use super::super::laws::{any_write, history, play};
use super::super::testing::{Cluster, join};
use super::super::{Kind, Location};
use super::*;
use crate::NodeId;
use crate::object::{Header, JoinResult, Object};

const NODE: NodeId = NodeId(1);

/// One element in each leaf, and no edits, as below feature level 6.
const SMALLEST: Shape = Shape {
    paged_bytes: 0,
    page_bytes: 3,
    width: 3,
    turn_bytes: 100,
    tail_pages: 200,
    edit_bytes: 0,
};

/// Defers every third read.
#[derive(Debug, Default)]
struct Rows(Mutex<BTreeMap<Bytes, Bytes>>, AtomicUsize);

impl PageSource for Rows {
    fn read(&self, key: &Bytes, may_defer: bool) -> Result<Option<Bytes>, Miss> {
        let is_deferred = self.1.fetch_add(1, Relaxed).is_multiple_of(3) && may_defer;
        if is_deferred { Err(Miss::Later) } else { Ok(self.0.lock().unwrap().get(key).cloned()) }
    }
}

/// Repeats work until it has all its pages.
fn run<R>(mut work: impl FnMut() -> R) -> R {
    loop {
        match Allowance::deferring(u64::MAX).attempt(&mut work) {
            Err(Miss::Later) => {}
            result => return result.unwrap(),
        }
    }
}

fn stub_of(state: &Collection) -> Collection {
    state.to_stub(Location { node: NODE, rows: 1, is_paged: true })
}

/// One node's copy of a collection.
struct Disk {
    rows: Arc<Rows>,
    volume: Arc<Volume>,
    stub: Collection,
}

impl Disk {
    fn with(state: &Collection, shape: Shape) -> Self {
        Self::prepared(state, shape, |volume| volume.pager.allow_edits())
    }

    fn prepared(state: &Collection, shape: Shape, prepare: fn(&Volume)) -> Self {
        let rows = Arc::<Rows>::default();
        let volume = Volume::new(&Pager::new(Arc::<Rows>::clone(&rows), shape), Bytes::new());
        prepare(&volume);
        let mut disk = Self { rows, volume: Arc::clone(&volume), stub: stub_of(state) };
        disk.store(
            &attempt(|| Rebuild::copy(PagedVersion::empty(volume), state).finish_within(u64::MAX))
                .unwrap(),
        );
        disk
    }

    fn write<R>(&self, change: impl FnOnce(&mut PageWrites) -> R) -> R {
        let mut writes = Vec::new();
        let (result, mut rows) = (change(&mut writes), self.rows.0.lock().unwrap());
        for (key, row) in writes {
            rows.remove(&key);
            rows.extend(row.map(|row| (key, row)));
        }
        result
    }

    /// Returns the bytes of the new rows.
    fn store(&mut self, state: &Collection) -> usize {
        run(|| state.update_indexes());
        let (stored, bytes) = self.write(|writes| {
            let stored = state.write_pages(0, writes);
            (stored, writes.iter().filter_map(|(_, row)| row.as_ref()).map(Bytes::len).sum())
        });
        self.stub = stub_of(&stored);
        bytes
    }

    /// Returns the state that a replica makes of a write's delta, which applies to this copy.
    fn apply_delta(&self, written: &Collection, before: Option<&Collection>) -> Collection {
        let delta = Object::decode(run(|| written.large_after(before, NODE, u64::MAX).1)).unwrap();
        let (stub, own) = (delta.stub().unwrap(), self.open());
        run(|| stub.apply_delta(|_| Some(own.clone())).unwrap().finish(NODE).unwrap())
    }

    fn open(&self) -> Collection {
        let mut opening = run(|| self.volume.begin_open(&self.stub));
        run(|| opening.finish())
    }

    fn version(&self) -> PagedVersion {
        self.open().base_version().unwrap().clone()
    }

    fn take_reads(&self) -> usize {
        self.rows.1.swap(0, Relaxed)
    }

    /// Deletes all garbage, a few rows at a time, and returns the audited collection.
    fn audited(&self) -> Collection {
        let (mut collected, until) = (0, self.version().position().number);
        while collected < until {
            collected = self.write(|writes| self.volume.collect(collected, until, 7, writes));
        }
        let mut rows = VolumeRows::default();
        rows.add(self.rows.0.lock().unwrap().clone());
        rows.audit(&self.stub, true).unwrap()
    }

    /// Stores the state of `source`, with a spill after each answer. Returns the bytes of the answers.
    fn mirror(&mut self, source: &Collection) -> usize {
        let (mut mirror, mut bytes) = (Mirror::new(self.version(), &stub_of(source)), 0);
        while let Some(request) = mirror.request() {
            let answer = source.answer_spans(request, 500).unwrap();
            bytes += answer.len();
            mirror.add_answer(answer).unwrap();
            while run(|| mirror.step()) {}
            self.write(|writes| mirror.draft.spill(writes));
            mirror.draft.unload();
        }
        self.store(&run(|| mirror.finish()).unwrap());
        bytes
    }

    /// Merges an object into the copy, with a spill after each step.
    fn merge(&mut self, other: &Header) -> Collection {
        let mut rebuild = Rebuild::copy(self.version(), &self.open()).merging(other);
        loop {
            match run(|| rebuild.step()) {
                Some(merged) if merged.is_paged() => {
                    self.store(&merged);
                    return self.audited();
                }
                Some(merged) => return merged,
                None => self.write(|writes| rebuild.draft.spill(writes)),
            }
            rebuild.draft.unload();
            rebuild.unload_inputs();
        }
    }
}

fn put(contents: &mut Contents, number: usize, value: usize) {
    let name = Bytes::from(format!("{number:06}"));
    match contents.kind() {
        Kind::List => contents.insert_item(number.min(contents.len()), name),
        Kind::SortedSet => {
            _ = contents.put_score(name, f64::from(u8::try_from(value % 251).unwrap()), Some(1.0));
        }
        _ => {
            contents.put_field(name.clone(), value.to_string().into(), None);
            contents.set_field_deadline(&name, value as u64 % 3 * 1_000_000);
        }
    }
}

/// Returns a cluster whose replicas all have a collection of this length.
fn filled(kind: Kind, length: usize) -> (Cluster, Collection) {
    let (mut cluster, mut contents) = (Cluster::new(), Contents::new(kind));
    (0..length).for_each(|number| put(&mut contents, number, number));
    let state = cluster.store(0, &contents, false);
    cluster.heal();
    (cluster, state)
}

/// Writes a change of `state` at one replica.
fn changed(
    cluster: &mut Cluster,
    at: usize,
    state: &Collection,
    change: impl Fn(&mut Contents),
) -> Collection {
    let write = || {
        let mut contents = state.contents();
        change(&mut contents);
        cluster.replicas[at].object = Some(Object::Collection(state.clone()));
        cluster.store(at, &contents, false)
    };
    attempt(write).unwrap()
}

fn pageable(object: &Object) -> Option<&Collection> {
    if let Object::Collection(it) = object { it.can_be_large().then_some(it) } else { None }
}

proptest! {
    #[test]
    fn any_two_states_merge_and_mirror_as_in_memory(events in history(any_write()), picks: [[prop::sample::Index; 2]; 12]) {
        let (_, states) = play(&events);
        for picks in picks.iter().filter(|_| !states.is_empty()) {
            let [ours, theirs] = picks.map(|pick| pick.get(&states));
            let Some(own) = pageable(ours) else { continue };
            if let Some(wanted) = pageable(theirs) {
                let mut disk = Disk::with(own, SMALLEST);
                disk.mirror(&Disk::with(wanted, SMALLEST).open());
                prop_assert_eq!(&disk.audited(), wanted);
            }
            let other = match theirs {
                Object::Collection(it) => Header::Collection(it.clone()),
                _ => Header::Lww(theirs.versions()[0].header()),
            };
            if let Ok(JoinResult::Merged(Object::Collection(expected))) = ours.join(theirs) {
                let merged = Disk::with(own, SMALLEST).merge(&other);
                prop_assert_eq!((merged.kind(), merged), (expected.kind(), expected));
            }
        }
    }

    #[test]
    fn any_write_gives_the_same_state_as_in_memory(events in history(any_write()), write in any_write()) {
        let (mut plain, _) = play(&events);
        for at in 0..3 {
            let Some(own) = plain.replicas[at].object.as_ref().and_then(pageable) else { continue };
            let mut paged = plain.clone();
            paged.replicas[at].object = Some(Object::Collection(Disk::with(own, SMALLEST).open()));
            if let Some((_, expected)) = plain.write_unchecked(at, write) {
                prop_assert_eq!(run(|| paged.clone().write_unchecked(at, write).unwrap().1.resident()), expected);
            }
        }
    }

    #[test]
    fn deep_trees_survive_writes_deltas_and_merges(
        kind in prop::sample::select(&[Kind::List, Kind::Hash, Kind::SortedSet][..]),
        edits in prop::collection::vec((0_usize..2, 0_usize..4, 0_usize..80, 1_usize..40), 1..8),
    ) {
        let (mut cluster, start) = filled(kind, 60);
        let mut disks = [SMALLEST, Shape { paged_bytes: 0, ..Shape::TINY }].map(|shape| Disk::with(&start, shape));
        let mut states = [start.clone(), start];
        for (at, edit, first, count) in edits {
            let change = |it: &mut Contents| {
                if edit == 0 {
                    it.remove_range(first + 1..first + count);
                }
                (first..first + count).step_by(1 + edit).for_each(|number| put(it, number, number * count));
            };
            let (before, [ours, theirs]) = (disks[at].open(), [at, 1 - at].map(|it| Object::Collection(states[it].clone())));
            if edit == 3 && !ours.covers(&theirs) {
                states[at] = pageable(&join(&ours, &theirs)).unwrap().clone();
                let other = Header::Collection(disks[1 - at].open());
                prop_assert_eq!(&disks[at].merge(&other), &states[at]);
                continue;
            }
            let paged = changed(&mut cluster.clone(), at, &before, change);
            states[at] = changed(&mut cluster, at, &states[at], change);
            let applied = disks[at].apply_delta(&paged, Some(&before));
            disks[at].store(&applied);
            prop_assert_eq!(&disks[at].audited(), &states[at]);
        }
        let source = disks[1].open();
        disks[0].mirror(&source);
        prop_assert_eq!(&disks[0].audited(), &states[1]);
    }

    #[test]
    fn a_corrupt_answer_is_rejected_or_gives_a_valid_volume(round in 0..4, at: prop::sample::Index, byte: u8) {
        let (mut cluster, old) = filled(Kind::Hash, 12);
        let source = Disk::with(&changed(&mut cluster, 0, &old, |it| put(it, 5, 7)), Shape::TINY).open();
        let mut disk = Disk::with(&old, SMALLEST);
        let mut mirror = Mirror::new(disk.version(), &stub_of(&source));
        for current in 0.. {
            let Some(answer) = mirror.request().and_then(|it| source.answer_spans(it, 500)) else { break };
            let mut answer = answer.to_vec();
            if current == round {
                *at.get_mut(&mut answer) = byte;
            }
            if mirror.add_answer(answer.into()).is_err() {
                return Ok(());
            }
            while run(|| mirror.step()) {}
        }
        if let Some(state) = run(|| mirror.finish()) {
            disk.store(&state);
            prop_assert_eq!(disk.audited().size().elements, 12);
        }
    }
}

#[test]
fn a_write_a_trim_and_a_catch_up_read_few_of_many_pages() {
    for kind in [Kind::List, Kind::SortedSet] {
        let (mut cluster, start) = filled(kind, 30_000);
        let [mut disk, mut stale] = [(); 2].map(|()| Disk::with(&start, Shape::DEFAULT));
        let change = |it: &mut Contents| {
            put(it, 25_000, 1);
            it.remove_range(3..if kind == Kind::List { 20_000 } else { 4 });
        };
        disk.store(&changed(&mut cluster, 0, &disk.open(), change));
        assert!(disk.take_reads() < 40);
        assert!(stale.mirror(&disk.open()) < 20_000);
        assert!(disk.take_reads() + stale.take_reads() < 200);
        assert_eq!(stale.audited(), disk.audited());
    }
}

#[test]
fn an_old_state_holds_back_garbage_and_eviction_frees_memory() {
    let (mut cluster, start) = filled(Kind::List, 300);
    let mut disk = Disk::with(&start, Shape::TINY);
    let mut old = disk.open();
    disk.store(&changed(&mut cluster, 0, &disk.open(), |it| it.remove_range(0..200)));
    disk.write(|writes| {
        disk.volume.collect(0, disk.volume.oldest_in_use().unwrap(), usize::MAX, writes)
    });
    assert_eq!(Allowance::blocking(1_000).attempt(|| old.resident()), Err(Miss::TooLarge));
    assert_eq!(run(|| old.resident()), start);
    let all_bytes = disk.volume.pager.loaded_bytes();
    assert!(old.evicting(&mut 1, 0).is_none(), "a page that was used gets a second chance");
    old = old.evicting(&mut (all_bytes / 2), 0).unwrap();
    assert!((all_bytes / 3..=all_bytes / 2 + 1).contains(&disk.volume.pager.loaded_bytes()));
    drop((old, cluster));
    assert_eq!((disk.volume.pager.loaded_bytes(), disk.volume.oldest_in_use()), (0, None));
}
