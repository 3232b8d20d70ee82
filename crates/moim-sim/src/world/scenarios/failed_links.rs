//! Keys expire while one link is down. Their space must come back, no refresh may be lost, and no
//! replaced value may return.

use moim_commands::Reply;
use moim_core::quorum::Level;
use moim_protocol::rule::Safeguard;

use super::lifetimes::{calm, founded_plainly, three};
use super::outages::{LONG_US, assert_only_headers_stay};
use super::{SECOND_US, wait};
use crate::check::Property;
use crate::world::kinds::Kind;
use crate::world::{CARTS, World};

/// Within this many microseconds after its deadline, all owners have shrunk a collection.
const RELAYED_US: u64 = 65 * SECOND_US;

fn cut_between(world: &mut World, one: usize, other: usize) {
    world.cut(vec![(one, other), (other, one)], LONG_US);
}

/// Runs the stories of the act on expiry, while `away` does not reach the next server.
fn play(world: &mut World, away: usize) -> Option<Property> {
    let present = (away + 1) % world.plan.nodes;
    let begin = |world: &mut World| cut_between(world, away, present);
    world.expire_during(begin, present, Some(away), RELAYED_US).err().map(|(property, _)| property)
}

#[test]
fn expired_keys_of_every_type_leave_only_headers_while_any_link_is_down() {
    for (one, other) in [(0, 1), (1, 2), (3, 0)] {
        assert_only_headers_stay(|it| cut_between(it, one, other), 0..4, RELAYED_US);
    }
}

#[test]
fn a_refresh_behind_a_failed_link_is_not_lost() {
    for away in 0..3 {
        let world = &mut three(None);
        assert_eq!(play(world, away), None);
        assert!(world.tally["collections shrunk"] >= 12, "{:?}", world.tally);
    }
}

/// Node 0 has lost its link to node 1, and cannot pass its refreshes to node 2 either. Its pings still
/// arrive there, so no member is absent. Returns the refreshed hashes that then lack a field.
fn damaged_hashes(without: Option<Safeguard>) -> usize {
    let world = &mut three(without);
    let namespace = world.policy_at(0, CARTS).unwrap().id();
    let call = |world: &mut World, node, level, line: String| {
        let client = world.connect(node, namespace).unwrap();
        client.set_level(level);
        let reply = world.call(&client, &[line]).pop();
        world.hang_up(&client);
        reply
    };
    let (deadline_ms, deadline_us) = (world.wall_ms(1) + 90_000, world.now_us + 90 * SECOND_US);
    let mut keys: Vec<_> = (0..9).map(|it| format!("k{it}")).collect();
    for key in &keys {
        call(world, 1, Level::All, format!("hset {key} a 1"));
        call(world, 1, Level::All, format!("pexpireat {key} {deadline_ms}"));
    }
    cut_between(world, 0, 1);
    for kind in [Kind::Exchange, Kind::Plain, Kind::Forward, Kind::Consensus] {
        world.network.filter(vec![(0, 2), (2, 0)], kind);
    }
    wait(world, 5 * SECOND_US);
    for (node, command, rest) in [(1, "hset", "b 1"), (0, "expire", "9000")] {
        keys.retain(|key| {
            call(world, node, Level::Count(1), format!("{command} {key} {rest}"))
                == Some(Reply::Integer(1))
        });
    }
    assert!(!keys.is_empty() && world.now_us < deadline_us, "{keys:?}");
    wait(world, deadline_us - world.now_us + RELAYED_US);
    world.heal_all();
    wait(world, RELAYED_US);
    keys.retain(|key| call(world, 1, Level::All, format!("hlen {key}")) != Some(Reply::Integer(2)));
    keys.len()
}

#[test]
fn an_owner_that_has_not_compared_with_all_others_stands_in_for_none() {
    assert_eq!(damaged_hashes(None), 0);
    assert_ne!(damaged_hashes(Some(Safeguard::ThirdOwner)), 0);
}

/// A write retry waits for the failed link, and arrives after its successor has expired.
#[test]
fn a_replaced_value_does_not_return_when_the_link_does() {
    let play = |away, without| play(&mut founded_plainly(&calm(1, without), 4, 0), away);
    assert_eq!((0..4).find_map(|away| play(away, None)), None);
    let failure = (0..4).find_map(|away| play(away, Some(Safeguard::KeptHeads)));
    assert_eq!(failure, Some(Property::ExpiredIsGone));
}
