//! Compares a rename with a copy.

use super::*;

/// Renames a state to a missing key, after a change. Returns the owners of the new key, and its state.
fn renamed(state: &Collection, change: impl Fn(&mut Contents)) -> (Cluster, Collection) {
    let mut cluster = Cluster::new();
    let rename = || {
        let mut contents = state.contents();
        change(&mut contents);
        cluster.store(0, &contents.renamed().unwrap(), true)
    };
    let state = attempt(rename).unwrap();
    (cluster, state)
}

proptest! {
    #[test]
    fn a_rename_keeps_the_values_of_any_state(events in history(any_write()), picks: [prop::sample::Index; 6]) {
        let (_, states) = play(&events);
        for old in picks.iter().filter(|_| !states.is_empty()).filter_map(|it| pageable(it.get(&states))) {
            let [mut writer, mut replica] = [SMALLEST, Shape { paged_bytes: 0, ..Shape::TINY }].map(|it| Disk::with(old, it));
            let (_, new) = renamed(&writer.open(), |_| {});
            let delta = Object::decode(new.large_after(None, NODE, 0).1).unwrap();
            let in_memory = delta.stub().unwrap().apply_delta(|_| Some(old.clone())).unwrap().finish(NODE).unwrap();
            replica.store(&replica.apply_delta(&new, None));
            writer.store(&new);
            prop_assert_eq!(in_memory.contents(), old.contents());
            prop_assert_eq!([&writer.audited(), &replica.audited()], [&in_memory; 2]);
            prop_assert!(Object::decode(in_memory.whole().encode()).is_ok());
        }
    }

    #[test]
    fn renames_and_writes_alternate(
        kind in prop::sample::select(&[Kind::List, Kind::Hash, Kind::SortedSet][..]),
        edits in prop::collection::vec((any::<[bool; 2]>(), 0_usize..70, 1_usize..12), 1..8),
    ) {
        let (mut cluster, start) = filled(kind, 60);
        let [mut disk, mut stale] = [(); 2].map(|()| Disk::with(&start, Shape { paged_bytes: 0, ..Shape::TINY }));
        let (mut expected, mut state) = (start.contents(), disk.open());
        for ([renames, stores], first, count) in edits {
            let change = |it: &mut Contents| {
                it.remove_range(first + 1..first + count);
                put(it, first, count);
            };
            change(&mut expected);
            if renames {
                (cluster, state) = renamed(&state, change);
            } else {
                state = changed(&mut cluster, 0, &state, change);
            }
            if stores {
                disk.store(&state);
                prop_assert_eq!(&disk.audited().contents(), &expected);
                state = disk.open();
            }
        }
        stale.mirror(&state);
        prop_assert_eq!(stale.audited().contents(), expected);
    }
}

#[test]
fn a_rename_reads_and_writes_no_elements() {
    let (_, start) = filled(Kind::SortedSet, 20_000);
    let mut disk = Disk::with(&start, Shape::DEFAULT);
    let (_, new) = renamed(&disk.open(), |_| {});
    assert!(new.large_after(None, NODE, u64::MAX).1.len() < 300);
    assert!(disk.store(&disk.apply_delta(&new, None)) < 400);
    assert!(disk.take_reads() < 20);
    assert_eq!(disk.audited().contents(), start.contents());
}

#[test]
fn a_renamed_volume_that_has_lost_its_root_keeps_its_elements() {
    let (_, start) = filled(Kind::List, 30);
    let mut disk = Disk::with(&start, Shape::TINY);
    disk.store(&renamed(&disk.open(), |_| {}).1);
    disk.write(|writes| writes.push((disk.volume.key(Name::Root), None)));
    let rows = disk.rows.0.lock().unwrap().clone();
    assert_eq!(damage::salvage_merge(&disk.stub, &[rows]).0.contents(), start.contents());
}
