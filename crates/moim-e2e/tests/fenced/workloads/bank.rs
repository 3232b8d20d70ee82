//! Clients move money between accounts, with a script or with `WATCH`.
//!
//! Each transfer also appends itself to a journal. The checker replays the final journal, and every `GET` and `MGET` must
//! match a state that was current at its time.

use std::collections::BTreeSet;

use moim_e2e::Reply;

use super::{Anomalies, Placed, Workload, by_subject, check_order, kind, succeeded};
use crate::fenced::history::{Client, Operation, items, number};

pub(super) const WORKLOAD: Workload = Workload {
    name: "bank",
    prepare: &["MSET", "@0", "100", "@1", "100", "@2", "100"],
    round,
    finish,
    check,
};

const ACCOUNTS: [&str; 3] = ["@0", "@1", "@2"];
const OPENING: Balances = [100; 3];

/// Entries are padded, so that the journal becomes a large collection during the run.
const ENTRY_BYTES: usize = 200;

const TRANSFER: &str = "redis.call('set', KEYS[1], redis.call('get', KEYS[1]) - ARGV[1])
    redis.call('set', KEYS[2], redis.call('get', KEYS[2]) + ARGV[1])
    return {redis.call('rpush', KEYS[3], ARGV[2])}";

type Balances = [i64; 3];

fn round(client: &mut Client<'_>) {
    let (from, amount) = (fastrand::usize(..3), fastrand::i64(1..1_000));
    let to = (from + fastrand::usize(1..3)) % 3;
    let entry = format!("{from} {to} {amount} {}", client.new_id());
    let (from, to, padded) = (ACCOUNTS[from], ACCOUNTS[to], format!("{entry:ENTRY_BYTES$}"));
    match fastrand::u8(..6) {
        0 => {
            audit(client);
        }
        1 => {
            for account in [from, to] {
                client.call("balance", account, &["GET", account]);
            }
        }
        2 => {
            let read = client.call_all("watch", "", &[&["WATCH", from, to], &["MGET", from, to]]);
            let balances: Vec<_> = items(&read).iter().filter_map(number).collect();
            let [source, target] = balances[..] else { return };
            let (source, target) = ((source - amount).to_string(), (target + amount).to_string());
            client.call_all(
                "transfer",
                &entry,
                &[
                    &["MULTI"],
                    &["SET", from, &source],
                    &["SET", to, &target],
                    &["RPUSH", "@", &padded],
                    &["EXEC"],
                ],
            );
        }
        _ => {
            client.call(
                "transfer",
                &entry,
                &["EVAL", TRANSFER, "3", from, to, "@", &amount.to_string(), &padded],
            );
        }
    }
}

fn audit(client: &mut Client<'_>) {
    client.call("audit", "", &["MGET", "@0", "@1", "@2"]);
}

fn finish(client: &mut Client<'_>) {
    client.call("journal", "", &["LRANGE", "@", "0", "-1"]);
    audit(client);
}

fn check(history: &[Operation], anomalies: &mut Anomalies) {
    for audit in succeeded(history, "audit") {
        let total: i64 = items(&audit.reply).iter().filter_map(number).sum();
        if total != OPENING.iter().sum::<i64>() {
            anomalies.add(kind::WRONG_TOTAL, total, &[audit]);
        }
    }
    // A failure of the final read is reported as an unexpected error.
    let Some(journal) = succeeded(history, "journal").next() else { return };
    let (states, mut placed) = replay(journal, history, anomalies);
    placed.push(Placed { state: states.len() - 1, is_read: true, operation: journal });
    for read in history.iter().filter(|it| it.is_ok() && matches!(it.kind, "audit" | "balance")) {
        let earlier = placed.iter().filter(|it| it.operation.precedes(read));
        let oldest = earlier.map(|it| it.state).max().unwrap_or(0);
        if let Some(state) = (oldest..states.len()).find(|it| shows(read, states[*it])) {
            placed.push(Placed { state, is_read: true, operation: read });
        } else {
            let detail = format!("expected state {oldest}, {:?}, or a later one", states[oldest]);
            anomalies.add(kind::WRONG_READ, detail, &[read]);
        }
    }
    check_order(&placed, anomalies);
}

fn shows(read: &Operation, balances: Balances) -> bool {
    match ACCOUNTS.iter().position(|it| *it == read.subject) {
        Some(account) => number(&read.reply) == Some(balances[account]),
        None => items(&read.reply).iter().map(number).eq(balances.map(Some)),
    }
}

/// Compares the journal with the transfers. Returns all states, and the transfer that made each.
fn replay<'a>(
    journal: &Operation,
    history: &'a [Operation],
    anomalies: &mut Anomalies,
) -> (Vec<Balances>, Vec<Placed<'a>>) {
    let transfers = by_subject(history, "transfer");
    let (mut states, mut placed, mut seen) = (vec![OPENING], Vec::new(), BTreeSet::new());
    for entry in items(&journal.reply).iter().filter_map(Reply::text) {
        let Some(&operation) = transfers.get(entry.trim_end()) else {
            anomalies.add(kind::UNEXPLAINED, entry, &[]);
            continue;
        };
        let state = states.len();
        let (detail, length) =
            (format!("journal entry {state}"), items(&operation.reply).last().and_then(number));
        if !seen.insert(&operation.subject) {
            anomalies.add(kind::DUPLICATE, detail, &[operation]);
        } else if !operation.may_have_run() || operation.reply == Reply::Nil {
            anomalies.add(kind::UNEXPLAINED, detail, &[operation]);
        } else if operation.is_ok() && length != i64::try_from(state).ok() {
            anomalies.add(kind::WRONG_REPLY, detail, &[operation]);
        }
        states.push(apply(&entry, states[state - 1]).expect("a client has made the entry"));
        placed.push(Placed { state, is_read: false, operation });
    }
    for transfer in succeeded(history, "transfer") {
        if transfer.reply != Reply::Nil && !seen.contains(&transfer.subject) {
            anomalies.add(kind::LOST, "the journal lacks a transfer", &[transfer]);
        }
    }
    (states, placed)
}

fn apply(entry: &str, mut balances: Balances) -> Option<Balances> {
    let mut numbers = entry.split(' ').map_while(|word| word.parse::<u16>().ok());
    let (from, to, amount) = (numbers.next()?, numbers.next()?, numbers.next()?);
    balances[usize::from(from)] -= i64::from(amount);
    balances[usize::from(to)] += i64::from(amount);
    Some(balances)
}
