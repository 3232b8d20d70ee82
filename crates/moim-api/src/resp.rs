//! The client's side of the Redis protocol, for `moim bench` and `moim import`.
//!
//! Each tool has its own connections: the benchmark is asynchronous and skips values, and the import blocks and streams
//! them. The functions that the benchmark calls for each request are inlined, so they are optimised together with it.

use std::io::{self, BufRead, ErrorKind, Read as _};

/// The longest line, which is ample for an error message.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// The most memory that is reserved for a string before its bytes arrive.
const RESERVED_BYTES_MAX: usize = 64 << 10;

/// The first line of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Header<'a> {
    /// A status such as `OK`, a boolean or a double.
    Text(&'a [u8]),
    /// An error, starting with its code.
    Error(&'a [u8]),
    /// An integer.
    Integer(i64),
    /// A missing value.
    Null,
    /// A string of this many bytes follows.
    Bulk(usize),
    /// This many replies follow.
    Array(usize),
}

impl<'a> Header<'a> {
    /// Parses a line without its line ending. Returns `None` if it is invalid.
    #[inline]
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        let (kind, rest) = line.split_first()?;
        let number = || str::from_utf8(rest).ok()?.parse::<i64>().ok();
        Some(match kind {
            b'+' | b'#' | b',' => Self::Text(rest),
            b'-' => Self::Error(rest),
            b':' => Self::Integer(number()?),
            b'_' => Self::Null,
            b'$' => usize::try_from(number()?).map_or(Self::Null, Self::Bulk),
            b'*' => usize::try_from(number()?).map_or(Self::Null, Self::Array),
            _ => return None,
        })
    }
}

/// The error for bytes that are not a reply.
pub fn not_redis() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the server does not speak the Redis protocol")
}

/// Reads the next line that is not empty. A master sends empty lines while it prepares a snapshot.
pub fn read_line(input: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while line.is_empty() || line == b"\n" {
        line.clear();
        if input.take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)? == 0 {
            return Err(not_redis());
        }
    }
    let length = line.strip_suffix(b"\r\n").ok_or_else(not_redis)?.len();
    line.truncate(length);
    Ok(line)
}

/// Reads the string that follows a [`Header::Bulk`].
pub fn read_string(input: &mut dyn BufRead, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length.min(RESERVED_BYTES_MAX) + 2);
    input.take(length as u64 + 2).read_to_end(&mut bytes)?;
    if bytes.get(length..) != Some(b"\r\n") {
        return Err(not_redis());
    }
    bytes.truncate(length);
    Ok(bytes)
}

/// Encodes a command.
#[inline]
pub fn put_command(out: &mut Vec<u8>, words: &[&[u8]]) {
    put_head(out, words.len());
    for word in words {
        put_word(out, word);
    }
}

/// Begins a command of this many words.
#[inline]
pub fn put_head(out: &mut Vec<u8>, words: usize) {
    put_length(out, b'*', words);
}

/// Encodes one word of a command.
#[inline]
pub fn put_word(out: &mut Vec<u8>, word: &[u8]) {
    put_length(out, b'$', word.len());
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

/// Encodes the header of a string or an array.
#[inline]
pub fn put_length(out: &mut Vec<u8>, kind: u8, length: usize) {
    let mut digits = [0; 20];
    let begin = put_digits(&mut digits, length as u64);
    out.push(kind);
    out.extend_from_slice(&digits[begin..]);
    out.extend_from_slice(b"\r\n");
}

/// Writes a number at the end of `room`, and returns the index of its first digit.
#[inline]
pub fn put_digits(room: &mut [u8], mut number: u64) -> usize {
    let mut at = room.len();
    while at > 0 && (number > 0 || at == room.len()) {
        at -= 1;
        room[at] = b'0' + u8::try_from(number % 10).expect("a digit");
        number /= 10;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_say_how_long_each_word_is() {
        let mut out = Vec::new();
        put_command(&mut out, &[b"GET", b"", &[b'k'; 120]]);
        let expected = format!("*3\r\n$3\r\nGET\r\n$0\r\n\r\n$120\r\n{}\r\n", "k".repeat(120));
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn invalid_headers_are_rejected() {
        for line in ["", "HTTP/1.1 400", ":two", "$", "*x", "$99999999999999999999"] {
            assert_eq!(Header::parse(line.as_bytes()), None, "{line}");
        }
    }
}
