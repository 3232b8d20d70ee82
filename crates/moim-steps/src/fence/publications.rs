//! Keeps published messages in the order of their writes when the leader changes.
//!
//! The earlier leader may have failed before its last messages reached another owner. So the owners publish those messages again
//! before the new leader's first step. Receivers recognise a duplicate by its ticket.

use bytes::Bytes;
use moim_protocol::message::fence::Entry;
use moim_protocol::wire::submission::decode_any_outcome;
use moim_state::node_state::NodeState;

use super::Context;
use super::group::FencedGroup;

/// A leader that is heard this many milliseconds after an entry was stored has sent that entry's messages.
const SENT_MS: u64 = 250;

/// The positions of a group's last stored entries in the node's memory. A leader may send its next entry just before the
/// messages of the last one, so there are two.
#[derive(Debug, Default)]
pub(super) struct LastEntries([Option<u64>; 2]);

impl LastEntries {
    pub(super) fn push(&mut self, position: u64, entry: &Entry, state: &NodeState) {
        self.0 = [self.0[1], is_of_this_run(entry, state).then_some(position)];
    }
}

/// After a restart of all nodes, no receiver would recognise the messages of an older entry as duplicates.
fn is_of_this_run(entry: &Entry, state: &NodeState) -> bool {
    entry.begun.millis().saturating_add(state.uptime_ms()) >= state.now.wall_ms
}

fn publish(replies: &Bytes, state: &mut NodeState) {
    for (_, reply) in Entry::decode_replies(replies.clone()) {
        if let Ok(mut outcome) = decode_any_outcome(&reply) {
            state.publish_ticketed(&mut outcome);
        }
    }
}

/// Publishes the messages in the entry that a takeover has finished.
pub(super) fn publish_adopted(entry: &Entry, state: &mut NodeState) {
    if is_of_this_run(entry, state) {
        publish(&entry.replies, state);
    }
}

impl FencedGroup {
    /// Publishes the messages of the last stored entries, because this owner is promising a new ballot.
    pub(super) fn publish_last_entries(&mut self, cx: &mut Context<'_>) {
        for position in std::mem::take(&mut self.last_entries).0.into_iter().flatten() {
            let Some((stored_ms, replies)) = cx.shared.memory.entry_at(position) else { continue };
            // A receiver that has started since then would not recognise a duplicate.
            let sent_ms = stored_ms + SENT_MS;
            if cx.state.now.mono_ms <= sent_ms
                || cx.state.peers.is_silent_since(self.voted.ballot.node, sent_ms)
            {
                publish(replies, cx.state);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use moim_commands::program::ProgramResult;
    use moim_core::clock::Hlc;
    use moim_core::{NamespaceId, NodeId};
    use moim_protocol::api::Outcome;
    use moim_protocol::consensus::{Ballot, RequestKey};
    use moim_protocol::membership::FeatureLevel;
    use moim_protocol::message::fence::{GroupMessage, RoundId};
    use moim_protocol::pubsub::{Item, MessageTicket, Publication};
    use moim_protocol::scope::GroupId;
    use moim_protocol::wire::submission::{decode_outcome, encode_outcome, withhold};
    use moim_state::fence_tasks::VoteRef;
    use moim_state::node_state::NOTHING;

    use super::*;
    use crate::fence::Fence;

    fn ticket(serial: u64) -> MessageTicket {
        MessageTicket { serial, publisher: (NodeId(2), 1), position: 0 }
    }

    fn messages() -> Vec<Publication> {
        vec![Publication { is_sharded: false, channel: "news".into(), payload: "text".into() }]
    }

    fn round_of(leader: u64, number: u64, state: &NodeState) -> RoundId {
        let record = state.placement.version();
        RoundId { ballot: Ballot { record, round: leader, node: NodeId(leader), run: 1 }, number }
    }

    /// An owner that has stored three entries of node 2. They began this long before the owner's start. The last outcome is withheld.
    fn with_entries(age_ms: u64) -> (Fence, GroupId, NodeState) {
        let (mut fence, mut state) = (Fence::default(), NodeState::first_of_three());
        state.completeness.rejoin_check = None;
        let key = state.placement.locate(NamespaceId(0), b"k").unwrap();
        let group = state.placement.group_of(key.place(), moim_protocol::route::Voting::Global);
        for number in 1..=3 {
            let outcome = Outcome::Ran(ProgramResult::Done {
                reply: ":1\r\n".into(),
                published: messages(),
                ticket: Some(Box::new(ticket(number))),
                report: None,
            });
            let id = RequestKey { origin: (NodeId(2), 1), number };
            let begun = Hlc::from_millis(state.now.wall_ms - age_ms);
            let mut outcome = encode_outcome(&outcome);
            if number == 3 {
                outcome = withhold(&outcome, FeatureLevel::SEVEN);
                assert!(decode_outcome(outcome.clone()).is_err(), "a retry could get the outcome");
            }
            let entry = Entry::new(begun, &[], &vec![(id, outcome)]);
            let (round, chosen) =
                (round_of(2, number, &state), GroupMessage::Chosen(Some(Arc::new(entry))));
            fence.on_message(NodeId(2), group.into(), round, chosen, &mut state);
            fence.on_stored(VoteRef { group, round }, Ok(NOTHING), &mut state);
        }
        (fence, group, state)
    }

    /// Returns the items that the owner publishes with its promise to node 3.
    fn promise(fence: &mut Fence, group: GroupId, state: &mut NodeState) -> Vec<Item> {
        let round = round_of(3, 1, state);
        fence.on_message(NodeId(3), group.into(), round, GroupMessage::Prepare, state);
        state.outbox.take(state.now.mono_ms).0
    }

    #[test]
    fn a_promise_publishes_the_last_two_entries_once_and_in_order() {
        let (mut fence, group, mut state) = with_entries(0);
        let expected = [2, 3].map(|serial| Item::Program(ticket(serial), messages()));
        assert_eq!(promise(&mut fence, group, &mut state), expected);
        assert_eq!(promise(&mut fence, group, &mut state), []);
    }

    #[test]
    fn a_promise_does_not_publish_the_entries_of_an_earlier_run() {
        let (mut fence, group, mut state) = with_entries(1_000);
        assert_eq!(promise(&mut fence, group, &mut state), []);
    }
}
