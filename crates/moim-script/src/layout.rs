//! `struct`: packs numbers and strings into the binary layout that a format describes.

use mlua::{MultiValue, Value};

use super::given::{Call, Fault, Given, Library, one};

pub(super) const LIBRARY: &[(&str, Library)] =
    &[("pack", pack), ("unpack", unpack), ("size", size)];

/// The widest integer, in bytes.
const INTEGER_BYTES_MAX: usize = 32;

/// The most values that one call returns. Lua's stack has room for only a few thousand.
const RESULTS_MAX: usize = 4_000;

/// Reads a format, one item at a time.
struct Format<'a> {
    rest: &'a [u8],
    big: bool,
    align: usize,
}

struct Item {
    kind: u8,
    size: usize,
}

impl<'a> Format<'a> {
    fn new(rest: &'a [u8]) -> Self {
        Self { rest, big: false, align: 1 }
    }

    fn number(&mut self, default: usize) -> Given<usize> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits == 0 {
            return Ok(default);
        }
        let (number, rest) = self.rest.split_at(digits);
        self.rest = rest;
        let number = std::str::from_utf8(number).ok().and_then(|text| text.parse::<i32>().ok());
        let number = number.and_then(|number| usize::try_from(number).ok());
        number.ok_or_else(|| Fault::said("integral size overflow"))
    }

    /// The next item, and the padding that aligns it at offset `at`.
    fn next(&mut self, call: &Call<'_>, at: usize) -> Given<Option<(Item, usize)>> {
        while let [kind, rest @ ..] = self.rest {
            call.charge(1)?;
            self.rest = rest;
            let size = match kind {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'c' => self.number(1)?,
                b's' => 0,
                b'i' | b'I' => match self.number(4)? {
                    size if size > INTEGER_BYTES_MAX => {
                        return Err(Fault::Said(format!(
                            "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                        )));
                    }
                    size => size,
                },
                _ => {
                    self.control(call, *kind)?;
                    continue;
                }
            };
            let step = size.min(self.align);
            // Redis uses this formula, although it is only right for powers of two.
            let pad = if step == 0 || *kind == b'c' {
                0
            } else {
                (step - (at & (step - 1))) & (step - 1)
            };
            return Ok(Some((Item { kind: *kind, size }, pad)));
        }
        Ok(None)
    }

    fn control(&mut self, call: &Call<'_>, kind: u8) -> Given<()> {
        match kind {
            b' ' => {}
            b'>' => self.big = true,
            b'<' => self.big = false,
            b'!' => {
                let align = self.number(8)?;
                if !align.is_power_of_two() {
                    return Err(Fault::Said(format!("alignment {align} is not a power of 2")));
                }
                self.align = align;
            }
            other => {
                let why = format!("invalid format option '{}'", char::from(other));
                return Err(call.bad(1, &why));
            }
        }
        Ok(())
    }
}

/// Appends the lowest bytes of a number in the given byte order.
fn put(out: &mut Vec<u8>, little: &[u8], size: usize, big: bool) {
    let begin = out.len();
    out.extend(little.iter().copied().chain(std::iter::repeat(0)).take(size));
    if big {
        out[begin..].reverse();
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "converts as C does, but saturates"
)]
fn integer_bytes(number: f64) -> [u8; 8] {
    if number < 0.0 { (number as i64).to_le_bytes() } else { (number as u64).to_le_bytes() }
}

#[expect(clippy::cast_possible_truncation, reason = "the format asks for a 32-bit float")]
fn pack(call: &Call<'_>) -> Given<MultiValue> {
    let format = call.text(1)?;
    let format = format.as_bytes();
    let (mut format, mut out, mut at) = (Format::new(&format), Vec::new(), 2);
    while let Some((item, pad)) = format.next(call, out.len())? {
        out.resize(out.len() + pad, 0);
        let big = format.big;
        match item.kind {
            b'x' => out.push(0),
            b'f' => put(&mut out, &(call.number(at)? as f32).to_le_bytes(), 4, big),
            b'd' => put(&mut out, &call.number(at)?.to_le_bytes(), 8, big),
            b'c' | b's' => {
                let text = call.text(at)?;
                let text = text.as_bytes();
                let size = if item.size == 0 { text.len() } else { item.size };
                let part = text.get(..size).ok_or_else(|| call.bad(at + 1, "string too short"))?;
                call.append(&mut out, part)?;
                out.extend((item.kind == b's').then_some(0));
            }
            _ => put(&mut out, &integer_bytes(call.number(at)?), item.size, big),
        }
        at += usize::from(item.kind != b'x');
    }
    one(call.string(out)?)
}

#[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
fn integer(bytes: &[u8], big: bool, signed: bool) -> Value {
    let mut little = bytes.to_vec();
    if big {
        little.reverse();
    }
    let negative = signed && little.last().is_some_and(|high| high & 0x80 != 0);
    little.resize(8, if negative { 0xff } else { 0 });
    let number = little.iter().rev().fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte));
    Value::Number(if signed { number.cast_signed() as f64 } else { number as f64 })
}

fn unpack(call: &Call<'_>) -> Given<MultiValue> {
    let (format, data) = (call.text(1)?, call.text(2)?);
    let (format, data) = (format.as_bytes(), data.as_bytes());
    let begin = usize::try_from(call.integer_or(3, 1)?).ok().and_then(|at| at.checked_sub(1));
    let mut at = begin.ok_or_else(|| call.bad(3, "offset must be 1 or greater"))?;
    let (mut format, mut results) = (Format::new(&format), Vec::new());
    let short = || call.bad(2, "data string too short");
    while let Some((item, pad)) = format.next(call, at)? {
        at = at.saturating_add(pad);
        let size = match (item.kind, item.size) {
            (b'c', 0) => match results.pop() {
                Some(Value::Number(size)) if size >= 0.0 => length(size),
                _ => return Err(Fault::said("format 'c0' needs a previous size")),
            },
            (_, size) => size,
        };
        let bytes = data.get(at..at.saturating_add(size)).ok_or_else(short)?;
        at += size;
        results.push(match item.kind {
            b'x' => continue,
            b'f' => Value::Number(f64::from(f32::from_bits(
                u32::try_from(bits(bytes, format.big)).unwrap_or(0),
            ))),
            b'd' => Value::Number(f64::from_bits(bits(bytes, format.big))),
            b'c' => call.string(bytes)?,
            b's' => {
                let end = data[at..].iter().position(|byte| *byte == 0);
                let end = end.ok_or_else(|| Fault::said("unfinished string in data"))?;
                at += end + 1;
                call.string(&data[at - end - 1..at - 1])?
            }
            kind => integer(bytes, format.big, kind.is_ascii_lowercase()),
        });
        if results.len() > RESULTS_MAX {
            return Err(Fault::said("stack overflow (too many results)"));
        }
    }
    results.push(Value::Integer(i64::try_from(at + 1).unwrap_or(i64::MAX)));
    Ok(MultiValue::from_vec(results))
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
fn length(number: f64) -> usize {
    number as usize
}

fn bits(bytes: &[u8], big: bool) -> u64 {
    let join = |sum: u64, byte: &u8| sum << 8 | u64::from(*byte);
    if big { bytes.iter().fold(0, join) } else { bytes.iter().rev().fold(0, join) }
}

fn size(call: &Call<'_>) -> Given<MultiValue> {
    let format = call.text(1)?;
    let format = format.as_bytes();
    let (mut format, mut total) = (Format::new(&format), 0_usize);
    while let Some((item, pad)) = format.next(call, total)? {
        match (item.kind, item.size) {
            (b's', _) => return Err(call.bad(1, "option 's' has no fixed size")),
            (b'c', 0) => return Err(call.bad(1, "option 'c0' has no fixed size")),
            (_, size) => total = total.saturating_add(pad).saturating_add(size),
        }
    }
    one(Value::Integer(i64::try_from(total).unwrap_or(i64::MAX)))
}
