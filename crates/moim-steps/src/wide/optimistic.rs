//! Runs programs that only read, without locks.
//!
//! The step reads its keys, runs the programs, and reads the keys again. If nothing has changed, all values were current
//! between the two rounds. Otherwise it tries again with the new values, and finally takes locks. A large read
//! first locks only the keys that have changed (`parts/hot_keys`).
//!
//! The second round is left out if all values were already current at the start of the step (`quorums/joint_reads`).
//!
//! A locked key is awaited, and does not count as changed. Otherwise the locks of one reader would force the next reader to
//! lock too, for as long as there are readers.

use bytes::Bytes;
use moim_commands::Held;
use moim_protocol::program::BULK_SLOTS;
use moim_protocol::route::Refusal;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::WideCall;
use moim_state::node_state::{NodeState, expires_between};

use super::requests::{Cx, Denial};
use super::state::Wide;
use super::step::{Protocol, Source, Step, Verification};
use super::transaction::Phase;
use super::work::Work;

/// How often a step reads its keys again before it takes locks.
const TRIES_MAX: u8 = 3;

impl Step {
    pub(super) fn begin_verification(&mut self, state: &NodeState) {
        assert!(self.txn.slots.is_empty(), "an optimistic step takes no locks");
        let last = std::mem::take(self.verification());
        self.verification().tries = last.tries + 1;
        self.verification().keys = self.keys.len();
        self.txn.enter(Phase::Verifying);
        self.denied.clear();
        // One key may keep changing. If the others stay the same, the step takes effect when that key was read.
        let is_hot = |key: &Bytes| {
            last.keys == self.keys.len() && matches!(&last.changed[..], [it] if it == key)
        };
        if state.keeps(WideRule::ReadTwice) && !self.has_only_old_keys(state) {
            let keys = self.keys.keys().filter(|key| !is_hot(key)).cloned().collect();
            self.read(keys);
        }
    }

    /// Whether the programs have seen the state at the start of the step. A key that has expired since may have been extended.
    fn has_only_old_keys(&self, state: &NodeState) -> bool {
        let has_expired = |it| expires_between(it, self.start.1, state.now.wall_ms);
        self.keys
            .values()
            .all(|it| it.source == Source::Old && !it.header.as_ref().is_some_and(has_expired))
    }

    /// Handles the result of a read without locks. Returns whether the step must take the value.
    pub(super) fn check_read(&mut self, key: &Bytes, is_new: bool, is_locked: bool) -> bool {
        // A step that has locked its hot keys could deadlock if it waited. Its groups refuse a key with another lock.
        if !self.txn.slots.is_empty() {
            return is_new;
        }
        let is_verifying = matches!(self.txn.phase, Phase::Verifying);
        let awaited = match &mut self.protocol {
            Protocol::Optimistic(verification) if is_verifying => Some(&mut verification.awaited),
            Protocol::Parts { awaited, .. } => Some(awaited),
            _ => None,
        };
        // The holder of the lock may have committed already.
        if is_locked && awaited.is_some_and(|it| it.insert(key.clone())) {
            self.txn.calls.push_back(WideCall::Wait { key: key.clone(), reads_again: true });
            return false;
        }
        if is_new && is_verifying {
            self.verification().changed.push(key.clone());
        }
        // The value may come from a plain write, which is ordered after the holder. The next round must see that holder.
        if is_new && is_locked && !self.is_consistent {
            self.txn.calls.push_back(WideCall::Wait { key: key.clone(), reads_again: false });
        }
        is_new
    }

    fn verification(&mut self) -> &mut Verification {
        let Protocol::Optimistic(verification) = &mut self.protocol else {
            unreachable!("only an optimistic step reads its keys twice")
        };
        verification
    }
}

impl Wide {
    /// Ends or repeats an optimistic step that has read its keys again.
    pub(super) fn end_verification(&mut self, step: &mut Step, cx: &mut Cx<'_>) {
        let has_awaited_lock = !step.verification().awaited.is_empty();
        step.works.iter_mut().for_each(|work| work.has_awaited_lock |= has_awaited_lock);
        let changed = step.verification().changed.first().map(|key| (key.clone(), Denial::Changed));
        if changed.is_some() && step.denied.is_empty() && step.verification().tries < TRIES_MAX {
            step.txn.enter(Phase::Reading);
            step.now_ms = None;
            return;
        }
        if let Some((key, denial)) = step.denied.pop_first().or(changed) {
            for mut work in std::mem::take(&mut step.works) {
                if matches!(denial, Denial::Changed)
                    && step.is_single()
                    && step.keys.len() > BULK_SLOTS
                {
                    work.hot_keys.extend(step.verification().changed.drain(..));
                    work.facts.is_bulk = true;
                    self.queue_refused(Work { is_alone: true, ..work }, Refusal::HotKeys, cx);
                } else {
                    self.on_denied(work, &key, denial.clone(), cx);
                }
            }
        }
        cx.state.stats.wide_reads += step.works.len() as u64;
        if !step.works.is_empty() {
            for key in step.keys.values() {
                let is_hit = !matches!(key.held, Held::Missing);
                cx.state.limits.count_reads(step.txn.terms.namespace, is_hit, 1);
            }
        }
        step.txn.enter(Phase::Ending);
        self.end_step(step, true, cx);
    }
}
