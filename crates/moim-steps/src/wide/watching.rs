//! Finishes or cancels the wide steps of coordinators that are gone.
//!
//! Each owner watches the locks that its replica holds. If one gets old, the owner asks its
//! coordinator about it. If the coordinator has ended the step or does not answer, the owner asks
//! the step's home. It then delivers the record, or unlocks its keys. A lock never just expires.
//!
//! Sometimes the outcome cannot be learned for a long time. The lock is then *suspended*: other requests go on, and the
//! step's writes merge with theirs later. That happens to a merging step, and to a fenced step of a sloppy namespace
//! whose home is on the other side of a split.

use moim_core::NamespaceId;
use moim_core::maps::SlabMap;
use moim_core::quorum::Level;
use moim_core::ring::Slot;
use moim_protocol::consensus::RequestKey;
use moim_protocol::route::Voting;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::{Origin, WideCall};
use moim_state::locks::{Lock, LockRequest, State, Verb};
use moim_state::node_state::NodeState;

use super::probes::{
    HOME_MS_MAX, SECOND_MS, Watch, has_majority, is_first_linked_owner, is_sloppy_split,
};
use super::recovery::Goal;
use super::requests::{Cx, Terms};
use super::state::Wide;
use super::transaction::{Phase, SentWrites, SlotLocks, Transaction};

/// The scan of the lock tables skips a tick for each this many entries. It would otherwise starve a large transaction.
const ENTRIES_PER_TICK: usize = 2_048;
const SKIPPED_TICKS_MAX: usize = 5;

/// The most lock tables that one recovery repairs.
const REPAIRS_MAX: usize = 256;

/// The entries of one step on this node.
#[derive(Debug)]
struct Entries {
    namespace: NamespaceId,
    voting: Voting,
    lock: Lock,
    /// The slots that this node owns.
    owned: Vec<Slot>,
    /// The slots in which other requests wait for the step.
    blocking: Vec<Slot>,
}

fn entries_by_step(state: &NodeState) -> SlabMap<RequestKey, Entries> {
    let mut steps = SlabMap::new();
    for (place, slot, voting, table) in state.store.locks.tables() {
        for lock in &table.0 {
            let entries = steps.entry(lock.id).or_insert_with(|| Entries {
                namespace: place.namespace,
                voting,
                lock: lock.in_state(State::Held),
                owned: Vec::new(),
                blocking: Vec::new(),
            });
            // A suspended lock has two entries in its table.
            if state.placement.owns_place(place) && entries.owned.last() != Some(&slot) {
                entries.owned.push(slot);
            }
            if table.blocking(false).any(|it| std::ptr::eq(it, lock)) {
                entries.blocking.push(slot);
            }
        }
    }
    steps
}

impl Wide {
    /// For how long this node has held its oldest entry of a lock table or open part, in milliseconds.
    pub fn oldest_lock_ms(&self, state: &NodeState) -> u64 {
        let parts =
            state.store.locks.parts.open().filter_map(|it| self.watches.parts.get(&it.head.id));
        self.watches
            .locks
            .values()
            .chain(parts)
            .map(|it| state.now.mono_ms - it.since_mono_ms)
            .max()
            .unwrap_or(0)
    }

    pub(super) fn watch_locks(&mut self, cx: &mut Cx<'_>) {
        if self.watches.skipped_ticks > 0 {
            self.watches.skipped_ticks -= 1;
            return;
        }
        let steps = entries_by_step(cx.state);
        let entries: usize = steps.values().map(|it| it.owned.len()).sum();
        self.watches.skipped_ticks = SKIPPED_TICKS_MAX.min(entries / ENTRIES_PER_TICK);
        let mut known = std::mem::take(&mut self.watches.locks);
        let may_recover = cx.state.admission().is_ok() && cx.state.keeps(WideRule::Resolve);
        // Repairs must leave room for the requests of the recoveries, which would otherwise be rejected every time.
        let mut repairs_left = cx.state.options.operations_max / 2;
        cx.state.store.locks.stuck.clear();
        for (id, entries) in steps {
            let mut watch = known.remove(&id).unwrap_or_else(|| Watch::new(cx.state));
            if may_recover
                && let Some(abandoned_ms) =
                    watch.probe_if_due(id, !entries.blocking.is_empty(), cx.state)
            {
                self.recover(&entries, &mut watch, abandoned_ms, &mut repairs_left, cx);
            }
            let phase = self.recoveries.get(&watch.step).map(|it| &it.txn.phase);
            if watch.is_overdue(cx.state) && !matches!(phase, Some(Phase::Finishing(_))) {
                let slots = entries.blocking.iter().map(|&it| (entries.namespace, it));
                cx.state.store.locks.stuck.extend(slots);
            }
            self.watches.locks.insert(id, watch);
        }
    }

    /// Reads the tables that a recovery has not changed here. This owner may be cut off from their leaders.
    fn repair_tables(entries: &Entries, repairs_left: &mut usize, cx: &mut Cx<'_>) {
        if cx.state.placement.is_consistent(entries.namespace) {
            return;
        }
        for &slot in entries.owned.iter().take(REPAIRS_MAX.min(*repairs_left)) {
            *repairs_left -= 1;
            if let Some(target) = cx
                .state
                .placement
                .locate(entries.namespace, &cx.state.table_key(entries.voting, slot))
            {
                cx.delivery.repair_orphan(&target, cx.state);
            }
        }
    }

    fn recover(
        &mut self,
        entries: &Entries,
        watch: &mut Watch,
        abandoned_ms: u64,
        repairs_left: &mut usize,
        cx: &mut Cx<'_>,
    ) {
        let Entries { namespace, voting, ref lock, .. } = *entries;
        let is_first = |&slot: &Slot| is_first_linked_owner(namespace, voting, slot, cx.state);
        if abandoned_ms < SECOND_MS && !entries.owned.iter().any(is_first) {
            return;
        }
        let mut terms = Terms::of_majority(namespace, voting, cx.state);
        if lock.is_merging {
            terms.r = None;
            terms.w = None;
        }
        let must_wait = if lock.is_merging {
            !watch.is_settled(&entries.owned, cx.state) && cx.state.keeps(WideRule::Settle)
        } else {
            !has_majority(namespace, voting, lock.home, cx.state)
        };
        if must_wait || entries.owned.is_empty() {
            let is_split = must_wait
                && is_sloppy_split(namespace, cx.state)
                && abandoned_ms >= SECOND_MS
                && cx.state.keeps(WideRule::Suspend);
            for &slot in &entries.blocking {
                if lock.is_merging || (is_split && has_majority(namespace, voting, slot, cx.state))
                {
                    let request = LockRequest { lock: lock.clone(), verb: Verb::Suspend };
                    terms.send(slot, &[], &request, Origin::Nobody, cx);
                }
            }
            return;
        }
        if self.recoveries.contains_key(&watch.step) {
            return;
        }
        if watch.step > 0 {
            Self::repair_tables(entries, repairs_left, cx);
        }
        if lock.is_merging && cx.state.keeps(WideRule::Settle) {
            (terms.r, terms.w) = (Some(Level::All), Some(Level::All));
        }
        watch.step = self.next_id(cx.state).number;
        let mut txn = Transaction::new(watch.step, lock.clone(), terms, cx.state);
        let others = entries.owned.iter().filter(|&&it| it != lock.home);
        txn.slots.extend(others.map(|&it| (it, SlotLocks::default())));
        if cx.state.keeps(WideRule::AskHome) || txn.slots.is_empty() {
            let has_ended = watch.ended.is_some()
                || cx.state.now.mono_ms > watch.since_mono_ms + 2 * HOME_MS_MAX;
            txn.enter(Phase::AskingHome(SentWrites::default(), None));
            txn.calls.push_back(WideCall::Home(Verb::Close { has_ended }));
        } else {
            txn.begin_delivery(SentWrites::default());
        }
        self.add_recovery(txn, Goal::Locks);
    }
}
