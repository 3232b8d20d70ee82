use super::*;

fn only(namespace: &str, into: &str) -> RestoreOptions {
    let (namespace, into) = (Some(namespace.to_owned()), Some(into.to_owned()));
    RestoreOptions { namespace, into, users: false, ..everything() }
}

#[test]
fn a_damaged_or_missing_file_is_named_and_nothing_is_written() {
    let world = World::new();
    world.create().unwrap();
    let before = world.target.snapshot();
    let assert_rejected = |name: &str| {
        for error in [world.verify().unwrap_err(), world.restore(&everything()).unwrap_err()] {
            assert!(
                error.kind() == ErrorKind::Failed && error.to_string().contains(name),
                "{error}"
            );
        }
        assert_eq!(world.target.snapshot(), before);
    };
    for folder in [Folder::Data, Folder::Backups] {
        for name in world.store.names(folder) {
            world.store.flip_bit(folder, &name);
            assert_rejected(&name);
            world.store.flip_bit(folder, &name);
        }
    }
    let ((_, name), _) = world.store.files.lock().pop_first().unwrap();
    assert_rejected(&format!("{name} is missing"));
}

#[test]
fn a_killed_restore_continues_at_its_position() {
    at_every_operation(|world, operations| {
        world.create().unwrap();
        world.gate.kill_after(operations);
        let first = world.restore(&everything());
        let was_killed = world.gate.reset();
        if first.is_err() {
            let is_marked = !world.target.snapshot().marks.is_empty();
            assert_eq!(world.restore(&everything()).unwrap().resumed, is_marked);
            assert!(world.target.records_written.get() <= RECORDS + 2, "one file is written again");
        }
        assert_eq!(world.target.snapshot(), world.source.snapshot());
        was_killed
    });
}

#[test]
fn a_namespace_with_keys_is_rejected_before_anything_changes() {
    let world = World::new();
    world.create().unwrap();
    world.target.define_namespace(&policy("carts")).unwrap();
    world.target.set("carts", 99, "in use");
    let before = world.target.snapshot();
    assert!(world.restore(&everything()).unwrap_err().to_string().contains("'carts' is not empty"));
    assert_eq!(world.target.snapshot(), before);
}

#[test]
fn a_write_just_before_the_mark_leaves_no_namespace_closed() {
    at_every_operation(|world, operations| {
        world.create().unwrap();
        world.target.define_namespace(&policy("carts")).unwrap();
        let target = Arc::clone(&world.target);
        world.gate.after(operations, move || target.set("carts", 99, "early"));
        let is_rejected = world.restore(&everything()).is_err();
        assert!(world.target.snapshot().marks.is_empty());
        assert_eq!(world.target.records_written.get() == 0, is_rejected);
        is_rejected
    });
}

#[test]
fn one_namespace_is_restored_beside_those_in_use() {
    let world = World::new();
    world.create().unwrap();
    world.target.set("0", 99, "in use");
    assert_eq!(world.restore(&only("0", "copy")).unwrap().keys, 24);
    let contents = world.target.snapshot();
    assert_eq!(contents.records.keys().filter(|(name, _)| name == "copy").count(), 24);
    assert_eq!((contents.records.len(), &contents.policies["copy"]), (25, &policy("copy")));
    assert!(contents.users.is_empty() && contents.functions.is_empty());
    assert!(world.restore(&only("nope", "x")).unwrap_err().to_string().contains("no namespace"));
}

#[test]
fn a_rejected_key_stops_the_restore_and_only_the_same_command_continues_it() {
    let world = World::new();
    let id = world.create().unwrap().backup.id;
    let mut small = policy("small");
    small.max_pair_bytes = 1;
    world.target.define_namespace(&small).unwrap();
    let error = world.restore(&only("carts", "small")).unwrap_err().to_string();
    assert!(error.contains("rejects the key '0': too large"), "{error}");

    let error = world.restore(&only("0", "small")).unwrap_err().to_string();
    assert!(error.ends_with(&format!("--id {id} -n carts")), "{error}");
    world.target.define_namespace(&policy("small")).unwrap();
    assert!(world.restore(&only("carts", "small")).unwrap().resumed);
}

#[test]
fn an_older_backup_is_chosen_by_its_id() {
    let world = World::new();
    let (id, old) = (world.create().unwrap().backup.id, world.source.snapshot());
    world.source.set("0", 0, "new");
    world.create().unwrap();
    let unknown = world.restore(&RestoreOptions { id: Some("../x".to_owned()), ..everything() });
    assert!(unknown.unwrap_err().to_string().contains("no backup '../x'"));
    world.restore(&RestoreOptions { id: Some(id), ..everything() }).unwrap();
    assert_eq!(world.target.snapshot(), old);
}

#[test]
fn a_restore_keeps_the_mode_unless_the_operator_chooses_another() {
    let world = World::new();
    world.source.contents.lock().policies.get_mut("carts").unwrap().mode = "consistent".to_owned();
    world.create().unwrap();
    world.target.define_namespace(&policy("carts")).unwrap();
    let error = world.restore(&everything()).unwrap_err().to_string();
    assert!(error.contains("has mode=available, but the backup has mode=consistent"), "{error}");
    for (into, is_consistent) in [("new", true), ("carts", false)] {
        world.restore(&only("carts", into)).unwrap();
        let target = world.target.snapshot();
        assert_eq!(target.policies[into].is_consistent(), is_consistent);
        assert_eq!(target.records.keys().filter(|(namespace, _)| namespace == into).count(), 5);
    }
}

#[test]
fn all_the_rest_is_restored_and_the_missing_data_is_listed() {
    let options = RestoreOptions { allow_incomplete: true, ..everything() };
    at_every_operation(|world, operations| {
        world.source.set("carts", 3, &"x".repeat(2_000));
        world.kill_backup_after(1, &small_files());
        let damaged = world.store.names(Folder::Data).remove(0);
        world.create().unwrap();
        world.store.flip_bit(Folder::Data, &damaged);

        world.gate.kill_after(operations);
        let first = world.restore(&options);
        let was_killed = world.gate.reset();
        let restored = first.or_else(|_| world.restore(&options)).unwrap();
        let causes = restored.missing.causes.join("\n");
        if causes != "an earlier run has left out data, and has listed it" {
            assert!(causes.contains("the key '3'"), "{causes}");
            assert!(causes.contains(&damaged) || causes.contains("an earlier run"), "{causes}");
        }
        assert!(was_killed || restored.missing.keys == 3);
        let target = world.target.snapshot();
        assert!(!restored.is_complete() && target.marks.is_empty());
        assert_eq!(target.records.len(), RECORDS - 3);
        was_killed
    });
}

#[test]
fn a_run_that_was_overtaken_does_not_overwrite_the_writes_of_clients() {
    at_every_operation(|world, operations| {
        world.create().unwrap();
        let other = world.clone();
        world.gate.after(operations, move || {
            drop(other.restore(&everything()));
            assert!(other.target.snapshot().marks.is_empty());
            (0..24).for_each(|key| other.target.set("0", key, "client"));
        });
        drop(world.restore(&everything()));
        let has_acted = world.gate.reset();
        if has_acted {
            (0..24).for_each(|key| world.source.set("0", key, "client"));
        }
        assert_eq!(world.target.snapshot(), world.source.snapshot());
        has_acted
    });
}

/// Kills a restore when it has written this many records.
fn kill_restore_after(world: &World, records: usize, options: &RestoreOptions) {
    let target = Arc::clone(&world.target);
    world.gate.kill_when(move || target.records_written.get() >= records);
    world.restore(options).unwrap_err();
    world.gate.reset();
}

#[test]
fn a_namespace_that_has_lost_its_restored_keys_is_written_again() {
    let world = World::new();
    world.create().unwrap();
    kill_restore_after(&world, 10, &everything());
    world.target.contents.lock().records.clear();
    assert!(world.restore(&everything()).unwrap().resumed);
    assert_eq!(world.target.snapshot(), world.source.snapshot());
}

#[test]
fn a_restore_that_release_3_has_begun_is_continued() {
    let world = World::new();
    let id = world.create().unwrap().backup.id;
    kill_restore_after(&world, 10, &everything());
    for mark in world.target.contents.lock().marks.values_mut() {
        *mark = Restore { backup: Some(id.clone()), position: mark.position % (1 << 32) };
    }
    assert!(world.restore(&everything()).unwrap().resumed);
    assert_eq!(world.target.records_written.get(), RECORDS + 2);
    assert_eq!(world.target.snapshot(), world.source.snapshot());
}

#[test]
fn every_key_that_max_ttl_shortens_is_counted_even_after_a_kill() {
    let world = World::new();
    world.source.contents.lock().policies.get_mut("0").unwrap().max_ttl_ms = Some(600_000);
    world.create().unwrap();
    kill_restore_after(&world, 10, &everything());
    assert_eq!(world.restore(&everything()).unwrap().shortened, 24);
}

#[test]
fn a_prefix_or_a_key_is_restored_into_a_namespace_in_use() {
    let world = World::new();
    world.create().unwrap();
    for key in [1, 10, 29, 99] {
        world.target.set("0", key, "in use");
    }
    let select = |filter, replace| RestoreOptions { keys: Some(filter), replace, ..only("0", "0") };
    let restore = |filter, replace| world.restore(&select(filter, replace)).map(|it| it.keys);
    let value = |key: &str| {
        let at = ("0".to_owned(), fakes::position(key.as_bytes()));
        world.target.snapshot().records[&at].versions[0].value.clone()
    };
    let error = restore(KeyFilter::Prefix("2".into()), false).unwrap_err().to_string();
    assert!(error.contains("has the key '29'; add --replace"), "{error}");
    assert_eq!(restore(KeyFilter::Key("2".into()), false), Ok(1));
    assert_eq!(restore(KeyFilter::Prefix("2".into()), true), Ok(5));
    assert_eq!(restore(KeyFilter::Key("1".into()), true), Ok(1));
    assert!(
        restore(KeyFilter::Key("99".into()), true).unwrap_err().to_string().contains("no such key")
    );
    assert_eq!(["1", "23", "10", "29", "99"].map(value), ["0", "0", "in use", "in use", "in use"]);
    assert_eq!(world.target.snapshot().records.len(), 4 + 5);
}
