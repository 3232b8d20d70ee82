//! A group serves while one of its owners must fetch a large collection.

use moim_core::object::paged::Shape;
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::{FenceRule, Safeguard};

use super::{Act, Cut, Kind, MS, NOTICE_US, PATIENCE_US, Scenario, between, check, play_on};
use crate::plan::LevelPlan;
use crate::world::World;

/// Stops an owner, and then fills the list `jobs` with 100 items through another node.
fn fill_without(act: &mut Act<'_>, owner: usize, node: usize) {
    act.world.crash_now(owner, true);
    act.wait(NOTICE_US);
    for _ in 0..4 {
        act.command(node, &format!("rpush jobs{}", format!(" {}", "j".repeat(500)).repeat(25)));
    }
    act.wait(PATIENCE_US);
}

/// Whether pushes succeed, and return these lengths.
fn pushes(act: &mut Act<'_>, node: usize, mut lengths: std::ops::Range<u32>) -> bool {
    lengths.all(|length| {
        act.wait(100 * MS);
        act.command(node, "rpush jobs job") == Some(length.to_string())
    })
}

#[test]
fn a_queue_serves_while_its_first_owner_fetches_it() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        fill_without(act, a, d);
        act.lose(Kind::Elements, between(&[a], &[b, c]));
        act.world.start(a);
        pushes(act, d, 101..130)
    };
    check(scenario, &[FenceRule::SlowFetch]);
}

fn fail_source(act: &mut Act<'_>, [a, _, c, d, _]: [usize; 5]) -> bool {
    fill_without(act, c, d);
    act.lose(Kind::Elements, between(&[a], &[c]));
    act.world.start(c);
    let has_served = pushes(act, d, 101..105);
    act.world.crash_now(a, true);
    has_served && pushes(act, d, 105..110)
}

#[test]
fn a_queue_serves_after_the_source_of_a_fetch_has_failed() {
    let in_rows: fn(&mut World) = |it| it.common.options.pages = Shape::DEFAULT;
    let in_pages: fn(&mut World) =
        |it| it.common.options.pages = Shape { paged_bytes: 8_000, ..Shape::DEFAULT };
    for prepare in [in_rows, in_pages] {
        let play = |mutation| play_on(prepare, fail_source, LevelPlan::Latest, 1, mutation);
        assert_eq!(play(None), Ok(()));
        assert!(play(Some(Mutation::Unguarded(Safeguard::LostSources))).is_err());
    }
}

#[test]
fn small_keys_do_not_wait_for_the_repair_of_a_large_collection() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        fill_without(act, a, d);
        act.lose(Kind::Elements, between(&[a], &[b, c]));
        act.world.start(a);
        act.wait(NOTICE_US);
        act.cut(&between(&[a], &[c]), Cut::Lose);
        act.wait(NOTICE_US);
        act.send_commands(d, 0, &["rpush jobs job"]);
        act.wait(10 * MS);
        let until_us = act.world.now_us + 500 * MS;
        act.command(d, "incr visits").is_some_and(|it| it == "1") && act.world.now_us < until_us
    };
    check(scenario, &[]);
}

#[test]
fn a_late_step_rejects_only_the_requests_for_large_collections() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        fill_without(act, c, d);
        act.world.servers[b].disk_slow_us = 750 * MS;
        act.send_commands(a, 0, &["incr visits"]);
        act.wait(5 * MS);
        act.world.servers[b].disk_slow_us = 0;
        // With the default timeout, the push would get more time.
        let timeout_ms = Some(act.world.options().request_timeout_ms);
        let looks = ["rpush jobs job", "incr visits"].map(|command| {
            let request = moim_protocol::Request { timeout_ms, ..act.transaction(0, &[command]) };
            act.world.begin_home_request(a, request)
        });
        looks.map(|it| act.reply(it)) == [None, Some("2".to_owned())]
    };
    check(scenario, &[]);
}
