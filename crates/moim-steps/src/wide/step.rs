//! The state of one wide step. A step goes through phases, and each phase ends when all its calls have been answered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use moim_commands::program::ScriptEngine;
use moim_commands::{Held, KeySet};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::hidden::is_hidden;
use moim_core::object::{Context, Header};
use moim_core::ring::Slot;
use moim_protocol::api::Outcome;
use moim_protocol::consensus::RequestKey;
use moim_protocol::read_window::ReadWindow;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::WideCall;
use moim_state::locks::Lock;
use moim_state::turn::Turn;

use super::Wide;
use super::calls::Terms;
use super::commit::SentWrites;
use super::elements::Elements;
use super::optimistic::Verification;
use super::parts::Parts;
use super::queue::{Mode, Sender, Work};
use crate::delivery::Delivery;

/// A step takes no further request once it has this many named keys or programs.
const STEP_KEYS: usize = 1_024;

/// Up to this many keys, it still takes a request if it has at least half of that request's keys.
const SHARED_STEP_KEYS: usize = 4 * STEP_KEYS;

/// A step takes no further request once its commands, writes or replies have this many bytes.
pub(super) const STEP_BYTES: usize = 4 << 20;

/// The most calls of one step that are in flight.
const CALLS_MAX: usize = 128;

/// The steps of a node share this many calls in flight, but each may have [`CALLS_MIN`].
const NODE_CALLS: usize = 1_024;
const CALLS_MIN: usize = 4;

/// A step with more calls or runs than these gets more time for as long as its calls succeed.
const SHORT_CALLS: usize = 128;
const SHORT_RUNS: u32 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The step has keys that it has not asked for yet.
    Starting,
    Locking,
    /// The step reads its keys and the elements of large collections. It then runs its programs.
    Reading,
    /// An optimistic step reads its keys again.
    Verifying,
    /// The groups check the reads of a step that has written nothing.
    Confirming,
    /// The groups prepare their parts.
    Preparing,
    /// The groups report the states of their parts.
    Asking,
    /// The groups finish or abort their parts.
    Concluding,
    /// The step locks the keys of a part that a ring change has divided.
    Adopting,
    Committing,
    /// A recovery asks the home whether the step has committed.
    Closing,
    /// The step delivers its writes, if it has committed, and unlocks its keys.
    Finishing,
    /// The step removes its record.
    Ending,
}

/// The reason why a step cannot use a key.
#[derive(Clone, Debug)]
pub(super) enum Denial {
    /// An older step of this coordinator holds these keys.
    Busy(NodeId, KeySet),
    NoMajority,
    /// The key or its lock has changed, so a new step may succeed.
    Changed,
    Failed(Box<Outcome>),
}

/// A slot that a step has asked for locks.
#[derive(Debug, Default)]
pub(super) struct SlotLocks {
    /// The node that has granted the last locks.
    pub(super) grantor: Option<NodeId>,
    /// After a denial the step asks for no further locks, because the denied request may still arrive.
    pub(super) denial: Option<Denial>,
}

/// A key that a step has read.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) header: Option<Header>,
    pub(super) held: Held,
    /// The key's part of [`Step::kept_bytes`].
    pub(super) bytes: u64,
    /// The time up to which the read includes every write.
    pub(super) complete: Hlc,
    /// In a consistent namespace, a bound of the time of the key's last write.
    pub(super) last_change: Hlc,
    pub(super) elements: Option<Box<Elements>>,
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Step {
    /// Identifies the step on this node.
    pub(super) number: u64,
    /// Identifies it in the lock tables.
    pub(super) lock: Lock,
    pub(super) terms: Terms,
    pub(super) mode: Mode,
    pub(super) is_consistent: bool,
    pub(super) phase: Phase,
    pub(super) works: Vec<Work>,
    programs: usize,
    weight: usize,
    /// The hashes of the keys that its requests have named.
    pub(super) named: BTreeSet<u64>,
    pub(super) slots: BTreeMap<Slot, SlotLocks>,
    /// The keys to lock next, and the keys to read next.
    pub(super) unlocked: BTreeSet<Bytes>,
    pub(super) unread: BTreeSet<Bytes>,
    pub(super) keys: BTreeMap<Bytes, Key>,
    pub(super) denied: BTreeMap<Bytes, Denial>,
    pub(super) kept_bytes: u64,
    pub(super) window: ReadWindow,
    /// The earliest time at which a client has watched a key of a consistent namespace.
    pub(super) watched_since: Option<Hlc>,
    /// Whether first owners have granted all locks.
    pub(super) has_first_owners: bool,
    pub(super) has_sought_spare_home: bool,
    /// The calls that have not been sent, the number of those in flight, and the number of those answered.
    pub(super) calls: VecDeque<WideCall>,
    pub(super) awaited: usize,
    pub(super) answered: usize,
    /// The calls that wait for the next tick.
    pub(super) delayed: Vec<WideCall>,
    /// The number of denied keys when the requests were last checked for them.
    known_denials: usize,
    pub(super) rounds: u32,
    pub(super) runs: u32,
    /// See [`SlotWrites::begun`](moim_state::locks::SlotWrites).
    pub(super) begun: Hlc,
    /// The time that the programs see. It stands still, so that a script finds the same keys in each run.
    pub(super) now_ms: Option<u64>,
    pub(super) started_mono_ms: u64,
    pub(super) progress_mono_ms: u64,
    pub(super) verification: Verification,
    pub(super) sent_writes: SentWrites,
    pub(super) parts: Parts,
}

impl Step {
    pub(super) fn new(number: u64, lock: Lock, terms: Terms, turn: &Turn) -> Self {
        let is_consistent = turn.placement.is_consistent(terms.namespace);
        let own_time = turn.clock.last().max(Hlc::from_millis(turn.now.wall_ms)).next();
        Self {
            number,
            mode: if lock.is_merging { Mode::Merging } else { Mode::LockFirst },
            lock,
            terms,
            is_consistent,
            phase: Phase::Starting,
            works: Vec::new(),
            programs: 0,
            weight: 0,
            named: BTreeSet::new(),
            slots: BTreeMap::new(),
            unlocked: BTreeSet::new(),
            unread: BTreeSet::new(),
            keys: BTreeMap::new(),
            denied: BTreeMap::new(),
            kept_bytes: 0,
            window: ReadWindow::default(),
            watched_since: None,
            has_first_owners: true,
            has_sought_spare_home: false,
            calls: VecDeque::new(),
            awaited: 0,
            answered: 0,
            delayed: Vec::new(),
            known_denials: 0,
            rounds: 0,
            runs: 0,
            begun: if is_consistent { Hlc::ZERO } else { own_time },
            now_ms: None,
            started_mono_ms: turn.now.mono_ms,
            progress_mono_ms: turn.now.mono_ms,
            verification: Verification::default(),
            sent_writes: SentWrites::default(),
            parts: Parts::default(),
        }
    }

    /// Returns an empty step whose home is the slot of this request's first key.
    pub(super) fn for_work(id: RequestKey, work: &Work, turn: &Turn) -> Self {
        let (home, is_merging) = (Slot::of_key(&work.keys[0]), work.mode == Mode::Merging);
        let recoveries = moim_protocol::membership::recoveries(turn.placement.version());
        let lock = Lock { recoveries, ..Lock::new(id, home, work.age_ms, is_merging) };
        Self { mode: work.mode, ..Self::new(id.number, lock, work.terms(turn), turn) }
    }

    /// Whether this node is the step's coordinator, as opposed to recovering it.
    pub(super) fn is_own(&self) -> bool {
        self.programs > 0 || self.parts.adopted.is_some()
    }

    /// Whether the step has started with one program.
    pub(super) fn is_single(&self) -> bool {
        self.programs == 1
    }

    pub(super) fn has_room_for(&self, work: &Work, hashes: &[u64], turn: &Turn) -> bool {
        let has_room_for_keys = || {
            let new = hashes.iter().filter(|it| !self.named.contains(it)).count();
            self.named.len() + new
                <= if 2 * new <= hashes.len() { SHARED_STEP_KEYS } else { STEP_KEYS }
        };
        // The requests for a hot key must share one step, even if only some of them lock first.
        let may_mix = || {
            matches!(
                (self.mode, work.mode),
                (Mode::Parts, Mode::LockFirst) | (Mode::LockFirst, Mode::Parts)
            ) && hashes.iter().any(|it| self.named.contains(it))
        };
        self.terms == work.terms(turn)
            && (self.mode == work.mode || may_mix())
            && !work.is_alone
            && !self.works[0].is_alone
            && (self.mode != Mode::Parts
                || self.works.len() < work.step_works_max.min(self.works[0].step_works_max))
            && self.programs <= STEP_KEYS
            && has_room_for_keys()
            && self.weight + work.weight() <= STEP_BYTES
    }

    pub(super) fn add(&mut self, work: Work, hashes: &[u64]) {
        if work.mode == Mode::LockFirst {
            self.mode = Mode::LockFirst;
        }
        self.named.extend(hashes);
        self.unlocked.extend(work.keys.iter().chain(&work.receipt).cloned());
        self.lock.age_ms = self.lock.age_ms.min(work.age_ms);
        self.programs += work.programs().len();
        self.weight += work.weight();
        let watched = work.programs().iter().flat_map(|program| &program.watched);
        let times = watched.filter_map(|it| {
            if let Some(Context::Lww(time)) = it.context { Some(time) } else { None }
        });
        self.watched_since = times.chain(self.watched_since).min();
        self.works.push(work);
    }

    pub(super) fn may_have_committed(&self) -> bool {
        matches!(
            self.phase,
            Phase::Preparing
                | Phase::Asking
                | Phase::Concluding
                | Phase::Committing
                | Phase::Finishing
        )
    }

    /// Removes the requests whose time is over.
    pub(super) fn take_late(&mut self, turn: &Turn) -> Vec<Work> {
        let (now_ms, timeout_ms) = (turn.now.mono_ms, u64::from(turn.options.request_timeout_ms));
        let is_long =
            self.answered + self.awaited + self.calls.len() > SHORT_CALLS || self.runs > SHORT_RUNS;
        // A call may take as long as its own timeout allows.
        let silence_ms = (4 * timeout_ms).max(self.terms.timeout_ms.map_or(0, u64::from));
        let progresses = is_long && now_ms < self.progress_mono_ms + silence_ms;
        let may_have_committed = self.may_have_committed();
        let is_late = |work: &mut Work| {
            let is_extended = progresses && matches!(work.sender, Sender::Client(_));
            let is_short = work.request.timeout_ms.is_some_and(|it| u64::from(it) <= timeout_ms);
            work.deadline_mono_ms <= now_ms && (is_short || !(may_have_committed || is_extended))
        };
        self.works.extract_if(.., is_late).collect()
    }

    pub(super) fn deny(&mut self, key: &Bytes, denial: Denial) {
        self.keys.remove(key);
        self.unread.remove(key);
        self.denied.insert(key.clone(), denial);
    }

    fn begin_locking(&mut self, turn: &mut Turn) {
        (self.phase, self.rounds) = (Phase::Locking, self.rounds + 1);
        let mut keys = std::mem::take(&mut self.unlocked);
        if self.mode == Mode::Parts
            && self.rounds == 1
            && self.slots.is_empty()
            && self.only_overwrites(turn)
        {
            self.parts.is_blind = true;
            for key in keys.extract_if(.., |key| !is_hidden(key)) {
                self.load(&key, None, Hlc::ZERO, Hlc::ZERO, turn);
            }
        }
        self.works.iter_mut().for_each(|work| work.mode = self.mode);
        if matches!(self.mode, Mode::Optimistic | Mode::Parts) {
            return self.unread.append(&mut keys);
        }
        if !turn.keeps(WideRule::LockThenRead) {
            self.read(keys.clone());
        }
        for (slot, keys) in by_slot(keys) {
            match self.slots.entry(slot).or_default().denial.clone() {
                Some(denial) => keys.iter().for_each(|key| self.deny(key, denial.clone())),
                None => self.calls.push_back(WideCall::Lock(slot, keys)),
            }
        }
    }
}

pub(super) fn by_slot(keys: BTreeSet<Bytes>) -> BTreeMap<Slot, Vec<Bytes>> {
    let mut slots = BTreeMap::<Slot, Vec<Bytes>>::new();
    for key in keys {
        slots.entry(Slot::of_key(&key)).or_default().push(key);
    }
    slots
}

impl Wide {
    /// Continues a step until it has to wait. Returns false if it has ended.
    pub(super) fn advance_wide_step(
        &mut self,
        step: &mut Step,
        scripts: &mut dyn ScriptEngine,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) -> bool {
        let others = self.steps.len().saturating_sub(self.forgetting.len());
        let calls_max = (NODE_CALLS / (others + 1)).clamp(CALLS_MIN, CALLS_MAX);
        // A large step stops at its first conflict, instead of locking keys that it would only unlock again.
        if step.phase == Phase::Locking
            && !step.calls.is_empty()
            && step.denied.len() > step.known_denials
        {
            step.known_denials = step.denied.len();
            self.keeps_works(step, delivery, turn);
        }
        loop {
            if step.works.is_empty() && matches!(step.phase, Phase::Locking | Phase::Reading) {
                step.drop_unsent_calls();
            }
            let calls_max = calls_max.min(self.limit_reads(step, delivery, turn));
            while step.awaited < calls_max
                && let Some(call) = step.calls.pop_front()
            {
                step.awaited += 1;
                self.send_call(step, call, delivery, turn);
            }
            if step.awaited > 0 || !step.delayed.is_empty() || self.paused.0.contains(&step.number)
            {
                return true;
            }
            step.calls.shrink_to(CALLS_MAX);
            let is_open = matches!(step.phase, Phase::Locking | Phase::Reading | Phase::Verifying);
            let is_cancelled = is_open && !self.keeps_works(step, delivery, turn);
            match step.phase {
                _ if is_cancelled => self.cancel(step, delivery, turn),
                Phase::Starting => {
                    self.choose_spare_home(step, turn);
                    self.lock_hot_keys(step);
                    step.begin_locking(turn);
                }
                Phase::Locking => {
                    step.phase = Phase::Reading;
                    let unread = std::mem::take(&mut step.unread);
                    step.read(unread);
                }
                Phase::Reading => self.run_wide_step(step, scripts, delivery, turn),
                Phase::Verifying => self.end_verification(step, delivery, turn),
                Phase::Confirming => self.end_confirming(step, delivery, turn),
                Phase::Preparing | Phase::Asking => self.decide(step, delivery, turn),
                Phase::Concluding => self.end_concluding(step, delivery, turn),
                Phase::Adopting => self.end_adopting(step, delivery, turn),
                Phase::Committing => self.end_commit(step, delivery, turn),
                Phase::Closing => step.end_closing(turn),
                Phase::Finishing => self.end_delivery(step, delivery, turn),
                Phase::Ending => return false,
            }
        }
    }

    /// Removes the requests that are late or cannot get a key that they name. Returns whether the step can go on.
    fn keeps_works(&mut self, step: &mut Step, delivery: &mut Delivery, turn: &mut Turn) -> bool {
        for work in step.take_late(turn) {
            self.queue_work(work, delivery, turn);
        }
        if !step.denied.is_empty() {
            for work in std::mem::take(&mut step.works) {
                match work
                    .keys
                    .iter()
                    .chain(&work.receipt)
                    .find_map(|key| step.denied.get_key_value(key))
                {
                    Some((key, denial)) => {
                        self.on_denied(work, key, denial.clone(), delivery, turn);
                    }
                    None => step.works.push(work),
                }
            }
        }
        !step.works.is_empty()
            && step.slots.get(&step.lock.home).is_none_or(|home| home.grantor.is_some())
    }
}
