//! `cjson`, with the output, errors and settings that it has in Redis. A setting lasts until the
//! script ends.

use mlua::{LuaString, MultiValue, Table, Value};

use super::given::{Call, Fault, Given, Library, float, number_text, one, type_name};
use super::limits::NESTED_MAX;

pub(super) const LIBRARY: &[(&str, Library)] = &[
    ("encode", encode),
    ("decode", decode),
    ("encode_sparse_array", encode_sparse_array),
    ("encode_max_depth", encode_max_depth),
    ("decode_max_depth", decode_max_depth),
    ("encode_number_precision", encode_number_precision),
    ("encode_keep_buffer", encode_keep_buffer),
    ("encode_invalid_numbers", encode_invalid_numbers),
    ("decode_invalid_numbers", decode_invalid_numbers),
];

/// The deepest nesting. A larger setting is accepted but has no effect.
const DEPTH_MAX: i64 = NESTED_MAX as i64;

/// The length to which an invalid option in an error message is cut.
const OPTION_SHOWN_BYTES_MAX: usize = 128;

/// How infinity and NaN are encoded, which JSON cannot represent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Invalid {
    Refused,
    Written,
    Null,
}

/// The settings of `cjson`.
#[derive(Clone, Copy, Debug)]
pub(super) struct JsonSettings {
    sparse_converts: bool,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_depth_max: i64,
    decode_depth_max: i64,
    precision: usize,
    invalid: Invalid,
    reads_invalid: bool,
    /// Scripts can set and read this, but it has no effect.
    keeps_buffer: bool,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            sparse_converts: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: DEPTH_MAX,
            decode_depth_max: DEPTH_MAX,
            precision: 14,
            invalid: Invalid::Refused,
            reads_invalid: true,
            keeps_buffer: true,
        }
    }
}

fn set(call: &Call<'_>, change: impl FnOnce(&mut JsonSettings)) {
    let mut settings = call.host.json.get();
    change(&mut settings);
    call.host.json.set(settings);
}

/// Rejects a call with more arguments than the setting has.
fn at_most(call: &Call<'_>, count: usize) -> Given<()> {
    if call.len() > count {
        return Err(call.bad(count + 1, "found too many arguments"));
    }
    Ok(())
}

/// The first argument as a switch: a boolean, `"on"` or `"off"`. Without one, returns `now`.
fn switch(call: &Call<'_>, now: bool) -> Given<bool> {
    match call.get(1) {
        Value::Nil => Ok(now),
        Value::Boolean(on) => Ok(*on),
        _ => match &*call.text(1)?.as_bytes() {
            b"on" => Ok(true),
            b"off" => Ok(false),
            other => {
                let shown =
                    String::from_utf8_lossy(&other[..other.len().min(OPTION_SHOWN_BYTES_MAX)]);
                Err(call.bad(1, &format!("invalid option '{shown}'")))
            }
        },
    }
}

/// An integer argument within bounds. Without one, returns `now`.
fn within(call: &Call<'_>, at: usize, now: i64, (low, high): (i64, i64)) -> Given<i64> {
    let number = call.integer_or(at, now)?;
    if (low..=high).contains(&number) {
        return Ok(number);
    }
    // Redis names the first argument, whichever one is wrong.
    Err(call.bad(1, &format!("expected integer between {low} and {high}")))
}

fn encode_sparse_array(call: &Call<'_>) -> Given<MultiValue> {
    let now = call.host.json.get();
    at_most(call, 3)?;
    let converts = switch(call, now.sparse_converts)?;
    let ratio = within(call, 2, now.sparse_ratio, (0, i64::from(i32::MAX)))?;
    let safe = within(call, 3, now.sparse_safe, (0, i64::from(i32::MAX)))?;
    set(call, |settings| {
        (settings.sparse_converts, settings.sparse_ratio, settings.sparse_safe) =
            (converts, ratio, safe);
    });
    Ok(MultiValue::from_vec(vec![
        Value::Boolean(converts),
        Value::Integer(ratio),
        Value::Integer(safe),
    ]))
}

fn encode_max_depth(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let depth = within(call, 1, call.host.json.get().encode_depth_max, (1, i64::from(i32::MAX)))?;
    set(call, |settings| settings.encode_depth_max = depth.min(DEPTH_MAX));
    one(Value::Integer(depth))
}

fn decode_max_depth(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let depth = within(call, 1, call.host.json.get().decode_depth_max, (1, i64::from(i32::MAX)))?;
    set(call, |settings| settings.decode_depth_max = depth.min(DEPTH_MAX));
    one(Value::Integer(depth))
}

fn encode_number_precision(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let now = i64::try_from(call.host.json.get().precision).unwrap_or(1);
    let precision = within(call, 1, now, (1, 16))?;
    set(call, |settings| settings.precision = usize::try_from(precision).unwrap_or(1));
    one(Value::Integer(precision))
}

fn encode_keep_buffer(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let chosen = switch(call, call.host.json.get().keeps_buffer)?;
    set(call, |settings| settings.keeps_buffer = chosen);
    one(Value::Boolean(chosen))
}

fn encode_invalid_numbers(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let chosen = match call.get(1) {
        Value::Nil => call.host.json.get().invalid,
        Value::String(option) if option == "null" => Invalid::Null,
        _ if switch(call, false)? => Invalid::Written,
        _ => Invalid::Refused,
    };
    set(call, |settings| settings.invalid = chosen);
    match chosen {
        Invalid::Null => one(call.string("null")?),
        other => one(Value::Boolean(other == Invalid::Written)),
    }
}

fn decode_invalid_numbers(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let chosen = switch(call, call.host.json.get().reads_invalid)?;
    set(call, |settings| settings.reads_invalid = chosen);
    one(Value::Boolean(chosen))
}

fn encode(call: &Call<'_>) -> Given<MultiValue> {
    if call.len() != 1 {
        return Err(call.bad(1, "expected 1 argument"));
    }
    let mut writer = Writer { call, settings: call.host.json.get(), out: Vec::new() };
    writer.value(call.get(1), 0)?;
    one(call.string(writer.out)?)
}

struct Writer<'a> {
    call: &'a Call<'a>,
    settings: JsonSettings,
    out: Vec<u8>,
}

fn unfit(value: &Value, why: &str) -> Fault {
    Fault::Said(format!("Cannot serialise {}: {why}", type_name(value)))
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, depth: i64) -> Given<()> {
        self.call.charge(1)?;
        self.call.reserve(self.out.len())?;
        match value {
            value if value.is_null() || value.is_nil() => self.out.extend_from_slice(b"null"),
            Value::Boolean(truth) => self.out.extend_from_slice(truth.to_string().as_bytes()),
            Value::Integer(_) | Value::Number(_) => self.number(value)?,
            Value::String(text) => self.text(text)?,
            Value::Table(table) => self.table(table, depth + 1)?,
            other => return Err(unfit(other, "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, value: &Value) -> Given<()> {
        let number = float(value).unwrap_or(f64::NAN);
        let text = match self.settings.invalid {
            _ if number.is_finite() => number_text(value, self.settings.precision),
            Invalid::Refused => return Err(unfit(value, "must not be NaN or Inf")),
            Invalid::Written => number_text(value, self.settings.precision),
            Invalid::Null => "null".to_owned(),
        };
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn text(&mut self, text: &LuaString) -> Given<()> {
        let needs_escape = |byte: &u8| matches!(byte, b'"' | b'\\' | b'/' | 0..0x20 | 0x7f);
        let text = text.as_bytes();
        let mut rest = &*text;
        self.out.push(b'"');
        while let Some(at) = rest.iter().position(needs_escape) {
            self.call.charge(0)?;
            self.call.append(&mut self.out, &rest[..at])?;
            self.escape(rest[at]);
            rest = &rest[at + 1..];
        }
        self.call.append(&mut self.out, rest)?;
        self.out.push(b'"');
        Ok(())
    }

    fn escape(&mut self, byte: u8) {
        let short = match byte {
            b'"' | b'\\' | b'/' => byte,
            0x08 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            0x0c => b'f',
            b'\r' => b'r',
            _ => {
                let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
                self.out.extend([b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
                return;
            }
        };
        self.out.extend([b'\\', short]);
    }

    fn table(&mut self, table: &Table, depth: i64) -> Given<()> {
        if depth > self.settings.encode_depth_max {
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(Fault::Said(text));
        }
        match self.array_length(table)? {
            Some(length) if length > 0 => {
                for at in 1..=length {
                    self.out.push(if at == 1 { b'[' } else { b',' });
                    self.value(&table.raw_get(at)?, depth)?;
                }
                self.out.push(b']');
            }
            _ => self.object(table, depth)?,
        }
        Ok(())
    }

    /// The table's length if it is encoded as an array.
    fn array_length(&self, table: &Table) -> Given<Option<i64>> {
        let (mut last, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.call.charge(1)?;
            match pair?.0 {
                Value::Integer(at) if at >= 1 => (last, count) = (last.max(at), count + 1),
                _ => return Ok(None),
            }
        }
        let JsonSettings { sparse_ratio, sparse_safe, sparse_converts, .. } = self.settings;
        if sparse_ratio > 0 && last > count * sparse_ratio && last > sparse_safe {
            if !sparse_converts {
                return Err(Fault::said("Cannot serialise table: excessively sparse array"));
            }
            return Ok(None);
        }
        Ok(Some(last))
    }

    fn object(&mut self, table: &Table, depth: i64) -> Given<()> {
        self.out.push(b'{');
        let begin = self.out.len();
        for pair in table.pairs::<Value, Value>() {
            let (name, value) = pair?;
            if self.out.len() > begin {
                self.out.push(b',');
            }
            match &name {
                Value::String(text) => self.text(text)?,
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.number(&name)?;
                    self.out.push(b'"');
                }
                _ => return Err(unfit(&name, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }
}

fn decode(call: &Call<'_>) -> Given<MultiValue> {
    if call.len() != 1 {
        return Err(call.bad(1, "expected 1 argument"));
    }
    let text = call.text(1)?;
    let text = text.as_bytes();
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return Err(Fault::said("JSON parser does not support UTF-16 or UTF-32"));
    }
    call.charge_bytes(text.len())?;
    let mut reader = Reader { call, settings: call.host.json.get(), text: &text, at: 0, depth: 0 };
    let token = reader.next();
    let value = reader.value(token)?;
    match reader.next() {
        (_, Token::End) => one(value),
        token => Err(expected("the end", &token)),
    }
}

struct Reader<'a> {
    call: &'a Call<'a>,
    settings: JsonSettings,
    text: &'a [u8],
    at: usize,
    depth: i64,
}

enum Token {
    Mark(u8),
    Text(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Wrong(&'static str),
}

/// A token and its offset.
type Placed = (usize, Token);

fn expected(what: &str, (at, token): &Placed) -> Fault {
    let found = match token {
        Token::Mark(b'{') => "T_OBJ_BEGIN",
        Token::Mark(b'}') => "T_OBJ_END",
        Token::Mark(b'[') => "T_ARR_BEGIN",
        Token::Mark(b']') => "T_ARR_END",
        Token::Mark(b':') => "T_COLON",
        Token::Mark(_) => "T_COMMA",
        Token::Text(_) => "T_STRING",
        Token::Number(_) => "T_NUMBER",
        Token::Boolean(_) => "T_BOOLEAN",
        Token::Null => "T_NULL",
        Token::End => "T_END",
        Token::Wrong(why) => why,
    };
    Fault::Said(format!("Expected {what} but found {found} at character {}", at + 1))
}

impl Reader<'_> {
    fn next(&mut self) -> Placed {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        let begin = self.at;
        let rest = &self.text[begin..];
        let (taken, token) = match rest {
            [] | [0, ..] => (0, Token::End),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (1, Token::Mark(*mark)),
            [b'"', ..] => return self.string(),
            [b'-' | b'0'..=b'9', ..] => return self.number(),
            _ if rest.starts_with(b"true") => (4, Token::Boolean(true)),
            _ if rest.starts_with(b"false") => (5, Token::Boolean(false)),
            _ if rest.starts_with(b"null") => (4, Token::Null),
            _ if self.settings.reads_invalid && (rest[0] == b'+' || word_length(rest) > 0) => {
                return self.any_number();
            }
            _ => (0, Token::Wrong("invalid token")),
        };
        self.at += taken;
        (begin, token)
    }

    fn number(&mut self) -> Placed {
        let digits =
            self.text[self.at..].strip_prefix(b"-").unwrap_or_else(|| &self.text[self.at..]);
        let odd = matches!(
            digits,
            [b'0', b'0'..=b'9' | b'x' | b'X', ..] | [b'i' | b'I' | b'n' | b'N', ..]
        );
        if odd && !self.settings.reads_invalid {
            return (self.at, Token::Wrong("invalid number"));
        }
        self.any_number()
    }

    /// Reads the longest number at the current offset, as C's `strtod` does.
    fn any_number(&mut self) -> Placed {
        let begin = self.at;
        let rest = &self.text[begin..];
        let sign = usize::from(matches!(rest, [b'-' | b'+', ..]));
        if let Some((length, number)) = hexadecimal(&rest[sign..]) {
            self.at += sign + length;
            return (begin, Token::Number(if rest[0] == b'-' { -number } else { number }));
        }
        let word = word_length(&rest[sign..]);
        let length = if word > 0 { sign + word } else { decimal_length(rest) };
        let number = std::str::from_utf8(&rest[..length]).ok().and_then(|text| text.parse().ok());
        match number {
            Some(number) => {
                self.at += length;
                (begin, Token::Number(number))
            }
            None => (begin, Token::Wrong("invalid number")),
        }
    }

    fn string(&mut self) -> Placed {
        let begin = self.at;
        let mut text = Vec::new();
        self.at += 1;
        loop {
            match self.text[self.at..] {
                [] | [0, ..] => return (self.at, Token::Wrong("unexpected end of string")),
                [b'"', ..] => break,
                [b'\\', b'u', ..] => match self.unicode() {
                    Some(character) => {
                        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    }
                    None => return (self.at, Token::Wrong("invalid unicode escape code")),
                },
                [b'\\', escaped, ..] => {
                    text.push(match escaped {
                        b'"' | b'\\' | b'/' => escaped,
                        b'b' => 0x08,
                        b't' => b'\t',
                        b'n' => b'\n',
                        b'f' => 0x0c,
                        b'r' => b'\r',
                        _ => return (self.at, Token::Wrong("invalid escape code")),
                    });
                    self.at += 2;
                }
                [b'\\'] => return (self.at, Token::Wrong("invalid escape code")),
                [byte, ..] => {
                    text.push(byte);
                    self.at += 1;
                }
            }
        }
        self.at += 1;
        (begin, Token::Text(text))
    }

    /// Reads `\uXXXX`, or a surrogate pair of two such escapes.
    fn unicode(&mut self) -> Option<char> {
        let unit = |at: usize| {
            let digits = self.text.get(at..at + 6)?.strip_prefix(b"\\u")?;
            let hex = digits.iter().all(u8::is_ascii_hexdigit);
            let digits = std::str::from_utf8(digits).ok().filter(|_| hex)?;
            u16::from_str_radix(digits, 16).ok()
        };
        let first = unit(self.at)?;
        let is_pair = (0xd800..0xdc00).contains(&first);
        let units = if is_pair { vec![first, unit(self.at + 6)?] } else { vec![first] };
        let character = char::decode_utf16(units.iter().copied()).next()?.ok()?;
        self.at += 6 * units.len();
        Some(character)
    }

    fn value(&mut self, token: Placed) -> Given<Value> {
        self.call.charge(1)?;
        Ok(match token.1 {
            Token::Text(text) => self.call.string(text)?,
            Token::Number(number) => Value::Number(number),
            Token::Boolean(truth) => Value::Boolean(truth),
            Token::Null => Value::NULL,
            Token::Mark(mark @ (b'{' | b'[')) => {
                self.depth += 1;
                if self.depth > self.settings.decode_depth_max {
                    return Err(Fault::Said(format!(
                        "Found too many nested data structures ({}) at character {}",
                        self.depth, self.at
                    )));
                }
                let table = if mark == b'{' { self.object()? } else { self.array()? };
                self.depth -= 1;
                Value::Table(table)
            }
            _ => return Err(expected("value", &token)),
        })
    }

    fn object(&mut self) -> Given<Table> {
        let table = self.call.lua.create_table()?;
        let mut token = self.next();
        if matches!(token.1, Token::Mark(b'}')) {
            return Ok(table);
        }
        loop {
            let name = match token.1 {
                Token::Text(name) => self.call.string(name)?,
                _ => return Err(expected("object key string", &token)),
            };
            let colon = self.next();
            if !matches!(colon.1, Token::Mark(b':')) {
                return Err(expected("colon", &colon));
            }
            token = self.next();
            let value = self.value(token)?;
            table.raw_set(name, value)?;
            token = self.next();
            match token.1 {
                Token::Mark(b'}') => return Ok(table),
                Token::Mark(b',') => token = self.next(),
                _ => return Err(expected("comma or object end", &token)),
            }
        }
    }

    fn array(&mut self) -> Given<Table> {
        let table = self.call.lua.create_table()?;
        let mut token = self.next();
        if matches!(token.1, Token::Mark(b']')) {
            return Ok(table);
        }
        for at in 1_i64.. {
            let value = self.value(token)?;
            table.raw_set(at, value)?;
            token = self.next();
            match token.1 {
                Token::Mark(b']') => break,
                Token::Mark(b',') => token = self.next(),
                _ => return Err(expected("comma or array end", &token)),
            }
        }
        Ok(table)
    }
}

/// The length of the word for infinity or "not a number" at the start of the text, or 0.
fn word_length(text: &[u8]) -> usize {
    let is_prefix = |word: &&str| {
        text.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()))
    };
    ["infinity", "inf", "nan"].into_iter().find(is_prefix).map_or(0, str::len)
}

/// The length of the decimal number at the start of the text.
fn decimal_length(text: &[u8]) -> usize {
    let digits = |from: usize| {
        text.get(from..)
            .map_or(0, |rest| rest.iter().take_while(|byte| byte.is_ascii_digit()).count())
    };
    let mut end = usize::from(matches!(text, [b'-' | b'+', ..]));
    end += digits(end);
    if text.get(end) == Some(&b'.') {
        end += 1 + digits(end + 1);
    }
    if matches!(text.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(text.get(end + 1), Some(b'-' | b'+')));
        let exponent = digits(end + 1 + sign);
        end += if exponent > 0 { 1 + sign + exponent } else { 0 };
    }
    end
}

/// The length and value of the hexadecimal integer at the start of the text, such as `0x1f`.
fn hexadecimal(text: &[u8]) -> Option<(usize, f64)> {
    let [b'0', b'x' | b'X', digits @ ..] = text else { return None };
    let digits = digits.iter().map_while(|byte| char::from(*byte).to_digit(16));
    let (count, number) =
        digits.fold((0, 0.0), |(count, sum), digit| (count + 1, sum * 16.0 + f64::from(digit)));
    (count > 0).then_some((2 + count, number))
}
