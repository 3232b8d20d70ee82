//! Recovers the parts of coordinators that are gone.
//!
//! An owner asks the coordinator about an old part, as it does about a lock (`watching`). A
//! recovery then asks all groups of the step. A group that lacks its part stores an abort record,
//! which aborts the step.

use moim_core::maps::{SlabMap, VecMap};
use moim_core::quorum::Level;
use moim_core::ring::Slot;
use moim_protocol::api::Effect;
use moim_protocol::consensus::RequestKey;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::WideCall;
use moim_state::locks::Lock;
use moim_state::locks::parts::{Outlook, PartId, PartReply, PartVerb};
use moim_state::node_state::Turn;

use super::state::{Parts, PartsPhase, SentPart, Verdict, is_prepared};
use crate::wide::probes::{
    HOME_MS_MAX, SECOND_MS, Watch, has_majority, is_first_linked_owner, owners_of,
};
use crate::wide::recovery::{Goal, lost_outcome};
use crate::wide::requests::{Cx, Terms};
use crate::wide::state::Wide;
use crate::wide::transaction::{Phase, Transaction};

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
    pub(in crate::wide) fn watch_parts(&mut self, cx: &mut Cx<'_>) {
        let read_ms = GUARD_TIMEOUTS * u64::from(cx.turn.options.request_timeout_ms);
        cx.turn.store.locks.parts.expire_guards(cx.turn.now.mono_ms, read_ms);
        let mut steps = SlabMap::<RequestKey, Vec<PartId>>::new();
        for (id, part) in cx.turn.store.locks.parts.all() {
            if cx.turn.placement.repairs(part.place) {
                steps.entry(part.head.id).or_default().push(id.clone());
            }
        }
        let mut known = std::mem::take(&mut self.watches.parts);
        let may_recover = cx.turn.admission().is_ok() && cx.turn.keeps(WideRule::Resolve);
        for (id, held) in steps {
            let mut watch = known.remove(&id).unwrap_or_else(|| Watch::new(cx.turn));
            let mut is_blocking = false;
            for part in &held {
                if cx.turn.locking_part(part).is_some() {
                    is_blocking = true;
                    update_outlook(part, &watch, cx.turn);
                }
            }
            if may_recover
                && let Some(abandoned_ms) = watch.probe_if_due(id, is_blocking, cx.turn)
                && !self.recoveries.contains_key(&watch.step)
            {
                self.recover_parts(&held, &mut watch, abandoned_ms, cx);
            }
            self.watches.parts.insert(id, watch);
        }
    }

    /// Starts the recovery of a step of which this node's replica holds these parts.
    fn recover_parts(
        &mut self,
        held: &[PartId],
        watch: &mut Watch,
        abandoned_ms: u64,
        cx: &mut Cx<'_>,
    ) {
        let (namespace, is_over) = (held[0].0, is_over(watch, cx.turn));
        let heads = || held.iter().filter_map(|id| Some(&cx.turn.store.locks.parts.get(id)?.head));
        let Some(head) = heads().find(|it| is_over || it.state.is_open()) else { return };
        let head = head.in_state(head.state);
        // This replica may only have missed the end of the step.
        for (_, key) in held {
            if let Some(target) = cx.turn.placement.locate(namespace, key) {
                cx.delivery.repair_orphan(&target, cx.turn);
            }
        }
        let is_due = |(_, key): &PartId| {
            let anchor = Slot::of_key(key);
            has_majority(namespace, anchor, cx.turn)
                && (abandoned_ms >= SECOND_MS || is_first_linked_owner(namespace, anchor, cx.turn))
        };
        if !held.iter().any(is_due) {
            return;
        }
        watch.step = self.next_id(cx.turn).number;
        let level = Some(Level::Quorum);
        let terms = Terms { namespace, r: level, w: level, timeout_ms: None };
        let lock = Lock::new(head.id, Slot::of_key(&held[0].1), 0, false);
        let lock = Lock { recoveries: head.recoveries, ..lock };
        let mut txn = Transaction::new(watch.step, lock, terms, cx.turn);
        let mut by_anchor = VecMap::new();
        for &anchor in &head.anchors {
            let own = held.iter().find(|(_, key)| Slot::of_key(key) == anchor);
            let own = own.and_then(|id| cx.turn.store.locks.parts.get(id));
            let keys = own.map(|it| it.head.keys.clone()).unwrap_or_default();
            let part = SentPart { keys, is_held: own.is_some(), ..SentPart::default() };
            by_anchor.insert(anchor, part);
            if has_majority(namespace, anchor, cx.turn) {
                txn.calls
                    .push_back(WideCall::Part(anchor, PartVerb::Ask { records_abort: !is_over }));
            }
        }
        txn.enter(Phase::Parts(Parts { phase: PartsPhase::Asking, by_anchor, bulk: None }));
        let may_suspend = txn.calls.len() < head.anchors.len()
            && cx.turn.placement.policy(namespace).is_some_and(|it| it.sloppy)
            && abandoned_ms >= SECOND_MS
            && cx.turn.keeps(WideRule::Suspend);
        self.add_recovery(txn, Goal::Parts { may_forget: is_over, may_suspend });
    }
}

impl Transaction {
    /// Lists the keys of a step that is aborted although lost owners may have had its missing part.
    fn warn_if_part_is_lost(&self, turn: &mut Turn) {
        let parts = &self.parts().by_anchor;
        let Some(policy) = turn.placement.policy(self.terms.namespace) else { return };
        if !parts.keys().any(|&anchor| self.may_have_lost(anchor, turn)) {
            return;
        }
        for (&anchor, part) in parts.iter().filter(|(_, it)| it.reply == Some(PartReply::Prepared))
        {
            let mut lock = self.lock.clone();
            lock.add_names(&part.keys);
            turn.effects.push(Effect::Warning(lost_outcome(&policy.name, anchor, &lock)));
        }
    }

    /// Continues a recovery whose groups have answered or failed.
    pub(in crate::wide) fn end_asking(&mut self, may_suspend: bool, turn: &mut Turn) {
        let verdict = self.decide(turn).expect("a recovery has asked the groups already");
        if verdict == Verdict::Aborted {
            self.warn_if_part_is_lost(turn);
        }
        if verdict != Verdict::Unknown {
            turn.stats.wide_recoveries += u64::from(!self.calls.is_empty());
        } else if may_suspend {
            self.call_parts(&PartVerb::Suspend, is_prepared);
        }
    }
}
