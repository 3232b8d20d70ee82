//! `cmsgpack`: encodes and decodes `MessagePack`. Like Redis, it writes the shortest form.

use mlua::{MultiValue, Table, Value};

use super::given::{Call, Fault, Given, Library, one};
use super::limits::NESTED_MAX;

pub(super) const LIBRARY: &[(&str, Library)] = &[
    ("pack", pack),
    ("unpack", |call| unpacked(call, 0, 0)),
    ("unpack_one", |call| unpacked(call, 1, call.integer_or(2, 0)?)),
    ("unpack_limit", |call| unpacked(call, call.integer(2)?, call.integer_or(3, 0)?)),
];

/// The deepest nesting that is encoded. Deeper tables become nil, as in Redis.
const WRITTEN_DEPTH_MAX: u32 = 16;

/// The most values that one call returns. Lua's stack has room for only a few thousand.
const RESULTS_MAX: usize = 4_000;

fn pack(call: &Call<'_>) -> Given<MultiValue> {
    if call.len() == 0 {
        let why = "bad argument #0 to 'pack' (MessagePack pack needs input.)";
        return Err(Fault::said(why));
    }
    let mut out = Vec::new();
    for value in call.from(1) {
        put(call, value, 0, &mut out)?;
    }
    one(call.string(out)?)
}

/// Appends a type byte and the lowest bytes of a number.
fn put_number(out: &mut Vec<u8>, kind: u8, number: u64, bytes: usize) {
    out.push(kind);
    out.extend_from_slice(&number.to_be_bytes()[8 - bytes..]);
}

/// Appends a length. A short one is part of the type byte. `kinds` are the type bytes for lengths of
/// one, two and four bytes.
fn put_length(out: &mut Vec<u8>, length: usize, short: u8, short_max: u8, kinds: [u8; 3]) {
    let length = length as u64;
    match (u8::try_from(length), kinds) {
        (Ok(length), _) if length <= short_max => out.push(short | length),
        (Ok(_), [kind, _, _]) if kind > 0 => put_number(out, kind, length, 1),
        (_, [_, kind, _]) if length <= 0xffff => put_number(out, kind, length, 2),
        (_, [_, _, kind]) => put_number(out, kind, length, 4),
    }
}

fn put_integer(out: &mut Vec<u8>, number: i64) {
    let bits = number.cast_unsigned();
    match number {
        -32..=127 => out.push(bits.to_le_bytes()[0]),
        128..=0xff => put_number(out, 0xcc, bits, 1),
        0x100..=0xffff => put_number(out, 0xcd, bits, 2),
        0x1_0000..=0xffff_ffff => put_number(out, 0xce, bits, 4),
        0x1_0000_0000.. => put_number(out, 0xcf, bits, 8),
        -128..=-33 => put_number(out, 0xd0, bits, 1),
        -0x8000..=-129 => put_number(out, 0xd1, bits, 2),
        -0x8000_0000..=-0x8001 => put_number(out, 0xd2, bits, 4),
        _ => put_number(out, 0xd3, bits, 8),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the result is checked for loss")]
fn put_float(out: &mut Vec<u8>, number: f64) {
    let short = number as f32;
    if f64::from(short).to_bits() == number.to_bits() {
        put_number(out, 0xca, short.to_bits().into(), 4);
    } else {
        put_number(out, 0xcb, number.to_bits(), 8);
    }
}

fn put(call: &Call<'_>, value: &Value, depth: u32, out: &mut Vec<u8>) -> Given<()> {
    call.charge(1)?;
    call.reserve(out.len())?;
    match value {
        Value::Boolean(truth) => out.push(if *truth { 0xc3 } else { 0xc2 }),
        Value::Integer(number) => put_integer(out, *number),
        // mlua reports every other whole number as an integer.
        Value::Number(number) if *number == 0.0 => put_integer(out, 0),
        Value::Number(number) => put_float(out, *number),
        Value::String(text) => {
            put_length(out, text.as_bytes().len(), 0xa0, 31, [0xd9, 0xda, 0xdb]);
            call.append(out, &text.as_bytes())?;
        }
        Value::Table(table) if depth < WRITTEN_DEPTH_MAX => put_table(call, table, depth + 1, out)?,
        _ => out.push(0xc0),
    }
    Ok(())
}

fn put_table(call: &Call<'_>, table: &Table, depth: u32, out: &mut Vec<u8>) -> Given<()> {
    let (mut last, mut count, mut is_array) = (0, 0, true);
    for pair in table.pairs::<Value, Value>() {
        call.charge(1)?;
        count += 1;
        match pair?.0 {
            Value::Integer(at) if at >= 1 => last = last.max(at),
            _ => is_array = false,
        }
    }
    let length = usize::try_from(count).unwrap_or(0);
    if is_array && last == count {
        put_length(out, length, 0x90, 15, [0, 0xdc, 0xdd]);
        for at in 1..=count {
            put(call, &table.raw_get(at)?, depth, out)?;
        }
        return Ok(());
    }
    put_length(out, length, 0x80, 15, [0, 0xde, 0xdf]);
    for pair in table.pairs::<Value, Value>() {
        let (name, value) = pair?;
        put(call, &name, depth, out)?;
        put(call, &value, depth, out)?;
    }
    Ok(())
}

/// Decodes up to `limit` values from an offset on. The first result is the next offset, or -1 at the
/// end. If limit and offset are both 0, it decodes all values and returns no offset.
fn unpacked(call: &Call<'_>, limit: i64, offset: i64) -> Given<MultiValue> {
    let text = call.text(1)?.as_bytes();
    if limit < 0 || offset < 0 {
        // Redis reports the length of the input as the limit.
        let request = format!("offset of {offset} and limit of {}", text.len());
        return Err(Fault::Said(format!("Invalid request to unpack with {request}.")));
    }
    let decodes_all = limit == 0 && offset == 0;
    let limit = if decodes_all { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
    let begin = usize::try_from(offset).ok().filter(|begin| *begin <= text.len());
    let begin = begin.ok_or_else(|| {
        Fault::Said(format!("Start offset {offset} greater than input length {}.", text.len()))
    })?;
    let mut reader = Reader { call, rest: &text[begin..] };
    let mut values = Vec::new();
    while !reader.rest.is_empty() && values.len() < limit {
        if values.len() == RESULTS_MAX {
            let why = "too many return values at once; use unpack_one or unpack_limit instead.";
            return Err(Fault::Said(format!("stack overflow ({why})")));
        }
        values.push(reader.value(0)?);
    }
    if !decodes_all {
        let next = text.len() - reader.rest.len();
        let next = if reader.rest.is_empty() { -1 } else { i64::try_from(next).unwrap_or(-1) };
        values.insert(0, Value::Integer(next));
    }
    Ok(MultiValue::from_vec(values))
}

struct Reader<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Given<&'a [u8]> {
        let (taken, rest) = self
            .rest
            .split_at_checked(count)
            .ok_or_else(|| Fault::said("Missing bytes in input."))?;
        self.rest = rest;
        Ok(taken)
    }

    fn number(&mut self, bytes: usize) -> Given<u64> {
        Ok(self.take(bytes)?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    fn signed(&mut self, bytes: u32) -> Given<Value> {
        let unused = 64 - 8 * bytes;
        let number = self.number(bytes as usize)? << unused;
        Ok(Value::Integer(number.cast_signed() >> unused))
    }

    #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
    fn unsigned(&mut self, bytes: usize) -> Given<Value> {
        Ok(Value::Number(self.number(bytes)? as f64))
    }

    fn length(&mut self, bytes: usize) -> Given<usize> {
        Ok(usize::try_from(self.number(bytes)?).unwrap_or(usize::MAX))
    }

    fn text(&mut self, length: usize) -> Given<Value> {
        self.call.string(self.take(length)?)
    }

    fn value(&mut self, depth: u32) -> Given<Value> {
        self.call.charge(1)?;
        let kind = self.take(1)?[0];
        match kind {
            0..=0x7f => Ok(Value::Integer(kind.into())),
            0xe0..=0xff => Ok(Value::Integer(kind.cast_signed().into())),
            0xa0..=0xbf => self.text((kind & 31).into()),
            0x90..=0x9f => self.array((kind & 15).into(), depth),
            0x80..=0x8f => self.map((kind & 15).into(), depth),
            0xc0 => Ok(Value::Nil),
            0xc2 | 0xc3 => Ok(Value::Boolean(kind == 0xc3)),
            0xca => {
                let bits = u32::try_from(self.number(4)?).unwrap_or(0);
                Ok(Value::Number(f32::from_bits(bits).into()))
            }
            0xcb => Ok(Value::Number(f64::from_bits(self.number(8)?))),
            0xcc..=0xcf => self.unsigned(1 << (kind - 0xcc)),
            0xd0..=0xd3 => self.signed(1 << (kind - 0xd0)),
            0xd9..=0xdb => {
                let length = self.length(1 << (kind - 0xd9))?;
                self.text(length)
            }
            0xdc | 0xdd => {
                let length = self.length(2 << (kind - 0xdc))?;
                self.array(length, depth)
            }
            0xde | 0xdf => {
                let length = self.length(2 << (kind - 0xde))?;
                self.map(length, depth)
            }
            _ => Err(Fault::said("Bad data format in input.")),
        }
    }

    fn deeper(depth: u32) -> Given<u32> {
        if depth == NESTED_MAX { Err(Fault::said("too many nested tables")) } else { Ok(depth + 1) }
    }

    fn array(&mut self, length: usize, depth: u32) -> Given<Value> {
        let depth = Self::deeper(depth)?;
        let table = self.call.lua.create_table()?;
        for at in 1..=length {
            table.raw_set(at, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, length: usize, depth: u32) -> Given<Value> {
        let depth = Self::deeper(depth)?;
        let table = self.call.lua.create_table()?;
        for _ in 0..length {
            let (name, value) = (self.value(depth)?, self.value(depth)?);
            if matches!(name, Value::Nil)
                || matches!(name, Value::Number(number) if number.is_nan())
            {
                return Err(Fault::said("a map key is nil or NaN"));
            }
            table.raw_set(name, value)?;
        }
        Ok(Value::Table(table))
    }
}
