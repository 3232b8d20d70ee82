//! `cjson.decode`: parses JSON into Lua's values.

use mlua::{MultiValue, Table, Value};

use super::JsonSettings;
use crate::given::{Call, Fault, Given, one};

pub(super) fn decode(call: &Call<'_>) -> Given<MultiValue> {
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
