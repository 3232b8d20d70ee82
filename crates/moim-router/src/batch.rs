//! Sends several jobs of a lane as one pipeline of programs, and handles its outcome.
//!
//! The node may run only the first programs of a batch. The others return to their lane. If it runs none, the
//! first jobs go one by one.

use std::time::Duration;

use moim_protocol::api::{Action, Failure, Intent};
use moim_protocol::program::{Program, SHORT_PIPELINE_MAX};
use moim_protocol::{Outcome, Request, pushes};

use crate::dispatch::Queued;
use crate::order::LaneId;
use crate::{Connection, Role, route};

/// The time that woken clients get to pop their elements before a pipeline removes them.
const BLOCKED_CLIENTS_PAUSE: Duration = Duration::from_millis(20);

/// A batch of a run may have this many times the jobs that the node ran of the previous batch, if that was cut short. A step
/// reads all keys of its batch, so frequent cuts would otherwise take quadratic time.
pub(crate) const GROWTH: usize = 3;

/// The node divides a much shorter batch into one step for each group, so such a batch would never grow again.
const JOBS_MIN: usize = 16;

impl Connection {
    /// Sends jobs with their programs.
    pub(crate) fn send_batch(&self, lane: LaneId, mut batch: Vec<Queued>, programs: Vec<Program>) {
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
            Outcome::Pipeline(outcomes) if outcomes.is_empty() => {
                let rest = batch.drain(batch.len().min(SHORT_PIPELINE_MAX)..);
                connection.order.borrow_mut().put_back(lane, rest);
                connection.batch_jobs_max.set(SHORT_PIPELINE_MAX);
                connection.send_singly(lane, batch, None);
            }
            // A plain request may succeed where a step cannot.
            Outcome::Failed(failure)
                if connection.has_several_slots(&batch)
                    || !batch.iter().all(|it| it.job.is_program()) =>
            {
                connection.send_singly(lane, batch, Some((failure, sent)));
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

    /// Whether a batch was cut within a slot, before the removal of a pushed element. Cuts between slots have other reasons too.
    fn is_cut_for_waiters(&self, batch: &[Queued], ran: usize) -> bool {
        let Some(neighbours) = batch.get(ran - 1..=ran) else { return false };
        let programs = || batch[..=ran].iter().flat_map(|it| it.job.request.action.programs());
        batch[ran].job.is_program()
            && !self.has_several_slots(neighbours)
            && neighbours.iter().all(|it| it.job.spanned_lanes().is_none())
            && pushes::removals(programs(), |_| true).last() == Some(&(programs().count() - 1))
    }

    fn conclude_batch(&self, lane: LaneId, mut batch: Vec<Queued>, mut outcomes: Vec<Outcome>) {
        let ran = outcomes.len();
        let (last, last_outcome) = (&batch[ran - 1].job, &outcomes[ran - 1]);
        // A program may have met a limit only because of the other keys of its run.
        let repeats_last =
            last_outcome.exceeds_step() && lane.1.is_none() && last.role == Role::Ordered;
        let needs_more = last_outcome.needs_more() || last_outcome.exceeds_reply_limit();
        let pauses =
            !needs_more && !last_outcome.exceeds_step() && self.is_cut_for_waiters(&batch, ran);
        if repeats_last {
            outcomes.pop();
            self.batch_jobs_max.set(1);
        } else if ran < batch.len() {
            self.batch_jobs_max.set((ran * GROWTH).max(if needs_more { 0 } else { JOBS_MIN }));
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
        self.router.node.spawn_for_client(Box::pin(async move {
            connection.router.node.sleep(BLOCKED_CLIENTS_PAUSE).await;
            connection.advance_lane(lane);
        }));
    }

    /// Sends the jobs of a batch one by one. If the batch has failed, that lasts only until its timeout. `failed` has the
    /// failure, which may concern only some keys, and the time at which the batch was sent.
    fn send_singly(&self, lane: LaneId, batch: Vec<Queued>, failed: Option<(Failure, Duration)>) {
        let connection = self.clone();
        let timeout = Duration::from_millis(self.router.settings.long_timeout_ms.into());
        self.router.node.spawn_for_client(Box::pin(async move {
            for Queued { job, to } in batch {
                let (role, now) = (job.role, connection.router.node.uptime());
                let reply = match &failed {
                    Some((failure, sent))
                        if now >= *sent + timeout
                            || !allows_retry(failure, &job.request.action) =>
                    {
                        connection.answer(&job.shape, Outcome::Failed(failure.clone()), lane.0)
                    }
                    _ => job.run(&connection).await,
                };
                connection.deliver(role, to, reply);
            }
            connection.advance_lane(lane);
        }));
    }
}

/// Whether an action of a failed batch is safe to repeat, and may succeed by itself.
fn allows_retry(failure: &Failure, action: &Action) -> bool {
    match failure {
        Failure::Unavailable { intent, .. } => {
            *intent == Intent::Read
                || action.is_read()
                || (failure.is_for_want_of_room() && is_deletion(action))
        }
        Failure::NoQuorum { .. } | Failure::TooLarge { .. } | Failure::DiskFull { .. } => true,
        _ => false,
    }
}

fn is_deletion(action: &Action) -> bool {
    let Action::Run(program) = action else { return false };
    program.code.commands.iter().all(|command| route::is_deletion(command.borrow().get(0)))
}
