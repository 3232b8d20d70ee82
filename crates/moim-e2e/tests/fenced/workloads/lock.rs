//! Clients take a lock with `SET NX`, and release it with a script that compares the token.
//!
//! The lock has no expiry, so the checker needs no server clock. Instead any client may release the token that it has
//! seen. Every reply names the lock's holder, and so proves that this token held the lock during the operation.

use std::collections::BTreeMap;

use moim_e2e::Reply;

use super::{Anomalies, Workload, by_subject, kind, of_kind};
use crate::fenced::history::{Client, Operation};

pub(super) const WORKLOAD: Workload =
    Workload { name: "lock", prepare: &["DEL", "@"], round, finish, check };

const RELEASE: &str = "local holder = redis.call('get', KEYS[1])
    if holder == ARGV[1] then redis.call('del', KEYS[1]) end
    return holder";

fn round(client: &mut Client<'_>) {
    let token = client.new_id();
    let reply = client.call("acquire", &token, &["SET", "@", &token, "NX", "GET"]);
    if reply.error().is_none() && fastrand::u8(..3) == 0 {
        let holder = reply.text().unwrap_or(token);
        client.call("release", &holder, &["EVAL", RELEASE, "1", "@", &holder]);
    }
}

fn finish(client: &mut Client<'_>) {
    client.call("read", "", &["GET", "@"]);
}

/// The token that held the lock during a successful operation; `None` if the lock was free.
fn holder(operation: &Operation) -> Option<String> {
    operation
        .reply
        .text()
        .or_else(|| (operation.kind == "acquire").then(|| operation.subject.clone()))
}

/// The evidence that one token has held the lock.
struct Tenure<'a> {
    /// The token had taken the lock when this operation settled.
    first: &'a Operation,
    /// The token was not yet released when this operation started.
    last: &'a Operation,
    /// The earliest operation that can have released the token.
    release: Option<&'a Operation>,
}

fn check(history: &[Operation], anomalies: &mut Anomalies) {
    let (mut sightings, mut while_free) = (BTreeMap::<String, Vec<&Operation>>::new(), Vec::new());
    for operation in history.iter().filter(|it| it.is_ok() && it.kind != "prepare") {
        match holder(operation) {
            Some(token) => sightings.entry(token).or_default().push(operation),
            None => while_free.push(operation),
        }
    }
    let (acquires, mut tenures) = (by_subject(history, "acquire"), Vec::new());
    for (token, mut seen) in sightings {
        let acquire = acquires.get(&*token).copied();
        seen.extend(acquire.filter(|it| it.reply != Reply::Nil));
        if acquire.is_some_and(|it| it.reply == Reply::Nil || it.is_in_doubt()) {
            tenures.push(tenure(&token, &seen, history, anomalies));
        } else {
            anomalies.add(kind::UNEXPLAINED, token, &seen);
        }
    }
    for (at, one) in tenures.iter().enumerate() {
        for other in &tenures[..at] {
            if !one.can_end_before(other.first) && !other.can_end_before(one.first) {
                anomalies.add(
                    kind::TWO_HOLDERS,
                    "two tokens overlap",
                    &[one.first, one.last, other.first, other.last],
                );
            }
        }
        if let Some(free) =
            while_free.iter().find(|it| one.first.precedes_step(it) && !one.can_end_before(it))
        {
            anomalies.add(kind::LOST, "a held lock was free", &[one.first, free, one.last]);
        }
    }
}

/// Summarises the operations that saw a token, and checks that the token was released only once.
fn tenure<'a>(
    token: &str,
    seen: &[&'a Operation],
    history: &'a [Operation],
    anomalies: &mut Anomalies,
) -> Tenure<'a> {
    let first = *seen.iter().min_by_key(|it| it.settled).expect("the token was seen");
    let last = *seen.iter().max_by_key(|it| it.start).expect("the token was seen");
    let releases = || of_kind(history, "release").filter(|it| it.subject == token);
    let done: Vec<_> = releases().filter(|it| it.reply == Reply::from(token)).collect();
    match done[..] {
        [release] if release.precedes(last) => {
            anomalies.add(kind::UNEXPLAINED, "a released token is back", &[release, last]);
        }
        [_, _, ..] => anomalies.add(kind::DUPLICATE, "a token was released twice", &done),
        _ => {}
    }
    let release = done
        .first()
        .copied()
        .or_else(|| releases().find(|it| it.is_in_doubt() && !it.precedes_step(last)));
    Tenure { first, last, release }
}

impl Tenure<'_> {
    fn can_end_before(&self, operation: &Operation) -> bool {
        self.release.is_some_and(|release| release.start.max(self.last.start) <= operation.settled)
    }
}
