//! Finds further keys of a script that has stopped because an unread key looked empty.
//!
//! A loop over the values of many keys fails or ends at its first unread key, so each run would find only one key. Such a
//! script runs once more on a copy of the keys. There an unread key gets its value on this node, or else that of a key with a similar
//! name. Only the names of the unread keys are kept from that run, so a wrong guess costs reads and never changes a result.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use bytes::Bytes;

use super::{Entry, Held, Keys, SMALL_KEYS_MAX};
use crate::Reply;

/// A script that has used fewer loaded keys probably has no long loop, and gets no second run.
const KNOWN_KEYS_MIN: usize = 24;

/// A script that ends without an error after more unread keys than this has probably not stopped at them.
const FEW_UNREAD_MAX: usize = 8;

/// The most guessed keys for each loaded key that the script has used.
const GUESSES_PER_KEY: usize = 8;

/// The most reads between one guess and the next. A guess can make a loop endless.
const READS_PER_GUESS: usize = 256;

/// The number of names that are compared on each side of an unread key.
const NEIGHBOURS: usize = 8;

/// The most bytes of memory that the values from a [`Preview`] take in one run.
const PREVIEW_BYTES_MAX: u64 = 8 << 20;

/// Supplies values that may be outdated. With them, one run can follow a chain in which each value names the next key.
pub trait Preview: std::fmt::Debug + Send + Sync {
    /// The probable value of a key at this time, in Unix milliseconds.
    fn value(&self, key: &[u8], now_ms: u64) -> Option<Held>;
}

/// The state of the second run.
#[derive(Debug)]
pub(super) struct Guesses {
    /// The values that the first run has used, as they were before it.
    models: BTreeMap<Bytes, Held>,
    keys_max: usize,
    reads_left: usize,
    preview_bytes: u64,
}

impl Guesses {
    fn value_for(&self, key: &[u8]) -> Held {
        let before = self.models.range::<[u8], _>((Unbounded, Excluded(key))).rev();
        let after = self.models.range::<[u8], _>((Excluded(key), Unbounded));
        // Neighbours differ little in their beginnings, so the end counts more: `user:7:age` resembles `user:1:age`.
        let likeness = |name: &[u8]| {
            let is_same = |(one, other): &(&u8, &u8)| one == other && !one.is_ascii_digit();
            name.iter().zip(key).take_while(is_same).count()
                + 2 * name.iter().rev().zip(key.iter().rev()).take_while(is_same).count()
        };
        let near = before.take(NEIGHBOURS).chain(after.take(NEIGHBOURS));
        near.max_by_key(|(name, _)| likeness(name)).map_or(Held::Missing, |(_, held)| held.clone())
    }
}

impl Keys {
    /// Sets the source of probable values for the programs that follow.
    pub fn set_preview(&mut self, preview: Arc<dyn Preview>) {
        self.preview = Some(preview);
    }

    /// Whether the programs have a source of probable values.
    #[inline]
    pub fn has_preview(&self) -> bool {
        self.preview.is_some()
    }

    /// Whether the run has met about as many unread keys as one pass of a loop uses.
    pub(crate) fn has_few_unread(&self) -> bool {
        (1..=FEW_UNREAD_MAX).contains(&self.run.unread.len())
    }

    /// Adds to the unread keys of a run whose script may have stopped early. `run` must run the same program again.
    pub(crate) fn look_ahead(&mut self, run: impl FnOnce(&mut Self)) {
        let known = self.run.keys.saturating_sub(self.run.unread.len());
        if known < KNOWN_KEYS_MIN
            || self.run.unread.is_empty()
            || self.is_refused()
            || self.run.guesses.is_some()
        {
            return;
        }
        let mut copy = Self {
            locked: self.locked.clone(),
            group: self.group.clone(),
            preview: self.preview.clone(),
            fencing_number: self.fencing_number,
            ..Self::new(self.rules)
        };
        let written: BTreeMap<_, _> =
            self.run.undo.iter().map(|(key, old)| (key, old.as_ref())).collect();
        let mut models = BTreeMap::new();
        for (key, entry) in self.entries.iter() {
            let Some(Entry { held, .. }) = written.get(key).copied().unwrap_or(Some(entry)) else {
                continue;
            };
            copy.load(key.clone(), held.clone());
            if entry.used_in == self.run.number && held.is_live(self.now_ms()) {
                models.insert(key.clone(), held.clone());
            }
        }
        let room = SMALL_KEYS_MAX.saturating_sub(self.entries.len() + self.run.unread.len());
        let keys_max = room.min(GUESSES_PER_KEY * known);
        copy.begin(self.now_ms());
        copy.run.guesses =
            Some(Box::new(Guesses { models, keys_max, reads_left: usize::MAX, preview_bytes: 0 }));
        run(&mut copy);
        self.note_script_time(copy.spent_ns());
        copy.run.unread.keys().take(keys_max).for_each(|key| self.note_unread(key));
    }

    /// Counts a read of the second run, and gives the key a value if it has no entry.
    #[cold]
    pub(super) fn guess(&mut self, key: &[u8]) -> Result<(), Reply> {
        let Some(guesses) = &mut self.run.guesses else { return Ok(()) };
        if guesses.reads_left == 0
            || self.run.unread.len() >= guesses.keys_max
            || guesses.preview_bytes > PREVIEW_BYTES_MAX
        {
            return Err(self.refuse_with("ERR the run has made enough guesses"));
        }
        guesses.reads_left -= 1;
        if !self.entries.contains_key(key) {
            guesses.reads_left = READS_PER_GUESS;
            let probable = self.preview.as_ref().and_then(|it| it.value(key, self.run.now_ms));
            guesses.preview_bytes += match &probable {
                Some(Held::Collection(contents)) => contents.size().memory_bytes(),
                other => other.as_ref().map_or(0, Held::bytes),
            };
            let entry = Entry {
                held: probable.unwrap_or_else(|| guesses.value_for(key)),
                used_in: self.run.number,
                ..Entry::default()
            };
            self.entries.insert(Bytes::copy_from_slice(key), entry);
        }
        Ok(())
    }
}
