//! Turns the rows of a large collection into pages, over many entries.
//!
//! The leader copies a snapshot into a new volume, and the writes of the key go on as rows. It then copies the changes since that
//! snapshot. The last entry switches the stub and deletes the rows. A node converts one key at a time.
//!
//! A conversion ends with its ballot. A row of the group names the unfinished volume, so that the next leader deletes it.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::object::paged::{Name, PageWrites, Rebuild, attempt};
use moim_core::object::{Collection, Header};
use moim_protocol::consensus::RowWrite;
use moim_protocol::keyspace;
use moim_protocol::mutations::{Mutation, PageMutation};
use moim_protocol::stored::StoredObject;
use moim_state::node_state::NodeState;
use moim_state::pages;

use super::keys::Key;
use super::{BYTES_MAX, Batch};
use crate::consensus::shared::Context;

/// The name of the row with the id of the unfinished volume. It is the root of volume 0, and sorts before all deadlines.
const UNFINISHED: Bytes = Bytes::from_static(&[0; 25]);

/// A conversion adds nothing to a batch with more bytes, so that no command fails for the size of its entry.
const SHARED_BYTES_MAX: u64 = 8 * BYTES_MAX;

/// The state of the conversions under one ballot.
#[derive(Debug, Default)]
pub(in crate::consensus) enum Conversion {
    /// The group may have an unfinished volume.
    #[default]
    Unknown,
    Idle,
    Running(Box<Running>),
}

#[derive(Debug)]
pub(in crate::consensus) struct Running {
    key: Bytes,
    rebuild: Rebuild,
    /// The state that is being copied.
    snapshot: Collection,
    /// The state of the last write. It stays in memory even if the cache evicts it.
    latest: Collection,
    /// The bytes of the batches since the last step.
    written_bytes: u64,
    /// Keeps the other groups of this node from converting.
    _permit: Arc<()>,
}

impl Conversion {
    /// The key that is being converted. Every batch must load it.
    pub(in crate::consensus) fn key(&self) -> Option<&Bytes> {
        if let Self::Running(running) = self { Some(&running.key) } else { None }
    }
}

impl Running {
    /// Copies about this many bytes. Returns the pages if they equal the latest state.
    fn copy(&mut self, bytes: u64) -> Option<Collection> {
        self.rebuild.draft.work_bytes = 0;
        while self.rebuild.draft.work_bytes < bytes {
            match self.rebuild.step() {
                Some(paged) if paged.digest() == self.latest.digest() => return Some(paged),
                Some(_) => {
                    self.rebuild.follow(&self.snapshot, &self.latest);
                    self.snapshot = self.latest.clone();
                }
                None => {}
            }
        }
        None
    }
}

impl Key {
    /// The key's current collection, if it is stored as rows and belongs in pages.
    fn convertible(&self, state: &NodeState) -> Option<&Collection> {
        let (stored, current) = (self.stored.as_ref()?.large()?, self.header()?.large()?);
        let stays = !current.is_paged()
            && state.belongs_in_pages(current)
            && current.shares_writer_with(stored);
        (stays && state.needs_conversion(stored)).then_some(current)
    }
}

impl Batch {
    /// Starts or continues a conversion, if the batch makes an entry. The caller must reset `conversion` unless that entry is chosen.
    pub(in crate::consensus) fn convert(
        &mut self,
        conversion: &mut Conversion,
        cx: &mut Context<'_>,
    ) {
        if !self.makes_entry() {
            return;
        }
        let is_large = |slot: &Key| slot.stored.as_ref().and_then(Header::large).is_some();
        *conversion = match std::mem::take(conversion) {
            Conversion::Running(running) => self.continue_conversion(running, cx.state),
            unchanged if !self.keys.values().any(is_large) => unchanged,
            Conversion::Unknown if !self.delete_unfinished(cx.state) => Conversion::Unknown,
            _ => self.begin_conversion(cx).map_or(Conversion::Idle, Conversion::Running),
        };
    }

    /// Deletes the volume that an earlier ballot has left. Returns false if a read has failed.
    fn delete_unfinished(&mut self, state: &mut NodeState) -> bool {
        let is_kept = state.has_bug(Mutation::Pages(PageMutation::UnfinishedConversionKept));
        let mut root_of = |id: u128| {
            state
                .store
                .pages
                .volume(&keyspace::group_row(self.place, &id.to_be_bytes()))
                .read(Name::Root)
        };
        let unfinished = attempt(|| {
            let id = u128::from_be_bytes(*root_of(0)?.last_chunk()?);
            // The read may miss a recent deletion of that row. Only a finished volume has a root.
            root_of(id).is_none().then_some(id)
        });
        if let (Ok(Some(id)), false) = (unfinished, is_kept) {
            self.rows.extend([RowWrite::DeleteAll(id), RowWrite::Delete(UNFINISHED)]);
        }
        unfinished.is_ok()
    }

    fn begin_conversion(&mut self, cx: &mut Context<'_>) -> Option<Box<Running>> {
        let (permit, state) = (&cx.shared.conversion_permit, &mut *cx.state);
        (Arc::strong_count(permit) == 1).then_some(())?;
        let (target, rows) = self.keys.values().find_map(|slot| {
            Some((&slot.target, slot.convertible(state).filter(|it| it.is_resident())?))
        })?;
        let start = state.store.start_for(&target.data_key, None, rows).ok()?;
        // The first byte tells compaction that the row is not an object.
        let row = [&[0], &pages::id_of(&start).to_be_bytes()[..]].concat();
        self.rows.push(RowWrite::Put(UNFINISHED, row.into()));
        Some(Box::new(Running {
            key: target.shared_key(),
            rebuild: Rebuild::copy(start, rows),
            snapshot: rows.clone(),
            latest: rows.clone(),
            written_bytes: 0,
            _permit: Arc::clone(permit),
        }))
    }

    fn continue_conversion(
        &mut self,
        mut running: Box<Running>,
        state: &mut NodeState,
    ) -> Conversion {
        let Some(slot) = self.keys.get_mut(&running.key) else { return self.abandon(&running) };
        match slot.convertible(state) {
            Some(current) if current.digest() == running.latest.digest() => {}
            Some(current) if current.is_resident() => running.latest = current.clone(),
            _ => return self.abandon(&running),
        }
        // The upkeep asks for a step at each tick. Heavy writes cause further steps, so that the copy overtakes them.
        let turn_bytes = state.options.pages.turn_bytes;
        running.written_bytes += self.bytes;
        if self.bytes > SHARED_BYTES_MAX
            || !(self.needs_entry || running.written_bytes >= turn_bytes / 2)
        {
            return Conversion::Running(running);
        }
        let bytes =
            (2 * std::mem::take(&mut running.written_bytes)).clamp(turn_bytes, 2 * turn_bytes);
        match attempt(|| running.copy(bytes)) {
            Ok(Some(paged)) if paged.writable_base().is_some() => {
                let header = Header::Collection(paged.to_large(state.own()));
                (slot.current, slot.is_changed) =
                    (Some(StoredObject { header, encoded: Bytes::new() }), true);
                self.rows.push(RowWrite::Delete(UNFINISHED));
                Conversion::Idle
            }
            Ok(None) => {
                let (draft, mut rows) = (&mut running.rebuild.draft, PageWrites::new());
                draft.spill(&mut rows);
                if !state.store.large.has_room_for_pages() {
                    draft.unload();
                }
                self.rows.extend(rows.into_iter().map(RowWrite::of_volume));
                Conversion::Running(running)
            }
            Ok(Some(_)) | Err(_) => self.abandon(&running),
        }
    }

    fn abandon(&mut self, running: &Running) -> Conversion {
        let id = pages::id_of(running.rebuild.draft.base());
        self.rows.extend([RowWrite::DeleteAll(id), RowWrite::Delete(UNFINISHED)]);
        Conversion::Idle
    }
}
