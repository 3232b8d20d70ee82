//! Commits the writes of a step whose programs have run, in its parts or at its home.

use bytes::Bytes;
use moim_commands::{Edit, Keys, Kind, NewValue};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::hidden::is_hidden;
use moim_core::object::paged::{Allowance, Miss};
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Failure, Outcome};
use moim_protocol::consistent::STAMP_STEP;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::{Quorums, WideCall};
use moim_state::locks::{CommitRecord, KeyWrite};
use moim_state::node_state::NodeState;

use super::requests::{Cx, RECORD_BYTES_MAX, SLOT_KEYS_MAX, record_too_large};
use super::state::Wide;
use super::step::Step;
use super::transaction::{Phase, Transaction};
use super::work::{Mode, Work};
use crate::runner::{adds_data, outcome_of_miss};

/// The most bytes that a step's writes may add to the log of a consistent group, by estimate.
const LOGGED_BYTES_MAX: u64 = 64 << 20;

/// Estimates the pages that an edit changes, in bytes. A sorted set stores each name three times.
fn page_bytes(edit: &Edit, state: &NodeState) -> u64 {
    match &edit.value {
        NewValue::Collection(it) if it.is_paged() && it.kind() < Kind::List => {
            let scattered = it.changes() * state.options.pages.page_bytes + 3 * it.written().bytes;
            scattered.min(it.size().memory_bytes() + 2 * it.size().bytes)
        }
        _ => 0,
    }
}

impl Step {
    /// Checks that the step has the locks that its commit needs.
    fn check_locks(&self, edits: &[Edit], state: &NodeState) {
        let is_granted = |slot| self.txn.slots.get(&slot).is_some_and(|it| it.grantor.is_some());
        assert_ne!(self.mode(), Mode::Optimistic, "an optimistic step commits nothing");
        debug_assert!(
            is_granted(self.txn.lock.home),
            "a step commits only after it has locked its home"
        );
        if state.keeps(WideRule::LockThenRead) && state.keeps(WideRule::RunAgain) {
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
}

impl Wide {
    /// The failure for edits that a slot could not store. After the commit, their keys would stay locked.
    fn lack_of_room_for(step: &Step, edits: &[Edit], cx: &mut Cx<'_>) -> Option<Outcome> {
        // The home can still reject its own writes.
        let logged = edits
            .iter()
            .filter(|it| step.is_consistent && Slot::of_key(&it.key) != step.txn.lock.home);
        let pair_bytes = logged.map(|it| page_bytes(it, cx.state)).sum();
        if pair_bytes > LOGGED_BYTES_MAX {
            return Some(Outcome::Failed(Failure::TooLarge {
                pair_bytes,
                limit_bytes: LOGGED_BYTES_MAX,
            }));
        }
        let is_any_full = cx.state.is_any_full();
        edits.iter().filter(|it| is_any_full && adds_data(it) && !is_hidden(&it.key)).find_map(
            |edit| {
                let request = step.txn.terms.request(edit.key.clone(), Action::Peek);
                let admitted = cx.delivery.admit(&request, PAIR_BYTES_MAX, cx.state).ok()?;
                Quorums::lack_of_room(&admitted, cx.state)
            },
        )
    }

    pub(super) fn begin_commit(
        &mut self,
        step: &mut Step,
        keys: Keys,
        awaited: Vec<(Bytes, NodeId)>,
        programs: usize,
        cx: &mut Cx<'_>,
    ) {
        let edits: Vec<_> = keys.into_edits().collect();
        if step.mode() != Mode::Parts {
            step.check_locks(&edits, cx.state);
        }
        let streams = Step::streams_in(&edits);
        if let Some(failed) = Self::lack_of_room_for(step, &edits, cx) {
            return self.reject_step(step, failed, cx);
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
            Err(Miss::Later) => return self.await_pages(step, cx.state),
            Err(miss) => {
                let failed = outcome_of_miss(miss, cx.state.own(), &cx.state.options);
                return self.reject_step(step, failed, cx);
            }
        };
        if step.mode() == Mode::Parts {
            if let Err(reason) = step.begin_preparing(writes, &streams, awaited, cx.state) {
                self.lock_instead(step, reason, cx);
                self.cancel(step, cx);
            }
            return self.send_finishes();
        }
        // The programs do not run again, and the record needs about as much memory as their keys.
        step.freed_keys = std::mem::take(&mut step.keys).len();
        let bytes: u64 = writes.iter().map(KeyWrite::bytes).sum();
        let record = CommitRecord::new(writes, awaited);
        if bytes > RECORD_BYTES_MAX || record.0.values().any(|it| it.writes.len() > SLOT_KEYS_MAX) {
            return self.reject_step(step, record_too_large(), cx);
        }
        // Each program has had its own fencing number.
        let stamps = if step.is_consistent { STAMP_STEP * programs as u64 } else { 0 };
        step.txn.commit_at_home(record, Hlc::from_u64(step.begun.as_u64() + stamps), None);
    }

    pub(super) fn end_commit(&mut self, step: &mut Step, cx: &mut Cx<'_>) {
        match step.txn.end_commit(cx.state) {
            Ok(true) => {
                step.count_commit(cx.state);
                // The messages must leave before the next step gets the keys. A subscriber's read waits for the locks.
                if step.mode() == Mode::LockFirst {
                    for outcome in step.works.iter_mut().filter_map(|it| it.outcome.as_mut()) {
                        cx.state.publish_ticketed(outcome);
                    }
                }
            }
            Ok(false) => {}
            Err(denial) => {
                for work in std::mem::take(&mut step.works) {
                    let key = work.keys[0].clone();
                    self.on_denied(work, &key, denial.clone(), cx);
                }
            }
        }
    }

    /// Removes the record if all slots have their writes. Returns whether they have them.
    pub(super) fn end_delivery(&mut self, txn: &mut Transaction, state: &NodeState) -> bool {
        let Phase::Finishing(sent) = txn.enter(Phase::Ending) else {
            unreachable!("this phase delivers no writes")
        };
        if let Some(forget) = sent.forget
            && !(sent.is_incomplete && state.keeps(WideRule::KeepRecord))
        {
            txn.delayed.push(WideCall::Home(forget));
            self.forget_in(txn.terms.namespace, txn.lock.home);
            self.forgetting.insert((txn.terms.namespace, txn.lock.home), txn.number);
        }
        !sent.is_incomplete
    }

    /// Unlocks the keys of a step that has not committed. Its requests start again.
    pub(super) fn cancel(&mut self, step: &mut Step, cx: &mut Cx<'_>) {
        assert!(!step.may_have_committed(), "only an undecided step is cancelled");
        for work in std::mem::take(&mut step.works) {
            self.queue_work(work, cx);
        }
        step.unlock();
    }

    /// Cancels a step that has met a limit. If it has several programs, each gets a step of its own.
    pub(super) fn reject_step(&mut self, step: &mut Step, rejection: Outcome, cx: &mut Cx<'_>) {
        let works = std::mem::take(&mut step.works);
        if step.is_single() {
            let rejections = std::iter::repeat(rejection);
            works.into_iter().zip(rejections).for_each(|(work, it)| self.reject_work(work, it, cx));
        } else {
            for work in works {
                let keys = work.programs()[0].keys.clone();
                self.queue_work(Work { is_alone: true, keys, ..work }, cx);
            }
        }
        self.cancel(step, cx);
    }
}
