//! Clients increment and read one counter. Each value must come from exactly one increment.

use super::{Anomalies, Placed, Workload, check_order, kind, of_kind, succeeded};
use crate::fenced::history::{Client, Operation, number};

pub(super) const WORKLOAD: Workload =
    Workload { name: "counter", prepare: &["SET", "@", "0"], round, finish: read, check };

fn round(client: &mut Client<'_>) {
    if fastrand::u8(..4) == 0 {
        read(client);
    } else {
        client.call("increment", "", &["INCR", "@"]);
    }
}

fn read(client: &mut Client<'_>) {
    client.call("read", "", &["GET", "@"]);
}

fn check(history: &[Operation], anomalies: &mut Anomalies) {
    let mut placed = Vec::new();
    for operation in succeeded(history, "increment").chain(succeeded(history, "read")) {
        match number(&operation.reply).and_then(|it| usize::try_from(it).ok()) {
            Some(state) => {
                placed.push(Placed { state, is_read: operation.kind == "read", operation });
            }
            None => anomalies.add(kind::WRONG_READ, "the reply is no count", &[operation]),
        }
    }
    placed.sort_by_key(|it| (it.state, it.is_read));
    check_order(&placed, anomalies);

    // Each value that no client received needs its own increment with an unknown outcome.
    let mut in_doubt: Vec<_> =
        of_kind(history, "increment").filter(|it| it.is_in_doubt()).collect();
    in_doubt.sort_by_key(|it| it.settled);
    let mut previous: Option<Placed<'_>> = None;
    for current @ Placed { state, is_read, operation } in placed {
        let evidence: Vec<_> = previous.iter().map(|it| it.operation).chain([operation]).collect();
        let known = previous.map_or(0, |it| it.state);
        if state == known && !is_read {
            anomalies.add(kind::DUPLICATE, format!("value {state}"), &evidence);
        }
        for skipped in known + 1..state + usize::from(is_read) {
            let Some(at) = in_doubt.iter().position(|it| it.start < operation.end) else {
                anomalies.add(kind::UNEXPLAINED, format!("value {skipped}"), &evidence);
                break;
            };
            in_doubt.remove(at);
        }
        in_doubt.retain(|it| is_read || !it.precedes_step(operation));
        previous = Some(current);
    }
}
