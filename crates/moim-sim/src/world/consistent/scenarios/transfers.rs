//! Counts, recovery plans and slow sources while a group is being copied.

use moim_protocol::Input;
use moim_protocol::api::{Action, Outcome};
use moim_protocol::consensus::{ConsensusMessage, GroupMessage};
use moim_protocol::membership::Change;
use moim_protocol::message::{Message, OverviewMessage};
use moim_protocol::recovery::RecoveryRequest;

use super::{MS, Stage, check};
use crate::world::GROUPS;

fn has_rows(message: &Message) -> bool {
    let Message::Consensus(message) = message else { return false };
    matches!(**message, ConsensusMessage::Group(_, GroupMessage::Chunk(_, Some(_))))
}

#[test]
fn a_recovery_plan_does_not_count_an_unfinished_copy() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, ..] = stage.nodes;
        stage.stall_copy_of_c();
        for lost in [a, b] {
            stage.act.world.crash_now(lost, false);
        }
        stage.wait(30_000 * MS);
        let request = RecoveryRequest { id: 1, is_dry_run: true, lost: None };
        stage.act.world.hand(c, Input::Recover(request));
        stage.wait(3_000 * MS);
        let node = stage.act.world.servers[c].node.as_ref().unwrap();
        let plan = node.recovery_outcome(1).unwrap().as_ref().unwrap();
        assert_eq!(plan.namespaces.iter().find(|it| it.name == GROUPS).unwrap().without_copy, 1);
        for lost in [a, b] {
            stage.act.world.start(lost);
        }
    };
    check(scenario, &[]);
}

#[test]
#[ignore = "slow"]
fn four_new_owners_copy_the_group_from_one_slow_source() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, ..] = stage.nodes;
        stage.keep_only_a();
        assert!((0..4).all(|_| stage.increment(a)));
        stage.wait(3_000 * MS);
        let delay = |message: &Message| if has_rows(message) { 1_500 * MS } else { 0 };
        stage.act.world.network.delay_by(delay);
        stage.begin_move_at(a);
        stage.wait(60_000 * MS);
        assert!(stage.act.world.servers[b].node.as_ref().unwrap().stats().groups_copied > 0);
        stage.act.world.network.delay_by(|_| 0);
    };
    check(scenario, &[]);
}

#[test]
fn a_count_includes_a_group_that_moves_while_the_answers_travel() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, ..] = stage.nodes;
        stage.keep_only_a();
        stage.act.timeout_ms = Some(50_000);
        stage.act.world.network.delay_by(|message| match message {
            Message::Overview(OverviewMessage::CountReply { .. }) => 40_000 * MS,
            _ => 0,
        });
        let key = stage.act.key(0, 0);
        let from = stage.act.partition_of(&key).unwrap();
        let sent = stage.act.send(b, (key.into(), Action::Count { from }), None);
        stage.wait(100 * MS);
        stage.act.world.network.delay_by(|_| 0);
        let leaver = stage.act.world.servers[a].id();
        stage.act.world.hand(a, Input::ChangeRing(Change::Leave(leaver)));
        stage.wait(39_000 * MS);
        assert_ne!(stage.act.owners(0), [a]);
        let outcome = stage.act.await_end(sent).outcome;
        let has_keys = matches!(&outcome, Some(Outcome::Counts(it)) if !it.partitions.is_empty());
        assert!(has_keys, "{outcome:?}");
        stage.act.timeout_ms = None;
    };
    check(scenario, &[]);
}
