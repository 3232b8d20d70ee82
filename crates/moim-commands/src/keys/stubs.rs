//! Large collections whose elements are loaded on demand.
//!
//! The caller first supplies a [`Held::Stub`]. That is enough for `DEL`, `EXISTS`, `TYPE` and `TTL`, and for overwriting the
//! key. A command that needs more is refused with [`Refusal::Omitted`], and its key is noted. The caller then loads the
//! collection and runs the program again.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::object::paged::{Miss, attempt};

use super::{Held, Keys, Refusal};
use crate::{Kind, Reply};

/// The part of a large collection that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Want {
    /// Only its length. The caller may drop the elements once it has counted them.
    Length,
    /// Its elements.
    Elements,
}

impl Keys {
    /// The number of fields, members, items or entries. Fails with `WRONGTYPE` for another type.
    pub fn length(&mut self, key: &[u8], kind: Kind) -> Result<usize, Reply> {
        let now_ms = self.now_ms();
        if let Held::Stub { collection, length } = self.look(key)?
            && collection.kind() == Some(kind)
            && collection.next_field_deadline_ms().is_none_or(|deadline_ms| deadline_ms > now_ms)
        {
            return length.ok_or_else(|| self.want(key, Want::Length));
        }
        if kind == Kind::Stream {
            return Ok(self.stream(key)?.map_or(0, |stream| stream.len()));
        }
        let contents = self.contents(key, kind)?;
        Ok(contents.len() - contents.expired_fields(now_ms))
    }

    /// Runs work that may read the pages of collections. If it misses one, the program is refused with [`Refusal::Omitted`].
    pub fn attempt<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> Result<R, Reply> {
        attempt(|| work(self)).map_err(|miss| {
            if !self.is_refused() {
                self.run.miss = Some(miss);
            }
            self.refuse(Refusal::Omitted)
        })
    }

    /// Why the last run could not get a page, if it was refused for that.
    pub fn miss(&self) -> Option<Miss> {
        self.run.miss
    }

    /// Refuses the program until the caller has supplied more of a stub.
    pub(super) fn want(&mut self, key: &[u8], want: Want) -> Reply {
        let noted = self.run.wanted.entry(Bytes::copy_from_slice(key)).or_insert(want);
        *noted = want.max(*noted);
        self.refuse(Refusal::Omitted)
    }

    /// Whether the run was refused because of a stub. A transaction then continues, to find all stubs that it needs.
    pub(crate) fn wants_stubs(&self) -> bool {
        self.run.refusal == Some(Refusal::Omitted) && !self.run.wanted.is_empty()
    }

    /// The stubs of which the last run needed more.
    pub fn wanted(&self) -> &BTreeMap<Bytes, Want> {
        &self.run.wanted
    }

    /// Whether the key holds a stub that lacks this part.
    pub fn lacks(&self, key: &[u8], want: Want) -> bool {
        let held = self.entries.get(key).map(|entry| &entry.held);
        matches!(held, Some(Held::Stub { length, .. }) if want == Want::Elements || length.is_none())
    }
}
