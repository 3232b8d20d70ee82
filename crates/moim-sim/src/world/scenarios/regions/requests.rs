//! The round trips and the bytes that requests cost between regions.

use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_core::ring::Copies;
use moim_protocol::namespace::{Conflict, Namespace, Namespaces};

use super::{SECOND_US, SESSION_BYTES, founded, planned, poll, started, wait};
use crate::world::World;

#[test]
fn a_session_crosses_once_for_each_remote_region() {
    for regions in [2, 3] {
        let mut world = founded(regions);
        world.set_bandwidth(10_000_000);
        let cost = world.wan_cost(|world| {
            world.write_sessions(0, 0..300, 2_000);
            let has_all =
                |world: &World| (0..regions).all(|it| world.sessions_in(it.into(), 0..300) == 300);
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

/// Returns the fewest and the most trips of a read, a write and an update over all regions. `w` is
/// the write level of the requests.
fn trips(regions: u8, policy: &Namespace, w: Option<Level>) -> [(u64, u64); 3] {
    let mut world = planned(regions, |_| {});
    world.common.namespaces = Namespaces::new(policy, Vec::new()).unwrap();
    let mut world = started(world);
    // Each request has its own key in one slot, because a second write would make a sibling.
    let with_key =
        |command: &str, world: &World| command.replace('#', &format!("{{k}}{}", world.now_us));
    ["get #", "set # 1", "incr #"].map(|command| {
        let through = |node| {
            let client = world.connect(node, NamespaceId(0)).unwrap();
            client.set_write_level(w);
            // The first request may have to elect a leader.
            world.call(&client, &[with_key(command, &world)]);
            wait(&mut world, SECOND_US / 2);
            let cost = world.wan_cost(|world| {
                let replies = world.call(&client, &[with_key(command, world)]);
                assert!(!replies[0].is_error(), "{command}: {replies:?}");
            });
            cost.trips
        };
        let mut trips: Vec<_> = (0..regions.into()).map(through).collect();
        trips.sort_unstable();
        (trips[0], trips[trips.len() - 1])
    })
}

#[test]
fn each_level_keeps_its_round_trips() {
    use Level::{EachQuorum, LocalQuorum, Quorum};
    let policy = |copies: &[u64], r, w| {
        let regions = copies.iter().enumerate().map(|(at, &n)| (format!("dc{at}"), n));
        Namespace { n: Copies::within(regions).unwrap(), r, w, ..Namespace::new("0") }
    };
    let local = policy(&[3, 3], LocalQuorum, LocalQuorum);
    let consistent = |copies| policy(copies, Quorum, Quorum).consistent();
    for (regions, policy, w, budgets) in [
        (2, local.clone(), None, [(0, 0); 3]),
        (2, Namespace { conflict: Conflict::Siblings, ..local.clone() }, None, [(0, 0); 3]),
        (2, local, Some(EachQuorum), [(0, 0), (1, 1), (1, 1)]),
        (2, consistent(&[3]), None, [(0, 1); 3]),
        (3, consistent(&[1, 1, 1]), None, [(1, 2); 3]),
        (3, policy(&[1, 1, 1], Quorum, Quorum), None, [(1, 1), (1, 1), (1, 2)]),
        (2, policy(&[3, 3], Quorum, Quorum), None, [(1, 1), (1, 1), (3, 4)]),
        (2, policy(&[3, 3], LocalQuorum, EachQuorum), None, [(0, 0), (1, 1), (4, 5)]),
    ] {
        let taken = trips(regions, &policy, w);
        let fits = taken.iter().zip(budgets).all(|(it, most)| it.0 <= most.0 && it.1 <= most.1);
        assert!(fits, "{taken:?} trips at {w:?} in {policy:?}");
    }
}

#[test]
fn an_idle_cluster_sends_little() {
    let cost = founded(2).wan_cost(|world| wait(world, 10 * SECOND_US));
    assert!(cost.bytes <= 10 * 12_000, "{cost:?}");
}

#[test]
fn a_deletion_wins_over_a_concurrent_refresh_in_another_region() {
    let mut world = founded(2);
    let clients = [0, 1].map(|node| world.connect(node, NamespaceId(0)).unwrap());
    for (create, refresh) in
        [("set k v", "expire k 999"), ("set k v", "getex k ex 999"), ("hset k a 1", "hset k b 2")]
    {
        world.call(&clients[0], &[create, "expire k 99"]);
        wait(&mut world, SECOND_US);
        assert_eq!(world.call(&clients[0], &["del k"])[0].integer(), Some(1));
        assert_eq!(world.call(&clients[1], &[refresh, "exists k"])[1].integer(), Some(1));
        wait(&mut world, SECOND_US);
        for client in &clients {
            assert_eq!(world.call(client, &["exists k"])[0].integer(), Some(0), "{refresh}");
        }
    }
}
