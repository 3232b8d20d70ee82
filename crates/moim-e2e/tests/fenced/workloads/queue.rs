//! Clients push jobs to a list, and take them with `LPOP` or `BLPOP`.
//!
//! Across slots they move each job to a second list instead. Then not even a command with an unknown outcome may lose a job.

use moim_e2e::Reply;

use super::{Anomalies, Workload, jobs, kind, of_kind, succeeded};
use crate::fenced::history::{Client, Operation, items};

pub(super) const WORKLOAD: Workload =
    Workload { name: "queue", prepare: &["DEL", "@"], round, finish, check };

fn round(client: &mut Client<'_>) {
    match fastrand::u8(..6) {
        0 if client.spans_slots => {
            client.call("blocking pop", "", &["BLMOVE", "@", "@taken", "LEFT", "RIGHT", "0.3"])
        }
        1 | 2 if client.spans_slots => {
            client.call("pop", "", &["LMOVE", "@", "@taken", "LEFT", "RIGHT"])
        }
        0 => client.call("blocking pop", "", &["BLPOP", "@", "0.3"]),
        1 | 2 => client.call("pop", "", &["LPOP", "@"]),
        _ => {
            let job = client.new_id();
            client.call("push", &job, &["RPUSH", "@", &job])
        }
    };
}

fn finish(client: &mut Client<'_>) {
    client.call("drain", "", &["LPOP", "@", "1000000"]);
    if client.spans_slots {
        client.call("taken", "", &["LRANGE", "@taken", "0", "-1"]);
    }
}

fn check(history: &[Operation], anomalies: &mut Anomalies) {
    jobs::check(history, jobs_of, anomalies);
    let Some((taken, rest)) = succeeded(history, "taken").zip(succeeded(history, "drain")).next()
    else {
        return;
    };
    let stored = [jobs_of(&taken.reply), jobs_of(&rest.reply)].concat();
    for push in of_kind(history, "push") {
        match stored.iter().filter(|job| **job == push.subject).count() {
            0 if push.is_ok() => anomalies.add(kind::LOST, "the job is in neither list", &[push]),
            0 | 1 => {}
            _ => anomalies.add(kind::DUPLICATE, "the job is stored twice", &[push]),
        }
    }
}

/// Skips the key in the reply to `BLPOP`, which begins with its hash tag.
fn jobs_of(reply: &Reply) -> Vec<String> {
    let texts = items(reply).iter().chain([reply]).filter_map(Reply::text);
    texts.filter(|text| !text.starts_with('{')).collect()
}
