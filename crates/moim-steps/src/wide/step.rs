//! The state of a step that this node coordinates: its requests, and the keys that it has read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_commands::Held;
use moim_commands::program::Access;
use moim_core::clock::Hlc;
use moim_core::object::{Context, Header};
use moim_core::ring::Slot;
use moim_protocol::consensus::RequestKey;
use moim_protocol::membership::recoveries;
use moim_protocol::message::OpId;
use moim_protocol::read_window::ReadWindow;
use moim_replication::quorums::{KeyRead, WideCall};
use moim_state::locks::Lock;
use moim_state::node_state::NodeState;

use super::parts::state::PartsPhase;
use super::remote_pages::Elements;
use super::requests::{Denial, by_slot};
use super::transaction::{Phase, SentWrites, Transaction};
use super::work::{Mode, Sender, Work};

/// A step takes no further request once it has this many named keys or programs.
const STEP_KEYS: usize = 1_024;

/// Up to this many keys, it still takes a request if it has at least half of that request's keys.
const SHARED_STEP_KEYS: usize = 4 * STEP_KEYS;

/// A step takes no further request once its commands, writes or replies have this many bytes.
pub(super) const STEP_BYTES: usize = 4 << 20;

/// A step with more calls or runs than these gets more time for as long as its calls succeed.
const SHORT_CALLS: usize = 128;
const SHORT_RUNS: u32 = 6;

/// The most keys in one read of a consistent group.
const READ_KEYS_MAX: usize = 64;

/// A step that writes has joint reads from this many keys. A key that is not cached costs them another round trip.
const JOINT_KEYS_MIN: usize = 4;

/// The [`Mode`] of a step, with the state that only this mode needs.
#[derive(Debug)]
pub(super) enum Protocol {
    Optimistic(Verification),
    Parts {
        /// The keys whose locks were awaited. Later locks do not matter.
        awaited: BTreeSet<Bytes>,
        /// Whether the programs only overwrite, so that the step does not read their keys.
        is_blind: bool,
    },
    LockFirst {
        has_sought_spare_home: bool,
    },
    Merging,
}

/// The state of the latest round that reads the keys again.
#[derive(Debug, Default)]
pub(super) struct Verification {
    pub(super) tries: u8,
    /// The number of keys that the step had.
    pub(super) keys: usize,
    /// The keys whose locks were awaited in this round. Later locks do not matter.
    pub(super) awaited: BTreeSet<Bytes>,
    pub(super) changed: Vec<Bytes>,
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
    pub(super) source: Source,
}

/// How a step has got the state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Read,
    /// A read has shown that the state was already current at the start of the step.
    Old,
    /// The programs only overwrite the key, so the step takes it as missing.
    Unread,
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) txn: Transaction,
    pub(super) protocol: Protocol,
    pub(super) is_consistent: bool,
    pub(super) works: Vec<Work>,
    programs: usize,
    weight: usize,
    /// The hashes of the keys that its requests have named.
    pub(super) named: BTreeSet<u64>,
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
    /// The number of answered calls.
    pub(super) answered: usize,
    /// The number of denied keys when the requests were last checked for them.
    pub(super) known_denials: usize,
    pub(super) rounds: u32,
    pub(super) runs: u32,
    /// See [`SlotWrites::begun`](moim_state::locks::SlotWrites).
    pub(super) begun: Hlc,
    /// The time that the programs see. It stands still, so that a script finds the same keys in each run.
    pub(super) now_ms: Option<u64>,
    pub(super) progress_mono_ms: u64,
    /// An id that was issued at the start of the step, and the time of that start in Unix milliseconds.
    pub(super) start: (OpId, u64),
    /// The number of keys that the step has used, and does not keep until its commit.
    pub(super) freed_keys: usize,
    /// The edits of a bulk step, between its run and its commit in a later turn.
    pub(super) edited: Option<Box<moim_commands::Keys>>,
}

impl Step {
    /// Returns an empty step whose home is the slot of this request's first key.
    pub(super) fn for_work(id: RequestKey, work: &Work, state: &mut NodeState) -> Self {
        let home = Slot::of_key(&work.keys[0]);
        let mut lock = Lock::new(id, home, work.age_ms, work.mode() == Mode::Merging);
        lock.recoveries = recoveries(state.placement.version());
        let terms = work.terms(state);
        let is_consistent = state.placement.is_consistent(terms.namespace);
        let own_time = state.clock.last().max(Hlc::from_millis(state.now.wall_ms)).next();
        Self {
            txn: Transaction::new(id.number, lock, terms, state),
            protocol: match work.mode() {
                Mode::Optimistic => Protocol::Optimistic(Verification::default()),
                Mode::Parts => Protocol::Parts { awaited: BTreeSet::new(), is_blind: false },
                Mode::LockFirst => Protocol::LockFirst { has_sought_spare_home: false },
                Mode::Merging => Protocol::Merging,
            },
            is_consistent,
            works: Vec::new(),
            programs: 0,
            weight: 0,
            named: BTreeSet::new(),
            unlocked: BTreeSet::new(),
            unread: BTreeSet::new(),
            keys: BTreeMap::new(),
            denied: BTreeMap::new(),
            kept_bytes: 0,
            window: ReadWindow::default(),
            watched_since: None,
            has_first_owners: true,
            answered: 0,
            known_denials: 0,
            rounds: 0,
            runs: 0,
            begun: if is_consistent { Hlc::ZERO } else { own_time },
            now_ms: None,
            progress_mono_ms: state.now.mono_ms,
            start: (state.next_op(), state.now.wall_ms),
            freed_keys: 0,
            edited: None,
        }
    }

    /// Whether the step has started with one program.
    pub(super) fn is_single(&self) -> bool {
        self.programs == 1
    }

    pub(super) fn has_room_for(&self, work: &Work, hashes: &[u64], state: &NodeState) -> bool {
        let has_room_for_keys = || {
            let new = hashes.iter().filter(|it| !self.named.contains(it)).count();
            self.named.len() + new
                <= if 2 * new <= hashes.len() { SHARED_STEP_KEYS } else { STEP_KEYS }
        };
        // The requests for a hot key must share one step, even if only some of them lock first.
        let may_mix = || {
            matches!(
                (self.mode(), work.mode()),
                (Mode::Parts, Mode::LockFirst) | (Mode::LockFirst, Mode::Parts)
            ) && hashes.iter().any(|it| self.named.contains(it))
        };
        self.txn.terms == work.terms(state)
            && (self.mode() == work.mode() || may_mix())
            && !work.is_alone
            && !self.works[0].is_alone
            && (self.mode() != Mode::Parts
                || self.works.len() < work.step_works_max.min(self.works[0].step_works_max))
            && self.programs <= STEP_KEYS
            && has_room_for_keys()
            && self.weight + work.weight() <= STEP_BYTES
    }

    pub(super) fn add(&mut self, work: Work, hashes: &[u64]) {
        assert_eq!(self.rounds, 0, "a step takes requests only before it starts");
        if work.mode() == Mode::LockFirst {
            self.protocol = Protocol::LockFirst { has_sought_spare_home: false };
        }
        self.named.extend(hashes);
        self.unlocked.extend(work.keys.iter().chain(&work.receipt).cloned());
        self.txn.lock.age_ms = self.txn.lock.age_ms.min(work.age_ms);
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
        match &self.txn.phase {
            Phase::Parts(parts) => parts.phase != PartsPhase::Confirming,
            phase => matches!(phase, Phase::AskingHome(..) | Phase::Finishing(_)),
        }
    }

    /// Removes the requests whose time is over.
    pub(super) fn take_late(&mut self, state: &NodeState) -> Vec<Work> {
        let (now_ms, timeout_ms) = (state.now.mono_ms, u64::from(state.options.request_timeout_ms));
        let is_long = self.answered + self.txn.awaited + self.txn.calls.len() > SHORT_CALLS
            || self.runs > SHORT_RUNS;
        // A call may take as long as its own timeout allows.
        let silence_ms = (4 * timeout_ms).max(self.txn.terms.timeout_ms.map_or(0, u64::from));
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

    pub(super) fn is_bulk(&self) -> bool {
        self.works.first().is_some_and(|work| work.facts.is_bulk)
    }

    pub(super) fn mode(&self) -> Mode {
        match self.protocol {
            Protocol::Optimistic(_) => Mode::Optimistic,
            Protocol::Parts { .. } => Mode::Parts,
            Protocol::LockFirst { .. } => Mode::LockFirst,
            Protocol::Merging => Mode::Merging,
        }
    }

    pub(super) fn is_blind(&self) -> bool {
        matches!(self.protocol, Protocol::Parts { is_blind: true, .. })
    }

    /// Whether the step's program runs without an entry for each key that it overwrites.
    pub(super) fn skips_loads(&self) -> bool {
        self.is_blind()
            && self.is_bulk()
            && self.works[0].programs()[0].access() == Access::Overwrite
    }

    /// Unlocks the keys without writing them.
    pub(super) fn unlock(&mut self) {
        self.keys.clear();
        self.txn.begin_delivery(SentWrites::default());
    }

    pub(super) fn count_commit(&self, state: &mut NodeState) {
        state.stats.wide_steps += 1;
        state.stats.wide_requests += self.works.len() as u64;
        state.stats.wide_keys += (self.keys.len() + self.freed_keys) as u64;
        state.stats.wide_rounds += u64::from(self.rounds);
    }

    /// Queues the reads of these keys.
    pub(super) fn read(&mut self, keys: BTreeSet<Bytes>) {
        let is_joint = match self.mode() {
            Mode::Optimistic => keys.len() > 1,
            Mode::Parts => keys.len() >= JOINT_KEYS_MIN,
            Mode::LockFirst | Mode::Merging => false,
        };
        if is_joint && !self.is_consistent {
            let read = |key| {
                let known =
                    self.keys.get(&key).filter(|_| matches!(self.txn.phase, Phase::Verifying));
                let known_digest = known.map(|it| it.header.as_ref().map_or(0, Header::digest));
                let step_began = Some(self.start.0);
                WideCall::Read(KeyRead { key, step_began, known_digest, ..KeyRead::default() })
            };
            return self.txn.calls.extend(keys.into_iter().map(read));
        }
        for (slot, keys) in by_slot(keys) {
            if self.is_consistent {
                self.txn.calls.extend(
                    keys.chunks(READ_KEYS_MAX).map(|keys| WideCall::Values(slot, keys.to_vec())),
                );
            } else {
                let grantor = match self.protocol {
                    Protocol::Merging => self.txn.slots.get(&slot).and_then(|it| it.grantor),
                    _ => None,
                };
                self.txn.calls.extend(
                    keys.into_iter()
                        .map(|key| WideCall::Read(KeyRead { key, grantor, ..KeyRead::default() })),
                );
            }
        }
    }
}
