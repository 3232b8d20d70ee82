//! `BITFIELD`: integers of any width at any bit offset of a string.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use crate::behaviour::{Events, Misses};
use crate::bits::{byte_index, parse_offset};
use crate::events;
use crate::keys::{Bits, PartWrite};
use crate::table::{Command, Function};
use crate::{Arguments, Keys, Reply, number, syntax_error};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "bitfield" -2 [WRITE DENYOOM] (1 1 1 [RW access update variable_flags]) Bitmap "3.2.0" bitfield, "Reads, sets and increments integer fields of a value.",
        events: Events::Own, misses: Misses::If(events::bitfield_only_reads);
    "bitfield_ro" -2 [READONLY FAST] (1 1 1 [RO access]) Bitmap "6.0.0" bitfield_ro, "Reads integer fields of a value.";
};

/// The work of one operation, in nanoseconds.
const OPERATION_NS: u64 = 200;

/// An integer inside a string, with its most significant bit first.
#[derive(Clone, Copy, Debug)]
struct Field {
    is_signed: bool,
    width: u32,
    offset: u64,
}

impl Field {
    /// Parses a type such as `i16`, and an offset in bits or, after `#`, in fields.
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Self, Reply> {
        let width = kind.get(1..).and_then(number::integer).and_then(|it| u32::try_from(it).ok());
        let (is_signed, width) = match (kind.first(), width) {
            (Some(b'i'), Some(width @ 1..=64)) => (true, width),
            (Some(b'u'), Some(width @ 1..=63)) => (false, width),
            _ => {
                return Err(Reply::error(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset = match offset {
            [b'#', fields @ ..] => parse_offset(fields, width)?,
            bits => parse_offset(bits, 1)?,
        };
        Ok(Self { is_signed, width, offset })
    }

    fn end(self) -> u64 {
        self.offset + u64::from(self.width)
    }

    /// The indexes of the bytes that hold the field. There are at most nine.
    fn bytes(self) -> RangeInclusive<usize> {
        byte_index(self.offset)..=byte_index(self.end() - 1)
    }

    /// How many bits of its last byte come after the field.
    fn shift(self) -> u64 {
        self.end().next_multiple_of(8) - self.end()
    }

    fn mask(self) -> i128 {
        (1 << self.width) - 1
    }

    fn min(self) -> i128 {
        if self.is_signed { -(1 << (self.width - 1)) } else { 0 }
    }

    fn max(self) -> i128 {
        self.min() + self.mask()
    }

    /// The value of the field that has the same low bits as this number.
    fn wrap(self, number: i128) -> i128 {
        ((number - self.min()) & self.mask()) + self.min()
    }

    /// The number that `SET` tries to store. Redis takes some negative arguments for too large instead of too small:
    /// all of them in an unsigned field, and in a narrow signed field those whose distance to the maximum overflows.
    fn interpret(self, argument: i64) -> i128 {
        let number = i128::from(argument);
        let is_too_large = if self.is_signed {
            self.width < 64 && self.max() - number > i64::MAX.into()
        } else {
            number < 0
        };
        if is_too_large { argument.cast_unsigned().into() } else { number }
    }
}

/// The policy for writing a number that does not fit into its field.
#[derive(Clone, Copy, Debug)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Overflow {
    fn parse(arguments: Arguments<'_>, at: usize) -> Result<Self, Reply> {
        let names = [("WRAP", Self::Wrap), ("SAT", Self::Saturate), ("FAIL", Self::Fail)];
        let named = names.into_iter().find(|(name, _)| arguments.is(at, name));
        named.map(|(_, it)| it).ok_or_else(|| Reply::error("ERR Invalid OVERFLOW type specified"))
    }

    fn fit(self, field: Field, number: i128) -> Option<i128> {
        match self {
            Self::Wrap => Some(field.wrap(number)),
            Self::Saturate => Some(number.clamp(field.min(), field.max())),
            Self::Fail => (field.min()..=field.max()).contains(&number).then_some(number),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    Increment(i64),
}

#[derive(Clone, Copy, Debug)]
struct Operation {
    action: Action,
    field: Field,
    overflow: Overflow,
}

fn parse_operations(arguments: Arguments<'_>) -> Result<Vec<Operation>, Reply> {
    let (mut operations, mut overflow, mut at) = (Vec::new(), Overflow::Wrap, 2);
    while at < arguments.len() {
        let is = |word, operands: usize| arguments.is(at, word) && at + operands < arguments.len();
        if is("OVERFLOW", 1) {
            overflow = Overflow::parse(arguments, at + 1)?;
            at += 2;
            continue;
        }
        let field = || Field::parse(arguments.get(at + 1), arguments.get(at + 2));
        let (field, action) = if is("GET", 2) {
            (field()?, Action::Get)
        } else if is("SET", 3) {
            (field()?, Action::Set(arguments.integer(at + 3)?))
        } else if is("INCRBY", 3) {
            (field()?, Action::Increment(arguments.integer(at + 3)?))
        } else {
            return Err(syntax_error());
        };
        operations.push(Operation { action, field, overflow });
        at += if action == Action::Get { 3 } else { 4 };
    }
    Ok(operations)
}

/// A string and the bytes that operations have changed. The changes are kept apart, so that a command that changes
/// nothing writes nothing, and a large offset allocates nothing before [`Keys`] has checked the length.
struct Overlay {
    value: Bits,
    changes: BTreeMap<usize, u8>,
    /// The changed fields, except single bits that were set. Those merge like the bits of `SETBIT`.
    assigned: Vec<Range<u64>>,
}

impl Overlay {
    /// The bytes that hold a field, as one number. Bytes after the end of the string are zero.
    fn window(&self, field: Field) -> i128 {
        field.bytes().fold(0, |window, index| {
            let byte = self.changes.get(&index).copied().unwrap_or_else(|| self.value.byte(index));
            window << 8 | i128::from(byte)
        })
    }

    fn write(&mut self, field: Field, number: i128) {
        let others = self.window(field) & !(field.mask() << field.shift());
        let window = others | (number & field.mask()) << field.shift();
        self.changes.extend(field.bytes().rev().zip(window.to_le_bytes()));
    }

    fn run(&mut self, Operation { action, field, overflow }: Operation) -> Reply {
        let old = field.wrap(self.window(field) >> field.shift());
        let wanted = match action {
            Action::Get => old,
            Action::Set(argument) => field.interpret(argument),
            Action::Increment(amount) => old + i128::from(amount),
        };
        let Some(new) = overflow.fit(field, wanted) else { return Reply::Null };
        if new != old {
            self.write(field, new);
            self.assigned.extend((field.width > 1 || new == 0).then(|| field.offset..field.end()));
        }
        let shown = if matches!(action, Action::Set(_)) { old } else { new };
        Reply::Integer(i64::try_from(shown).expect("every field fits into 64 signed bits"))
    }
}

fn execute(keys: &mut Keys, key: &[u8], operations: &[Operation]) -> Result<Reply, Reply> {
    keys.spend(operations.len() as u64 * OPERATION_NS)?;
    let value = keys.bits(key)?.unwrap_or_default();
    let held_length = value.len();
    let mut overlay = Overlay { value, changes: BTreeMap::new(), assigned: Vec::new() };
    let replies: Vec<_> = operations.iter().map(|operation| overlay.run(*operation)).collect();
    // `Keys::edit` would have to copy a string that is still shared.
    drop(overlay.value);
    // As in Redis, a write that fails on overflow still pads the string.
    let writes = operations.iter().filter(|operation| operation.action != Action::Get);
    let length = writes.map(|operation| operation.field.bytes().end() + 1).max().unwrap_or(0);
    if length > held_length || !overlay.changes.is_empty() {
        let mut results = operations.iter().zip(&replies);
        if results
            .any(|(operation, reply)| operation.action != Action::Get && *reply != Reply::Null)
        {
            keys.note_event(events::Class::String, "setbit", key);
        }
        let (indexes, bytes): (Vec<usize>, Vec<u8>) = overlay.changes.into_iter().unzip();
        let (runs, mut rest) = (indexes.chunk_by(|a, b| a + 1 == *b), &bytes[..]);
        let parts: Vec<_> =
            runs.filter_map(|run| Some((run[0], rest.split_off(..run.len())?))).collect();
        let write = if overlay.assigned.is_empty() {
            PartWrite::SetsBits
        } else {
            PartWrite::ChangesBits(&overlay.assigned)
        };
        keys.write_parts(key, length, &parts, write)?;
    }
    Ok(Reply::Array(replies))
}

fn bitfield(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    execute(keys, arguments.get(1), &parse_operations(arguments)?)
}

fn bitfield_ro(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let operations = parse_operations(arguments)?;
    if operations.iter().any(|operation| operation.action != Action::Get) {
        return Err(Reply::error("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    execute(keys, arguments.get(1), &operations)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::bits::tests::{bits_of, run_on};
    use crate::testing::check;

    #[test]
    fn overflow_matches_redis() {
        check(&[
            ("BITFIELD k SET i8 #1 100 INCRBY i8 8 100 GET u8 8 GET u4 6", "[0, -56, 200, 3]"),
            (
                "BITFIELD k OVERFLOW SAT INCRBY i8 8 -100 INCRBY u8 8 200 INCRBY u8 8 -300",
                "[-128, 255, 0]",
            ),
            ("BITFIELD k OVERFLOW SAT SET u8 0 -1 GET u8 0", "[0, 255]"),
            (
                "BITFIELD k OVERFLOW SAT SET i8 0 -200 SET i8 0 -9223372036854775808 GET i8 0",
                "[-1, -128, 127]",
            ),
            (
                "BITFIELD k SET i64 3 9223372036854775807 INCRBY i64 3 1 OVERFLOW FAIL INCRBY i64 3 -1",
                "[-576460752303423488, -9223372036854775808, nil]",
            ),
            ("BITFIELD new OVERFLOW FAIL SET u2 30 4", "[nil]"),
            ("STRLEN new", "4"),
        ]);
    }

    #[test]
    fn argument_errors_match_redis() {
        check(&[
            ("BITFIELD k", "[]"),
            ("BITFIELD k GET u8 4294967295", "[0]"),
            (
                "BITFIELD k SET u8 0 1 GET u64 x",
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            ),
            (
                "BITFIELD k GET I8 0",
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            ),
            ("BITFIELD k SET u8 #536870912 x", "ERR bit offset is not an integer or out of range"),
            ("BITFIELD k INCRBY u8 0 x", "ERR value is not an integer or out of range"),
            ("BITFIELD k SET u8 0", "ERR syntax error"),
            ("BITFIELD k OVERFLOW x", "ERR Invalid OVERFLOW type specified"),
            ("BITFIELD_RO k OVERFLOW SAT GET i1 0", "[0]"),
            ("BITFIELD_RO k SET u8 0 1", "ERR BITFIELD_RO only supports the GET subcommand"),
            ("BITFIELD_RO k SET u8 0 1 x", "ERR syntax error"),
            ("EXISTS k", "0"),
        ]);
    }

    #[test]
    fn huge_offsets_are_rejected() {
        check(&[
            (
                "BITFIELD k SET u8 0 1 SET u8 #536870911 1",
                "TooLarge { pair_bytes: 536870913, limit_bytes: 1048576 }",
            ),
            (
                "BITFIELD k SET i64 #288230376151711744 1",
                "ERR bit offset is not an integer or out of range",
            ),
            ("EXISTS k", "0"),
        ]);
    }

    #[test]
    fn a_change_that_is_reverted_still_counts_as_a_write() {
        assert_eq!(run_on(&[b"A"], "BITFIELD a SET u8 0 65 INCRBY u8 0 0").1, None);
        assert_eq!(run_on(&[b"A"], "BITFIELD a SET u8 0 66 SET u8 0 65").1, Some("A".into()));
    }

    proptest! {
        #[test]
        fn increments_match_the_model(
            value in vec(any::<u8>(), 0..20),
            steps in vec((any::<bool>(), 1..=64_usize, 0..150_usize, any::<i64>()), 1..4),
        ) {
            let (mut model, mut words, mut sums) = (bits_of(&value), vec!["BITFIELD a".to_owned()], Vec::new());
            for (is_signed, width, offset, amount) in steps {
                let is_signed = is_signed || width == 64;
                words.push(format!("INCRBY {}{width} {offset} {amount}", if is_signed { 'i' } else { 'u' }));
                model.resize(model.len().max((offset + width).next_multiple_of(8)), false);
                let field = &mut model[offset..offset + width];
                let read = |field: &[bool]| {
                    field.iter().fold(-i64::from(is_signed && field[0]), |number, bit| number << 1 | i64::from(*bit))
                };
                let sum = read(field).wrapping_add(amount);
                field.copy_from_slice(&bits_of(&sum.to_be_bytes())[64 - width..]);
                sums.push(Reply::Integer(read(field)));
            }
            let (reply, written) = run_on(&[&value], &words.join(" "));
            prop_assert_eq!(reply, Reply::Array(sums));
            prop_assert_eq!(bits_of(written.as_deref().unwrap_or(&value)), model);
        }
    }
}
