//! Failures between the preparation of a flush or a swap, and its commit.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_protocol::api::{Action, Input, Request};
use moim_protocol::membership::{Change, Replace, ReplacementChange, ReplacementStage};
use moim_protocol::message::{MembershipMessage, Message, Vote};
use moim_protocol::moment::{Question, SWITCH_MS, Step};
use moim_protocol::rule::Safeguard;

use super::listing_races::founded;
use super::{SECOND_US, poll, wait};
use crate::world::World;
use crate::world::network::Cut;
use crate::world::server::Server;

const ORIGIN: NamespaceId = NamespaceId(0);
const TOKEN: u64 = 7;

fn request(world: &mut World, token: u64, stage: fn(u64) -> ReplacementStage) {
    let (purpose, stage) = (Replace::Flush(vec![ORIGIN]), stage(world.wall_ms(0) + 90_000));
    let change = ReplacementChange { token, purpose, stage };
    world.hand(0, Input::ChangeRing(Change::Replace(Box::new(change))));
}

/// Three servers that expect the commit of a flush from the first.
fn prepared(without: Option<Safeguard>) -> World {
    let mut world = founded(3, without);
    request(&mut world, TOKEN, ReplacementStage::Prepare);
    wait(&mut world, SECOND_US);
    let members: Vec<_> = world.servers.iter().map(Server::id).collect();
    for step in [Step::Begin(ORIGIN, Bytes::new()), Step::Switch(TOKEN)] {
        for &member in &members {
            let question = Question { id: 1, origin: ORIGIN, step: step.clone() };
            let action = Action::Moment(Box::new((member, question)));
            let (key, r, w, timeout_ms) = Default::default();
            world.begin_request(0, Request { namespace: ORIGIN, key, action, r, w, timeout_ms });
        }
        wait(&mut world, SECOND_US / 10);
    }
    world
}

/// The first server votes for the commit, and crashes before another server has heard of that vote.
fn crash_after_vote(world: &mut World) {
    world.network.delay_by(|it| match it {
        Message::Membership(MembershipMessage::Vote { vote, .. })
            if matches!(**vote, Vote::Accept(_)) =>
        {
            SECOND_US
        }
        _ => 0,
    });
    request(world, TOKEN, ReplacementStage::Commit);
    wait(world, SECOND_US / 10);
    for link in [(0, 1), (0, 2)] {
        world.network.cut(link, Cut::Lose);
    }
    world.crash_now(0, false);
    world.network.delay_by(|_| 0);
}

/// Whether the keys of a ready cluster vanish at the next change of its record.
fn is_flushed_late(world: &mut World) -> bool {
    assert!(poll(world, 60, World::is_ready), "{}", world.unready());
    let generation = |world: &World| world.latest_record().unwrap().replacements.current.of(ORIGIN);
    let before = generation(world);
    request(world, TOKEN + 1, ReplacementStage::Prepare);
    wait(world, 5 * SECOND_US);
    generation(world) != before
}

#[test]
fn a_flush_does_not_take_effect_when_its_crashed_server_returns() {
    let is_flushed = |without| {
        let mut world = prepared(without);
        crash_after_vote(&mut world);
        wait(&mut world, 12 * SECOND_US);
        world.heal_all();
        world.start(0);
        is_flushed_late(&mut world)
            || world.latest_record().unwrap().replacements.current.of(ORIGIN).id != ORIGIN
    };
    assert_eq!([None, Some(Safeguard::UndecidedSwitches)].map(is_flushed), [false, true]);
}

#[test]
fn a_flush_does_not_take_effect_after_all_servers_have_restarted() {
    let is_flushed = |without| {
        let mut world = prepared(without);
        crash_after_vote(&mut world);
        world.crash_now(1, false);
        world.crash_now(2, false);
        wait(&mut world, 2 * SECOND_US);
        world.heal_all();
        (0..3).for_each(|node| world.start(node));
        is_flushed_late(&mut world)
    };
    assert_eq!([None, Some(Safeguard::UndecidedSwitches)].map(is_flushed), [false, true]);
}

#[test]
fn a_server_that_cannot_store_the_commit_stops_serving_before_the_holds_end() {
    let serves = |without| {
        let mut world = prepared(without);
        let client = world.connect_racer_to(2).unwrap();
        world.servers[2].disk_slow_us = 30 * SECOND_US;
        request(&mut world, TOKEN, ReplacementStage::Commit);
        wait(&mut world, (SWITCH_MS - 2_000) * 1_000);
        assert_eq!(world.servers[2].node.as_ref().unwrap().readiness(), Ok(()));
        world.send_commands(&client, &["get k".to_owned()]);
        world.await_success(&client).unwrap().is_some()
    };
    assert_eq!([None, Some(Safeguard::UndecidedSwitches)].map(serves), [false, true]);
}
