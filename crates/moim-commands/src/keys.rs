//! [`Keys`]: the values that commands read and write.
//!
//! The caller loads what it has read from the replicas, runs programs one after the other, and then takes the
//! [`Edit`]s. Nothing is stored before that, so a program can be undone at any point.
//!
//! A command may name a key that was not loaded. The key then looks empty and is noted as unread. The caller undoes the
//! program, loads the unread keys and runs the program again.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use moim_core::ring::Slot;

use crate::keyspace::Listings;
use crate::program::Need;
use crate::{Expiry, Reply, TtlPolicy};

/// The most keys that one program may use.
pub const KEYS_MAX: usize = 65_536;

/// The most bytes of keys and values that one program may write. They travel to each replica in one message.
pub const WRITTEN_BYTES_MAX: u64 = 48 << 20;

/// The most work that the commands of one program may do, in nanoseconds of a typical processor.
const WORK_NS_MAX: u64 = 1_000_000_000;

/// A string and its deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The string.
    pub bytes: Bytes,
    /// When it expires, in Unix milliseconds; 0 for never.
    pub expires_ms: u64,
}

/// The stored state of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Held {
    /// Nothing.
    #[default]
    Missing,
    /// A string.
    Value(Value),
    /// A string that the caller did not keep, because it had already loaded too many bytes. `DEL` and `EXISTS` work.
    Omitted {
        /// When it expires, in Unix milliseconds; 0 for never.
        expires_ms: u64,
    },
    /// This many concurrent versions, in a `siblings` namespace.
    Siblings(u32),
}

impl Held {
    fn is_live(&self, now_ms: u64) -> bool {
        match *self {
            Self::Missing => false,
            Self::Value(Value { expires_ms, .. }) | Self::Omitted { expires_ms } => {
                expires_ms == 0 || expires_ms > now_ms
            }
            Self::Siblings(_) => true,
        }
    }

    fn len(&self) -> u64 {
        if let Self::Value(value) = self { value.bytes.len() as u64 } else { 0 }
    }
}

/// The settings of a namespace that commands must follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// How long values live.
    pub ttl: TtlPolicy,
    /// The most bytes of a key and its value together.
    pub pair_bytes_max: u64,
    /// The slot that all keys must hash to; `None` allows any key.
    pub slot: Option<Slot>,
    /// Whether a key must be read even if it is only overwritten, as in a `siblings` namespace.
    pub reads_before_writes: bool,
}

impl Default for Rules {
    fn default() -> Self {
        let ttl = TtlPolicy::default();
        Self { ttl, pair_bytes_max: 1 << 20, slot: None, reads_before_writes: false }
    }
}

/// Why Moim does not run a program that Redis would run. The whole program is undone, even if a script catches the error.
#[derive(Clone, Debug, PartialEq)]
pub enum Refusal {
    /// A key and its value would exceed the namespace's limit.
    TooLarge {
        /// Bytes of the key and the value.
        pair_bytes: u64,
        /// The limit.
        limit_bytes: u64,
    },
    /// A key has several siblings, and the command needs one value.
    Conflict {
        /// How many.
        siblings: u32,
    },
    /// The program needs a value that is [`Held::Omitted`].
    Omitted,
    /// The program can run once the client's node supplies this.
    Needs(Need),
    /// Any other reason, as the error reply for the client.
    Other(Reply),
}

/// A change to one key that the caller has to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// The key.
    pub key: Bytes,
    /// Its new value; `None` deletes it.
    pub value: Option<Value>,
    /// Whether a program overwrote the key without looking at it. Otherwise the edit is a revision of what was loaded.
    pub independent: bool,
    /// False for the deletion of a key that held nothing. `WATCH` does not count that as a change.
    pub changed: bool,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    held: Held,
    edited: bool,
    independent: bool,
    changed: bool,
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
    entries: BTreeMap<Bytes, Entry>,
    /// Bytes of the keys and values that finished runs have written.
    written_bytes: u64,
    has_edits: bool,
    run: Run,
    pub(crate) outbox: crate::publish::Outbox,
}

/// The state of one run of one program.
#[derive(Debug, Default)]
struct Run {
    number: u32,
    now_us: u64,
    /// The entries that the run has written, as they were before; `None` if there was no entry.
    undo: Vec<(Bytes, Option<Entry>)>,
    /// Keys that were not loaded, each with the number of those that the run met before it.
    unread: BTreeMap<Bytes, usize>,
    refusal: Option<Refusal>,
    listings: Option<Listings>,
    /// The state of [`Keys::draw`].
    random: u64,
    keys: usize,
    written_bytes: u64,
    work_ns: u64,
    script_ns: u64,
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

    /// Supplies what a key holds. Does nothing if the key is known already.
    pub fn load(&mut self, key: Bytes, held: Held) {
        self.entries.entry(key).or_insert_with(|| Entry { held, ..Entry::default() });
    }

    /// Whether a finished run has changed this key.
    pub fn is_changed(&self, key: &[u8]) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.changed)
    }

    /// Whether programs may use this key.
    pub fn allows(&self, key: &[u8]) -> bool {
        self.rules.slot.is_none_or(|slot| slot == Slot::of_key(key))
    }

    /// Whether a finished run has written any key.
    pub fn has_edits(&self) -> bool {
        self.has_edits
    }

    /// How many keys are loaded or written.
    pub fn key_count(&self) -> usize {
        self.entries.len()
    }

    /// Bytes of the keys and values that finished runs have written. A key counts once for each run that wrote it.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// An estimate of the processor time that the last run took, in nanoseconds.
    pub fn spent_ns(&self) -> u64 {
        self.run.work_ns.saturating_add(self.run.script_ns)
    }

    /// The changes of all finished runs, in the order of their keys.
    pub fn into_edits(self) -> impl Iterator<Item = Edit> {
        let edited = self.entries.into_iter().filter(|(_, entry)| entry.edited);
        edited.map(|(key, Entry { held, independent, changed, .. })| {
            let value = if let Held::Value(value) = held { Some(value) } else { None };
            Edit { key, value, independent, changed }
        })
    }

    /// Starts a run at this time, in Unix milliseconds.
    pub fn begin(&mut self, now_ms: u64) {
        let (number, mut undo) = (self.run.number + 1, std::mem::take(&mut self.run.undo));
        undo.clear();
        self.run = Run { number, now_us: now_ms.saturating_mul(1_000), undo, ..Run::default() };
    }

    /// Ends a run. It is undone if it met unread keys or was refused.
    pub fn end(&mut self) -> Result<(), crate::program::Unfinished> {
        use crate::program::Unfinished;
        let unread = std::mem::take(&mut self.run.unread);
        // A run that took unread keys for empty may have gone wrong for that reason alone.
        let unfinished = match self.run.refusal.take() {
            _ if !unread.is_empty() && self.run.keys <= KEYS_MAX => {
                let mut unread: Vec<_> = unread.into_iter().collect();
                unread.sort_unstable_by_key(|(_, earlier)| *earlier);
                Unfinished::Unread(unread.into_iter().map(|(key, _)| key).collect())
            }
            Some(refusal) => Unfinished::Refused(refusal),
            None => {
                self.written_bytes += self.run.written_bytes;
                self.has_edits |= !self.run.undo.is_empty();
                return Ok(());
            }
        };
        for (key, before) in self.run.undo.drain(..) {
            match before {
                Some(entry) => self.entries.insert(key, entry),
                None => self.entries.remove(&key),
            };
        }
        Err(unfinished)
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
        self.run.now_us / 1_000
    }

    /// The time of the run, in Unix microseconds.
    pub fn now_us(&self) -> u64 {
        self.run.now_us
    }

    /// Sets the microseconds within the run's millisecond, for `TIME`.
    pub fn set_micros(&mut self, micros: u64) {
        self.run.now_us = self.now_ms() * 1_000 + micros.min(999);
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

    /// Whether the client's node understands every [`Need`]. A node of release 2 does not.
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
        if self.run.work_ns <= WORK_NS_MAX {
            return Ok(());
        }
        Err(self.refuse_with(
            "ERR the commands would keep the node busy for more than about a second; nothing was changed. Work on \
             smaller values, or send fewer commands in one transaction or script",
        ))
    }

    /// Counts the time that a script has taken. Scripts have limits of their own.
    pub fn note_script_time(&mut self, ns: u64) {
        self.run.script_ns = self.run.script_ns.saturating_add(ns);
    }

    /// Makes later writes of this key in the run revisions, because the client has watched it.
    pub fn depend_on(&mut self, key: &[u8]) {
        drop(self.look(key));
    }

    /// Whether the key has a value.
    pub fn exists(&mut self, key: &[u8]) -> Result<bool, Reply> {
        Ok(self.look(key)? != Held::Missing)
    }

    /// The key's deadline in Unix milliseconds (0 for never), or `None` if it has no value.
    pub fn expires_ms(&mut self, key: &[u8]) -> Result<Option<u64>, Reply> {
        match self.look(key)? {
            Held::Missing => Ok(None),
            Held::Value(Value { expires_ms, .. }) | Held::Omitted { expires_ms } => {
                Ok(Some(expires_ms))
            }
            Held::Siblings(siblings) => Err(self.refuse(Refusal::Conflict { siblings })),
        }
    }

    /// The key's string and deadline.
    pub fn value(&mut self, key: &[u8]) -> Result<Option<Value>, Reply> {
        match self.look(key)? {
            Held::Missing => Ok(None),
            Held::Value(value) => Ok(Some(value)),
            Held::Omitted { .. } => Err(self.refuse(Refusal::Omitted)),
            Held::Siblings(siblings) => Err(self.refuse(Refusal::Conflict { siblings })),
        }
    }

    /// The key's string.
    pub fn string(&mut self, key: &[u8]) -> Result<Option<Bytes>, Reply> {
        Ok(self.value(key)?.map(|value| value.bytes))
    }

    /// Sets the key's string and expiry. An expiry in the past deletes the key.
    pub fn set(&mut self, key: &[u8], bytes: Bytes, expiry: Expiry) -> Result<(), Reply> {
        let expires_ms = self.deadline(expiry);
        self.put(key, Value { bytes, expires_ms })
    }

    /// Sets the key's string and keeps its deadline. A new key gets the namespace's default expiry.
    pub fn replace(&mut self, key: &[u8], bytes: Bytes) -> Result<(), Reply> {
        let expires_ms = self.expires_ms(key)?.unwrap_or_else(|| self.deadline(Expiry::Default));
        self.put(key, Value { bytes, expires_ms })
    }

    /// Changes the key's string in place and keeps its deadline. A missing key starts empty, and the string is first
    /// padded with zeros to `length` bytes. Only the first edit of a key in a run copies its string.
    pub fn edit<T>(
        &mut self,
        key: &[u8],
        length: u64,
        change: impl FnOnce(&mut [u8]) -> T,
    ) -> Result<T, Reply> {
        let (held_length, expires_ms) = match self.value(key)? {
            Some(value) => (value.bytes.len() as u64, value.expires_ms),
            None => (0, self.deadline(Expiry::Default)),
        };
        let length = length.max(held_length);
        let now_ms = self.now_ms();
        let entry = self.prepare_write(key, length)?;
        let old = match std::mem::take(&mut entry.held) {
            held if !held.is_live(now_ms) => Bytes::new(),
            Held::Value(value) => value.bytes,
            Held::Missing | Held::Omitted { .. } | Held::Siblings(_) => Bytes::new(),
        };
        let (mut bytes, copied) = match old.try_into_mut() {
            Ok(bytes) => (bytes, length - held_length),
            Err(shared) => (BytesMut::from(&*shared), length),
        };
        bytes.resize(usize::try_from(length).expect("the pair limit fits into memory"), 0);
        let result = change(&mut bytes);
        (entry.held, entry.changed) =
            (Held::Value(Value { bytes: bytes.freeze(), expires_ms }), true);
        self.spend(copied / 4)?;
        Ok(result)
    }

    /// Deletes the key and returns whether it had a value. The deletion is stored even if it had none, because a
    /// replica that was not read may hold one.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Reply> {
        Ok(self.remove(key)? != Held::Missing)
    }

    /// As [`Self::delete`], but returns what the key held.
    pub fn remove(&mut self, key: &[u8]) -> Result<Held, Reply> {
        let now_ms = self.now_ms();
        self.fetch(key)?;
        let entry = self.prepare_write(key, 0)?;
        let held = Some(std::mem::take(&mut entry.held)).filter(|held| held.is_live(now_ms));
        entry.changed |= held.is_some();
        Ok(held.unwrap_or_default())
    }

    fn put(&mut self, key: &[u8], value: Value) -> Result<(), Reply> {
        let has_listings = self.run.listings.as_ref().is_some_and(|it| !it.is_empty());
        if self.rules.reads_before_writes || has_listings {
            self.fetch(key)?;
        }
        let length = value.bytes.len() as u64;
        let held = Some(Held::Value(value)).filter(|held| held.is_live(self.now_ms()));
        let entry = self.prepare_write(key, if held.is_some() { length } else { 0 })?;
        (entry.held, entry.changed) = (held.unwrap_or_default(), true);
        Ok(())
    }

    /// Returns the key's current state. A later write of the key in this run depends on that state.
    fn look(&mut self, key: &[u8]) -> Result<Held, Reply> {
        let (number, now_ms) = (self.run.number, self.now_ms());
        let Some(entry) = self.fetch(key)? else { return Ok(Held::Missing) };
        entry.seen_in = number;
        Ok(if entry.held.is_live(now_ms) { entry.held.clone() } else { Held::Missing })
    }

    /// The key's entry. If there is none, the key is noted as unread.
    fn fetch(&mut self, key: &[u8]) -> Result<Option<&mut Entry>, Reply> {
        if !self.admit(key)? {
            let earlier = self.run.unread.len();
            self.run.unread.entry(Bytes::copy_from_slice(key)).or_insert(earlier);
        }
        Ok(self.entries.get_mut(key))
    }

    /// Checks that the run may use this key, and returns whether the key has an entry.
    fn admit(&mut self, key: &[u8]) -> Result<bool, Reply> {
        let number = self.run.number;
        let (is_known, is_new) = match self.entries.get_mut(key) {
            Some(entry) => (true, std::mem::replace(&mut entry.used_in, number) != number),
            None => (false, !self.run.unread.contains_key(key)),
        };
        if !is_known && !self.allows(key) {
            return Err(self.refuse(Refusal::Other(crate::program::cross_slot(key))));
        }
        if !is_known {
            self.check_pair(key.len() as u64)?;
        }
        self.run.keys += usize::from(is_new);
        if self.run.keys > KEYS_MAX {
            return Err(self.refuse_with(format!(
                "ERR a script or transaction may use {KEYS_MAX} keys, and this one uses more; nothing was changed. \
                 Split it into smaller ones"
            )));
        }
        Ok(is_known)
    }

    fn check_pair(&mut self, pair_bytes: u64) -> Result<(), Reply> {
        let limit_bytes = self.rules.pair_bytes_max;
        if pair_bytes <= limit_bytes {
            return Ok(());
        }
        Err(self.refuse(Refusal::TooLarge { pair_bytes, limit_bytes }))
    }

    /// Checks the limits for a value of `length` bytes, saves the key's entry for an undo, and marks it as edited.
    fn prepare_write(&mut self, key: &[u8], length: u64) -> Result<&mut Entry, Reply> {
        self.admit(key)?;
        let number = self.run.number;
        let before = self.entries.get(key).cloned();
        if let Some(Entry { held: Held::Siblings(siblings), .. }) = before {
            return Err(self.refuse(Refusal::Conflict { siblings }));
        }
        // A value that does not grow may exceed the limit: it was accepted under a higher one.
        let held_length = before.as_ref().map_or(0, |entry| entry.held.len());
        if length > held_length {
            self.check_pair(key.len() as u64 + length)?;
        }
        if before.as_ref().is_some_and(|entry| entry.written_in == number) {
            self.run.written_bytes = self.run.written_bytes + length - held_length;
            drop(before);
        } else {
            self.run.written_bytes += key.len() as u64 + length;
            let key = match self.entries.get_key_value(key) {
                Some((key, _)) => key.clone(),
                None => Bytes::copy_from_slice(key),
            };
            self.entries.entry(key.clone()).or_default();
            self.run.undo.push((key, before));
        }
        if self.run.written_bytes > WRITTEN_BYTES_MAX {
            return Err(self.refuse_with(format!(
                "TOOLARGE a script or transaction may write {WRITTEN_BYTES_MAX} bytes, and this one writes more; \
                 nothing was changed. Split it into smaller ones"
            )));
        }
        let entry = self.entries.get_mut(key).expect("the entry exists or was just made");
        entry.independent |= entry.seen_in != number;
        (entry.used_in, entry.seen_in, entry.written_in) = (number, number, number);
        entry.edited = true;
        Ok(entry)
    }
}

/// Methods for commands about all keys of a namespace.
impl Keys {
    /// The listings that the client's node has supplied; `None` if that node cannot supply any.
    pub(crate) fn listings(&self) -> Option<Listings> {
        self.run.listings.clone()
    }

    /// A random number. A program that runs again draws the same numbers.
    pub(crate) fn draw(&mut self) -> u64 {
        self.run.random = moim_core::fingerprint(&self.run.random.to_le_bytes());
        self.run.random
    }

    /// Each key that is loaded or written, and whether it has a value now.
    pub(crate) fn known(&self) -> impl Iterator<Item = (&Bytes, bool)> {
        self.entries.iter().map(|(key, entry)| (key, entry.held.is_live(self.now_ms())))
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
