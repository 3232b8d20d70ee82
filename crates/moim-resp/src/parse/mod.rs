//! Parses requests: RESP arrays of bulk strings, and inline commands as people type them. `memcached` parses the
//! commands of the Memcached port in the same way.
//!
//! The parser owns no bytes. It scans the connection's buffer, records where each argument is, and continues from that
//! point when more input arrives. A command that arrives in pieces is therefore parsed only once. Arguments are ranges
//! of the buffer, so code that keeps an argument must copy it.
//!
//! A command that is too large is *spoiled*: the parser skips to its end without keeping any of it, so that it finds
//! the next command.
//!
//! The parser never allocates memory for a length that a client declares. It checks the length against its limit and
//! waits for the bytes. Errors use Redis's texts, because clients and their tests recognise those.

mod memcached;
mod refusal;

pub(crate) use refusal::{ProtocolError, Spoiled};

use super::arguments::{ArgumentSpan, Arguments, place};
use super::number;

/// The limits on a client's input. All are in bytes except `arguments_max`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParseLimits {
    /// The longest argument that is kept.
    pub(crate) bulk_bytes_max: usize,
    /// The size limit of a buffered command, including the offsets of its arguments.
    pub(crate) command_bytes_max: usize,
    /// The longest inline command, and the longest line of a header.
    pub(crate) line_bytes_max: usize,
    /// Arguments of one command.
    pub(crate) arguments_max: usize,
    /// Whether the client has yet to log in. Redis's smaller limits then apply.
    pub(crate) stranger: bool,
}

/// The maximum number of arguments before a client has logged in.
const STRANGER_ARGUMENTS_MAX: usize = 10;

/// The maximum size of an argument before a client has logged in.
const STRANGER_BULK_BYTES_MAX: usize = 16_384;

/// Redis's default limit for an argument (`proto-max-bulk-len`). The parser does not try to skip a
/// longer one.
const BULK_BYTES_MAX: usize = 512 << 20;

/// The list of argument positions is shrunk to this capacity after each command.
const PLACES_KEPT: usize = 256;

/// The result of parsing the input so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The command is not complete.
    More,
    /// A command is complete. Call [`Parser::arguments`], then [`Parser::finish`].
    Command,
}

/// An incremental parser for one command at a time.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    /// The offset at which parsing continues.
    at: usize,
    /// Whether the command is complete and not yet finished.
    complete: bool,
    /// How far a line was searched for its end.
    searched: usize,
    /// Arguments still to come, once the count is known.
    awaited: Option<usize>,
    /// Length of the argument being awaited, once known.
    bulk: Option<usize>,
    /// The reason why this command's bytes are discarded, if they are.
    spoiled: Option<Spoiled>,
    places: Vec<ArgumentSpan>,
    /// The unquoted arguments of an inline command. If this is set, `places` refers to it instead of the input.
    unquoted: Option<Vec<u8>>,
    /// The bytes of a too large Memcached value that still have to be skipped.
    skipped_bytes: usize,
}

impl Parser {
    /// Continues parsing `input`, which starts at the command and has only grown since the last
    /// call.
    pub(crate) fn advance(
        &mut self,
        input: &[u8],
        limits: &ParseLimits,
    ) -> Result<Progress, ProtocolError> {
        if self.complete {
            return Ok(Progress::Command);
        }
        let progress = match input.first() {
            _ if self.awaited.is_some() => self.multibulk(input, limits)?,
            None => return Ok(Progress::More),
            Some(b'*') => self.multibulk(input, limits)?,
            Some(_) => self.inline(input, limits)?,
        };
        if progress == Progress::Command && self.spoiled.is_none() && self.speaks_http(input) {
            return Err(ProtocolError::Http);
        }
        self.complete = progress == Progress::Command;
        let arrived = if self.complete { self.at } else { input.len() };
        let kept = arrived + self.places.len() * size_of::<ArgumentSpan>();
        if self.spoiled.is_none() && kept > limits.command_bytes_max {
            self.spoiled = Some(Spoiled::Command(limits.command_bytes_max));
        }
        Ok(progress)
    }

    /// Returns the reason why a complete command must be rejected, if any. Such a command has no arguments.
    pub(crate) fn spoiled(&self) -> Option<Spoiled> {
        self.spoiled
    }

    /// Whether a command has arrived only in part.
    pub(crate) fn is_within(&self) -> bool {
        (self.awaited.is_some() || self.skipped_bytes > 0) && !self.complete
    }

    /// Returns how many leading bytes of an incomplete, rejected command are no longer needed. The
    /// caller must drop them before it continues.
    pub(crate) fn pass_over(&mut self, input: &[u8]) -> usize {
        let (Some(_), Some(awaited)) = (self.spoiled, self.awaited) else { return 0 };
        self.awaited = Some(awaited - self.places.len());
        self.places = Vec::new();
        let rest = input.len() - self.at;
        let within = self.bulk.map_or(0, |length| length.min(rest));
        self.bulk = self.bulk.map(|length| length - within);
        let passed = self.at + within;
        self.searched = self.searched.saturating_sub(passed);
        self.at = 0;
        passed
    }

    /// The length of a complete command in the input, in bytes.
    pub(crate) fn command_bytes(&self) -> usize {
        self.at
    }

    /// Whether no input follows the complete command.
    pub(crate) fn is_last(&self, input: &[u8]) -> bool {
        self.at == input.len()
    }

    /// The least length of an incomplete command, judging by the length of the argument that is arriving.
    pub(crate) fn declared_bytes(&self) -> usize {
        self.bulk.filter(|_| self.spoiled.is_none()).map_or(0, |length| self.at + length)
    }

    /// Returns the memory that the argument positions of a long command use.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.places.capacity().saturating_sub(PLACES_KEPT) * size_of::<ArgumentSpan>()
    }

    /// Returns the arguments of a complete command, or `None` for an empty command, which must be
    /// skipped.
    pub(crate) fn arguments<'a>(&'a self, input: &'a [u8]) -> Arguments<'a> {
        let bytes = self.unquoted.as_deref().unwrap_or(input);
        Arguments::new(bytes, &self.places)
    }

    /// Resets the parser after a complete command. Returns the number of input bytes consumed.
    pub(crate) fn finish(&mut self) -> usize {
        let taken = self.at;
        self.complete = false;
        self.places.clear();
        self.places.shrink_to(PLACES_KEPT);
        self.unquoted = None;
        (self.at, self.searched) = (0, 0);
        (self.awaited, self.bulk, self.spoiled) = (None, None, None);
        taken
    }

    fn multibulk(&mut self, input: &[u8], limits: &ParseLimits) -> Result<Progress, ProtocolError> {
        let Some(count) = self.count(input, limits)? else { return Ok(Progress::More) };
        while self.places.len() < count {
            let Some(length) = self.length(input, limits)? else { return Ok(Progress::More) };
            // As in Redis, the two bytes after an argument are skipped unchecked.
            let end = self.at + length + 2;
            if input.len() < end {
                return Ok(Progress::More);
            }
            self.places.push(place(self.at, length));
            self.bulk = None;
            self.at = end;
            self.searched = end;
        }
        Ok(Progress::Command)
    }

    fn count(
        &mut self,
        input: &[u8],
        limits: &ParseLimits,
    ) -> Result<Option<usize>, ProtocolError> {
        if let Some(count) = self.awaited {
            return Ok(Some(count));
        }
        let Some(line) = self.header(input, limits, ProtocolError::CountLine)? else {
            return Ok(None);
        };
        let count = number::integer(line).ok_or(ProtocolError::MultibulkLength)?;
        // A count below one is an empty command.
        let count = usize::try_from(count.max(0)).or(Err(ProtocolError::MultibulkLength))?;
        if count > limits.arguments_max {
            return Err(ProtocolError::MultibulkLength);
        }
        if limits.stranger && count > STRANGER_ARGUMENTS_MAX {
            return Err(ProtocolError::StrangerMultibulkLength);
        }
        self.awaited = Some(count);
        Ok(self.awaited)
    }

    fn length(
        &mut self,
        input: &[u8],
        limits: &ParseLimits,
    ) -> Result<Option<usize>, ProtocolError> {
        if let Some(length) = self.bulk {
            return Ok(Some(length));
        }
        if let Some(&byte) = input.get(self.at).filter(|byte| **byte != b'$') {
            return Err(ProtocolError::NoBulk(byte));
        }
        let Some(line) = self.header(input, limits, ProtocolError::LengthLine)? else {
            return Ok(None);
        };
        let length = number::integer(line).and_then(|length| usize::try_from(length).ok());
        let length = length.ok_or(ProtocolError::BulkLength)?;
        if limits.stranger && length > STRANGER_BULK_BYTES_MAX {
            return Err(ProtocolError::StrangerBulkLength);
        }
        if length > limits.bulk_bytes_max {
            if length > BULK_BYTES_MAX {
                return Err(ProtocolError::BulkLength);
            }
            self.spoiled.get_or_insert(Spoiled::Argument(length));
        }
        self.bulk = Some(length);
        Ok(self.bulk)
    }

    /// Consumes the next line, and returns it without its type byte and line ending.
    fn header<'a>(
        &mut self,
        input: &'a [u8],
        limits: &ParseLimits,
        too_long: ProtocolError,
    ) -> Result<Option<&'a [u8]>, ProtocolError> {
        let Some(end) = self.find(input, b'\r') else {
            let length = input.len() - self.at.min(input.len());
            return if length > limits.line_bytes_max { Err(too_long) } else { Ok(None) };
        };
        if end - self.at > limits.line_bytes_max {
            return Err(too_long);
        }
        // As in Redis, any byte after the carriage return counts as the line feed.
        if input.len() < end + 2 {
            self.searched = end;
            return Ok(None);
        }
        let line = &input[self.at + 1..end];
        self.at = end + 2;
        self.searched = self.at;
        Ok(Some(line))
    }

    fn inline(&mut self, input: &[u8], limits: &ParseLimits) -> Result<Progress, ProtocolError> {
        let Some(end) = self.find(input, b'\n') else {
            let too_long = input.len() > limits.line_bytes_max;
            return if too_long { Err(ProtocolError::InlineLine) } else { Ok(Progress::More) };
        };
        if end > limits.line_bytes_max {
            return Err(ProtocolError::InlineLine);
        }
        let line = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
        self.unquote(line)?;
        self.at = end + 1;
        Ok(Progress::Command)
    }

    /// Returns the position of the next `byte`. It skips the input that earlier calls have searched.
    fn find(&mut self, input: &[u8], byte: u8) -> Option<usize> {
        let from = self.searched.max(self.at).min(input.len());
        let found = input[from..].iter().position(|candidate| *candidate == byte);
        self.searched = found.map_or(input.len(), |distance| from + distance);
        found.map(|distance| from + distance)
    }

    fn unquote(&mut self, line: &[u8]) -> Result<(), ProtocolError> {
        let mut text = Vec::with_capacity(line.len());
        let mut rest = line;
        loop {
            rest = rest.trim_ascii_start();
            if rest.is_empty() {
                break;
            }
            let begin = text.len();
            rest = unquote_one(rest, &mut text).ok_or(ProtocolError::Quotes)?;
            self.places.push(place(begin, text.len() - begin));
        }
        self.unquoted = Some(text);
        Ok(())
    }

    fn speaks_http(&self, input: &[u8]) -> bool {
        let name = self.arguments(input).get(0);
        name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:")
    }
}

/// Appends one argument without its quotes. Returns the remaining input, or `None` if the quotes do
/// not match.
fn unquote_one<'a>(mut rest: &'a [u8], text: &mut Vec<u8>) -> Option<&'a [u8]> {
    let mut quote = None;
    loop {
        rest = match (quote, rest) {
            (None, [] | [b' ' | b'\t' | b'\n' | b'\r', ..]) => return Some(rest),
            (None, [mark @ (b'"' | b'\''), tail @ ..]) => {
                quote = Some(*mark);
                tail
            }
            (Some(_), []) => return None,
            (Some(b'"'), [b'\\', b'x', high, low, tail @ ..])
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                text.push(hex(*high) << 4 | hex(*low));
                tail
            }
            (Some(b'"'), [b'\\', escaped, tail @ ..]) => {
                text.push(unescape(*escaped));
                tail
            }
            (Some(b'\''), [b'\\', b'\'', tail @ ..]) => {
                text.push(b'\'');
                tail
            }
            (Some(mark), [byte, tail @ ..]) if mark == *byte => {
                // A closing quote ends the argument.
                let closed = tail.first().is_none_or(u8::is_ascii_whitespace);
                return closed.then_some(tail);
            }
            (_, [byte, tail @ ..]) => {
                text.push(*byte);
                tail
            }
        };
    }
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => (digit.to_ascii_lowercase() - b'a') + 10,
    }
}

#[cfg(test)]
mod tests;
