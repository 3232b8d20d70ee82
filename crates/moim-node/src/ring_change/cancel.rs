//! Cancels changes of the ring.
//!
//! A running change is cancelled by a record without the next ring ([`super::plan`]). That is safe
//! at any time, because the current owners keep their data and receive every write until the change
//! ends. It needs a majority, like any other record.
//!
//! A queued change exists only in the memory of the node that was asked, so it is withdrawn by a
//! message and needs no majority. A node that is waiting to join receives the same message and
//! stops, or it would ask again.

use moim_protocol::membership::{Change, SHARED_WEIGHT};
use moim_protocol::message::{MembershipMessage, Message};
use moim_state::node_state::NodeState;

use super::{RingChange, plan, waiting};

impl RingChange {
    /// Withdraws the queued changes of all reachable nodes, and queues the cancellation of the
    /// running change.
    pub(super) fn cancel(&mut self, version: u64, state: &mut NodeState) {
        self.withdraw(state);
        for peer in state.peers.connected() {
            state.send_plain(peer, Message::Membership(MembershipMessage::Withdraw));
        }
        if waiting::can_vote(state) {
            self.ask(Change::Cancel(version), state);
        }
    }

    /// Drops this node's queued changes of the ring.
    pub(crate) fn withdraw(&mut self, state: &NodeState) {
        let before = self.asked.len();
        self.asked.retain(|change| !is_withdrawable(change, state));
        if self.asked.len() < before {
            self.attempt = None;
        }
    }

    /// Returns the number of queued changes that [`Self::withdraw`] would drop.
    pub(super) fn withdrawable(&self, state: &NodeState) -> usize {
        self.asked.iter().filter(|change| is_withdrawable(change, state)).count()
    }

    /// Whether this node has asked to join a cluster and is not in its record yet. An added shard must join in any case.
    pub(crate) fn is_waiting_to_join(&self, state: &NodeState) -> bool {
        state.joins() && self.joining.is_some() && state.info.member.weight != SHARED_WEIGHT
    }

    /// Whether a change is running that can be cancelled. Removals cannot.
    pub(crate) fn is_cancellable(state: &NodeState) -> bool {
        state.record().is_some_and(plan::is_cancellable)
    }
}

/// Whether a change can be cancelled after it has begun.
pub(super) fn can_be_undone(change: &Change, state: &NodeState) -> bool {
    is_withdrawable(change, state) && !matches!(change, Change::Remove(_))
}

/// Whether a queued change would move data.
fn is_withdrawable(change: &Change, state: &NodeState) -> bool {
    match change {
        Change::Join(info) => info.member.weight != SHARED_WEIGHT,
        Change::Leave(_) | Change::Remove(_) | Change::Weight(..) => true,
        Change::Define(policy) => {
            state.placement.policy(policy.id()).is_some_and(|known| known.n != policy.n)
        }
        Change::Disk(..)
        | Change::Delete(_)
        | Change::OneSlot(_)
        | Change::Convert(_)
        | Change::Backup(_)
        | Change::User(_)
        | Change::Events(..)
        | Change::Libraries(_)
        | Change::Replace(_)
        | Change::Raise(_)
        | Change::Cancel(_) => false,
    }
}
