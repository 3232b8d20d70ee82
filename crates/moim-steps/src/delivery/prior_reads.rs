//! Reads the keys of a request at a level that counts other regions, before its regional step.
//!
//! Each read leaves its result on a majority of the local owners, where the step finds it. The step
//! itself must not ask another region, because all requests of its group would wait.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::program::Access;
use moim_protocol::api::{Action, Failure, Outcome, Request};
use moim_protocol::message::OpId;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::route::Voting;
use moim_replication::quorums::{Job, Origin, Quorums, needs_other_regions};
use moim_state::node_state::NodeState;

use super::Delivery;
use super::operations::Operation;

/// The most reads of one request at once.
const READS_MAX: usize = 1_024;

/// A request that waits for its reads.
#[derive(Debug)]
pub(super) struct PriorReadOp {
    pub(super) job: Job,
    request: Request,
    unread: BTreeSet<Bytes>,
    awaited: usize,
}

/// Whether a request must read its keys in other regions first.
#[inline]
pub(super) fn are_needed(Job { origin, admitted }: &Job, request: &Request) -> bool {
    admitted.voting == Voting::Regional
        && request.action.is_serialised()
        && needs_other_regions(admitted.r, admitted.replication().region_copies)
        && (origin.is_of_client() || matches!(origin, Origin::Forwarded(..)))
}

impl Delivery {
    pub(super) fn begin_prior_reads(&mut self, job: Job, request: Request, state: &mut NodeState) {
        let reading =
            request.action.programs().iter().filter(|it| it.access() != Access::Overwrite);
        let mut unread: BTreeSet<Bytes> = reading.flat_map(|it| &it.keys).cloned().collect();
        if let Action::Update(_) = request.action {
            unread.insert(request.key.clone());
        }
        // The reads have the request's deadline, so it needs no timer.
        self.advance_prior_reads(
            state.next_op(),
            Box::new(PriorReadOp { job, request, unread, awaited: 0 }),
            state,
        );
    }

    /// Handles the end of one read.
    pub(crate) fn on_prior_read(
        &mut self,
        id: OpId,
        failure: Option<Failure>,
        state: &mut NodeState,
    ) {
        let Some(Operation::PriorRead(mut op)) = self.operations.remove(id) else { return };
        if let Some(failure) = failure {
            return self.quorums.finish(op.job.origin, Outcome::Failed(failure), state);
        }
        op.awaited -= 1;
        self.advance_prior_reads(id, op, state);
    }

    fn advance_prior_reads(&mut self, id: OpId, mut op: Box<PriorReadOp>, state: &mut NodeState) {
        let reads_max = READS_MAX.min(state.options.operations_max / 4).max(1);
        while op.awaited < reads_max
            && let Some(key) = op.unread.pop_first()
        {
            let read = Request { key, action: Action::Peek, ..op.request };
            let mut admitted = match self.admit(&read, PAIR_BYTES_MAX, state) {
                Ok(admitted) => admitted,
                Err(failure) => {
                    return self.quorums.finish(op.job.origin, Outcome::Failed(failure), state);
                }
            };
            admitted.deadline_mono_ms = op.job.admitted.deadline_mono_ms;
            admitted.counts_misses = op.awaited == 0;
            op.awaited += 1;
            self.quorums.begin_read(Job { origin: Origin::PriorRead(id), admitted }, state);
        }
        if op.awaited > 0 {
            return self.operations.insert(id, Operation::PriorRead(op));
        }
        Quorums::follow_ring(&mut op.job.admitted, state);
        self.route(op.job, op.request, state);
    }

    /// Ends a request that still waits for its reads, because the node has halted.
    pub(super) fn end_prior_reads(&mut self, job: Job, state: &mut NodeState) {
        let failure = Failure::Timeout {
            node: state.own(),
            waited_ms: job.admitted.waited_ms(state.now.mono_ms),
        };
        self.quorums.finish(job.origin, Outcome::Failed(failure), state);
    }
}
