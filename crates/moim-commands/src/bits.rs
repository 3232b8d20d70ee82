//! Commands that treat a string as an array of bits. Bit 0 is the most significant bit of the first byte.

use std::ops::Range;

use crate::behaviour::{Events, Misses};
use crate::bitop::bitop;
use crate::events::Class;
use crate::keys::{Bits, PartWrite};
use crate::table::{Command, Function};
use crate::{Arguments, Keys, Reply, number, syntax_error};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "setbit" 4 [WRITE DENYOOM] (1 1 1 [RW access update]) Bitmap "2.2.0" setbit, "Sets or clears one bit and returns its previous value.";
    "getbit" 3 [READONLY FAST] (1 1 1 [RO access]) Bitmap "2.2.0" getbit, "Returns one bit of a value.";
    "bitcount" -2 [READONLY] (1 1 1 [RO access]) Bitmap "2.6.0" bitcount, "Counts the set bits of a value.";
    "bitpos" -3 [READONLY] (1 1 1 [RO access]) Bitmap "2.8.7" bitpos, "Finds the first set or clear bit of a value.";
    "bitop" -4 [WRITE DENYOOM] (2 -1 1 [OW update] [RO access]) Bitmap "2.6.0" bitop, "Combines values bit by bit and stores the result.",
        events: Events::Stores(Class::String, "set"), misses: Misses::After(2);
};

/// Redis rejects bit offsets from this one on, because its longest string has 512 MiB.
const OFFSET_END: u64 = 1 << 32;

/// How many bytes a command scans or combines in a nanosecond.
pub(crate) const BYTES_PER_NS: u64 = 2;

/// Parses an offset that counts fields of `width` bits, and returns it in bits.
pub(crate) fn parse_offset(text: &[u8], width: u32) -> Result<u64, Reply> {
    number::integer(text)
        .and_then(|fields| u64::try_from(fields).ok()?.checked_mul(width.into()))
        .filter(|offset| *offset < OFFSET_END)
        .ok_or_else(|| Reply::error("ERR bit offset is not an integer or out of range"))
}

/// The index of the byte that holds a bit.
pub(crate) fn byte_index(offset: u64) -> usize {
    usize::try_from(offset / 8).expect("an offset is below OFFSET_END or inside a value")
}

fn bit_mask(offset: u64) -> u8 {
    0x80 >> (offset % 8)
}

/// One bit of a value. Bits after its end are clear.
fn bit_at(value: &Bits, offset: u64) -> bool {
    value.byte(byte_index(offset)) & bit_mask(offset) != 0
}

fn getbit(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let offset = parse_offset(arguments.get(2), 1)?;
    Ok(Reply::count(keys.bits(arguments.get(1))?.is_some_and(|value| bit_at(&value, offset))))
}

fn setbit(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let (key, offset) = (arguments.get(1), parse_offset(arguments.get(2), 1)?);
    let bit = match arguments.get(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(Reply::error("ERR bit is not an integer or out of range")),
    };
    let (index, mask) = (byte_index(offset), bit_mask(offset));
    let (length, byte) = keys.bits(key)?.map_or((0, 0), |value| (value.len(), value.byte(index)));
    let previous = byte & mask != 0;
    if previous != bit || index >= length {
        // A union would bring a cleared bit back.
        let cleared = offset..offset + 1;
        let write = if previous {
            PartWrite::ChangesBits(std::slice::from_ref(&cleared))
        } else {
            PartWrite::SetsBits
        };
        let byte = if bit { byte | mask } else { byte & !mask };
        keys.write_parts(key, index + 1, &[(index, &[byte])], write)?;
    }
    Ok(Reply::count(previous))
}

/// Parses the optional `BYTE` or `BIT` at this position, and returns the bits in that unit.
fn parse_unit(arguments: Arguments<'_>, at: usize) -> Result<u64, Reply> {
    if at >= arguments.len() || arguments.is(at, "BYTE") {
        Ok(8)
    } else if arguments.is(at, "BIT") {
        Ok(1)
    } else {
        Err(syntax_error())
    }
}

/// The bits of a value from unit `start` to unit `end`, both included. A negative position counts from the end, and
/// stands for the first unit if it lies before the value.
fn select(value: &Bits, start: i64, end: i64, unit_bits: u64) -> Range<u64> {
    let units = value.len() as u64 * 8 / unit_bits;
    let position = |at: i64| u64::try_from(at).unwrap_or_else(|_| units.saturating_add_signed(at));
    let end = (position(end) + 1).min(units);
    position(start).min(end) * unit_bits..end * unit_bits
}

/// Splits a range of bits into the bits before its whole bytes, the indexes of those bytes, and the bits after them.
fn split(bits: Range<u64>) -> (Range<u64>, Range<usize>, Range<u64>) {
    let head_end = bits.start.next_multiple_of(8).min(bits.end);
    let tail_start = (bits.end / 8 * 8).max(head_end);
    (bits.start..head_end, byte_index(head_end)..byte_index(tail_start), tail_start..bits.end)
}

fn count_ones(value: &Bits, bits: Range<u64>) -> u64 {
    let (head, bytes, tail) = split(bits);
    let edges = head.chain(tail).filter(|offset| bit_at(value, *offset));
    edges.count() as u64 + value.count_ones(bytes)
}

fn bitcount(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let (start, end) = match arguments.len() {
        2 => (0, -1),
        3 => (arguments.integer(2)?, -1),
        4 | 5 => (arguments.integer(2)?, arguments.integer(3)?),
        _ => return Err(syntax_error()),
    };
    let unit_bits = parse_unit(arguments, 4)?;
    let value = keys.bits(arguments.get(1))?.unwrap_or_default();
    if start < 0 && start > end {
        return Ok(Reply::Integer(0));
    }
    let bits = select(&value, start, end, unit_bits);
    keys.spend(value.visited_bytes((bits.end - bits.start) / 8) / BYTES_PER_NS)?;
    Ok(Reply::count(count_ones(&value, bits)))
}

fn find_bit(value: &Bits, bits: Range<u64>, bit: bool) -> Option<u64> {
    let (head, bytes, tail) = split(bits);
    let find_in = |mut bits: Range<u64>| bits.find(|offset| bit_at(value, *offset) == bit);
    let find_in_bytes = || {
        let index = value.find_byte(bytes, bit)?;
        find_in(index as u64 * 8..index as u64 * 8 + 8)
    };
    find_in(head).or_else(find_in_bytes).or_else(|| find_in(tail))
}

fn bitpos(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let bit = match arguments.integer(2)? {
        0 => false,
        1 => true,
        _ => return Err(Reply::error("ERR The bit argument must be 1 or 0.")),
    };
    if arguments.len() > 6 {
        return Err(syntax_error());
    }
    let optional = |at| (at < arguments.len()).then(|| arguments.integer(at)).transpose();
    let (start, unit_bits, end) = (optional(3)?, parse_unit(arguments, 5)?, optional(4)?);
    let Some(value) = keys.bits(arguments.get(1))? else {
        return Ok(Reply::Integer(if bit { -1 } else { 0 }));
    };
    let bits = select(&value, start.unwrap_or(0), end.unwrap_or(-1), unit_bits);
    let found = find_bit(&value, bits.clone(), bit);
    keys.spend(value.visited_bytes((found.unwrap_or(bits.end) - bits.start) / 8) / BYTES_PER_NS)?;
    Ok(match found {
        Some(offset) => Reply::count(offset),
        // If the client gives no end, the value counts as followed by zeros.
        None if !bit && end.is_none() && !bits.is_empty() => Reply::count(bits.end),
        None => Reply::Integer(-1),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{check, command, run};
    use crate::{Held, Refusal, Rules, Value};

    /// Runs a command with these values in the keys `a`, `b` and so on. Returns its reply and the value that it wrote.
    pub(crate) fn run_on(values: &[&[u8]], line: &str) -> (Reply, Option<Bytes>) {
        let mut keys = Keys::new(Rules::default());
        for (key, value) in (b'a'..).zip(values) {
            let value = Value::new(Bytes::copy_from_slice(value), 0);
            keys.load(vec![key].into(), Held::Value(value));
        }
        let reply = run(&mut keys, &command(line)).unwrap();
        (
            reply,
            keys.into_edits().find_map(|edit| edit.value.into_string()).map(|value| value.bytes),
        )
    }

    /// The naive model of a string.
    pub(crate) fn bits_of(value: &[u8]) -> Vec<bool> {
        value.iter().flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1 == 1)).collect()
    }

    #[test]
    fn single_bits_match_redis() {
        check(&[
            ("SETBIT k 1 1", "0"),
            ("SETBIT k 7 1", "0"),
            ("SETBIT k 7 1", "1"),
            ("GET k", "A"),
            ("GETBIT k 7", "1"),
            ("GETBIT k 4294967295", "0"),
            ("GETBIT k 4294967296", "ERR bit offset is not an integer or out of range"),
            ("SETBIT k -1 2", "ERR bit offset is not an integer or out of range"),
            ("SETBIT k #1 1", "ERR bit offset is not an integer or out of range"),
            ("SETBIT k 0 2", "ERR bit is not an integer or out of range"),
            ("EXPIRE k 100", "1"),
            ("SETBIT k 23 0", "0"),
            ("STRLEN k", "3"),
            ("PERSIST k", "1"),
        ]);
    }

    #[test]
    fn ranges_match_redis() {
        check(&[
            ("BITCOUNT k 0 1", "0"),
            ("BITCOUNT k x", "ERR value is not an integer or out of range"),
            ("BITPOS k 0 5", "0"),
            ("BITPOS k 1", "-1"),
            ("BITPOS k 2", "ERR The bit argument must be 1 or 0."),
            ("SET k foobar", "OK"),
            ("BITCOUNT k", "26"),
            ("BITCOUNT k 1 1", "6"),
            ("BITCOUNT k 5 30 BIT", "17"),
            ("BITCOUNT k -100 -50", "4"),
            ("BITCOUNT k -50 -100", "0"),
            ("BITCOUNT k 1", "22"),
            ("BITCOUNT k 0 x y", "ERR value is not an integer or out of range"),
            ("BITCOUNT k -9223372036854775808 9223372036854775807", "26"),
            ("BITPOS k 1 2", "17"),
            ("BITPOS k 0 9 15 bit", "11"),
            ("BITPOS k 0 6", "-1"),
            ("BITPOS k 0 0 x y", "ERR syntax error"),
            ("BITPOS k 0 x 0 y", "ERR value is not an integer or out of range"),
            ("BITPOS k 0 x 0 BIT z", "ERR syntax error"),
            ("SET k ", "OK"),
            ("BITPOS k 0", "-1"),
        ]);
    }

    #[test]
    fn bitop_matches_redis() {
        check(&[
            ("MSET a abc b 1", "OK"),
            ("SET d old EX 100", "OK"),
            ("BITOP OR d a b missing", "3"),
            ("GET d", "qbc"),
            ("TTL d", "-1"),
            ("BITOP NOT d a b", "ERR BITOP NOT must be called with a single source key."),
            ("BITOP NAND d a", "ERR syntax error"),
            ("BITOP AND d missing", "0"),
            ("EXISTS d", "0"),
        ]);
    }

    #[test]
    fn bitop_refuses_unbounded_work() {
        let mut keys = Keys::new(Rules::default());
        run(&mut keys, &command("SETBIT a 8000000 1")).unwrap();
        let result =
            run(&mut keys, &command(&format!("BITOP AND d a{}", " missing".repeat(5_000))));
        assert!(matches!(result, Err(Refusal::Other(_))), "{result:?}");
    }

    #[test]
    fn setbit_beyond_the_pair_limit_is_refused() {
        check(&[
            ("SETBIT k 4294967295 0", "TooLarge { pair_bytes: 536870913, limit_bytes: 1048576 }"),
            ("EXISTS k", "0"),
        ]);
    }

    fn values() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![vec(any::<u8>(), 0..24), vec(Just(0), 0..24), vec(Just(0xff), 0..24)]
    }

    proptest! {
        #[test]
        fn setbit_writes_only_if_the_string_changes(value in values(), offset in 0..200_usize, bit: bool) {
            let mut model = bits_of(&value);
            model.resize(model.len().max(offset / 8 * 8 + 8), false);
            let previous = Reply::count(std::mem::replace(&mut model[offset], bit));
            let (reply, written) = run_on(&[&value], &format!("SETBIT a {offset} {}", u8::from(bit)));
            prop_assert_eq!(&reply, &previous);
            prop_assert_eq!(run_on(&[&value], &format!("GETBIT a {offset}")), (previous, None));
            prop_assert_eq!(written.as_deref().map(bits_of), Some(model).filter(|it| *it != bits_of(&value)));
        }

        #[test]
        fn counts_and_positions_match_the_model(value in values(), start in 0..200_usize, end in 0..200_usize, bit: bool) {
            let model = bits_of(&value);
            let matching = |bit| (start..=end).filter(|at| model.get(*at) == Some(&bit)).collect::<Vec<_>>();
            let counted = run_on(&[&value], &format!("BITCOUNT a {start} {end} BIT")).0;
            prop_assert_eq!(counted, Reply::count(matching(true).len()));
            let found = run_on(&[&value], &format!("BITPOS a {} {start} {end} BIT", u8::from(bit))).0;
            prop_assert_eq!(found, matching(bit).first().map_or(Reply::Integer(-1), |at| Reply::count(*at)));
            let unbounded = run_on(&[&value], "BITPOS a 0").0;
            let first_clear = model.iter().take_while(|bit| **bit).count();
            prop_assert_eq!(unbounded, if value.is_empty() { Reply::Integer(-1) } else { Reply::count(first_clear) });
        }

        #[test]
        fn bitop_matches_the_model(first in values(), second in values()) {
            let length = first.len().max(second.len());
            let padded = |value: &[u8]| bits_of(value).into_iter().chain(std::iter::repeat(false)).take(length * 8);
            let result = |line: &str| bits_of(&run_on(&[&first, &second], line).1.unwrap_or_default());
            for (name, by_set_bits) in [("AND", [false, false, true]), ("OR", [false, true, true]), ("XOR", [false, true, false])] {
                let pairs = padded(&first).zip(padded(&second));
                let model: Vec<_> = pairs.map(|(one, other)| by_set_bits[usize::from(one) + usize::from(other)]).collect();
                prop_assert_eq!(result(&format!("BITOP {name} a a b")), model);
            }
            let of_three = |name: &str| bits_of(&run_on(&[&first, &second], &format!("BITOP {name} d a b b")).1.unwrap_or_default());
            for (name, wanted) in [("DIFF", (true, false)), ("DIFF1", (false, true)), ("ANDOR", (true, true)), ("ONE", (true, false))] {
                let model: Vec<_> = padded(&first).zip(padded(&second)).map(|pair| pair == wanted).collect();
                prop_assert_eq!(of_three(name), model);
            }
            prop_assert_eq!(result("BITOP NOT d a"), bits_of(&first).iter().map(|bit| !bit).collect::<Vec<_>>());
        }
    }
}
