//! Restores a key whose parts are in several files.

use moim_api::record::{Part, ValueType};

use super::*;

fn back_up_parts(world: &World, part_bytes: usize, expires_ms: u64) {
    let first =
        KeyRecord::new("77".into(), ValueType::List, vec![0; part_bytes].into(), expires_ms);
    let part = Some(Part { token: 77, index: 0, is_last: false });
    world.source.write("0", KeyRecord { part, ..first });
    world.create().unwrap();
}

fn only_the_key() -> RestoreOptions {
    RestoreOptions {
        namespace: Some("0".into()),
        keys: Some(KeyFilter::Key("77".into())),
        allow_incomplete: true,
        ..RestoreOptions::default()
    }
}

#[test]
fn a_key_that_expires_during_a_restore_gets_all_its_parts_or_none() {
    let parts_written = |operations| {
        let world = World::new();
        back_up_parts(&world, 1, world.gate.now_ms() + 60_000);
        let store = world.store.clone();
        world.gate.after(operations, move || store.age_by_hours(1));
        world.restore(&only_the_key()).unwrap();
        world.target.records_written.get()
    };
    let mut counts: Vec<usize> = (0..50).map(parts_written).collect();
    counts.dedup();
    assert_eq!(counts, [0, 3]);
}

#[test]
fn a_key_is_missing_if_only_its_first_part_is_rejected() {
    let world = World::new();
    back_up_parts(&world, 2_000, 0);
    assert_eq!(world.restore(&only_the_key()).unwrap().missing.keys, 1);
    assert!(world.target.snapshot().records.is_empty());
}
