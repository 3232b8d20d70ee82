//! A collection that an import or a restore has written only in part.
//!
//! Such a collection has a mark in place of its deadline. Each part changes the elements and the mark in one write, and
//! the last part replaces the mark with the real deadline. Commands never see the elements of a marked collection.

use moim_core::object::Contents;

use super::{Held, Keys, Refusal, Want};
use crate::Reply;

/// The first three bits of a mark. No command can set a deadline that has them.
const TAG: u64 = 0b110;
const TAG_SHIFT: u32 = 61;
const REPLACES_VALUE: u64 = 1 << 60;
const TOKEN_SHIFT: u32 = 20;

/// The mark of a collection that is not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unfinished {
    /// Whether the key had a value before. If it had none, it stays missing. Otherwise commands get `-LOADING`.
    pub replaces_value: bool,
    /// Identifies the value that is being written. It is at most [`Self::TOKEN_MAX`].
    pub(crate) token: u64,
    /// The number of parts that are stored. It is at most [`Self::PARTS_MAX`].
    pub(crate) parts: u64,
}

impl Unfinished {
    pub(crate) const TOKEN_MAX: u64 = (1 << 40) - 1;
    pub(crate) const PARTS_MAX: u64 = (1 << TOKEN_SHIFT) - 1;

    /// The error for a command on a key whose value is being replaced.
    pub const ERROR: &str = "LOADING an import is replacing this key; nothing was changed. Retry later. If the import \
                             has stopped, run it again or delete the key";

    /// Returns the mark that a collection's deadline stands for, if it is one.
    pub fn of_deadline(expires_ms: u64) -> Option<Self> {
        (expires_ms >> TAG_SHIFT == TAG).then_some(Self {
            replaces_value: expires_ms & REPLACES_VALUE != 0,
            token: (expires_ms >> TOKEN_SHIFT) & Self::TOKEN_MAX,
            parts: expires_ms & Self::PARTS_MAX,
        })
    }

    pub(crate) fn deadline(self) -> u64 {
        let replaces_value = if self.replaces_value { REPLACES_VALUE } else { 0 };
        (TAG << TAG_SHIFT) | replaces_value | (self.token << TOKEN_SHIFT) | self.parts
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
