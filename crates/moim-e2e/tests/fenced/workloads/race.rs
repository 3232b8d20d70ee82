//! Plain `SET`s, plain `GET`s and expiry race with steps on two keys.
//!
//! Each tick of the load is one *race*, on two new keys. A race has few operations, so the checker searches for an order
//! that explains their replies. It needs no server clock: a value with a deadline may vanish at any time, but only once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use moim_e2e::Reply;

use super::{Anomalies, Workload, kind};
use crate::fenced::history::{Client, Operation};
use crate::fenced::load::TICK_MS;

pub(super) const WORKLOAD: Workload =
    Workload { name: "race", prepare: &["DEL", "@"], round, finish, check };

/// The loops take about 10 ms, so that plain requests arrive between a step's read and its write.
const COPY: &str = "local other = redis.call('get', KEYS[2])
    for _ = 1, 1500000 do end
    redis.call('set', KEYS[1], ARGV[1])
    return other";
const EXTEND: &str = "local found = redis.call('pexpire', KEYS[1], 3600000)
    for _ = 1, 1500000 do end
    redis.call('set', KEYS[2], ARGV[1])
    return found";
const SET_IN_STEP: &str = "return redis.call('set', KEYS[1], ARGV[1])";

fn current_race(client: &Client<'_>) -> u64 {
    u64::try_from(client.epoch.elapsed().as_millis()).expect("a run is short") / TICK_MS
}

fn round(client: &mut Client<'_>) {
    let race = current_race(client);
    let has_deadline = race.is_multiple_of(3) && client.orders_plain_writes.load(SeqCst);
    let runs_steps = (race / 3 + u64::from(client.server)).is_multiple_of(3);
    let any = |kinds: &[&'static str]| kinds[fastrand::usize(..kinds.len())];
    match (has_deadline, runs_steps) {
        (true, true) => {
            send(client, race, "set expiring", 0);
            send(client, race, "extend", 0);
        }
        (true, false) => (0..3).for_each(|_| {
            thread::sleep(Duration::from_micros(fastrand::u64(..8_000)));
            send(client, race, "get", 0);
        }),
        (false, true) => (0..2).for_each(|key| {
            let kind =
                any(&["copy", "copy", "copy", "delete", "delete both", "set both", "get both"]);
            send(client, race, kind, key);
        }),
        (false, false) => {
            // The first copy reads the key 1, and writes the key 0.
            thread::sleep(Duration::from_micros(fastrand::u64(..6_000)));
            send(client, race, "set", 1);
            send(client, race, any(&["get", "set"]), 0);
        }
    }
}

fn finish(client: &mut Client<'_>) {
    (0..=current_race(client)).for_each(|race| send(client, race, "get both", 0));
}

/// Sends an operation whose first key is `key`. Even races have a hash tag, so they stay in one slot in every run.
fn send(client: &mut Client<'_>, race: u64, kind: &'static str, key: usize) {
    let name = |key| {
        if race.is_multiple_of(2) { format!("@{{{race}}}{key}") } else { format!("@{race}:{key}") }
    };
    let (first, second, value) = (name(key), name(1 - key), client.new_id());
    let lifetime_ms = fastrand::u8(5..15).to_string();
    let words: &[&str] = match kind {
        "get" => &["GET", &first],
        "get both" => &["MGET", &first, &second],
        "set" if client.orders_plain_writes.load(SeqCst) => &["SET", &first, &value],
        "set" => &["EVAL", SET_IN_STEP, "1", &first, &value],
        "set expiring" => &["SET", &first, &value, "PX", &lifetime_ms],
        "set both" => &["MSET", &first, &value, &second, &value],
        "delete" => &["DEL", &first],
        "delete both" => &["DEL", &first, &second],
        "copy" => &["EVAL", COPY, "2", &first, &second, &value],
        "extend" => &["EVAL", EXTEND, "2", &first, &second, &value],
        _ => unreachable!("no client sends {kind}"),
    };
    client.call(kind, &format!("{race} {key} {value}"), words);
}

/// An operation with the parts of its subject.
struct Racer<'a> {
    operation: &'a Operation,
    key: usize,
    value: &'a str,
}

/// The value of each key, and whether it has a deadline.
type Keys<'a> = [Option<(&'a str, bool)>; 2];

impl<'a> Racer<'a> {
    /// Returns the keys after the operation, or `None` if it would have had another reply.
    fn after(&self, keys: Keys<'a>) -> Option<Keys<'a>> {
        let (first, second, mut next) = (self.key, 1 - self.key, keys);
        let get = |key: usize| keys[key].map_or(Reply::Nil, |(value, _)| value.into());
        let count = |key: usize| i64::from(keys[key].is_some());
        let (written, ok) = (Some((self.value, false)), Reply::Status("OK".to_owned()));
        let reply;
        (next[first], next[second], reply) = match self.operation.kind {
            "get" => (keys[first], keys[second], get(first)),
            "get both" => (keys[first], keys[second], Reply::Array(vec![get(first), get(second)])),
            "set" => (written, keys[second], ok),
            "set expiring" => (Some((self.value, true)), keys[second], ok),
            "set both" => (written, written, ok),
            "delete" => (None, keys[second], Reply::Integer(count(first))),
            "delete both" => (None, None, Reply::Integer(count(first) + count(second))),
            "copy" => (written, keys[second], get(second)),
            "extend" => (
                keys[first].map(|(value, _)| (value, false)),
                written,
                Reply::Integer(count(first)),
            ),
            other => unreachable!("no client sends {other}"),
        };
        (!self.operation.is_ok() || reply == self.operation.reply).then_some(next)
    }
}

fn check(history: &[Operation], anomalies: &mut Anomalies) {
    let mut races = BTreeMap::<&str, Vec<Racer<'_>>>::new();
    for operation in history.iter().filter(|it| it.may_have_run()) {
        if let [race, key, value] = operation.subject.split(' ').collect::<Vec<_>>()[..] {
            let key = usize::from(key == "1");
            races.entry(race).or_default().push(Racer { operation, key, value });
        }
    }
    for (race, racers) in races {
        if !has_order(&racers, 0, Keys::default(), &mut BTreeSet::new()) {
            let evidence: Vec<_> = racers.iter().map(|it| it.operation).collect();
            anomalies.add(kind::NO_ORDER, format!("race {race}"), &evidence);
        }
    }
}

/// Whether the operations that are not in the bit set `done` can follow in some order. One that is in doubt may be left out.
fn has_order<'a>(
    racers: &[Racer<'a>],
    done: u128,
    keys: Keys<'a>,
    visited: &mut BTreeSet<(u128, Keys<'a>)>,
) -> bool {
    let mut open = racers.iter().enumerate().filter(|(at, _)| done & (1 << at) == 0);
    let answered = open.clone().map(|(_, it)| it.operation).filter(|it| it.is_ok());
    let Some(first_end) = answered.map(|it| it.end).min() else { return true };
    if !visited.insert((done, keys)) {
        return false;
    }
    let expired = keys.map(|held| held.filter(|(_, has_deadline)| !has_deadline));
    open.any(|(at, racer)| {
        let next = racer.after(keys).filter(|_| racer.operation.start <= first_end);
        next.is_some_and(|next| has_order(racers, done | (1 << at), next, visited))
    }) || has_order(racers, done, expired, visited)
}
