//! The methods of [`Keys`] that record how a string was incremented.
//!
//! Commands see a counter as an ordinary string. As long as they only add to it or change its deadline, its entry keeps
//! the [`Increments`] since it was loaded, and the caller can store them as a sum. Any other write discards them.

use bytes::Bytes;
use moim_core::object::{Amount, Increments, Merge};

use super::{Collections, Keys};
use crate::{Expiry, Reply};

impl Keys {
    /// Sets the key's string to `sum`, which the caller has computed by adding `amount`. The deadline stays.
    pub fn add(&mut self, key: &[u8], sum: Bytes, amount: Amount) -> Result<(), Reply> {
        let increments = self.increments(key).and_then(|before| before.plus(amount));
        self.replace(key, sum)?;
        self.record(key, increments);
        Ok(())
    }

    /// Runs a write that only sets bits of a bitmap, or only raises registers of a sketch. Concurrent writes of that kind merge.
    pub(crate) fn grow(
        &mut self,
        key: &[u8],
        merge: Merge,
        write: impl FnOnce(&mut Self) -> Result<(), Reply>,
    ) -> Result<(), Reply> {
        let increments = self.increments(key).and_then(|before| before.merging(merge));
        write(self)?;
        self.record(key, increments);
        Ok(())
    }

    /// Sets the string of a key that the run has found missing. Scripts create a counter with `SET key 0 NX` before they
    /// add to it, so a zero does not discard the increments that follow.
    pub fn create(&mut self, key: &[u8], bytes: Bytes, expiry: Expiry) -> Result<(), Reply> {
        let increments = self.increments(key).filter(|_| bytes == "0");
        self.set(key, bytes, expiry)?;
        self.record(key, increments);
        Ok(())
    }

    /// Returns the increments since the key was loaded, or `None` if its string is not their result.
    pub(super) fn increments(&self, key: &[u8]) -> Option<Increments> {
        let has_counters = self.rules.collections == Collections::Allowed;
        let entry = self.entries.get(key).filter(|_| has_counters)?;
        match (entry.edited, entry.held.is_live(self.now_ms())) {
            (false, true) => Some(Increments::default()),
            (false, false) => Some(Increments::from_zero()),
            (true, true) => entry.increments,
            (true, false) => None,
        }
    }

    /// Gives its increments back to a key that has just been written.
    pub(super) fn record(&mut self, key: &[u8], increments: Option<Increments>) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.increments = increments;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Held, OwnedArguments, Rules, Value, table};

    /// Runs commands on the key `k`, each as a program of its own, and returns the increments of its edit.
    fn after(collections: Collections, held: Option<&str>, commands: &str) -> Option<Increments> {
        let mut keys = Keys::new(Rules { collections, ..Rules::default() });
        let value = |text: &str| Value::new(text.to_owned().into(), 0);
        keys.load("k".into(), held.map(value).map_or(Held::Missing, Held::Value));
        for command in commands.split("; ") {
            let words = OwnedArguments::gather(command.split(' ').map(str::as_bytes));
            keys.begin(1_000);
            table::find(words.borrow()).unwrap().call(&mut keys, words.borrow());
            keys.end().unwrap();
        }
        keys.into_edits().next().unwrap().increments
    }

    #[test]
    fn increments_are_recorded_until_another_write_replaces_the_string() {
        let (one, half) = (Amount::Integer(1), Amount::Float(0.5));
        let (kept, new) = (Increments::default(), Increments::from_zero());
        for (held, commands, expected) in [
            (None, "INCR k; EXPIRE k 9", new.plus(one)),
            (None, "SET k 0 EX 9 NX; INCR k", new.plus(one)),
            (None, "SET k 5 NX; INCR k", None),
            (None, "SETBIT k 1 1; EXPIRE k 9", new.merging(Merge::Bitmap)),
            (None, "SETBIT k 1 1; SETBIT k 1 0", None),
            (None, "PFADD k a; PFMERGE k", new.merging(Merge::Sketch)),
            (None, "PFADD k a; SETBIT k 0 1", None),
            (None, "SET k 0; INCR k", None),
            (Some("5"), "GETEX k EX 9; PERSIST k", Some(kept)),
            (Some("5"), "INCRBYFLOAT k 1", kept.plus(one)),
            (Some("5"), "INCRBYFLOAT k 0x.8; INCR k", kept.plus(half)),
            (Some("5"), "INCRBYFLOAT k 1e400", None),
            (Some("5"), "INCR k; APPEND k 0; INCR k", None),
            (Some("5"), "INCR k; SETBIT k 7 1", None),
            (Some("5"), "GETSET k 0; INCR k", None),
            (Some("5"), "DEL k; INCR k", None),
            (Some("5"), "INCR k; PEXPIREAT k 1", None),
        ] {
            assert_eq!(after(Collections::Allowed, held, commands), expected, "{commands}");
        }
    }

    #[test]
    fn a_namespace_without_collections_has_no_counters() {
        assert_eq!(after(Collections::Siblings, None, "INCR k"), None);
    }
}
