//! The operator's side of ring changes: checking one before it starts, cancelling it, and seeing
//! what it waits for.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_protocol::membership::Change;
use moim_protocol::status::ExchangeReason;
use moim_protocol::status::changes::{Assessment, Survey, Waiting};

use super::Node;
use crate::ring_change::{RingChange, down_members, sample_places};

impl Node {
    /// Returns what these changes would move and the risks that they carry, or the reason that one
    /// of them is invalid.
    pub fn assess_changes(
        &self,
        changes: &[Change],
        survey: &Survey,
    ) -> Result<Assessment, String> {
        self.ring_change.assess(changes, survey, &self.state)
    }

    /// Returns a few non-empty places of each namespace, from which the server can sample the size
    /// of objects.
    pub fn sample_places(&self) -> Vec<Place> {
        sample_places(&self.state)
    }

    /// Returns the members that are known to be down.
    pub fn down_members(&self) -> BTreeSet<NodeId> {
        down_members(&self.state)
    }

    /// Returns the reasons that a queued or running change is not progressing.
    pub fn ring_change_waiting(&self) -> Waiting {
        self.ring_change.waiting(&self.state)
    }

    /// Whether a change is running that can be cancelled. Removals cannot.
    pub fn has_cancellable_change(&self) -> bool {
        RingChange::is_cancellable(&self.state)
    }

    /// Handles a cancellation that an operator has requested from another member.
    pub(super) fn on_withdraw(&mut self) {
        self.ring_change.withdraw(&self.state);
        if self.ring_change.is_waiting_to_join(&self.state) {
            let reason = "an operator cancelled its join (`moim node cancel`): stop this server, or restart it to join again";
            self.halt(reason.to_owned());
        }
    }

    /// Returns the approximate bytes of new work that this node has done for the running change.
    pub(super) fn moved_bytes(&self) -> u64 {
        let Some(moving) = &self.state.completeness.moving else { return 0 };
        let running = self.repairs().0.into_iter().filter(|it| it.reason == ExchangeReason::Fill);
        moving.bytes() + running.map(|it| it.new_bytes).sum::<u64>()
    }
}
