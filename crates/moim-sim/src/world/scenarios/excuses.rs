//! Tests of the simulator's own rules: which errors it excuses, and which faults it may inject.

use super::{SECOND_US, founded_with_spare, poll, wait};
use crate::world::World;
use crate::world::server::Part;

#[test]
fn a_dispute_about_the_time_excuses_errors_until_it_ends() {
    let mut world = founded_with_spare(1, 3);
    (0..3).for_each(|node| world.crash_now(node, false));
    let start_us = world.now_us;
    world.plan.clocks[1].0 = 1_000;
    world.servers[1].clock.set(start_us, 1_000);
    (0..2).for_each(|node| world.start(node));
    wait(&mut world, 6 * SECOND_US);
    assert!(world.stirred_us >= start_us + 3 * SECOND_US);
    assert!(world.may_reject_held((1, start_us)), "this node has taken the earlier time");
    assert!(!world.may_reject_held((0, start_us)) && !world.may_reject_held((1, world.now_us)));
}

#[test]
fn the_lost_disk_of_a_leaver_counts_until_the_members_have_dropped_it() {
    let mut world = founded_with_spare(1, 3);
    world.join();
    assert!(poll(&mut world, 60, |it| it.is_ready() && it.members().len() == 4));
    world.crash_now(3, true);
    world.replace_disk(3, false);
    world.failed_copies.insert(3);
    world.leaves(3);
    wait(&mut world, 5 * SECOND_US);
    assert!(world.failed_copies.contains(&3));
    world.ask_to_remove(3);
    assert!(poll(&mut world, 60, |it: &World| it.servers[3].part == Part::Spare));
    assert!(world.failed_copies.is_empty());
}
