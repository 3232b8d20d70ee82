//! Requests that add or remove many members with random names and scores.

use crate::commands::{Command, Inputs, command, joined};

/// The members of one request.
const MEMBERS: u64 = 2_000;

fn random(member: u64) -> u64 {
    moim_core::fingerprint(&member.to_be_bytes())
}

fn zadd(members: std::ops::Range<u64>) -> Vec<Command> {
    let pair = |member: u64| format!("{} {:020}", random(!member) >> 24, random(member));
    counted("zadd", members, pair)
}

fn hset(members: std::ops::Range<u64>) -> Vec<Command> {
    counted("hset", members, |member| format!("{:020} v{member}", random(member)))
}

fn sadd(members: std::ops::Range<u64>) -> Vec<Command> {
    counted("sadd", members, |member| format!("{:020}", random(member)))
}

/// Returns commands with [`MEMBERS`] each, which must all count in the reply.
fn counted(name: &str, members: std::ops::Range<u64>, words: fn(u64) -> String) -> Vec<Command> {
    let request = |first: u64| {
        let words = joined(first..first + MEMBERS, words);
        command(&format!("{name} bulk {words}"), &format!(":{MEMBERS}"))
    };
    (members.start / MEMBERS..members.end / MEMBERS).map(|it| request(it * MEMBERS)).collect()
}

/// Returns the members of a request, if the first request of the warm-up starts at `first`.
fn members(inputs: &Inputs<'_>, first: u64) -> std::ops::Range<u64> {
    let start = first + ((inputs.pass - 1) * inputs.requests + inputs.number) * MEMBERS;
    start..start + MEMBERS
}

pub(crate) fn fill_sorted_set(inputs: &Inputs<'_>) -> Vec<Command> {
    zadd(inputs.filled())
}

pub(crate) fn fill_hash(inputs: &Inputs<'_>) -> Vec<Command> {
    hset(inputs.filled())
}

pub(crate) fn fill_set(inputs: &Inputs<'_>) -> Vec<Command> {
    sadd(inputs.filled())
}

pub(crate) fn add_scores(inputs: &Inputs<'_>) -> Vec<Command> {
    zadd(members(inputs, inputs.elements))
}

pub(crate) fn add_fields(inputs: &Inputs<'_>) -> Vec<Command> {
    hset(members(inputs, inputs.elements))
}

pub(crate) fn add_members(inputs: &Inputs<'_>) -> Vec<Command> {
    sadd(members(inputs, inputs.elements))
}

pub(crate) fn remove_scores(inputs: &Inputs<'_>) -> Vec<Command> {
    counted("zrem", members(inputs, 0), |member| format!("{:020}", random(member)))
}
