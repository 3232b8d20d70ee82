use super::*;

#[test]
fn a_backup_restores_keys_policies_scripts_functions_and_users() {
    let world = World::new();
    let backup = world.create().unwrap().backup;
    assert_eq!((backup.keys, backup.complete), (29, true));
    assert_eq!(backup.namespaces, ["0", "carts"]);
    assert_eq!(world.source.reported_ms.get(), Some(backup.started_ms));
    assert!(world.store.names(Folder::Runs).is_empty());
    assert_eq!(world.verify(), Ok(backup));
    world.assert_backup_equals_source();
}

#[test]
fn a_killed_backup_continues_after_its_last_file() {
    at_every_operation(|world, operations| {
        world.gate.kill_after(operations);
        let first = world.create();
        let was_killed = world.gate.reset();
        if first.is_err() {
            let has_files = !world.store.names(Folder::Data).is_empty();
            assert_eq!(world.create().unwrap().resumed, has_files);
            assert!(world.source.records_read.get() <= RECORDS + 2, "only one page is read again");
        }
        let listing = world.list();
        assert_eq!((listing.backups.len(), listing.unfinished.len()), (1, 0));
        world.assert_backup_equals_source();
        was_killed
    });
}

#[test]
fn a_continued_backup_has_the_writes_since_the_interruption() {
    at_every_operation(|world, operations| {
        world.gate.kill_after(operations);
        drop(world.create());
        let was_killed = world.gate.reset();
        world.source.set("0", 0, "new");
        world.source.write("0", KeyRecord::deletion("7".into()));
        world.create().unwrap();
        world.assert_backup_equals_source();
        was_killed
    });
}

#[test]
fn a_backup_that_may_be_stale_keeps_changed_files_and_the_first_start_time() {
    let world = World::new();
    let before = world.source.snapshot();
    world.kill_backup_after(2, &small_files());
    let killed_ms = world.gate.now_ms();
    world.source.set("0", 0, "new");
    let created = world.create_with(&CreateOptions { allow_stale: true, ..small_files() }).unwrap();
    assert!(created.resumed && created.backup.started_ms < killed_ms);
    assert_eq!(world.source.reported_ms.get(), Some(created.backup.started_ms));
    assert_eq!(world.contents_of_backup(), before);
    world.create().unwrap();
    world.assert_backup_equals_source();
}

#[test]
fn a_stale_backup_has_the_start_time_of_the_oldest_run_whose_files_it_keeps() {
    let world = World::new();
    world.kill_backup_after(2, &small_files());
    let killed_ms = world.gate.now_ms();
    world.store.age_by_hours(1);
    let (store, journal_files) = (world.store.clone(), world.store.names(Folder::Runs).len());
    world.gate.kill_when(move || store.names(Folder::Runs).len() > journal_files);
    world.create().unwrap_err();
    world.gate.reset();
    let created = world.create_with(&CreateOptions { allow_stale: true, ..small_files() }).unwrap();
    assert!(created.resumed && created.backup.started_ms < killed_ms);
}

#[test]
fn a_backup_that_was_suspended_for_a_day_gives_up() {
    let world = World::new();
    let store = world.store.clone();
    world.gate.after(30, move || store.age_by_hours(25));
    assert!(world.create().unwrap_err().to_string().contains("no progress for a day"));
    assert!(world.list().backups.is_empty());
}

#[test]
fn a_backup_that_only_reads_files_for_days_does_not_give_up() {
    let world = World::new();
    world.create().unwrap();
    let store = world.store.clone();
    // Each operation takes two hours.
    world.gate.kill_when(move || {
        store.age_by_hours(2);
        false
    });
    world.create_with(&CreateOptions { verify: true, ..small_files() }).unwrap();
}

#[test]
fn a_verifying_backup_is_not_finished_with_a_damaged_file() {
    let (world, options) = (World::new(), CreateOptions { verify: true, ..small_files() });
    let store = world.store.clone();
    world.gate.after(30, move || store.flip_bit(Folder::Data, &store.names(Folder::Data)[0]));
    assert!(world.create_with(&options).unwrap_err().to_string().contains("1 bad file"));
    assert!(world.list().backups.is_empty() && world.source.reported_ms.get().is_none());
    assert!(world.create_with(&options).unwrap().verified);
    world.assert_backup_equals_source();
}

#[test]
fn a_user_who_cannot_read_the_users_backs_up_only_keys() {
    let world = World::new();
    world.source.forbids_users.set(true);
    assert!(world.create().unwrap_err().to_string().contains("--keys-only"));
    assert!(world.store.files.lock().is_empty());
    let backup =
        world.create_with(&CreateOptions { keys_only: true, ..small_files() }).unwrap().backup;
    assert_eq!((backup.keys, backup.keys_only), (29, true));
}

#[test]
fn the_keys_of_a_backup_are_listed_without_a_cluster() {
    let world = World::new();
    world.create().unwrap();
    let (options, mut listed) =
        (KeysOptions { prefix: b"2".to_vec(), ..KeysOptions::default() }, Vec::new());
    let each = |namespace: &str, records: &[KeyRecord]| {
        listed.extend(records.iter().map(|it| format!("{namespace}/{}", it.key.escape_ascii())));
        Ok(())
    };
    keys(&world.store.place(), &options, &Job::default(), each).unwrap();
    listed.sort();
    assert_eq!(listed, ["0/2", "0/20", "0/21", "0/22", "0/23", "carts/2"]);
}

#[test]
fn an_old_run_is_not_continued() {
    let world = World::new();
    world.kill_backup_after(2, &small_files());
    world.store.age_by_hours(13);
    world.source.set("0", 0, "new");
    assert!(!world.create().unwrap().resumed);
    world.assert_backup_equals_source();
}

#[test]
fn only_changed_segments_are_read_again() {
    let world = World::new();
    let first = world.create().unwrap().backup;
    world.source.set("0", 0, "new");
    world.source.records_read.set(0);
    let second = world.create().unwrap();
    assert_eq!(world.source.records_read.get(), 12 + 1, "half of namespace 0, and the script");
    assert_eq!(second.reused_files, first.files - 1);
    assert_eq!(world.store.names(Folder::Data).len(), first.files + 1);
    world.assert_backup_equals_source();
}

#[test]
fn a_change_during_a_backup_never_leaves_a_stale_segment_in_the_next() {
    for later_value in ["during", "0"] {
        at_every_operation(|world, operations| {
            let source = Arc::clone(&world.source);
            world.gate.after(operations, move || source.set("0", 1, "during"));
            world.create().unwrap();
            let has_acted = world.gate.reset();
            // The value "0" gives the range its first fingerprint again.
            world.source.set("0", 1, later_value);
            world.create().unwrap();
            world.assert_backup_equals_source();
            has_acted
        });
    }
}

#[test]
fn a_key_that_existed_only_during_a_backup_is_not_in_the_next() {
    // Without an expired value, the number of values reveals the key even if its clock is behind.
    for (expired_values, written_ms) in [(0, 0), (1, u64::MAX)] {
        at_every_operation(|world, operations| {
            let (source, before) = (Arc::clone(&world.source), world.source.snapshot());
            source.expired_values.set(expired_values);
            world.gate.after(operations, move || source.set_briefly(800, written_ms, 5));
            world.create().unwrap();
            if !world.gate.reset() {
                return false;
            }
            world.create().unwrap();
            assert_eq!(world.contents_of_backup(), before);
            true
        });
    }
}

#[test]
fn a_new_backup_does_not_inherit_damage() {
    let world = World::new();
    world.create().unwrap();
    for folder in [Folder::Data, Folder::Backups] {
        for name in world.store.names(folder) {
            world.store.flip_bit(folder, &name);
        }
        world.create().unwrap();
        world.assert_backup_equals_source();
    }
    assert_eq!(world.list().damaged.len(), 2);
}

#[test]
fn a_backup_without_a_quorum_needs_the_flag_and_is_not_reported() {
    let world = World::new();
    world.source.lacks_quorum.set(true);
    assert_eq!(world.create().unwrap_err().kind(), ErrorKind::Unavailable);
    let options = CreateOptions { allow_incomplete: true, ..small_files() };
    assert!(!world.create_with(&options).unwrap().backup.complete);
    assert_eq!(world.source.reported_ms.get(), None);

    world.source.set("0", 0, "new");
    world.kill_backup_after(1, &options);
    world.source.lacks_quorum.set(false);
    let strict = world.create().unwrap();
    assert!(strict.resumed && strict.backup.complete);
}

#[test]
fn missing_and_half_restored_namespaces_are_rejected() {
    let world = World::new();
    let only = |name: &str| CreateOptions { namespace: Some(name.to_owned()), ..small_files() };
    assert!(world.create_with(&only("nope")).unwrap_err().to_string().contains("no namespace"));
    let mark = Restore { backup: Some("other".to_owned()), position: 0 };
    world.source.set_restore_mark("1", &mark, None).unwrap();
    assert!(world.create().unwrap_err().to_string().contains("'1' is being restored"));
    assert!(world.store.files.lock().is_empty());
    assert_eq!(world.create_with(&only("carts")).unwrap().backup.keys, 5);
}
