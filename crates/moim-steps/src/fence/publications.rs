//! Keeps published messages in the order of their writes when the leader changes.
//!
//! The earlier leader may have failed before its last messages reached another owner. So the owners publish those messages again
//! before the new leader's first step. Receivers recognise a duplicate by its ticket.

use bytes::Bytes;
use moim_protocol::message::fence::Entry;
use moim_protocol::wire::submission::decode_outcome;
use moim_state::turn::Turn;

use super::Context;
use super::group::FencedGroup;

/// The positions of a group's last stored entries in the node's memory. A leader may send its next entry just before the
/// messages of the last one, so there are two.
#[derive(Debug, Default)]
pub(super) struct LastEntries([Option<u64>; 2]);

impl LastEntries {
    pub(super) fn push(&mut self, position: u64, entry: &Entry, turn: &Turn) {
        self.0 = [self.0[1], is_of_this_run(entry, turn).then_some(position)];
    }
}

/// After a restart of all nodes, no receiver would recognise the messages of an older entry as duplicates.
fn is_of_this_run(entry: &Entry, turn: &Turn) -> bool {
    entry.begun.millis().saturating_add(turn.uptime_ms()) >= turn.now.wall_ms
}

fn publish(replies: &Bytes, turn: &mut Turn) {
    for (_, reply) in Entry::decode_replies(replies.clone()) {
        if let Ok(mut outcome) = decode_outcome(reply) {
            turn.publish_ticketed(&mut outcome);
        }
    }
}

/// Publishes the messages in the entry that a takeover has finished.
pub(super) fn publish_adopted(entry: &Entry, turn: &mut Turn) {
    if is_of_this_run(entry, turn) {
        publish(&entry.replies, turn);
    }
}

impl FencedGroup {
    /// Publishes the messages of the last stored entries, because this owner is promising a new ballot.
    pub(super) fn publish_last_entries(&mut self, cx: &mut Context<'_>) {
        for position in std::mem::take(&mut self.last_entries).0.into_iter().flatten() {
            if let Some(replies) = cx.shared.memory.replies_at(position) {
                publish(replies, cx.turn);
            }
        }
    }
}
