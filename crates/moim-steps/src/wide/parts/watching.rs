//! Recovers the parts of coordinators that are gone.
//!
//! An owner asks the coordinator about an old part, as it does about a lock (`recovery`). A
//! recovery then asks all groups of the step. A group that lacks its part stores an abort record,
//! which aborts the step.

use moim_core::maps::SlabMap;
use moim_core::quorum::Level;
use moim_core::ring::Slot;
use moim_protocol::api::Effect;
use moim_protocol::consensus::RequestKey;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::WideCall;
use moim_state::locks::Lock;
use moim_state::locks::parts::{Outlook, PartId, PartReply, PartVerb};
use moim_state::turn::Turn;

use super::SentPart;
use crate::delivery::Delivery;
use crate::wide::Wide;
use crate::wide::calls::Terms;
use crate::wide::recovery::{
    HOME_MS_MAX, SECOND_MS, Watch, has_majority, is_first_linked_owner, lost_outcome, owners_of,
};
use crate::wide::step::{Phase, Step};

/// No owner votes for a request later than this many default timeouts after its deadline.
const GRACE_TIMEOUTS: u64 = 4;

/// A guard outlasts its part by this many default timeouts, which is the timeout of a read in a pipeline.
const GUARD_TIMEOUTS: u64 = 10;

/// Whether no request of a step's coordinator can still run.
fn is_over(watch: &Watch, turn: &Turn) -> bool {
    let ended_ms = watch.ended_mono_ms.unwrap_or(watch.since_mono_ms + 2 * HOME_MS_MAX);
    let request_ms = u64::from(turn.options.request_timeout_max_ms)
        + GRACE_TIMEOUTS * u64::from(turn.options.request_timeout_ms);
    ended_ms + request_ms <= turn.now.mono_ms
}

/// Tells the requests that wait for a part whether that is worthwhile.
fn update_outlook(id: &PartId, watch: &Watch, turn: &mut Turn) {
    let (namespace, anchor) = (id.0, Slot::of_key(&id.1));
    // A coordinator that cannot reach the part's leader may keep trying for a minute.
    let oldest_ms = GUARD_TIMEOUTS * u64::from(turn.options.request_timeout_ms);
    let is_overdue = watch.is_overdue(turn) || watch.since_mono_ms + oldest_ms <= turn.now.mono_ms;
    let is_full = || turn.has_full_disk(owners_of(namespace, anchor, turn).into_iter());
    let outlook = match () {
        () if !has_majority(namespace, anchor, turn) || (is_overdue && is_full()) => {
            Outlook::CutOff
        }
        () if is_overdue => Outlook::Stuck,
        () => Outlook::Soon,
    };
    let locks = &mut turn.store.locks;
    locks.parts.set_outlook(id, outlook);
    if is_overdue && let Some(part) = locks.parts.get(id) {
        locks.stuck.extend(part.head.keys.iter().map(|key| (namespace, Slot::of_key(key))));
    }
}

impl Wide {
    pub(in crate::wide) fn watch_parts(&mut self, delivery: &mut Delivery, turn: &mut Turn) {
        let read_ms = GUARD_TIMEOUTS * u64::from(turn.options.request_timeout_ms);
        turn.store.locks.parts.expire_guards(turn.now.mono_ms, read_ms);
        let mut steps = SlabMap::<RequestKey, Vec<PartId>>::new();
        for (id, part) in turn.store.locks.parts.all() {
            if turn.placement.repairs(part.place) {
                steps.entry(part.head.id).or_default().push(id.clone());
            }
        }
        let mut known = std::mem::take(&mut self.recovery.parts);
        let may_recover = turn.admission().is_ok() && turn.keeps(WideRule::Resolve);
        for (id, held) in steps {
            let mut watch = known.remove(&id).unwrap_or_else(|| Watch::new(turn));
            let mut is_blocking = false;
            for part in &held {
                if turn.locking_part(part).is_some() {
                    is_blocking = true;
                    update_outlook(part, &watch, turn);
                }
            }
            if may_recover
                && let Some(abandoned_ms) = watch.probe_if_due(id, is_blocking, turn)
                && !self.steps.contains_key(&watch.step)
            {
                self.recover_parts(&held, &mut watch, abandoned_ms, delivery, turn);
            }
            self.recovery.parts.insert(id, watch);
        }
    }

    /// Starts the recovery of a step of which this node's replica holds these parts.
    fn recover_parts(
        &mut self,
        held: &[PartId],
        watch: &mut Watch,
        abandoned_ms: u64,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let (namespace, is_over) = (held[0].0, is_over(watch, turn));
        let heads = || held.iter().filter_map(|id| Some(&turn.store.locks.parts.get(id)?.head));
        let Some(head) = heads().find(|it| is_over || it.state.is_open()) else { return };
        let head = head.in_state(head.state);
        // This replica may only have missed the end of the step.
        for (_, key) in held {
            if let Some(target) = turn.placement.locate(namespace, key) {
                delivery.repair_orphan(&target, turn);
            }
        }
        let is_due = |(_, key): &PartId| {
            let anchor = Slot::of_key(key);
            has_majority(namespace, anchor, turn)
                && (abandoned_ms >= SECOND_MS || is_first_linked_owner(namespace, anchor, turn))
        };
        if !held.iter().any(is_due) {
            return;
        }
        watch.step = self.next_id(turn).number;
        let level = Some(Level::Quorum);
        let terms = Terms { namespace, r: level, w: level, timeout_ms: None };
        let lock = Lock::new(head.id, Slot::of_key(&held[0].1), 0, false);
        let mut step =
            Step::new(watch.step, Lock { recoveries: head.recoveries, ..lock }, terms, turn);
        for &anchor in &head.anchors {
            let own = held.iter().find(|(_, key)| Slot::of_key(key) == anchor);
            let own = own.and_then(|id| turn.store.locks.parts.get(id));
            let keys = own.map(|it| it.head.keys.clone()).unwrap_or_default();
            let part = SentPart { keys, is_held: own.is_some(), ..SentPart::default() };
            step.parts.by_anchor.insert(anchor, part);
            if has_majority(namespace, anchor, turn) {
                step.calls
                    .push_back(WideCall::Part(anchor, PartVerb::Ask { records_abort: !is_over }));
            }
        }
        step.phase = Phase::Asking;
        step.parts.may_forget = is_over;
        step.parts.may_suspend = step.calls.len() < head.anchors.len()
            && turn.placement.policy(namespace).is_some_and(|it| it.sloppy)
            && abandoned_ms >= SECOND_MS
            && turn.keeps(WideRule::Suspend);
        self.add_step(step);
    }
}

impl Step {
    /// Lists the keys of a step that is aborted although lost owners may have had its missing part.
    pub(super) fn warn_if_part_is_lost(&self, turn: &mut Turn) {
        let parts = &self.parts.by_anchor;
        let Some(policy) = turn.placement.policy(self.terms.namespace) else { return };
        if self.is_own() || !parts.keys().any(|&anchor| self.may_have_lost(anchor, turn)) {
            return;
        }
        for (&anchor, part) in parts.iter().filter(|(_, it)| it.reply == Some(PartReply::Prepared))
        {
            let mut lock = self.lock.clone();
            lock.add_names(&part.keys);
            turn.effects.push(Effect::Warning(lost_outcome(&policy.name, anchor, &lock)));
        }
    }
}
