//! Writes that are stored as tails, and the readers of such volumes.

use super::damage::salvage_merge;
use super::*;

const SHAPE: Shape = Shape { paged_bytes: 0, tail_pages: 100, ..Shape::TINY };

impl Disk {
    /// Stores a state as a node at feature level 4 does.
    pub(super) fn append(&mut self, state: &Collection) -> Collection {
        run(|| state.update_indexes());
        self.stub = stub_of(state);
        self.write(|rows| state.write_tail(0, rows).unwrap_or_else(|| state.write_pages(0, rows)))
    }

    pub(super) fn without(&self, lost: Name) -> BTreeMap<Bytes, Bytes> {
        let mut rows = self.rows.0.lock().unwrap().clone();
        assert!(rows.remove(&self.volume.key(lost)).is_some());
        rows
    }

    fn tail_row(&self, at: u64) -> Name {
        Name::Tail(self.version().position().tail().start + at)
    }
}

/// Returns a hash of 60 fields whose tail has three writes. Each removes, replaces and adds a field.
fn with_tail() -> (Cluster, Disk, Collection) {
    let (mut cluster, start) = filled(Kind::Hash, 60);
    let mut disk = Disk::with(&start, SHAPE);
    let mut state = disk.open();
    for at in 0..3 {
        state = disk.append(&changed(&mut cluster, 0, &state, |it| {
            it.remove_at(0);
            put(it, 5 + at, 0);
            put(it, 100 + at, 0);
        }));
    }
    assert_eq!(disk.version().position().tail_rows, 3);
    (cluster, disk, state)
}

proptest! {
    #[test]
    fn tails_survive_restarts_evictions_renames_and_transfers(
        kind in prop::sample::select(&[Kind::List, Kind::Hash, Kind::SortedSet][..]),
        edits in prop::collection::vec((0..9, 0_usize..50, 0_usize..12), 1..10),
    ) {
        let (mut cluster, mut expected) = filled(kind, 40);
        let mut disk = Disk::with(&expected, SHAPE);
        let mut state = disk.open();
        for (event, first, count) in edits {
            let change = |it: &mut Contents| {
                it.remove_range(first + 1..first + 1 + count);
                put(it, first * count % 50, count);
            };
            match event {
                0 => state = disk.open(),
                1 => state = state.unloaded(),
                2 => for round in 0..2 {
                    state = state.evicting(&mut 9_000, round).unwrap_or(state);
                },
                3 => {
                    expected = changed(&mut cluster, 0, &expected, change);
                    disk.mirror(&expected);
                    state = disk.open();
                }
                4 => {
                    let renamed = attempt(|| cluster.store(0, &state.contents().renamed().unwrap(), true));
                    state = disk.append(&renamed.unwrap());
                    prop_assert_eq!(disk.audited().contents(), expected.contents());
                    expected = disk.audited();
                }
                _ => {}
            }
            state = disk.append(&changed(&mut cluster.clone(), 0, &state, change));
            expected = changed(&mut cluster, 0, &expected, change);
            prop_assert_eq!(&disk.audited(), &expected);
        }
    }

    #[test]
    fn a_tail_replays_any_write(events in history(any_write()), write in any_write()) {
        let (mut cluster, _) = play(&events);
        for at in 0..3 {
            let Some(own) = cluster.replicas[at].object.as_ref().and_then(pageable) else { continue };
            let mut disk = Disk::with(own, SMALLEST);
            cluster.replicas[at].object = Some(Object::Collection(disk.open()));
            let written = attempt(|| cluster.write_unchecked(at, write)).unwrap();
            if let Some((_, state)) = written.filter(|(_, it)| it.is_paged()) {
                let expected = run(|| state.resident());
                disk.append(&state);
                prop_assert_eq!(disk.audited(), expected);
            }
        }
    }
}

#[test]
fn a_write_after_an_eviction_keeps_the_used_pages_and_deletes_the_tail() {
    for rule in [Rule::TailListsReplacedPages, Rule::RootDeletesTail] {
        rule.check(|| {
            let (mut cluster, mut disk, state) = with_tail();
            disk.store(&changed(&mut cluster, 0, &state.unloaded(), |it| put(it, 30, 0)));
            assert_eq!(disk.audited().contents().len(), 60);
        });
    }
}

#[test]
fn a_version_is_no_longer_stored_when_the_pages_of_its_tail_are_written() {
    Rule::RewriteEndsVersion.check(|| {
        let (_, mut disk, state) = with_tail();
        disk.store(&state);
        assert!(disk.version().is_stored_as(&disk.stub));
        assert!(!state.base_version().unwrap().is_stored_as(&disk.stub));
    });
}

#[test]
fn a_replay_continues_after_each_page() {
    let (_, disk, state) = with_tail();
    let mut opening = attempt(|| disk.volume.begin_open(&disk.stub)).unwrap();
    let mut finish = || Allowance::deferring(1).attempt(|| opening.finish()).ok();
    assert!(finish().is_none());
    let opened = (0..500).find_map(|_| finish()).unwrap();
    assert_eq!(run(|| opened.resident()), run(|| state.resident()));
}

#[test]
fn a_lost_row_of_a_tail_is_noticed_and_salvaged_from_another_copy() {
    Rule::LostTailIsNoRemoval.check(|| {
        let (_, disk, _) = with_tail();
        let is_whole = |rows: &BTreeMap<Bytes, Bytes>| {
            is_intact(&disk.stub, |name| Ok::<_, ()>(rows.get(name).cloned())).unwrap()
        };
        assert!(is_whole(&disk.rows.0.lock().unwrap()));
        for lost in [[0, 1], [1, 2]] {
            let copies = lost.map(|at| disk.without(disk.tail_row(at)));
            assert!(!copies.iter().any(is_whole));
            assert_eq!(salvage_merge(&disk.stub, &copies).0.contents(), disk.audited().contents());
        }
    });
}

#[test]
fn a_copy_without_its_root_keeps_the_writes_of_its_tail() {
    Rule::SalvageReadsTail.check(|| {
        let (_, disk, _) = with_tail();
        let (merged, _) = salvage_merge(&disk.stub, &[disk.without(Name::Root)]);
        assert_eq!(merged.contents(), disk.audited().contents());
    });
}
