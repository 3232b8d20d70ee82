//! Tests of the rules of collections that random runs seldom need. Each scenario must pass, and must
//! fail when its rule is switched off.

use moim_core::object::{JoinResult, Object};
use moim_core::quorum::Level;
use moim_protocol::mutations::Mutation;

use super::{SECOND_US, founded_merging, founded_with, wait};
use crate::collection::{Change, Layout};
use crate::history::{Call, Key, Operation, Use};
use crate::profile::Profile;
use crate::workload::Intention;
use crate::world::World;
use crate::world::disk::Disk;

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
        let mut world = founded_merging(mutation);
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

/// Gives the key element 1 and a deadline, and then cuts its first owner off until after that deadline. Returns that
/// owner and another one.
fn split_before_deadline(world: &mut World, ttl_ms: u64) -> (usize, usize) {
    let owners = world.copies_of(&key(), "k");
    let deadline_ms = world.wall_ms(0) + ttl_ms;
    ask(world, 0, Call::Change(Change::Open(1, deadline_ms)), 3);
    world.cut_off(owners[0].0, 8 * SECOND_US);
    (owners[0].0, owners[1].0)
}

#[test]
fn a_write_to_an_expired_collection_also_deletes_the_elements_that_it_has_not_seen() {
    let play = |mutation| {
        let mut world = founded_merging(mutation);
        let (alone, other) = split_before_deadline(&mut world, 5_000);
        ask(&mut world, alone, Call::Change(Change::Add(2)), 1);
        wait(&mut world, 5 * SECOND_US);
        ask(&mut world, other, Call::Change(Change::Add(3)), 2);
        wait(&mut world, 4 * SECOND_US);
        elements(&mut world)
    };
    assert_eq!(play(None), [3]);
    assert_eq!(play(Some(Mutation::ExpiredElementsRemoved)), [2, 3]);
}

#[test]
fn both_sides_of_a_split_can_write_to_an_expired_collection() {
    let play = |mutation| {
        let mut world = founded_with(1, Profile::Calm, mutation);
        let (alone, other) = split_before_deadline(&mut world, 5_000);
        wait(&mut world, 5 * SECOND_US);
        ask(&mut world, alone, Call::Change(Change::Add(2)), 1);
        ask(&mut world, other, Call::Change(Change::Add(3)), 2);
        wait(&mut world, 4 * SECOND_US);
        elements(&mut world)
    };
    assert_eq!(play(None), [2, 3]);
    assert_eq!(play(Some(Mutation::RestartStampedLate)), [3]);
}

#[test]
fn a_fallback_that_reaches_no_owner_does_not_begin_a_collection() {
    // Returns whether the fallback acknowledges the element, and whether the element is there after healing.
    let play = |mutation| {
        let mut world = founded_with(1, Profile::StandIns, mutation);
        let key = Key { sloppy: true, ..key() };
        let ask = |world: &mut World, node, call, level| {
            let level = Some(Level::Count(level));
            let intention = Intention::new(key.clone(), node, call);
            world.ask_and_wait(Intention { r: level, w: level, ..intention })
        };
        assert!(!ask(&mut world, 0, Call::Delete { covers: None }, 3).has_failed());
        let owners = world.copies_of(&key, "k");
        let fallback = (0..world.servers.len())
            .find(|node| owners.iter().all(|(owner, _)| owner != node))
            .unwrap();
        world.cut_off(fallback, 8 * SECOND_US);
        wait(&mut world, 5 * SECOND_US);
        let added = ask(&mut world, fallback, Call::Change(Change::Add(1)), 1);
        wait(&mut world, 4 * SECOND_US);
        assert!(world.run_until(60 * SECOND_US, |world| world.is_ready() && world.owed() == 0));
        let read = ask(&mut world, 0, Call::Change(Change::Get), 3);
        (!added.has_failed(), read.elements().unwrap() == [1])
    };
    assert_eq!(play(None), (false, false));
    assert_eq!(play(Some(Mutation::FallbacksKnowAbsence)), (true, true));
}

#[test]
fn a_refilled_owner_writes_above_the_deletions_that_its_sources_have_forgotten() {
    // Returns the result of joining the old deletion into the new collection, as an owner that still holds it would.
    let play = |mutation| {
        let mut world = founded_with(1, Profile::Calm, mutation);
        ask(&mut world, 0, Call::Delete { covers: None }, 3);
        let (first, deletion) = world.copies_of(&key(), "k").remove(0);
        assert!(world.run_until(200 * SECOND_US, |world| holders(world).is_empty()));
        world.crash_now(first, false);
        world.servers[first].disk.replace(Disk::default());
        world.start(first);
        assert!(world.run_until(60 * SECOND_US, World::is_ready));
        world.cut_off(first, 8 * SECOND_US);
        wait(&mut world, 2 * SECOND_US);
        ask(&mut world, first, Call::Change(Change::Add(1)), 1);
        let written: Object = world.copies_of(&key(), "k").remove(0).1.unwrap();
        written.join(&deletion.unwrap()).unwrap()
    };
    assert!(matches!(play(None), JoinResult::Merged(both) if both.collection(0).is_some()));
    assert_eq!(play(Some(Mutation::CompleteNotInherited)), JoinResult::Incoming);
}

#[test]
#[ignore = "slow"]
fn an_owner_that_has_forgotten_an_expired_key_takes_the_refreshed_key_whole() {
    let play = |mutation| {
        let mut world = founded_with(1, Profile::Calm, mutation);
        let owners = world.copies_of(&key(), "k");
        let (first, away) = (owners[0].0, owners[2].0);
        let deadline_ms = world.wall_ms(0) + 210_000;
        ask(&mut world, 0, Call::Change(Change::Open(1, deadline_ms)), 3);
        // The write becomes stable, so the owner may forget the key once it has expired.
        wait(&mut world, 200 * SECOND_US);
        world.cut_off(away, 600 * SECOND_US);
        ask(&mut world, first, Call::Change(Change::Refresh(0)), 2);
        assert!(world.run_until(500 * SECOND_US, |world| !holders(world).contains(&away)));
        world.heal_all();
        assert!(world.run_until(60 * SECOND_US, |world| holders(world).contains(&away)));
        elements(&mut world)
    };
    // An owner of release 3 forgets this early. So does any owner in a namespace with a maximum TTL.
    assert_eq!(play(Some(Mutation::ExpiredForgottenEarly)), [1]);
    assert_eq!(play(Some(Mutation::ForgottenByElement)), []);
}

#[test]
#[ignore = "slow"]
fn a_write_after_the_deadline_does_not_strip_a_key_that_the_other_side_has_refreshed() {
    let play = |mutation| {
        let mut world = founded_with(1, Profile::Calm, mutation);
        let owners = world.copies_of(&key(), "k");
        let (first, away) = (owners[0].0, owners[2].0);
        let deadline_ms = world.wall_ms(0) + 210_000;
        ask(&mut world, 0, Call::Change(Change::Open(1, deadline_ms)), 3);
        wait(&mut world, 200 * SECOND_US);
        world.cut_off(away, 600 * SECOND_US);
        ask(&mut world, first, Call::Change(Change::Refresh(0)), 2);
        wait(&mut world, 120 * SECOND_US);
        ask(&mut world, away, Call::Change(Change::Add(2)), 1);
        world.heal_all();
        wait(&mut world, 10 * SECOND_US);
        elements(&mut world)
    };
    assert_eq!(play(None), [1, 2]);
    assert_eq!(play(Some(Mutation::ExpiredForgottenEarly)), [2]);
    assert_eq!(play(Some(Mutation::HistoryUnrecorded)), [2]);
}
