//! A batch: the requests that a leader runs together, and the entry that it makes of their effects.
//!
//! The batch works on its own view of the keys. Nothing is stored or cached before the entry is chosen, so a batch that
//! fails is simply dropped. Reads with a token use a *local* batch, which must not change anything.
//!
//! | file | contents |
//! |---|---|
//! | `keys` | loading keys, and recording their changes |
//! | `memory` | loading the large collections that a command needs, within a limit |
//! | `run` | running each kind of request, once |
//! | `locks` | the requests of wide steps, and the requests that wait for their locks |
//! | `expiry` | deleting expired keys and fields |
//! | `conversion` | turning the rows of a large collection into pages |
//! | `proposal` | making the entry, and answering when it is chosen |

mod conversion;
mod expiry;
mod keys;
mod locks;
mod memory;
mod proposal;
mod run;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use moim_commands::program::ScriptEngine;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;

pub(super) use self::conversion::Conversion;
use self::expiry::Sweep;
use self::keys::Key;
pub(super) use self::proposal::Proposal;
use moim_protocol::api::Outcome;
use moim_protocol::consensus::{Answer, LoggedChange, RequestKey, RowWrite, State};
use moim_protocol::consistent::STAMP_STEP;
use moim_protocol::pubsub::Publication;
use moim_protocol::rule::Rule;
use moim_state::node_state::NodeState;
use moim_state::wanted::Wanted;

use super::group::Wants;
use super::loading::Lack;
use super::log::Log;
use super::requests::Waiter;
use super::shared::Context;
use super::voters::Voters;
use crate::preview::Unstored;

/// A batch takes no further request once it has this many requests or keys.
const KEYS_MAX: usize = 1_024;

/// A batch runs no further command once its effects and replies have this many bytes.
const BYTES_MAX: u64 = 1 << 20;

/// The result of [`Batch::run`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The batch waits for the disk.
    Waits,
    /// The batch waits for another thread, which computes a large removal.
    Computes,
    /// The batch has run its requests, or as many as fit.
    Ended,
    /// A key could not be read.
    Failed,
}

/// See the module's documentation.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(super) struct Batch {
    number: u64,
    place: Place,
    /// The group's state before the batch.
    base: State,
    is_local: bool,
    /// Whether the batch makes an entry even if it changes nothing.
    needs_entry: bool,
    keys: BTreeMap<Bytes, Key>,
    /// The number of reads that have not ended.
    awaited: usize,
    has_failed: bool,
    /// The elements that the current request lacks.
    lack: Lack,
    /// The elements that earlier requests have lacked. The group loads them.
    lacks: Vec<Lack>,
    loaded_bytes: u64,
    sweep: Sweep,
    pub(super) locks: locks::BatchLocks,
    pending: VecDeque<Waiter>,
    /// The results of the first pending request's programs that have run.
    results: Vec<Outcome>,
    /// How often the current program has been undone for keys that were not loaded.
    rounds: u32,
    /// The large collections that the current program has asked for.
    wanted: Wanted,
    /// Whether those collections do not fit beside the ones that the batch has changed.
    is_out_of_memory: bool,
    /// Whether another thread computes a removal for the current request.
    is_computing: bool,
    /// The changed keys whose pages another thread computes. No command may run meanwhile.
    unprepared: Vec<Bytes>,
    answers: Vec<(Waiter, Answer)>,
    watchers: Vec<Waiter>,
    /// The leader's clock, and the last stamp.
    clock: Hlc,
    time: Hlc,
    changes: Vec<LoggedChange>,
    /// The number of changes that previews have seen, and their values. `None` until a script needs a preview.
    previewed: Option<(usize, Unstored)>,
    /// The writes of background work. They precede the rows of the changed keys.
    rows: Vec<RowWrite>,
    replies: BTreeMap<RequestKey, Bytes>,
    /// The keyspace notifications that are not part of a reply.
    messages: Vec<Publication>,
    bytes: u64,
}

impl Batch {
    pub(super) fn new(place: Place, base: State, cx: &mut Context<'_>) -> Self {
        Self {
            number: cx.shared.next_number(),
            place,
            base,
            is_local: false,
            needs_entry: false,
            keys: BTreeMap::new(),
            awaited: 0,
            has_failed: false,
            lack: Lack::default(),
            lacks: Vec::new(),
            loaded_bytes: 0,
            sweep: Sweep::default(),
            locks: locks::BatchLocks::default(),
            pending: VecDeque::new(),
            results: Vec::new(),
            rounds: 0,
            wanted: Wanted::default(),
            is_out_of_memory: false,
            is_computing: false,
            unprepared: Vec::new(),
            answers: Vec::new(),
            watchers: Vec::new(),
            clock: Hlc::ZERO,
            time: base.time,
            changes: Vec::new(),
            previewed: None,
            rows: Vec::new(),
            replies: BTreeMap::new(),
            messages: Vec::new(),
            bytes: 0,
        }
    }

    pub(super) fn local(place: Place, base: State, cx: &mut Context<'_>) -> Self {
        Self { is_local: true, ..Self::new(place, base, cx) }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// The number of requests that have not run.
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Takes requests from the front of a queue, and starts to load the keys that they name.
    pub(super) fn take(&mut self, queue: &mut VecDeque<Waiter>, cx: &mut Context<'_>) {
        while (self.is_local || self.pending.len().max(self.keys.len()) < KEYS_MAX)
            && let Some(waiter) = queue.pop_front()
        {
            if let Some(request) = &waiter.submission.request {
                let programs = request.action.programs();
                if programs.is_empty() && request.action.watch().is_none() {
                    self.want(&request.key, cx);
                }
                let keys = programs.iter().flat_map(|program| &program.keys);
                keys.take(KEYS_MAX).for_each(|key| self.want(key, cx));
            }
            self.pending.push_back(waiter);
        }
    }

    /// Adds the work that owners have asked for.
    pub(super) fn serve(&mut self, wants: Wants, cx: &mut Context<'_>) {
        self.needs_entry = wants.entry;
        if wants.sweep {
            self.clock = Hlc::from_millis(cx.state.now.wall_ms);
            self.begin_sweep(cx);
        }
    }

    /// Runs requests until the batch must wait or is full. `now_ms` is the leader's clock.
    pub(super) fn run(
        &mut self,
        (log, voters): (&Log, &Voters),
        now_ms: u64,
        scripts: &mut dyn ScriptEngine,
        cx: &mut Context<'_>,
    ) -> Progress {
        self.clock = self.clock.max(Hlc::from_millis(now_ms));
        loop {
            self.prepare_pages(cx.state);
            if self.has_failed {
                return Progress::Failed;
            }
            if std::mem::take(&mut self.is_computing) || !self.unprepared.is_empty() {
                return Progress::Computes;
            }
            if self.awaited > 0 {
                return Progress::Waits;
            }
            self.sweep_keys(cx);
            if self.has_failed {
                continue;
            }
            if self.results.is_empty() && self.is_full(cx) {
                return Progress::Ended;
            }
            let Some(waiter) = self.pending.pop_front() else { return Progress::Ended };
            self.run_request(waiter, log, voters, scripts, cx);
            if self.is_local && self.time != self.base.time {
                // Only the leader can delete an expired key.
                self.pending.extend(self.answers.pop().map(|(waiter, _)| waiter));
                return Progress::Failed;
            }
        }
    }

    /// Whether further commands must wait for the next batch. Every batch runs at least one.
    fn is_full(&self, cx: &Context<'_>) -> bool {
        self.has_run() && (self.bytes >= BYTES_MAX || self.is_out_of_memory || cx.shared.is_spent())
    }

    pub(super) fn makes_entry(&self) -> bool {
        self.needs_entry || self.time != self.base.time
    }

    fn has_run(&self) -> bool {
        !self.answers.is_empty() || !self.results.is_empty()
    }

    /// The time by which commands judge expiry, in Unix milliseconds.
    fn now_ms(&self) -> u64 {
        self.clock.max(self.time).millis()
    }

    /// The stamp that the next write gets.
    fn next_stamp(&self, state: &NodeState) -> Hlc {
        let after_last = Hlc::from_u64(self.time.as_u64() + STAMP_STEP);
        if state.keeps(Rule::IncreasingVersions) { after_last.max(self.clock) } else { self.clock }
    }

    fn stamp(&mut self, state: &NodeState) -> Hlc {
        let stamp = self.next_stamp(state);
        self.time = Hlc::from_u64(self.time.as_u64() + STAMP_STEP).max(self.clock);
        stamp
    }

    /// Removes the requests that did not fit.
    pub(super) fn take_postponed(&mut self) -> impl DoubleEndedIterator<Item = Waiter> + use<> {
        std::mem::take(&mut self.pending).into_iter()
    }

    /// Removes the watchers that have found no change and want to wait for one.
    pub(super) fn take_watchers(&mut self) -> Vec<Waiter> {
        std::mem::take(&mut self.watchers)
    }

    /// Removes the requests that lack the elements of large collections.
    pub(super) fn take_lacks(&mut self) -> Vec<Lack> {
        std::mem::take(&mut self.lacks)
    }

    /// Removes the answers of a local batch.
    pub(super) fn take_answers(&mut self) -> Vec<(Waiter, Answer)> {
        std::mem::take(&mut self.answers)
    }

    /// Drops the batch, and returns its requests in order.
    pub(super) fn into_waiters(self) -> impl Iterator<Item = Waiter> {
        let answered = self.answers.into_iter().map(|(waiter, _)| waiter);
        answered.chain(self.watchers).chain(self.locks.parked).chain(self.pending)
    }
}
