//! Clients add jobs to a stream, read them as consumers of one group, and acknowledge them.

use std::collections::{BTreeMap, BTreeSet};

use moim_e2e::Reply;

use super::{Anomalies, Workload, by_subject, jobs, kind, succeeded};
use crate::fenced::history::{Client, Operation, items};

pub(super) const WORKLOAD: Workload = Workload {
    name: "stream",
    prepare: &["XGROUP", "CREATE", "@", "workers", "0", "MKSTREAM"],
    round,
    finish,
    check,
};

/// Entries are padded, so that the stream becomes a large collection during the run.
const PADDING_BYTES: usize = 200;

fn round(client: &mut Client<'_>) {
    if fastrand::bool() {
        let job = client.new_id();
        client.call("push", &job, &["XADD", "@", "*", &job, &" ".repeat(PADDING_BYTES)]);
    } else {
        for (id, _) in delivered(&read_group(client, "pop", "1")) {
            client.call("acknowledge", &id, &["XACK", "@", "workers", &id]);
        }
    }
}

fn read_group(client: &mut Client<'_>, kind: &'static str, count: &str) -> Reply {
    let consumer = client.server.to_string();
    client.call(
        kind,
        "",
        &["XREADGROUP", "GROUP", "workers", &consumer, "COUNT", count, "STREAMS", "@", ">"],
    )
}

fn finish(client: &mut Client<'_>) {
    read_group(client, "drain", "1000000");
    client.call("entries", "", &["XRANGE", "@", "-", "+"]);
    client.call("pending", "", &["XPENDING", "@", "workers", "-", "+", "1000000"]);
}

/// The id and the job of each entry in a list of entries.
fn entries(list: &Reply) -> impl Iterator<Item = (String, String)> {
    items(list).iter().filter_map(|entry| {
        let [id, fields] = items(entry) else { return None };
        Some((id.text()?, items(fields).first()?.text()?))
    })
}

/// The entries in a reply to `XREADGROUP`.
fn delivered(reply: &Reply) -> impl Iterator<Item = (String, String)> {
    items(reply).iter().filter_map(|stream| items(stream).get(1)).flat_map(entries)
}

fn check(history: &[Operation], anomalies: &mut Anomalies) {
    jobs::check(history, |reply| delivered(reply).map(|(_, job)| job).collect(), anomalies);
    for acknowledgement in
        succeeded(history, "acknowledge").filter(|it| it.reply != Reply::Integer(1))
    {
        anomalies.add(kind::WRONG_REPLY, "a delivered entry was not pending", &[acknowledgement]);
    }
    // A failure of a final read is reported as an unexpected error.
    let Some((stored, pending)) =
        succeeded(history, "entries").zip(succeeded(history, "pending")).next()
    else {
        return;
    };
    let pending: BTreeSet<_> =
        items(&pending.reply).iter().filter_map(|it| items(it).first()?.text()).collect();
    let (acknowledgements, mut ids) = (by_subject(history, "acknowledge"), BTreeMap::new());
    for (id, job) in entries(&stored.reply) {
        match (acknowledgements.get(&*id).filter(|it| it.may_have_run()), pending.contains(&id)) {
            (Some(it), true) if it.is_ok() => {
                anomalies.add(kind::LOST, "the entry is still pending", &[it]);
            }
            (None, false) => {
                anomalies.add(kind::LOST, format!("{id} is neither acknowledged nor pending"), &[]);
            }
            _ => {}
        }
        if ids.insert(job.clone(), id).is_some() {
            anomalies.add(kind::DUPLICATE, format!("the stream has job {job} twice"), &[]);
        }
    }
    for push in
        succeeded(history, "push").filter(|it| ids.get(&it.subject) != it.reply.text().as_ref())
    {
        anomalies.add(kind::LOST, "the stream lacks the entry", &[push]);
    }
}
