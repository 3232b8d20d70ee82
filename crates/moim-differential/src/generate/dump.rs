//! `DUMP` and `RESTORE`.
//!
//! One value has several valid payloads, so payloads are not compared. Instead, each server has to
//! restore the payload of the other one.

use crc::{CRC_64_REDIS, Crc};

use super::draw::number;
use super::{Draw, Family, expiry};
use crate::replies::{Check, OTHER_DUMP};
use crate::resp::Bytes;

const CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

pub(super) const FAMILY: Family = Family {
    name: "dump",
    weight: 6,
    commands: &[
        "DUMP <key>",
        "RESTORE <key> <restore-lifetime> <payload> ( REPLACE )? \
         ( REPLACE | IDLETIME ( 0 | -1 ) | FREQ ( 0 | 255 | 256 | -1 ) )*",
        "RESTORE <key> <restore-deadline> <payload> ( REPLACE )? ABSTTL",
    ],
    sequences: &[
        "DUMP <key> ; RESTORE <key:1> <restore-lifetime> <other-dump> ( REPLACE )? ; GET <key:1>",
        "SET <key:1> <value> ; DUMP <key:1> ; RESTORE <key:2> 0 <other-dump> REPLACE ; GET <key:2>",
        "SET <large-key:1> <large-value> ; DUMP <large-key:1> ; \
         RESTORE <large-key:2> 0 <other-dump> REPLACE ; GET <large-key:2>",
    ],
    placeholders: &[
        ("payload", payload),
        ("restore-lifetime", lifetime),
        ("other-dump", |_| OTHER_DUMP.into()),
        // These stay safe as relative times, in case damage removes the ABSTTL option.
        ("restore-deadline", |draw| {
            draw.word(&["0", "-1", "1000000000000", "4102444800001", "4102444801999"])
        }),
    ],
    checks: &[("DUMP", Check::Type)],
    ..Family::EMPTY
};

/// Redis adds this time to its clock without checking for overflow, so it is never extreme.
fn lifetime(draw: &mut Draw) -> Bytes {
    number(match draw.rng.usize(0..10) {
        0 => -1,
        1..5 => expiry::unused_lifetime_seconds(draw) * 1000,
        _ => 0,
    })
}

fn payload(draw: &mut Draw) -> Bytes {
    const STRINGS: &[&[u8]] = &[
        b"\x00",
        b"\x05hello",
        b"\x40\x03abc",               // a length of 14 bits
        b"\x80\0\0\0\x02hi",          // a length of 32 bits
        b"\xc0\xfe",                  // an integer of 8 bits
        b"\xc1\x39\x30",              // an integer of 16 bits
        b"\xc2\0\0\0\x80",            // an integer of 32 bits
        b"\xc3\x05\x1e\0a\xe0\x14\0", // 30 letters, compressed with LZF
        b"\x3fshort",                 // fewer bytes than the length says
    ];
    // Redis 7.0 writes version 10. It rejects the versions of later releases, which Moim can read.
    let version: u16 = draw.pick(&[10, 10, 10, 10, 10, 9, 6, u16::MAX]);
    let mut payload = [&[0][..], draw.pick(STRINGS), &version.to_le_bytes()].concat();
    let checksum = CHECKSUM.checksum(&payload) ^ u64::from(draw.one_in(12));
    payload.extend(checksum.to_le_bytes());
    payload
}
