//! Tests of a consistent group whose majority has forgotten acknowledged entries.

use moim_protocol::consistent::Divergence;

use super::loads::Stage;
use super::{SECOND_US, wait};
use crate::world::{World, consistent};

/// A and B choose `before` writes without C. All crash, and A loses those entries. A and C then choose `after` other writes,
/// and B returns. Returns the reports of all owners, and the keys that the group has lost.
fn diverge(before: usize, after: usize) -> (Vec<Divergence>, Vec<String>) {
    let mut stage = Stage::new(consistent::namespace(), |_| {});
    let [a, b, c] = stage.nodes;
    stage.retry(a, "set {t}first 1");
    wait(&mut stage.world, SECOND_US);
    let old = stage.world.servers[a].disk.copy();
    stage.world.crash_now(c, false);
    let keys = |name: &str, count: usize| {
        (0..count).map(|at| format!("{{t}}{name}{at}")).collect::<Vec<_>>()
    };
    let (early, late) = (keys("before", before), keys("after", after));
    for key in &early {
        stage.retry(a, &format!("set {key} 1"));
    }
    wait(&mut stage.world, SECOND_US);
    stage.world.crash_now(a, false);
    stage.world.crash_now(b, false);
    stage.world.servers[a].disk.replace(old);
    stage.world.start(a);
    stage.world.start(c);
    wait(&mut stage.world, 5 * SECOND_US);
    for key in &late {
        stage.retry(a, &format!("set {key} 1"));
    }
    stage.world.start(b);
    assert!(stage.world.run_until(40 * SECOND_US, World::is_ready));
    wait(&mut stage.world, 2 * SECOND_US);
    stage.retry(a, "set {t}last 1");
    wait(&mut stage.world, 2 * SECOND_US);
    let reports = stage.world.nodes().flat_map(|node| node.divergences(0)).collect();
    let mut is_lost = |key: &String| stage.retry(a, &format!("exists {key}")) == ":0\r\n";
    (reports, early.into_iter().chain(late).filter(|key| is_lost(key)).collect())
}

#[test]
fn different_histories_are_reported_with_the_entries_that_are_discarded() {
    for (before, after) in [(10, 1), (10, 3), (2, 1), (1, 1), (1, 5)] {
        let (reports, lost) = diverge(before, after);
        assert!(!lost.is_empty(), "{before} and {after} writes: the histories were not different");
        let changes = reports.iter().flat_map(|it| &it.entries).flat_map(|it| &it.changes);
        let saved: Vec<_> = changes.map(|change| &change.key).collect();
        for key in lost {
            assert!(
                saved.iter().any(|saved| **saved == key),
                "{before} and {after} writes: {key} is in no report"
            );
        }
    }
}
