//! Forwards requests that another node must coordinate.
//!
//! A forwarded write that may have arrived is never tried on another node, because a second dot
//! would create a false sibling and a second `INCR` would count twice. The client is told that the
//! outcome is unknown. A request moves on to the next owner only if it was rejected before anything
//! was done. That happens if the owner's disk is full or has failed, or if the owner is refilling,
//! stopping or still starting.
//!
//! Stopping a node never makes two nodes update one key at once. The stopping node first finishes
//! the updates that it has accepted (see [`crate::executor`]). It then rejects late updates, and
//! their senders try the next owner. Only then does it tell its peers ([`moim_state::drain`]).
//! Starting a node is safe too ([`super::handover`]): an owner forwards an update to an earlier
//! owner if it can reach one.

use std::collections::VecDeque;

use moim_core::NodeId;
use moim_protocol::api::{Failure, Intent, NotReady, Outcome, ReplicaError, Request};
use moim_protocol::message::{Message, OpId};
use moim_replication::quorums::{Job, Origin, Quorums};
use moim_state::admitted::{AdmittedRequest, unavailable};
use moim_state::node_state::NodeState;

use super::{Delivery, Operation};

/// A request that was forwarded to another coordinator.
#[derive(Debug)]
pub(crate) struct ForwardOp {
    pub(super) job: Job,
    pub(crate) node: NodeId,
    /// The request, kept for the next node in case this one rejects it.
    request: Request,
    /// The nodes that have rejected the request.
    refused: Vec<NodeId>,
    started_mono_ms: u64,
}

impl ForwardOp {
    pub(super) fn new(job: Job, node: NodeId, request: Request, state: &NodeState) -> Self {
        Self { job, node, request, refused: Vec::new(), started_mono_ms: state.now.mono_ms }
    }
}

#[expect(
    clippy::disallowed_types,
    reason = "the hasher's seed is fixed and the set is never iterated"
)]
type ForwardIds = std::collections::HashSet<(NodeId, OpId), foldhash::fast::FixedState>;

/// The ids of the forwarded requests that this node received recently, so that a duplicate is not
/// executed.
#[derive(Debug, Default)]
pub(crate) struct RecentForwards {
    known: ForwardIds,
    order: VecDeque<(NodeId, OpId)>,
}

/// The number of forwarded requests to remember. This covers several seconds, and a duplicate
/// follows the original within moments.
const FORWARDED_MAX: usize = 65_536;

impl RecentForwards {
    /// Records a request. Returns whether it is new.
    fn insert(&mut self, from: NodeId, id: OpId) -> bool {
        let first = self.known.insert((from, id));
        if first {
            self.order.push_back((from, id));
        }
        if self.order.len() > FORWARDED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
        debug_assert_eq!(self.known.len(), self.order.len(), "the set and the queue differ");
        first
    }
}

/// How much earlier than the local deadline a forwarded request must end so that its reply arrives
/// in time, in milliseconds.
const RETURN_MS: u32 = 20;

impl Delivery {
    /// Records a request from another node. Returns false if it is a duplicate.
    pub fn is_new_forward(&mut self, from: NodeId, id: OpId) -> bool {
        self.forwarded.insert(from, id)
    }

    /// Sends a request to the node in `op`.
    pub(super) fn forward(&mut self, mut op: ForwardOp, state: &mut NodeState) {
        let AdmittedRequest { deadline_mono_ms, pair_bytes_max, r, w, .. } = op.job.admitted;
        // This data centre has no owners, so local levels mean the plain ones. Keep that meaning on
        // the receiver.
        if !op.job.admitted.centres.is_empty() && !op.job.admitted.has_near_owners() {
            (op.request.r, op.request.w) = (Some(r.anywhere()), Some(w.anywhere()));
        }
        let (node, budget_ms) = (op.node, state.budget_ms(deadline_mono_ms));
        debug_assert_ne!(node, state.own(), "a node forwarded a request to itself");
        op.started_mono_ms = state.now.mono_ms;
        op.request.timeout_ms = Some(budget_ms.saturating_sub(RETURN_MS).max(1));
        let request = Box::new(op.request.clone());
        let id = self.register(deadline_mono_ms, Operation::Forward(Box::new(op)), state);
        state.send_plain(node, Message::Forward { op: id, request, budget_ms, pair_bytes_max });
    }

    /// Coordinates a request that a peer has forwarded. A duplicate message is dropped, because the
    /// request is not idempotent. The peer's size limit applies, because limits differ while they
    /// are being raised node by node.
    pub fn on_forward(
        &mut self,
        from: NodeId,
        id: OpId,
        mut request: Request,
        budget_ms: u32,
        pair_bytes_max: u64,
        state: &mut NodeState,
    ) {
        if !self.forwarded.insert(from, id) {
            return;
        }
        // The budget has the time in transit deducted. The sender has given up if none is left.
        if budget_ms == 0 {
            state.stats.expired += 1;
            return;
        }
        request.timeout_ms = request.timeout_ms.map(|timeout_ms| timeout_ms.min(budget_ms));
        self.coordinate(Origin::Forwarded(from, id), request, pair_bytes_max, state);
    }

    pub fn on_forward_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        outcome: Outcome,
        state: &mut NodeState,
    ) {
        let awaited =
            matches!(self.operations.get_mut(id), Some(Operation::Forward(op)) if op.node == from);
        if !awaited {
            return;
        }
        let Some(Operation::Forward(op)) = self.operations.remove(id) else { return };
        let mut op = *op;
        Quorums::follow_ring(&mut op.job.admitted, state);
        self.handover.note_answer(from, is_refusal(&outcome));
        if !is_refusal(&outcome) {
            return self.quorums.finish(op.job.origin, outcome, state);
        }
        self.forward_to_next(op, outcome, state);
    }

    /// Handles a forwarded request whose coordinator will not answer. A read-only request moves on
    /// to the next owner.
    pub(super) fn forward_lost(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Forward(mut op)) = self.operations.remove(id) else { return };
        if !op.request.action.is_read() {
            return self.forward_deadline(*op, state);
        }
        Quorums::follow_ring(&mut op.job.admitted, state);
        self.forward_to_next(*op, Outcome::Failed(Failure::NotReady(NotReady::Stopping)), state);
    }

    fn forward_to_next(&mut self, mut op: ForwardOp, outcome: Outcome, state: &mut NodeState) {
        op.refused.push(op.node);
        match self.next_coordinator(&op.job, &op.request.action, &op.refused, state) {
            Some(node) if node == state.own() => {
                self.serve(op.job, op.request.action, state);
            }
            Some(node) => self.forward(ForwardOp { node, ..op }, state),
            // The other clocks are as far ahead and accept this node's stamps, or the request needs no stamp.
            None if state.is_ahead() || op.request.action.is_read() => {
                self.serve(op.job, op.request.action, state);
            }
            None => {
                let outcome = nobody(&op, outcome);
                self.quorums.finish(op.job.origin, outcome, state);
            }
        }
    }

    /// Forwards a request whose slot has moved away from this node to an owner.
    pub(crate) fn forward_moved(&mut self, job: Job, request: Request, state: &mut NodeState) {
        if job.admitted.has_fenced_steps() {
            return self.begin_attempts(job, request, state);
        }
        let next = self.next_coordinator(&job, &request.action, &[], state);
        if let Some(owner) = next.filter(|node| job.admitted.owners.contains(node)) {
            return self.forward(ForwardOp::new(job, owner, request, state), state);
        }
        let missing = job.admitted.owners.iter().map(|&owner| (owner, ReplicaError::NotReady));
        let counts = (job.admitted.needs_w(), 0);
        let outcome = unavailable(Intent::Write, job.admitted.w, counts, missing);
        self.quorums.finish(job.origin, outcome, state);
    }

    /// Lets forwarded requests try `node` again, because it has started to accept updates.
    pub(super) fn ask_again(&mut self, node: NodeId) {
        for id in self.operations.ids() {
            if let Some(Operation::Forward(op)) = self.operations.get_mut(id) {
                op.refused.retain(|&refused| refused != node);
            }
        }
    }

    pub(crate) fn forward_deadline(&mut self, op: ForwardOp, state: &mut NodeState) {
        let waited_ms = state.now.mono_ms.saturating_sub(op.started_mono_ms);
        let waited_ms = u32::try_from(waited_ms).unwrap_or(u32::MAX);
        state.missed_deadline(op.node, waited_ms);
        self.quorums.finish(
            op.job.origin,
            Outcome::Failed(Failure::Timeout { node: op.node, waited_ms }),
            state,
        );
    }
}

/// Whether the outcome guarantees that nothing was done, so that another node may be asked.
fn is_refusal(outcome: &Outcome) -> bool {
    let Outcome::Failed(failure) = outcome else { return false };
    matches!(failure, Failure::DiskFull { .. } | Failure::NotReady(_) | Failure::Stopped(_))
}

/// The error for a request that no node accepted. It lists the nodes that rejected it, unless the
/// last one had a full disk.
fn nobody(op: &ForwardOp, last: Outcome) -> Outcome {
    if matches!(last, Outcome::Failed(Failure::DiskFull { .. })) {
        return last;
    }
    let refused = op.refused.iter().map(|&node| (node, ReplicaError::NotReady));
    let admitted = &op.job.admitted;
    unavailable(Intent::Write, admitted.w, (admitted.needs_w(), 0), refused)
}
