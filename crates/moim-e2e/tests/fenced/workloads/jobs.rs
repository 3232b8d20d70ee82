//! Checks that a list or a stream group delivers each job once and in order.
//!
//! A `push` adds the job that is its subject. A `pop` or a `blocking pop` takes at most one job, and the final `drain`
//! returns the rest.

use std::collections::BTreeMap;

use moim_e2e::Reply;

use super::{Anomalies, by_subject, kind, succeeded};
use crate::fenced::history::Operation;

/// `jobs_of` returns the jobs in the reply to a pop or a drain.
pub(super) fn check(
    history: &[Operation],
    jobs_of: fn(&Reply) -> Vec<String>,
    anomalies: &mut Anomalies,
) {
    let pushes = by_subject(history, "push");
    let pops = || history.iter().filter(|it| matches!(it.kind, "pop" | "blocking pop" | "drain"));
    let mut delivered = BTreeMap::<String, (&Operation, &Operation)>::new();
    for pop in pops() {
        for job in jobs_of(&pop.reply) {
            match (pushes.get(&*job).copied(), delivered.get(&job)) {
                (_, Some(&(push, first))) => {
                    anomalies.add(kind::DUPLICATE, job, &[push, first, pop]);
                }
                (Some(push), None) if push.may_have_run() && push.start < pop.end => {
                    delivered.insert(job, (push, pop));
                }
                (Some(push), None) => anomalies.add(kind::UNEXPLAINED, job, &[push, pop]),
                (None, None) => anomalies.add(kind::UNEXPLAINED, job, &[pop]),
            }
        }
    }
    let empty_pops: Vec<_> =
        succeeded(history, "pop").filter(|it| it.reply == Reply::Nil).collect();
    for &(push, pop) in delivered.values() {
        if let Some(&(later_push, earlier_pop)) =
            delivered.values().find(|it| push.precedes_step(it.0) && it.1.precedes(pop))
        {
            anomalies.add(
                kind::OUT_OF_ORDER,
                "a job was overtaken",
                &[push, later_push, earlier_pop, pop],
            );
        }
        if let Some(empty) = empty_pops.iter().find(|it| push.precedes_step(it) && it.precedes(pop))
        {
            anomalies.add(kind::OUT_OF_ORDER, "a pop missed a waiting job", &[push, empty, pop]);
        }
    }
    if succeeded(history, "drain").next().is_none() {
        return;
    }

    // Each missing job needs its own pop with an unknown outcome, at a time when the job could be the oldest.
    let mut in_doubt: Vec<_> = pops().filter(|it| it.is_in_doubt()).collect();
    in_doubt.sort_by_key(|it| it.settled);
    let mut missing: Vec<_> =
        succeeded(history, "push").filter(|it| !delivered.contains_key(&it.subject)).collect();
    missing.sort_by_key(|it| it.end);
    for push in missing {
        let could_take = |pop: &&Operation| {
            !pop.precedes_step(push)
                && !delivered.values().any(|it| push.precedes(it.0) && it.1.precedes(pop))
        };
        if let Some(at) = in_doubt.iter().position(could_take) {
            in_doubt.remove(at);
        } else {
            anomalies.add(kind::LOST, "no pop can have taken the job", &[push]);
        }
    }
}
