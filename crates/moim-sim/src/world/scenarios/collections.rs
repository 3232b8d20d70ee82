//! Tests of the rules of collections that random runs seldom need. Each scenario must pass, and must
//! fail when its rule is switched off.

use moim_core::quorum::Level;
use moim_node::options::Mutation;

use super::{SECOND_US, founded_with, wait};
use crate::collection::{Change, Layout};
use crate::history::{Call, Key, Operation, Use};
use crate::profile::Profile;
use crate::workload::Intention;
use crate::world::World;

fn key() -> Key {
    Key::strict(Use::Collection(Layout::Set), "k")
}

/// Makes a request that must succeed, with this level for reads and writes.
fn ask(world: &mut World, node: usize, call: Call, level: u8) -> Operation {
    let level = Some(Level::Count(level));
    let done =
        world.ask_and_wait(Intention { r: level, w: level, ..Intention::new(key(), node, call) });
    assert!(!done.has_failed(), "{done}");
    done
}

/// Returns the merged elements of all copies.
fn elements(world: &mut World) -> Vec<u64> {
    assert!(world.run_until(60 * SECOND_US, World::is_ready));
    wait(world, SECOND_US);
    ask(world, 0, Call::Change(Change::Get), 3).elements().unwrap().to_vec()
}

/// Returns the owners that store anything for the key.
fn holders(world: &World) -> Vec<usize> {
    let copies = world.copies_of(&key(), "k").into_iter();
    copies.filter_map(|(node, held)| held.map(|_| node)).collect()
}

/// Lets two owners forget the dead key while the third is down. Then starts a new life of the key with element 2, and
/// brings the third owner back.
fn write_after_two_have_forgotten(world: &mut World) -> Vec<u64> {
    wait(world, SECOND_US);
    assert!(world.run_until(200 * SECOND_US, |world| holders(world).len() == 1));
    let last = holders(world)[0];
    world.crash_now(last, true);
    wait(world, 4 * SECOND_US);
    ask(world, usize::from(last == 0), Call::Change(Change::Add(2)), 2);
    world.start(last);
    elements(world)
}

#[test]
fn a_new_collection_outranks_a_deletion_that_its_writer_has_forgotten() {
    let play = |mutation| {
        let mut world = founded_with(1, Profile::Calm, mutation);
        ask(&mut world, 0, Call::Change(Change::Add(1)), 3);
        ask(&mut world, 0, Call::Delete { covers: None }, 3);
        write_after_two_have_forgotten(&mut world)
    };
    assert_eq!(play(None), [2]);
    assert_eq!(play(Some(Mutation::RevisionsOfNothingFirst)), []);
}

#[test]
fn a_new_collection_does_not_inherit_the_deadline_of_a_forgotten_one() {
    let play = |mutation| {
        let mut world = founded_with(1, Profile::Calm, mutation);
        let deadline_ms = world.wall_ms(0) + 500;
        // An empty collection keeps its deadline, and compaction does not shrink it.
        for change in [Change::Open(1, deadline_ms), Change::Remove(1)] {
            ask(&mut world, 0, Call::Change(change), 3);
        }
        write_after_two_have_forgotten(&mut world)
    };
    assert_eq!(play(None), [2]);
    assert_eq!(play(Some(Mutation::CompleteUnrecorded)), []);
}

#[test]
fn a_write_that_misses_its_nodes_previous_write_does_not_remove_it() {
    let play = |mutation| {
        let mut world = founded_with(1, Profile::Calm, mutation);
        let (first, _) = world.copies_of(&key(), "k").remove(0);
        ask(&mut world, first, Call::Change(Change::Add(1)), 3);
        // The first owner serves the key, but its own disk rejects the write.
        world.servers[first].room.low = true;
        world.tell_room(first);
        ask(&mut world, first, Call::Change(Change::Add(2)), 2);
        world.cut_off(first, 3 * SECOND_US);
        world.servers[first].room.low = false;
        world.tell_room(first);
        let blind = ask(&mut world, first, Call::Change(Change::Add(3)), 1);
        assert_eq!(blind.elements(), Some(&[1][..]));
        wait(&mut world, 5 * SECOND_US);
        elements(&mut world)
    };
    assert_eq!(play(None), [1, 2, 3]);
    assert_eq!(play(Some(Mutation::EpochAlwaysContinued)), [1, 3]);
}
