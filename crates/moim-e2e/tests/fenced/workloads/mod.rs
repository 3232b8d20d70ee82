//! The workloads, and the checks that they share.
//!
//! Every write has a unique id or a unique result, so a checker can derive the order of the operations without a search.
//! Only `race` searches. An operation with an unknown outcome may take effect once, until its deadline. It never ends
//! the checking.

mod bank;
mod counter;
mod jobs;
mod lock;
mod order;
mod queue;
mod race;
mod set;
mod stream;

use std::collections::BTreeMap;
use std::fmt::Display;

use crate::fenced::history::{Client, Operation};

pub(crate) const WORKLOADS: [Workload; 8] = [
    bank::WORKLOAD,
    queue::WORKLOAD,
    order::WORKLOAD,
    stream::WORKLOAD,
    lock::WORKLOAD,
    counter::WORKLOAD,
    set::WORKLOAD,
    race::WORKLOAD,
];

pub(crate) struct Workload {
    pub(crate) name: &'static str,
    /// The command that creates the initial state.
    pub(crate) prepare: &'static [&'static str],
    /// Sends a client's next few commands.
    pub(crate) round: fn(&mut Client<'_>),
    /// Reads the final state, after the clients have stopped and the replicas are repaired.
    pub(crate) finish: fn(&mut Client<'_>),
    /// Checks a history, which is sorted by start time.
    pub(crate) check: fn(&[Operation], &mut Anomalies),
}

/// The kinds of anomaly.
pub(crate) mod kind {
    pub(crate) const DUPLICATE: &str = "a job, write or result occurs twice";
    pub(crate) const LOST: &str = "a write is lost";
    pub(crate) const UNEXPLAINED: &str =
        "a write appears that was rejected, removed, too late or never sent";
    pub(crate) const OUT_OF_ORDER: &str = "operations contradict their order in real time";
    pub(crate) const WRONG_READ: &str = "a read matches no current state";
    pub(crate) const WRONG_REPLY: &str = "a write has the wrong reply";
    pub(crate) const WRONG_TOTAL: &str = "the accounts have the wrong total";
    pub(crate) const NO_ORDER: &str = "no order of the operations explains their replies";
    pub(crate) const TWO_HOLDERS: &str = "the lock changes hands without a release";
}

#[derive(Default)]
pub(crate) struct Anomalies {
    /// The descriptions of the anomalies of each kind.
    pub(crate) by_kind: BTreeMap<&'static str, Vec<String>>,
}

impl Anomalies {
    fn add(&mut self, kind: &'static str, detail: impl Display, evidence: &[&Operation]) {
        let mut lines = vec![detail.to_string()];
        lines.extend(evidence.iter().map(ToString::to_string));
        self.by_kind.entry(kind).or_default().push(lines.join("\n      "));
    }
}

fn of_kind<'a>(
    history: &'a [Operation],
    kind: &'static str,
) -> impl Iterator<Item = &'a Operation> {
    history.iter().filter(move |it| it.kind == kind)
}

fn succeeded<'a>(
    history: &'a [Operation],
    kind: &'static str,
) -> impl Iterator<Item = &'a Operation> {
    of_kind(history, kind).filter(|it| it.is_ok())
}

fn by_subject<'a>(
    history: &'a [Operation],
    kind: &'static str,
) -> BTreeMap<&'a str, &'a Operation> {
    of_kind(history, kind).map(|it| (&*it.subject, it)).collect()
}

/// An operation, and the number of the state that it wrote or read.
#[derive(Clone, Copy)]
struct Placed<'a> {
    state: usize,
    is_read: bool,
    operation: &'a Operation,
}

/// Checks that the order of the states agrees with real time, which makes the operations linearizable.
fn check_order(placed: &[Placed<'_>], anomalies: &mut Anomalies) {
    for later in placed {
        let contradicts = |it: &&Placed<'_>| {
            if later.is_read {
                it.state > later.state && it.operation.precedes(later.operation)
            } else {
                it.state >= later.state && it.operation.precedes_step(later.operation)
            }
        };
        if let Some(earlier) = placed.iter().find(contradicts) {
            let detail = format!("state {} came before state {}", earlier.state, later.state);
            anomalies.add(kind::OUT_OF_ORDER, detail, &[earlier.operation, later.operation]);
        }
    }
}
