//! The coordinator serves the requests of this node's clients. Any node can coordinate any key.
//!
//! It is a stack of four parts, and each part calls only those below it:
//!
//! | part | task |
//! |---|---|
//! | `Wide` | runs programs across slots |
//! | `Delivery` | takes a request to the node and the part that serve it |
//! | `Queues` | runs the read-modify-write requests of each group or slot in steps |
//! | `Quorums` | reads and writes one key at its replicas |
//!
//! This module has the calls that concern several of them.

use moim_commands::program::ScriptEngine;
use moim_core::object::Collection;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::ReplicaError;
use moim_protocol::message::OpId;
use moim_protocol::message::wide::WideMessage;
use moim_protocol::route::Voting;
use moim_protocol::rule::Safeguard;
use moim_replication::quorums::{Quorums, Referral, WideEvent};
use moim_state::node_state::NodeState;

use crate::delivery::Delivery;
use crate::executor::Queues;
use crate::wide::{Cx, Wide};

/// The state of all requests that this node coordinates.
#[derive(Debug)]
pub struct Coordinator {
    delivery: Delivery,
    wide: Wide,
}

impl Coordinator {
    pub fn new(seed: u64) -> Self {
        Self { delivery: Delivery::new(seed), wide: Wide::default() }
    }

    #[inline]
    pub fn quorums(&self) -> &Quorums {
        self.delivery.quorums()
    }

    #[inline]
    pub fn quorums_mut(&mut self) -> &mut Quorums {
        self.delivery.quorums_mut()
    }

    #[inline]
    pub fn queues(&self) -> &Queues {
        self.delivery.queues()
    }

    /// The queues, and the quorums that their steps use.
    #[inline]
    pub fn queues_mut(&mut self) -> (&mut Queues, &mut Quorums) {
        self.delivery.queues_mut()
    }

    #[inline]
    pub fn delivery(&self) -> &Delivery {
        &self.delivery
    }

    #[inline]
    pub fn delivery_mut(&mut self) -> &mut Delivery {
        &mut self.delivery
    }

    pub fn wide(&self) -> &Wide {
        &self.wide
    }

    /// The number of requests that wait for replicas or for another node.
    pub fn load(&self) -> usize {
        self.delivery.load()
    }

    /// Whether any updates are queued or running on this node.
    pub fn has_updates(&self) -> bool {
        !self.queues().is_empty() || self.wide.is_busy()
    }

    /// Whether an update with such a namespace and such voters is queued or running on this node.
    pub fn has_updates_in(&self, is_such: impl Fn(NamespaceId, Voting) -> bool) -> bool {
        self.delivery.has_work_in(&is_such) || self.wide.has_work_in(&is_such)
    }

    /// Whether a hold of such a namespace must wait for an update that has begun.
    pub fn delays_hold_of(&self, is_such: impl Fn(NamespaceId) -> bool, state: &NodeState) -> bool {
        self.has_updates_in(|it, _| is_such(it))
            || (state.keeps(Safeguard::HeldRemoteReads)
                && self.delivery.has_remote_reads_in(&is_such))
    }

    /// Called when a turn begins.
    pub fn begin_turn(&mut self, state: &mut NodeState) {
        self.quorums_mut().begin_turn(state);
        self.delivery.advance_handover(state);
    }

    /// Starts, runs and ends the steps of all queues. Returns whether anything happened.
    pub fn advance_queues(
        &mut self,
        scripts: &mut dyn ScriptEngine,
        state: &mut NodeState,
    ) -> bool {
        let (queues, quorums) = self.queues_mut();
        queues.advance_steps(scripts, quorums, state)
    }

    /// Starts and continues wide steps. Returns whether anything happened.
    pub fn advance_wide(&mut self, scripts: &mut dyn ScriptEngine, state: &mut NodeState) -> bool {
        self.wide.advance_wide(scripts, &mut Cx { delivery: &mut self.delivery, state })
    }

    pub fn on_wide_tick(&mut self, state: &mut NodeState) {
        self.wide.on_wide_tick(&mut Cx { delivery: &mut self.delivery, state });
    }

    pub fn on_wide_message(&mut self, from: NodeId, message: WideMessage, state: &mut NodeState) {
        self.wide.on_wide_message(from, message, &mut Cx { delivery: &mut self.delivery, state });
    }

    /// Continues the oldest request that a lower part has referred to a higher one. Returns whether there was one.
    pub fn continue_referral(&mut self, state: &mut NodeState) -> bool {
        let Self { delivery, wide } = self;
        match delivery.quorums_mut().take_referral() {
            Some(Referral::Probed(id, write, messages)) => {
                delivery.write_and_announce(id, write, messages, state);
            }
            Some(Referral::Moved(job, request)) => delivery.forward_moved(job, request, state),
            Some(Referral::Wide(job, request, refused)) => {
                wide.begin_wide(job, request, refused, &mut Cx { delivery, state });
            }
            Some(Referral::LockedRead(job)) => {
                wide.send_finishes();
                Wide::read_after_lock(job, &mut Cx { delivery, state });
            }
            Some(Referral::RemoteRead(op, failure)) => delivery.on_remote_read(op, failure, state),
            None => return false,
        }
        true
    }

    /// Passes the elements of a large collection to the request that has asked `holder` for them.
    pub fn on_fetched(
        &mut self,
        id: OpId,
        holder: NodeId,
        result: Result<Collection, ReplicaError>,
        state: &mut NodeState,
    ) {
        if self.quorums().has_operation(id) {
            self.quorums_mut().on_fetched(id, holder, result, state);
        } else if self.delivery.has_operation(id) {
            self.delivery.on_submission_fetched(id, result, state);
        } else {
            self.wide.note_transfer(id, WideEvent::Fetched(result), &mut self.delivery);
        }
    }

    /// Ends all operations, because the node has halted.
    pub fn end_all(&mut self, state: &mut NodeState) {
        loop {
            self.delivery.end_all(state);
            // A request that waits for a lock ends through an event. An event or a referral can start another operation.
            if !self.continue_referral(state)
                && !self.wide.deliver_wide_events(&mut Cx { delivery: &mut self.delivery, state })
            {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests;
