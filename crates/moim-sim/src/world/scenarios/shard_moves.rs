//! A server loses its disk while partitions move between its own shards.

use moim_protocol::Input;
use moim_protocol::membership::Change;

use super::{SECOND_US, Value, plan_in_shards, poll, put, read, wait};
use crate::plan::Plan;
use crate::world::World;
use crate::world::disk::Disk;
use crate::world::kinds::Kind;

#[test]
fn the_only_copy_of_a_region_is_refilled_without_an_operator() {
    let (settings, plan) = plan_in_shards(1, 3, 2);
    let world = &mut World::with_plan(&settings, Plan { by_centre: [1, 1, 1], ..plan });
    assert!(poll(world, 60, World::is_ready), "{}", world.unready());
    put(world, 2, 7, None);
    let links = world.all_links();
    let filter = world.network.filter(links, Kind::Moving);
    world.hand(2, Input::ChangeRing(Change::Weight(world.servers[0].id(), 20)));
    wait(world, 5 * SECOND_US);
    assert!(world.nodes().all(|node| node.record().is_some_and(|it| it.next.is_some())));
    for shard in 0..2 {
        world.crash_now(shard, false);
        world.servers[shard].disk.replace(Disk::default());
    }
    (0..2).for_each(|shard| world.start(shard));
    wait(world, 5 * SECOND_US);
    world.network.unfilter(filter);
    assert!(poll(world, 60, World::is_ready), "{}", world.unready());
    assert_eq!(read(world, 0), [Value(7)]);
}
