//! The timers of a request cause no turn after its reply.

use std::collections::BTreeSet;

use moim_core::NamespaceId;

use super::{SECOND_US, founded_with_spare, wait};
use crate::world::World;

/// Counts the times at which the nodes ask for a turn during the next second.
fn count_wakes(world: &mut World) -> usize {
    let mut wakes = BTreeSet::new();
    for _ in 0..1_000 {
        let nodes = world.servers.iter().filter_map(|server| server.node.as_ref());
        wakes.extend(nodes.map(moim_node::Node::wake_mono_ms).enumerate());
        wait(world, SECOND_US / 1_000);
    }
    wakes.len()
}

#[test]
fn nodes_are_idle_after_their_last_request() {
    let mut world = founded_with_spare(1, 3);
    wait(&mut world, 5 * SECOND_US);
    let idle = count_wakes(&mut world);
    let clients = [0, 1, 2].map(|node| world.connect(node, NamespaceId(0)).unwrap());
    for command in ["set K v", "expire K 999", "get K"] {
        for number in 0..300 {
            let line = command.replace('K', &format!("k{number}"));
            world.send_commands(&clients[number % 3], &[&line]);
            wait(&mut world, 2_000);
        }
        wait(&mut world, SECOND_US / 10);
        let wakes = count_wakes(&mut world);
        assert!(wakes <= idle + 40, "{command}: {wakes} turns, and {idle} before");
    }
}
