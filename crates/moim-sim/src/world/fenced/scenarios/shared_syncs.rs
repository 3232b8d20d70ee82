//! The latency of updates on disks whose syncs take two milliseconds.

use super::*;

const TICK_US: u64 = 100;

/// The median update waits for two syncs. Messages and randomly delayed turns add about 2.5 ms.
const MEDIAN_US_MAX: u64 = 7 * MS;

/// Sends 500 updates a second at random times to the owners. Returns their median latency.
fn median_us(act: &mut Act<'_>, owners: [usize; 3]) -> u64 {
    for owner in owners {
        act.world.servers[owner].disk_slow_us = 2 * MS;
    }
    let mut random = Random::new(1);
    let mut open = Vec::new();
    let mut latencies_us = Vec::new();
    while latencies_us.len() < 500 {
        if random.index(20) == 0 {
            let command = format!("incr n{}", random.index(20));
            let look = act.send_commands(owners[random.index(3)], 0, &[&command]);
            open.push((look, act.world.now_us));
        }
        act.world.run_until(TICK_US, |_| false);
        open.retain(|(look, began_us)| {
            let Some(outcome) = act.world.looked.remove(look) else { return true };
            assert!(matches!(outcome, Outcome::Ran(_)), "{outcome:?}");
            latencies_us.push(act.world.now_us - began_us);
            false
        });
    }
    latencies_us.sort_unstable();
    latencies_us[latencies_us.len() / 2]
}

#[test]
fn an_update_that_arrives_during_the_leaders_sync_joins_the_next_step() {
    let prepare = |world: &mut World| {
        world.plan.sync_us = (2, 2);
        world.common.options.cache_bytes = 64 << 20;
    };
    let scenario: Scenario = |act, [a, b, c, ..]| median_us(act, [a, b, c]) <= MEDIAN_US_MAX;
    let play = |mutation| play_on(prepare, scenario, LevelPlan::Latest, 1, mutation);
    assert!(play(Some(Mutation::Unguarded(Safeguard::GatheredSteps))).is_err());
    assert_eq!(play(None), Ok(()));
}
