//! Walks over JSON that does not fit into memory.
//!
//! The scanner only finds the end of each value that it copies. The caller must parse that text to check it.

use std::fs::File;
use std::io::{self, BufRead, BufWriter, Write};

use super::json;

/// The most bytes of JSON that are held in memory. There is room for the largest value in base64.
pub(crate) const TEXT_BYTES_MAX: usize = 768 << 20;

/// A row whose value is in a file.
pub(crate) struct SplitRow {
    /// The JSON of the row, with an empty string in place of that value.
    pub(crate) rest: String,
    /// It is `None` if the row has no value that is a string, an array or an object. The file is then empty.
    pub(crate) moved: Option<Moved>,
}

/// The contents of the file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moved {
    /// The text of a string, without its quotes and escape sequences.
    Text,
    /// An array or an object.
    Json,
}

/// Reads a line of JSON Lines, and appends the text of its value to `file`.
pub(crate) fn split_row(line: impl BufRead, file: &File) -> io::Result<SplitRow> {
    let (mut scanner, mut out) = (Scanner(line), BufWriter::new(file));
    let (mut rest, mut moved) = (Text::open(b'{'), None);
    scanner.each_item(*b"{}", |scanner| {
        let name = scanner.copy_name(&mut rest)?;
        let is_value = moved.is_none() && name.trim().eq_ignore_ascii_case("value");
        moved = Some(match scanner.peek()?.filter(|_| is_value) {
            Some(b'"') => scanner.copy_unquoted(&mut out).map(|()| Moved::Text)?,
            Some(b'[' | b'{') => scanner.copy_value(&mut out).map(|()| Moved::Json)?,
            _ => return scanner.copy_value(&mut rest),
        });
        rest.write_all(b"\"\"")
    })?;
    scanner.end()?;
    out.flush()?;
    Ok(SplitRow { rest: rest.close(b'}')?, moved })
}

/// An error in the text, as opposed to an error of a file.
pub(super) fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// The JSON of an array or object that is being collected in memory.
pub(super) struct Text(Vec<u8>);

impl Text {
    pub(super) fn open(bracket: u8) -> Self {
        Self(vec![bracket])
    }

    /// The bytes after the opening bracket.
    pub(super) fn bytes(&self) -> usize {
        self.0.len() - 1
    }

    pub(super) fn begin_item(&mut self) {
        if self.bytes() > 0 {
            self.0.push(b',');
        }
    }

    /// Returns the complete JSON, and starts again without items.
    pub(super) fn close(&mut self, bracket: u8) -> io::Result<String> {
        let Self(mut bytes) = std::mem::replace(self, Self::open(self.0[0]));
        bytes.push(bracket);
        String::from_utf8(bytes).map_err(|error| invalid(error.to_string()))
    }
}

impl Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > TEXT_BYTES_MAX {
            let limit = crate::text::bytes(TEXT_BYTES_MAX as u64);
            return Err(invalid(format!("one element or cell has more than {limit}; split it")));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct Scanner<R>(pub(super) R);

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

impl<R: BufRead> Scanner<R> {
    /// Calls `read` at each item of an array, or at each member of an object.
    pub(super) fn each_item(
        &mut self,
        [opening, closing]: [u8; 2],
        mut read: impl FnMut(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        self.expect(opening)?;
        if self.peek()? != Some(closing) {
            read(self)?;
            while self.peek()? == Some(b',') {
                self.0.consume(1);
                read(self)?;
            }
        }
        self.expect(closing)
    }

    /// Begins a member of `out` with the next name and its colon. Returns that name.
    pub(super) fn copy_name(&mut self, out: &mut Text) -> io::Result<String> {
        out.begin_item();
        let start = out.0.len();
        self.copy_value(out)?;
        let name =
            serde_json::from_slice(&out.0[start..]).map_err(|it| invalid(json::describe(it)))?;
        self.expect(b':')?;
        out.0.push(b':');
        Ok(name)
    }

    /// Copies the next value as it is written.
    pub(super) fn copy_value(&mut self, out: &mut impl Write) -> io::Result<()> {
        if matches!(self.peek()?, None | Some(b',' | b':' | b']' | b'}')) {
            return Err(invalid("invalid JSON: expected a value"));
        }
        let (mut depth, mut is_quoted, mut is_escaped) = (0_u64, false, false);
        let is_end = |byte| {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'"' => is_quoted = !is_quoted,
                _ if is_quoted => is_escaped = byte == b'\\',
                b'[' | b'{' => depth += 1,
                b',' | b':' | b']' | b'}' if depth == 0 => return true,
                b']' | b'}' => depth -= 1,
                _ => return depth == 0 && is_space(byte),
            }
            false
        };
        self.copy_until(is_end, out).map(drop)
    }

    /// Checks that only white space is left.
    pub(super) fn end(&mut self) -> io::Result<()> {
        self.peek()?.map_or(Ok(()), |_| Err(invalid("invalid JSON: text follows its end")))
    }

    /// Copies the text that the next string holds.
    fn copy_unquoted(&mut self, out: &mut impl Write) -> io::Result<()> {
        self.expect(b'"')?;
        while self.copy_until(|byte| matches!(byte, b'"' | b'\\' | ..0x20), out)? == Some(b'\\') {
            self.copy_escaped(out)?;
        }
        if self.byte()? == b'"' {
            return Ok(());
        }
        Err(invalid("invalid JSON: a string has a control character, or no closing quote"))
    }

    /// Copies the character that the next escape sequence stands for.
    fn copy_escaped(&mut self, out: &mut impl Write) -> io::Result<()> {
        let start = [b'"', self.byte()?, self.byte()?];
        if let [.., byte @ (b'"' | b'\\')] = start {
            return out.write_all(&[byte]);
        }
        let length_of = |text: &[u8]| match text[2..] {
            // A high surrogate needs a second sequence.
            [b'u', b'd' | b'D', b'8' | b'9' | b'a' | b'b' | b'A' | b'B', ..] => 13,
            [b'u', ..] => 7,
            _ => 3,
        };
        let mut text = start.to_vec();
        while text.len() < length_of(&text) {
            text.push(self.byte()?);
        }
        text.push(b'"');
        let decoded: String = serde_json::from_slice(&text)
            .map_err(|_invalid| invalid("invalid JSON: a string has an invalid escape sequence"))?;
        out.write_all(decoded.as_bytes())
    }

    fn byte(&mut self) -> io::Result<u8> {
        let byte = *self
            .0
            .fill_buf()?
            .first()
            .ok_or_else(|| invalid("invalid JSON: it ends in a string"))?;
        self.0.consume(1);
        Ok(byte)
    }

    fn expect(&mut self, byte: u8) -> io::Result<()> {
        if self.peek()? != Some(byte) {
            return Err(invalid(format!("invalid JSON: expected {:?}", char::from(byte))));
        }
        self.0.consume(1);
        Ok(())
    }

    /// Skips white space, and returns the next byte without consuming it.
    fn peek(&mut self) -> io::Result<Option<u8>> {
        self.copy_until(|byte| !is_space(byte), &mut io::sink())
    }

    /// Copies the bytes before the first one that `is_end` accepts. Returns that byte without consuming it.
    fn copy_until(
        &mut self,
        mut is_end: impl FnMut(u8) -> bool,
        out: &mut impl Write,
    ) -> io::Result<Option<u8>> {
        loop {
            let buffer = self.0.fill_buf()?;
            let length = buffer.iter().position(|byte| is_end(*byte)).unwrap_or(buffer.len());
            let end = buffer.get(length).copied();
            out.write_all(&buffer[..length])?;
            self.0.consume(length);
            if end.is_some() || length == 0 {
                return Ok(end);
            }
        }
    }
}
