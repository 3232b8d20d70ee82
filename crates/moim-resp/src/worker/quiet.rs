//! Finds out whether a Memcached client waits for a reply.
//!
//! A quiet command has no reply if it succeeds, so its client may close at any time. But a batch of them usually ends
//! with a command that has a reply, such as `mn`. A close can then mean a timeout.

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
    /// The latest command is quiet. The last search saw this much input behind it, and found only quiet commands.
    None { searched_bytes: usize },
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
            *self = Self::None { searched_bytes: 0 };
        }
    }
}

impl Worker {
    /// Whether the latest command has a reply, or any command that has arrived behind it.
    #[cold]
    pub(super) fn awaits_memcached_reply(&mut self, context: &mut Context<'_>) -> bool {
        let AwaitedReply::None { searched_bytes } = self.awaited_reply else { return true };
        self.buffer_input(AHEAD_BYTES_MAX, context);
        let parts: Vec<_> =
            [&self.input[self.begin..]].into_iter().chain(self.backlog.commands()).collect();
        let bytes = parts.iter().map(|it| it.len()).sum();
        let is_found = bytes != searched_bytes
            && has_reply(&parts.concat(), &self.limits(), self.is_binary == Some(true));
        self.awaited_reply = if is_found {
            AwaitedReply::Later
        } else {
            AwaitedReply::None { searched_bytes: bytes }
        };
        is_found
    }
}

/// Whether a command of the text protocol has no reply if it succeeds.
pub(super) fn is_quiet(verb: Verb, line: Arguments<'_>) -> bool {
    let is_meta = matches!(verb, Verb::MetaSet | Verb::MetaDelete | Verb::MetaArithmetic);
    memcached::is_noreply(verb, line) || is_meta && line.skip(2).any(|it| it == b"q")
}

/// Whether a complete command of this input has a reply.
fn has_reply(mut input: &[u8], limits: &ParseLimits, is_binary: bool) -> bool {
    let mut parser = Parser::default();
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
                return true;
            }
        }
        input = &input[parser.finish()..];
    }
    false
}
