//! Finds out whether a Memcached client waits for a reply.
//!
//! A quiet command has no reply if it succeeds, so its client may close at any time. But a batch of them usually ends
//! with a command that has a reply, such as `mn`. A close can then mean a timeout.

use std::iter::once;
use std::task::Context;

use super::Worker;
use crate::arguments::Arguments;
use crate::memcached::binary::Frame;
use crate::memcached::{self, Verb};
use crate::parse::{ParseLimits, Parser, Progress};

/// The server reads this far ahead to find the end of a batch.
const AHEAD_BYTES_MAX: usize = 1 << 20;

/// The command whose reply a client awaits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AwaitedReply {
    /// The latest command that has started.
    Latest,
    /// A command that has not started yet.
    Later,
    /// The latest command is quiet, and so are all that a search has found behind it.
    None(Searched),
}

/// The progress of the search for a command with a reply. Both numbers count from the start of the
/// connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Searched {
    /// The input that had arrived at the last search.
    received_bytes: u64,
    /// The end of the last quiet command. The next search resumes there.
    quiet_bytes: u64,
}

impl AwaitedReply {
    /// Records the start of a command.
    pub(super) fn note(&mut self, verb: Verb, is_quiet: bool) {
        if verb == Verb::Quit {
            return;
        }
        if !is_quiet {
            *self = Self::Latest;
        } else if *self == Self::Latest {
            *self = Self::None(Searched::default());
        }
    }
}

impl Worker {
    /// Whether the latest command has a reply, or any command that has arrived behind it.
    #[cold]
    pub(super) fn awaits_memcached_reply(&mut self, context: &mut Context<'_>) -> bool {
        let AwaitedReply::None(searched) = self.awaited_reply else { return true };
        let before = self.received_bytes();
        self.buffer_input(AHEAD_BYTES_MAX, context);
        self.stream.note_read_ahead(self.received_bytes() - before, self.now);
        if searched.received_bytes == self.received_bytes() {
            return false;
        }
        let input = self.input_from(searched.quiet_bytes);
        let Some(rest_bytes) = quiet_rest(&input, &self.limits(), self.is_binary == Some(true))
        else {
            self.awaited_reply = AwaitedReply::Later;
            return true;
        };
        self.awaited_reply = AwaitedReply::None(Searched {
            received_bytes: self.received_bytes(),
            quiet_bytes: self.received_bytes() - rest_bytes as u64,
        });
        false
    }

    fn received_bytes(&self) -> u64 {
        self.connection.seen.received_bytes.get()
    }

    /// Copies the input that has not started and lies behind this position in the connection.
    fn input_from(&self, position: u64) -> Vec<u8> {
        let parts = || once(&self.input[self.begin..]).chain(self.backlog.commands());
        let wanted_bytes = usize::try_from(self.received_bytes() - position).unwrap_or(usize::MAX);
        let mut skip_bytes = parts().map(<[u8]>::len).sum::<usize>().saturating_sub(wanted_bytes);
        let mut input = Vec::new();
        for part in parts() {
            input.extend_from_slice(part.get(skip_bytes..).unwrap_or_default());
            skip_bytes = skip_bytes.saturating_sub(part.len());
        }
        input
    }
}

/// Whether a command of the text protocol has no reply if it succeeds.
pub(super) fn is_quiet(verb: Verb, line: Arguments<'_>) -> bool {
    let is_meta = matches!(verb, Verb::MetaSet | Verb::MetaDelete | Verb::MetaArithmetic);
    memcached::is_noreply(verb, line) || is_meta && line.skip(2).any(|it| it == b"q")
}

/// Returns the number of bytes behind the last quiet command, or `None` if a command has a reply.
fn quiet_rest(mut input: &[u8], limits: &ParseLimits, is_binary: bool) -> Option<usize> {
    let mut parser = Parser::default();
    let mut rest_bytes = input.len();
    while let Ok(Progress::Command) = parser.advance_memcached(input, limits, is_binary) {
        let line = parser.arguments(input);
        // The skipped rest of an oversized value has no arguments.
        if !line.is_empty() {
            let frame = is_binary.then(|| parser.binary_request(input).0.frame);
            let verb = frame.map_or_else(|| Verb::of(line.get(0)), Frame::verb);
            if verb == Verb::Quit {
                break;
            }
            if !frame.map_or_else(|| is_quiet(verb, line), Frame::is_quiet) {
                return None;
            }
        }
        input = &input[parser.finish()..];
        // A new parser cannot resume within an oversized value.
        if !parser.is_within() {
            rest_bytes = input.len();
        }
    }
    Some(rest_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_resumes_behind_the_last_whole_quiet_command() {
        let limits = ParseLimits {
            bulk_bytes_max: 100,
            command_bytes_max: 1_000,
            line_bytes_max: 1_000,
            arguments_max: 100,
            stranger: false,
        };
        let rest = |input: &str| quiet_rest(input.as_bytes(), &limits, false);
        let quiet = "set k 0 0 2 noreply\r\nmn\r\n".repeat(3);
        let oversized = "set k 0 0 99999999 noreply\r\nmn\r\n";
        for tail in ["", "m", "set k 0 0 4 noreply\r\nmn\r\n", "quit\r\nmn\r\n", oversized] {
            assert_eq!(rest(&format!("{quiet}{tail}")), Some(tail.len()), "{tail}");
        }
        assert_eq!(rest(&format!("{quiet}mn\r\n")), None);
    }
}
