//! Clients push jobs to a list, and take them with `LPOP` or `BLPOP`.

use moim_e2e::Reply;

use super::{Anomalies, Workload, jobs};
use crate::history::{Client, Operation, items};

pub(super) const WORKLOAD: Workload =
    Workload { name: "queue", prepare: &["DEL", "@"], round, finish, check };

fn round(client: &mut Client<'_>) {
    match fastrand::u8(..6) {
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
}

fn check(history: &[Operation], anomalies: &mut Anomalies) {
    jobs::check(history, jobs_of, anomalies);
}

/// Skips the key in the reply to `BLPOP`, which begins with its hash tag.
fn jobs_of(reply: &Reply) -> Vec<String> {
    let texts = items(reply).iter().chain([reply]).filter_map(Reply::text);
    texts.filter(|text| !text.starts_with('{')).collect()
}
