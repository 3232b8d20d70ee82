//! A *volume* is the set of rows in which one node stores one paged collection.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;

use super::super::Size;
use super::background::{Background, Jobs};
use super::miss::{Miss, admit_read, may_defer};

/// The length of a row's name within its volume.
pub const NAME_BYTES: usize = 9;

/// Rows to put, or to delete if they have no value, by persisted key.
pub type PageWrites = Vec<(Bytes, Option<Bytes>)>;

/// Reads the rows of volumes.
pub trait PageSource: Debug + Send + Sync {
    /// Returns the row with this persisted key. The error may be [`Miss::Later`] only if `may_defer` is set.
    fn read(&self, key: &Bytes, may_defer: bool) -> Result<Option<Bytes>, Miss>;

    /// Returns the runner of long computations. Without one, they run within a turn.
    fn background(&self) -> Option<Arc<dyn Background>> {
        None
    }
}

/// The sizes that decide how collections are paged. Nodes need not agree on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// A large collection is paged once it would take more memory than this, in bytes. It stays paged down to half of it.
    pub paged_bytes: u64,
    /// The size at which a page is full, in bytes.
    pub page_bytes: u64,
    /// The most elements or children of a page. Must be at least 3.
    pub width: u16,
    /// The memory of the elements that a merge or a transfer may handle in one turn, in bytes.
    pub turn_bytes: u64,
    /// The most pages that the writes of a tail may change. It bounds the work of writing those pages, and of a replay.
    pub tail_pages: u16,
    /// A page is written again once its edits exceed this many bytes.
    pub edit_bytes: u64,
}

impl Shape {
    /// The sizes for a server.
    pub const DEFAULT: Self = Self {
        paged_bytes: 128 << 10,
        page_bytes: 8 << 10,
        width: 32,
        turn_bytes: 2 << 20,
        tail_pages: 2_048,
        edit_bytes: 1 << 10,
    };

    /// Sizes with which tests reach deep trees and long transfers with a few elements.
    pub const TINY: Self = Self {
        paged_bytes: 600,
        page_bytes: 300,
        width: 3,
        turn_bytes: 3_000,
        tail_pages: 32,
        edit_bytes: 200,
    };

    /// Whether a collection of this size belongs in pages.
    pub fn is_paged(self, size: Size, was_paged: bool) -> bool {
        size.memory_bytes() > self.paged_bytes / if was_paged { 2 } else { 1 }
    }

    /// The part of a page that even the smallest element takes.
    pub(crate) fn slot_bytes(self) -> u64 {
        self.page_bytes / u64::from(self.width)
    }
}

/// The state that all volumes of a node share.
#[derive(Debug)]
pub struct Pager {
    source: Arc<dyn PageSource>,
    pub(crate) shape: Shape,
    pub(crate) loaded_bytes: AtomicU64,
    pub(super) jobs: Option<Arc<Jobs>>,
    has_edits: AtomicBool,
}

impl Pager {
    /// Returns a pager without any page in memory.
    pub fn new(source: Arc<dyn PageSource>, shape: Shape) -> Arc<Self> {
        let jobs = source.background().map(Jobs::new);
        Arc::new(Self { source, shape, loaded_bytes: 0.into(), jobs, has_edits: false.into() })
    }

    /// Lets later changes be stored as edits.
    pub fn allow_edits(&self) {
        self.has_edits.store(true, Relaxed);
    }

    /// Returns the bytes of edits that a change may leave beside a page.
    pub(crate) fn edit_bytes(&self) -> u64 {
        if self.has_edits.load(Relaxed) { self.shape.edit_bytes } else { 0 }
    }

    /// Whether a background computation is running or queued.
    pub fn is_computing(&self) -> bool {
        self.jobs.as_ref().is_some_and(|it| it.computing.is_busy())
    }

    /// Whether [`Self::loaded_bytes`] includes pages that a background job is about to free.
    pub fn is_freeing(&self) -> bool {
        self.jobs.as_ref().is_some_and(|it| it.freeing.is_busy())
    }

    /// Reads a row for another node. This may wait for the disk.
    pub fn row(&self, key: &Bytes) -> Option<Bytes> {
        self.source.read(key, false).ok().flatten()
    }

    /// Returns the approximate memory of the pages in all states of all collections.
    pub fn loaded_bytes(&self) -> u64 {
        self.loaded_bytes.load(Relaxed)
    }
}

/// The name of a row within its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Name {
    /// The roots of the stored version.
    Root,
    /// The pages that the version with this number has dropped.
    Garbage(u64),
    /// The page with this id.
    Page(u64),
    /// A copy of the root's label, for a salvage that has lost the root.
    Label,
    /// One write that the pages do not include yet. The number consists of the version and the position in its tail.
    Tail(u64),
}

impl Name {
    pub(super) fn encode(self) -> [u8; NAME_BYTES] {
        let (tag, number) = match self {
            Self::Root => (0, 0),
            Self::Garbage(number) => (1, number),
            Self::Page(id) => (2, id),
            Self::Label => (3, 0),
            Self::Tail(number) => (4, number),
        };
        let mut name = [tag; NAME_BYTES];
        name[1..].copy_from_slice(&number.to_be_bytes());
        name
    }

    /// Parses the end of a persisted key.
    pub fn of_key(key: &[u8]) -> Option<Self> {
        match *key.last_chunk::<NAME_BYTES>()? {
            [0, ..] => Some(Self::Root),
            [1, number @ ..] => Some(Self::Garbage(u64::from_be_bytes(number))),
            [2, id @ ..] => Some(Self::Page(u64::from_be_bytes(id))),
            [3, ..] => Some(Self::Label),
            [4, number @ ..] => Some(Self::Tail(u64::from_be_bytes(number))),
            _ => None,
        }
    }
}

/// The place of a version in the history of its volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The number of the version. The empty volume has the number 0.
    pub number: u64,
    /// The pages of this and all earlier versions have lower ids.
    pub(super) next_id: u64,
    /// The garbage of the versions up to this number was deleted before this one was written.
    pub collected: u64,
    /// The number of writes that follow the version as its tail.
    pub tail_rows: u16,
}

impl Position {
    /// Whether both have the same version and the same tail.
    pub fn is_same(self, other: Self) -> bool {
        (self.number, self.tail_rows) == (other.number, other.tail_rows)
    }

    /// Returns the numbers in the names of its tail.
    pub(super) fn tail(self) -> Range<u64> {
        let start = self.number << u16::BITS;
        start..start + u64::from(self.tail_rows)
    }

    /// Returns the name of every row that a volume may have if this is its last version.
    pub fn names(self) -> impl Iterator<Item = Name> {
        let lists = (self.collected + 1..=self.number).map(Name::Garbage);
        let rest = (0..self.next_id).map(Name::Page).chain(self.tail().map(Name::Tail));
        [Name::Root, Name::Label].into_iter().chain(lists).chain(rest)
    }
}

/// Keeps the pages of a version on disk.
#[derive(Debug)]
pub(super) struct Pin {
    pub(super) position: Position,
    /// Whether its pages were deleted nevertheless.
    pub(super) is_revoked: AtomicBool,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Volume {
    pub(crate) pager: Arc<Pager>,
    prefix: Bytes,
    pins: Mutex<Vec<Weak<Pin>>>,
    /// The last version that has the same digest as its predecessor. No write may follow an earlier version.
    pub(super) rewritten: AtomicU64,
    /// See [`Self::allow_any_size`].
    pub(super) has_any_size: AtomicBool,
}

impl Volume {
    /// Returns the volume whose persisted keys start with `prefix`. Only its own versions keep its garbage on disk, so a node
    /// must not have two values for one prefix.
    pub fn new(pager: &Arc<Pager>, prefix: Bytes) -> Arc<Self> {
        Arc::new(Self {
            pager: Arc::clone(pager),
            prefix,
            pins: Mutex::default(),
            rewritten: 0.into(),
            has_any_size: false.into(),
        })
    }

    /// Lets its collection stay paged below [`Shape::paged_bytes`].
    pub fn allow_any_size(&self) {
        self.has_any_size.store(true, Relaxed);
    }

    /// Whether it belongs to an available namespace that pages every large collection.
    pub(crate) fn has_tails(&self) -> bool {
        self.has_any_size.load(Relaxed)
    }

    /// Raises [`Miss::Later`] while the disk is slow to read the root. The root can change meanwhile, so this only gets it
    /// into the cache of the source.
    pub fn await_root(&self) {
        if may_defer() && self.pager.source.read(&self.key(Name::Root), true) == Err(Miss::Later) {
            Miss::Later.raise();
        }
    }

    /// Returns the start of its persisted keys.
    pub fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// Returns the persisted key of a row.
    pub fn key(&self, name: Name) -> Bytes {
        [&self.prefix[..], &name.encode()].concat().into()
    }

    /// Reads a row, or raises a [`Miss`]. Only pages and tails are deferred, because the other rows can change meanwhile.
    pub fn read(&self, name: Name) -> Option<Bytes> {
        let may_defer = admit_read() && matches!(name, Name::Page(_) | Name::Tail(_));
        self.pager.source.read(&self.key(name), may_defer).unwrap_or_else(|miss| miss.raise())
    }

    /// Whether a version in use has the page that the version `dropped_by` lists as garbage.
    pub fn is_in_use(&self, page: u64, dropped_by: u64) -> bool {
        let has_page =
            |pin: Arc<Pin>| pin.position.number < dropped_by && page < pin.position.next_id;
        self.live_pins().iter().filter_map(Weak::upgrade).any(has_page)
    }

    fn live_pins(&self) -> MutexGuard<'_, Vec<Weak<Pin>>> {
        let mut pins = locked(&self.pins);
        pins.retain(|pin| pin.strong_count() > 0);
        pins
    }

    pub(super) fn pin(&self, position: Position) -> Arc<Pin> {
        let pin = Arc::new(Pin { position, is_revoked: false.into() });
        self.live_pins().push(Arc::downgrade(&pin));
        pin
    }

    /// Returns the number of the oldest version that is still in use.
    pub fn oldest_in_use(&self) -> Option<u64> {
        self.live_pins().iter().filter_map(|pin| Some(pin.upgrade()?.position.number)).min()
    }

    /// Counts the references to the versions that [`Self::roll_back`] would revoke.
    pub fn users_after(&self, position: Position) -> usize {
        let is_later =
            |pin: Arc<Pin>| pin.position.number > position.number && !pin.is_revoked.load(Relaxed);
        let pins = self.live_pins();
        pins.iter().filter(|pin| pin.upgrade().is_some_and(is_later)).map(Weak::strong_count).sum()
    }

    /// Whether the disk has a version after this one. This must run in an attempt.
    pub fn has_version_after(&self, position: Position) -> bool {
        self.read(Name::Garbage(position.number + 1)).is_some()
    }

    /// Revokes all versions after this one. Returns the ranges of their rows, which the caller must delete.
    pub fn roll_back(&self, position: Position) -> [Range<Bytes>; 2] {
        for pin in self.live_pins().iter().filter_map(Weak::upgrade) {
            pin.is_revoked.fetch_or(pin.position.number > position.number, Relaxed);
        }
        [
            self.key(Name::Garbage(position.number + 1))..self.key(Name::Garbage(u64::MAX)),
            self.key(Name::Page(position.next_id))..self.key(Name::Page(u64::MAX)),
        ]
    }
}

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct EmptyDisk;

    impl PageSource for EmptyDisk {
        fn read(&self, _: &Bytes, _: bool) -> Result<Option<Bytes>, Miss> {
            Ok(None)
        }
    }

    #[test]
    fn users_of_later_versions_count_until_they_are_dropped_or_revoked() {
        let volume = Volume::new(&Pager::new(Arc::new(EmptyDisk), Shape::TINY), Bytes::new());
        let [stored, staged] =
            [1, 2].map(|number| volume.pin(Position { number, ..Position::default() }));
        let reader = Arc::clone(&staged);
        assert_eq!(volume.users_after(stored.position), 2);
        drop(reader);
        assert_eq!(volume.users_after(stored.position), 1);
        volume.roll_back(stored.position);
        assert_eq!(volume.users_after(stored.position), 0);
    }
}
