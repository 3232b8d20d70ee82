//! Keeps commands in order across slots without a round trip for each.
//!
//! A job with [`Role::Ordered`] waits in the connection's *backlog* until all earlier jobs have ended. So do the jobs behind
//! it. The first jobs of the backlog then start together, in one of two ways:
//!
//! - A *phase* is one command, the neighbouring jobs of one slot, or neighbouring reads. It starts when the previous phase
//!   has ended, so its order needs no protocol.
//! - A *run* has many writes, and the reads between them. The node commits it in one step.

use std::collections::VecDeque;

use moim_core::quorum::Level;
use moim_protocol::api::Action;
use moim_protocol::namespace::{Namespace, NamespaceOrder};
use moim_protocol::route::{Facts, Kind, Reason, Route, Spread, choose};
use moim_protocol::rule::Safeguard;

use crate::dispatch::Queued;
use crate::order::LaneId;
use crate::{Connection, Job, PipelineOrder, Role};

/// Up to this many writes are cheaper in phases than in a step across groups.
const PHASED_WRITES_MAX: usize = 5;

/// The same where a step locks each of its slots: in a consistent namespace, and with single copies on several servers.
const UNLOCKED_WRITES_MAX: usize = 16;

/// Fewer neighbouring reads go singly.
const READS_MIN: usize = 3;

/// A shorter run costs almost as much as these many jobs do, in one group and across groups.
const GROUP_RUN_JOBS: usize = 16;
const WIDE_RUN_JOBS: usize = 1_024;

/// An empty backlog keeps room for this many jobs.
const KEPT_JOBS: usize = 4;

/// The first jobs of a backlog, by their number.
enum Start {
    /// The jobs of one command, which need no order among themselves.
    Command(usize),
    /// Jobs that travel in batches through this lane.
    Batch(LaneId, usize),
}

impl Job {
    fn is_transaction(&self) -> bool {
        matches!(&self.request.action, Action::Run(program) if program.code.is_transaction)
    }

    fn may_span(&self) -> bool {
        self.request.action.programs().iter().all(|program| program.code.may_span)
    }
}

impl Connection {
    /// Gives a job [`Role::Ordered`] if `pipeline_order` asks for that.
    #[inline]
    pub(crate) fn apply_pipeline_order(&self, job: &mut Job) {
        let node = &self.router.node;
        let is_ordered = |policy: &Namespace| match policy.pipeline_order {
            NamespaceOrder::Slot => false,
            NamespaceOrder::Full => true,
            // A cluster client divides its pipelines between the nodes anyway.
            NamespaceOrder::Default => {
                self.router.settings.pipeline_order == PipelineOrder::Full
                    && (job.is_transaction()
                        || (!self.client.is_on_cluster_port()
                            && !self.has_weak_level(policy, job)
                            && node.keeps(Safeguard::OrderedCommands)))
            }
        };
        if node.namespaces(|all| all.get(job.request.namespace).is_some_and(is_ordered)) {
            job.role = Role::Ordered;
        }
    }

    /// Whether a read may miss an acknowledged write at the job's levels. Waiting would then give no order.
    #[inline]
    fn has_weak_level(&self, policy: &Namespace, Job { request, .. }: &Job) -> bool {
        let replication = self.facts_of(policy, request, Kind::Plain).replication;
        let (r, w) = (request.r.unwrap_or(policy.r), request.w.unwrap_or(policy.w));
        !policy.is_consistent()
            && (replication.is_weak(w)
                || (replication.is_weak(r) && w != Level::All && request.action.is_read()))
    }

    /// The number of commands that should be in progress even on a busy cluster, because they share a step.
    pub fn jobs_per_run(&self) -> usize {
        if self.order.borrow().has_ordered() { self.jobs_per_run.get() } else { 0 }
    }

    /// Whether a job must wait in the backlog.
    #[inline]
    pub(crate) fn needs_backlog(&self, job: &Job) -> bool {
        job.role == Role::Ordered || self.order.borrow().has_ordered()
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

    /// Returns whether more jobs may be able to start, because the node may have answered these at once.
    fn start_from_backlog(&self) -> bool {
        let order = self.order.borrow();
        let Some(first) = order.backlog.front().filter(|_| !order.has_busy_lane()) else {
            return false;
        };
        if first.job.role != Role::Ordered {
            drop(order);
            self.release_unordered_jobs();
            return true;
        }
        if let Some(reply) = self.answer_locally(None, &first.job) {
            drop(order);
            self.fill(self.take_first_job().to, reply);
            return true;
        }
        let start = self.next_start(&order.backlog);
        drop(order);
        match start {
            Start::Command(jobs) => self.enter_lanes((0..jobs).map(|_| self.take_first_job())),
            Start::Batch(lane, jobs) => {
                let mut order = self.order.borrow_mut();
                order.backlog.iter_mut().take(jobs).for_each(|it| it.job.role = Role::Ordered);
                order.start_run(lane, jobs);
                drop(order);
                self.batch_jobs_max.set(usize::MAX);
                self.advance_lane(lane);
            }
        }
        true
    }

    /// Sends the jobs of one command. Its plain reads share a request.
    fn enter_lanes(&self, jobs: impl ExactSizeIterator<Item = Queued>) {
        let has_several = jobs.len() > 1;
        if has_several {
            self.gather();
        }
        jobs.for_each(|job| self.enter_lane(job));
        if has_several {
            self.send_gathered_jobs();
        }
    }

    fn next_start(&self, backlog: &VecDeque<Queued>) -> Start {
        let first = &backlog[0];
        let namespace = first.job.request.namespace;
        let jobs = || backlog.iter().take_while(|it| it.job.request.namespace == namespace);
        let in_command = 1 + jobs().skip(1).take_while(|it| first.shares_command_with(it)).count();
        if in_command == backlog.len() {
            return Start::Command(in_command);
        }
        let spanning = || jobs().take_while(|it| it.job.may_span());
        let across = LaneId(namespace, None);
        let facts = self.facts_for_batches(&first.job);
        if let Some(length) = facts.and_then(|it| self.run_length(spanning(), &it)) {
            return Start::Batch(across, length);
        }
        let is_read = |it: &&Queued| it.job.request.action.is_read();
        let reads = if facts.is_some() { spanning().take_while(is_read).count() } else { 0 };
        let lane = self.only_lane_of(&first.job);
        let in_slot =
            jobs().take_while(|it| lane.is_some() && self.only_lane_of(&it.job) == lane).count();
        // Two plain requests are cheaper than a step, and need no leader.
        let is_worth_step = in_slot > 2 || jobs().take(in_slot).any(|it| it.job.is_program());
        match lane {
            Some(lane) if in_slot > in_command && in_slot >= reads && is_worth_step => {
                Start::Batch(lane, in_slot)
            }
            _ if reads > in_command && reads >= READS_MIN => Start::Batch(across, reads),
            _ => Start::Command(in_command),
        }
    }

    /// The lane of a job, unless it has keys in several slots.
    fn only_lane_of(&self, job: &Job) -> Option<LaneId> {
        job.spanned_lanes().is_none().then(|| self.lane_of(job.request.namespace, &job.request.key))
    }

    /// The facts about an update across slots at a job's levels, if one request may have jobs of several slots.
    fn facts_for_batches(&self, Job { request, .. }: &Job) -> Option<Facts> {
        self.may_span(request.namespace).then(|| self.facts_across_slots(request, Kind::Update))?
    }

    /// The number of jobs that form a run, unless phases are better. The last reads are cheaper outside its step.
    fn run_length<'job>(
        &self,
        jobs: impl Iterator<Item = &'job Queued> + Clone,
        facts: &Facts,
    ) -> Option<usize> {
        let is_weak = facts.w.is_some_and(|it| facts.replication.is_weak(it));
        let route = choose(facts);
        let has_runs = matches!(route, Route::Group | Route::Parts | Route::Locks(_)) && !is_weak;
        let locks_slots = route == Route::Locks(Reason::Namespace);
        let has_one_group = facts.spread == Spread::OnlyGroup && !locks_slots;
        self.jobs_per_run.set(match () {
            () if !has_runs => 0,
            () if has_one_group => GROUP_RUN_JOBS,
            () => WIDE_RUN_JOBS,
        });
        let writes = jobs.enumerate().filter(|(_, it)| !it.job.request.action.is_read());
        let mut previous = None::<(&Queued, Option<LaneId>)>;
        let begins_phase = |&(_, write): &(usize, &'job Queued)| {
            let lane = self.only_lane_of(&write.job);
            previous.replace((write, lane)).is_none_or(|(other, other_lane)| {
                !other.shares_command_with(write) && (lane.is_none() || lane != other_lane)
            })
        };
        let mut phases = writes.clone().take_while(|_| has_runs).filter(begins_phase);
        let is_run = if has_one_group {
            // An update needs a step anyway, and the reads before it can share that.
            let (at, first) = phases.next()?;
            (at > 0 && first.job.is_program()) || phases.next().is_some()
        } else {
            phases.nth(if locks_slots { UNLOCKED_WRITES_MAX } else { PHASED_WRITES_MAX }).is_some()
        };
        writes.take_while(|_| is_run).last().map(|(at, _)| at + 1)
    }

    /// Moves the jobs at the front of the backlog to their own lanes, up to the first ordered one.
    fn release_unordered_jobs(&self) {
        let may_start = || {
            let backlog = &self.order.borrow().backlog;
            let deletes_next = || backlog.get(1).is_some_and(|it| it.job.role == Role::Release);
            backlog.front().is_some_and(|it| {
                it.job.role != Role::Ordered && self.may_enter_lane(&it.job, deletes_next)
            })
        };
        while may_start() {
            self.enter_lane(self.take_first_job());
        }
    }

    fn take_first_job(&self) -> Queued {
        self.order.borrow_mut().backlog.pop_front().expect("the backlog has a job")
    }
}
