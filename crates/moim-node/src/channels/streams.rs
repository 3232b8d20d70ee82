//! Records which items have arrived from each publisher, and which programs' messages have been delivered.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::pubsub::{MessageTicket, Publisher};
use moim_state::node_state::NodeState;

/// The number of serials in one block of a bitmap.
const BLOCK_SERIALS: u64 = 128;

/// The number of blocks that are remembered, for all nodes together.
const BLOCKS_MAX: usize = 1 << 16;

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
    /// A bitmap with the serials of the latest programs of its clients whose messages have been delivered.
    delivered: BTreeMap<u64, u128>,
    /// The number of the first block that was not dropped from that bitmap.
    first_block: u64,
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
        let limit = BLOCKS_MAX / self.0.len().max(1);
        let stream = self.of(ticket.publisher);
        let block = ticket.serial / BLOCK_SERIALS;
        let bit = 1_u128 << (ticket.serial % BLOCK_SERIALS);
        let bits = stream.delivered.entry(block).or_default();
        if *bits & bit != 0 {
            return Novelty::Duplicate;
        }
        *bits |= bit;
        // A lost item may have been the receipt, which later messages of the same client have followed.
        let is_known = block >= stream.first_block && ticket.position >= stream.lost_before;
        while stream.delivered.len() > limit
            && let Some((oldest, _)) = stream.delivered.pop_first()
        {
            stream.first_block = stream.first_block.max(oldest + 1);
        }
        if is_known { Novelty::New } else { Novelty::Unknown }
    }

    pub(super) fn forget_former_members(&mut self, state: &NodeState) {
        self.0.retain(|&node, _| node == state.own() || state.peers.get(node).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_program_is_still_new_after_many_later_ones() {
        let mut streams = Streams::default();
        let mut note = |serial| {
            streams.note_delivered(MessageTicket { serial, publisher: (NodeId(1), 1), position: 0 })
        };
        assert!((2..200_000).all(|serial| note(serial) == Novelty::New));
        assert_eq!(
            [note(1), note(1), note(2)],
            [Novelty::New, Novelty::Duplicate, Novelty::Duplicate]
        );
    }
}
