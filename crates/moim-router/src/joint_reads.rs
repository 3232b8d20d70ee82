//! Sends the plain `GET`s of a pipeline in one request, which the node answers with a snapshot read. A Memcached `get` of many keys
//! is one such request too.
//!
//! Each read keeps its own lane, so the order of commands does not change. If the node declines the request, the reads are
//! sent separately. After repeated failures, the connection tries less often.

use moim_commands::{Arguments, OwnedArguments, Reply, Value};
use moim_core::quorum::Level;
use moim_protocol::api::Action;
use moim_protocol::membership::ClusterRecord;
use moim_protocol::route::{Facts, Kind, Route, choose};
use moim_protocol::{Outcome, Request};

use crate::answer::Shape;
use crate::dispatch::Queued;
use crate::node::WINDOW;
use crate::order::LaneId;
use crate::{Connection, Job, LocalFuture};

/// Fewer reads are cheaper in the node's batch for all connections.
const READS_MIN: usize = 4;

/// One key that is being written fails the whole request, so a request has at most this many.
const READS_MAX: usize = 32;

/// After this many failures in a row, the number of skipped attempts stops doubling.
const FAILURES_MAX: u8 = 8;

/// A command with this many keys gets the connection to itself, so that it needs no job and no lane for each key.
const COMMAND_KEYS_MIN: usize = 8;

type Reads = Vec<(LaneId, Queued)>;

/// The string of each key, if it has one.
type Strings = Vec<Option<Value>>;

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
        matches!(request.action, Action::Get)
            && shape.needs_only_string()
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
        let reads = std::mem::take(&mut self.joint_reads.borrow_mut().waiting);
        if reads.is_empty() {
            return;
        }
        if self.skips_attempt()
            || reads.len() < READS_MIN
            || !self.has_one_group(&reads[0].1.job.request)
        {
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

    /// Returns a task's read of all keys of one command. The caller must read them separately if this or the read gives `None`.
    pub fn read_strings(
        &self,
        keys: Arguments<'_>,
    ) -> Option<LocalFuture<'static, Option<Strings>>> {
        if !(COMMAND_KEYS_MIN..=WINDOW).contains(&keys.len())
            || !self.order.borrow().is_idle()
            || !self.router.node.record(|it| it.is_some_and(has_few_members))
        {
            return None;
        }
        let request = self.request(keys.get(0), Action::GetEach(OwnedArguments::copy(keys)));
        if self.skips_attempt() || !self.has_one_group(&request) {
            return None;
        }
        let (connection, count) = (self.clone(), keys.len());
        Some(Box::pin(async move {
            let values =
                connection.strings_of(connection.router.node.request(request).await, count)?;
            let bytes: usize = values.iter().flatten().map(|it| it.bytes.len()).sum();
            (bytes <= connection.router.settings.output_bytes_max / 2).then_some(values)
        }))
    }

    /// Whether earlier failures make the connection skip this attempt.
    fn skips_attempt(&self) -> bool {
        let mut state = self.joint_reads.borrow_mut();
        let is_skipped = state.attempts_to_skip > 0;
        state.attempts_to_skip -= u16::from(is_skipped);
        is_skipped
    }

    /// Whether all keys have the same owners. The node checks the level of the reads.
    fn has_one_group(&self, request: &Request) -> bool {
        let facts = self.facts_across_slots(request, Kind::Read);
        facts.is_some_and(|it| choose(&Facts { r: Some(Level::Quorum), ..it }) == Route::Group)
    }

    /// Returns the values of a request for `count` keys, and records whether it has failed.
    fn strings_of(&self, outcome: Outcome, count: usize) -> Option<Strings> {
        let mut state = self.joint_reads.borrow_mut();
        if let Outcome::Strings(values) = outcome
            && values.len() == count
        {
            state.failures = 0;
            return Some(values);
        }
        state.attempts_to_skip = (1 << state.failures) - 1;
        state.failures = FAILURES_MAX.min(state.failures + 1);
        None
    }

    fn conclude_joint_reads(&self, reads: Reads, outcome: Outcome) {
        let Some(values) = self.strings_of(outcome, reads.len()) else {
            return self.send_separately(reads);
        };
        for ((lane, read), value) in reads.into_iter().zip(values) {
            let reply = if let Shape::Custom(shape) = &read.job.shape {
                shape.reply_to_string(value)
            } else {
                self.client.count_read(value.is_some());
                Reply::value(value.map(|it| it.bytes))
            };
            self.deliver(read.job.role, read.to, reply);
            self.advance_lane(lane);
        }
    }

    fn send_separately(&self, reads: Reads) {
        for (lane, read) in reads {
            self.send(lane, read);
        }
    }
}
