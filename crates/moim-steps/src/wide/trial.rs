//! Runs the programs of a wide step on the keys that it has read.
//!
//! A program that meets an unread key sees it as missing, and its writes stay visible to the next programs. So fifty
//! pops find fifty different jobs in one run. The step then locks all new keys, and runs all programs again. Only a run
//! that has lacked nothing counts.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::program::{ProgramResult, ScriptEngine};
use moim_commands::{Held, Keys, NewValue, Refusal, Rules, Value};
use moim_core::NodeId;
use moim_core::object::Context;
use moim_protocol::api::Outcome;
use moim_protocol::consistent::fencing_number;
use moim_protocol::outcome::outcome_of;
use moim_protocol::program::{Program, Watched};
use moim_protocol::rule::WideRule;
use moim_protocol::wire::submission::{decode_outcome, encode_outcome};
use moim_state::locks::hidden_edit;
use moim_state::node_state::wake_ups::has_elements;
use moim_state::node_state::{NodeState, long_work};
use moim_state::wanted::{self, Wanted};

use super::requests::Cx;
use super::state::Wide;
use super::step::{STEP_BYTES, Step};
use super::transaction::Phase;
use super::work::{Mode, Work};
use crate::executor::is_unchanged;
use crate::preview::{self, Stored, Unstored};
use crate::runner::{self, Edits, Run, Runner};

/// After this many rounds of locks, a step commits its first programs if they lack nothing.
const BATCH_ROUNDS_MAX: u32 = 6;

/// A wide step may take this many times the rounds of other steps. Its node can preview only some keys, and it delays only
/// the requests for its own keys.
const ROUNDS_FACTOR: u32 = 10;

/// It may take any number of rounds in its first so many milliseconds.
const DISCOVERY_MS: u64 = 30_000;

/// A run starts no further program after this much work, in nanoseconds.
const RUN_NS_MAX: u64 = 50_000_000;

/// How long a receipt stays after the deadline of its request, in milliseconds.
const RECEIPT_MS: u64 = 120_000;

/// One run of a step's programs.
#[derive(Debug, Default)]
struct Trial {
    keys: Keys,
    now_ms: u64,
    /// The most programs to run, the number that have run, and the number before the first one that has lacked anything.
    limit: usize,
    programs: usize,
    complete: Option<usize>,
    spent_ns: u64,
    reply_bytes: u64,
    unread: BTreeSet<Bytes>,
    stubs: BTreeSet<Bytes>,
    /// A key that the current request needs, and that the step cannot get.
    denied: Option<Bytes>,
    /// The outcome of a program that has met a limit of the whole step.
    rejection: Option<Outcome>,
    awaited: Vec<(Bytes, NodeId)>,
}

impl Trial {
    fn is_full(&self) -> bool {
        self.programs >= self.limit
            || self.spent_ns >= RUN_NS_MAX
            || self.keys.written_bytes().max(self.reply_bytes) >= STEP_BYTES as u64
    }
}

impl Step {
    fn has_time_for_rounds(&self, state: &NodeState) -> bool {
        state.now.mono_ms < self.txn.started_mono_ms + DISCOVERY_MS
    }

    fn new_trial(&mut self, limit: usize, state: &NodeState) -> Trial {
        let reads_before_writes = !self.skips_loads();
        let across_slots = |rules| {
            let limits = state.options.size_limits();
            let rules =
                Rules { slot: None, limits, reads_before_writes, renames_pages: false, ..rules };
            if self.mode() == Mode::Merging { runner::for_merging(rules) } else { rules }
        };
        let mut keys = runner::new_keys(
            (self.txn.terms.namespace, &[]),
            self.has_first_owners,
            across_slots,
            state,
        );
        let usual = state.placement.usual_voting(self.txn.terms.namespace);
        if let Some(lane) = state.private_lane(self.txn.terms.voting, usual, !self.txn.number) {
            keys = keys.with_id_lane(lane);
        }
        // In the last round the runner rejects a program that meets unread keys, so its writes must be undone.
        if self.rounds <= ROUNDS_FACTOR * runner::ROUNDS_MAX || self.has_time_for_rounds(state) {
            keys = keys.for_trial();
        }
        preview::offer(
            &mut keys,
            self.rounds,
            self.txn.terms.namespace,
            Stored::SomeKeys,
            Unstored::default,
            state,
        );
        for (key, read) in &self.keys {
            keys.load(key.clone(), read.held.clone());
        }
        self.runs += 1;
        let now_ms = *self.now_ms.get_or_insert_with(|| {
            if self.is_consistent { self.begun.millis() } else { state.now.wall_ms }
        });
        Trial { keys, now_ms, limit, ..Trial::default() }
    }

    /// Runs the programs of a request. Returns `None` if the trial has no room for the first one.
    fn run_work(
        &self,
        work: &Work,
        trial: &mut Trial,
        scripts: &mut dyn ScriptEngine,
        state: &mut NodeState,
    ) -> Option<Outcome> {
        if let Some(Held::Value(receipt)) =
            work.receipt.as_ref().and_then(|key| trial.keys.stored(key))
        {
            return Some(
                decode_outcome(receipt.bytes.clone()).unwrap_or_else(|_| work.timeout(state)),
            );
        }
        if work.may_miss_receipt(state) {
            return Some(work.timeout(state));
        }
        trial.keys.limit_pairs(work.pair_bytes_max);
        let mut results = Vec::new();
        while let Some(program) =
            runner::next_program(work.programs(), &results).filter(|_| !trial.is_full())
        {
            let outcome = self.run_program(program, trial, scripts, state).unwrap_or_else(|| {
                trial.complete.get_or_insert(trial.programs);
                Outcome::Ran(ProgramResult::WatchedKeyChanged)
            });
            if program.code.wants_wake_up && !has_elements(&outcome) {
                trial
                    .awaited
                    .extend(program.keys.iter().map(|key| (key.clone(), work.client_node(state))));
            }
            trial.programs += 1;
            trial.reply_bytes += runner::reply_bytes(&outcome);
            results.push(outcome);
        }
        let outcome = work.outcome_of(results)?;
        if let Some(key) =
            work.receipt.clone().filter(|_| trial.complete.is_none() && state.keeps(WideRule::Once))
        {
            let expires_ms = trial.now_ms
                + work.deadline_mono_ms.saturating_sub(self.txn.started_mono_ms)
                + RECEIPT_MS;
            trial.keys.begin(trial.now_ms);
            trial.keys.apply(hidden_edit(
                key,
                NewValue::String(Value::new(encode_outcome(&outcome), expires_ms)),
            ));
            trial.keys.end().expect("an unchecked write cannot be refused");
        }
        Some(outcome)
    }

    /// Returns the outcome of a program, or notes in the trial what the program lacks.
    fn run_program(
        &self,
        program: &Program,
        trial: &mut Trial,
        scripts: &mut dyn ScriptEngine,
        state: &mut NodeState,
    ) -> Option<Outcome> {
        if self.is_consistent {
            trial.keys.set_fencing_number(fencing_number(self.begun) + trial.programs as u64);
        }
        let runner = Runner {
            rounds: (self.rounds - 1) / ROUNDS_FACTOR,
            has_time: self.has_time_for_rounds(state),
            ..Runner::new(trial.now_ms, Edits::Joined)
        };
        let run = runner.run(
            runner::Work::Program(program),
            (&mut trial.keys, &mut Wanted::default()),
            &|watched, key, state| self.is_unchanged(watched, key, state),
            scripts,
            state,
        );
        trial.spent_ns += trial.keys.spent_ns();
        trial.stubs.extend(trial.keys.wanted().keys().cloned());
        match run {
            Run::Done(outcome) | Run::Rejected(outcome) => return Some(outcome),
            Run::Load(_) if self.rounds > 1 && !state.keeps(WideRule::RunAgain) => {
                return Some(Outcome::Ran(ProgramResult::of("$-1\r\n")));
            }
            Run::Load(unread) => {
                trial.denied = trial
                    .denied
                    .take()
                    .or_else(|| unread.iter().find(|it| self.denied.contains_key(*it)).cloned());
                trial.unread.extend(unread);
            }
            Run::Omitted if trial.keys.wanted().is_empty() => {
                trial.rejection = Some(outcome_of(Refusal::Omitted));
            }
            Run::Omitted | Run::Deferred | Run::Locked => {}
        }
        None
    }

    fn is_unchanged(&self, watched: &Watched, key: &[u8], state: &NodeState) -> bool {
        let Some(read) = self.keys.get(key) else { return false };
        if self.is_consistent {
            matches!(watched.context, Some(Context::Lww(seen)) if read.last_change <= seen)
        } else {
            is_unchanged(watched, read.header.as_ref(), read.complete, state)
        }
    }
}

impl Wide {
    /// Runs a step's programs, and starts the phase that their results need.
    pub(super) fn run_wide_step(
        &mut self,
        step: &mut Step,
        scripts: &mut dyn ScriptEngine,
        cx: &mut Cx<'_>,
    ) {
        if cx
            .state
            .announces_long_work(long_work::stall_ms(2 * (step.keys.len() + step.freed_keys), 0))
        {
            return self.pause(step, cx.state);
        }
        if let Some(keys) = step.edited.take() {
            return self.begin_commit(step, *keys, Vec::new(), 1, cx);
        }
        let Some(mut trial) = self.run_trial(step, usize::MAX, scripts, cx) else {
            return;
        };
        if let Some(complete @ 1..) = trial.complete
            && (step.rounds >= BATCH_ROUNDS_MAX || trial.rejection.is_some())
        {
            let Some(shorter) = self.run_trial(step, complete, scripts, cx) else {
                return;
            };
            trial = shorter;
        }
        let limit_bytes = cx.state.options.step_bytes_max;
        if !trial.stubs.is_empty() && step.large_bytes(&trial.stubs) > limit_bytes {
            trial.rejection = Some(outcome_of(wanted::too_large(limit_bytes)));
        }
        if let Some(rejection) = trial.rejection {
            return self.reject_step(step, rejection, cx);
        }
        if trial.complete.is_some() {
            if self.return_for_elements(step, &trial.stubs, cx) {
                return;
            }
            trial.stubs.iter().for_each(|key| step.want_elements(key, cx.state));
            if !trial.unread.is_empty() {
                step.unlocked = trial.unread;
                step.txn.enter(Phase::Starting);
            }
            return self.await_pages(step, cx.state);
        }
        for work in step.works.extract_if(.., |work| work.outcome.is_none()).collect::<Vec<_>>() {
            self.queue_work(work, cx);
        }
        if self.needs_spare_home(step, cx.state) {
            return self.cancel(step, cx);
        }
        if step.is_bulk() && step.mode() == Mode::Parts && trial.awaited.is_empty() {
            step.edited = Some(Box::new(trial.keys));
            return self.pause(step, cx.state);
        }
        if step.mode() != Mode::Optimistic {
            return self.begin_commit(step, trial.keys, trial.awaited, trial.programs, cx);
        }
        step.begin_verification(cx.state);
    }

    /// Runs at most `limit` programs. Returns `None` if a request has had to leave the step.
    fn run_trial(
        &mut self,
        step: &mut Step,
        limit: usize,
        scripts: &mut dyn ScriptEngine,
        cx: &mut Cx<'_>,
    ) -> Option<Trial> {
        let (mut trial, mut is_valid) = (step.new_trial(limit, cx.state), true);
        for mut work in std::mem::take(&mut step.works) {
            work.outcome = step.run_work(&work, &mut trial, scripts, cx.state);
            if let Some(key) = trial.denied.take() {
                is_valid = false;
                self.on_denied(work, &key, step.denied[&key].clone(), cx);
            } else {
                step.works.push(work);
            }
        }
        is_valid.then_some(trial)
    }
}
