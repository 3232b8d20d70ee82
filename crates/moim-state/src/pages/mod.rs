//! The volumes of this node's paged collections (see [`moim_core::object::paged`]).
//!
//! The versions of a volume form one line. The stub on disk names the *stored* version. A long fetch or merge may add
//! *staged* versions after it, or in a new volume. These rules keep the line whole:
//!
//! - A state is written only after the stored version or the last staged one, and only if it was made from that version.
//! - A write after the stored version first deletes the staged ones. So does opening a volume after a crash.
//! - The garbage of a version is deleted only when that version is stored, and no earlier one is in use.
//! - A volume that no stub names has a marker, like staged rows. It is deleted when none of its versions is in use.
//! - A renamed collection takes over the volume of its old key only in the batch that replaces that key.
//! - A volume that is staged under the [`side_key`] of a key survives the writes of that key.
//! - Only the stored version has a tail. Its pages are written with a later write, or alone while no version is staged.
//!
//! The volumes of a consistent group change only through its entries. `consensus` has their rules. They have no tails.
//! Only a salvage merge stages a new volume for a group, while that group is closed.

#[cfg(any(test, debug_assertions))]
pub mod fixture;
mod tails;
#[cfg(test)]
mod tests;
mod unsynced;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::object::Collection;
use moim_core::object::paged::{
    Allowance, Miss, Name, Opening, PageSource, PageWrites, PagedDraft, PagedVersion, Pager,
    Position, Shape, Volume,
};
use moim_protocol::api::BatchId;
use moim_protocol::keyspace;
use moim_protocol::mutations::{Bugs, Mutation, PageMutation};
use moim_protocol::options::Options;
use moim_storage::{Family, Write};

use self::unsynced::Unsynced;
use crate::rows;

/// How long staged versions wait for a write or a transfer that uses them, in milliseconds.
const STAGED_MS: u64 = 120_000;

/// Expired staged versions that are still in use are checked again after this many milliseconds.
const IN_USE_MS: u64 = 5_000;

/// The interval at which an idle node deletes garbage, in milliseconds. A busy one does it in every batch.
const TIDY_MS: u64 = 200;

/// The rows of garbage that one batch deletes in each volume, in addition to as many as it writes.
pub const COLLECTED_ROWS: usize = 1_024;

/// A dropped volume that can have at most this many rows is deleted row by row. Deleting a range makes the engine flush sooner.
const DELETED_SINGLY_MAX: usize = 1_024;

/// See the module's documentation.
#[derive(Debug)]
pub struct Pages {
    pub pager: Arc<Pager>,
    pub(crate) shape: Shape,
    unsynced: Arc<Unsynced>,
    /// The volumes that are in use, by prefix.
    volumes: BTreeMap<Bytes, (Arc<Volume>, State)>,
    /// The volumes that may have garbage.
    untidy: BTreeSet<Bytes>,
    /// The last staged version of each key, with the time at which it is dropped.
    staged: SlabMap<Bytes, (PagedVersion, u64)>,
    /// The keys whose writes wait for a transfer, because they would undo its work.
    pub locked: BTreeSet<Bytes>,
    /// The volumes that pass to another key in the group of writes that is being stored, by prefix.
    renames: SlabMap<Bytes, Rename>,
    /// The volumes whose tails are being replayed, each with the time at which that work is dropped.
    openings: SlabMap<Bytes, (Opening, u64)>,
    is_disk_exhausted: bool,
    keeps_rows: bool,
    tidy_mono_ms: u64,
    bugs: Bugs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// This node has written no row, or the volume belongs to a consistent group.
    Unwritten,
    /// It has only staged versions.
    Staged,
    /// The position of the stored version, with the progress of the collection of garbage.
    Stored(Position),
    /// No stub names it any more. It has the position of its last version if its rows are deleted one by one.
    Dropped(Option<Position>),
}

#[derive(Debug)]
struct Rename {
    new_key: Bytes,
    /// The stored version of the old key.
    position: Position,
    /// Whether the new key has been written.
    is_done: bool,
}

/// Returns the prefix of the volume that a stub on this node's disk names.
pub fn prefix_of(key: &[u8], stub: &Collection) -> Option<Bytes> {
    stub.location().filter(|it| it.is_paged).map(|it| keyspace::rows_prefix(key, it.rows).into())
}

/// Returns the name under which a second volume of `key` is staged. It is no data key.
pub fn side_key(key: &[u8]) -> Bytes {
    keyspace::row_key(&keyspace::rows_prefix(key, 0), key)
}

/// Returns the id by which a stub names the volume of a version.
pub fn id_of(version: &PagedVersion) -> u128 {
    keyspace::split_row(version.volume().prefix()).expect("a volume has a prefix of rows").1
}

/// Whether a version is the one that `stub` names.
pub(crate) fn is_stored(version: &PagedVersion, stub: &Collection) -> bool {
    version.is_stored_as(stub)
        && stub.location().is_some_and(|it| it.is_paged && it.rows == id_of(version))
}

/// Whether a collection results from renaming the version that `stub` names.
pub fn is_renamed_from(renamed: &Collection, stub: &Collection) -> bool {
    let both = renamed.base_version().zip(stub.location());
    both.is_some_and(|(base, it)| {
        base.is_renamed_from(stub) && it.is_paged && it.rows == id_of(base)
    })
}

/// Whether a collection belongs to a consistent group.
fn is_logged(collection: &Collection) -> bool {
    keyspace::is_logged(&moim_core::object::Header::Collection(collection.clone()))
}

pub fn add_writes(rows: PageWrites, writes: &mut Vec<Write>) {
    let family = Family::Data;
    writes.extend(rows.into_iter().map(|(key, row)| match row {
        Some(value) => Write::Put { family, key, value },
        None => Write::Delete { family, key },
    }));
}

fn roll_back(volume: &Volume, position: Position, writes: &mut Vec<Write>) {
    let ranges = volume.roll_back(position);
    writes.extend(ranges.map(|keys| Write::DeleteRange {
        family: Family::Data,
        from: keys.start,
        to: keys.end,
    }));
}

impl Pages {
    pub(crate) fn new(disk: Arc<dyn PageSource>, options: &Options) -> Self {
        let (unsynced, shape) = (Arc::new(Unsynced::new(disk)), options.pages);
        let pager = Pager::new(Arc::<Unsynced>::clone(&unsynced), shape);
        pager.allow_edits();
        Self {
            pager,
            shape,
            unsynced,
            volumes: BTreeMap::new(),
            untidy: BTreeSet::new(),
            staged: SlabMap::new(),
            locked: BTreeSet::new(),
            renames: SlabMap::new(),
            openings: SlabMap::new(),
            is_disk_exhausted: false,
            keeps_rows: options.keeps_rows,
            tidy_mono_ms: 0,
            bugs: options.bugs(),
        }
    }

    /// Makes a row of a volume readable before its batch is durable. Other writes are ignored.
    pub(crate) fn note_write(&self, batch: BatchId, write: &Write) {
        if let Write::Put { family: Family::Data, key, value } = write
            && keyspace::is_row_of_volume(key)
            && !self.bugs.has(Mutation::Pages(PageMutation::UnsyncedPagesUnread))
        {
            self.unsynced.add(batch, key, value);
        }
    }

    /// Returns the volume with this prefix, if one of its versions is in use.
    pub fn in_use(&self, prefix: &[u8]) -> Option<&Arc<Volume>> {
        self.volumes.get(prefix).map(|(volume, _)| volume).filter(|it| it.oldest_in_use().is_some())
    }

    /// Returns the volume with this prefix, for reading its rows.
    pub fn volume(&mut self, prefix: &Bytes) -> Arc<Volume> {
        Arc::clone(&self.entry(prefix).0)
    }

    pub(crate) fn note_durable(&self, batch: BatchId) {
        self.unsynced.forget_up_to(batch);
    }

    fn entry(&mut self, prefix: &Bytes) -> &mut (Arc<Volume>, State) {
        self.volumes
            .entry(prefix.clone())
            .or_insert_with(|| (Volume::new(&self.pager, prefix.clone()), State::Unwritten))
    }

    /// Returns the empty version of a new volume.
    pub(crate) fn create(&mut self, key: &[u8], id: u128) -> PagedVersion {
        PagedVersion::empty(Arc::clone(&self.entry(&keyspace::rows_prefix(key, id).into()).0))
    }

    /// Returns the collection of this node's stub. It reads only the pages that a tail changes, and continues there after a miss.
    pub(crate) fn open(
        &mut self,
        key: &[u8],
        stub: &Collection,
        writes: &mut Vec<Write>,
    ) -> Result<Collection, Miss> {
        let prefix = prefix_of(key, stub).ok_or(Miss::Unreadable)?;
        let keeps_staged = self.bugs.has(Mutation::StagedPagesKept);
        let (whole, has_small_volumes) = (self.replay(&prefix, stub)?, self.replaces_rows());
        let (volume, state) = self.entry(&prefix);
        if *state == State::Unwritten
            && !is_logged(stub)
            && let Some(mut position) = whole.base_version().map(PagedVersion::position)
        {
            // The replay may have used up the caller's allowance, and a miss would now lose its result.
            let mut unlimited = Allowance::blocking(u64::MAX);
            if unlimited.attempt(|| volume.has_version_after(position))? && !keeps_staged {
                roll_back(volume, position, writes);
            }
            // Small volumes are opened often, and a read must not delete their last list of garbage again.
            let last_list = Name::Garbage(position.number);
            if has_small_volumes && unlimited.attempt(|| volume.read(last_list)) == Ok(None) {
                position.collected = position.number;
            }
            *state = State::Stored(position);
            self.untidy.insert(prefix);
        }
        Ok(whole)
    }

    /// Lets `new_key` take over the volume of `old_key`, until [`Self::end_renames`]. If the caller writes the new key, it must
    /// replace the old one in the same batch.
    pub(crate) fn begin_rename(&mut self, old_key: &[u8], stub: &Collection, new_key: &Bytes) {
        if let Some(prefix) = prefix_of(new_key, stub)
            && let Some(&(_, State::Stored(position))) = self.volumes.get(&prefix)
            && !self.locked.contains(old_key)
            && (self.staged(old_key).is_none()
                || self.bugs.has(Mutation::Pages(PageMutation::RenameIgnoresStagedPages)))
        {
            self.renames
                .insert(prefix, Rename { new_key: new_key.clone(), position, is_done: false });
        }
    }

    pub fn end_renames(&mut self) {
        self.renames.clear();
    }

    /// Whether the volume with this prefix passes to another key.
    pub(crate) fn is_being_renamed(&self, prefix: &[u8]) -> bool {
        self.renames.contains_key(prefix)
    }

    /// Whether the writes of a key must wait for a transfer.
    pub(crate) fn holds_writes(&self, key: &[u8]) -> bool {
        self.locked.contains(key)
            && !self.bugs.has(Mutation::Pages(PageMutation::BuildsUnprotected))
    }

    /// Returns the last staged version of a key.
    pub fn staged(&self, key: &[u8]) -> Option<&PagedVersion> {
        self.staged.get(key).map(|(version, _)| version)
    }

    /// Whether a version can be written after `base`. `own` is this node's stub.
    pub fn can_follow(&self, key: &[u8], own: Option<&Collection>, base: &PagedVersion) -> bool {
        let prefix = base.volume().prefix();
        if let Some(Rename { new_key, position, is_done }) = self.renames.get(prefix) {
            return new_key == key && base.position().is_same(*position) && !is_done;
        }
        let known = self.volumes.get(prefix).filter(|(it, _)| Arc::ptr_eq(it, base.volume()));
        known.is_some_and(|(_, state)| {
            (*state == State::Unwritten
                && base.position().number == 0
                && keyspace::rows_prefix(key, id_of(base)) == *prefix)
                || own.is_some_and(|own| is_stored(base, own))
                || self.staged(key).is_some_and(|last| last.is_same(base))
                || self.bugs.has(Mutation::PagesAfterAnyVersion)
                || (self.bugs.has(Mutation::Pages(PageMutation::RenamedVolumeShared))
                    && own.is_none())
        })
    }

    /// Postpones the expiry of a key's staged versions. Returns false if a draft can no longer be staged after `base`.
    pub fn keep_staging(&mut self, key: &[u8], base: &PagedVersion, mono_ms: u64) -> bool {
        if let Some((_, until_ms)) = self.staged.get_mut(key) {
            *until_ms = mono_ms + STAGED_MS;
        }
        !self.locked.contains(key) && self.can_follow(key, None, base)
    }

    /// Replaces the staged versions of a key with those of its [`side_key`].
    pub fn adopt_side_volume(&mut self, key: &Bytes, writes: &mut Vec<Write>) {
        if let Some(staged) = self.staged.remove(&side_key(key)) {
            self.end_staging(key, None, writes);
            self.staged.insert(key.clone(), staged);
        }
    }

    /// Stores a salvaged collection of a consistent group, if it is paged. Returns the id of its
    /// volume.
    pub fn store_salvaged(
        &mut self,
        key: &Bytes,
        merged: &Collection,
        writes: &mut Vec<Write>,
    ) -> Option<u128> {
        let stored = self.replace(key, None, Some(merged), writes)?;
        let version = stored.base_version()?;
        // From now on, only the group's entries may delete its garbage.
        self.entry(version.volume().prefix()).1 = State::Unwritten;
        Some(id_of(version))
    }

    /// Writes a draft as a staged version. [`Self::can_follow`] must hold for its base.
    pub fn spill(
        &mut self,
        key: &Bytes,
        draft: &mut PagedDraft,
        mono_ms: u64,
        writes: &mut Vec<Write>,
    ) {
        self.end_staging(key, Some(draft.base()), writes);
        let is_marked = !self.bugs.has(Mutation::Pages(PageMutation::StagedVolumeUnmarked));
        if let (volume, state @ State::Unwritten) = self.entry(draft.base().volume().prefix()) {
            writes.extend(is_marked.then(|| rows::put_marker(volume.prefix())));
            *state = State::Staged;
        }
        let mut rows = PageWrites::new();
        draft.spill(&mut rows);
        add_writes(rows, writes);
        self.staged.insert(key.clone(), (draft.base().unloaded(), mono_ms + STAGED_MS));
    }

    /// Replaces the pages of the `old` stub with those of `new`. If `new` is paged, returns it as pages.
    pub(crate) fn replace(
        &mut self,
        key: &Bytes,
        old: Option<&Collection>,
        new: Option<&Collection>,
        writes: &mut Vec<Write>,
    ) -> Option<Collection> {
        let base = new.and_then(Collection::base_version);
        assert!(
            base.is_none_or(|it| self.can_follow(key, old, it)),
            "a paged collection was not prepared for its write"
        );
        let (old, prefix) =
            (old.and_then(|it| prefix_of(key, it)), base.map(|it| it.volume().prefix()));
        if base.is_some() || old.is_some() {
            self.end_staging(key, base, writes);
        }
        let is_taken = |old: &Bytes| {
            self.renames.get(old).is_some_and(|it| it.is_done)
                && !self.bugs.has(Mutation::Pages(PageMutation::RenamedVolumeDropped))
        };
        if let Some(old) = old.filter(|old| Some(old) != prefix && !is_taken(old)) {
            if !self.bugs.has(Mutation::Pages(PageMutation::DroppedVolumeUnmarked)) {
                writes.push(rows::put_marker(&old));
            }
            let has_small_volumes = self.replaces_rows();
            let (_, state) = self.entry(&old);
            let stored = if let State::Stored(it) = state { Some(*it) } else { None };
            let is_small = |it: &Position| it.names().nth(DELETED_SINGLY_MAX).is_none();
            *state = State::Dropped(stored.filter(|it| has_small_volumes && is_small(it)));
            self.untidy.insert(old);
        }
        let (new, prefix) = new.zip(prefix)?;
        self.untidy.insert(prefix.clone());
        let renamed = self.renames.get_mut(prefix).map(|rename| {
            rename.is_done = true;
            rename.position
        });
        let ((_, state), mut rows) = (self.entry(prefix), PageWrites::new());
        if matches!(state, State::Staged | State::Dropped(_)) {
            writes.push(rows::delete_marker(prefix));
        }
        let stored = if let State::Stored(it) = state { Some(*it) } else { renamed };
        let collected = stored.map_or(0, |it| it.collected);
        let appended = new.write_tail(collected, &mut rows);
        let written = appended.unwrap_or_else(|| new.write_pages(collected, &mut rows));
        *state = State::Stored(written.base_version()?.position());
        add_writes(rows, writes);
        Some(written)
    }

    /// Deletes the staged versions of a key, unless the last of them is `continued`.
    fn end_staging(
        &mut self,
        key: &[u8],
        continued: Option<&PagedVersion>,
        writes: &mut Vec<Write>,
    ) {
        let last = self.staged.remove(key).filter(|_| !self.bugs.has(Mutation::StagedPagesKept));
        let Some((last, _)) = last.filter(|(last, _)| continued.is_none_or(|it| !it.is_same(last)))
        else {
            return;
        };
        match self.entry(last.volume().prefix()) {
            (volume, State::Stored(position)) => roll_back(volume, *position, writes),
            (_, state) => *state = State::Dropped(None),
        }
        self.untidy.insert(last.volume().prefix().clone());
    }

    /// Deletes the staged versions of a key, unless a reader such as a backup would lose its pages. The cache counts as a
    /// reader until the caller of [`Self::tidy`] removes the key from it.
    fn expire_staged(&mut self, key: &[u8], mono_ms: u64, writes: &mut Vec<Write>) {
        // `last` itself is one user.
        if let Some((last, until_ms)) = self.staged.get_mut(key)
            && let Some((volume, State::Stored(stored))) = self.volumes.get(last.volume().prefix())
            && volume.users_after(*stored) > 1
            && !self.bugs.has(Mutation::Pages(PageMutation::StagedReadersIgnored))
        {
            *until_ms = mono_ms + IN_USE_MS;
            return;
        }
        self.end_staging(key, None, writes);
    }

    /// Forgets the volumes whose rows the caller deletes.
    pub(crate) fn forget(&mut self, is_deleted: impl Fn(&[u8]) -> bool, writes: &mut Vec<Write>) {
        self.staged.retain(|_, (last, _)| !is_deleted(last.volume().prefix()));
        for (prefix, (volume, state)) in self.volumes.extract_if(.., |prefix, _| is_deleted(prefix))
        {
            volume.roll_back(Position::default());
            writes.extend(
                matches!(state, State::Staged | State::Dropped(_))
                    .then(|| rows::delete_marker(&prefix)),
            );
        }
    }

    /// Adds the deletion of garbage to a batch. Returns the keys whose staged versions have expired.
    pub(crate) fn tidy(&mut self, mono_ms: u64, writes: &mut Vec<Write>) -> Vec<Bytes> {
        let mut expired = Vec::new();
        if mono_ms >= self.tidy_mono_ms {
            self.tidy_mono_ms = mono_ms + TIDY_MS;
            let is_expired = |(key, (_, until_ms)): &(&Bytes, &(_, u64))| {
                *until_ms <= mono_ms && !self.locked.contains(*key)
            };
            expired.extend(self.staged.iter().filter(is_expired).map(|(key, _)| key.clone()));
            for key in &expired {
                self.expire_staged(key, mono_ms, writes);
            }
            self.openings.retain(|_, (_, until_ms)| *until_ms > mono_ms);
            self.volumes.retain(|prefix, (volume, _)| {
                Arc::strong_count(volume) > 1 || self.untidy.contains(prefix)
            });
        } else if writes.is_empty() {
            return expired;
        }
        let (rows_max, bugs) = (COLLECTED_ROWS + writes.len(), self.bugs);
        self.untidy.retain(|prefix| match self.volumes.get_mut(prefix) {
            Some((volume, State::Stored(stored))) => {
                let in_use = volume
                    .oldest_in_use()
                    .filter(|_| !bugs.has(Mutation::Pages(PageMutation::GarbageReadersIgnored)));
                let (mut until, mut rows) =
                    (stored.number.min(in_use.unwrap_or(u64::MAX)), Vec::new());
                until += u64::from(bugs.has(Mutation::StagedGarbageCollected));
                stored.collected =
                    volume.collect(stored.collected, until, rows_max, &mut rows).min(stored.number);
                if !bugs.has(Mutation::GarbageKept) {
                    add_writes(rows, writes);
                }
                stored.collected < stored.number
            }
            Some((volume, State::Dropped(_)))
                if volume.oldest_in_use().is_some()
                    && !bugs.has(Mutation::Pages(PageMutation::DroppedReadersIgnored)) =>
            {
                true
            }
            Some((volume, State::Dropped(Some(last)))) => {
                add_writes(last.names().map(|name| (volume.key(name), None)).collect(), writes);
                writes.push(rows::delete_marker(prefix));
                false
            }
            Some((_, State::Dropped(None))) => {
                writes.extend(rows::unstage(prefix));
                false
            }
            _ => false,
        });
        expired
    }
}
