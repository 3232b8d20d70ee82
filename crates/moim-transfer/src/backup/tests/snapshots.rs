//! Backups of consistent groups. The keys 0, 8, 16, … of `carts` are in one group.

use moim_api::document::DeltaState;

use super::*;

fn with_one_large_group(world: &World) -> World {
    (0..8).for_each(|key| world.source.set("carts", key * 8, "old"));
    world.clone().with_groups()
}

/// Changes the group's first and last key, deletes a key, and creates two.
fn transaction(source: &MemoryCluster) {
    for key in [0, 56, 64, 72] {
        source.set("carts", key, "new");
    }
    source.write("carts", KeyRecord::deletion("8".into()));
}

#[test]
fn a_backup_has_all_of_a_transaction_or_none_of_it() {
    for drops_log in [false, true] {
        at_every_operation(|world, operations| {
            let world = with_one_large_group(world);
            let (source, before) = (Arc::clone(&world.source), world.source.snapshot());
            world.gate.after(operations, move || {
                transaction(&source);
                if drops_log {
                    source.drop_log();
                }
            });
            let backup = world.create().unwrap().backup;
            let has_acted = world.gate.reset();
            let contents = world.contents_of_backup();
            assert!(contents == before || contents == world.source.snapshot(), "{contents:?}");
            assert!(backup.without_snapshot.is_empty());
            assert_eq!(
                backup.keys + 1,
                contents.records.len() as u64,
                "the other record is the script"
            );
            world.create().unwrap();
            world.assert_backup_equals_source();
            has_acted
        });
    }
}

#[test]
fn a_group_that_was_empty_gets_no_part_of_a_later_transaction() {
    at_every_operation(|world, operations| {
        let world = world.clone().with_groups();
        world.source.set("carts", 7, "behind the empty group");
        let before = world.source.snapshot();
        let source = Arc::clone(&world.source);
        world.gate.after(operations, move || {
            (0..5).for_each(|key| source.set("carts", 6 + key * 8, "new"));
        });
        assert!(world.create().unwrap().backup.without_snapshot.is_empty());
        let has_acted = world.gate.reset();
        let contents = world.contents_of_backup();
        assert!(contents == before || contents == world.source.snapshot(), "{contents:?}");
        world.create().unwrap();
        world.assert_backup_equals_source();
        has_acted
    });
}

#[test]
fn a_copy_that_is_no_snapshot_is_kept_and_fails_the_command_only_on_request() {
    for state in [None, Some(DeltaState::TooLarge), Some(DeltaState::Gone)] {
        let world = with_one_large_group(&World::new());
        world.source.lacks_deltas.set(state.is_none());
        world.source.forced_state.set(state);
        // The fingerprint cannot show that nothing has changed.
        world.source.expired_values.set(1);
        assert_eq!(world.create().unwrap().backup.without_snapshot, ["carts"]);
        assert_eq!(world.source.reported_ms.get().is_some(), state.is_none());
        world.assert_backup_equals_source();
        let strict = CreateOptions { require_snapshot: true, ..small_files() };
        assert!(world.create_with(&strict).unwrap_err().to_string().contains("has no snapshot"));
        world.assert_backup_equals_source();
    }
}

/// Writes a key in parts before each of the next operations.
fn write_large_key(world: &World, writes: usize) {
    let part = Some(moim_api::record::Part { token: 0, index: 0, is_last: false });
    let list = KeyRecord::new("0".into(), moim_api::record::ValueType::List, "items".into(), 0);
    world.source.write("carts", KeyRecord { part, ..list });
    if writes > 0 {
        let clone = world.clone();
        world.gate.after(1, move || write_large_key(&clone, writes - 1));
    }
}

#[test]
fn a_key_in_parts_is_patched_once_however_often_it_changes() {
    let parts_read = (0..80).map(|writes| {
        let world = with_one_large_group(&World::new());
        write_large_key(&world, writes);
        assert!(world.create().unwrap().backup.without_snapshot.is_empty());
        world.gate.reset();
        world.source.parts_read.get()
    });
    // The page has the first of the three parts.
    assert!(parts_read.collect::<std::collections::BTreeSet<_>>().into_iter().eq([2, 5]));
}

/// Changes the group, and makes the snapshots of later backups fail.
fn overload(world: &World) {
    transaction(&world.source);
    world.source.forced_state.set(Some(DeltaState::TooLarge));
    world.source.expired_values.set(1);
}

#[test]
fn backups_without_a_snapshot_do_not_displace_the_last_snapshot() {
    let world = with_one_large_group(&World::new());
    world.create().unwrap();
    let (good, contents) = (world.create().unwrap().backup.id, world.source.snapshot());
    overload(&world);
    for _ in 0..2 {
        world.create().unwrap();
        assert_eq!(world.prune().unwrap().kept.len(), 2);
        assert_eq!(world.contents_of(&good).as_ref(), Ok(&contents));
    }
    world.source.forced_state.set(None);
    let newest = world.create().unwrap().backup.id;
    assert_eq!(world.prune().unwrap().kept, [newest]);
}

#[test]
fn a_restore_does_not_prefer_a_newer_backup_to_a_snapshot() {
    let world = with_one_large_group(&World::new());
    let good = world.create().unwrap().backup.id;
    overload(&world);
    world.create().unwrap();
    let error = world.restore(&everything()).unwrap_err().to_string();
    assert!(error.contains(&good) && error.matches("not a snapshot").count() == 1, "{error}");
    let other = RestoreOptions { namespace: Some("0".to_owned()), ..RestoreOptions::default() };
    assert_ne!(world.restore(&other).unwrap().id, good);
}

#[test]
fn a_restore_takes_the_newest_backup_of_a_cluster_that_has_no_snapshots() {
    let world = with_one_large_group(&World::new());
    world.source.lacks_deltas.set(true);
    assert!(world.create().unwrap().backup.without_snapshot.is_empty());
    overload(&world);
    let newest = world.create().unwrap().backup;
    assert_eq!(newest.without_snapshot, ["carts"]);
    assert_eq!(world.restore(&everything()).unwrap().id, newest.id);
}
