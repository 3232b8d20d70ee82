//! Expiry commands, and times that keep the results independent of the clock.

use std::ops::Range;

use super::draw::number;
use super::{Draw, Family};
use crate::replies::Check;
use crate::resp::Bytes;

/// Ordinary absolute deadlines lie in the first days of the year 2100. No relative one does.
pub(crate) const ABSOLUTE_SECONDS: Range<i64> = 4_102_444_800..4_102_544_800;
/// The distance between two lifetimes. It is far longer than a case runs.
const LIFETIME_STEP_SECONDS: i64 = 10_000;

pub(super) const FAMILY: Family = Family {
    name: "expiry",
    weight: 25,
    commands: &[
        "EXPIRE <key> <seconds> ( NX | XX | GT | LT )*",
        "PEXPIRE <key> <milliseconds> ( NX | XX | GT | LT )*",
        "EXPIREAT <key> <unix-seconds> ( NX | XX | GT | LT )*",
        "PEXPIREAT <key> <unix-milliseconds> ( NX | XX | GT | LT )*",
        "PERSIST <key>",
        "( TTL | PTTL ) <key>",
        "( EXPIRETIME | PEXPIRETIME ) <key>",
    ],
    sequences: &["SET <key:1> <value> PXAT <unix-milliseconds:1> ; \
         PEXPIREAT <key:1> <unix-milliseconds:1> ( GT | LT ) ; EXPIRETIME <key:1>"],
    placeholders: &[
        ("seconds", |draw| lifetime(draw, 1)),
        ("milliseconds", |draw| lifetime(draw, 1000)),
        ("unix-seconds", |draw| deadline(draw, 1)),
        ("unix-milliseconds", |draw| deadline(draw, 1000)),
    ],
    checks: &[
        ("TTL", Check::Duration(1000)),
        ("PTTL", Check::Duration(1)),
        ("EXPIRETIME", Check::Deadline(1000)),
        ("PEXPIRETIME", Check::Deadline(1)),
    ],
    ..Family::EMPTY
};

fn lifetime(draw: &mut Draw, units_per_second: i64) -> Bytes {
    if draw.one_in(6) {
        let overflows = i64::MAX / 1000 * units_per_second;
        return number(draw.pick(&[
            0,
            -1,
            -100_000,
            i64::MIN,
            i64::MIN / 1000 - 1,
            i64::MAX,
            overflows,
        ]));
    }
    number(unused_lifetime_seconds(draw) * units_per_second)
}

/// A case never uses a lifetime twice, because `GT` and `LT` would then compare clock readings.
pub(super) fn unused_lifetime_seconds(draw: &mut Draw) -> i64 {
    loop {
        let base = if draw.one_in(12) {
            draw.pick(&[10_i64.pow(10), 10_i64.pow(12), 10_i64.pow(15)])
        } else {
            0
        };
        let seconds = base + draw.rng.i64(1..10_000) * LIFETIME_STEP_SECONDS;
        if draw.lifetimes.insert(seconds) {
            return seconds;
        }
    }
}

fn deadline(draw: &mut Draw, units_per_second: i64) -> Bytes {
    let latest = i64::MAX / 1000 * units_per_second;
    number(match draw.rng.usize(0..10) {
        0 => draw.pick(&[0, 1, -1, 1_000_000_000, i64::MIN]),
        1 => draw.pick(&[i64::MAX, latest, latest + 1, 1 << 48, 1 << 53]),
        _ => {
            let fraction = draw.pick(&[0, 1, 499, 500, 999]) % units_per_second;
            (ABSOLUTE_SECONDS.start + draw.rng.i64(0..4)) * units_per_second + fraction
        }
    })
}
