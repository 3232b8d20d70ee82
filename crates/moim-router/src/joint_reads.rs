//! Sends the plain `GET`s of a pipeline in one request, which the node answers with a snapshot read.
//!
//! Each read keeps its own lane, so the order of commands does not change. If the node declines the request, the reads are
//! sent separately. After repeated failures, the connection tries less often.

use moim_commands::{OwnedArguments, Reply};
use moim_core::quorum::Level;
use moim_protocol::api::Action;
use moim_protocol::membership::ClusterRecord;
use moim_protocol::route::{Facts, Kind, Route, choose};
use moim_protocol::{Outcome, Request};

use crate::answer::Shape;
use crate::dispatch::Queued;
use crate::order::LaneId;
use crate::{Connection, Job};

/// Fewer reads are cheaper in the node's batch for all connections.
const READS_MIN: usize = 4;

/// One key that is being written fails the whole request, so a request has at most this many.
const READS_MAX: usize = 32;

/// After this many failures in a row, the number of skipped attempts stops doubling.
const FAILURES_MAX: u8 = 8;

type Reads = Vec<(LaneId, Queued)>;

/// The state of one connection.
#[derive(Debug, Default)]
pub(crate) struct JointReads {
    /// The reads that have their lanes but are not sent yet. They have the same namespace, level and timeout.
    waiting: Reads,
    failures: u8,
    attempts_to_skip: u16,
}

fn are_alike(one: &Request, other: &Request) -> bool {
    (one.namespace, one.r, one.timeout_ms) == (other.namespace, other.r, other.timeout_ms)
}

/// Whether any two members are a majority.
fn has_few_members(record: &ClusterRecord) -> bool {
    matches!(record.members.len(), 2 | 3)
}

impl Connection {
    /// Whether a job should wait for [`Self::send_joint_reads`].
    #[inline]
    pub(crate) fn may_read_jointly(&self, lane: LaneId, Job { request, shape, .. }: &Job) -> bool {
        matches!((&request.action, shape), (Action::Get, Shape::Value | Shape::StringOrNull))
            && self.gathered.borrow().is_some()
            && match self.joint_reads.borrow().waiting.first() {
                Some((_, first)) => are_alike(&first.job.request, request),
                None => {
                    // A server gives the long timeout even to the first command of a pipeline.
                    (request.timeout_ms.is_some() || !self.order.borrow().is_only(lane))
                        && self.router.node.record(|it| it.is_some_and(has_few_members))
                }
            }
    }

    #[inline]
    pub(crate) fn read_jointly(&self, lane: LaneId, read: Queued) {
        let mut state = self.joint_reads.borrow_mut();
        if state.waiting.is_empty() {
            state.waiting.reserve(READS_MAX / 2);
        }
        state.waiting.push((lane, read));
        if state.waiting.len() == READS_MAX {
            drop(state);
            self.send_joint_reads();
        }
    }

    pub(crate) fn send_joint_reads(&self) {
        let mut state = self.joint_reads.borrow_mut();
        let reads = std::mem::take(&mut state.waiting);
        if reads.is_empty() {
            return;
        }
        let is_skipped = state.attempts_to_skip > 0;
        state.attempts_to_skip -= u16::from(is_skipped);
        drop(state);
        // The node checks the level of the reads.
        let route = || {
            let facts = self.facts_across_slots(&reads[0].1.job.request, Kind::Read)?;
            Some(choose(&Facts { r: Some(Level::Quorum), ..facts }))
        };
        if is_skipped || reads.len() < READS_MIN || route() != Some(Route::Group) {
            return self.send_separately(reads);
        }
        let keys = OwnedArguments::gather(reads.iter().map(|(_, it)| &it.job.request.key[..]));
        let first = &reads[0].1.job.request;
        let mut request =
            Request { key: first.key.clone(), action: Action::GetEach(keys), ..*first };
        self.follow_replacements(&mut request);
        let connection = self.clone();
        let reply = move |outcome| connection.conclude_joint_reads(reads, outcome);
        self.router.node.submit(request, Box::new(reply));
    }

    fn conclude_joint_reads(&self, reads: Reads, outcome: Outcome) {
        let values = if let Outcome::Strings(values) = outcome { values } else { Vec::new() };
        let mut state = self.joint_reads.borrow_mut();
        if values.len() != reads.len() {
            state.attempts_to_skip = (1 << state.failures) - 1;
            state.failures = FAILURES_MAX.min(state.failures + 1);
            drop(state);
            return self.send_separately(reads);
        }
        state.failures = 0;
        drop(state);
        for ((lane, read), value) in reads.into_iter().zip(values) {
            self.client.count_read(value.is_some());
            self.deliver(read.job.role, read.to, Reply::value(value));
            self.advance_lane(lane);
        }
    }

    fn send_separately(&self, reads: Reads) {
        for (lane, read) in reads {
            self.send(lane, read);
        }
    }
}
