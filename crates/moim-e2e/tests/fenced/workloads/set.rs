//! Clients add unique members to a set, remove some of them again, and read the whole set.

use std::collections::BTreeSet;

use moim_e2e::Reply;

use super::{Anomalies, Workload, by_subject, kind, succeeded};
use crate::fenced::history::{Client, Operation, items};

pub(super) const WORKLOAD: Workload =
    Workload { name: "set", prepare: &["DEL", "@"], round, finish: read_in_step, check };

fn round(client: &mut Client<'_>) {
    match fastrand::u8(..4) {
        0 => drop(client.call("read", "", &["SMEMBERS", "@"])),
        1 => read_in_step(client),
        _ => {
            let member = client.new_id();
            let added = client.call("add", &member, &["SADD", "@", &member]);
            if added.error().is_none() && fastrand::bool() {
                client.call("remove", &member, &["SREM", "@", &member]);
            }
        }
    }
}

fn read_in_step(client: &mut Client<'_>) {
    client.call("step", "", &["EVAL", "return redis.call('smembers', KEYS[1])", "1", "@"]);
}

fn check(history: &[Operation], anomalies: &mut Anomalies) {
    for write in succeeded(history, "add").chain(succeeded(history, "remove")) {
        if write.reply != Reply::Integer(1) {
            anomalies.add(kind::WRONG_REPLY, "the write must change the set", &[write]);
        }
    }
    let (adds, removals) = (by_subject(history, "add"), by_subject(history, "remove"));
    let reads: Vec<(&Operation, BTreeSet<String>)> = succeeded(history, "read")
        .chain(succeeded(history, "step"))
        .map(|read| (read, items(&read.reply).iter().filter_map(Reply::text).collect()))
        .collect();
    for (read, members) in &reads {
        let was_added = |member: &str| {
            adds.get(member).is_some_and(|add| add.may_have_run() && add.start < read.end)
        };
        if let Some(member) = members.iter().find(|it| !was_added(it)) {
            anomalies.add(kind::UNEXPLAINED, member, &[read]);
        }
    }
    for (member, add) in adds {
        let [with, without] = [true, false].map(|has| {
            reads
                .iter()
                .filter(|it| it.1.contains(member) == has)
                .map(|it| it.0)
                .collect::<Vec<_>>()
        });
        let removal = removals.get(member).copied().filter(|it| it.may_have_run());
        check_member(add, removal, &with, &without, anomalies);
    }
}

/// Checks the reads with and without one member. The member must be absent, then present, and then absent for good.
fn check_member(
    add: &Operation,
    removal: Option<&Operation>,
    with: &[&Operation],
    without: &[&Operation],
    anomalies: &mut Anomalies,
) {
    let proofs = with.iter().copied().chain([add]).filter(|it| it.is_ok());
    let Some(present) = proofs.min_by_key(|it| it.end) else { return };
    let is_after = |write: &Operation, read: &Operation| {
        write.precedes(read) || (read.kind == "step" && write.precedes_step(read))
    };
    let misses = without.iter().copied().filter(|it| present.precedes(it) || is_after(add, it));
    let gone = misses.chain(removal.filter(|it| it.is_ok())).min_by_key(|it| it.end);
    let Some(gone) = gone else { return };
    let Some(removal) = removal.filter(|it| it.start < gone.end) else {
        return anomalies.add(kind::LOST, &add.subject, &[add, present, gone]);
    };
    if let Some(back) = with.iter().find(|it| gone.precedes(it) || is_after(removal, it)) {
        anomalies.add(kind::UNEXPLAINED, &add.subject, &[removal, gone, back]);
    }
}
