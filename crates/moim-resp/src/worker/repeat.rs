//! Runs a read again if its reply has found no memory.
//!
//! The size of a reply is unknown until it arrives. A read that may have a large reply therefore keeps a copy of its
//! command. If the reply is dropped, the command returns to the input, and waits until a reply of that size fits.
//! That is possible only if no later command has started. So while memory is short, later commands wait for such a read.

use std::time::{Duration, Instant};

use super::Worker;
use crate::flow::{CommandNumber, PendingReply};
use crate::parse::Parser;

/// The state of a connection's latest read that may have to run again.
#[derive(Debug, Default)]
pub(super) struct Repeat {
    /// The read in progress, and the bytes of its command.
    read: Option<(CommandNumber, Vec<u8>)>,
    /// Whether later commands wait for that read.
    is_alone: bool,
    /// The size of the reply that the next command has had, and when it was first dropped.
    dropped: Option<(usize, Instant)>,
}

impl Repeat {
    #[inline]
    pub(super) fn holds_later_commands(&self) -> bool {
        self.is_alone
    }

    /// The known size of the reply to the command that has returned to the input.
    #[inline]
    pub(super) fn reply_bytes(&self) -> Option<usize> {
        self.dropped.filter(|_| self.read.is_none()).map(|(bytes, _)| bytes)
    }
}

impl Worker {
    /// Called when the parsed command starts. `may_repeat` says that it is a read which may have a large reply.
    #[inline]
    pub(super) fn keep_for_repeat(&mut self, may_repeat: bool) {
        if !may_repeat {
            self.repeat = Repeat::default();
            return;
        }
        if self.repeat.read.is_some() {
            self.repeat.dropped = None;
        }
        let command = self.input[self.begin..][..self.parser.command_bytes()].to_vec();
        self.repeat.read = Some((self.connection.flow.borrow().opened(), command));
        self.repeat.is_alone = self.connection.server.is_over_budget();
    }

    /// Called for each command that has ended. Returns whether that command has returned to the input.
    #[inline]
    pub(super) fn repeats(&mut self, ended: &PendingReply) -> bool {
        let Some((number, _)) = self.repeat.read else { return false };
        let flow = self.connection.flow.borrow();
        if flow.collected() != number + 1 {
            return false;
        }
        let Repeat { read, is_alone, dropped } = std::mem::take(&mut self.repeat);
        let since = dropped.map_or(self.now, |(_, since)| since);
        let patience =
            Duration::from_millis(self.connection.server.settings.long_timeout_ms.into());
        let is_next = flow.len() == 0
            && (is_alone || (self.begin == self.input.len() && !self.parser.is_within()));
        let (Some((_, command)), true) = (read, is_next) else { return false };
        if ended.dropped_bytes == 0 || ended.muted || self.now >= since + patience {
            return false;
        }
        self.input = [&command, &self.input[std::mem::take(&mut self.begin)..]].concat();
        (self.parser, self.starved) = (Parser::default(), false);
        self.repeat.dropped = Some((ended.dropped_bytes, since));
        true
    }
}
