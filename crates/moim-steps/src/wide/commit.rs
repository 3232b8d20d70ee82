//! Commits a wide step at its home, and delivers its writes to the other slots.

use moim_commands::program::StepLimit;
use moim_commands::{Edit, Kind, NewValue, Refusal, Reply};
use moim_core::clock::Hlc;
use moim_core::hidden::is_hidden;
use moim_core::object::paged::{Allowance, Miss};
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Failure, Intent, Outcome};
use moim_protocol::consistent::STAMP_STEP;
use moim_protocol::message::wide::WideMessage;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::outcome::outcome_of;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::{Quorums, WideCall};
use moim_state::locks::{CommitRecord, KeyWrite, LockReply, Verb};
use moim_state::turn::Turn;

use super::Wide;
use super::calls::denial_of;
use super::queue::{Mode, Work};
use super::step::{Denial, Phase, Step};
use super::trial::Trial;
use crate::delivery::Delivery;
use crate::runner::{adds_data, outcome_of_miss};

/// The most bytes of a step's encoded writes. The home stores all of them in one entry, which must fit into a frame.
const RECORD_BYTES_MAX: u64 = 55 << 20;

/// The most keys that a step writes in one slot. Its request also names the lock table and the record.
const SLOT_WRITES_MAX: usize = moim_commands::KEYS_MAX - 2;

/// How often a delivery to one slot may fail before it is left to recovery.
const FAILURES_MAX: u8 = 3;

/// The same for a slot that is only overloaded. There is one attempt in each tick.
const OVERLOADS_MAX: u8 = 40;

/// The most bytes that a step's writes may add to the log of a consistent group, by estimate.
const LOGGED_BYTES_MAX: u64 = 64 << 20;

/// The writes of a step on their way to its slots.
#[derive(Debug, Default)]
pub(super) struct SentWrites {
    pub(super) record: CommitRecord,
    /// The request that removes the record after the delivery, if the home has one.
    pub(super) forget: Option<Verb>,
    pub(super) home_reply: Option<Result<LockReply, Box<Outcome>>>,
    /// Whether a slot may still lack its writes.
    is_incomplete: bool,
    /// The number of keys that the step has read, and has freed before its commit.
    freed_keys: usize,
}

/// Whether a request that has failed is known to have had no effect.
pub(super) fn has_had_no_effect(failed: &Outcome) -> bool {
    let Outcome::Failed(failure) = failed else { return true };
    !matches!(
        failure,
        Failure::Timeout { .. }
            | Failure::Outranked { .. }
            | Failure::Undecided { .. }
            | Failure::Stopped(_)
            | Failure::Overloaded { queue: moim_protocol::api::Queue::HintStore, .. }
            | Failure::Unavailable { intent: Intent::Write, .. }
    )
}

pub(super) fn record_too_large() -> Outcome {
    outcome_of(Refusal::Other(Reply::error(format!(
        "{} {RECORD_BYTES_MAX} bytes of changes, and {SLOT_WRITES_MAX} keys in one slot; nothing was changed. \
         Change fewer keys or elements at once",
        StepLimit::Record
    ))))
}

pub(super) fn failures_max(failed: &Outcome) -> u8 {
    if matches!(failed, Outcome::Failed(Failure::Overloaded { .. })) {
        OVERLOADS_MAX
    } else {
        FAILURES_MAX
    }
}

/// Estimates the pages that an edit changes, in bytes. A sorted set stores each name three times.
fn page_bytes(edit: &Edit, turn: &Turn) -> u64 {
    match &edit.value {
        NewValue::Collection(it) if it.is_paged() && it.kind() < Kind::List => {
            let scattered = it.changes() * turn.options.pages.page_bytes + 3 * it.written().bytes;
            scattered.min(it.size().memory_bytes() + 2 * it.size().bytes)
        }
        _ => 0,
    }
}

impl Step {
    /// Checks that the step has the locks that its commit needs.
    fn check_locks(&self, edits: &[Edit], turn: &Turn) {
        let is_granted = |slot| self.slots.get(&slot).is_some_and(|it| it.grantor.is_some());
        debug_assert!(self.is_own(), "only the coordinator commits a step");
        debug_assert!(
            is_granted(self.lock.home),
            "a step commits only after it has locked its home"
        );
        if turn.keeps(WideRule::LockThenRead) && turn.keeps(WideRule::RunAgain) {
            debug_assert!(
                self.keys.keys().all(|key| is_granted(Slot::of_key(key))),
                "a step has locks in every slot that it has read"
            );
            debug_assert!(
                edits.iter().all(|edit| is_granted(Slot::of_key(&edit.key))),
                "a step has locks in every slot that it writes"
            );
        }
    }

    pub(super) fn commit_at_home(&mut self, mut record: CommitRecord, begun: Hlc) {
        for &slot in self.slots.keys() {
            record.0.entry(slot).or_default().begun = begun;
        }
        let (writes, encoded) =
            (record.0.remove(&self.lock.home).unwrap_or_default(), record.encode());
        self.sent_writes.forget = (!encoded.is_empty()).then(|| Verb::forget(&encoded));
        self.sent_writes.record = record;
        self.phase = Phase::Committing;
        let adopts = self.parts.adopted.as_ref().map(|it| it.0);
        self.calls.push_back(WideCall::Home(Verb::Commit { writes, record: encoded, adopts }));
    }

    /// Counts a committed step, if this node has run its programs.
    pub(super) fn count_commit(&self, turn: &mut Turn) {
        if self.runs > 0 {
            turn.stats.wide_steps += 1;
            turn.stats.wide_requests += self.works.len() as u64;
            turn.stats.wide_keys += (self.keys.len() + self.sent_writes.freed_keys) as u64;
            turn.stats.wide_rounds += u64::from(self.rounds);
        }
    }

    pub(super) fn finish_of(&self, slot: Slot) -> Verb {
        let writes = self.sent_writes.record.0.get(&slot).cloned().unwrap_or_default();
        Verb::Finish { is_forced: self.forces_writes() && !writes.writes.is_empty(), writes }
    }

    /// Whether slots write even if they do not find the lock. A merging step may not read the replicas that have it.
    fn forces_writes(&self) -> bool {
        self.mode == Mode::Merging && self.is_own()
    }

    pub(super) fn take_finish(
        &mut self,
        slot: Slot,
        failures: u8,
        reply: Result<LockReply, Box<Outcome>>,
    ) {
        let has_writes =
            self.sent_writes.record.0.get(&slot).is_some_and(|it| !it.writes.is_empty());
        match reply {
            Ok(LockReply::Done) => {}
            Err(failed)
                if has_writes
                    && failures + 1 < failures_max(&failed)
                    && (self.mode == Mode::LockFirst || has_had_no_effect(&failed)) =>
            {
                self.delayed.push(WideCall::Finish(slot, failures + 1));
            }
            _ => self.sent_writes.is_incomplete |= has_writes,
        }
    }

    /// Sends `Finish` to the slots that may have a lock of the step.
    pub(super) fn begin_delivery(&mut self) {
        assert!(
            !matches!(self.phase, Phase::Finishing | Phase::Ending),
            "a step is decided only once"
        );
        debug_assert_eq!(
            self.awaited, 0,
            "a step unlocks its keys only after all its calls have ended"
        );
        self.phase = Phase::Finishing;
        self.keys.clear();
        self.finish_slots();
    }

    pub(super) fn finish_slots(&mut self) {
        let locked = self.slots.iter().filter(|(_, it)| {
            it.grantor.is_some() || matches!(it.denial, None | Some(Denial::Changed))
        });
        self.calls.extend(locked.map(|(&slot, _)| WideCall::Finish(slot, 0)));
    }
}

impl Wide {
    /// The failure for edits that a slot could not store. After the commit, their keys would stay locked.
    fn lack_of_room_for(
        step: &Step,
        edits: &[Edit],
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) -> Option<Outcome> {
        // The home can still reject its own writes.
        let logged =
            edits.iter().filter(|it| step.is_consistent && Slot::of_key(&it.key) != step.lock.home);
        let pair_bytes = logged.map(|it| page_bytes(it, turn)).sum();
        if pair_bytes > LOGGED_BYTES_MAX {
            return Some(Outcome::Failed(Failure::TooLarge {
                pair_bytes,
                limit_bytes: LOGGED_BYTES_MAX,
            }));
        }
        let is_any_full = turn.is_any_full();
        edits.iter().filter(|it| is_any_full && adds_data(it) && !is_hidden(&it.key)).find_map(
            |edit| {
                let request = step.terms.request(edit.key.clone(), Action::Peek);
                Quorums::lack_of_room(&delivery.admit(&request, PAIR_BYTES_MAX, turn).ok()?, turn)
            },
        )
    }

    pub(super) fn begin_commit(
        &mut self,
        step: &mut Step,
        trial: Trial,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let edits: Vec<_> = trial.keys.into_edits().collect();
        if step.mode != Mode::Parts {
            step.check_locks(&edits, turn);
        }
        let streams = Step::streams_in(&edits);
        if let Some(failed) = Self::lack_of_room_for(step, &edits, delivery, turn) {
            return self.reject_step(step, failed, delivery, turn);
        }
        let write = |edit: Edit| {
            let read = step.keys.get(&edit.key).and_then(|it| it.header.as_ref());
            let staged = step.works.first().and_then(|it| it.staged_copy_for(&edit.key));
            KeyWrite::of(edit, read).with_staged(staged)
        };
        let writes: Vec<KeyWrite> = match Allowance::blocking(u64::MAX)
            .attempt(|| edits.into_iter().map(write).collect())
        {
            Ok(writes) => writes,
            Err(Miss::Later) => return self.await_pages(step, turn),
            Err(miss) => {
                return self.reject_step(
                    step,
                    outcome_of_miss(miss, turn.own(), &turn.options),
                    delivery,
                    turn,
                );
            }
        };
        if step.mode == Mode::Parts {
            if !step.begin_preparing(writes, &streams, trial.awaited, turn) {
                self.lock_instead(step, delivery, turn);
                self.cancel(step, delivery, turn);
            }
            return;
        }
        // The programs do not run again, and the record needs about as much memory as their keys.
        step.sent_writes.freed_keys = std::mem::take(&mut step.keys).len();
        let bytes: u64 = writes.iter().map(KeyWrite::bytes).sum();
        let record = CommitRecord::new(writes, trial.awaited);
        if bytes > RECORD_BYTES_MAX || record.0.values().any(|it| it.writes.len() > SLOT_WRITES_MAX)
        {
            return self.reject_step(step, record_too_large(), delivery, turn);
        }
        // Each program has had its own fencing number.
        let stamps = if step.is_consistent { STAMP_STEP * trial.programs as u64 } else { 0 };
        step.commit_at_home(record, Hlc::from_u64(step.begun.as_u64() + stamps));
    }

    pub(super) fn end_commit(&mut self, step: &mut Step, delivery: &mut Delivery, turn: &mut Turn) {
        match step.sent_writes.home_reply.take().expect("the phase has one call") {
            Ok(LockReply::Done) => {
                step.count_commit(turn);
                // The messages must leave before the next step gets the keys. A subscriber's read waits for the locks.
                if step.mode == Mode::LockFirst {
                    for outcome in step.works.iter_mut().filter_map(|it| it.outcome.as_mut()) {
                        turn.publish_ticketed(outcome);
                    }
                }
                step.slots.remove(&step.lock.home);
                step.begin_delivery();
            }
            Err(failed) if !has_had_no_effect(&failed) => {
                // Only the home knows whether the step has committed.
                if turn.keeps(WideRule::Doubt) {
                    step.slots.clear();
                }
                step.sent_writes = SentWrites { is_incomplete: true, ..SentWrites::default() };
                step.begin_delivery();
            }
            reply => {
                for work in std::mem::take(&mut step.works) {
                    let key = work.keys[0].clone();
                    self.on_denied(work, &key, denial_of(reply.clone()), delivery, turn);
                }
                self.cancel(step, delivery, turn);
            }
        }
    }

    /// Gives the requests their outcomes, or a timeout if the step is not known to be done.
    pub(super) fn answer_works(
        &mut self,
        step: &mut Step,
        is_done: bool,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        for mut work in std::mem::take(&mut step.works) {
            if is_done && let Some(mut outcome) = work.outcome.take() {
                turn.publish_ticketed(&mut outcome);
                self.end_work(work, outcome, WideMessage::Done, delivery, turn);
            } else {
                let timeout = work.timeout(turn);
                self.end_work(work, timeout, |op, _| WideMessage::Unknown(op), delivery, turn);
            }
        }
    }

    /// Answers the requests, and removes the record if all slots have their writes.
    pub(super) fn end_delivery(
        &mut self,
        step: &mut Step,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let SentWrites { forget, is_incomplete, .. } = std::mem::take(&mut step.sent_writes);
        self.answer_works(step, !is_incomplete, delivery, turn);
        self.queue.release(step);
        step.phase = Phase::Ending;
        if let Some(forget) = forget
            && !(is_incomplete && turn.keeps(WideRule::KeepRecord))
        {
            step.delayed.push(WideCall::Home(forget));
            self.forget_in(step.terms.namespace, step.lock.home);
            self.forgetting.insert((step.terms.namespace, step.lock.home), step.number);
        }
    }

    /// Unlocks the keys of a step that has not committed. Its requests start again.
    pub(super) fn cancel(&mut self, step: &mut Step, delivery: &mut Delivery, turn: &mut Turn) {
        debug_assert!(step.is_own(), "a recovery leaves the decision to the home");
        for work in std::mem::take(&mut step.works) {
            self.queue_work(work, delivery, turn);
        }
        step.sent_writes = SentWrites::default();
        step.begin_delivery();
    }

    /// Cancels a step that has met a limit. If it has several programs, each gets a step of its own.
    pub(super) fn reject_step(
        &mut self,
        step: &mut Step,
        rejection: Outcome,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let works = std::mem::take(&mut step.works);
        if step.is_single() {
            let rejections = std::iter::repeat(rejection);
            works
                .into_iter()
                .zip(rejections)
                .for_each(|(work, it)| self.reject_work(work, it, delivery, turn));
        } else {
            for work in works {
                self.queue_work(
                    Work { is_alone: true, keys: work.programs()[0].keys.clone(), ..work },
                    delivery,
                    turn,
                );
            }
        }
        self.cancel(step, delivery, turn);
    }
}
