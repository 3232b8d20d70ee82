//! Tests of the rules of counters and of the ids of streams. Each scenario must pass, and must fail
//! when its rule is switched off.

use moim_commands::OwnedArguments;
use moim_commands::program::{Code, ProgramResult};
use moim_core::quorum::Level;
use moim_protocol::Outcome;
use moim_protocol::api::Action;
use moim_protocol::mutations::Mutation;
use moim_protocol::program::Program;

use super::{SECOND_US, founded_merging, founded_with, wait};
use crate::history::{Key, Use};
use crate::profile::Profile;
use crate::step::text_of;
use crate::world::World;

fn key() -> Key {
    Key::strict(Use::Register, "k")
}

/// Runs a command on the key `k`, with this level for reads and writes, and returns its reply.
fn run(world: &mut World, node: usize, command: &str, level: u8) -> String {
    let code = Code::single(OwnedArguments::gather(command.split(' ').map(str::as_bytes)));
    let (action, level) = (Action::Run(Box::new(Program::of(code, []))), Some(Level::Count(level)));
    match world.look_at(node, &key(), action, (level, level)) {
        Some(Outcome::Ran(ProgramResult::Done { reply, .. })) => {
            text_of(reply.as_bytes()).unwrap_or_default().escape_ascii().to_string()
        }
        failed => panic!("{command}: {failed:?}"),
    }
}

/// Runs a command on all copies, once the network has healed.
fn run_after_healing(world: &mut World, command: &str) -> String {
    world.heal_all();
    assert!(world.run_until(60 * SECOND_US, World::is_ready));
    wait(world, 3 * SECOND_US);
    run(world, 0, command, 3)
}

/// Runs commands on all copies, and then on each side of a split. Returns the reply to `last` after healing.
fn split(mutation: Option<Mutation>, before: &[&str], sides: [&[&str]; 2], last: &str) -> String {
    let mut world = founded_with(1, Profile::Calm, mutation);
    let owners = world.copies_of(&key(), "k");
    for command in before {
        run(&mut world, 0, command, 3);
    }
    world.cut_off(owners[0].0, 60 * SECOND_US);
    wait(&mut world, 5 * SECOND_US);
    for ((commands, (node, _)), level) in sides.into_iter().zip(owners).zip([1, 2]) {
        for command in commands {
            run(&mut world, node, command, level);
        }
    }
    run_after_healing(&mut world, last)
}

#[test]
fn the_increments_of_both_sides_of_a_split_add_up() {
    let sum = |before, sides| split(None, before, sides, "get k");
    assert_eq!(sum(&[], [&["incr k", "expire k 900"], &["incrby k 2", "expire k 900"]]), "3");
    assert_eq!(sum(&["set k 10 ex 900"], [&["decr k"], &["decrby k 2"]]), "7");
    assert_eq!(sum(&["incr k", "pexpire k 900"], [&["incrby k 2"], &["incrby k 4"]]), "6");
    assert_eq!(sum(&["incr k"], [&["incrbyfloat k 0.1"], &["incrbyfloat k 0.2"]]), "1.3");
}

#[test]
fn an_increment_that_misses_its_nodes_previous_increment_adds_to_it() {
    let play = |is_first_write: bool, mutation| {
        let mut world = founded_merging(mutation);
        let (first, _) = world.copies_of(&key(), "k").remove(0);
        run(&mut world, first, if is_first_write { "set k 1" } else { "incr k" }, 3);
        // The first owner serves the key, but its own disk rejects the write.
        world.servers[first].room.low = true;
        world.tell_room(first);
        run(&mut world, first, "incrby k 2", 2);
        world.cut_off(first, 3 * SECOND_US);
        world.servers[first].room.low = false;
        world.tell_room(first);
        assert_eq!(run(&mut world, first, "incrby k 4", 1), "5");
        run_after_healing(&mut world, "get k")
    };
    assert_eq!([play(true, None), play(false, None)], ["7", "7"]);
    assert_eq!(play(true, Some(Mutation::SharesUndated)), "5");
    assert_eq!(play(false, Some(Mutation::SharesAlwaysContinued)), "5");
    assert_eq!(play(false, Some(Mutation::OwnCopyAssumed)), "5");
}

#[test]
fn both_sides_of_a_split_generate_different_ids_after_the_same_last_id() {
    let add: &[&str] = &["xadd k * n 1"];
    let length = |mutation| split(mutation, &["xadd k 99999999999999-0 n 0"], [add; 2], "xlen k");
    assert_eq!(length(None), "3");
    assert_eq!(length(Some(Mutation::IdsShareLane)), "2");
}
