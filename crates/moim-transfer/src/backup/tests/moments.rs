//! A backup shows one moment, or says that it does not.

use super::*;

/// Changes keys in all segments of two namespaces at once.
fn transaction(source: &MemoryCluster) {
    for (namespace, key) in [("0", 0), ("0", 7), ("0", 100), ("carts", 1), ("carts", 4)] {
        source.set(namespace, key, "new");
    }
    source.write("0", KeyRecord::deletion("5".into()));
}

#[test]
fn a_backup_has_all_of_a_transaction_or_none_even_if_its_cut_is_lost() {
    for loses_cut in [false, true] {
        at_every_operation(|world, operations| {
            let (before, source) = (world.source.snapshot(), Arc::clone(&world.source));
            world.gate.after(operations, move || {
                transaction(&source);
                source.is_cut_lost.set(loses_cut);
            });
            let backup = world.create().unwrap().backup;
            let has_acted = world.gate.reset();
            let contents = world.contents_of_backup();
            assert!(contents == before || contents == world.source.snapshot(), "{contents:?}");
            assert!(backup.without_snapshot.is_empty() && world.source.pinned.lock().is_empty());
            world.create().unwrap();
            world.assert_backup_equals_source();
            has_acted
        });
    }
}

#[test]
fn a_backup_that_starts_again_has_the_functions_that_preceded_its_keys() {
    at_every_operation(|world, operations| {
        let source = Arc::clone(&world.source);
        world.gate.after(operations, move || {
            source.restore_functions(b"new library").unwrap();
            transaction(&source);
            source.is_cut_lost.set(true);
        });
        world.create().unwrap();
        let has_acted = world.gate.reset();
        let (saved, current) = (world.contents_of_backup(), world.source.snapshot());
        assert!(saved.records != current.records || saved.functions == current.functions);
        has_acted
    });
}

#[test]
fn a_backup_without_a_cut_needs_consent_and_is_marked() {
    let world = World::new();
    world.source.refuses_cuts.set(true);
    assert!(world.create().unwrap_err().to_string().contains("--allow-stale"));
    assert!(world.list().backups.is_empty());
    assert_eq!(stale_backup(&world).without_snapshot, ["0", "carts"]);
    world.assert_backup_equals_source();
}

fn stale_backup(world: &World) -> Summary {
    world.create_with(&CreateOptions { allow_stale: true, ..small_files() }).unwrap().backup
}

#[test]
fn backups_without_a_cut_do_not_displace_the_last_snapshot() {
    let world = World::new();
    let (good, contents) = (world.create().unwrap().backup.id, world.source.snapshot());
    transaction(&world.source);
    for _ in 0..2 {
        stale_backup(&world);
        assert_eq!(world.prune().unwrap().kept.len(), 2);
        assert_eq!(world.contents_of(&good).as_ref(), Ok(&contents));
    }
    let error = world.restore(&everything()).unwrap_err().to_string();
    assert!(error.contains(&good) && error.matches("not a snapshot").count() == 1, "{error}");
    let newest = world.create().unwrap().backup.id;
    assert_eq!(world.prune().unwrap().kept, [newest]);
}
