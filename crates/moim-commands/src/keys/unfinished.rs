//! A collection that an import or a restore has written only in part.
//!
//! Under its own key, such a collection has a mark in place of its deadline. Each part changes the elements and the mark in
//! one write, and the last part replaces the mark with the real deadline. For commands, a marked key is missing.

use moim_core::object::Contents;

use super::{Held, Keys, Refusal, Want};
use crate::Reply;

/// The first three bits of a mark. No command can set a deadline that has them.
const TAG: u64 = 0b110;
const TAG_SHIFT: u32 = 61;
const TOKEN_SHIFT: u32 = 20;

/// The mark of a collection that is not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unfinished {
    /// Identifies the value that is being written. It is at most [`Self::TOKEN_MAX`].
    pub(crate) token: u64,
    /// The number of parts that are stored. It is at most [`Self::PARTS_MAX`].
    pub(crate) parts: u64,
}

impl Unfinished {
    pub(crate) const TOKEN_MAX: u64 = (1 << 40) - 1;
    pub(crate) const PARTS_MAX: u64 = (1 << TOKEN_SHIFT) - 1;

    /// Returns the mark that a collection's deadline stands for, if it is one.
    pub fn of_deadline(expires_ms: u64) -> Option<Self> {
        (expires_ms >> TAG_SHIFT == TAG).then_some(Self {
            token: (expires_ms >> TOKEN_SHIFT) & Self::TOKEN_MAX,
            parts: expires_ms & Self::PARTS_MAX,
        })
    }

    pub(crate) fn deadline(self) -> u64 {
        (TAG << TAG_SHIFT) | (self.token << TOKEN_SHIFT) | self.parts
    }
}

impl Held {
    /// The mark of the collection, if it is not complete.
    pub(crate) fn unfinished(&self) -> Option<Unfinished> {
        match self {
            Self::Collection(_) | Self::OmittedCollection { .. } | Self::Stub { .. } => {
                Unfinished::of_deadline(self.expires_ms())
            }
            _ => None,
        }
    }
}

impl Keys {
    /// Returns the key's mark, and whether commands find the key. A later write does not depend on this read.
    pub(crate) fn transfer_state(
        &mut self,
        key: &[u8],
    ) -> Result<(Option<Unfinished>, bool), Reply> {
        let now_ms = self.now_ms();
        let held = self.fetch(key)?.map(|entry| &entry.held);
        Ok(held.map_or((None, false), |held| (held.unfinished(), held.is_live(now_ms))))
    }

    /// Returns the deadline of the key's value, if it has a value. A later write does not depend on this read.
    pub(crate) fn staged_until(&mut self, key: &[u8]) -> Result<Option<u64>, Reply> {
        let now_ms = self.now_ms();
        let held = self.fetch(key)?.map(|entry| &entry.held);
        Ok(held.filter(|held| held.is_live(now_ms)).map(Held::expires_ms))
    }

    /// Runs `work` without the limit on a collection's memory, and with a pair limit that is higher by `extra_bytes`.
    pub(crate) fn with_staging_limits<T>(
        &mut self,
        extra_bytes: u64,
        work: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let limits = (self.rules.collection_bytes_max, self.rules.pair_bytes_max);
        self.rules.collection_bytes_max = u64::MAX;
        self.rules.pair_bytes_max = limits.1.saturating_add(extra_bytes);
        let result = work(self);
        (self.rules.collection_bytes_max, self.rules.pair_bytes_max) = limits;
        result
    }

    /// Gives a complete value its real key. If the value has expired, it deletes that key.
    pub(crate) fn publish_staged(&mut self, staging: &[u8], key: &[u8]) -> Result<(), Reply> {
        if self.exists(staging)? {
            self.rename(staging, key)?;
        } else {
            self.delete(staging)?;
            self.delete(key)?;
        }
        // This deletion must win over a concurrent part. Otherwise a merge would keep that part without the earlier ones.
        if let Some(entry) = self.entries.get_mut(staging) {
            entry.independent = true;
        }
        Ok(())
    }

    /// Returns the key's collection even if it is not complete. A later write is a revision of it.
    pub(crate) fn stored_collection(&mut self, key: &[u8]) -> Result<Option<Contents>, Reply> {
        let number = self.run.number;
        let Some(entry) = self.fetch(key)? else { return Ok(None) };
        entry.seen_in = number;
        match entry.held.clone() {
            Held::Collection(contents) => Ok(Some(contents)),
            Held::OmittedCollection { .. } => Err(self.refuse(Refusal::Omitted)),
            Held::Stub { .. } => Err(self.want(key, Want::Elements)),
            _ => Ok(None),
        }
    }

    /// Writes a collection without the limit on its memory. The sender of a transfer checks the size of the whole value.
    pub(crate) fn put_transferred(&mut self, key: &[u8], contents: Contents) -> Result<(), Reply> {
        let limit_bytes = std::mem::replace(&mut self.rules.collection_bytes_max, u64::MAX);
        let stored = self.put_collection(key, contents);
        self.rules.collection_bytes_max = limit_bytes;
        stored
    }
}
