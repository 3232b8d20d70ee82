//! Replays the tails of volumes, and writes their pages without a write of the key.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::object::Collection;
use moim_core::object::paged::{Miss, PageWrites, attempt};
use moim_protocol::api::DiskRoom;
use moim_protocol::mutations::{Mutation, PageMutation};
use moim_storage::Write;

use super::{Pages, State, add_writes, is_logged};

/// An interrupted replay waits this many milliseconds for its next step.
const OPENING_MS: u64 = 5_000;

impl Pages {
    /// Notes the free space for the next writes.
    #[inline]
    pub(crate) fn set_disk_room(&mut self, room: DiskRoom) {
        self.is_disk_exhausted = room == DiskRoom::Exhausted;
    }

    /// Whether every large collection of an available namespace is written as pages.
    pub fn replaces_rows(&self) -> bool {
        !self.keeps_rows
    }

    /// Whether that applies to this collection.
    pub(crate) fn replaces_rows_of(&self, collection: &Collection) -> bool {
        self.replaces_rows() && !is_logged(collection)
    }

    /// Reads the root of a volume and replays its tail.
    pub(super) fn replay(&mut self, prefix: &Bytes, stub: &Collection) -> Result<Collection, Miss> {
        let volume = self.volume(prefix);
        let mut opening = match self.openings.remove(prefix) {
            Some((opening, _)) if opening.is_for(stub) => opening,
            _ => attempt(|| {
                if self.replaces_rows_of(stub) {
                    volume.allow_any_size();
                    volume.await_root();
                }
                volume.begin_open(stub)
            })?,
        };
        let opened = attempt(|| opening.finish());
        if let Err(Miss::Later | Miss::TooLarge) = opened {
            self.openings.insert(prefix.clone(), (opening, self.tidy_mono_ms + OPENING_MS));
        }
        opened
    }

    /// Replaces the tail of a key's stored state with pages, and returns the equal state that results. The stub stays the
    /// same. Returns `None` if there is no tail, or if it has to stay.
    pub(crate) fn end_tail(
        &mut self,
        key: &[u8],
        stored: &Collection,
        writes: &mut Vec<Write>,
    ) -> Option<Collection> {
        let base = stored.writable_base().filter(|it| it.position().tail_rows > 0)?;
        let (prefix, bugs) = (base.volume().prefix(), self.bugs);
        let is_building = (self.locked.contains(key) || self.staged(key).is_some())
            && !bugs.has(Mutation::Pages(PageMutation::TailIgnoresStagedPages));
        if is_building || self.is_being_renamed(prefix) || self.is_disk_exhausted {
            return None;
        }
        let (volume, State::Stored(position)) = self.volumes.get_mut(prefix)? else { return None };
        let is_last = position.is_same(base.position())
            || bugs.has(Mutation::Pages(PageMutation::OutdatedTailWritten));
        (is_last && base.is_stored_as(stored) && Arc::ptr_eq(volume, base.volume()))
            .then_some(())?;
        let mut rows = PageWrites::new();
        let written = stored.write_pages(position.collected, &mut rows);
        *position = written.base_version()?.position();
        add_writes(rows, writes);
        self.untidy.insert(prefix.clone());
        Some(written)
    }
}
