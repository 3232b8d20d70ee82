//! `LCS`: the longest common subsequence of two strings.
//!
//! The usual table of lengths grows by 0 or 1 from one column to the next, so one bit describes each cell. The
//! bit-vector algorithm of Crochemore, Iliopoulos, Pinzon and Reid (2001) computes 64 of these bits at a time. The
//! largest table that Redis accepts then takes 16 MiB, plus at most one byte for each row.

use crate::table::{Command, Function};
use crate::{Arguments, KeyType, Keys, Reply, syntax_error};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "lcs" -3 [READONLY] (1 2 1 [RO access]) String "7.0.0" lcs, "Finds the longest common subsequence of two values.";
};

/// The most cells of a table. Redis allows 512 MiB at four bytes for each cell.
const CELLS_MAX: u64 = 128 << 20;

/// The work for each byte of the two strings, in nanoseconds.
const BYTE_NS: u64 = 10;

/// How many cells are computed in a nanosecond.
const CELLS_PER_NS: u64 = 16;

#[derive(Clone, Copy, Debug, Default)]
struct Options {
    length: bool,
    indexes: bool,
    with_match_length: bool,
    match_length_min: u64,
}

impl Options {
    fn parse(arguments: Arguments<'_>) -> Result<Self, Reply> {
        let (mut options, mut at) = (Self::default(), 3);
        while at < arguments.len() {
            if arguments.is(at, "LEN") {
                options.length = true;
            } else if arguments.is(at, "IDX") {
                options.indexes = true;
            } else if arguments.is(at, "WITHMATCHLEN") {
                options.with_match_length = true;
            } else if arguments.is(at, "MINMATCHLEN") && at + 1 < arguments.len() {
                at += 1;
                options.match_length_min = u64::try_from(arguments.integer(at)?).unwrap_or(0);
            } else {
                return Err(syntax_error());
            }
            at += 1;
        }
        if options.length && options.indexes {
            return Err(Reply::error(
                "ERR If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }
}

/// One row for each byte of the first string, and one column for each byte of the second.
struct Table {
    row_bytes: usize,
    /// A bit is clear if its cell is greater than the cell to its left.
    bits: Vec<u8>,
}

impl Table {
    fn new(first: &[u8], second: &[u8]) -> Self {
        let (row_bytes, row_words) = (second.len().div_ceil(8), second.len().div_ceil(64));
        // For each byte that the first string has, the columns that have the same byte.
        let mut columns_of = vec![Vec::new(); 256];
        for byte in first {
            columns_of[usize::from(*byte)].resize(row_words, 0_u64);
        }
        for (column, byte) in second.iter().enumerate() {
            if let Some(word) = columns_of[usize::from(*byte)].get_mut(column / 64) {
                *word |= 1 << (column % 64);
            }
        }
        let mut bits = Vec::with_capacity(first.len() * row_bytes + size_of::<u64>());
        let mut row = vec![u64::MAX; row_words];
        for (index, byte) in first.iter().enumerate() {
            let mut carry = 0;
            for (word, equal) in row.iter_mut().zip(&columns_of[usize::from(*byte)]) {
                let (sum, first_carry) = word.overflowing_add(*word & equal);
                let (sum, second_carry) = sum.overflowing_add(carry);
                carry = u64::from(first_carry || second_carry);
                *word = sum | (*word & !equal);
                bits.extend_from_slice(&word.to_le_bytes());
            }
            bits.truncate((index + 1) * row_bytes);
        }
        Self { row_bytes, bits }
    }

    fn exceeds_left(&self, row: usize, column: usize) -> bool {
        self.bits[row * self.row_bytes + column / 8] & (1 << (column % 8)) == 0
    }
}

/// A part of the subsequence that is contiguous in both strings.
#[derive(Clone, Copy, Debug)]
struct Match {
    first_start: usize,
    second_start: usize,
    length: usize,
}

impl Match {
    fn reply(self, with_length: bool) -> Reply {
        let range =
            |start| Reply::Array(vec![Reply::count(start), Reply::count(start + self.length - 1)]);
        let mut items = vec![range(self.first_start), range(self.second_start)];
        items.extend(with_length.then(|| Reply::count(self.length)));
        Reply::Array(items)
    }
}

/// The parts of a longest common subsequence, last part first. Ties are broken as in Redis: a byte of the second
/// string is skipped whenever that loses nothing.
fn find_matches(first: &[u8], second: &[u8]) -> Vec<Match> {
    let table = Table::new(first, second);
    let (mut rows, mut columns) = (first.len(), second.len());
    let mut matches = Vec::new();
    while rows > 0 && columns > 0 {
        let backwards = first[..rows].iter().rev().zip(second[..columns].iter().rev());
        let length = backwards.take_while(|(one, other)| one == other).count();
        if length > 0 {
            (rows, columns) = (rows - length, columns - length);
            matches.push(Match { first_start: rows, second_start: columns, length });
        } else if table.exceeds_left(rows - 1, columns - 1) {
            rows -= 1;
        } else {
            columns -= 1;
        }
    }
    matches
}

fn lcs(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    for at in [1, 2] {
        if let Some(KeyType::Collection(_)) = keys.kind(arguments.get(at))? {
            return Err(Reply::error("ERR The specified keys must contain string values"));
        }
    }
    let options = Options::parse(arguments)?;
    let first = keys.string(arguments.get(1))?.unwrap_or_default();
    let second = keys.string(arguments.get(2))?.unwrap_or_default();
    let (rows, columns) = (first.len() as u64 + 1, second.len() as u64 + 1);
    let cells = rows.saturating_mul(columns);
    if cells > CELLS_MAX {
        return Err(Reply::error(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    keys.spend((rows + columns) * BYTE_NS + cells / CELLS_PER_NS)?;
    let matches = find_matches(&first, &second);
    let length = Reply::count(matches.iter().map(|part| part.length).sum::<usize>());
    Ok(if options.indexes {
        let long = matches.iter().filter(|part| part.length as u64 >= options.match_length_min);
        let shown = long.map(|part| part.reply(options.with_match_length)).collect();
        Reply::map([("matches", Reply::Array(shown)), ("len", length)])
    } else if options.length {
        length
    } else {
        let parts = matches.iter().rev().map(|part| &first[part.first_start..][..part.length]);
        Reply::Bulk(parts.flatten().copied().collect())
    })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::bits::tests::run_on;
    use crate::testing::check;

    #[test]
    fn replies_match_redis() {
        check(&[
            ("MSET a ohmytext b mynewtext c ab d ba", "OK"),
            ("LCS a b", "mytext"),
            ("LCS a b LEN", "6"),
            ("LCS c d", "b"),
            ("LCS d c", "a"),
            ("LCS a missing", ""),
            (
                "LCS a b LEN IDX",
                "ERR If you want both the length and indexes, please just use IDX.",
            ),
            ("LCS a b MINMATCHLEN", "ERR syntax error"),
            ("LCS a b LEN IDX MINMATCHLEN x", "ERR value is not an integer or out of range"),
            ("SETRANGE long 11584 x", "11585"),
            (
                "LCS long long LEN",
                "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
            ),
        ]);
    }

    #[test]
    fn indexes_match_redis() {
        let shown = |line| {
            let mut out = Vec::new();
            run_on(&[b"ohmytext", b"mynewtext"], line).0.encode(crate::Protocol::Resp3, &mut out);
            String::from_utf8(out).unwrap().replace("\r\n", " ")
        };
        assert_eq!(
            shown("LCS a b IDX MINMATCHLEN -1"),
            "%2 $7 matches *2 *2 *2 :4 :7 *2 :5 :8 *2 *2 :2 :3 *2 :0 :1 $3 len :6 "
        );
        assert_eq!(
            shown("LCS a b IDX MINMATCHLEN 4 WITHMATCHLEN"),
            "%2 $7 matches *1 *3 *2 :4 :7 *2 :5 :8 :4 $3 len :6 "
        );
    }

    /// The textbook algorithm, with a full table of lengths.
    fn model(first: &[u8], second: &[u8]) -> Vec<u8> {
        let mut lengths = vec![vec![0; second.len() + 1]; first.len() + 1];
        for (row, one) in first.iter().enumerate() {
            for (column, other) in second.iter().enumerate() {
                let diagonal = lengths[row][column] + usize::from(one == other);
                lengths[row + 1][column + 1] =
                    diagonal.max(lengths[row][column + 1]).max(lengths[row + 1][column]);
            }
        }
        let (mut row, mut column, mut common) = (first.len(), second.len(), Vec::new());
        while row > 0 && column > 0 {
            if first[row - 1] == second[column - 1] {
                (row, column) = (row - 1, column - 1);
                common.insert(0, first[row]);
            } else if lengths[row - 1][column] > lengths[row][column - 1] {
                row -= 1;
            } else {
                column -= 1;
            }
        }
        common
    }

    proptest! {
        #[test]
        fn the_subsequence_matches_the_model(first in vec(0..6_u8, 0..80), second in vec(1..7_u8, 0..200)) {
            prop_assert_eq!(run_on(&[&first, &second], "LCS a b").0, Reply::copy(&model(&first, &second)));
        }
    }
}
