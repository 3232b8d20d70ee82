//! Crashes during several laps of the journal of cells and sizes.

use moim_core::NamespaceId;
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::Safeguard;

use super::{SECOND_US, founded_with, poll, wait};
use crate::profile::Profile;
use crate::world::World;

/// Writes some keys once and others often, and crashes a node amid the writes. Returns whether the trees agree in the end.
fn trees_agree_after_crashes(mutation: Option<Mutation>) -> bool {
    let mut world = founded_with(1, Profile::Calm, mutation);
    let client = world.connect(1, NamespaceId(0)).unwrap();
    let writes = |name: &str| (0..8).map(|it| format!("set {name}{it} value")).collect::<Vec<_>>();
    world.call(&client, &writes("cold"));
    for round in 1..=240 {
        world.call(&client, &writes("hot"));
        if round % 80 == 0 {
            world.crash_now(0, false);
            wait(&mut world, SECOND_US / 2);
            world.start(0);
            assert!(poll(&mut world, 60, World::is_ready) || mutation.is_some());
        }
    }
    let end = world.servers[0].disk.trees().journal.end().unwrap();
    assert!(end.lap >= 3, "{end:?}");
    poll(&mut world, 30, |it| it.tree_difference().is_none())
}

#[test]
fn a_restart_finds_the_cells_that_only_overwritten_laps_have_changed() {
    assert!(trees_agree_after_crashes(None));
    assert!(!trees_agree_after_crashes(Some(Mutation::Unguarded(Safeguard::LapRows))));
}
