//! Checks of a backup that are interrupted and continued.

use std::path::Path;

use super::*;
use crate::backup::manifest::Manifest;

/// Runs a check, and kills it after this many operations.
fn check(world: &World, state: &Path, restart: bool, operations: usize) -> Result<(), ErrorKind> {
    let options = VerifyOptions {
        state_directory: Some(state.to_owned()),
        restart,
        ..VerifyOptions::default()
    };
    world.gate.kill_after(operations);
    let result = verify(&world.store.place(), &options, &Job::default());
    world.gate.reset();
    result.map(drop).map_err(|error| error.kind())
}

#[test]
fn short_runs_finish_a_check_together() {
    let (world, state) = (World::new(), tempfile::tempdir().unwrap());
    let files = world.create().unwrap().backup.files;
    let runs = || (1..files).find(|_| check(&world, state.path(), false, 6).is_ok()).unwrap();
    let first = runs();
    assert!(first > 2);
    assert_eq!(runs(), first, "a finished check is not continued");
}

#[test]
fn a_check_skips_no_file_that_was_damaged_or_has_changed() {
    for case in ["damaged before", "rewritten", "removed", "long pause", "restart"] {
        let (world, state) = (World::new(), tempfile::tempdir().unwrap());
        world.create().unwrap();
        let manifest = Manifest::named_or_newest(&world.store.place(), None).unwrap();
        let first = (Folder::Data, manifest.files().next().unwrap().sha256.clone());
        if case == "damaged before" {
            world.store.flip_bit(first.0, &first.1);
        }
        assert_eq!(check(&world, state.path(), false, 8), Err(ErrorKind::Unavailable));
        if case != "damaged before" {
            world.store.flip_bit(first.0, &first.1);
        }
        match case {
            "rewritten" => world.store.files.lock().get_mut(&first).unwrap().1 += 1,
            "removed" => drop(world.store.files.lock().remove(&first)),
            "long pause" => world.store.age_by_hours(2),
            _ => {}
        }
        assert_eq!(
            check(&world, state.path(), case == "restart", usize::MAX),
            Err(ErrorKind::Failed),
            "{case}"
        );
    }
}
