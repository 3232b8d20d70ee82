//! The longest common subsequence of two strings.

use super::{Draw, Family};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "lcs",
    weight: 4,
    commands: &["LCS <key> <key> ( LEN | IDX | IDX | WITHMATCHLEN | MINMATCHLEN <index> )*"],
    sequences: &["MSET <key:1> <letters> <key:2> <letters> ; LCS <key:1> <key:2> ; \
         LCS <key:1> <key:2> IDX ( MINMATCHLEN ( 0 | 2 | 3 ) )? ( WITHMATCHLEN )?"],
    placeholders: &[("letters", letters)],
    ..Family::EMPTY
};

/// A small alphabet gives many subsequences of equal length, so the choice among them is tested.
fn letters(draw: &mut Draw) -> Bytes {
    (0..draw.rng.usize(0..40)).map(|_| draw.pick(b"abc")).collect()
}
