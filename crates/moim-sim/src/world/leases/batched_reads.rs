//! Scenarios for batched reads. They use the same registers, in a namespace without leases.

use moim_protocol::api::Action;

use super::scenarios::founded;
use super::{Act, Call, MS, Open};
use crate::world::kinds::Kind;

/// Plays a scenario for each choice of the reader and its peers. No request may fail or return an old value.
fn check(scenario: fn(&mut Act<'_>, [usize; 3])) {
    for nodes in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let (mut world, _) = founded::<3>(1, None, false);
        let act = &mut Act::new(&mut world);
        act.wait(1_500 * MS);
        for call in [Call::SetInStep, Call::Get, Call::Get] {
            act.start(nodes[0], call);
        }
        assert!(act.stats(nodes[0]).batched_reads > 0);
        scenario(act, nodes);
        act.wait(1_500 * MS);
        assert_eq!((act.first_wrong.take(), act.requests.1), (None, act.requests.0), "{nodes:?}");
    }
}

#[test]
fn a_reader_with_an_old_copy_fetches_the_new_one() {
    check(|act, [reader, writer, _]| {
        act.lose(Kind::Write, reader);
        act.start(writer, Call::Set);
        act.ask(reader, Call::Get);
        assert_eq!(act.stats(reader).read_mismatches, 1);
    });
}

#[test]
fn a_batch_goes_round_a_paused_or_crashed_peer() {
    check(|act, [reader, peer, _]| {
        act.world.servers[peer].paused = true;
        assert!(act.ask(reader, Call::Get) < 60);
    });
    check(|act, [reader, peer, _]| {
        let look = act.begin(reader, 0, Call::Get);
        act.world.crash_now(peer, false);
        assert!(act.await_end(look) < 60);
    });
}

#[test]
fn a_batch_returns_no_copy_before_it_is_durable() {
    check(|act, [reader, one, other]| {
        for node in [one, other] {
            act.world.servers[node].disk_slow_us = 300 * MS;
        }
        act.start(one, Call::Set);
        act.start(reader, Call::Get);
        let register = &act.registers[0];
        assert_eq!(register.floor, register.acknowledged);
    });
}

#[test]
fn a_batch_does_not_see_a_part_of_a_step() {
    check(|act, [reader, peer, leader]| {
        if act.stats(leader).fence_takeovers == 0 {
            return;
        }
        // Only the leader stores the step. A read brings one of its keys to the reader, which has not voted.
        let filters = [act.lose(Kind::Consensus, reader), act.lose(Kind::Chosen, peer)];
        act.start(leader, Call::SetInStep);
        let open = Open { node: leader, register: 0, call: Call::Get, floor: 1 };
        let look = act.send(open, Act::key(0) + "twin", Action::Get);
        act.await_end(look);
        // The reader learns to avoid the leader.
        let plain = act.lose(Kind::Plain, leader);
        for _ in 0..25 {
            act.begin(reader, 1, Call::Get);
            act.begin(reader, 2, Call::Get);
            act.wait(20 * MS);
        }
        act.start(reader, Call::Get);
        filters.into_iter().chain([plain]).for_each(|it| act.world.network.unfilter(it));
    });
}

#[test]
fn the_reads_of_a_hot_key_still_share_a_quorum_read() {
    check(|act, [reader, ..]| {
        let looks = [(); 20].map(|()| act.begin(reader, 0, Call::Get));
        act.await_end(looks[19]);
        assert!(act.stats(reader).reads_shared >= 17);
    });
}
