//! The round trips and the bytes that requests cost between regions.

use moim_core::NamespaceId;

use super::{SECOND_US, SESSION_BYTES, founded, poll, wait};

#[test]
fn a_session_crosses_once_for_each_remote_region() {
    for regions in [2, 3] {
        let mut world = founded(regions);
        world.set_bandwidth(10_000_000);
        let cost = world.wan_cost(|world| {
            world.write_sessions(0, 0..300, 2_000);
            let has_all = |world: &super::World| {
                (0..regions).all(|it| world.sessions_in(it.into(), 0..300) == 300)
            };
            assert!(poll(world, 3, has_all));
        });
        let once = u64::from(regions - 1) * 300 * SESSION_BYTES;
        assert!((once..once * 13 / 10).contains(&cost.bytes), "{cost:?}");
        assert!(cost.longest_wait_ms < 100, "{cost:?}");
    }
}

#[test]
fn a_region_serves_during_a_cut_and_the_other_one_catches_up() {
    let mut world = founded(2);
    world.cut_regions();
    world.write_sessions(0, 0..50, 1_000);
    wait(&mut world, SECOND_US);
    assert_eq!([0, 1].map(|region| world.sessions_in(region, 0..50)), [50, 0]);
    world.heal_regions();
    assert!(poll(&mut world, 15, |world| world.sessions_in(1, 0..50) == 50));
}

#[test]
fn listings_stay_in_their_region() {
    let mut world = founded(2);
    world.write_sessions(0, 0..5, 1_000);
    let client = world.connect(0, NamespaceId(0)).unwrap();
    for command in ["scan 0", "dbsize"] {
        let cost = world.wan_cost(|world| assert!(!world.call(&client, &[command])[0].is_error()));
        assert_eq!(cost.trips, 0, "{command}");
    }
}
