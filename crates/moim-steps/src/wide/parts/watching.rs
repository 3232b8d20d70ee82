//! Recovers the parts of coordinators that are gone.
//!
//! An owner asks the coordinator about an old part, as it does about a lock (`watching`). A
//! recovery then asks all groups of the step. A group that lacks its part stores an abort record,
//! which aborts the step.

use moim_core::maps::{SlabMap, VecMap};
use moim_core::ring::Slot;
use moim_protocol::api::Effect;
use moim_protocol::consensus::RequestKey;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::WideCall;
use moim_state::locks::parts::{Outlook, PartId, PartReply, PartVerb};
use moim_state::locks::{Lock, voting_of};
use moim_state::node_state::NodeState;

use super::state::{Parts, PartsPhase, SentPart, Verdict, is_prepared};
use crate::wide::probes::{
    HOME_MS_MAX, SECOND_MS, Watch, has_majority, is_first_linked_owner, is_sloppy_split,
};
use crate::wide::recovery::{Goal, lost_outcome};
use crate::wide::requests::{Cx, Terms};
use crate::wide::state::Wide;
use crate::wide::transaction::{Phase, Transaction};

/// No owner votes for a request later than this many default timeouts after its deadline.
const GRACE_TIMEOUTS: u64 = 4;

/// A guard outlasts its part by this many default timeouts, which is the timeout of a read in a pipeline.
const GUARD_TIMEOUTS: u64 = 10;

/// A bulk step gets one more timeout for this many parts, before other requests stop waiting for it.
const PARTS_PER_TIMEOUT: u64 = 4;

/// Whether no request of a step's coordinator can still run.
fn is_over(watch: &Watch, state: &NodeState) -> bool {
    let ended_ms = watch.ended_mono_ms.unwrap_or(watch.since_mono_ms + 2 * HOME_MS_MAX);
    let request_ms = u64::from(state.options.request_timeout_max_ms)
        + GRACE_TIMEOUTS * u64::from(state.options.request_timeout_ms);
    ended_ms + request_ms <= state.now.mono_ms
}

/// Tells the requests that wait for a part whether that is worthwhile.
fn update_outlook(id: &PartId, watch: &Watch, state: &mut NodeState) {
    let (namespace, anchor) = (id.0, Slot::of_key(&id.1));
    let voting = voting_of(&id.1);
    // A coordinator that cannot reach the part's leader may keep trying for a minute.
    let parts = state.store.locks.parts.get(id).map_or(0, |it| it.head.anchors.len() as u64);
    let oldest_ms =
        (GUARD_TIMEOUTS + parts / PARTS_PER_TIMEOUT) * u64::from(state.options.request_timeout_ms);
    let is_overdue =
        watch.is_overdue(state) || watch.since_mono_ms + oldest_ms <= state.now.mono_ms;
    let is_cut_off = !has_majority(namespace, voting, anchor, state);
    let outlook = match () {
        () if is_cut_off && is_sloppy_split(namespace, state) => Outlook::Ignored,
        () if is_cut_off || is_overdue => Outlook::Stuck,
        () => Outlook::Soon,
    };
    let locks = &mut state.store.locks;
    locks.parts.set_outlook(id, outlook);
    if is_overdue && let Some(part) = locks.parts.get(id) {
        locks.stuck.extend(part.slots.iter().map(|&slot| (namespace, slot)));
    }
}

impl Wide {
    pub(in crate::wide) fn watch_parts(&mut self, cx: &mut Cx<'_>) {
        let read_ms = GUARD_TIMEOUTS * u64::from(cx.state.options.request_timeout_ms);
        cx.state.store.locks.parts.expire_guards(cx.state.now.mono_ms, read_ms);
        let mut steps = SlabMap::<RequestKey, Vec<PartId>>::new();
        for (id, part) in cx.state.store.locks.parts.all() {
            if cx.state.placement.repairs(part.place) {
                steps.entry(part.head.id).or_default().push(id.clone());
            }
        }
        let mut known = std::mem::take(&mut self.watches.parts);
        let may_recover = cx.state.admission().is_ok() && cx.state.keeps(WideRule::Resolve);
        for (id, held) in steps {
            let mut watch = known.remove(&id).unwrap_or_else(|| Watch::new(cx.state));
            let mut is_blocking = false;
            for part in &held {
                if cx.state.locking_part(part).is_some() {
                    is_blocking = true;
                    update_outlook(part, &watch, cx.state);
                }
            }
            if may_recover
                && let Some(abandoned_ms) = watch.probe_if_due(id, is_blocking, cx.state)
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
        let (namespace, is_over) = (held[0].0, is_over(watch, cx.state));
        let voting = voting_of(&held[0].1);
        let heads = || held.iter().filter_map(|id| Some(&cx.state.store.locks.parts.get(id)?.head));
        let Some(head) = heads().find(|it| is_over || it.state.is_open()) else { return };
        let head = head.in_state(head.state);
        // This replica may only have missed the end of the step. Reads of ended parts would just take the room of the calls below.
        for id in held {
            if cx.state.store.locks.parts.get(id).is_some_and(|it| it.head.state.is_open())
                && let Some(target) = cx.state.placement.locate(namespace, &id.1)
            {
                cx.delivery.repair_orphan(&target, cx.state);
            }
        }
        let is_due = |(_, key): &PartId| {
            let anchor = Slot::of_key(key);
            has_majority(namespace, voting, anchor, cx.state)
                && (abandoned_ms >= SECOND_MS
                    || is_first_linked_owner(namespace, voting, anchor, cx.state))
        };
        if !held.iter().any(is_due) {
            return;
        }
        watch.step = self.next_id(cx.state).number;
        let terms = Terms::of_majority(namespace, voting, cx.state);
        let lock = Lock::new(head.id, Slot::of_key(&held[0].1), 0, false);
        let lock = Lock { recoveries: head.recoveries, ..lock };
        let mut txn = Transaction::new(watch.step, lock, terms, cx.state);
        let mut by_anchor = VecMap::new();
        for &anchor in &head.anchors {
            let own = held.iter().find(|(_, key)| Slot::of_key(key) == anchor);
            let own = own.and_then(|id| cx.state.store.locks.parts.get(id));
            let keys = own.map_or_default(|it| it.head.keys.clone());
            let part = SentPart { keys, is_held: own.is_some(), ..SentPart::default() };
            by_anchor.insert(anchor, part);
            if has_majority(namespace, voting, anchor, cx.state) {
                txn.calls
                    .push_back(WideCall::Part(anchor, PartVerb::Ask { records_abort: !is_over }));
            }
        }
        txn.enter(Phase::Parts(Parts { phase: PartsPhase::Asking, by_anchor, bulk: None }));
        let may_suspend = txn.calls.len() < head.anchors.len()
            && is_sloppy_split(namespace, cx.state)
            && abandoned_ms >= SECOND_MS
            && cx.state.keeps(WideRule::Suspend);
        self.add_recovery(txn, Goal::Parts { may_forget: is_over, may_suspend });
    }
}

impl Transaction {
    /// Lists the keys of a step that is aborted although lost owners may have had its missing part.
    fn warn_if_part_is_lost(&self, state: &mut NodeState) {
        let parts = &self.parts().by_anchor;
        let Some(policy) = state.placement.policy(self.terms.namespace) else { return };
        if !parts.keys().any(|&anchor| self.may_have_lost(anchor, state)) {
            return;
        }
        for (&anchor, part) in parts.iter().filter(|(_, it)| it.reply == Some(PartReply::Prepared))
        {
            let mut lock = self.lock.clone();
            lock.add_names(&part.keys);
            state.effects.push(Effect::Warning(lost_outcome(&policy.name, anchor, &lock)));
        }
    }

    /// Continues a recovery whose groups have answered or failed.
    pub(in crate::wide) fn end_asking(&mut self, may_suspend: bool, state: &mut NodeState) {
        let verdict = self.decide(state).expect("a recovery has asked the groups already");
        if verdict == Verdict::Aborted {
            self.warn_if_part_is_lost(state);
        }
        if verdict != Verdict::Unknown {
            state.stats.wide_recoveries += u64::from(!self.calls.is_empty());
        } else if may_suspend {
            self.call_parts(&PartVerb::Suspend, is_prepared);
        }
    }
}
