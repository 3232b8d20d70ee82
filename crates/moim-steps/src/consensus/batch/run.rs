//! Runs the requests of a batch, each at most once.
//!
//! The outcome of every request that could have written is logged with the request's id, even if it wrote nothing.
//! Otherwise a late copy of a `SET NX` that had failed could take the lock. An entry's time is at least the stamps of its
//! requests, so the leader searches only the entries since a request's stamp.

use std::sync::Arc;

use bytes::Bytes;
use moim_commands::events::{Class, events_of_set};
use moim_commands::program::ScriptEngine;
use moim_commands::{Edit, Keys, NewValue, Refusal, Rules, Value};
use moim_core::object::paged::Allowance;
use moim_core::object::{Context as VersionContext, Draft, Header, Object};
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Expiry, Failure, NotReady, Outcome, Request};
use moim_protocol::consensus::{Answer, Reply};
use moim_protocol::consistent::{Operation, Precondition, Watch, fencing_number};
use moim_protocol::namespace::{Namespace, PAIR_BYTES_MAX};
use moim_protocol::outcome::outcome_of;
use moim_protocol::program::{Program, Watched};
use moim_protocol::rule::Rule;
use moim_protocol::wire::submission::{decode_outcome, encode_outcome};
use moim_state::locks::{LockReply, LockRequest, Verb};
use moim_state::node_state::NodeState;
use moim_state::wanted::Wanted;

use super::Batch;
use crate::consensus::log::Log;
use crate::consensus::requests::Waiter;
use crate::consensus::shared::Context;
use crate::consensus::voters::Voters;
use crate::consensus::watch;
use crate::preview::{self, Stored};
use crate::runner::{self, Edits, Run, Runner, Work};

/// A longer outcome is logged only if its request has changed a key, because it may then be the only copy of popped
/// elements. If a request without a logged outcome is repeated, the client learns only that the outcome is unknown.
const LOGGED_OUTCOME_BYTES_MAX: usize = 1 << 20;

/// A program leaves its batch at most this often to wait for a page. Its further reads block.
const DEFERRALS_MAX: u32 = 4;

/// The surroundings in which a request runs.
struct Scope<'a> {
    waiter: &'a Waiter,
    request: &'a Request,
    log: &'a Log,
    voters: &'a Voters,
}

impl Batch {
    /// Runs a request, or puts it back if it has to wait for keys. If it lacks elements, it leaves the batch.
    pub(super) fn run_request(
        &mut self,
        mut waiter: Waiter,
        log: &Log,
        voters: &Voters,
        scripts: &mut dyn ScriptEngine,
        cx: &mut Context<'_>,
    ) {
        let Some(request) = waiter.submission.request.as_ref().map(Arc::clone) else {
            return self
                .answers
                .push((waiter, Answer::Done(self.time, Reply::Current(cx.state.own()))));
        };
        if let Some(watch) = request.action.watch() {
            return self.run_watch(waiter, &request.key, watch, log, cx.state);
        }
        if !waiter.wanted.is_empty() || waiter.wanted.deferrals > 0 {
            self.wanted = std::mem::take(&mut waiter.wanted);
        }
        if self.results.is_empty() {
            let earlier = self.earlier_answer(&waiter, log, cx.state);
            if earlier.is_some() {
                self.wanted = Wanted::default();
            }
            match earlier {
                None => {}
                Some(answer @ Answer::Done(..)) => {
                    return self.answers.push((Waiter { was_proposed: true, ..waiter }, answer));
                }
                Some(answer) => return waiter.refuse(answer, cx.state),
            }
        }
        let (scope, changes) =
            (Scope { waiter: &waiter, request: &request, log, voters }, self.changes.len());
        let Some(reply) = self.reply_to(&scope, scripts, cx) else {
            if std::mem::take(&mut self.locks.is_met) {
                return self.park(waiter, cx.state);
            }
            if self.lacks_elements() {
                return self.leave_to_load(Some(waiter), cx.state);
            }
            return self.pending.push_front(waiter);
        };
        (self.rounds, self.wanted) = (0, Wanted::default());
        if let (Reply::Outcome(outcome), false) = (&reply, waiter.is_read())
            && (self.changes.len() > changes || cx.state.keeps(Rule::AllOutcomesLogged))
        {
            let encoded = Some(encode_outcome(outcome))
                .filter(|it| it.len() <= LOGGED_OUTCOME_BYTES_MAX || self.changes.len() > changes);
            self.replies.insert(waiter.submission.id, encoded.unwrap_or_default());
            if self.time == self.base.time || self.time < waiter.submission.stamp {
                self.stamp(cx.state);
            }
        }
        self.answers.push((waiter, Answer::Done(self.time, reply)));
    }

    /// Sets a request aside that has met a lock. A read with a token goes to the leader.
    fn park(&mut self, waiter: Waiter, state: &mut NodeState) {
        (self.rounds, self.wanted) = (0, Wanted::default());
        let waited_ms =
            waiter.submission.budget_ms.saturating_sub(state.budget_ms(waiter.asker.until_mono_ms));
        let needs_more_time = |it: &Request| {
            it.is_patient(&state.options)
                && state.needs_more_time(it.namespace, Slot::of_key(&it.key), waited_ms)
        };
        if self.is_local {
            waiter.refuse(Answer::Refused, state);
        } else if waiter.submission.request.as_deref().is_some_and(needs_more_time) {
            waiter.refuse(Answer::Locked, state);
        } else {
            self.locks.parked.push(waiter);
        }
    }

    /// The answer to a request that must not run, because it has run already or might have.
    fn earlier_answer(&self, waiter: &Waiter, log: &Log, state: &NodeState) -> Option<Answer> {
        let (id, stamp) = (waiter.submission.id, waiter.submission.stamp);
        if waiter.asker.until_mono_ms <= state.now.mono_ms {
            return Some(Answer::Refused);
        }
        if waiter.is_read() {
            return None;
        }
        let logged = self.replies.get(&id).or_else(|| log.outcome_of(id, stamp));
        if let Some(logged) = logged.filter(|_| state.keeps(Rule::RunOnce)) {
            let waited_ms = state.options.request_timeout_ms;
            let outcome = decode_outcome(logged.clone());
            let outcome = outcome.unwrap_or(Outcome::Failed(Failure::Undecided { waited_ms }));
            return Some(Answer::Done(self.time, Reply::Outcome(outcome)));
        }
        if waiter.is_late_after_load(state) {
            return Some(crate::consensus::loading::still_loading(state));
        }
        if waiter.has_waited_too_long(state) {
            // The write could take effect after its client has been told of a timeout.
            return Some(Answer::Refused);
        }
        let is_too_old = stamp <= log.start() && state.keeps(Rule::HistoryReaches);
        let is_too_new =
            stamp > self.clock.max(self.time.next()) && state.keeps(Rule::EntryAfterStamps);
        if is_too_old || is_too_new {
            return Some(Answer::Restamp(self.clock.max(self.base.time.next())));
        }
        let is_switching = state.placement.is_switching(self.place.namespace);
        is_switching.then_some(Answer::Rejected(Failure::NotReady(NotReady::Switching)))
    }

    fn run_watch(
        &mut self,
        waiter: Waiter,
        key: &[u8],
        mut watch: Watch,
        log: &Log,
        state: &NodeState,
    ) {
        let has_waited = waiter.has_waited && !self.is_local;
        if has_waited {
            watch.after = watch.after.max(Some(waiter.submission.stamp));
        }
        let answer = watch::read(log, self.base.time, key, watch, state);
        let has_nothing = matches!(&answer, Answer::Done(position, Reply::Outcome(Outcome::Changes(it)))
            if it.changes.is_empty() && *position >= self.base.time);
        if has_nothing
            && watch.wait_ms > 0
            && watch.after.is_some()
            && !has_waited
            && !self.is_local
        {
            self.watchers.push(waiter);
        } else {
            self.bytes += if has_nothing { 0 } else { super::BYTES_MAX / 64 };
            self.answers.push((waiter, answer));
        }
    }

    /// Runs a request. Returns `None` if it has to wait for keys.
    fn reply_to(
        &mut self,
        scope: &Scope<'_>,
        scripts: &mut dyn ScriptEngine,
        cx: &mut Context<'_>,
    ) -> Option<Reply> {
        let key = &scope.request.key;
        let outcome = match &scope.request.action {
            Action::Run(program) => self.run_program(program, scope, scripts, cx)?,
            Action::Pipeline(programs) => {
                let runnable =
                    cx.shared.wake_ups.runnable(scope.request.namespace, programs, cx.state);
                let programs = &programs[..runnable];
                while let Some(program) = runner::next_program(programs, &self.results) {
                    let outcome = self.run_program(program, scope, scripts, cx);
                    if outcome.is_none() && !self.results.is_empty() {
                        // The client's node sends the other programs again.
                        if self.lacks_elements() {
                            self.leave_to_load(None, cx.state);
                            break;
                        } else if std::mem::take(&mut self.locks.is_met) || self.is_out_of_memory {
                            break;
                        }
                    }
                    self.results.push(outcome?);
                    (self.rounds, self.wanted) = (0, Wanted::default());
                    if self.is_full(cx) || !self.unprepared.is_empty() {
                        break;
                    }
                }
                Outcome::Pipeline(std::mem::take(&mut self.results))
            }
            Action::Update(update) => self.run_command(
                Work::Update(update, key),
                std::slice::from_ref(key),
                scope,
                scripts,
                cx,
            )?,
            _ if self.meets_lock(key, cx.state) || !self.expire_for_command(key, cx) => {
                return None;
            }
            Action::Put { value, expiry, .. } => {
                self.write(Some((value, *expiry)), scope, cx.state)
            }
            Action::Delete { .. } => self.write(None, scope, cx.state),
            Action::Consistent(operation) => match &**operation {
                Operation::WriteIf { value, condition } => {
                    let value = value.as_ref().map(|(value, expiry)| (value, *expiry));
                    self.write_if(value, condition, scope, cx.state)
                }
                Operation::Delta(_) => Outcome::Failed(Failure::HistoryGone),
                Operation::Changes(_) => unreachable!("watches do not run as commands"),
            },
            _ => return Some(self.read(key, cx.state)),
        };
        Some(Reply::Outcome(outcome))
    }

    fn read(&mut self, key: &[u8], state: &mut NodeState) -> Reply {
        let Some(slot) = self.keys.get(key) else { return Reply::Object(None, self.now_ms()) };
        if slot.is_omitted() {
            let limit = state.options.kept_bytes_max();
            let failure =
                Failure::Overloaded { queue: moim_protocol::api::Queue::UpdatesPerSlot, limit };
            return Reply::Outcome(Outcome::Failed(failure));
        }
        state.store.note_read(&slot.target.data_key, state.uptime_ms());
        state.limits.count_reads(self.place.namespace, slot.current.is_some(), 1);
        let encoded = slot.current.as_ref().map(|current| match &current.header {
            Header::Collection(it) if slot.is_changed => Object::Collection(it.clone()).encode(),
            _ => current.encoded.clone(),
        });
        self.bytes += encoded.as_ref().map_or(0, |encoded| encoded.len() as u64 / 4);
        Reply::Object(encoded, self.now_ms())
    }

    /// Sets or deletes the request's key.
    fn write(
        &mut self,
        value: Option<(&Draft, Expiry)>,
        scope: &Scope<'_>,
        state: &mut NodeState,
    ) -> Outcome {
        let ttl = state.placement.policy(self.place.namespace).map_or_default(Namespace::ttl);
        let now_ms = self.now_ms();
        let value = value.map(|(draft, expiry)| {
            let bytes = Bytes::copy_from_slice(draft.value());
            Value { item: draft.item(), ..Value::new(bytes, ttl.deadline(expiry, now_ms)) }
        });
        let value = value.filter(|value| !(1..=now_ms).contains(&value.expires_ms));
        let (key, value) =
            (scope.request.key.clone(), value.map_or(NewValue::Deleted, NewValue::String));
        let edits = vec![Edit {
            author: None,
            key,
            value,
            independent: true,
            changed: true,
            increments: None,
        }];
        if let Some(failure) = lack_of_room(&edits, scope.voters, state) {
            return Outcome::Failed(failure);
        }
        let changes = self.changes.len();
        self.record(edits, state);
        let version = match self.changes.get(changes) {
            Some(change) => change.stamp,
            None => self.stamp(state),
        };
        Outcome::Written { context: VersionContext::Lww(version), version }
    }

    fn write_if(
        &mut self,
        value: Option<(&Draft, Expiry)>,
        condition: &Precondition,
        scope: &Scope<'_>,
        state: &mut NodeState,
    ) -> Outcome {
        let key = &scope.request.key;
        let header = |batch: &Self| batch.keys.get(key).and_then(|slot| slot.header().cloned());
        let before = header(self).filter(|header| header.created_ms(self.now_ms()).is_some());
        let holds = match condition {
            Precondition::Missing => before.is_none(),
            Precondition::Exists => before.is_some(),
            Precondition::Version(versions) => {
                before.as_ref().is_some_and(|it| versions.contains(&it.written()))
            }
        };
        if !holds {
            return Outcome::Failed(Failure::ConditionFailed);
        }
        let outcome = self.write(value, scope, state);
        if let (Outcome::Written { .. }, Some(notifier)) =
            (&outcome, state.notifier(self.place.namespace))
        {
            let events: Vec<_> = match (value, header(self)) {
                (Some((_, expiry)), after) => {
                    let has_deadline = matches!(expiry, Expiry::At(_));
                    events_of_set(before.is_some(), has_deadline, after.is_some()).collect()
                }
                (None, _) => before.map(|_| (Class::Generic, "del")).into_iter().collect(),
            };
            for (class, event) in events {
                self.messages.extend(notifier.messages(class, event, key));
            }
        }
        outcome
    }

    fn run_program(
        &mut self,
        program: &Program,
        scope: &Scope<'_>,
        scripts: &mut dyn ScriptEngine,
        cx: &mut Context<'_>,
    ) -> Option<Outcome> {
        if !self.prepare_keys(&program.keys, cx) {
            return None;
        }
        if program.access() == moim_commands::program::Access::Read
            && let Some(LockRequest { verb: Verb::Read { since }, .. }) = LockRequest::of(program)
        {
            return Some(
                LockReply::Values(self.values(&program.keys[1..], since, scope.log, cx.state))
                    .to_outcome(),
            );
        }
        let outcome =
            self.run_command(Work::Program(program), &program.keys, scope, scripts, cx)?;
        if let (Action::Run(_), false) = (&scope.request.action, self.is_local) {
            let waiter = (scope.waiter.client_node(), self.place.namespace);
            cx.shared.wake_ups.note(waiter, program, &outcome, cx.state);
        }
        Some(outcome)
    }

    /// Loads keys and deletes those that have expired. Returns false if the command has to wait.
    fn prepare_keys(&mut self, keys: &[Bytes], cx: &mut Context<'_>) -> bool {
        for key in keys {
            self.want(key, cx);
            if self.awaited >= super::KEYS_MAX {
                return false;
            }
        }
        if self.awaited > 0 {
            return false;
        }
        let is_ready = keys.iter().all(|key| self.expire_for_command(key, cx));
        if !is_ready {
            self.keep_elements(keys, cx.state);
        }
        is_ready
    }

    /// Whether a watched key has not been written since the client read it.
    fn is_unchanged(&self, watched: &Watched, key: &Bytes, log: &Log, state: &NodeState) -> bool {
        let Some(VersionContext::Lww(since)) = watched.context else { return false };
        if let Some(header) = self.keys.get(key).and_then(|slot| slot.header()) {
            return header.written() <= since;
        }
        // The key may have come and gone, and a deletion leaves no trace outside the log.
        let logged = log.later_than(since).flat_map(|entry| &entry.changes);
        let is_written = logged.chain(&self.changes).any(|it| it.stamp > since && it.key == *key);
        !state.keeps(Rule::WatchSeesDeletions) || (since >= log.start() && !is_written)
    }

    pub(super) fn new_keys(&self, key: &[u8], pair_bytes_max: u64, state: &NodeState) -> Keys {
        let limited = |rules| Rules { pair_bytes_max: pair_bytes_max.min(PAIR_BYTES_MAX), ..rules };
        runner::new_keys((self.place.namespace, key), true, limited, state)
    }

    /// Runs one command on the keys that it names, and on those that it turns out to use. Returns `None` if it has to
    /// wait for the disk.
    fn run_command(
        &mut self,
        work: Work<'_>,
        named: &[Bytes],
        scope: &Scope<'_>,
        scripts: &mut dyn ScriptEngine,
        cx: &mut Context<'_>,
    ) -> Option<Outcome> {
        let mut used = [named, &self.wanted.undeclared].concat();
        loop {
            if !self.prepare_keys(&used, cx) {
                return None;
            }
            let mut keys =
                self.new_keys(&scope.request.key, scope.waiter.submission.pair_bytes_max, cx.state);
            let mut kept_bytes = 0;
            for key in &used {
                if keys.allows(key) {
                    keys.load(key.clone(), self.held(key, &mut kept_bytes, cx.state));
                }
            }
            match self.run_once(work, &mut keys, scope, scripts, cx) {
                Run::Locked => {
                    self.locks.note_met(work, &keys);
                    return None;
                }
                // The transaction coordinator of a wide step has checked the room for its writes.
                Run::Done(outcome) if matches!(work, Work::Program(it) if it.is_lock_request()) => {
                    self.record(keys.into_edits().collect(), cx.state);
                    return Some(outcome);
                }
                // The result is of use only if no other write changes the collection meanwhile.
                Run::Deferred if !self.is_local && cx.state.store.pages.pager.is_computing() => {
                    self.is_computing = true;
                    return None;
                }
                Run::Deferred => {
                    self.await_pages(&used);
                    return None;
                }
                Run::Done(outcome) => {
                    cx.shared.spend(keys.spent_ns());
                    if let Work::Program(program) = work {
                        cx.state.limits.count_program(self.place.namespace, program, &keys);
                    }
                    return Some(self.finish_command(keys, outcome, scope.voters, cx.state));
                }
                Run::Load(unread) => {
                    cx.shared.spend(keys.spent_ns());
                    self.wanted.undeclared.extend_from_slice(&unread);
                    used.extend(unread);
                    self.rounds += 1;
                }
                Run::Omitted if self.wanted.add_run(&keys) => {
                    let refusal = self.load_wanted(&keys, kept_bytes, cx);
                    if self.lacks_elements() {
                        used.retain(|key| {
                            self.keys.get(key).is_some_and(|it| it.elements.is_some())
                        });
                        self.keep_elements(&used, cx.state);
                    }
                    return refusal.map(outcome_of);
                }
                Run::Omitted => return Some(outcome_of(Refusal::Omitted)),
                Run::Rejected(outcome) => return Some(outcome),
            }
        }
    }

    /// Runs a command once.
    fn run_once(
        &mut self,
        work: Work<'_>,
        keys: &mut Keys,
        scope: &Scope<'_>,
        scripts: &mut dyn ScriptEngine,
        cx: &mut Context<'_>,
    ) -> Run {
        let key = &scope.request.key;
        let may_defer = self.wanted.deferrals < DEFERRALS_MAX;
        if let Work::Program(program) = work
            && let Some(request) = LockRequest::of(program)
        {
            return self.run_lock_request(&request, key, keys, may_defer, cx);
        }
        let state = &*cx.state;
        preview::offer(
            keys,
            self.rounds,
            self.place.namespace,
            Stored::AllKeys,
            || self.unstored(),
            state,
        );
        keys.set_locked(self.locked_near(key, state));
        keys.set_fencing_number(fencing_number(self.next_stamp(state)));
        let runner = Runner {
            rounds: self.rounds,
            may_defer,
            may_use_background: !self.is_local,
            ..Runner::new(self.now_ms(), Edits::Replacing)
        };
        let mut wanted = std::mem::take(&mut self.wanted);
        let is_unchanged = |it: &Watched, key: &Bytes, state: &NodeState| {
            self.is_unchanged(it, key, scope.log, state)
        };
        let run = runner.run(work, (keys, &mut wanted), &is_unchanged, scripts, cx.state);
        self.wanted = wanted;
        run
    }

    fn finish_command(
        &mut self,
        keys: Keys,
        outcome: Outcome,
        voters: &Voters,
        state: &mut NodeState,
    ) -> Outcome {
        let edits: Vec<Edit> = keys.into_edits().collect();
        if let Some(failure) = lack_of_room(&edits, voters, state) {
            return Outcome::Failed(failure);
        }
        let mut pages = Allowance::blocking(u64::MAX).with_background();
        let recorded = pages.attempt(|| self.record(edits, state));
        self.has_failed |= recorded.is_err();
        self.bytes += runner::reply_bytes(&outcome) / 4;
        outcome
    }
}

/// The failure for edits that add data while no majority of the owners has room for it.
fn lack_of_room(edits: &[Edit], voters: &Voters, state: &NodeState) -> Option<Failure> {
    if !state.is_any_full() || !edits.iter().any(runner::adds_data) {
        return None;
    }
    let has_room = voters.is_quorum(|owner| state.can_ask(owner) && !state.is_full(owner));
    let node = voters.all().find(|&owner| state.is_full(owner) && !has_room)?;
    Some(Failure::DiskFull { node, limit_percent: state.options.disk_used_percent_max })
}
