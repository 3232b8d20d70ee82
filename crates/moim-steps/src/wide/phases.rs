//! Takes a step or a recovery from each phase to the next.

use std::collections::BTreeSet;

use moim_commands::program::ScriptEngine;
use moim_core::clock::Hlc;
use moim_core::hidden::is_hidden;
use moim_protocol::route::{Reason, Refusal};
use moim_protocol::rule::WideRule;
use moim_replication::quorums::WideCall;
use moim_state::node_state::NodeState;

use super::parts::state::PartsPhase;
use super::recovery::{Goal, Recovery};
use super::requests::{Cx, Denial, SLOT_KEYS_MAX, by_slot, record_too_large};
use super::state::Wide;
use super::step::{Protocol, Source, Step};
use super::transaction::Phase;
use super::work::Mode;

/// The most calls of one step that are in flight.
const CALLS_MAX: usize = 128;

/// The steps of a node share this many calls in flight, but each may have [`CALLS_MIN`].
const NODE_CALLS: usize = 1_024;
const CALLS_MIN: usize = 4;

impl Wide {
    /// Continues a step until it has to wait. Returns false if it has ended.
    pub(super) fn advance_wide_step(
        &mut self,
        step: &mut Step,
        scripts: &mut dyn ScriptEngine,
        cx: &mut Cx<'_>,
    ) -> bool {
        let calls_max = self.calls_max();
        // A large step stops at its first conflict, instead of locking keys that it would only unlock again.
        if matches!(step.txn.phase, Phase::Locking)
            && !step.txn.calls.is_empty()
            && step.denied.len() > step.known_denials
        {
            step.known_denials = step.denied.len();
            self.keeps_works(step, cx);
        }
        loop {
            if self.gathering.finishing.contains(&step.txn.number) {
                return true;
            }
            if step.works.is_empty() && matches!(step.txn.phase, Phase::Locking | Phase::Reading) {
                step.txn.drop_unsent_calls();
            }
            let calls_max = calls_max.min(self.limit_reads(step, cx));
            while let Some(call) = step.txn.next_call(calls_max) {
                self.send_call(step, call, cx);
            }
            if step.txn.is_waiting() || self.paused.0.contains(&step.txn.number) {
                return true;
            }
            step.txn.calls.shrink_to(CALLS_MAX);
            let is_open =
                matches!(step.txn.phase, Phase::Locking | Phase::Reading | Phase::Verifying);
            let is_cancelled = is_open && !self.keeps_works(step, cx);
            match &step.txn.phase {
                _ if is_cancelled => self.cancel(step, cx),
                Phase::Starting => {
                    self.choose_spare_home(step, cx.state);
                    self.contested.lock_hot_keys(step);
                    step.begin_locking(cx.state);
                    // Other clients are served between the start, the run and the commit.
                    if step.is_bulk() {
                        self.pause(step, cx.state);
                    }
                }
                Phase::Locking => {
                    step.txn.enter(Phase::Reading);
                    let unread = std::mem::take(&mut step.unread);
                    step.read(unread);
                }
                Phase::Reading => self.run_wide_step(step, scripts, cx),
                Phase::Verifying => self.end_verification(step, cx),
                Phase::Parts(parts) => match parts.phase {
                    PartsPhase::Confirming => self.end_confirming(step, cx),
                    PartsPhase::Preparing | PartsPhase::Asking => self.decide(step, cx),
                    PartsPhase::Concluding => {
                        // A client that has set a write level must not get a reply for fewer copies.
                        let is_done = step.txn.terms.w.is_none() || parts.have_ended();
                        self.end_step(step, is_done, cx);
                        self.end_concluding(&mut step.txn, true, cx.state);
                    }
                },
                Phase::AskingHome(..) => self.end_commit(step, cx),
                Phase::Finishing(_) => {
                    let is_done = self.end_delivery(&mut step.txn, cx.state);
                    self.end_step(step, is_done, cx);
                }
                Phase::Ending => return false,
            }
        }
    }

    /// Removes the requests that are late or cannot get a key that they name. Returns whether the step can go on.
    fn keeps_works(&mut self, step: &mut Step, cx: &mut Cx<'_>) -> bool {
        for work in step.take_late(cx.state) {
            self.queue_work(work, cx);
        }
        if !step.denied.is_empty() {
            for work in std::mem::take(&mut step.works) {
                let mut named = work.keys.iter().chain(&work.receipt);
                match named.find_map(|key| step.denied.get_key_value(key)) {
                    Some((key, denial)) => self.on_denied(work, key, denial.clone(), cx),
                    None => step.works.push(work),
                }
            }
        }
        !step.works.is_empty()
            && step.txn.slots.get(&step.txn.lock.home).is_none_or(|home| home.grantor.is_some())
    }

    /// Continues a recovery until it has to wait. Returns false if it has ended.
    pub(super) fn advance_recovery(&mut self, recovery: &mut Recovery, cx: &mut Cx<'_>) -> bool {
        let Recovery { txn, goal } = recovery;
        let calls_max = self.calls_max();
        loop {
            while let Some(call) = txn.next_call(calls_max) {
                txn.send_call(&call, !txn.lock.is_merging, cx);
            }
            if txn.is_waiting() {
                return true;
            }
            match (&mut *goal, &txn.phase) {
                (Goal::Locks, Phase::AskingHome(..)) => txn.end_closing(cx.state),
                (Goal::Parts { may_forget, may_suspend }, Phase::Parts(parts)) => {
                    if parts.phase == PartsPhase::Asking {
                        txn.end_asking(*may_suspend, cx.state);
                    } else {
                        self.end_concluding(txn, *may_forget, cx.state);
                    }
                }
                (Goal::Adoption(of, writes), Phase::Locking) => {
                    txn.end_adopting(*of, std::mem::take(writes));
                }
                (Goal::Adoption(..), Phase::AskingHome(..)) => {
                    // After a failure, the owners of the part start another recovery.
                    txn.end_commit(cx.state).ok();
                }
                (Goal::Locks | Goal::Adoption(..), Phase::Finishing(_)) => {
                    self.end_delivery(txn, cx.state);
                }
                (_, Phase::Ending) => return false,
                _ => unreachable!("a recovery has only the phases of its goal"),
            }
        }
    }

    fn calls_max(&self) -> usize {
        (NODE_CALLS / (self.running() + 1)).clamp(CALLS_MIN, CALLS_MAX)
    }
}

impl Step {
    fn begin_locking(&mut self, state: &mut NodeState) {
        self.txn.enter(Phase::Locking);
        self.rounds += 1;
        let mode = self.mode();
        let mut keys = std::mem::take(&mut self.unlocked);
        let may_skip_reads = mode == Mode::Parts && self.rounds == 1 && self.txn.slots.is_empty();
        if may_skip_reads && self.only_overwrites(state) {
            self.protocol = Protocol::Parts { awaited: BTreeSet::new(), is_blind: true };
            if self.skips_loads() {
                self.freed_keys = keys.len();
                keys.retain(|key| is_hidden(key));
                self.freed_keys -= keys.len();
            }
            for key in keys.extract_if(.., |key| !is_hidden(key)) {
                self.load(&key, None, Hlc::ZERO, Hlc::ZERO, state);
            }
        } else if may_skip_reads {
            for key in self.overwritten_keys(state) {
                keys.remove(&key);
                self.load(&key, None, Hlc::ZERO, Hlc::ZERO, state);
                self.keys.entry(key).and_modify(|it| it.source = Source::Unread);
            }
        }
        // A request locks first if it shares a hot key and a step with another that does.
        for work in self.works.iter_mut().filter(|it| it.mode() != mode) {
            work.reroute(Refusal::NeedsLocks(Reason::Conflict), state);
        }
        if matches!(mode, Mode::Optimistic | Mode::Parts) {
            return self.unread.append(&mut keys);
        }
        if !state.keeps(WideRule::LockThenRead) {
            self.read(keys.clone());
        }
        for (slot, keys) in by_slot(keys) {
            let denial = &mut self.txn.slots.entry(slot).or_default().denial;
            if keys.len() > SLOT_KEYS_MAX {
                *denial = Some(Denial::Failed(Box::new(record_too_large())));
            }
            match denial.clone() {
                Some(denial) => keys.iter().for_each(|key| self.deny(key, denial.clone())),
                None => self.txn.calls.push_back(WideCall::Lock(slot, keys)),
            }
        }
    }
}
