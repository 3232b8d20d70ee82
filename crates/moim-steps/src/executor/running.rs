//! Runs the requests of a step on the keys that it has read.

use std::sync::Arc;

use bytes::Bytes;
use moim_commands::Refusal;
use moim_commands::program::ScriptEngine;
use moim_protocol::api::{Failure, Outcome};
use moim_protocol::outcome::outcome_of;
use moim_protocol::program::{Program, Watched};
use moim_replication::quorums::{Origin, Quorums};
use moim_state::node_state::NodeState;
use moim_state::wanted;
use moim_state::wanted::Wanted;

use super::budget::Budget;
use super::kind::{Reads, StepKind};
use super::memory::Loading;
use super::queues::Queues;
use super::step::{Step, Stop};
use super::waiter::{Task, Waiter};
use super::watch;
use crate::preview::{self, Stored, Unstored};
use crate::runner::{self, Edits, Run, Runner, Work};

/// A step runs no further program once its writes or its replies reach this many bytes.
const STEP_BYTES: u64 = 4 << 20;

/// Making and storing the object of a key takes about this many nanoseconds. A program with few keys is quick anyway.
const KEY_NS: u64 = 10_000;
const FEW_KEYS: u64 = 1_024;

fn commit_ns(keys: usize) -> u64 {
    (keys as u64).saturating_sub(FEW_KEYS) * KEY_NS
}

impl Step {
    /// Runs the next program of a request, or its update.
    fn run_one(
        &mut self,
        waiter: &mut Waiter,
        scripts: &mut dyn ScriptEngine,
        spent_ns: &mut u64,
        state: &mut NodeState,
    ) -> Run {
        let first_key = waiter.next_program().and_then(|program| program.keys.first());
        self.keys.run_in(first_key.map_or_else(|| waiter.admitted.target.key(), Bytes::as_ref));
        let work = match &waiter.task {
            Task::Lock(_, request) => {
                let run = self.run_lock_request(&Arc::clone(request), waiter, state);
                return self.unless_too_large(run, waiter);
            }
            Task::Part(_, request) => {
                let run = self.run_part_request(&Arc::clone(request), waiter, state);
                return self.unless_too_large(run, waiter);
            }
            Task::Update(update) => Work::Update(update, waiter.admitted.target.key()),
            task => match task.programs().get(waiter.results.len()) {
                Some(program) => Work::Program(program),
                None => return Run::Rejected(Outcome::Failed(Failure::BadContext)),
            },
        };
        if !state.store.pages.pager.has_computed(waiter.wanted.awaited_computations) {
            return Run::Deferred;
        }
        self.keys.limit_pairs(waiter.admitted.pair_bytes_max);
        let is_unchanged = |watched: &Watched, key: &Bytes, state: &NodeState| {
            let Some(step_key) = self.positions.get(key).map(|&at| &self.key_reads[at]) else {
                return false;
            };
            let complete = state.completeness.complete_until(step_key.target.partition);
            watch::is_unchanged(watched, step_key.held.as_ref(), complete, state)
        };
        let runner = Runner {
            rounds: self.rounds,
            // The group waits for this step, so the other half of the timeout is left for its queue.
            has_time: waiter.admitted.waited_ms(state.now.mono_ms)
                < state.options.request_timeout_ms / 2,
            may_use_background: true,
            ..Runner::new(state.now.wall_ms, Edits::Joined)
        };
        let run =
            runner.run(work, (&mut self.keys, &mut waiter.wanted), &is_unchanged, scripts, state);
        *spent_ns += self.keys.spent_ns();
        if let StepKind::Fenced(fenced) = &mut self.kind {
            if waiter.next_program().is_some_and(Program::has_script) {
                // The server pings the peers while a script runs, but not during its commit. A
                // script need not declare its keys, so all keys of the step count.
                fenced.work_ns = fenced.work_ns.max(commit_ns(self.key_reads.len()));
            } else {
                let keys = waiter.next_program().map_or(0, |it| it.keys.len());
                fenced.work_ns += self.keys.spent_ns() + commit_ns(keys);
            }
        }
        self.unless_too_large(run, waiter)
    }

    fn unless_too_large(&self, run: Run, waiter: &mut Waiter) -> Run {
        if !matches!(run, Run::Omitted) || self.has_results || !self.keys.wanted().is_empty() {
            return run;
        }
        // The values of other requests may have taken the memory. Otherwise the next step would not have more.
        waiter.needs_all_memory = self.memory.has_several;
        if waiter.needs_all_memory { run } else { Run::Rejected(outcome_of(Refusal::Omitted)) }
    }

    /// Whether the next requests may run while this one waits for a quorum read of its undeclared keys.
    fn may_yield(&self, waiter: &Waiter) -> bool {
        self.kind.fenced().is_some_and(|it| it.reading == Reads::Majority)
            && self.rounds == 1
            && !waiter.has_yielded
            && waiter.results.is_empty()
            && waiter.wanted.is_empty()
    }

    fn is_full(&self) -> bool {
        self.keys.written_bytes().max(self.reply_bytes) >= STEP_BYTES
    }

    /// Runs a request as far as the step allows. Returns why the step stops here, if it does.
    fn run_waiter(
        &mut self,
        waiter: &mut Waiter,
        scripts: &mut dyn ScriptEngine,
        budget: &mut Budget,
        state: &mut NodeState,
    ) -> Option<Stop> {
        while waiter.results.is_empty() || waiter.has_more() {
            let is_script = waiter.next_program().is_some_and(Program::has_script);
            if budget.is_spent(is_script) || self.is_full() {
                let has_time = state.now.mono_ms < self.until_mono_ms && !self.is_full();
                return Some(if self.has_results && !has_time { Stop::Full } else { Stop::Pause });
            }
            let ran = match self.load_wanted(waiter, budget, state) {
                Loading::Done => self.run_one(waiter, scripts, budget.spent_ns(is_script), state),
                Loading::Stopped(stop) => return Some(stop),
                Loading::TooLarge => {
                    Run::Rejected(outcome_of(wanted::too_large(state.options.step_bytes_max)))
                }
            };
            match ran {
                Run::Done(outcome) | Run::Rejected(outcome) => {
                    self.reply_bytes += runner::reply_bytes(&outcome);
                    if let Some(program) = waiter.next_program().filter(|_| waiter.admitted.is_use)
                    {
                        state.limits.count_program(self.queue.0, program, &self.keys);
                    }
                    if waiter.results.is_empty() {
                        waiter.results.reserve_exact(waiter.programs().len().max(1));
                    }
                    waiter.results.push(outcome);
                    waiter.wanted = Wanted::default();
                    (self.has_results, self.rounds) = (true, 0);
                }
                Run::Load(keys) => {
                    for key in &keys {
                        self.want(key, state);
                    }
                    self.rounds += 1;
                    preview::offer(
                        &mut self.keys,
                        self.rounds,
                        self.queue.0,
                        Stored::AllKeys,
                        Unstored::default,
                        state,
                    );
                    return Some(Stop::Read);
                }
                // A pipeline returns the results that it has, and any other request is parked.
                Run::Locked => {
                    self.rounds = 0;
                    break;
                }
                Run::Omitted if waiter.wanted.add_run(&self.keys) => {}
                Run::Deferred if !self.has_results => {
                    self.loads.deferred_mono_ms.get_or_insert(state.now.mono_ms);
                    return Some(Stop::Pause);
                }
                Run::Omitted | Run::Deferred => return Some(Stop::Full),
            }
        }
        None
    }
}

impl Queues {
    pub(super) fn run_pending(
        &mut self,
        step: &mut Step,
        scripts: &mut dyn ScriptEngine,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) -> Option<Stop> {
        self.show_parked(step);
        if let StepKind::Fenced(fenced) = &mut step.kind {
            fenced.note_run(state);
        }
        step.show_locks(state);
        step.pass_deadlines(state);
        // The first requests have found undeclared keys, which one read can fetch together.
        let mut yielded = 0;
        while let Some(mut waiter) = step.pending.remove(yielded) {
            if waiter.results.is_empty()
                && let Some(timeout) = waiter.timeout(state)
            {
                self.answer_waiter(waiter, Outcome::Failed(timeout), quorums, state);
                continue;
            }
            if waiter.results.is_empty()
                && let Some(failed) = step.lack_of_time(&waiter, state)
            {
                step.note_rejection();
                self.answer_waiter(waiter, failed, quorums, state);
                continue;
            }
            let stop = step.run_waiter(&mut waiter, scripts, &mut self.budget, state);
            if let (Task::Program(program), [outcome]) = (&waiter.task, &waiter.results[..]) {
                let node = match &waiter.origin {
                    Origin::Forwarded(node, _) => *node,
                    Origin::Fenced(ticket) => ticket.id.origin.0,
                    _ => state.own(),
                };
                self.wake_ups.note((node, step.queue.0), program, outcome, state);
            }
            if waiter.results.is_empty() && stop.is_none() {
                self.park(step, waiter, quorums, state);
            } else if matches!(stop, Some(Stop::Read)) && step.may_yield(&waiter) {
                (waiter.has_yielded, step.rounds) = (true, 0);
                step.pending.insert(yielded, waiter);
                yielded += 1;
                continue;
            } else if waiter.results.is_empty() || matches!(stop, Some(Stop::Read)) {
                step.pending.push_front(waiter);
            } else if step.keys.has_edits() {
                step.ran.push(waiter);
            } else if let StepKind::Fenced(fenced) = &mut step.kind {
                fenced.before_edits += 1;
                step.ran.push(waiter);
            } else {
                // The request has seen only stored data, so it need not wait for the writes of
                // later requests.
                let outcome = waiter.take_outcome();
                self.answer_waiter(waiter, outcome, quorums, state);
            }
            if let Some(Stop::Full) = stop {
                step.postponed = std::mem::take(&mut step.pending);
            }
            if stop.is_some() {
                return stop;
            }
        }
        (yielded > 0).then_some(Stop::Read)
    }
}
