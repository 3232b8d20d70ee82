//! A pipeline stores a job, sets a flag, and pushes the job to an urgent and a normal list. A client that sees the flag or
//! pops the job must find its data. A blocked pop must take the urgent copy first.

use std::sync::atomic::Ordering::SeqCst;

use super::{Anomalies, Workload, by_subject, kind, succeeded};
use crate::fenced::history::{Client, Operation, items, number};

pub(super) const WORKLOAD: Workload =
    Workload { name: "order", prepare: &["DEL", "@"], round, finish: |_| {}, check };

/// How often a client reads the flag in one round.
const READS: usize = 3;

fn round(client: &mut Client<'_>) {
    // Every cluster keeps the order within a slot.
    let spans_slots = client.has_fenced_steps && client.orders_plain_writes.load(SeqCst);
    let prefix = if spans_slots { "order" } else { &client.key };
    let [data, flag, urgent, normal] =
        ["data", "flag", "urgent", "normal"].map(|name| format!("{prefix}:{name}"));
    if fastrand::u8(..4) == 0 {
        let job = client.new_id();
        let commands: [&[&str]; 4] = [
            &["SADD", &data, &job],
            &["SET", &flag, &job],
            &["RPUSH", &urgent, &job],
            &["RPUSH", &normal, &job],
        ];
        client.pipeline("submit", &job, &commands);
        return;
    }
    let look_up = |client: &mut Client<'_>, job: Option<String>| {
        if let Some(job) = job {
            client.call("look up", &job, &["SISMEMBER", &data, &job]);
        }
    };
    for _ in 0..READS {
        let job = client.call("flag", "", &["GET", &flag]).text();
        look_up(client, job);
    }
    let popped = client.call("pop", "", &["BLPOP", &urgent, &normal, "0.3"]);
    look_up(client, items(&popped).last().and_then(moim_e2e::Reply::text));
}

/// The job that a pop has taken, if it comes from this list.
fn job_from(list: &str, pop: &Operation) -> Option<String> {
    let [key, job] = items(&pop.reply) else { return None };
    if key.text()?.ends_with(list) { job.text() } else { None }
}

fn check(history: &[Operation], anomalies: &mut Anomalies) {
    let mut submits = by_subject(history, "submit");
    submits.retain(|_, submit| submit.is_ok());
    for read in succeeded(history, "look up").filter(|it| number(&it.reply) == Some(0)) {
        if let Some(submit) = submits.get(&*read.subject) {
            anomalies.add(kind::OUT_OF_ORDER, "a job is visible before its data", &[submit, read]);
        }
    }
    for pop in succeeded(history, "pop") {
        let Some(job) = job_from("normal", pop).filter(|it| submits.contains_key(&**it)) else {
            continue;
        };
        let mut later = succeeded(history, "pop").filter(|it| pop.precedes(it));
        if let Some(urgent) = later.find(|it| job_from("urgent", it).as_ref() == Some(&job)) {
            anomalies.add(kind::OUT_OF_ORDER, "a pop has skipped an urgent job", &[pop, urgent]);
        }
    }
}
