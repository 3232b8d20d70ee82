//! Sends the plain `GET`s of a pipeline in one request, which the node answers with a snapshot read. A Memcached `get` of many keys
//! is one such request too.
//!
//! Unordered reads each keep their own lane. Ordered reads share the lane across slots, and ask for the values of one moment.
//! If the node declines the request, the reads take their usual way. After repeated failures, the connection tries less often.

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
use crate::{Connection, Job, LocalFuture, Role};

/// Fewer reads are cheaper in the node's batch for all connections.
const READS_MIN: usize = 4;

/// One key that is being written fails the whole request, so a request has at most this many.
const READS_MAX: usize = 32;

/// The same for ordered reads, whose requests go one after the other.
const ORDERED_READS_MAX: usize = 256;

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
        let request = self.request_for(reads.iter().map(|(_, it)| it), false);
        let connection = self.clone();
        let reply = move |outcome| connection.conclude_joint_reads(reads, outcome);
        self.router.node.submit(request, Box::new(reply));
    }

    /// Sends the jobs that wait in the lane across slots, if they are ordered `GET`s. Returns whether it has sent any.
    pub(crate) fn send_ordered_reads(&self, lane: LaneId) -> bool {
        let mut order = self.order.borrow_mut();
        let Some(waiting) = order.waiting(lane).filter(|it| it.len() > 1) else { return false };
        let first = &waiting[0].job.request;
        let fits = |Queued { job, .. }: &Queued| {
            job.role == Role::Ordered
                && matches!(job.request.action, Action::Get)
                && job.shape.needs_only_string()
                && are_alike(first, &job.request)
        };
        if !waiting.iter().all(fits)
            || !self.router.node.record(|it| it.is_some_and(has_few_members))
            || !self.has_one_group(first)
            || self.skips_attempt()
        {
            return false;
        }
        let reads: Vec<_> = waiting.drain(..waiting.len().min(ORDERED_READS_MAX)).collect();
        drop(order);
        let (request, connection) = (self.request_for(reads.iter(), true), self.clone());
        let reply = move |outcome| {
            if let Some(values) = connection.strings_of(outcome, reads.len()) {
                reads
                    .into_iter()
                    .zip(values)
                    .for_each(|(read, it)| connection.deliver_string(read, it));
            } else {
                // The next attempt would have the same reads.
                connection.joint_reads.borrow_mut().attempts_to_skip += 1;
                connection.order.borrow_mut().put_back(lane, reads.into_iter());
            }
            connection.advance_lane(lane);
        };
        self.router.node.submit(request, Box::new(reply));
        true
    }

    fn request_for<'job>(
        &self,
        reads: impl Iterator<Item = &'job Queued> + Clone,
        at_one_moment: bool,
    ) -> Request {
        let first = &reads.clone().next().expect("there are reads").job.request;
        let keys = OwnedArguments::gather(reads.map(|it| &it.job.request.key[..]));
        let action = Action::GetEach(keys, at_one_moment);
        let mut request = Request { key: first.key.clone(), action, ..*first };
        self.follow_replacements(&mut request);
        request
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
        let request = self.request(keys.get(0), Action::GetEach(OwnedArguments::copy(keys), false));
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
            self.deliver_string(read, value);
            self.advance_lane(lane);
        }
    }

    fn deliver_string(&self, read: Queued, value: Option<Value>) {
        let reply = if let Shape::Custom(shape) = &read.job.shape {
            shape.reply_to_string(value)
        } else {
            self.client.count_read(value.is_some());
            Reply::value(value.map(|it| it.bytes))
        };
        self.deliver(read.job.role, read.to, reply);
    }

    fn send_separately(&self, reads: Reads) {
        for (lane, read) in reads {
            self.send(lane, read);
        }
    }
}
