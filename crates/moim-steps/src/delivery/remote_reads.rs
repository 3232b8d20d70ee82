//! Serves the levels that count other regions with reads beside a regional step. The step itself
//! must not ask another region, because all requests of its group would wait.
//!
//! - For a read level, the keys are read before the step. Each read leaves its result on a majority
//!   of the local owners, where the step finds it.
//! - For a write level, the leader waits for the remote copies. But a retry may get the reply of an
//!   earlier leader. The keys are then read afterwards, which writes them back to all regions.
//!
//! A retry in any other group is completed in the same way, if its write level is above a majority.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::program::Access;
use moim_core::hidden::Region;
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Failure, Outcome, Request};
use moim_protocol::message::OpId;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::route::Voting;
use moim_protocol::rule::Safeguard;
use moim_protocol::voting::needs_other_regions;
use moim_replication::quorums::{Job, Origin, Quorums};
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{NodeState, Timer};
use moim_state::owners::majority;

use super::Delivery;
use super::attempts::PAUSE_MS;
use super::operations::Operation;

/// The most reads of one request at once.
const READS_MAX: usize = 1_024;

/// A request that waits for its reads.
#[derive(Debug)]
pub(super) struct RemoteReadOp {
    pub(super) job: Job,
    request: Request,
    unread: BTreeSet<Bytes>,
    awaited: usize,
    /// Whether a read has met a full queue, so that all keys must be read again.
    is_overloaded: bool,
    /// The outcome of a request that has run already.
    outcome: Option<Outcome>,
}

/// Whether a request must read its keys in other regions first.
#[inline]
pub(super) fn are_needed(Job { origin, admitted }: &Job, request: &Request) -> bool {
    admitted.voting == Voting::Regional
        && request.action.is_serialised()
        && needs_other_regions(admitted.r, admitted.replication().region_copies)
        && (origin.is_of_client() || matches!(origin, Origin::Forwarded(..)))
}

/// The keys that a retry must bring to its write level.
fn named_keys(request: &Request) -> BTreeSet<Bytes> {
    let named = request.action.programs().iter().flat_map(|it| &it.keys).chain([&request.key]);
    named.filter(|key| Region::of_key(key).is_none()).cloned().collect()
}

impl Delivery {
    pub(super) fn begin_remote_reads(&mut self, job: Job, request: Request, state: &mut NodeState) {
        let reading =
            request.action.programs().iter().filter(|it| it.access() != Access::Overwrite);
        let mut unread: BTreeSet<Bytes> = reading.flat_map(|it| &it.keys).cloned().collect();
        if let Action::Update(_) = request.action {
            unread.insert(request.key.clone());
        }
        // The reads have the request's deadline, so it needs no timer.
        self.advance_remote_reads(
            state.next_op(),
            Box::new(RemoteReadOp {
                job,
                request,
                unread,
                awaited: 0,
                is_overloaded: false,
                outcome: None,
            }),
            state,
        );
    }

    /// Replies to a retry once its keys have reached its write level.
    pub(super) fn complete_retry(
        &mut self,
        mut job: Job,
        request: Request,
        outcome: Outcome,
        state: &mut NodeState,
    ) {
        let AdmittedRequest { sets, centres, placing, usual, w, .. } = &job.admitted;
        // A change of the namespace may have lowered its level together with its copies.
        let w = if request.w.is_some() { *w } else { usual.1 };
        let (w, is_reached) = match placing.wider_levels {
            Some((_, w)) => (w, !needs_other_regions(w, sets.in_force)),
            None => (w, sets.majority_reaches(w, centres)),
        };
        if is_reached || matches!(outcome, Outcome::Failed(_)) {
            return self.quorums.finish(job.origin, outcome, state);
        }
        let unread = named_keys(&request);
        // Both levels include a majority of the group, which has the writes.
        let all = job.admitted.replication().copies;
        let r = match w {
            Level::Count(_) if job.admitted.placing.wider_levels.is_none() => w,
            _ if w.resolve(all) > majority(all) => Level::All,
            _ => Level::EachQuorum,
        };
        if request.has_grace() {
            job.admitted.deadline_mono_ms = job.admitted.deadline(state).for_retry();
        }
        let request = Request { r: Some(r), ..request };
        let op = RemoteReadOp {
            job,
            request,
            unread,
            awaited: 0,
            is_overloaded: false,
            outcome: Some(outcome),
        };
        self.advance_remote_reads(state.next_op(), Box::new(op), state);
    }

    /// Handles the end of one read.
    pub(crate) fn on_remote_read(
        &mut self,
        id: OpId,
        failure: Option<Failure>,
        state: &mut NodeState,
    ) {
        let Some(Operation::RemoteRead(mut op)) = self.operations.remove(id) else { return };
        op.awaited -= 1;
        // A request that has run can only fail with a timeout, so it uses its time first.
        let may_repeat = op.outcome.is_some()
            && state.now.mono_ms + PAUSE_MS < op.job.admitted.deadline_mono_ms
            && state.keeps(Safeguard::RetryInDoubt);
        match failure {
            Some(failure) if failure.is_overload() && may_repeat => op.is_overloaded = true,
            Some(_) => return self.fail_remote_reads(*op, failure, state),
            None if op.is_overloaded => {}
            None => return self.advance_remote_reads(id, op, state),
        }
        if op.awaited == 0 {
            state.timers.set(state.now.mono_ms + PAUSE_MS, Timer::RemoteReads(id));
        }
        self.operations.insert(id, Operation::RemoteRead(op));
    }

    /// Begins the reads of a retry again after a pause.
    pub fn on_remote_reads_timer(&mut self, id: OpId, state: &mut NodeState) {
        if let Some(Operation::RemoteRead(mut op)) = self.operations.remove(id) {
            (op.unread, op.is_overloaded) = (named_keys(&op.request), false);
            self.advance_remote_reads(id, op, state);
        }
    }

    fn advance_remote_reads(&mut self, id: OpId, mut op: Box<RemoteReadOp>, state: &mut NodeState) {
        let reads_max = READS_MAX.min(state.options.operations_max / 4).max(1);
        while op.awaited < reads_max
            && let Some(key) = op.unread.pop_first()
        {
            let read = Request { key, action: Action::Peek, ..op.request };
            let mut admitted = match self.admit(&read, PAIR_BYTES_MAX, state) {
                Ok(admitted) => admitted,
                Err(failure) => {
                    op.awaited += 1;
                    self.operations.insert(id, Operation::RemoteRead(op));
                    return self.on_remote_read(id, Some(failure), state);
                }
            };
            admitted.deadline_mono_ms = op.job.admitted.deadline_mono_ms;
            admitted.counts_misses = op.awaited == 0;
            if op.outcome.is_some() {
                // A write-back serves the usual readers, so these levels make it reach the level of the read.
                let readers = match admitted.r {
                    Level::All => Level::ONE,
                    Level::Count(count) => {
                        Level::Count(admitted.sets.in_force.saturating_sub(count) + 1)
                    }
                    _ => Level::Quorum,
                };
                admitted.usual = (readers, Level::All);
                admitted.sloppy = false;
            }
            op.awaited += 1;
            self.quorums.begin_read(Job { origin: Origin::RemoteRead(id), admitted }, state);
        }
        if op.awaited > 0 {
            return self.operations.insert(id, Operation::RemoteRead(op));
        }
        if let Some(outcome) = op.outcome {
            return self.quorums.finish(op.job.origin, outcome, state);
        }
        Quorums::follow_ring(&mut op.job.admitted, state);
        self.route(op.job, op.request, state);
    }

    /// Ends a request with the failure of a read. That failure would claim that nothing was changed, so
    /// a request that has run gets a timeout.
    pub(super) fn fail_remote_reads(
        &mut self,
        op: RemoteReadOp,
        failure: Option<Failure>,
        state: &mut NodeState,
    ) {
        let waited_ms = op.job.admitted.waited_ms(state.now.mono_ms);
        let failure = match failure {
            Some(failure) if op.outcome.is_none() => failure,
            _ => Failure::Timeout { node: state.own(), waited_ms },
        };
        self.quorums.finish(op.job.origin, Outcome::Failed(failure), state);
    }
}
