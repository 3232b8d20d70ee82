//! Scattered changes, which stay beside their pages as edits.

use super::super::super::element::{Element, Key};
use super::super::super::tree::Node;
use super::damage::{salvage_copies, salvage_merge};
use super::*;

const SHAPE: Shape = Shape {
    paged_bytes: 0,
    page_bytes: 400,
    width: 4,
    turn_bytes: 3_000,
    tail_pages: 24,
    edit_bytes: 300,
};

/// Returns a name whose place in each order is unrelated to the number.
fn name(number: usize) -> Bytes {
    format!("{:016x}", crate::fingerprint(&number.to_be_bytes())).into()
}

fn add(contents: &mut Contents, number: usize, value: usize) {
    let score = (number * 7_919 + value) % 1_000_003;
    match contents.kind() {
        Kind::Hash => _ = contents.put_field(name(number), format!("v{value}").into(), None),
        Kind::Set => _ = contents.put_member(name(number)),
        _ => _ = contents.put_score(name(number), u32::try_from(score).unwrap().into(), None),
    }
}

fn scattered(kind: Kind, length: usize) -> (Cluster, Collection) {
    let mut cluster = Cluster::new();
    let mut contents = Contents::new(kind);
    (0..length).for_each(|number| add(&mut contents, number, 0));
    let state = cluster.store(0, &contents, false);
    cluster.heal();
    (cluster, state)
}

/// Returns a copy in which small writes leave edits too.
fn with_tails(state: &Collection) -> Disk {
    Disk::prepared(state, SHAPE, allow_all)
}

fn allow_all(volume: &Volume) {
    volume.pager.allow_edits();
    volume.allow_any_size();
}

/// Returns a hash with edits at every level, and the same state in memory.
fn edited() -> (Cluster, Disk, Collection) {
    let (mut cluster, mut expected) = scattered(Kind::Hash, 200);
    let mut disk = with_tails(&expected);
    for round in 0..30 {
        let change = |it: &mut Contents| {
            it.remove(&name(round));
            add(it, 100 + round, 1);
            add(it, 200 + round, 1);
        };
        disk.store(&changed(&mut cluster.clone(), 0, &disk.open(), change));
        expected = changed(&mut cluster, 0, &expected, change);
    }
    assert_eq!(disk.audited(), expected);
    (cluster, disk, expected)
}

/// Returns every page of the elements.
fn pages(tree: &Tree) -> Vec<Tree> {
    let mut all = vec![tree.clone()];
    if let Node::Branch(children) = tree.stored_node() {
        all.extend(children.iter().flat_map(pages));
    }
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn edits_survive_restarts_evictions_renames_merges_and_transfers(
        kind in prop::sample::select(&[Kind::Hash, Kind::Set, Kind::SortedSet][..]),
        events in prop::collection::vec((0_usize..12, 0_usize..200, 0_usize..24), 1..24),
    ) {
        let (mut cluster, mut expected) = scattered(kind, 120);
        let mut disks = [with_tails(&expected), Disk::with(&expected, SHAPE)];
        let mut state = disks[0].open();
        let mut earlier = expected.clone();
        for (step, (event, first, count)) in events.into_iter().enumerate() {
            let change = |it: &mut Contents| {
                for number in first..first + count {
                    match (event + number % 2 * (step % 2)) % 4 {
                        0 => _ = it.remove(&name(number)),
                        1 => add(it, number + 1_000 * step, step),
                        _ => add(it, number, step),
                    }
                    if event == 10 {
                        it.remove(&name(number - number % 3));
                        assert_eq!(it.scan(0, usize::MAX).1.len(), it.len());
                    }
                    if event == 11 && kind == Kind::SortedSet {
                        it.remove_by_score(0..1);
                    }
                }
                add(it, 999, step);
                it.set_expires_ms(if event == 9 { u64::MAX >> 20 } else { 0 });
            };
            match event {
                0 => state = disks[0].open(),
                1 => for round in 0..2 {
                    state = state.evicting(&mut (1_000 * count as u64), round).unwrap_or(state);
                },
                2 => {
                    let renamed = attempt(|| cluster.store(0, &state.contents().renamed().unwrap(), true)).unwrap();
                    let applied = disks[1].apply_delta(&renamed, None);
                    disks[1].append(&applied);
                    state = disks[0].append(&renamed);
                    prop_assert_eq!(disks[0].audited().contents(), expected.contents());
                    expected = disks[0].audited();
                    earlier = expected.clone();
                }
                3 => {
                    earlier = changed(&mut cluster, 1, &earlier, change);
                    expected = disks[0].merge(&Header::Collection(earlier.clone()));
                    state = disks[0].open();
                    disks[1].mirror(&state);
                }
                _ => {
                    let written = changed(&mut cluster.clone(), 0, &state, change);
                    expected = changed(&mut cluster, 0, &expected, change);
                    let applied = disks[1].apply_delta(&written, Some(&state));
                    disks[1].append(&applied);
                    state = disks[0].append(&written);
                }
            }
            prop_assert_eq!([&disks[0].audited(), &disks[1].audited()], [&expected; 2]);
        }
        drop((state, cluster));
        prop_assert_eq!(disks[0].volume.pager.loaded_bytes(), 0);
    }
}

#[test]
fn no_entry_has_edits_or_fingerprints_below_feature_level_6() {
    let (cluster, start) = scattered(Kind::Hash, 200);
    let mut disks = [
        Disk::prepared(&start, SHAPE, Volume::allow_any_size),
        Disk::with(&start, Shape { edit_bytes: 0, ..SHAPE }),
    ];
    for disk in &mut disks {
        let change = |it: &mut Contents| (190..230).for_each(|number| add(it, number, 1));
        disk.store(&changed(&mut cluster.clone(), 0, &disk.open(), change));
        let all = attempt(|| disk.version().trees.all().map(pages)).unwrap().concat();
        assert!(all.iter().all(|it| it.edits().is_empty()));
    }
    assert_eq!(*disks[0].rows.0.lock().unwrap(), *disks[1].rows.0.lock().unwrap());
}

#[test]
fn a_write_drops_the_pages_that_a_view_has_replaced() {
    Rule::GarbageIgnoresViews.check(|| {
        let (mut cluster, mut disk, _) = edited();
        for round in 30..100 {
            let state = disk.open();
            disk.store(&changed(&mut cluster, 0, &state, |it| _ = it.remove(&name(round))));
            disk.audited();
        }
    });
}

#[test]
fn a_rename_gives_its_write_to_the_edits() {
    Rule::LabelCoversEdits.check(|| {
        let (mut cluster, mut disk, expected) = edited();
        disk.store(
            &attempt(|| cluster.store(0, &disk.open().contents().renamed().unwrap(), true))
                .unwrap(),
        );
        assert_eq!(disk.audited().contents(), expected.contents());
    });
}

#[test]
fn concurrent_elements_of_one_key_go_to_their_pages() {
    Rule::EditsHaveOwnKeys.check(|| {
        let (mut cluster, start) = scattered(Kind::Hash, 200);
        let change =
            |value| move |it: &mut Contents| (0..4).for_each(|number| add(it, number, value));
        let [ours, theirs] = [0, 1].map(|at| changed(&mut cluster, at, &start, change(at + 1)));
        let merged = with_tails(&ours).merge(&Header::Collection(theirs.clone()));
        assert_eq!(merged, ours.merge(&theirs));
    });
}

#[test]
fn a_salvage_loses_only_the_elements_and_edits_in_a_lost_page() {
    Rule::SalvageReadsEdits.check(|| {
        let (_, disk, expected) = edited();
        let (merged, _) = salvage_merge(&disk.stub, &[disk.without(Name::Root)]);
        assert_eq!(merged.contents(), expected.contents());
    });
    let (_, disk, expected) = edited();
    let whole = disk.rows.0.lock().unwrap().clone();
    for page in attempt(|| pages(&disk.version().trees.elements)).unwrap() {
        let stored: Vec<_> = match run(|| page.stored_node().clone()) {
            Node::Leaf(items) => items,
            Node::Branch(children) => {
                children.iter().flat_map(Tree::edits).map(|it| it.element).collect()
            }
        };
        // Without its patch, the page's base looks like a page of its own.
        let mut rows = whole.clone();
        rows.retain(|key, _| {
            !inspect::rows_of(&page).any(|id| Name::of_key(key) == Some(Name::Page(id)))
        });
        let kept = |contents: Contents| {
            let is_kept = |it: &&Element| stored.iter().all(|lost| lost.name() != it.name());
            contents.range(0..contents.len()).filter(is_kept).cloned().collect::<Vec<_>>()
        };
        let (alone, _) = salvage_merge(&disk.stub, std::slice::from_ref(&rows));
        assert_eq!(kept(alone.contents()), kept(expected.contents()));
        let (merged, _) = salvage_merge(&disk.stub, &[rows, whole.clone()]);
        assert_eq!(merged.contents(), expected.contents());
    }
}

#[test]
#[ignore = "slow"]
fn a_lost_page_brings_back_no_removed_member() {
    let names = |state: &Collection| -> Vec<_> {
        let contents = state.contents();
        contents.range(0..contents.len()).map(|it| it.name().to_vec()).collect()
    };
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
        Rule::SalvageReadsIndex.check(|| {
            let (mut cluster, start) = scattered(kind, 200);
            let mut disk = with_tails(&start);
            let earlier = (disk.stub.clone(), disk.rows.0.lock().unwrap().clone());
            for number in 0..60 {
                let remove = |it: &mut Contents| _ = it.remove(&name(number));
                disk.store(&changed(&mut cluster, 0, &disk.open(), remove));
            }
            let expected = names(&disk.audited());
            for page in attempt(|| pages(&disk.version().trees.elements)).unwrap() {
                let damaged = (&disk.stub, &disk.without(Name::Page(page.page_ids().unwrap().own)));
                let left = names(&salvage_copies(&[damaged]).0);
                assert!(left.iter().all(|it| expected.contains(it)), "a removed member is back");
                assert!(left == expected || !page.is_branch(), "a member is lost with a branch");
                // The other copy has missed all removals.
                let (merged, _) = salvage_copies(&[damaged, (&earlier.0, &earlier.1)]);
                assert_eq!(names(&merged), expected);
            }
        });
    }
}

#[test]
fn the_type_of_a_mixed_collection_follows_its_newest_remaining_element() {
    let (mut cluster, set) = scattered(Kind::Set, 200);
    let mut disk = with_tails(&set);
    let mut contents = Contents::new(Kind::Hash);
    (0..50).for_each(|number| add(&mut contents, number, 0));
    cluster.replicas[1].object = None;
    let hash = cluster.store(1, &contents, false);
    for number in 300..310 {
        disk.store(&changed(&mut cluster, 0, &disk.open(), |it| add(it, number, 0)));
    }
    disk.store(&changed(&mut cluster, 0, &disk.open(), |it| _ = it.remove(&name(309))));
    let summary = *disk.version().trees.elements.summary();
    assert!(summary.newest > disk.audited().elements().summary().newest);
    let expected = disk.audited().merge(&hash);
    let merged = disk.merge(&Header::Collection(hash));
    assert_eq!((merged.kind(), merged), (expected.kind(), expected));
}

/// Returns the rows that a writer stores while it adds or removes members in batches.
fn rows_of_bulk(kind: Kind, length: usize, removes: bool) -> usize {
    const BATCH: usize = 500;
    let (mut cluster, start) = scattered(kind, length);
    let mut disk = Disk::with(&start, Shape { paged_bytes: 0, ..Shape::DEFAULT });
    let (mut state, mut rows) = (disk.open(), 0);
    for first in (0..8_000).step_by(BATCH) {
        let written = changed(&mut cluster, 0, &state, |it| {
            for number in first..first + BATCH {
                if removes {
                    it.remove(&name(number));
                } else {
                    add(it, length + number, 0);
                }
            }
        });
        run(|| written.update_indexes());
        disk.stub = stub_of(&written);
        state = disk.write(|writes| {
            let stored = written.write_pages(0, writes);
            rows += writes.len();
            stored
        });
    }
    rows
}

#[test]
fn a_bulk_write_stores_less_than_one_page_for_four_changes_of_a_tree() {
    for (kind, trees, removes) in
        [(Kind::SortedSet, 3, false), (Kind::Hash, 2, false), (Kind::Set, 2, true)]
    {
        let rows = rows_of_bulk(kind, 60_000, removes);
        assert!(rows < 8_000 * trees / 4, "{kind:?}: {rows} rows");
    }
}

#[test]
fn a_test_for_new_names_reads_almost_no_leaf() {
    let (_, start) = scattered(Kind::Set, 20_000);
    let disk = Disk::prepared(&start, Shape::DEFAULT, allow_all);
    let elements = disk.open().elements();
    disk.take_reads();
    let may_contain = |number| {
        attempt(|| elements.may_contain(Key::Member(&name(number)), &name(number))).unwrap()
    };
    assert!(!(20_000..21_000).any(may_contain));
    assert!(disk.take_reads() < 30);
    assert!((0..20_000).all(may_contain));
}
