//! The checks and bookkeeping behind every read and write of a key: limits, unread keys and the undo log.

use bytes::Bytes;

use super::{Entry, Held, Keys, Refusal, WRITTEN_BYTES_MAX};
use crate::Reply;
use crate::program::StepLimit;

impl Keys {
    /// Returns the key's current state. A later write of the key in this run depends on that state.
    pub(super) fn look(&mut self, key: &[u8]) -> Result<Held, Reply> {
        let (number, now_ms) = (self.run.number, self.now_ms());
        let Some(entry) = self.fetch(key)? else { return Ok(Held::Missing) };
        entry.seen_in = number;
        if entry.held.is_live(now_ms) {
            return Ok(entry.held.clone());
        }
        self.note_miss(key);
        Ok(Held::Missing)
    }

    /// The key's entry. If there is none, the key is noted as unread.
    pub(super) fn fetch(&mut self, key: &[u8]) -> Result<Option<&mut Entry>, Reply> {
        if !self.admit(key)? {
            self.note_unread(key);
            if self.stops_at_unread_key {
                return Err(self.refuse_with("ERR the run has found its first key"));
            }
        }
        if self.run.guesses.is_some() {
            self.guess(key)?;
        }
        Ok(self.entries.get_mut(key))
    }

    pub(super) fn note_unread(&mut self, key: &[u8]) {
        let earlier = self.run.unread.len();
        self.run.unread.entry(Bytes::copy_from_slice(key)).or_insert(earlier);
    }

    /// Checks that the run may use this key, and returns whether the key has an entry.
    fn admit(&mut self, key: &[u8]) -> Result<bool, Reply> {
        self.check_unlocked(key)?;
        let number = self.run.number;
        let (is_known, is_new) = match self.entries.get_mut(key) {
            Some(entry) => (true, std::mem::replace(&mut entry.used_in, number) != number),
            None => (false, !self.run.unread.contains_key(key)),
        };
        // In a group, the programs of other slots have loaded keys too.
        if (!is_known || (self.group.is_some() && !self.run.may_span)) && !self.allows(key) {
            return Err(self.refuse_other_slot(key));
        }
        if !is_known {
            self.check_pair(key.len() as u64)?;
        }
        if is_new {
            self.run.keys += 1;
            self.run.name_bytes += key.len() as u64;
        }
        if self.run.name_bytes > self.rules.name_bytes_max {
            return Err(self.refuse_with(format!(
                "{} {} bytes together; nothing was changed. Use fewer or shorter keys, or raise \
                 node.memory_bytes",
                StepLimit::Names,
                self.rules.name_bytes_max
            )));
        }
        self.run.limits.check_keys(self.run.keys).map_err(|it| self.refuse(Refusal::Other(it)))?;
        Ok(is_known)
    }

    pub(crate) fn check_pair(&mut self, pair_bytes: u64) -> Result<(), Reply> {
        let limit_bytes = self.rules.pair_bytes_max;
        if pair_bytes <= limit_bytes {
            return Ok(());
        }
        Err(self.refuse(Refusal::TooLarge { pair_bytes, limit_bytes }))
    }

    pub(super) fn check_written_bytes(&mut self, bytes: u64) -> Result<(), Reply> {
        if bytes > WRITTEN_BYTES_MAX {
            return Err(self.refuse_with(format!(
                "{} {WRITTEN_BYTES_MAX} bytes, and this one writes more; \
                 nothing was changed. Send smaller commands in a pipeline without MULTI",
                StepLimit::WrittenBytes
            )));
        }
        Ok(())
    }

    /// Checks the limits for a string of `length` bytes, saves the key's entry for an undo, and marks it as edited.
    pub(super) fn prepare_write(&mut self, key: &[u8], length: u64) -> Result<&mut Entry, Reply> {
        self.prepare_write_of(key, length, length)
    }

    /// Like [`Self::prepare_write`], for a value of which `pair_length` bytes count against the pair limit.
    pub(super) fn prepare_write_of(
        &mut self,
        key: &[u8],
        length: u64,
        pair_length: u64,
    ) -> Result<&mut Entry, Reply> {
        self.admit(key)?;
        self.note_write(key);
        let number = self.run.number;
        let before = self.entries.get(key).cloned();
        if let Some(Entry { held: Held::Siblings(siblings), .. }) = before {
            return Err(self.refuse(Refusal::Conflict { siblings }));
        }
        // A value that does not grow may exceed the limit: it was accepted under a higher one.
        let held_length = before.as_ref().map_or(0, |entry| entry.held.bytes());
        let held_pair_length = match &before {
            Some(Entry { held: Held::Collection(it), .. }) => it.largest_written_bytes(),
            _ => held_length,
        };
        if pair_length > held_pair_length {
            self.check_pair(key.len() as u64 + pair_length)?;
        }
        if before.as_ref().is_some_and(|entry| entry.written_in == number) {
            self.run.written_bytes = self.run.written_bytes + length - held_length;
            drop(before);
        } else {
            self.run.written_bytes += key.len() as u64 + length;
            if let Some(Entry { held: Held::Collection(_), edited: true, .. }) = before {
                self.run.rewritten_bytes += key.len() as u64 + held_length;
            }
            self.run.undo.push((self.entries.shared_key(key), before));
        }
        self.check_written_bytes(self.run.written_bytes)?;
        let entry = self.entries.get_mut(key).expect("the entry exists or was just made");
        entry.independent |= entry.seen_in != number;
        (entry.used_in, entry.seen_in, entry.written_in) = (number, number, number);
        (entry.edited, entry.increments) = (true, None);
        Ok(entry)
    }
}
