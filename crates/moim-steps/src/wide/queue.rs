//! The requests across slots that wait for a step, and their retries.
//!
//! A node runs several wide steps at once, but never two that name the same key. Requests for a hot key therefore wait
//! here, and then share one step.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use moim_commands::transfer::copy::StagedCopy;
use moim_core::NodeId;
use moim_core::hidden::is_hidden;
use moim_protocol::api::{self, Action, Failure, Intent, Outcome, Request};
use moim_protocol::message::OpId;
use moim_protocol::message::wide::WideMessage;
use moim_protocol::program::{ACROSS_GROUPS_KEYS_MAX, GROUP_KEYS_MAX, Program};
use moim_protocol::rule::WideRule;
use moim_replication::quorums::{Job, Origin, WideReceiver};
use moim_state::admitted::AdmittedRequest;
use moim_state::turn::Turn;
use moim_state::turn::patience::PATIENCE_MS_MAX;

use super::Wide;
use super::calls::Terms;
use super::commit::record_too_large;
use super::parts::{may_prepare, shares_steps};
use super::step::{Denial, Step};
use crate::delivery::Delivery;

/// The most wide steps that one node runs at once.
const STEPS_MAX: usize = 1_024;

/// A request with the default timeout gets this many timeouts more, because it needs several steps in a row.
pub(super) const EXTRA_TIMEOUTS: u64 = 2;

/// A request fails when its steps have failed this often. Timeouts do not count.
const FAILURES_MAX: u8 = 2;

/// How a wide step keeps its programs apart from other requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The programs only read. The step takes no locks, and reads its keys twice.
    Optimistic,
    /// The step reads without locks, and its groups check the reads when they prepare their parts.
    Parts,
    /// The step locks first. A majority decides each request of the step.
    LockFirst,
    /// The step's requests may run in merging steps.
    Merging,
}

/// The sender of a request.
#[derive(Debug)]
pub(super) enum Sender {
    Client(Origin),
    /// A client's node that has delegated the request.
    Node(NodeId, OpId),
}

/// A request across slots.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(crate) struct Work {
    pub(super) sender: Sender,
    pub(super) request: Request,
    pub(super) pair_bytes_max: u64,
    /// The keys that its step locks first. They are the named ones, and those that an earlier step could not lock.
    pub(super) keys: Vec<Bytes>,
    /// The key that stores its outcome, if two coordinators may run it.
    pub(super) receipt: Option<Bytes>,
    /// When it began, in Unix milliseconds. A retry keeps this time, so that the request cannot starve.
    pub(super) age_ms: u64,
    pub(super) started_mono_ms: u64,
    pub(super) deadline_mono_ms: u64,
    /// The deadline moves while the request waits or runs, until it has had this many more failures.
    pub(super) patience: u8,
    pub(super) mode: Mode,
    /// The mode in which it locks keys.
    pub(super) locking: Mode,
    /// Whether its step runs only its first program, because a larger step has met a limit or the program has a staged copy.
    pub(super) is_alone: bool,
    /// Whether its only program is a bulk command. That always has a step of its own.
    pub(super) is_bulk: bool,
    /// Whether the router should divide it if it cannot commit in parts.
    pub(super) is_too_large_to_lock: bool,
    /// Whether it has waited for a key of another step of this node.
    pub(super) was_blocked: bool,
    /// How often it may still be delegated.
    pub(super) delegations_left: u8,
    pub(super) failures: u8,
    /// How often a group has refused one of its keys, and the most requests with which it commits in parts.
    pub(super) conflicts: u8,
    pub(super) step_works_max: usize,
    /// Its outcome, once its step has run it for the last time.
    pub(super) outcome: Option<Outcome>,
}

/// Whether locking each slot would make a bulk command take much longer than dividing it.
fn is_too_large_to_lock(request: &Request, admitted: &AdmittedRequest, turn: &Turn) -> bool {
    let keys = request.action.programs()[0].keys.len();
    let is_one_group = || turn.placement.is_within_group(request, admitted.target.place());
    !admitted.has_fenced_steps()
        || keys > GROUP_KEYS_MAX
        || (keys > ACROSS_GROUPS_KEYS_MAX && !is_one_group())
}

impl Work {
    pub(super) fn new(
        sender: Sender,
        request: Request,
        admitted: &AdmittedRequest,
        turn: &Turn,
    ) -> Self {
        let programs = request.action.programs();
        let mut known = BTreeSet::new();
        let keys = programs
            .iter()
            .flat_map(|it| &it.keys)
            .filter(|&key| known.insert(key))
            .cloned()
            .collect();
        let is_fenced = turn.placement.is_consistent(request.namespace)
            || admitted.sets.in_force == 1
            || admitted.has_fenced_steps();
        let locking = if is_fenced { Mode::LockFirst } else { Mode::Merging };
        let only_reads =
            request.action.is_read() && !programs.iter().any(|it| it.code.wants_wake_up);
        let is_alone = programs.iter().any(|it| StagedCopy::of_code(&it.code).is_some());
        let is_bulk = turn.has_owner_sets() && matches!(programs, [only] if only.is_bulk());
        let is_too_large_to_lock = is_bulk && is_too_large_to_lock(&request, admitted, turn);
        let is_bulk = is_too_large_to_lock || (is_bulk && !shares_steps(&programs[0]));
        let mode = match () {
            () if only_reads && matches!(sender, Sender::Client(_)) => Mode::Optimistic,
            () if !only_reads && !is_alone && may_prepare(&request, admitted, is_bulk, turn) => {
                Mode::Parts
            }
            () => locking,
        };
        let extra_timeouts = if request.timeout_ms.is_none() { EXTRA_TIMEOUTS } else { 0 };
        Self {
            sender,
            is_too_large_to_lock,
            was_blocked: false,
            patience: if extra_timeouts > 0 && turn.keeps(WideRule::Patience) {
                FAILURES_MAX
            } else {
                0
            },
            request,
            pair_bytes_max: admitted.pair_bytes_max,
            keys,
            receipt: None,
            age_ms: turn.clock.last().millis().max(turn.now.wall_ms),
            started_mono_ms: admitted.started_mono_ms,
            deadline_mono_ms: admitted.deadline_mono_ms
                + extra_timeouts * u64::from(turn.options.request_timeout_ms),
            mode,
            locking,
            is_alone: is_alone || is_bulk,
            is_bulk,
            delegations_left: super::delegation::DELEGATIONS_MAX,
            failures: 0,
            conflicts: 0,
            step_works_max: usize::MAX,
            outcome: None,
        }
    }

    /// Moves the deadline of a patient request, at most to `limit_mono_ms`. Each call of its step has a timeout of its own.
    pub(super) fn extend(&mut self, limit_mono_ms: u64, turn: &Turn) {
        let now_ms = turn.now.mono_ms;
        if self.patience > 0 && now_ms < self.deadline_mono_ms {
            let until_ms = now_ms + EXTRA_TIMEOUTS * u64::from(turn.options.request_timeout_ms);
            let limit_ms = limit_mono_ms.min(self.started_mono_ms + PATIENCE_MS_MAX);
            self.deadline_mono_ms = self.deadline_mono_ms.max(until_ms.min(limit_ms));
        }
    }

    pub(super) fn programs(&self) -> &[Program] {
        let programs = self.request.action.programs();
        if self.is_alone { &programs[..1] } else { programs }
    }

    /// The staged copy that its program gives to this key. That is its first key, so the write goes to the home.
    pub(super) fn staged_copy_for(&self, key: &Bytes) -> Option<StagedCopy> {
        StagedCopy::of_code(&self.programs()[0].code).filter(|_| self.keys[0] == key)
    }

    /// The bytes of its commands.
    pub(super) fn weight(&self) -> usize {
        self.programs().iter().map(|it| it.code.weight()).sum()
    }

    /// The terms of its step's requests. A short timeout must not keep the step from unlocking its keys.
    pub(super) fn terms(&self, turn: &Turn) -> Terms {
        let Request { namespace, r, w, timeout_ms, .. } = self.request;
        Terms {
            namespace,
            r,
            w,
            timeout_ms: timeout_ms.filter(|&it| it > turn.options.request_timeout_ms),
        }
    }

    pub(super) fn key_hash(&self, key: &[u8]) -> u64 {
        moim_core::fingerprint(key) ^ u64::from(self.request.namespace.0)
    }

    pub(super) fn client_node(&self, turn: &Turn) -> NodeId {
        if let Sender::Node(node, _) = self.sender { node } else { turn.own() }
    }

    /// Whether this is a client's request that another coordinator may have run.
    fn is_in_doubt(&self) -> bool {
        matches!(self.sender, Sender::Client(_)) && self.receipt.is_some()
    }

    pub(super) fn timeout(&self, turn: &Turn) -> Outcome {
        let waited_ms = u32::try_from(turn.now.mono_ms - self.started_mono_ms).unwrap_or(u32::MAX);
        Outcome::Failed(Failure::Timeout { node: turn.own(), waited_ms })
    }

    /// Combines the outcomes of its first programs.
    pub(super) fn outcome_of(&self, mut results: Vec<Outcome>) -> Option<Outcome> {
        match self.request.action {
            Action::Pipeline(_) if !results.is_empty() => Some(Outcome::Pipeline(results)),
            _ => results.pop(),
        }
    }
}

/// The requests that have no step.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The requests that may be able to start, in order.
    new: VecDeque<Work>,
    /// The requests that name a key of a running step, or of an earlier request in this list.
    blocked: Vec<Work>,
    /// The requests that wait for the step of another coordinator, by number.
    waiting: BTreeMap<u64, Work>,
    /// The short pipelines that wait for the last step of such pipelines, and the number of that step.
    gathered: Vec<Work>,
    pipeline_step: u64,
    /// The requests that start again at the next tick.
    failed: Vec<Work>,
    /// The hashes of the keys of running steps, and of blocked requests.
    running_keys: BTreeSet<u64>,
    blocked_keys: BTreeSet<u64>,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.new.len()
            + self.blocked.len()
            + self.waiting.len()
            + self.failed.len()
            + self.gathered.len()
    }

    /// Lets other steps use the keys that a step has named.
    pub(super) fn release(&mut self, step: &mut Step) {
        let hashes = std::mem::take(&mut step.named);
        for hash in &hashes {
            let was_running = self.running_keys.remove(hash);
            assert!(was_running, "only one running step of a coordinator names a key");
        }
        if !hashes.is_disjoint(&self.blocked_keys) {
            self.unblock();
        }
    }

    fn release_gathered(&mut self) {
        self.gathered.drain(..).rev().for_each(|work| self.new.push_front(work));
    }

    fn unblock(&mut self) {
        self.blocked_keys.clear();
        self.blocked.sort_by_key(|work| work.age_ms);
        self.blocked.drain(..).rev().for_each(|work| self.new.push_front(work));
    }
}

impl Wide {
    /// Starts a request that needs a wide step. A request for a hidden key is rejected.
    pub(crate) fn begin_wide(
        &mut self,
        job: Job,
        request: Request,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let (programs, limit) = (request.action.programs(), turn.options.updates_per_slot_max);
        let longest =
            programs.iter().flat_map(|it| &it.keys).map(Bytes::len).max().unwrap_or(0) as u64;
        let failure = match () {
            () if programs.is_empty() => Failure::BadContext,
            () if programs.len() == 1 && longest > job.admitted.pair_bytes_max => {
                Failure::TooLarge { pair_bytes: longest, limit_bytes: job.admitted.pair_bytes_max }
            }
            () if self.queue.len() >= limit => {
                Failure::Overloaded { queue: api::Queue::UpdatesPerSlot, limit: limit as u64 }
            }
            () => {
                let work = Work::new(Sender::Client(job.origin), request, &job.admitted, turn);
                return self.queue_work(work, delivery, turn);
            }
        };
        delivery.quorums_mut().finish(job.origin, Outcome::Failed(failure), turn);
    }

    /// Queues a request for a step, here or on a better coordinator.
    pub(super) fn queue_work(&mut self, mut work: Work, delivery: &mut Delivery, turn: &mut Turn) {
        work.outcome = None;
        let is_late = work.deadline_mono_ms <= turn.now.mono_ms;
        if work.is_too_large_to_lock
            && (is_late || work.mode != Mode::Parts || self.contested.needs_locks(&work, &[]))
        {
            self.reject_work(work, record_too_large(), delivery, turn);
        } else if is_late {
            let timeout = work.timeout(turn);
            self.reject_work(work, timeout, delivery, turn);
        } else if let Some(work) = self.delegate(work, turn) {
            self.queue.new.push_back(work);
        }
    }

    pub(super) fn start_wide_steps(&mut self, turn: &mut Turn) {
        let mut steps = Vec::<Step>::new();
        let previous = self.steps.get(&self.queue.pipeline_step);
        let is_gathering = previous.is_some_and(|step| step.delays_pipelines(turn));
        if !is_gathering {
            self.queue.release_gathered();
        }
        while self.steps.len() + steps.len() < STEPS_MAX + self.forgetting.len()
            && let Some(mut work) = self.queue.new.pop_front()
        {
            if work.mode == Mode::Optimistic {
                let mut step = Step::for_work(self.next_id(turn), &work, turn);
                step.add(work, &[]);
                self.add_step(step);
                continue;
            }
            let may_gather = work.may_gather(turn);
            if may_gather && is_gathering {
                self.queue.gathered.push(work);
                continue;
            }
            let hashes: Vec<u64> = work.keys.iter().map(|key| work.key_hash(key)).collect();
            if work.mode == Mode::Parts && self.contested.needs_locks(&work, &hashes) {
                work.mode = work.locking;
            }
            let open = steps.iter().rposition(|step| step.has_room_for(&work, &hashes, turn));
            let Queue { running_keys, blocked_keys, .. } = &mut self.queue;
            let is_shared = |hash| open.is_some_and(|at| steps[at].named.contains(hash));
            if hashes.iter().any(|it| {
                blocked_keys.contains(it) || (running_keys.contains(it) && !is_shared(it))
            }) {
                blocked_keys.extend(hashes);
                self.queue.blocked.push(Work { was_blocked: true, ..work });
                continue;
            }
            running_keys.extend(&hashes);
            let at = open.unwrap_or_else(|| {
                steps.push(Step::for_work(self.next_id(turn), &work, turn));
                steps.len() - 1
            });
            steps[at].add(work, &hashes);
            if may_gather {
                self.queue.pipeline_step = steps[at].number;
            }
        }
        for step in steps {
            self.add_step(step);
        }
    }

    /// Continues a request that has left its step because it could not get this key.
    pub(super) fn on_denied(
        &mut self,
        mut work: Work,
        key: &Bytes,
        denial: Denial,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        match denial {
            Denial::Busy(coordinator, keys) => {
                turn.stats.wide_conflicts += 1;
                self.delegations.note_rival(&work, key, coordinator, turn);
                if !work.keys.contains(key) && !is_hidden(key) {
                    work.keys.push(key.clone());
                }
                let Some(work) = self.delegate(work, turn) else { return };
                let number = self.next_id(turn).number;
                Self::await_unlocked(
                    work.terms(turn),
                    key,
                    keys,
                    if work.mode == Mode::Parts { u64::MAX } else { work.age_ms },
                    WideReceiver::Work(number),
                    delivery,
                    turn,
                );
                self.queue.waiting.insert(number, work);
            }
            _ if work.mode == Mode::Parts => {
                self.queue_work(Work { mode: work.locking, ..work }, delivery, turn);
            }
            // A merging step may not see the receipt.
            Denial::NoMajority if work.receipt.is_some() => {
                let timeout = work.timeout(turn);
                self.reject_work(work, timeout, delivery, turn);
            }
            Denial::NoMajority => {
                self.queue_work(
                    Work { mode: Mode::Merging, locking: Mode::Merging, ..work },
                    delivery,
                    turn,
                );
            }
            Denial::Changed if work.mode == Mode::Optimistic => {
                self.queue_work(Work { mode: work.locking, ..work }, delivery, turn);
            }
            Denial::Changed => {
                self.queue.failed.push(Work { patience: work.patience.saturating_sub(1), ..work });
            }
            Denial::Failed(failed) => self.retry_work(work, *failed, delivery, turn),
        }
    }

    /// Continues a request that has waited for the step of another coordinator.
    pub(super) fn resume_work(
        &mut self,
        number: u64,
        waited: Outcome,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        match (self.queue.waiting.remove(&number), waited) {
            (Some(work), failed @ Outcome::Failed(_)) => {
                self.retry_work(work, failed, delivery, turn);
            }
            (Some(work), _) => self.queue_work(work, delivery, turn),
            (None, _) => {}
        }
    }

    /// Retries or rejects a request that has failed without any effect.
    pub(super) fn retry_work(
        &mut self,
        mut work: Work,
        mut failed: Outcome,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        if let Outcome::Failed(failure) = &mut failed
            && !failure.is_for_want_of_room()
            && let Failure::Unavailable { intent, .. } = failure
        {
            *intent = Intent::Read;
        }
        let is_timeout =
            matches!(failed, Outcome::Failed(Failure::Timeout { .. } | Failure::Undecided { .. }));
        work.patience = work.patience.saturating_sub(1);
        work.failures = work.failures.saturating_add(u8::from(!is_timeout));
        if work.failures < FAILURES_MAX {
            self.queue.failed.push(work);
        } else {
            self.reject_work(work, failed, delivery, turn);
        }
    }

    /// Ends a request that has had no effect on this coordinator.
    pub(super) fn reject_work(
        &mut self,
        work: Work,
        failed: Outcome,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        // The other coordinator may run the request until its deadline.
        if work.is_in_doubt() && turn.now.mono_ms < work.deadline_mono_ms {
            return self.queue.failed.push(work);
        }
        let failed = match failed {
            _ if work.is_in_doubt() => work.timeout(turn),
            Outcome::Failed(_) if !work.is_alone => failed,
            error => work.outcome_of(vec![error]).expect("there is one outcome"),
        };
        self.end_work(work, failed, |op, _| WideMessage::Declined(op, None), delivery, turn);
    }

    /// Gives a client its outcome, or answers the node that has delegated the request.
    pub(super) fn end_work(
        &mut self,
        work: Work,
        outcome: Outcome,
        answer: impl FnOnce(OpId, Box<Outcome>) -> WideMessage,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        match work.sender {
            Sender::Client(origin) => delivery.quorums_mut().finish(origin, outcome, turn),
            Sender::Node(node, op) => {
                self.delegations.answer(node, op, answer(op, Box::new(outcome)), turn);
            }
        }
    }

    /// Ends the requests whose time is over, and retries those that have failed.
    pub(super) fn watch_deadlines(&mut self, delivery: &mut Delivery, turn: &mut Turn) {
        let queue = &mut self.queue;
        queue.release_gathered();
        let queued =
            queue.new.iter_mut().chain(&mut queue.blocked).chain(queue.waiting.values_mut());
        for work in queued.chain(self.steps.values_mut().flat_map(|it| &mut it.works)) {
            work.extend(self.delegations.latest_deadline(work), turn);
        }
        let is_late = |work: &Work| work.deadline_mono_ms <= turn.now.mono_ms;
        if queue.blocked.iter().any(is_late) {
            queue.unblock();
        }
        let (late, waiting): (VecDeque<_>, _) = queue.new.drain(..).partition(is_late);
        queue.new = waiting;
        let (mut due, mut unknown) = (std::mem::take(&mut queue.failed), Vec::new());
        due.extend(queue.waiting.extract_if(.., |_, work| is_late(work)).map(|(_, work)| work));
        for step in self.steps.values_mut() {
            let list = if step.may_have_committed() { &mut unknown } else { &mut due };
            list.append(&mut step.take_late(turn));
        }
        for work in late.into_iter().chain(due) {
            self.queue_work(work, delivery, turn);
        }
        for work in unknown {
            let timeout = work.timeout(turn);
            self.end_work(work, timeout, |op, _| WideMessage::Unknown(op), delivery, turn);
        }
    }
}
