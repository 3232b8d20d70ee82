//! Draws the requests of a race. Two clients send plain requests, and two send programs.

use std::collections::VecDeque;

use crate::check::races::Command::{
    Append, Delete, DeleteBoth, Extend, Get, GetAll, Set, SetBoth, SetIfMissing,
};
use crate::check::races::{Command, Form, KEYS};
use crate::random::Random;

/// The key that has a deadline, if the race has one.
pub(super) const EXPIRING: usize = 0;

/// The number of requests of one client. Plain requests are quicker than steps, so their clients send more.
const PLAIN_CALLS: usize = 4;
const PROGRAMS: usize = 2;

/// The commands of one request.
pub(super) type Call = (Form, Vec<Command>);

/// The requests that a client has yet to send.
pub(super) type Racer = VecDeque<Call>;

/// The clients of a race on missing keys.
pub(super) fn any(random: &mut Random) -> Vec<Racer> {
    let mut racer =
        |count, draw: fn(&mut Random) -> Call| (0..count).map(|_| draw(random)).collect();
    vec![
        racer(PROGRAMS, program),
        racer(PROGRAMS, program),
        racer(PLAIN_CALLS, plain),
        racer(PLAIN_CALLS, plain),
    ]
}

/// The clients of a race whose key [`EXPIRING`] is about to expire. One of them extends or reads that key in a step, and the
/// plain requests mostly read it.
pub(super) fn around_deadline(random: &mut Random) -> Vec<Racer> {
    let other = 1 + random.index(KEYS - 1);
    let mut racers = any(random);
    racers[0][0].1 = match random.index(4) {
        0 => vec![Get(EXPIRING), Set(other)],
        1 => vec![Extend(EXPIRING), Set(other)],
        _ => vec![Extend(EXPIRING)],
    };
    racers[1][0].1 = vec![Append(other)];
    for (_, commands) in racers[2..].iter_mut().flatten() {
        *commands = vec![random.weighted(&[(8, Get(EXPIRING)), (2, Get(other)), (1, commands[0])])];
    }
    racers
}

fn plain(random: &mut Random) -> Call {
    let key = random.index(KEYS);
    (Form::Plain, vec![if random.chance(550) { Set(key) } else { Get(key) }])
}

fn program(random: &mut Random) -> Call {
    let one = random.index(KEYS);
    let other = (one + 1 + random.index(KEYS - 1)) % KEYS;
    let third = (0..KEYS).sum::<usize>() - one - other;
    let commands = match random.index(12) {
        0 => vec![Delete(one)],
        1 => vec![DeleteBoth(one, other)],
        2 => vec![SetBoth(one, other)],
        3 => vec![GetAll],
        4 => vec![Get(one), Get(other)],
        5 => vec![Get(one), Get(other), Set(third)],
        6 => vec![Get(one), Delete(other)],
        7 => vec![Get(one), SetIfMissing(other)],
        8 => vec![Get(one), Append(other)],
        9 => vec![Append(one), Append(other)],
        _ => vec![Get(one), Set(other)],
    };
    let is_script = commands.len() > 1 && random.chance(400);
    (if is_script { Form::Script } else { Form::Program }, commands)
}
