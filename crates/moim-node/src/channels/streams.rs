//! Records which items have arrived from each publisher, and which programs' messages have been delivered.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::pubsub::{MessageTicket, Publisher};
use moim_state::turn::Turn;

/// The number of programs that are remembered, for all nodes together.
const PROGRAMS_MAX: usize = 1 << 17;

/// The number of runs that are remembered for each node. Items and tickets of a run can arrive after the next run has begun.
const RUNS_MAX: usize = 3;

/// The items of one publisher.
#[derive(Debug, Default)]
pub(super) struct Stream {
    run: u64,
    /// The number of the item that must come next.
    pub(super) expected: u64,
    /// The number after that of the last lost item.
    pub(super) lost_before: u64,
    /// The serials of the latest programs of its clients whose messages have been delivered.
    delivered: BTreeSet<u64>,
    /// The highest serial that was dropped from that set.
    forgotten: u64,
}

/// Whether the messages of a program have been delivered before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Novelty {
    New,
    Duplicate,
    Unknown,
}

/// For each node, the streams of its runs. The last one in use comes first.
#[derive(Debug, Default)]
pub(super) struct Streams(VecMap<NodeId, Vec<Stream>>);

impl Streams {
    /// The stream of a publisher. A new run begins at 0.
    pub(super) fn of(&mut self, (node, run): Publisher) -> &mut Stream {
        let runs = self.0.entry(node).or_default();
        if let Some(at) = runs.iter().position(|it| it.run == run) {
            runs[..=at].rotate_right(1);
        } else {
            runs.truncate(RUNS_MAX - 1);
            runs.insert(0, Stream { run, ..Stream::default() });
        }
        &mut runs[0]
    }

    pub(super) fn expected(&self, (node, run): Publisher) -> u64 {
        self.0.get(&node).into_iter().flatten().find(|it| it.run == run).map_or(0, |it| it.expected)
    }

    /// Records that the messages with this ticket are delivered.
    pub(super) fn note_delivered(&mut self, ticket: MessageTicket) -> Novelty {
        let limit = PROGRAMS_MAX / self.0.len().max(1);
        let stream = self.of(ticket.publisher);
        if !stream.delivered.insert(ticket.serial) {
            return Novelty::Duplicate;
        }
        // A lost item may have been the receipt, which later messages of the same client have followed.
        let is_known = ticket.serial > stream.forgotten && ticket.position >= stream.lost_before;
        while stream.delivered.len() > limit {
            stream.forgotten = stream.forgotten.max(stream.delivered.pop_first().unwrap_or(0));
        }
        if is_known { Novelty::New } else { Novelty::Unknown }
    }

    pub(super) fn forget_former_members(&mut self, turn: &Turn) {
        self.0.retain(|&node, _| node == turn.own() || turn.peers.get(node).is_some());
    }
}
