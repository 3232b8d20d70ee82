//! Votes that prepare or end the parts of wide steps ([`moim_state::locks::parts`]).
//!
//! Such an entry writes only a hidden key, but its client may have a reply already. So the vote guards the part's keys.

use moim_core::hidden::Hidden;
use moim_core::object::Object;
use moim_core::ring::Slot;
use moim_protocol::message::fence::{Entry, EntryWrite};
use moim_protocol::rule::WideRule;
use moim_state::locks::parts::{PartHead, PartState};
use moim_state::node_state::NodeState;

use super::group::FencedGroup;

/// The writes of parts in an entry.
pub(super) fn parts_in(entry: &Entry) -> impl Iterator<Item = &EntryWrite> {
    entry.writes.iter().filter(|write| Hidden::Part.matches(&write.key))
}

fn head_of(write: &EntryWrite) -> Option<PartHead> {
    PartHead::of(&Object::decode(write.object.clone()).ok()?)
}

impl FencedGroup {
    /// Guards the keys of the parts that a new vote prepares, and recalls their leases.
    pub(super) fn guard_parts(&self, entry: &Entry, state: &mut NodeState) {
        for write in parts_in(entry) {
            if let Some(head) = head_of(write)
                && head.state == PartState::Prepared
                && state.keeps(WideRule::VotesGuard)
            {
                state.recall(self.id.namespace, head.keys.iter().map(|key| &key[..]));
                state.store.locks.parts.note_vote(&(self.id.namespace, write.key.clone()), &head);
            }
        }
    }

    /// Tells the index that this owner has stored the entry of its vote, or is about to drop the vote.
    pub(super) fn release_parts(&self, state: &mut NodeState) {
        if state.store.locks.parts.is_empty() {
            return;
        }
        let Some(vote) = &self.vote else { return };
        let tables = vote.entry.writes.iter().filter(|it| Hidden::Locks.matches(&it.key));
        let slots: Vec<Slot> = tables.map(|it| Slot::of_key(&it.key)).collect();
        for write in parts_in(&vote.entry) {
            // A divided part ends with a commit in its anchor. It leaves its writes to lock tables,
            // which this replica may lack. An abort record can follow a part that has finished
            // without this replica, and has been forgotten.
            let has_writes = vote.is_stored()
                && !slots.contains(&Slot::of_key(&write.key))
                && head_of(write).is_none_or(|it| it.state != PartState::AbortRecord);
            state.store.locks.parts.end_vote(&(self.id.namespace, write.key.clone()), has_writes);
        }
    }
}
