//! Decodes a text file and splits it into lines. A line ends with LF, CRLF or CR. A long line comes in several fragments.

use std::io::Read;

use encoding_rs::{Decoder, DecoderResult, Encoding, REPLACEMENT, UTF_8, UTF_16BE, UTF_16LE};

use super::at_line;
use crate::rows::excerpt;
use crate::{Error, Result, text};

/// Tests read tiny chunks, so that characters and line ends cross the end of a chunk.
const CHUNK_BYTES: u64 = if cfg!(test) { 5 } else { 64 << 10 };

/// A longer line comes in fragments. Unit tests use less.
pub(super) const FRAGMENT_BYTES: usize = if cfg!(test) { 8 << 10 } else { 4 << 20 };

/// The longest row, without a collection that is in a temporary file.
pub(super) const ROW_BYTES_MAX: usize = crate::rows::scanner::TEXT_BYTES_MAX;

pub(super) struct Line {
    /// The number of the line, from 1.
    pub(super) number: u64,
    /// The line with its end.
    pub(super) text: String,
    /// Whether the text is a fragment that the next one continues. It then ends with neither a quote nor a space, because
    /// their meaning in CSV depends on the next character.
    pub(super) continues: bool,
}

pub(super) struct Lines<'a> {
    input: Box<dyn Read + 'a>,
    decoder: Decoder,
    /// Decoded text. The part before `start` has been returned.
    text: String,
    start: usize,
    number: u64,
    /// Whether only a part of the current line has been returned.
    continues: bool,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Reading,
    Ended,
    /// Invalid bytes follow the decoded text.
    Malformed,
}

impl<'a> Lines<'a> {
    /// A byte order mark takes precedence over the named encoding.
    pub(super) fn new(mut input: Box<dyn Read + 'a>, encoding: Option<&str>) -> Result<Self> {
        let mut head = Vec::new();
        input.by_ref().take(4).read_to_end(&mut head).map_err(|it| at_line(1, it.to_string()))?;
        let encoding = match (encoding, &head[..]) {
            (
                _,
                [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] | [1..=0xff, 0, 0, 0] | [0, 0, 0, 1..=0xff],
            ) => {
                return Err(Error::failed("the text is UTF-32; save it as UTF-8"));
            }
            (Some(name), _) => named(name)?,
            (None, [1..=0xff, 0, ..]) => UTF_16LE,
            (None, [0, 1..=0xff, ..]) => UTF_16BE,
            (None, _) => UTF_8,
        };
        let (input, decoder) =
            (Box::new(std::io::Cursor::new(head).chain(input)), encoding.new_decoder());
        Ok(Self {
            input,
            decoder,
            text: String::new(),
            start: 0,
            number: 0,
            continues: false,
            state: State::Reading,
        })
    }

    pub(super) fn next(&mut self) -> Result<Option<Line>> {
        let mut searched = 0;
        loop {
            let rest = &self.text.as_bytes()[self.start..];
            let end = rest[searched..].iter().position(|byte| matches!(byte, b'\r' | b'\n'));
            searched = end.map_or(rest.len(), |end| searched + end);
            let length = match (&rest[searched..], self.state) {
                ([b'\r', b'\n', ..], _) => searched + 2,
                ([], State::Reading) if let Some(length) = fragment_length(rest) => {
                    return Ok(Some(self.take(length, true)));
                }
                ([] | [b'\r'], State::Reading) => {
                    self.decode_more()?;
                    continue;
                }
                ([], State::Malformed) => return Err(self.malformed()),
                ([], State::Ended) if searched == 0 && !self.continues => return Ok(None),
                ([], State::Ended) => searched,
                _ => searched + 1,
            };
            return Ok(Some(self.take(length, false)));
        }
    }

    /// Appends the other fragments of a line to its first.
    pub(super) fn complete(&mut self, line: &mut Line) -> Result<()> {
        while line.continues
            && let Some(next) = self.next()?
        {
            check_length(line.number, line.text.len())?;
            line.text.push_str(&next.text);
            line.continues = next.continues;
        }
        Ok(())
    }

    fn take(&mut self, length: usize, continues: bool) -> Line {
        let (number, text) = (self.number + 1, self.text[self.start..][..length].to_owned());
        self.start += length;
        self.number += u64::from(!continues);
        self.continues = continues;
        Line { number, text, continues }
    }

    fn decode_more(&mut self) -> Result<()> {
        self.text.drain(..std::mem::take(&mut self.start));
        let line = self.number + 1;
        check_length(line, self.text.len())?;
        let mut chunk = Vec::new();
        let read = self.input.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk);
        let is_last = read.map_err(|error| at_line(line, error.to_string()))? == 0;
        let room = self.decoder.max_utf8_buffer_length_without_replacement(chunk.len());
        let mut decoded = String::with_capacity(room.expect("a chunk is small"));
        let (result, _) =
            self.decoder.decode_to_string_without_replacement(&chunk, &mut decoded, is_last);
        self.text.push_str(&decoded);
        if result != DecoderResult::InputEmpty {
            self.state = State::Malformed;
        } else if is_last {
            self.state = State::Ended;
        }
        Ok(())
    }

    fn malformed(&self) -> Error {
        at_line(
            self.number + 1,
            format!("the text is not valid {}", self.decoder.encoding().name()),
        )
        .with_remedy("name its encoding with --encoding, such as windows-1252 or cp949")
    }
}

/// The length of the fragment to cut from the start of an incomplete line, if the line is long enough.
fn fragment_length(text: &[u8]) -> Option<usize> {
    const SEARCHED_BYTES_MAX: usize = FRAGMENT_BYTES / 64;
    if text.len() < FRAGMENT_BYTES {
        return None;
    }
    let left =
        text.iter().rev().take(SEARCHED_BYTES_MAX).position(|byte| !matches!(byte, b'"' | b' '))?;
    Some(text.len() - left)
}

/// Fails if a row takes too much memory.
pub(super) fn check_length(line: u64, bytes: usize) -> Result<()> {
    if bytes <= ROW_BYTES_MAX {
        return Ok(());
    }
    let limit = text::bytes(ROW_BYTES_MAX as u64);
    Err(at_line(
        line,
        format!("the row has more than {limit}, and only a collection may be that long"),
    )
    .with_remedy("look for a missing quote or line end, or split the value"))
}

fn named(name: &str) -> Result<&'static Encoding> {
    // The names of Windows and Python that the WHATWG Encoding Standard lacks.
    let label = match &*name.to_ascii_lowercase() {
        "cp949" | "ms949" | "uhc" => "euc-kr",
        "cp932" => "shift_jis",
        "cp936" => "gbk",
        "cp950" => "big5",
        "cp874" => "windows-874",
        "latin-1" => "latin1",
        "utf-8-sig" => "utf-8",
        "utf16" => "utf-16",
        "macroman" | "mac-roman" => "macintosh",
        _ => name,
    };
    Encoding::for_label(label.as_bytes()).filter(|it| *it != REPLACEMENT).ok_or_else(|| {
        Error::usage(format!(
            "the encoding {} is unknown; examples are windows-1252, cp949, shift_jis and gbk",
            excerpt(name.as_bytes())
        ))
    })
}
