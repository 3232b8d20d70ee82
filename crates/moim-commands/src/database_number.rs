//! The number with which a client that cannot select a name reaches a named namespace.
//!
//! The number depends only on the name, so it is the same in every cluster and after a restore.

use std::ops::Range;

use crate::number;

/// These numbers fit into the 32-bit integers of clients, and are so many that names rarely collide.
const NUMBERS: Range<u32> = 100_000_000..1_000_000_000;

/// The number of a namespace, unless its name is already a number. Clients' configurations depend on the result.
pub fn of(name: &str) -> Option<u32> {
    if number::integer(name.as_bytes()).is_some_and(|it| it >= 0 && i32::try_from(it).is_ok()) {
        return None;
    }
    let offset = moim_core::fingerprint(name.as_bytes()) % u64::from(NUMBERS.end - NUMBERS.start);
    Some(NUMBERS.start + u32::try_from(offset).expect("the divisor has 32 bits"))
}

/// The number that selects the namespace with this name.
pub fn of_any(name: &str) -> u32 {
    of(name).unwrap_or_else(|| name.parse().expect("a name without a derived number is a number"))
}

/// Parses an argument that can be the number of a named namespace.
pub fn parse(argument: &[u8]) -> Option<u32> {
    u32::try_from(number::integer(argument)?).ok().filter(|number| NUMBERS.contains(number))
}
