use super::*;

/// Creates two backups that differ in one key, and then gives that key its first value again. The
/// next backup shares files with the second, and has one file with the same content as the first.
fn create_two_backups(world: &World) {
    world.create().unwrap();
    world.source.set("0", 0, "second");
    world.create().unwrap();
    world.source.set("0", 0, "0");
}

#[test]
fn a_killed_prune_leaves_whole_backups_and_the_next_one_finishes() {
    at_every_operation(|world, operations| {
        create_two_backups(world);
        world.gate.kill_after(operations);
        drop(world.prune());
        let was_killed = world.gate.reset();
        for backup in world.list().backups {
            world.verify_id(Some(&backup.id)).unwrap();
        }
        world.prune().unwrap();
        assert_eq!(world.list().backups.len(), 1);
        assert_eq!(world.store.names(Folder::Data).len(), world.verify().unwrap().files);
        was_killed
    });
}

#[test]
fn a_prune_during_a_backup_removes_none_of_its_files() {
    at_every_operation(|world, operations| {
        create_two_backups(world);
        let other = world.clone();
        world.gate.after(operations, move || drop(other.prune().unwrap()));
        world.create().unwrap();
        let has_acted = world.gate.reset();
        world.assert_backup_equals_source();
        has_acted
    });
}

#[test]
fn a_backup_that_starts_or_finishes_during_a_prune_is_whole() {
    for operations_before in [0, 25] {
        at_every_operation(|world, operations| {
            create_two_backups(world);
            world.gate.kill_after(operations_before);
            world.create().unwrap_err();
            world.gate.reset();
            let other = world.clone();
            world.gate.after(operations, move || drop(other.create().unwrap()));
            world.prune().unwrap();
            let has_acted = world.gate.reset();
            if has_acted {
                world.assert_backup_equals_source();
            }
            has_acted
        });
    }
}

#[test]
fn the_files_of_an_interrupted_backup_stay_until_it_is_abandoned() {
    let world = World::new();
    let files = world.create().unwrap().backup.files;
    world.source.set("0", 0, "new");
    world.kill_backup_after(1, &small_files());
    world.prune().unwrap();
    assert_eq!(world.store.names(Folder::Data).len(), files + 1);
    world.store.age_by_hours(49);
    world.prune().unwrap();
    assert_eq!(world.store.names(Folder::Data).len(), files);
    assert!(world.store.names(Folder::Runs).is_empty());
}

#[test]
fn nothing_is_removed_if_the_manifests_are_damaged_or_missing() {
    let world = World::new();
    create_two_backups(&world);
    let (files, newest) =
        (world.store.names(Folder::Data), world.store.names(Folder::Backups).remove(1));
    world.store.flip_bit(Folder::Backups, &newest);
    assert!(world.prune().unwrap_err().to_string().contains(&newest));
    world.store.files.lock().retain(|(folder, _), _| *folder == Folder::Data);
    assert!(world.prune().unwrap_err().to_string().contains("no finished backup"));
    assert_eq!(world.store.names(Folder::Data), files);
}

#[test]
fn an_old_plan_does_not_remove_a_new_file_with_the_same_records() {
    let world = World::new();
    create_two_backups(&world);
    let (place, job) = (world.store.place(), Job::default());
    let old_plan = plan_prune(&place, Retention::default(), &job).unwrap();
    world.prune().unwrap();
    world.create().unwrap();
    old_plan.execute(&place, &job).unwrap();
    world.assert_backup_equals_source();
}

#[test]
fn the_last_undamaged_backup_stays() {
    let world = World::new();
    let oldest = world.create().unwrap().backup.id;
    let (good, contents) = (world.create().unwrap().backup.id, world.source.snapshot());
    let shared = world.store.names(Folder::Data);
    world.source.set("0", 0, "new");
    world.create().unwrap();
    let own = world.store.names(Folder::Data).into_iter().find(|it| !shared.contains(it)).unwrap();
    world.store.flip_bit(Folder::Data, &own);
    let plan = world.prune().unwrap();
    assert!(plan.removed == [oldest] && plan.damaged[0].contains(&own), "{plan:?}");
    assert_eq!(world.contents_of(&good), Ok(contents));

    // If every backup is damaged, each may have keys that the others lack.
    for name in &shared {
        world.store.flip_bit(Folder::Data, name);
    }
    assert!(world.prune().unwrap().removed.is_empty());
}

#[test]
fn the_backups_of_a_flushed_cluster_do_not_displace_the_last_one_with_keys() {
    let world = World::new();
    let (full, contents) = (world.create().unwrap().backup.id, world.source.snapshot());
    world.source.contents.lock().records.clear();
    let first_empty = world.create().unwrap().backup.id;
    world.create().unwrap();
    assert_eq!(world.prune().unwrap().removed, [first_empty]);
    assert_eq!(world.contents_of(&full), Ok(contents));
}
