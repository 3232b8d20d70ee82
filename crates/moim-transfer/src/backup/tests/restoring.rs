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
    let ((_, name), _) = world.store.files.borrow_mut().pop_first().unwrap();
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
        let target = Rc::clone(&world.target);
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
    world.source.contents.borrow_mut().policies.get_mut("carts").unwrap().mode =
        "consistent".to_owned();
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
