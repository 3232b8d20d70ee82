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
use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_core::quorum::Level;
use moim_core::ring::Slot;
use moim_protocol::api::Effect;
use moim_protocol::consensus::RequestKey;
use moim_protocol::membership::recoveries;
use moim_protocol::message::wide::WideMessage;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::{Origin, WideCall};
use moim_state::locks::{CommitRecord, Lock, LockReply, LockRequest, State, Verb, table_key};
use moim_state::owners::{Owners, majority};
use moim_state::turn::Turn;

use super::Wide;
use super::calls::Terms;
use super::step::{Phase, SlotLocks, Step};
use crate::delivery::Delivery;

/// A coordinator must lock its home within this many milliseconds. The home remembers a closed step
/// for twice as long.
pub(super) const HOME_MS_MAX: u64 = 60_000;

/// The age at which a lock's coordinator is asked about it, and the first interval between
/// recoveries, in milliseconds.
const PROBE_MS: u64 = 100;

/// An owner leaves a recovery to the first owner for this many milliseconds.
pub(super) const SECOND_MS: u64 = 300;

/// The longest interval between two recoveries of a step that holds no keys, in milliseconds.
const RETRY_MS_MAX: u64 = 5_000;

/// The scan of the lock tables skips a tick for each this many entries. It would otherwise starve a large transaction.
const ENTRIES_PER_TICK: usize = 2_048;
const SKIPPED_TICKS_MAX: usize = 5;

/// The most lock tables that one recovery repairs.
const REPAIRS_MAX: usize = 256;

/// The steps of which this node's replica holds an entry in a lock table, or a part.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    locks: SlabMap<RequestKey, Watch>,
    pub(super) parts: SlabMap<RequestKey, Watch>,
    /// The ticks until the lock tables are scanned again.
    skipped_ticks: usize,
}

#[derive(Debug, Default)]
pub(super) struct Watch {
    pub(super) since_mono_ms: u64,
    /// The number of probes since the coordinator last reported that the step runs.
    probes: u64,
    /// When this node learned that the coordinator has ended the step.
    ended: Option<Hlc>,
    pub(super) ended_mono_ms: Option<u64>,
    /// When the coordinator was first found to be gone.
    abandoned_mono_ms: Option<u64>,
    next_mono_ms: u64,
    /// The number of the last recovery.
    pub(super) step: u64,
}

/// The entries of one step on this node.
#[derive(Debug)]
struct Entries {
    namespace: NamespaceId,
    lock: Lock,
    /// The slots that this node owns.
    owned: Vec<Slot>,
    /// The slots in which other requests wait for the step.
    blocking: Vec<Slot>,
}

impl Recovery {
    pub(super) fn on_probed(&mut self, id: RequestKey, is_running: bool, turn: &Turn) {
        let watches = self.locks.get_mut(&id).into_iter().chain(self.parts.get_mut(&id));
        for watch in watches.filter(|it| it.ended.is_none()) {
            if is_running {
                (watch.probes, watch.abandoned_mono_ms) = (0, None);
            } else {
                (watch.ended, watch.next_mono_ms) =
                    (Some(turn.clock.last().max(Hlc::from_millis(turn.now.wall_ms))), 0);
            }
        }
    }
}

impl Watch {
    pub(super) fn new(turn: &Turn) -> Self {
        let now_ms = turn.now.mono_ms;
        Self { since_mono_ms: now_ms, next_mono_ms: now_ms + PROBE_MS, ..Self::default() }
    }

    /// Whether the step has had no coordinator for a whole timeout.
    pub(super) fn is_overdue(&self, turn: &Turn) -> bool {
        let timeout_ms = u64::from(turn.options.request_timeout_ms);
        self.abandoned_mono_ms.is_some_and(|it| it + timeout_ms <= turn.now.mono_ms)
    }

    /// Calls [`Self::probe`] at intervals that grow. They stay short if other requests wait for the step.
    pub(super) fn probe_if_due(
        &mut self,
        id: RequestKey,
        is_blocking: bool,
        turn: &mut Turn,
    ) -> Option<u64> {
        if turn.now.mono_ms < self.next_mono_ms {
            return None;
        }
        self.next_mono_ms = turn.now.mono_ms + PROBE_MS;
        let abandoned_ms = self.probe(id, turn)?;
        self.next_mono_ms +=
            (abandoned_ms / 4).min(if is_blocking { SECOND_MS } else { RETRY_MS_MAX });
        Some(abandoned_ms)
    }

    /// Asks the coordinator about the step. Returns for how many milliseconds the step has been
    /// without one.
    fn probe(&mut self, id: RequestKey, turn: &mut Turn) -> Option<u64> {
        let (coordinator, now_ms) = (id.origin.0, turn.now.mono_ms);
        let is_removed = turn.record().is_some_and(|it| it.is_outsider(coordinator))
            && !turn.can_ask(coordinator);
        if is_removed {
            self.ended.get_or_insert_with(|| turn.clock.last());
        }
        if self.ended.is_some() {
            self.ended_mono_ms.get_or_insert(now_ms);
        } else {
            self.probes += 1;
            turn.send_wide(
                turn.next_hop(coordinator).unwrap_or(coordinator),
                WideMessage::Probe(id, turn.own()),
            );
        }
        let is_silent = self.probes * PROBE_MS > u64::from(turn.options.request_timeout_ms);
        let is_lost = turn.is_lost_with_witness(coordinator) || turn.is_cut_off(coordinator);
        let is_abandoned = self.ended.is_some() || is_silent || is_lost;
        is_abandoned.then(|| now_ms - *self.abandoned_mono_ms.get_or_insert(now_ms))
    }

    /// Whether every write of a merging step has reached its owners, and all of them can be asked.
    fn is_settled(&self, entries: &Entries, turn: &Turn) -> bool {
        let margin_ms = u64::from(turn.options.request_timeout_ms) + turn.options.max_clock_skew_ms;
        let is_complete = |ended: Hlc| {
            let partitions = entries.owned.iter().map(|&slot| turn.partitions_in_force().of(slot));
            { partitions }
                .all(|it| turn.copies.complete_until(it).millis() > ended.millis() + margin_ms)
        };
        self.ended.is_some_and(is_complete)
            && turn.placement.other_members().into_iter().all(|it| turn.is_linked(it))
    }
}

pub(super) fn owners_of(namespace: NamespaceId, slot: Slot, turn: &Turn) -> Owners {
    let Some(policy) = turn.placement.policy(namespace) else { return Owners::new() };
    let (mut owners, sets) = turn.placement.owners_for(turn.partitions_in_force().of(slot), policy);
    owners.truncate(sets.in_force.into());
    owners
}

pub(super) fn is_first_linked_owner(namespace: NamespaceId, slot: Slot, turn: &Turn) -> bool {
    owners_of(namespace, slot, turn).into_iter().find(|&it| turn.is_linked(it)) == Some(turn.own())
}

/// Whether most owners of a slot are on this side of a split, or can be reached through a peer.
pub(super) fn has_majority(namespace: NamespaceId, slot: Slot, turn: &Turn) -> bool {
    let owners = owners_of(namespace, slot, turn);
    let reached = owners.iter().filter(|&&owner| !turn.is_cut_off(owner)).count();
    reached >= majority(u8::try_from(owners.len()).unwrap_or(u8::MAX)).into()
}

fn entries_by_step(turn: &Turn) -> SlabMap<RequestKey, Entries> {
    let mut steps = SlabMap::new();
    for (place, slot, table) in turn.store.locks.tables() {
        for lock in &table.0 {
            let entries = steps.entry(lock.id).or_insert_with(|| Entries {
                namespace: place.namespace,
                lock: lock.in_state(State::Held),
                owned: Vec::new(),
                blocking: Vec::new(),
            });
            // A suspended lock has two entries in its table.
            if turn.placement.owns_place(place) && entries.owned.last() != Some(&slot) {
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
    pub fn oldest_lock_ms(&self, turn: &Turn) -> u64 {
        let parts =
            turn.store.locks.parts.open().filter_map(|it| self.recovery.parts.get(&it.head.id));
        self.recovery
            .locks
            .values()
            .chain(parts)
            .map(|it| turn.now.mono_ms - it.since_mono_ms)
            .max()
            .unwrap_or(0)
    }

    pub(super) fn watch_locks(&mut self, delivery: &mut Delivery, turn: &mut Turn) {
        if self.recovery.skipped_ticks > 0 {
            self.recovery.skipped_ticks -= 1;
            return;
        }
        let steps = entries_by_step(turn);
        let entries: usize = steps.values().map(|it| it.owned.len()).sum();
        self.recovery.skipped_ticks = SKIPPED_TICKS_MAX.min(entries / ENTRIES_PER_TICK);
        let mut known = std::mem::take(&mut self.recovery.locks);
        let may_recover = turn.admission().is_ok() && turn.keeps(WideRule::Resolve);
        // Repairs must leave room for the requests of the recoveries, which would otherwise be rejected every time.
        let mut repairs_left = turn.options.operations_max / 2;
        turn.store.locks.stuck.clear();
        for (id, entries) in steps {
            let mut watch = known.remove(&id).unwrap_or_else(|| Watch::new(turn));
            if may_recover
                && let Some(abandoned_ms) =
                    watch.probe_if_due(id, !entries.blocking.is_empty(), turn)
            {
                self.recover(&entries, &mut watch, abandoned_ms, &mut repairs_left, delivery, turn);
            }
            let is_ending =
                self.steps.get(&watch.step).is_some_and(|it| it.phase == Phase::Finishing);
            if watch.is_overdue(turn) && !is_ending {
                turn.store
                    .locks
                    .stuck
                    .extend(entries.blocking.iter().map(|&it| (entries.namespace, it)));
            }
            self.recovery.locks.insert(id, watch);
        }
    }

    /// Reads the tables that a recovery has not changed here. This owner may be cut off from their leaders.
    fn repair_tables(
        entries: &Entries,
        repairs_left: &mut usize,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        if turn.placement.is_consistent(entries.namespace) {
            return;
        }
        for &slot in entries.owned.iter().take(REPAIRS_MAX.min(*repairs_left)) {
            *repairs_left -= 1;
            if let Some(target) = turn.placement.locate(entries.namespace, &table_key(slot)) {
                delivery.repair_orphan(&target, turn);
            }
        }
    }

    fn recover(
        &mut self,
        entries: &Entries,
        watch: &mut Watch,
        abandoned_ms: u64,
        repairs_left: &mut usize,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let Entries { namespace, ref lock, .. } = *entries;
        let is_first = |&slot: &Slot| is_first_linked_owner(namespace, slot, turn);
        if abandoned_ms < SECOND_MS && !entries.owned.iter().any(is_first) {
            return;
        }
        let level = (!lock.is_merging).then_some(Level::Quorum);
        let mut terms = Terms { namespace, r: level, w: level, timeout_ms: None };
        let is_sloppy = turn.placement.policy(namespace).is_some_and(|it| it.sloppy);
        let must_wait = if lock.is_merging {
            !watch.is_settled(entries, turn) && turn.keeps(WideRule::Settle)
        } else {
            !has_majority(namespace, lock.home, turn)
        };
        if must_wait || entries.owned.is_empty() {
            let is_split = must_wait
                && is_sloppy
                && abandoned_ms >= SECOND_MS
                && turn.keeps(WideRule::Suspend);
            for &slot in &entries.blocking {
                if lock.is_merging || (is_split && has_majority(namespace, slot, turn)) {
                    let request = LockRequest { lock: lock.clone(), verb: Verb::Suspend };
                    Self::send_lock_request(
                        terms,
                        slot,
                        &[],
                        &request,
                        Origin::Nobody,
                        delivery,
                        turn,
                    );
                }
            }
            return;
        }
        if self.steps.contains_key(&watch.step) {
            return;
        }
        if watch.step > 0 {
            Self::repair_tables(entries, repairs_left, delivery, turn);
        }
        if lock.is_merging && turn.keeps(WideRule::Settle) {
            (terms.r, terms.w) = (Some(Level::All), Some(Level::All));
        }
        watch.step = self.next_id(turn).number;
        let mut step = Step::new(watch.step, lock.clone(), terms, turn);
        step.slots.extend(
            entries
                .owned
                .iter()
                .filter(|&&it| it != lock.home)
                .map(|&it| (it, SlotLocks::default())),
        );
        if turn.keeps(WideRule::AskHome) || step.slots.is_empty() {
            let has_ended =
                watch.ended.is_some() || turn.now.mono_ms > watch.since_mono_ms + 2 * HOME_MS_MAX;
            step.phase = Phase::Closing;
            step.calls.push_back(WideCall::Home(Verb::Close { has_ended }));
        } else {
            step.begin_delivery();
        }
        self.add_step(step);
    }
}

/// The warning about the keys of a lock whose step may have committed.
pub(super) fn lost_outcome(namespace: &str, slot: Slot, lock: &Lock) -> String {
    format!(
        "the outcome of a command across slots was lost, so these keys may lack its writes; check them: \
         namespace {namespace}, slot {}: {}",
        slot.get(),
        lock.names.escape_ascii()
    )
}

impl Step {
    /// Whether a slot may have lost its owners since the step began.
    pub(super) fn may_have_lost(&self, slot: Slot, turn: &Turn) -> bool {
        let place = Place {
            partition: turn.partitions_in_force().of(slot),
            namespace: self.terms.namespace,
        };
        turn.record()
            .is_some_and(|it| recoveries(it.version) > self.lock.recoveries || it.is_lost(place))
    }

    /// Lists the keys of a step that is cancelled although lost owners may have had its commit record.
    fn warn_if_record_is_lost(&self, turn: &mut Turn) {
        let Some(policy) = turn.placement.policy(self.terms.namespace) else { return };
        if !self.may_have_lost(self.lock.home, turn) {
            return;
        }
        for (_, slot, table) in
            turn.store.locks.tables().filter(|it| self.slots.contains_key(&it.1))
        {
            if let Some(lock) = table.find(self.lock.id, State::Held) {
                turn.effects.push(Effect::Warning(lost_outcome(&policy.name, slot, lock)));
            }
        }
    }

    /// Continues a recovery with the answer of the home.
    pub(super) fn end_closing(&mut self, turn: &mut Turn) {
        assert!(!self.is_own(), "only a recovery closes a step");
        match self.sent_writes.home_reply.take() {
            Some(Ok(LockReply::Closed)) => self.warn_if_record_is_lost(turn),
            Some(Ok(LockReply::Record(encoded)))
                if let Ok(record) = CommitRecord::decode(encoded.clone()) =>
            {
                self.slots.extend(record.0.keys().map(|&slot| (slot, SlotLocks::default())));
                (self.sent_writes.record, self.sent_writes.forget) =
                    (record, Some(Verb::Forget { has_key: true }));
            }
            _ => self.slots.clear(),
        }
        turn.stats.wide_recoveries += u64::from(!self.slots.is_empty());
        self.begin_delivery();
    }
}
