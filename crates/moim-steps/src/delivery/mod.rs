//! Takes a request to the place where it runs: a quorum read or write, a step queue on this node,
//! another coordinator, or the leader of a group.
//!
//! [`Delivery`] owns the two parts that serve requests on this node, [`Quorums`] and [`Queues`].
//! They never call it. They return a request that needs another route as a
//! [`Referral`](moim_replication::quorums::Referral).
//!
//! | file | contents |
//! |---|---|
//! | `entry` | admitting a request, and choosing its route |
//! | `pipelines` | choosing between one wide step and several ordinary steps for a pipeline |
//! | `remote_reads` | reading keys in other regions before or after a regional step |
//! | `probes` | starting the puts, deletes and expiry checks that cause keyspace notifications |
//! | `selection`, `forward` | choosing the node that serves a slot, and forwarding requests to it |
//! | `handover` | returning slots to a node that has restarted |
//! | `leaders` | the rules for all requests that go to a leader |
//! | `attempts` | taking a request to the leader that fences its step |
//! | `snapshot_reads` | answering `MGET` and pipelined `GET`s from this node's copies and one digest of a peer, without a step |
//! | `submission` | taking a request in a consistent namespace to the leader of its group |
//! | `recovery` | the requests with which an owner recovers from a restart or a dropped vote |
//! | `abandon` | giving up the requests of clients that left during a stall |
//! | `operations` | the table of requests that wait for another node |

mod abandon;
mod attempts;
mod entry;
mod forward;
mod handover;
mod leaders;
mod operations;
mod pipelines;
mod probes;
mod recovery;
mod remote_reads;
mod selection;
mod snapshot_reads;
mod submission;

use std::collections::BTreeMap;

use moim_core::clock::Hlc;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::RequestId;
use moim_protocol::api::{Failure, ReplicaError, Request};
use moim_protocol::message::OpId;
use moim_protocol::message::fence::Answer;
use moim_protocol::route::Voting;
use moim_replication::quorums::Quorums;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{NodeState, Timer};

use self::forward::RecentForwards;
use self::handover::Handover;
use self::operations::{Operation, Operations};
use crate::executor::Queues;

/// The requests that are on their way to another node, and the parts that serve the others.
#[derive(Debug)]
pub struct Delivery {
    quorums: Quorums,
    queues: Queues,
    operations: Operations,
    handover: Handover,
    forwarded: RecentForwards,
    /// The number of the last request that went to a leader.
    last_submission: u64,
    /// The stamp of the token that came with the request that is being admitted.
    fresh_after: Option<Hlc>,
}

impl Delivery {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            quorums: Quorums::new(seed),
            queues: Queues::default(),
            operations: Operations::new(seed),
            handover: Handover::default(),
            forwarded: RecentForwards::default(),
            last_submission: 0,
            fresh_after: None,
        }
    }

    #[inline]
    pub(crate) fn quorums(&self) -> &Quorums {
        &self.quorums
    }

    #[inline]
    pub(crate) fn quorums_mut(&mut self) -> &mut Quorums {
        &mut self.quorums
    }

    #[inline]
    pub(crate) fn queues(&self) -> &Queues {
        &self.queues
    }

    /// The queues, and the quorums that their steps use.
    #[inline]
    pub(crate) fn queues_mut(&mut self) -> (&mut Queues, &mut Quorums) {
        (&mut self.queues, &mut self.quorums)
    }

    /// The number of requests that wait for replicas or for another node.
    pub(crate) fn load(&self) -> usize {
        self.quorums.load() + self.operations.len()
    }

    /// Admits a request, unless the node has too many.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        request: &Request,
        allowed_bytes: u64,
        state: &mut NodeState,
    ) -> Result<AdmittedRequest, Failure> {
        self.quorums.admit(request, allowed_bytes, self.operations.len() + self.queues.len(), state)
    }

    /// Gives the running requests their new owners after a ring change since record version `before`.
    pub fn ring_changed(&mut self, before: u64, state: &mut NodeState) {
        self.quorums.dissolve_read_batches(state);
        let place = |admitted: &mut AdmittedRequest| {
            if !state.placement.is_known_at(before, admitted.target.partition) {
                Quorums::place_anew(admitted, state);
            }
        };
        self.queues.place_anew(place, &mut self.quorums);
        self.quorums.ring_changed(before, state);
    }

    /// Whether a request with such a namespace and such voters waits for its leader, or for a step here.
    pub(crate) fn has_work_in(&self, is_such: impl Fn(NamespaceId, Voting) -> bool) -> bool {
        let waits = |it: &Operation| matches!(it, Operation::Attempt(op) if is_such(op.job.admitted.target.namespace, op.job.admitted.voting));
        !self.operations.ids_where(waits).is_empty() || self.queues.has_work_in(is_such)
    }

    /// Whether an update of such a namespace reads its keys in other regions. Its step follows without passing a hold.
    pub(crate) fn has_remote_reads_in(&self, is_such: impl Fn(NamespaceId) -> bool) -> bool {
        let reads = |it: &Operation| matches!(it, Operation::RemoteRead(op) if is_such(op.job.admitted.target.namespace));
        !self.operations.ids_where(reads).is_empty()
    }

    /// Whether this request waits for another node.
    pub(crate) fn has_operation(&self, id: OpId) -> bool {
        self.operations.get(id).is_some()
    }

    /// Whether this part or the quorums still run this operation.
    pub fn is_running(&self, id: OpId) -> bool {
        self.operations.get(id).is_some() || self.quorums.is_running(id)
    }

    /// Ends an operation whose deadline has passed. Returns whether it belongs to this part or to the quorums.
    pub fn on_deadline(&mut self, id: OpId, state: &mut NodeState) -> bool {
        match self.operations.remove(id) {
            Some(Operation::Forward(op)) => self.forward_deadline(*op, state),
            Some(Operation::Submission(op)) => self.submission_deadline(*op, state),
            Some(Operation::Attempt(op)) => self.attempts_deadline(*op, state),
            Some(Operation::Snapshot(op)) => self.on_late_snapshot(id, op, state),
            Some(Operation::RemoteRead(op)) => self.fail_remote_reads(*op, None, state),
            None => return self.quorums.on_deadline(id, state),
        }
        true
    }

    /// Records that `node` failed its part of an operation. Returns whether the operation belongs to this part or to the
    /// quorums.
    pub fn refused(
        &mut self,
        id: OpId,
        node: NodeId,
        why: ReplicaError,
        state: &mut NodeState,
    ) -> bool {
        self.on_lost(id, state) || self.quorums.refused(id, node, why, state)
    }

    /// Continues a request that will get no answer from its node. Returns whether there is such a request.
    fn on_lost(&mut self, id: OpId, state: &mut NodeState) -> bool {
        match self.operations.get(id) {
            Some(Operation::Forward(_)) => self.forward_lost(id, state),
            Some(Operation::Submission(_)) => self.submission_lost(id, state),
            Some(Operation::Attempt(_)) => self.on_attempt_answer(id, Answer::Unknown, state),
            Some(Operation::Snapshot(_)) => self.give_up_snapshot(id, state),
            Some(Operation::RemoteRead(_)) | None => return false,
        }
        true
    }

    /// Stops all operations from waiting for `node`, which will send no more replies.
    pub fn give_up_on(&mut self, node: NodeId, state: &mut NodeState) {
        for id in self.all_operations(state) {
            let waits = match self.operations.get(id) {
                Some(Operation::Forward(op)) => op.node == node,
                Some(Operation::Submission(op)) => op.waits_for(node),
                Some(Operation::Attempt(op)) => op.waits_for(node),
                Some(Operation::Snapshot(op)) => op.peer == node,
                Some(Operation::RemoteRead(_)) => false,
                None => self.quorums.waits_for(id, node),
            };
            if waits {
                self.refused(id, node, ReplicaError::Unreachable, state);
            }
        }
    }

    /// Until when another node may run each client's request, if it hears no more from this node.
    pub fn deadlines(&self, state: &NodeState) -> BTreeMap<RequestId, u64> {
        let deadline = |id| match self.operations.get(id)? {
            Operation::Forward(op) => {
                Some((op.job.origin.client()?, op.job.admitted.deadline_mono_ms))
            }
            Operation::Attempt(op) => {
                Some((op.job.origin.client()?, op.last_mono_ms(false, state)))
            }
            _ => None,
        };
        self.operations.ids().into_iter().filter_map(deadline).collect()
    }

    /// Ends all operations as if their deadlines had passed.
    pub(crate) fn end_all(&mut self, state: &mut NodeState) {
        for id in self.all_operations(state) {
            self.on_deadline(id, state);
        }
    }

    /// Turns the batched reads into operations, and returns the ids of all operations, oldest first.
    fn all_operations(&mut self, state: &mut NodeState) -> Vec<OpId> {
        self.quorums.dissolve_read_batches(state);
        let mut ids = self.quorums.operation_ids();
        ids.extend(self.operations.ids());
        ids.sort_unstable();
        ids
    }

    /// Registers an operation and sets the timer for its deadline.
    fn register(
        &mut self,
        deadline_mono_ms: u64,
        operation: Operation,
        state: &mut NodeState,
    ) -> OpId {
        let id = state.next_op();
        self.operations.insert(id, operation);
        state.timers.set(deadline_mono_ms, Timer::Deadline(id));
        id
    }
}
