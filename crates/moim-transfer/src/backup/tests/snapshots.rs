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
    source.write("carts", Record::deletion("8".into()));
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
fn a_copy_that_is_no_snapshot_is_kept_and_fails_the_command_if_the_cluster_has_snapshots() {
    for state in [None, Some(DeltaState::TooLarge), Some(DeltaState::Gone)] {
        let world = with_one_large_group(&World::new());
        world.source.lacks_deltas.set(state.is_none());
        world.source.forced_state.set(state);
        // The fingerprint cannot show that nothing has changed.
        world.source.expired_values.set(1);
        assert_eq!(world.create().is_ok(), state.is_none());
        assert_eq!(world.source.reported_ms.get().is_some(), state.is_none());
        world.assert_backup_equals_source();
        let accepting = CreateOptions { allow_no_snapshot: true, ..small_files() };
        assert_eq!(world.create_with(&accepting).unwrap().backup.without_snapshot, ["carts"]);
        world.assert_backup_equals_source();
    }
}
