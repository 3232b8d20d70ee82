//! [`Keys`]: the values that commands read and write.
//!
//! The caller loads what it has read from the replicas, runs programs one after the other, and then takes the
//! [`Edit`]s. Nothing is stored before that, so a program can be undone at any point.
//!
//! A command may name a key that was not loaded. The key then looks empty and is noted as unread. The caller undoes the
//! program, loads the unread keys and runs the program again.
//!
//! | file | contents |
//! |---|---|
//! | `types` | stored states, rules, edits and refusals |
//! | `limits` | the limits that follow the memory budget |
//! | `entries` | finding the entry of a key |
//! | `access` | limits, unread keys and the undo log |
//! | `generic`, `strings`, `collections` | reading and writing values of any type, strings, and collections |
//! | `bitmaps` | parts of a string, and large bitmaps in blocks |
//! | `stubs` | large collections whose elements are loaded on demand |
//! | `unfinished` | collections that an import has written only in part |
//! | `full` | rejecting new data in a full namespace |
//! | `locked` | keys that a wide step has locked, and the writes that it delivers |
//! | `group` | steps whose programs may use the slots of a whole group |
//! | `look_ahead` | finding further keys of a script that stops at an unread key |
//! | `counters` | recording the increments of a string |
//! | `hash`, `set`, `sorted_set`, `list`, `stream` | the view of each type of collection |

mod access;
mod bitmaps;
mod collections;
mod counters;
mod entries;
mod full;
mod generic;
mod group;
mod hash;
mod limits;
mod list;
mod locked;
mod look_ahead;
mod set;
mod sorted_set;
mod stream;
mod strings;
mod stubs;
#[cfg(test)]
mod tests;
mod types;
mod unfinished;

pub(crate) use bitmaps::{Bits, PartWrite};
pub use collections::View;
pub use full::Fullness;
pub use hash::Hash;
pub(crate) use hash::ORDERED_FIELDS_MAX;
pub use limits::{SMALL_KEYS_MAX, SizeLimits};
pub use list::List;
pub use locked::KeySet;
pub use look_ahead::Preview;
pub use set::Set;
pub use sorted_set::SortedSet;
pub use stubs::Want;
pub use types::{Collections, Edit, Held, KeyType, NewValue, Refusal, Rules, Value};
pub use unfinished::Unfinished;

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::object::stream::IdLane;
use moim_core::object::{Increments, ItemMeta};
use moim_core::ring::Slot;

use crate::keyspace::Listings;
use crate::program::StepLimit;
use crate::scan_order::ScanOrder;
use crate::{Expiry, Reply, progress};

/// The most bytes of keys and values that one program may write. They travel to each replica in one message.
pub const WRITTEN_BYTES_MAX: u64 = 64 << 20;

/// The most work that the commands of one program may do, in nanoseconds of a typical processor.
const WORK_NS_MAX: u64 = 1_000_000_000;

#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
struct Entry {
    held: Held,
    /// False if a program overwrote the key and the caller has not read it.
    loaded: bool,
    edited: bool,
    independent: bool,
    changed: bool,
    /// Set if all edits of the string were increments or changes of its deadline.
    increments: Option<Increments>,
    /// The last run that used the key. Runs are counted from 1.
    used_in: u32,
    /// The last run that looked at the key or wrote it.
    seen_in: u32,
    /// The last run that wrote the key.
    written_in: u32,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Keys {
    rules: Rules,
    entries: entries::Entries,
    /// Bytes of the keys and values that finished runs have written.
    written_bytes: u64,
    has_edits: bool,
    id_lane: IdLane,
    fencing_number: Option<u64>,
    locked: KeySet,
    group: Option<Box<group::Group>>,
    /// Whether a run that has met unread keys keeps its writes.
    is_trial: bool,
    stops_at_unread_key: bool,
    preview: Option<std::sync::Arc<dyn Preview>>,
    run: Run,
    pub(crate) outbox: crate::publish::Outbox,
    pub(crate) guard: crate::acl::Guard,
    pub(crate) recorded: Option<crate::program::RecordedCalls>,
    pub(crate) selected: crate::program::Selected,
    pub(crate) trace: crate::trace::Trace,
    pub(crate) notifier: Option<crate::events::Notifier>,
    pub(crate) journal: crate::events::Journal,
}

/// The state of one run of one program.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
struct Run {
    number: u32,
    now_ms: u64,
    /// The reply to `TIME`.
    now_us: u64,
    /// The entries that the run has written, as they were before; `None` if there was no entry.
    undo: Vec<(Bytes, Option<Entry>)>,
    /// Keys that were not loaded, each with the number of those that the run met before it.
    unread: BTreeMap<Bytes, usize>,
    /// The stubs of which the run needed more.
    wanted: BTreeMap<Bytes, Want>,
    /// Why the run could not get a page.
    miss: Option<moim_core::object::paged::Miss>,
    refusal: Option<Refusal>,
    /// Set if the run only looks for further keys.
    guesses: Option<Box<look_ahead::Guesses>>,
    /// The copy of its source that `RENAME` or `COPY` must use.
    staged: Option<Box<crate::transfer::copy::StagedCopy>>,
    listings: Option<Listings>,
    scans: Vec<ScanOrder>,
    /// The state of [`Keys::draw`].
    random: u64,
    limits: SizeLimits,
    keys: usize,
    /// The bytes of the names of those keys.
    name_bytes: u64,
    written_bytes: u64,
    /// The part of `written_bytes` that replaces collections which earlier runs wrote.
    rewritten_bytes: u64,
    written_elements: u64,
    /// The bytes of the strings that were made from blocks.
    joined_bytes: usize,
    work_ns: u64,
    /// The work that the program may do beyond [`WORK_NS_MAX`], because it has many arguments.
    extra_work_ns: u64,
    /// The work of removing elements, which has no limit.
    removal_ns: u64,
    script_ns: u64,
    wants_wake_up: bool,
    ignores_limit: bool,
    allows_oom: bool,
    may_span: bool,
    has_met_lock: bool,
    /// The slot of the locked key that the run has met.
    locked_slot: Option<Slot>,
    /// The keys that the run has used while its slot had locks.
    needed: KeySet,
}

/// Methods for the caller that loads the keys and stores the edits.
impl Keys {
    /// No key is loaded yet.
    pub fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    /// Changes the limit of a pair for the programs that follow.
    pub fn limit_pairs(&mut self, pair_bytes_max: u64) {
        self.rules.pair_bytes_max = pair_bytes_max;
    }

    /// Sets the fencing number of the programs that follow. Only a consistent namespace has one.
    pub fn set_fencing_number(&mut self, number: u64) {
        self.fencing_number = Some(number);
    }

    /// A number that is higher than that of every earlier write in the slot, if the namespace is consistent.
    pub fn fencing_number(&self) -> Option<u64> {
        self.fencing_number
    }

    /// Supplies what a key holds. A key that is loaded or written already keeps its value, unless that is a stub.
    pub fn load(&mut self, key: Bytes, held: Held) {
        let (entry, is_new) = self.entries.entry(key);
        entry.loaded = true;
        if is_new || matches!(entry.held, Held::Stub { .. }) {
            entry.held = held;
        }
    }

    /// Whether a finished run has changed this key.
    pub fn is_changed(&self, key: &[u8]) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.changed)
    }

    /// The keys that finished runs have written although they were not loaded.
    pub fn unloaded(&self) -> Vec<Bytes> {
        let overwritten = self.entries.iter().filter(|(_, entry)| !entry.loaded);
        overwritten.map(|(key, _)| key.clone()).collect()
    }

    /// Makes programs read each key that they overwrite.
    pub fn read_before_writes(&mut self) {
        self.rules.reads_before_writes = true;
    }

    /// Ends each run at its first unread key, for a caller that needs only that key.
    pub fn stop_at_unread_key(&mut self) {
        self.stops_at_unread_key = true;
    }

    /// Whether programs may use this key.
    pub fn allows(&self, key: &[u8]) -> bool {
        self.rules.slot.is_none_or(|own| {
            let slot = Slot::of_key(key);
            slot == own || (self.run.may_span && self.group.as_ref().is_some_and(|it| it.has(slot)))
        })
    }

    /// Whether a finished run has written any key.
    pub fn has_edits(&self) -> bool {
        self.has_edits
    }

    /// How many keys are loaded or written.
    pub fn key_count(&self) -> usize {
        self.entries.len()
    }

    /// Bytes of the keys and values that finished runs have written. A string counts once for each run that wrote it, and
    /// a collection counts once.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// An estimate of the processor time that the last run took, in nanoseconds.
    pub fn spent_ns(&self) -> u64 {
        self.run.work_ns.saturating_add(self.run.removal_ns).saturating_add(self.run.script_ns)
    }

    /// The changes of all finished runs, in the order of their keys.
    pub fn into_edits(self) -> impl Iterator<Item = Edit> {
        let edited = self.entries.into_iter().filter(|(_, entry)| entry.edited);
        let trace = self.trace;
        edited.map(move |(key, Entry { held, independent, changed, increments, .. })| {
            // A counter has no place for Memcached flags.
            let is_plain = matches!(&held, Held::Value(value) if value.item == ItemMeta::NONE);
            let increments = increments.filter(|_| is_plain);
            let value = match held {
                Held::Value(value) => NewValue::String(value),
                Held::Collection(contents) => NewValue::Collection(contents),
                _ => NewValue::Deleted,
            };
            Edit { author: trace.author_of(&key), key, value, independent, changed, increments }
        })
    }

    /// Starts a run at this time, in Unix milliseconds.
    pub fn begin(&mut self, now_ms: u64) {
        let (number, mut undo) = (self.run.number + 1, std::mem::take(&mut self.run.undo));
        undo.clear();
        self.trace.begin(None);
        self.journal = crate::events::Journal::default();
        self.run =
            Run { number, now_ms, now_us: now_ms.saturating_mul(1_000), undo, ..Run::default() };
    }

    /// Ends a run. It is undone if it met unread keys or was refused.
    pub fn end(&mut self) -> Result<(), crate::program::Unfinished> {
        use crate::program::Unfinished;
        let unread = std::mem::take(&mut self.run.unread);
        let keeps_writes = self.is_trial && !self.is_refused();
        if keeps_writes || (unread.is_empty() && !self.is_refused()) {
            self.written_bytes =
                self.written_bytes + self.run.written_bytes - self.run.rewritten_bytes;
        }
        let has_room_for_keys = self.run.keys <= self.run.limits.keys
            && self.run.name_bytes <= self.rules.name_bytes_max;
        // A run that took unread keys for empty may have gone wrong for that reason alone.
        let unfinished = match self.run.refusal.take() {
            _ if !unread.is_empty() && has_room_for_keys => {
                let mut unread: Vec<_> = unread.into_iter().collect();
                unread.sort_unstable_by_key(|(_, earlier)| *earlier);
                Unfinished::Unread(unread.into_iter().map(|(key, _)| key).collect())
            }
            Some(refusal) => Unfinished::Refused(refusal),
            None => {
                self.has_edits |= !self.run.undo.is_empty();
                let written = self.run.undo.iter();
                self.trace.note_writes(
                    written.map(|(key, old)| (key, old.as_ref().is_some_and(|it| it.edited))),
                );
                return Ok(());
            }
        };
        for (key, before) in self.run.undo.drain(..).rev().filter(|_| !keeps_writes) {
            match before {
                Some(entry) => self.entries.insert(key, entry),
                None => self.entries.remove(&key),
            };
        }
        Err(unfinished)
    }

    /// Seeds the random numbers of a run that calls a command directly, without a program.
    pub fn seed(&mut self, seed: u64) {
        self.run.random = seed;
    }

    /// Gives the run the listings and the random seed of its program.
    pub(crate) fn supply(&mut self, listings: Option<Listings>, seed: u64) {
        (self.run.listings, self.run.random) = (listings, seed);
    }
}

/// Methods for commands and script engines.
impl Keys {
    /// The time of the run, in Unix milliseconds. It stands still while the run lasts.
    pub fn now_ms(&self) -> u64 {
        self.run.now_ms
    }

    /// The time that `TIME` returns, in Unix microseconds.
    pub fn now_us(&self) -> u64 {
        self.run.now_us
    }

    /// Sets the time that `TIME` returns. Deadlines still count from [`Self::now_ms`].
    pub fn set_now_us(&mut self, now_us: u64) {
        self.run.now_us = now_us;
    }

    /// Whether the run belongs to a wide step, whose time can be older than its locks.
    pub fn is_trial(&self) -> bool {
        self.is_trial
    }

    /// The deadline that the namespace gives to a value with this expiry; 0 for never.
    pub fn deadline(&self, expiry: Expiry) -> u64 {
        self.rules.ttl.deadline(expiry, self.now_ms())
    }

    /// Refuses the program. Returns a placeholder for the command to fail with; the client never sees it.
    pub fn refuse(&mut self, refusal: Refusal) -> Reply {
        self.run.refusal.get_or_insert(refusal);
        Reply::error("ERR the command was refused")
    }

    /// Refuses the program with this error text.
    pub fn refuse_with(&mut self, text: impl Into<Bytes>) -> Reply {
        self.refuse(Refusal::Other(Reply::error(text)))
    }

    /// Bytes of the keys and values that this run has written and not replaced.
    pub fn bytes_of_run(&self) -> usize {
        usize::try_from(self.run.written_bytes).unwrap_or(usize::MAX)
    }

    /// Whether the program runs for a client's node, which can supply every [`Need`](crate::program::Need).
    pub fn may_ask(&self) -> bool {
        self.run.listings.is_some()
    }

    /// Whether the program was refused, so that there is no point in going on.
    pub fn is_refused(&self) -> bool {
        self.run.refusal.is_some()
    }

    /// Counts the work that a command is about to do, in nanoseconds of a typical processor. A command calls this if its
    /// time grows with the size of a value.
    pub fn spend(&mut self, work_ns: u64) -> Result<(), Reply> {
        self.run.work_ns = self.run.work_ns.saturating_add(work_ns);
        if self.run.work_ns <= WORK_NS_MAX + self.run.extra_work_ns {
            progress::note(self.run.work_ns, work_ns);
            return Ok(());
        }
        Err(self.refuse_with(format!(
            "{} for more than about a second; nothing was changed. Work on \
             smaller values, or send fewer commands in one transaction or script",
            StepLimit::Work
        )))
    }

    /// Counts the work of removing elements. It makes later programs wait for the next turn, and never refuses this one.
    /// The work is bounded, because a program can remove each element only once.
    pub(crate) fn spend_on_removal(&mut self, work_ns: u64) {
        self.run.removal_ns = self.run.removal_ns.saturating_add(work_ns);
        progress::note(self.run.removal_ns, work_ns);
    }

    /// Counts the time that a script has taken. Scripts have limits of their own.
    pub fn note_script_time(&mut self, ns: u64) {
        self.run.script_ns = self.run.script_ns.saturating_add(ns);
    }

    /// Makes later writes of this key in the run revisions, because the client has watched it.
    pub fn depend_on(&mut self, key: &[u8]) {
        drop(self.look(key));
    }
}

/// Methods for commands about all keys of a namespace.
impl Keys {
    /// The listings that the client's node has supplied; `None` if that node cannot supply any.
    pub(crate) fn listings(&self) -> Option<Listings> {
        self.run.listings.clone()
    }

    /// The scans that this run has begun, at most one for each listing.
    pub(crate) fn scans(&mut self) -> &mut Vec<ScanOrder> {
        &mut self.run.scans
    }

    /// Whether a key may have a value, or one of this type. That is true if it is not loaded.
    pub(crate) fn may_have(&self, key: &[u8], only: Option<KeyType>) -> bool {
        self.entries.get(key).is_none_or(|entry| {
            entry.held.is_live(self.now_ms()) && (only.is_none() || entry.held.key_type() == only)
        })
    }

    /// A random number. A program that runs again draws the same numbers.
    pub(crate) fn draw(&mut self) -> u64 {
        self.run.random = moim_core::fingerprint(&self.run.random.to_le_bytes());
        self.run.random
    }

    /// Each key that is loaded or written, and the type of its value if it has one now.
    pub(crate) fn known(&self) -> impl Iterator<Item = (&Bytes, Option<KeyType>)> {
        let type_of = |held: &Held| held.key_type().filter(|_| held.is_live(self.now_ms()));
        self.entries.iter().map(move |(key, entry)| (key, type_of(&entry.held)))
    }

    /// Whether a key that is loaded or written has a value now. This does not count as looking at it.
    pub fn has_value(&self, key: &[u8]) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.held.is_live(self.now_ms()))
    }

    /// Whether this run has written or deleted a key.
    pub fn has_written(&self, key: &[u8]) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.written_in == self.run.number)
    }

    /// By how much this run has changed the number of keys.
    pub(crate) fn growth(&self) -> i64 {
        let count = |entry: Option<&Entry>| {
            i64::from(entry.is_some_and(|entry| entry.held.is_live(self.now_ms())))
        };
        let written = self.run.undo.iter();
        written.map(|(key, before)| count(self.entries.get(key)) - count(before.as_ref())).sum()
    }
}
