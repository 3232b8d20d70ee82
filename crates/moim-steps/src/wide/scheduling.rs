//! Takes each request across slots into a step, and then answers or retries it.

use std::collections::VecDeque;

use bytes::Bytes;
use moim_core::hidden::{Hidden, is_hidden};
use moim_core::ring::Slot;
use moim_protocol::api::{self, Failure, Intent, Outcome, Request};
use moim_protocol::message::OpId;
use moim_protocol::message::wide::{Delegation, WideMessage};
use moim_protocol::route::{Reason, Refusal, Route, Voting};
use moim_replication::quorums::{Job, WideReceiver};
use moim_state::admitted::AdmittedRequest;
use moim_state::locks::key_with_id;
use moim_state::node_state::NodeState;

use super::delegation::{POLL_MS, Sent, deadline_at};
use super::queue::Queue;
use super::requests::{Cx, Denial};
use super::state::Wide;
use super::step::Step;
use super::work::{FAILURES_MAX, Mode, Sender, Work};

/// The most wide steps that one node runs at once.
const STEPS_MAX: usize = 1_024;

/// A request with more bytes of commands is not delegated.
const DELEGATED_BYTES_MAX: usize = 1 << 20;

impl Wide {
    /// Starts a request that needs a wide step. A request for a hidden key is rejected.
    pub(crate) fn begin_wide(
        &mut self,
        job: Job,
        request: Request,
        refused: Option<Reason>,
        cx: &mut Cx<'_>,
    ) {
        let (programs, limit) = (request.action.programs(), cx.state.options.updates_per_slot_max);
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
            () if !request.action.is_read()
                && let Some(failure) = lack_of_regions(&job.admitted, cx.state) =>
            {
                failure
            }
            () => {
                let sender = Sender::Client(job.origin);
                let work = Work::new(sender, request, &job.admitted, refused, cx.state);
                cx.state.routes.add(work.route, 1);
                return self.queue_work(work, cx);
            }
        };
        cx.delivery.quorums_mut().finish(job.origin, Outcome::Failed(failure), cx.state);
    }

    /// Queues a request for a step, here or on a better coordinator.
    pub(super) fn queue_work(&mut self, mut work: Work, cx: &mut Cx<'_>) {
        work.outcome = None;
        if work.deadline_mono_ms <= cx.state.now.mono_ms {
            let timeout = work.timeout(cx.state);
            self.reject_work(work, timeout, cx);
        } else if let Some(refusal) = work.refusal_to_lock() {
            self.reject_work(work, refusal, cx);
        } else if self.should_return(&work, cx.state) {
            self.return_work(work, cx);
        } else if let Some(work) = self.delegate(work, cx.state) {
            self.queue.new.push_back(work);
        }
    }

    /// Queues a request for its next route.
    pub(super) fn queue_refused(&mut self, mut work: Work, refusal: Refusal, cx: &mut Cx<'_>) {
        work.reroute(refusal, cx.state);
        self.queue_work(work, cx);
    }

    pub(super) fn start_wide_steps(&mut self, state: &mut NodeState) {
        let mut steps = Vec::<Step>::new();
        let is_gathering = self.is_gathering(state);
        if !is_gathering {
            self.queue.release_gathered();
        }
        while self.running() + steps.len() < STEPS_MAX
            && let Some(mut work) = self.queue.new.pop_front()
        {
            if work.mode() == Mode::Optimistic {
                let mut step = Step::for_work(self.next_id(state), &work, state);
                step.add(work, &[]);
                self.add_step(step);
                continue;
            }
            let may_gather = work.may_gather(state);
            if may_gather && is_gathering {
                self.queue.gathered.push(work);
                continue;
            }
            let hashes: Vec<u64> = work.keys.iter().map(|key| work.key_hash(key)).collect();
            if work.mode() == Mode::Parts && self.contested.needs_locks(&work, &hashes) {
                work.lock_all_keys(state);
            }
            let open = steps.iter().rposition(|step| step.has_room_for(&work, &hashes, state));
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
                steps.push(Step::for_work(self.next_id(state), &work, state));
                steps.len() - 1
            });
            steps[at].add(work, &hashes);
            if may_gather && !self.gathering.running.contains(&steps[at].txn.number) {
                self.gathering.running.push(steps[at].txn.number);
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
        cx: &mut Cx<'_>,
    ) {
        match denial {
            Denial::Busy(coordinator, keys) => {
                cx.state.stats.wide_conflicts += 1;
                self.delegations.note_rival(&work, key, coordinator, cx.state);
                if !work.keys.contains(key) && !is_hidden(key) {
                    work.keys.push(key.clone());
                }
                let Some(work) = self.delegate(work, cx.state) else { return };
                let number = self.next_id(cx.state).number;
                let age_ms = if work.mode() == Mode::Parts { u64::MAX } else { work.age_ms };
                let receiver = WideReceiver::Work(number);
                work.terms(cx.state).await_unlocked(key, keys, age_ms, receiver, cx);
                self.queue.waiting.insert(number, work);
            }
            // Fewer reads meet fewer changes.
            Denial::Changed
                if work.route == Route::Reread
                    && work.may_return()
                    && !work.is_short_pipeline() =>
            {
                work.shorten();
                self.queue_work(work, cx);
            }
            Denial::Changed if matches!(work.route, Route::Reread | Route::Parts) => {
                self.queue_refused(work, Refusal::NeedsLocks(Reason::Conflict), cx);
            }
            _ if work.mode() == Mode::Parts => {
                self.queue_refused(work, Refusal::NeedsLocks(Reason::Owners), cx);
            }
            // A merging step may not see the receipt.
            Denial::NoMajority if work.receipt.is_some() => {
                let timeout = work.timeout(cx.state);
                self.reject_work(work, timeout, cx);
            }
            Denial::NoMajority => self.queue_refused(work, Refusal::NoMajority, cx),
            Denial::Changed => {
                self.queue.failed.push(Work { patience: work.patience.saturating_sub(1), ..work });
            }
            Denial::Failed(failed) => self.retry_work(work, *failed, cx),
        }
    }

    /// Continues a request that has waited for the step of another coordinator.
    pub(super) fn resume_work(&mut self, number: u64, waited: Outcome, cx: &mut Cx<'_>) {
        match (self.queue.waiting.remove(&number), waited) {
            (Some(work), failed @ Outcome::Failed(_)) => self.retry_work(work, failed, cx),
            (Some(work), _) => self.queue_work(work, cx),
            (None, _) => {}
        }
    }

    /// Retries or rejects a request that has failed without any effect.
    fn retry_work(&mut self, mut work: Work, mut failed: Outcome, cx: &mut Cx<'_>) {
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
        if work.failures < FAILURES_MAX && !is_known_split(&failed, cx.state) {
            self.queue.failed.push(work);
        } else {
            self.reject_work(work, failed, cx);
        }
    }

    /// Ends a request that has had no effect on this coordinator.
    pub(super) fn reject_work(&mut self, work: Work, failed: Outcome, cx: &mut Cx<'_>) {
        // The other coordinator may run the request until its deadline.
        if work.is_in_doubt() && cx.state.now.mono_ms < work.deadline_mono_ms {
            return self.queue.failed.push(work);
        }
        let failed = match failed {
            _ if work.is_in_doubt() => work.timeout(cx.state),
            Outcome::Failed(_) if !work.is_alone => failed,
            error => work.outcome_of(vec![error]).expect("there is one outcome"),
        };
        self.end_work(work, failed, |op, _| WideMessage::Declined(op, None), cx);
    }

    /// Gives a client its outcome, or answers the node that has delegated the request.
    pub(super) fn end_work(
        &mut self,
        work: Work,
        outcome: Outcome,
        answer: impl FnOnce(OpId, Box<Outcome>) -> WideMessage,
        cx: &mut Cx<'_>,
    ) {
        match work.sender {
            Sender::Client(origin) => cx.delivery.quorums_mut().finish(origin, outcome, cx.state),
            Sender::Node(node, op) => {
                self.delegations.answer(node, op, answer(op, Box::new(outcome)), cx.state);
            }
        }
    }

    /// Ends the requests whose time is over, and retries those that have failed.
    pub(super) fn watch_deadlines(&mut self, cx: &mut Cx<'_>) {
        let queue = &mut self.queue;
        queue.release_gathered();
        let queued =
            queue.new.iter_mut().chain(&mut queue.blocked).chain(queue.waiting.values_mut());
        for work in queued.chain(self.steps.values_mut().flat_map(|it| &mut it.works)) {
            work.extend(self.delegations.latest_deadline(work), cx.state);
        }
        let is_late = |work: &Work| work.deadline_mono_ms <= cx.state.now.mono_ms;
        if queue.blocked.iter().any(is_late) {
            queue.unblock();
        }
        let (late, waiting): (VecDeque<_>, _) = queue.new.drain(..).partition(is_late);
        queue.new = waiting;
        let (mut due, mut unknown) = (std::mem::take(&mut queue.failed), Vec::new());
        due.extend(queue.waiting.extract_if(.., |_, work| is_late(work)).map(|(_, work)| work));
        for step in self.steps.values_mut() {
            let list = if step.may_have_committed() { &mut unknown } else { &mut due };
            list.append(&mut step.take_late(cx.state));
        }
        for work in late.into_iter().chain(due) {
            self.queue_work(work, cx);
        }
        for work in unknown {
            let timeout = work.timeout(cx.state);
            self.end_work(work, timeout, |op, _| WideMessage::Unknown(op), cx);
        }
    }

    /// Gives the requests their outcomes, or a timeout if the step is not known to be done.
    pub(super) fn answer_works(&mut self, step: &mut Step, is_done: bool, cx: &mut Cx<'_>) {
        for mut work in std::mem::take(&mut step.works) {
            if is_done && let Some(mut outcome) = work.outcome.take() {
                cx.state.publish_ticketed(&mut outcome);
                self.end_work(work, outcome, WideMessage::Done, cx);
            } else {
                let timeout = work.timeout(cx.state);
                self.end_work(work, timeout, |op, _| WideMessage::Unknown(op), cx);
            }
        }
    }

    /// Answers the remaining requests of a step, and lets other steps use its keys.
    pub(super) fn end_step(&mut self, step: &mut Step, is_done: bool, cx: &mut Cx<'_>) {
        self.answer_works(step, is_done, cx);
        self.queue.release(step);
    }

    /// Passes a request on if a better coordinator is known. Otherwise returns it.
    fn delegate(&mut self, mut work: Work, state: &mut NodeState) -> Option<Work> {
        let may_leave = matches!(work.mode(), Mode::Parts | Mode::LockFirst)
            && work.delegations_left > 0
            && !work.is_alone
            && !work.is_short_pipeline();
        let coordinator = self.delegations.coordinator_of(&work, state);
        let Some(coordinator) =
            coordinator.filter(|_| may_leave && work.weight() <= DELEGATED_BYTES_MAX)
        else {
            return Some(work);
        };
        if let Sender::Node(node, op) = work.sender {
            self.delegations.answer(node, op, WideMessage::Declined(op, Some(coordinator)), state);
            return None;
        }
        let receipt = key_with_id(
            Hidden::Receipt,
            work.terms(state).region(state),
            Slot::of_key(&work.keys[0]),
            self.next_id(state),
        );
        let op = state.next_op();
        let delegation = Delegation {
            request: work.request.clone(),
            receipt: work.receipt.insert(receipt).clone(),
            pair_bytes_max: work.pair_bytes_max,
            age_ms: work.age_ms,
            deadline: deadline_at(coordinator, &work, state),
        };
        work.delegations_left -= 1;
        state.stats.wide_delegations += 1;
        state.send_wide(coordinator, WideMessage::Delegate(op, Box::new(delegation)));
        self.delegations
            .sent
            .insert(op, Sent { work, coordinator, poll_mono_ms: state.now.mono_ms + POLL_MS });
        None
    }
}

/// Whether several owners have been away for so long that a retry would only delay the error.
fn is_known_split(failed: &Outcome, state: &NodeState) -> bool {
    let Outcome::Failed(Failure::Unavailable { missing, .. }) = failed else { return false };
    let since_ms = state.now.mono_ms.saturating_sub(state.options.silence_ms.into());
    let is_away = |node| !state.can_ask(node) && state.link_changed_mono_ms(node) < Some(since_ms);
    missing.iter().filter(|it| is_away(it.0)).count() > 1
}

/// The failure of a regional step whose write level needs a region that is cut off. Its locks stay
/// in this region, so it would fail only after its commit.
fn lack_of_regions(admitted: &AdmittedRequest, state: &NodeState) -> Option<Failure> {
    let AdmittedRequest { owners, sets, centres, w, .. } = admitted;
    let is_cut_off = |owner| {
        !state.can_ask(owner)
            && state.remote_region_of(owner).is_some_and(|it| {
                !state.members_in(it).into_iter().any(|member| state.can_ask(member))
            })
    };
    if admitted.voting != Voting::Regional
        || sets.is_reached(*w, centres, owners, |it| !is_cut_off(it))
    {
        return None;
    }
    let missing = owners.iter().filter(|&&it| is_cut_off(it)).map(|&it| (it, state.why_not(it)));
    Some(Failure::Unavailable {
        intent: Intent::Read,
        level: *w,
        needed: admitted.needs_w(),
        got: 0,
        missing: missing.collect(),
    })
}
