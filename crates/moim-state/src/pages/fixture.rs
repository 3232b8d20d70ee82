//! A store with a paged list, for tests.

#![allow(clippy::unwrap_used, clippy::wildcard_imports, reason = "only tests use this code")]
#![cfg_attr(not(test), allow(dead_code, reason = "other crates use only `with_paged_list`"))]

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use moim_core::clock::{Actor, Dot, Epoch, Hlc};
use moim_core::object::paged::{Rebuild, VolumeRows, attempt};
use moim_core::object::{Author, Content, Contents, Header, Kind, Object, Stamp, Version};
use moim_core::ring::{PartitionCount, Slot};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::Effect;
use moim_protocol::status::NodeStats;
use moim_protocol::stored::StoredObject;
use moim_storage::memory::MemoryEngine;
use moim_storage::{Durability, Engine, PageLimit};

use super::*;
use crate::store::Store;

pub(super) const NODE: NodeId = NodeId(1);
pub(super) const ITEMS: usize = 30;

pub(super) struct Disk {
    pub(super) engine: MemoryEngine,
    /// Further reads are deferred if they may be.
    pub(super) reads_left: AtomicU64,
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Disk")
    }
}

impl PageSource for Disk {
    fn read(&self, key: &Bytes, may_defer: bool) -> Result<Option<Bytes>, Miss> {
        if may_defer && self.reads_left.fetch_sub(1, Relaxed) == 0 {
            return Err(Miss::Later);
        }
        Ok(self.engine.get(Family::Data, key).unwrap())
    }
}

/// A store whose key `a` holds a paged list.
pub(super) struct Rig {
    pub(super) store: Store,
    pub(super) disk: Arc<Disk>,
    pub(super) options: Options,
    pub(super) now_ms: u64,
}

pub(super) fn key(name: &str) -> Bytes {
    keyspace::data_key(
        PartitionCount::DEFAULT.of(Slot::of_key(b"")),
        NamespaceId(0),
        name.as_bytes(),
    )
}

pub(super) fn is_readable(state: &Collection) -> bool {
    attempt(|| state.unloaded().resident()).is_ok()
}

pub(super) fn replace_all(list: &mut Contents) {
    (0..ITEMS).for_each(|rank| _ = list.replace_item(rank, "new".into()));
}

impl Rig {
    pub(super) fn new(mutation: Option<PageMutation>) -> Self {
        let pages = Shape { turn_bytes: 1 << 20, ..Shape::TINY };
        let options =
            Options { pages, mutation: mutation.map(Mutation::Pages), ..Options::DEFAULT };
        let disk = Arc::new(Disk { engine: MemoryEngine::new(None), reads_left: u64::MAX.into() });
        let store = Store::new(1, &options, BatchId(0)).with_origin(
            NODE,
            1,
            Arc::<Disk>::clone(&disk),
            &options,
        );
        let (mut rig, mut list) =
            (Self { store, disk, options, now_ms: 0 }, Contents::new(Kind::List));
        for name in ["a", "b"] {
            rig.store.note_loaded(&key(name), None, true);
        }
        (0..ITEMS).for_each(|rank| list.insert_item(rank, "old".into()));
        let first = rig.revised(None, &list);
        rig.write_group(vec![("a", first)]);
        rig.sync();
        rig
    }

    pub(super) fn revised(
        &mut self,
        held: Option<&Collection>,
        contents: &Contents,
    ) -> StoredObject {
        self.now_ms += 1;
        let author = Author {
            time: Hlc::from_millis(self.now_ms),
            wall_ms: 0,
            complete: Hlc::ZERO,
            floor: Stamp { written: Hlc::ZERO, dot: Dot::LAST },
            independent: held.is_none(),
            kept: None,
            fresh: Actor { node: NODE, epoch: Epoch { run: self.now_ms, serial: 0 } },
            writers_max: None,
        };
        let header = held.cloned().map(Header::Collection);
        let revise = || {
            Collection::revise(header.as_ref(), contents, &author).large_after(held, NODE, u64::MAX)
        };
        let (whole, encoded) = attempt(revise).unwrap();
        StoredObject { header: Header::Collection(whole), encoded }
    }

    /// Returns a write that replaces all items of `a`.
    pub(super) fn change(&mut self) -> StoredObject {
        let held = self.open("a");
        let mut contents = attempt(|| held.contents()).unwrap();
        attempt(|| replace_all(&mut contents)).unwrap();
        self.revised(Some(&held), &contents)
    }

    /// Replaces all items of `a`, and stores them in new pages instead of a tail.
    pub(super) fn replace_pages(&mut self) {
        let write = self.change();
        self.write_group(vec![("a", write)]);
        let root = self.prefix("a").unwrap();
        self.store.end_tail(&key("a"), &root);
        assert_eq!(self.tail_rows(), 0);
    }

    /// Replaces one item of `a`. Returns the length of its tail afterwards.
    pub(super) fn write_item(&mut self) -> u16 {
        let held = self.open("a");
        let mut contents = attempt(|| held.contents()).unwrap();
        attempt(|| contents.replace_item(0, "new".into())).unwrap();
        let write = self.revised(Some(&held), &contents);
        self.write_group(vec![("a", write)]);
        self.tail_rows()
    }

    pub(super) fn tail_rows(&mut self) -> u16 {
        self.open("a").base_version().unwrap().position().tail_rows
    }

    /// Syncs, and drops all state about volumes.
    pub(super) fn restart(&mut self) {
        self.sync();
        self.store.large.forget(&key("a"));
        self.store.pages.volumes.clear();
    }

    /// Evicts `a` from the cache of large collections.
    pub(super) fn evict(&mut self) {
        self.store.large.reserve(&key("b"), u64::MAX / 2);
        self.store.large.reserve(&key("b"), 0);
    }

    /// Returns the writes of `RENAME a b`.
    pub(super) fn rename(&mut self) -> Vec<(&'static str, StoredObject)> {
        let held = self.open("a");
        let renamed = self.revised(None, &attempt(|| held.contents()).unwrap().renamed().unwrap());
        let version = Version::of_value(Hlc::from_millis(self.now_ms), Dot::LAST, Bytes::new());
        let deletion =
            StoredObject::new(Object::Lww(Version { content: Content::Deleted, ..version }));
        vec![("b", renamed), ("a", deletion)]
    }

    pub(super) fn write_group(&mut self, writes: Vec<(&str, StoredObject)>) {
        let mut writes: Vec<_> = writes.into_iter().map(|(name, it)| (key(name), it)).collect();
        self.store
            .begin_renames(&mut writes.iter_mut().map(|(key, it)| (&*key, it)).collect::<Vec<_>>());
        for (key, mut write) in writes {
            let held = self.store.peek_header(&key);
            if let Some(paged) =
                self.store.join_paged(&key, held.as_ref(), &write.header, (true, 0)).unwrap()
            {
                write.header = Header::Collection(paged.to_large(NODE));
            }
            self.store.put(key, write);
        }
        self.store.pages.end_renames();
    }

    /// Stages a changed list for a key, as a long fetch does, and returns it.
    pub(super) fn stage(&mut self, name: &str) -> Collection {
        let (wanted, own) = (self.change().header.large().unwrap().clone(), self.stub(name));
        let mut copy = Rebuild::copy(
            self.store.start_for(&key(name), own.as_ref(), &wanted).unwrap(),
            &wanted,
        );
        loop {
            if let Some(staged) = attempt(|| copy.step()).unwrap() {
                return staged;
            }
            self.store
                .write_pages(|pages, writes| pages.spill(&key(name), &mut copy.draft, 0, writes));
        }
    }

    pub(super) fn sync(&mut self) {
        self.now_ms += TIDY_MS;
        let mut effects = Vec::new();
        self.store.commit(self.now_ms, &mut effects, &mut NodeStats::default());
        if let Some(Effect::Commit(id, batch)) = effects.pop() {
            self.disk.engine.apply(&[batch], Durability::Synced).unwrap();
            self.store.durable_up_to(id);
        }
    }

    pub(super) fn stub(&self, name: &str) -> Option<Collection> {
        self.store.peek_header(&key(name))?.large().cloned()
    }

    pub(super) fn open(&mut self, name: &str) -> Collection {
        self.store.open(&key(name), &self.stub(name).unwrap()).unwrap()
    }

    pub(super) fn prefix(&self, name: &str) -> Option<Bytes> {
        prefix_of(&key(name), &self.stub(name)?)
    }

    /// Whether the disk has exactly the volumes of its stubs, apart from those that a restart would delete.
    pub(super) fn survives_a_crash(&mut self) -> bool {
        self.sync();
        let limit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        let all = |family| self.disk.engine.scan(family, b""..&[0xff; 9], limit).unwrap().entries;
        let markers = all(Family::Meta);
        let is_marked = |row: &Bytes| {
            markers
                .iter()
                .filter_map(|it| keyspace::staged_rows(&it.0))
                .any(|it| row.starts_with(it.0))
        };
        let mut rows = all(Family::Data);
        rows.retain(|(row, _)| keyspace::is_row_of_volume(row) && !is_marked(row));
        let mut stubs =
            ["a", "b"].into_iter().filter_map(|name| self.stub(name).zip(self.prefix(name)));
        let are_whole = stubs.all(|(stub, prefix)| {
            let mut volume = VolumeRows::default();
            volume.add(rows.extract_if(.., |(row, _)| row.starts_with(&prefix)));
            volume.audit(&stub, true).is_ok()
        });
        are_whole && rows.is_empty()
    }
}

/// Runs a test on a disk with a changed paged list. The test gets the list's key, and the rows of its volume.
pub fn with_paged_list(test: impl FnOnce(&dyn Engine, Bytes, Vec<Bytes>)) {
    let mut rig = Rig::new(None);
    // The reader keeps the old pages on the disk.
    let _reader = rig.open("a");
    rig.replace_pages();
    rig.sync();
    let (from, to) = keyspace::rows_range(&rig.prefix("a").unwrap());
    let limit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let rows = rig.disk.engine.scan(Family::Data, &from..&to, limit).unwrap().entries;
    test(&rig.disk.engine, key("a"), rows.into_iter().map(|(row, _)| row).collect());
}
