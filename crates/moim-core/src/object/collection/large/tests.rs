//! Deltas, pages and rows must each give what the whole collection would.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::super::laws::{any_write, history, play};
use super::super::testing::{Cluster, Write};
use super::{Assembly, PageResult};
use crate::NodeId;
use crate::object::{Collection, Contents, JoinError, JoinResult, Kind, Object};

const NODE: NodeId = NodeId(7);

fn decoded(encoded: Bytes) -> Collection {
    Object::decode(encoded).unwrap().stub().unwrap().clone()
}

fn large_states(states: Vec<Object>) -> Vec<Collection> {
    let collections = states.into_iter().filter_map(|state| match state {
        Object::Collection(it) if it.can_be_large() => Some(it.to_large(NODE)),
        _ => None,
    });
    collections.collect()
}

fn assert_same(assembly: Assembly, expected: &Collection) {
    let whole = assembly.finish(NODE).unwrap();
    assert_eq!((&whole, whole.size()), (expected, expected.size()));
    assert_eq!((&whole.0.head, whole.contents()), (&expected.0.head, expected.contents()));
}

/// Fetches `wanted` in pages. Returns the assembly and the bytes of the pages.
fn fetch(wanted: &Collection, start: Option<&Collection>, page_bytes: usize) -> (Assembly, usize) {
    resume(Assembly::new(&decoded(wanted.encode()), start), wanted, start, page_bytes)
}

/// Fetches the remaining pages of an assembly that has some elements of the state `start`.
fn resume(
    mut assembly: Assembly,
    wanted: &Collection,
    start: Option<&Collection>,
    page_bytes: usize,
) -> (Assembly, usize) {
    let (mut known, mut bytes) = (start, 0);
    loop {
        let page = wanted.page(assembly.next_rank(), known, page_bytes);
        bytes += page.len();
        match assembly.add_page(page).unwrap() {
            PageResult::Complete => return (assembly, bytes),
            PageResult::More => known = start,
            PageResult::Unaccounted => {
                assert!(known.take().is_some(), "a whole page was not enough");
            }
        }
    }
}

proptest! {
    #[test]
    fn every_way_of_restoring_a_state_gives_that_state(events in history(any_write()), page_bytes in 1_usize..60) {
        let states = large_states(play(&events).1);
        for (new, old) in states.iter().flat_map(|new| states.iter().map(move |old| (new, old))) {
            for start in [None, Some(old)] {
                let stub = decoded(new.large_after(start, NODE, u64::MAX).1);
                let find = |digest| start.filter(|start| start.digest() == digest).cloned();
                assert_same(stub.apply_delta(find).unwrap(), new);
                assert_same(fetch(new, start, page_bytes).0, new);
            }
            let mut rows: BTreeMap<_, _> = old.rows(0, u64::MAX).into_iter().collect();
            let Some(changes) = new.rows_after(old, usize::MAX) else { continue };
            prop_assert!(changes.removed.iter().all(|name| rows.remove(name).is_some()));
            rows.extend(changes.added);
            let mut assembly = Assembly::new(&decoded(new.encode()), None);
            assembly.add_rows(rows.into_values()).unwrap();
            assert_same(assembly, new);
        }
    }

    #[test]
    fn an_interrupted_fetch_can_continue_with_any_other_state(events in history(any_write()), page_bytes in 1_usize..60) {
        let states = large_states(play(&events).1);
        for (at, interrupted) in states.iter().enumerate() {
            let start = states.get(at * 7 % (states.len() + 1));
            for new in &states {
                let mut assembly = Assembly::new(&decoded(interrupted.encode()), start);
                assembly.add_page(interrupted.page(0, start, page_bytes)).unwrap();
                assembly.retarget(&decoded(new.encode()));
                assert_same(resume(assembly, new, Some(interrupted), page_bytes).0, new);
            }
        }
    }

    #[test]
    fn loaded_rows_can_follow_a_later_state(events in history(any_write())) {
        let states = large_states(play(&events).1);
        for (new, old) in states.iter().flat_map(|new| states.iter().map(move |old| (new, old))) {
            let Some(changes) = new.rows_after(old, usize::MAX) else { continue };
            let mut assembly = Assembly::new(&decoded(old.encode()), None);
            let (names, rows): (Vec<_>, Vec<_>) = old.rows(0, u64::MAX).into_iter().unzip();
            let added: BTreeMap<_, _> = names.into_iter().zip(assembly.add_removable_rows(rows).unwrap()).collect();
            for name in &changes.removed {
                assembly.remove_row(&added[name]);
            }
            assembly.retarget(&decoded(new.encode()));
            assembly.add_rows(changes.added.into_iter().map(|(_, row)| row)).unwrap();
            assert_same(assembly, new);
        }
    }

    #[test]
    fn a_stub_joins_like_its_collection_or_asks_for_the_elements(events in history(any_write())) {
        let states = play(&events).1;
        for whole in large_states(states.clone()) {
            let (stub, whole) = (Object::<()>::Collection(decoded(whole.encode())), Object::<()>::Collection(whole));
            for other in &states {
                for (by_stub, by_whole) in [(stub.join(other), whole.join(other)), (other.join(&stub), other.join(&whole))] {
                    prop_assert!(by_stub == by_whole || by_stub == Err(JoinError::NeedsElements));
                }
            }
        }
    }

    #[test]
    fn a_length_that_a_stub_knows_is_right(events in history(any_write())) {
        for whole in large_states(play(&events).1) {
            let length = whole.contents().len();
            prop_assert!(decoded(whole.encode()).known_length().is_none_or(|known| known == length));
            prop_assert_eq!(whole.indexed().known_length(), Some(length));
        }
    }

    #[test]
    fn merging_the_differences_equals_merging_all_elements(events in history(any_write())) {
        let states = large_states(play(&events).1);
        for (a, b) in states.iter().flat_map(|a| states.iter().map(move |b| (a, b))) {
            let Some(merged) = a.merge_differences(b) else { continue };
            let expected = a.merge_all(b);
            prop_assert_eq!((&merged, &merged.0.head), (&expected, &expected.0.head));
            let outline = |it: &Collection| (it.kind(), it.next_field_deadline_ms(), it.is_live(3_000));
            prop_assert_eq!(outline(&merged), outline(&expected));
        }
    }

    #[test]
    fn contents_that_are_kept_across_a_write_equal_those_read_again(events in history(any_write()), write in any_write()) {
        let (mut cluster, _) = play(&events);
        if let Some((contents, new)) = cluster.write_unchecked(0, write) {
            prop_assert_eq!(new.indexed_after(contents).contents(), new.contents());
        }
    }

    #[test]
    fn corrupt_deltas_and_pages_are_rejected_or_safe_to_use(
        events in history(any_write()),
        damages: [(prop::sample::Index, u8); 20],
    ) {
        let states = large_states(play(&events).1);
        for (pair, (at, byte)) in states.windows(2).cycle().zip(damages) {
            let (old, new) = (&pair[0], &pair[1]);
            let damaged = |bytes: Bytes| {
                let mut bytes = bytes.to_vec();
                let at = at.index(bytes.len());
                bytes[at] = byte;
                Bytes::from(bytes)
            };
            let stub = Object::decode(damaged(new.large_after(Some(old), NODE, u64::MAX).1)).ok();
            let by_delta = stub.as_ref().and_then(Object::stub).and_then(|it| it.apply_delta(|_| Some(old.clone())));
            let mut by_page = Assembly::new(new, Some(old));
            _ = by_page.add_page(damaged(new.page(0, Some(old), usize::MAX)));
            for whole in by_delta.into_iter().chain([by_page]).filter_map(|it| it.finish(NODE).ok()) {
                drop(whole.contents());
                let merged = Object::Collection(whole.merge(old));
                prop_assert_eq!(Object::decode(merged.encode()), Ok(merged));
            }
        }
    }
}

#[test]
fn a_write_costs_the_same_bytes_at_any_length() {
    let cost_at = |length: usize| {
        let (mut cluster, mut contents) = (Cluster::new(), Contents::new(Kind::List));
        (0..length).for_each(|at| contents.insert_item(at, "job".into()));
        let mut old = cluster.store(0, &contents, false).to_large(NODE);
        [Write::Pop, Write::Insert(0, "job")].map(|write| {
            let (_, new) = cluster.write_unchecked(0, write).unwrap();
            let (new, delta) = new.large_after(Some(&old), NODE, u64::MAX);
            let rows = new.rows_after(&old, usize::MAX).unwrap();
            let (_, page_bytes) = fetch(&new, Some(&old), 4_096);
            assert!(page_bytes < 9 * length + 100, "pages repeat only hashes");
            old = new;
            (delta.len() - old.encode().len(), rows.removed.len(), rows.added.len())
        })
    };
    assert_eq!(cost_at(100), cost_at(20_000));
    assert!(matches!(cost_at(100), [(..40, 1, 0), (..40, 0, 1)]));
}

/// Returns a list that was filled in `writes` writes of 100 items, and the same after `change`.
fn changed_list(
    writes: usize,
    item_bytes: usize,
    change: impl FnOnce(&mut Contents),
) -> (Collection, Collection) {
    let (mut cluster, mut contents) = (Cluster::new(), Contents::new(Kind::List));
    let mut write = |contents: &Contents| {
        cluster.now_ms += 1;
        cluster.store(0, contents, false).to_large(NODE)
    };
    let mut old = None;
    for _ in 0..writes {
        (0..100).for_each(|_| contents.insert_item(contents.len(), vec![0; item_bytes].into()));
        contents = old.insert(write(&contents)).contents();
    }
    change(&mut contents);
    (old.unwrap(), write(&contents))
}

#[test]
fn a_trim_deletes_rows_and_does_not_write_those_that_it_keeps() {
    let (old, new) = changed_list(30, 600, |list| list.remove_range(1_450..3_000));
    let changes = new.rows_after(&old, usize::MAX).unwrap();
    assert_eq!((changes.removed.len(), changes.added.len()), (1_550, 0));
}

#[test]
fn the_rows_of_adjacent_writes_are_deleted_as_ranges() {
    let (old, new) = changed_list(30, 10, |list| {
        list.remove_range(2_050..3_000);
        list.remove_range(1_000..1_800);
        list.remove_range(0..720);
    });
    let changes = new.rows_after(&old, 500).unwrap();
    assert_eq!((changes.removed_ranges.len(), changes.removed.len()), (3, 70));
    let mut rows: BTreeMap<_, _> = old.rows(0, u64::MAX).into_iter().collect();
    rows.retain(|name, _| {
        !changes.removed.contains(name)
            && !changes.removed_ranges.iter().any(|names| names.contains(name))
    });
    assert_eq!(rows, new.rows(0, u64::MAX).into_iter().collect());
}

#[test]
fn a_stub_is_replaced_by_a_new_life_of_its_key_without_its_elements() {
    let mut cluster = Cluster::new();
    cluster.write(0, Write::Push("old"));
    let (_, old) = cluster.write_unchecked(0, Write::Expire(20)).unwrap();
    cluster.now_ms = 30;
    let (_, new) = cluster.write_unchecked(0, Write::Push("new")).unwrap();
    assert_eq!(decoded(old.to_large(NODE).encode()).join(&new), Ok(JoinResult::Incoming));
}

#[test]
fn a_resumed_fetch_gets_only_hashes_of_the_elements_that_it_has() {
    let (mut cluster, mut contents) = (Cluster::new(), Contents::new(Kind::List));
    (0..100).for_each(|at| contents.insert_item(at, vec![7; 1_000].into()));
    let old = cluster.store(0, &contents, false).to_large(NODE);
    let mut assembly = Assembly::new(&decoded(old.encode()), None);
    assert_eq!(assembly.add_page(old.page(0, None, 80_000)), Ok(PageResult::More));
    let new = cluster.write_unchecked(0, Write::Pop).unwrap().1.to_large(NODE);
    assembly.retarget(&decoded(new.encode()));
    let (assembly, bytes) = resume(assembly, &new, Some(&old), 80_000);
    assert_same(assembly, &new);
    assert!(bytes < 30_000, "{bytes} bytes were sent for the last fifth of 100,000");
}
