//! Sends an entry without the values that the owners already have ([`moim_protocol::abridged`]).
//!
//! Only the first request for a vote is abridged. An owner restores the whole entry before it looks
//! at that request, so votes and takeovers have only whole entries. An owner that lacks a value in
//! memory asks for the whole entry.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::membership::FeatureLevel;
use moim_protocol::message::fence::{Accept, Entry, EntryWrite, GroupMessage, RoundId, StepWrite};
use moim_protocol::rule::Safeguard;
use moim_protocol::stored::StoredObject;
use moim_protocol::{abridged, abridged_entry};
use moim_state::node_state::NodeState;

use super::Context;
use super::group::FencedGroup;
use super::leader::Lead;
use super::round::Phase;

/// An owner that has lacked a value gets whole entries for this many rounds. Its cache may be too
/// small, and each miss costs a round trip.
const WHOLE_ROUNDS: u64 = 16;

impl Lead {
    /// Whether an owner gets abridged entries. A miss in another region would take too long.
    pub(super) fn abridges_for(&self, owner: NodeId, state: &NodeState) -> bool {
        owner != state.own()
            && self.whole_until.get(&owner).is_none_or(|&last| last < self.round.id.number)
            && state.remote_region_of(owner).is_none()
    }

    /// Abridges the request for votes on a step, if the step keeps large values.
    pub(super) fn abridge(
        &self,
        question: &GroupMessage,
        state: &NodeState,
    ) -> Option<GroupMessage> {
        let (GroupMessage::Accept(accept), Phase::Voting(batch)) = (question, &self.phase) else {
            return None;
        };
        batch.step.as_ref()?;
        let entry = accept.entry.as_ref()?;
        let bytes_min = state.options.cached_value_large_bytes;
        let abridge = |StepWrite { target, stored, .. }: &StepWrite| {
            let base = state.store.peek(&target.data_key)?;
            let mut object = abridged::abridge(stored, &base, bytes_min);
            if object.is_none() && state.feature_level() >= FeatureLevel::SEVEN {
                object = abridged::abridge_changed(stored, &base);
            }
            entry.position_of(target.key()).zip(object)
        };
        let large = batch.writes.iter().filter(|it| it.stored.encoded.len() >= bytes_min);
        let objects: Vec<_> = large.filter_map(abridge).collect();
        if objects.is_empty() {
            return None;
        }
        let (entry, omissions) = abridged_entry::abridge(entry, objects);
        Some(GroupMessage::Accept(Accept {
            entry: Some(Arc::new(entry)),
            omissions: Some(Arc::new(omissions)),
            ..accept.clone()
        }))
    }
}

impl FencedGroup {
    /// Makes the entry of a request whole. Returns false if this owner lacks a value.
    pub(super) fn restore_values(&self, accept: &mut Accept, state: &NodeState) -> bool {
        let Some(omissions) = accept.omissions.take() else { return true };
        let restore = |short: Entry| {
            abridged_entry::restore(short, &omissions, |write| self.restore_object(write, state))
        };
        accept.entry =
            accept.entry.take().map(Arc::unwrap_or_clone).and_then(restore).map(Arc::new);
        accept.entry.is_some()
    }

    /// Takes the values from the cache, or from the previous entry, which may not be stored yet.
    fn restore_object(&self, write: &EntryWrite, state: &NodeState) -> Option<Bytes> {
        let verifies = state.keeps(Safeguard::RestoredValues);
        let restore = |base: StoredObject| abridged::restore(&write.object, &base, verifies);
        let cached = state.store.peek(&self.locate(&write.key, state).data_key);
        cached.and_then(restore).or_else(|| {
            let previous = &self.open_vote()?.entry;
            let object = &previous.writes[previous.position_of(&write.key)?].object;
            restore(StoredObject::decode(object.clone()).ok()?)
        })
    }

    /// Sends the whole entry to an owner. If the round is over, the owner gets write retries.
    pub(super) fn on_lacks_values(&mut self, from: NodeId, round: RoundId, cx: &mut Context<'_>) {
        let Some(lead) = &mut self.lead else { return };
        if !cx.state.keeps(Safeguard::WholeEntries) {
            return;
        }
        lead.whole_until.insert(from, lead.round.id.number + WHOLE_ROUNDS);
        if lead.round.id == round && lead.phase.batch().is_some() {
            self.ask_owners(&[from], true, cx.state);
        } else {
            self.note_earlier_answer(from, round, false, cx);
        }
    }
}
