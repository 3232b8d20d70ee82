//! Sends several jobs of a lane as one pipeline of programs, and handles its outcome.
//!
//! The node may run only the first programs of a batch. The others return to their lane.

use std::time::Duration;

use moim_protocol::api::{Action, Failure, Intent};
use moim_protocol::program::Program;
use moim_protocol::{Outcome, Request, pushes};

use crate::Connection;
use crate::dispatch::Queued;
use crate::order::LaneId;

/// The time that woken clients get to pop their elements before a pipeline removes them.
const BLOCKED_CLIENTS_PAUSE: Duration = Duration::from_millis(20);

/// A batch of a run may have this many times the jobs that the node ran of the previous batch, if that was cut short. A step
/// reads all keys of its batch, so frequent cuts would otherwise take quadratic time.
pub(crate) const GROWTH: usize = 3;

impl Connection {
    /// Sends jobs with their programs.
    pub(crate) fn send_batch(&self, lane: LaneId, batch: Vec<Queued>, programs: Vec<Program>) {
        let first = &batch[0].job.request;
        let timeout_ms = batch.iter().filter_map(|queued| queued.job.request.timeout_ms).max();
        let action = Action::Pipeline(programs);
        let request = Request { action, key: first.key.clone(), timeout_ms, ..*first };
        let connection = self.clone();
        let sent = self.router.node.uptime();
        let reply = move |outcome| match outcome {
            Outcome::Pipeline(outcomes) if (1..=batch.len()).contains(&outcomes.len()) => {
                connection.conclude_batch(lane, batch, outcomes);
            }
            Outcome::Failed(failure) if connection.has_several_slots(&batch) => {
                connection.retry_separately(lane, batch, failure, sent);
            }
            failed => {
                let outcomes = vec![failed; batch.len()];
                connection.conclude_batch(lane, batch, outcomes);
            }
        };
        self.submit_with_token(request, Box::new(reply));
    }

    fn has_several_slots(&self, batch: &[Queued]) -> bool {
        let lane = |it: &Queued| self.lane_of(it.job.request.namespace, &it.job.request.key);
        batch.iter().any(|it| lane(it) != lane(&batch[0]))
    }

    fn conclude_batch(&self, lane: LaneId, mut batch: Vec<Queued>, mut outcomes: Vec<Outcome>) {
        let ran = outcomes.len();
        let (last, last_outcome) = (&batch[ran - 1].job, &outcomes[ran - 1]);
        // A program that is too large for a wide step may fit into a step of its own slot.
        let repeats_last = last_outcome.exceeds_step()
            && last.spanned_lanes().is_none()
            && self.has_several_slots(&batch);
        let pauses = !last_outcome.needs_more()
            && !last_outcome.exceeds_step()
            && batch.get(..=ran).is_some_and(ends_with_removal);
        if repeats_last {
            outcomes.pop();
            self.batch_jobs_max.set(1);
        } else if ran < batch.len() {
            self.batch_jobs_max.set(ran * GROWTH);
        }
        self.order.borrow_mut().put_back(lane, batch.drain(outcomes.len()..));
        let mut answered = batch.into_iter().zip(outcomes).peekable();
        while let Some((Queued { job, to }, outcome)) = answered.next() {
            if answered.peek().is_none() && !pauses {
                return self.conclude(lane, job.shape, job.role, to, outcome);
            }
            self.deliver(job.role, to, self.answer(&job.shape, outcome, lane.0));
        }
        if !pauses {
            return self.advance_lane(lane);
        }
        let connection = self.clone();
        self.router.node.spawn(Box::pin(async move {
            connection.router.node.sleep(BLOCKED_CLIENTS_PAUSE).await;
            connection.advance_lane(lane);
        }));
    }

    /// Sends the jobs of a failed batch one by one until its timeout, because the failure may concern only some keys.
    fn retry_separately(&self, lane: LaneId, batch: Vec<Queued>, failure: Failure, sent: Duration) {
        let connection = self.clone();
        let deadline = sent + Duration::from_millis(self.router.settings.long_timeout_ms.into());
        self.router.node.spawn(Box::pin(async move {
            for Queued { job, to } in batch {
                let role = job.role;
                let has_time = connection.router.node.uptime() < deadline;
                let reply = if has_time && allows_retry(&failure, &job.request.action) {
                    job.run(&connection).await
                } else {
                    connection.answer(&job.shape, Outcome::Failed(failure.clone()), lane.0)
                };
                connection.deliver(role, to, reply);
            }
            connection.advance_lane(lane);
        }));
    }
}

/// Whether an action of a failed batch has had no effect, and may succeed by itself.
fn allows_retry(failure: &Failure, action: &Action) -> bool {
    match failure {
        Failure::Unavailable { intent, .. } => *intent == Intent::Read || action.is_read(),
        Failure::NoQuorum { .. } | Failure::TooLarge { .. } | Failure::DiskFull { .. } => true,
        _ => false,
    }
}

/// Whether the last job removes elements that an earlier one has pushed. The node cuts a batch there for blocked clients.
fn ends_with_removal(jobs: &[Queued]) -> bool {
    let programs = || jobs.iter().flat_map(|it| it.job.request.action.programs());
    jobs.last().is_some_and(|it| it.job.is_program())
        && pushes::removals(programs(), |_| true) == [programs().count() - 1]
}
