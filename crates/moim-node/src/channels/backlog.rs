//! Keeps the publications that a peer has not confirmed, so that they can take another route if its link fails.

use std::collections::VecDeque;

use moim_protocol::pubsub::{ChannelMessage, Publication};

/// The most bytes that are kept. A peer that lacks older publications finds a gap.
const BYTES_MAX: usize = 4 << 20;

/// This node's latest publications.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The number of the oldest one.
    first: u64,
    publications: VecDeque<Publication>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn extend(&mut self, publications: &[Publication]) {
        self.bytes += publications.iter().map(Publication::weight).sum::<usize>();
        self.publications.extend(publications.iter().cloned());
        self.trim(0);
    }

    /// Drops the publications below this number, and those that exceed the limit.
    pub(super) fn trim(&mut self, first: u64) {
        while (self.first < first || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.publications.pop_front()
        {
            self.first += 1;
            self.bytes -= oldest.weight();
        }
    }

    /// Returns a message with the kept publications from this number on, if there are any.
    pub(super) fn since(&self, first: u64, run: u64) -> Option<ChannelMessage> {
        let first = first.max(self.first);
        let skipped = usize::try_from(first - self.first).ok()?;
        let publications: Vec<_> = self.publications.iter().skip(skipped).cloned().collect();
        (!publications.is_empty()).then_some(ChannelMessage::Published { run, first, publications })
    }
}
