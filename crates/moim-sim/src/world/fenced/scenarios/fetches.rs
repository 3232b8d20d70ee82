//! A group serves while one of its owners must fetch a large collection.

use moim_protocol::rule::{FenceRule, Safeguard};

use super::{Act, Kind, MS, NOTICE_US, PATIENCE_US, Scenario, between, check, check_safeguard};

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

#[test]
fn a_queue_serves_after_the_source_of_a_fetch_has_failed() {
    let scenario: Scenario = |act, [a, _, c, d, _]| {
        fill_without(act, c, d);
        act.lose(Kind::Elements, between(&[a], &[c]));
        act.world.start(c);
        let has_served = pushes(act, d, 101..105);
        act.world.crash_now(a, true);
        has_served && pushes(act, d, 105..110)
    };
    check_safeguard(scenario, Safeguard::LostSources);
}
