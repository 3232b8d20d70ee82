//! Keeps commands in order across slots without a round trip for each.
//!
//! A job with [`Role::Ordered`] waits in the connection's *backlog* until all earlier jobs have ended. So do the jobs behind
//! it. They then form a *run*, which takes the lane across slots and travels in batches. The node commits a batch in one
//! step. Plain jobs return to their own lanes if there are many in a row, or if no ordered job is among them.

use std::collections::VecDeque;

use moim_protocol::api::Action;
use moim_protocol::namespace::{Namespace, NamespaceOrder};
use moim_protocol::route::Kind;
use moim_protocol::rule::Safeguard;

use crate::dispatch::Queued;
use crate::order::LaneId;
use crate::{Connection, Job, PipelineOrder, Role};

/// A run ends before this many plain jobs in a row. They are cheaper outside a step, but the next run has to wait for them.
const PLAIN_JOBS_MAX: usize = 128;

/// The same if no ordered job follows them.
const LAST_PLAIN_JOBS_MAX: usize = 16;

/// An empty backlog keeps room for this many jobs.
const KEPT_JOBS: usize = 4;

impl Job {
    /// Whether the job is a plain write, or a command that only reads.
    #[inline]
    fn is_plain(&self) -> bool {
        !self.request.action.is_serialised()
            || (self.role == Role::Plain && self.request.action.is_read())
    }

    fn is_transaction(&self) -> bool {
        matches!(&self.request.action, Action::Run(program) if program.code.is_transaction)
    }
}

impl Connection {
    /// Gives a job [`Role::Ordered`] if `pipeline_order` asks for that.
    #[inline]
    pub(crate) fn apply_pipeline_order(&self, job: &mut Job) {
        let node = &self.router.node;
        let order =
            match node.namespaces(|all| Some(all.get(job.request.namespace)?.pipeline_order)) {
                Some(NamespaceOrder::Slot) => PipelineOrder::Slot,
                Some(NamespaceOrder::Full) => PipelineOrder::Full,
                Some(NamespaceOrder::Default) | None => self.router.settings.pipeline_order,
            };
        let is_ordered = match order {
            PipelineOrder::Slot => false,
            PipelineOrder::Transaction => job.is_transaction(),
            // A cluster client divides its pipelines between the nodes anyway.
            PipelineOrder::Update => {
                job.is_transaction()
                    || (!job.is_plain()
                        && !self.client.is_on_cluster_port()
                        && self.may_join_run(job)
                        && node.keeps(Safeguard::OrderedUpdates))
            }
            PipelineOrder::Full => true,
        };
        if is_ordered {
            job.role = Role::Ordered;
        }
    }

    /// Whether a job that keeps its order across slots waits or runs.
    pub fn has_ordered_jobs(&self) -> bool {
        self.order.borrow().has_ordered()
    }

    /// Whether a job must wait in the backlog.
    #[inline]
    pub(crate) fn needs_backlog(&self, job: &Job) -> bool {
        (job.role == Role::Ordered || self.order.borrow().has_ordered()) && self.may_join_run(job)
    }

    /// Whether a job can share a fenced step with jobs of other slots. The size of the cluster must not matter here.
    fn may_join_run(&self, Job { request, .. }: &Job) -> bool {
        let node = &self.router.node;
        let has_runs = |policy: &Namespace| {
            let facts = self.facts_of(policy, request, Kind::Update);
            let configured = facts.replication;
            // With single copies on several servers, each run would lock its slots.
            configured.copies > 1
                && configured.has_fenced_steps()
                && !facts.waits_for_other_regions()
                && policy.has_wide_steps()
                && !policy.is_consistent()
                && !request.w.is_some_and(|level| configured.is_weak(level))
        };
        node.namespaces(|all| all.get(request.namespace).is_some_and(has_runs))
            && request.action.programs().iter().all(|program| program.code.may_span)
    }

    /// Starts the first jobs of the backlog, if the earlier jobs allow that.
    #[inline]
    pub(crate) fn advance_backlog(&self) {
        if self.order.borrow().backlog.is_empty() || self.gathered.borrow().is_some() {
            return;
        }
        while self.start_from_backlog() {}
        let backlog = &mut self.order.borrow_mut().backlog;
        if backlog.is_empty() {
            backlog.shrink_to(KEPT_JOBS);
        }
    }

    /// Returns whether more jobs may be able to start.
    fn start_from_backlog(&self) -> bool {
        let mut order = self.order.borrow_mut();
        if order.backlog.is_empty() || order.has_busy_lane() {
            return false;
        }
        let length = run_length(&order.backlog);
        if length == 0 {
            drop(order);
            self.release_plain_jobs();
            // The node may have answered all of them at once.
            return true;
        }
        // The jobs of one command need no order among themselves.
        if length == 1 || order.backlog[0].shares_command_with(&order.backlog[length - 1]) {
            drop(order);
            (0..length).for_each(|_| self.release_first_job());
            return true;
        }
        let lane = LaneId(order.backlog[0].job.request.namespace, None);
        order.backlog.iter_mut().take(length).for_each(|it| it.job.role = Role::Ordered);
        order.start_run(lane, length);
        drop(order);
        self.batch_jobs_max.set(usize::MAX);
        self.advance_lane(lane);
        false
    }

    /// Moves the plain jobs at the front of the backlog to their own lanes.
    fn release_plain_jobs(&self) {
        let may_start = || {
            let backlog = &self.order.borrow().backlog;
            let deletes_next = || backlog.get(1).is_some_and(|it| it.job.role == Role::Release);
            backlog.front().is_some_and(|it| {
                it.job.role != Role::Ordered && self.may_enter_lane(&it.job, deletes_next)
            })
        };
        while may_start() {
            self.release_first_job();
        }
    }

    fn release_first_job(&self) {
        let first = self.order.borrow_mut().backlog.pop_front();
        self.enter_lane(first.expect("the backlog has a job"));
    }
}

/// The number of jobs at the front of a backlog that form a run. It is 0 if the first jobs are plain and need no run.
fn run_length(backlog: &VecDeque<Queued>) -> usize {
    let namespace = backlog[0].job.request.namespace;
    let mut length = 0;
    let mut plain = 0;
    for Queued { job, .. } in backlog.iter().take_while(|it| it.job.request.namespace == namespace)
    {
        if job.role == Role::Ordered {
            length += std::mem::take(&mut plain) + 1;
        } else {
            plain += 1;
        }
        if plain == PLAIN_JOBS_MAX {
            break;
        }
    }
    if length == 0 || plain >= LAST_PLAIN_JOBS_MAX {
        return length;
    }
    // Reads are cheaper outside a step, so the last ones stay outside.
    length
        + backlog
            .range(length..length + plain)
            .take_while(|it| !it.job.request.action.is_read())
            .count()
}
