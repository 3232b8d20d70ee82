//! Keys expire while one link is down. Their space must come back, no refresh may be lost, and no
//! replaced value may return.

use moim_protocol::rule::Safeguard;

use super::SECOND_US;
use super::lifetimes::{calm, founded_plainly, three};
use super::outages::{LONG_US, assert_only_headers_stay};
use crate::check::Property;
use crate::world::World;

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

/// A write retry waits for the failed link, and arrives after its successor has expired.
#[test]
fn a_replaced_value_does_not_return_when_the_link_does() {
    let play = |away, without| play(&mut founded_plainly(&calm(1, without), 4, 0), away);
    assert_eq!((0..4).find_map(|away| play(away, None)), None);
    let failure = (0..4).find_map(|away| play(away, Some(Safeguard::KeptHeads)));
    assert_eq!(failure, Some(Property::ExpiredIsGone));
}
