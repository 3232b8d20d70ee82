//! The backup that a restore takes without an id.

use super::*;

/// Checks that a restore lists every backup, and changes nothing.
fn assert_asks(world: &World, reason: &str) {
    let before = world.target.snapshot();
    let error = world.restore(&everything()).unwrap_err().to_string();
    assert!(error.contains(reason) && error.contains("--id"), "{error}");
    assert!(world.list().backups.iter().all(|backup| error.contains(&backup.id)), "{error}");
    assert_eq!(world.target.snapshot(), before);
}

fn with_one_backup() -> World {
    let world = World::new();
    world.create().unwrap();
    world
}

#[test]
fn the_backup_of_a_new_empty_cluster_is_not_taken() {
    let world = with_one_backup();
    world.target.number.set(2);
    create(&*world.target, &world.store.place(), &small_files(), &Job::default()).unwrap();
    assert_asks(&world, "several clusters");
}

#[test]
fn the_backups_of_a_flushed_cluster_are_not_taken() {
    let world = with_one_backup();
    world.source.contents.lock().records.clear();
    for _ in 0..2 {
        world.create().unwrap();
        assert_asks(&world, "fewer than half the keys");
    }
}

#[test]
fn an_incomplete_backup_is_not_taken() {
    let world = with_one_backup();
    world.source.lacks_quorum.set(true);
    world.create_with(&CreateOptions { allow_incomplete: true, ..small_files() }).unwrap();
    assert_asks(&world, "is incomplete");
}

#[test]
fn an_older_backup_is_not_taken_in_place_of_a_damaged_one() {
    let world = with_one_backup();
    let newest = world.create().unwrap().backup.id;
    world.store.flip_bit(Folder::Backups, &format!("{newest}.json"));
    assert_asks(&world, "is damaged");
}

#[test]
fn a_backup_of_one_namespace_is_taken_only_for_that_namespace() {
    let world = World::new();
    let whole = world.create().unwrap().backup.id;
    let options = CreateOptions { namespace: Some("0".to_owned()), ..small_files() };
    let partial = world.create_with(&options).unwrap().backup.id;
    assert_asks(&world, "only a part");
    for (name, id) in [("0", partial), ("carts", whole)] {
        let options =
            RestoreOptions { namespace: Some(name.to_owned()), ..RestoreOptions::default() };
        assert_eq!(world.restore(&options).unwrap().id, id);
    }
}

#[test]
fn the_newest_of_ordinary_backups_is_taken() {
    let world = with_one_backup();
    world.source.write("0", KeyRecord::deletion("0".into()));
    let newest = world.create().unwrap().backup.id;
    assert_eq!(world.restore(&everything()).unwrap().id, newest);
}
