//! Decodes a text file and splits it into lines. A line ends with LF, CRLF or CR.

use std::io::Read;

use encoding_rs::{Decoder, DecoderResult, Encoding, REPLACEMENT, UTF_8, UTF_16BE, UTF_16LE};

use super::at_line;
use crate::rows::excerpt;
use crate::{Error, Result, text};

/// Tests read tiny chunks, so that characters and line ends cross the end of a chunk.
const CHUNK_BYTES: u64 = if cfg!(test) { 5 } else { 64 << 10 };

/// The longest line or row. It has room for the largest value in base64.
pub(super) const ROW_BYTES_MAX: usize = 768 << 20;

pub(super) struct Line {
    /// The number of the line, from 1.
    pub(super) number: u64,
    /// The line with its end.
    pub(super) text: String,
}

pub(super) struct Lines<'a> {
    input: Box<dyn Read + 'a>,
    decoder: Decoder,
    /// Decoded text. The part before `start` has been returned.
    text: String,
    start: usize,
    number: u64,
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
        Ok(Self { input, decoder, text: String::new(), start: 0, number: 0, state: State::Reading })
    }

    pub(super) fn next(&mut self) -> Result<Option<Line>> {
        let mut searched = 0;
        loop {
            let rest = &self.text.as_bytes()[self.start..];
            let end = rest[searched..].iter().position(|byte| matches!(byte, b'\r' | b'\n'));
            searched = end.map_or(rest.len(), |end| searched + end);
            let length = match (&rest[searched..], self.state) {
                ([b'\r', b'\n', ..], _) => searched + 2,
                ([] | [b'\r'], State::Reading) => {
                    self.decode_more()?;
                    continue;
                }
                ([], State::Malformed) => return Err(self.malformed()),
                ([], State::Ended) if searched == 0 => return Ok(None),
                ([], State::Ended) => searched,
                _ => searched + 1,
            };
            let text = self.text[self.start..self.start + length].to_owned();
            self.start += length;
            self.number += 1;
            return Ok(Some(Line { number: self.number, text }));
        }
    }

    fn decode_more(&mut self) -> Result<()> {
        self.text.drain(..std::mem::take(&mut self.start));
        let line = self.number + 1;
        if self.text.len() > ROW_BYTES_MAX {
            let limit = text::bytes(ROW_BYTES_MAX as u64);
            return Err(at_line(line, format!("the line has more than {limit}")));
        }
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
