//! The requests about a step's locks: taking them, committing at the home, and releasing them.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::KeySet;
use moim_core::clock::Hlc;
use moim_core::ring::Slot;
use moim_protocol::consensus::RequestKey;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::WideCall;
use moim_state::locks::{CommitRecord, Lock, LockReply, SlotWrites, Verb};
use moim_state::node_state::NodeState;

use super::probes::HOME_MS_MAX;
use super::requests::{Denial, SlotReply, denial_of, failures_max, has_had_no_effect};
use super::transaction::{Phase, SentWrites, SlotLocks, Transaction};

impl Transaction {
    /// Asks for the first locks in these slots.
    pub(super) fn lock_slots(&mut self, slots: BTreeMap<Slot, Vec<Bytes>>) {
        for (slot, keys) in slots {
            self.slots.insert(slot, SlotLocks::default());
            self.calls.push_back(WideCall::Lock(slot, keys));
        }
    }

    pub(super) fn lock_of(&self, keys: &[Bytes]) -> Lock {
        let mut lock = Lock { keys: KeySet::of(keys), ..self.lock.clone() };
        lock.add_names(keys);
        lock
    }

    /// Records a slot's reply to a request for locks. Returns whether its first owner granted them.
    pub(super) fn take_grant(
        &mut self,
        slot: Slot,
        reply: SlotReply,
        state: &NodeState,
    ) -> Result<bool, Denial> {
        let locks = self.slots.entry(slot).or_default();
        // After that time, the home may have forgotten that the step was closed.
        let is_too_late = slot == self.lock.home
            && locks.grantor.is_none()
            && state.now.mono_ms > self.started_mono_ms + HOME_MS_MAX;
        match reply {
            Ok(LockReply::Granted(grantor, is_first)) if !is_too_late => {
                locks.grantor = Some(grantor);
                Ok(is_first)
            }
            reply => Err(locks.denial.insert(denial_of(reply)).clone()),
        }
    }

    /// Asks the home to commit. `adopts` is the step whose part the commit also finishes.
    pub(super) fn commit_at_home(
        &mut self,
        mut record: CommitRecord,
        begun: Hlc,
        adopts: Option<RequestKey>,
    ) {
        for &slot in self.slots.keys() {
            record.0.entry(slot).or_default().begun = begun;
        }
        let writes = record.0.remove(&self.lock.home).unwrap_or_default();
        let encoded = record.encode();
        let forget = (!encoded.is_empty()).then(|| Verb::forget(&encoded));
        let is_forced = self.lock.is_merging;
        let sent = SentWrites { record, forget, is_incomplete: false, is_forced };
        self.enter(Phase::AskingHome(sent, None));
        self.calls.push_back(WideCall::Home(Verb::Commit { writes, record: encoded, adopts }));
    }

    pub(super) fn take_home_reply(&mut self) -> (SentWrites, SlotReply) {
        let Phase::AskingHome(sent, reply) = &mut self.phase else {
            unreachable!("this phase does not ask the home")
        };
        (std::mem::take(sent), reply.take().expect("the phase has one call"))
    }

    /// Starts the delivery that the home's reply requires. Returns whether the step is known to
    /// have committed, or the reason why the home has rejected it.
    pub(super) fn end_commit(&mut self, state: &NodeState) -> Result<bool, Denial> {
        let (sent, reply) = self.take_home_reply();
        match reply {
            Ok(LockReply::Done) => {
                self.slots.remove(&self.lock.home);
                self.begin_delivery(sent);
                Ok(true)
            }
            Err(failed) if !has_had_no_effect(&failed) => {
                // Only the home knows whether the step has committed.
                if state.keeps(WideRule::Doubt) {
                    self.slots.clear();
                }
                self.begin_delivery(SentWrites { is_incomplete: true, ..SentWrites::default() });
                Ok(false)
            }
            reply => {
                self.begin_delivery(SentWrites::default());
                Err(denial_of(reply))
            }
        }
    }

    /// Sends `Finish` to the slots that may have a lock of the step.
    pub(super) fn begin_delivery(&mut self, sent: SentWrites) {
        self.enter(Phase::Finishing(sent));
        self.finish_slots();
    }

    pub(super) fn finish_of(&self, slot: Slot) -> Verb {
        let Phase::Finishing(sent) = &self.phase else {
            return Verb::Finish { is_forced: false, writes: SlotWrites::default() };
        };
        let writes = sent.record.0.get(&slot).cloned().unwrap_or_default();
        Verb::Finish { is_forced: sent.is_forced && !writes.writes.is_empty(), writes }
    }

    pub(super) fn finish_slots(&mut self) {
        let locked = self.slots.iter().filter(|(_, it)| {
            it.grantor.is_some() || matches!(it.denial, None | Some(Denial::Changed))
        });
        self.calls.extend(locked.map(|(&slot, _)| WideCall::Finish(slot, 0)));
    }

    pub(super) fn take_finish(&mut self, slot: Slot, failures: u8, reply: SlotReply) {
        // A step whose parts have not committed only unlocks its hot keys.
        let Phase::Finishing(sent) = &mut self.phase else { return };
        let has_writes = sent.record.0.get(&slot).is_some_and(|it| !it.writes.is_empty());
        match reply {
            Ok(LockReply::Done) => {}
            Err(failed)
                if has_writes
                    && failures + 1 < failures_max(&failed)
                    && (!self.lock.is_merging || has_had_no_effect(&failed)) =>
            {
                self.delayed.push(WideCall::Finish(slot, failures + 1));
            }
            _ => sent.is_incomplete |= has_writes,
        }
    }
}
