//! A collection of up to 16 KiB stays whole until it gets repeated small writes.

use moim_core::object::Object;
use moim_storage::Family;

use super::lifetimes::three;
use super::{SECOND_US, wait};
use crate::world::World;

/// Sets this many fields of 1,000 bytes. Returns the number of owners that then store a stub.
fn stubs_after_write(world: &mut World, key: &str, fields: usize) -> usize {
    let client = world.connect(0, world.policy_at(0, "0").unwrap().id()).unwrap();
    let pairs: Vec<_> = (0..fields).map(|it| format!("f{it} {:01000}", world.now_us())).collect();
    assert!(!world.call(&client, &[format!("hset {key} {}", pairs.join(" "))])[0].is_error());
    wait(world, SECOND_US / 2);
    let records = world.servers.iter().flat_map(|server| server.disk.all(Family::Data));
    let copies = records.filter(|(name, _)| name.ends_with(key.as_bytes()));
    copies.filter(|(_, it)| Object::decode(it.clone()).unwrap().large().is_some()).count()
}

#[test]
fn only_repeated_small_writes_make_a_medium_collection_large() {
    let world = &mut three(None);
    for _ in 0..6 {
        assert_eq!(stubs_after_write(world, "medium", 10), 0, "a write of all fields");
    }
    for _ in 0..5 {
        assert_eq!(stubs_after_write(world, "medium", 1), 0, "a rare small write");
        wait(world, 10 * SECOND_US);
    }
    assert_eq!([1; 4].map(|fields| stubs_after_write(world, "medium", fields)), [0, 0, 0, 3]);
    wait(world, 10 * SECOND_US);
    assert_eq!(stubs_after_write(world, "medium", 1), 3, "it keeps its deltas");
    assert_eq!(stubs_after_write(world, "larger", 17), 3);
}
