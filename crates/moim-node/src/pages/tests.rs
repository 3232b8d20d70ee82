//! One scenario for each rule of volumes. It passes as it is, and fails with the rule's mutation.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use moim_core::clock::{Actor, Dot, Epoch, Hlc};
use moim_core::object::paged::{Rebuild, VolumeRows};
use moim_core::object::{Author, Content, Contents, Header, Kind, Object, Stamp, Version};
use moim_core::ring::{PartitionCount, Slot};
use moim_core::{NamespaceId, NodeId};
use moim_storage::memory::MemoryEngine;
use moim_storage::{Durability, Engine, PageLimit};

use super::*;
use crate::api::Effect;
use crate::status::NodeStats;
use crate::store::Store;
use crate::stored::StoredObject;

const NODE: NodeId = NodeId(1);
const ITEMS: usize = 30;

struct Disk {
    engine: MemoryEngine,
    /// Further reads are deferred if they may be.
    reads_left: AtomicU64,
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
struct Rig {
    store: Store,
    disk: Arc<Disk>,
    options: Options,
    now_ms: u64,
}

fn key(name: &str) -> Bytes {
    keyspace::data_key(
        PartitionCount::DEFAULT.of(Slot::of_key(b"")),
        NamespaceId(0),
        name.as_bytes(),
    )
}

fn is_readable(state: &Collection) -> bool {
    attempt(|| state.unloaded().resident()).is_ok()
}

fn replace_all(list: &mut Contents) {
    (0..ITEMS).for_each(|rank| _ = list.replace_item(rank, "new".into()));
}

impl Rig {
    fn new(mutation: Option<PageMutation>) -> Self {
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

    fn revised(&mut self, held: Option<&Collection>, contents: &Contents) -> StoredObject {
        self.now_ms += 1;
        let author = Author {
            time: Hlc::from_millis(self.now_ms),
            wall_ms: 0,
            complete: Hlc::ZERO,
            floor: Stamp { written: Hlc::ZERO, dot: Dot::LAST },
            independent: held.is_none(),
            kept: None,
            fresh: Actor { node: NODE, epoch: Epoch { run: self.now_ms, serial: 0 } },
        };
        let header = held.cloned().map(Header::Collection);
        let revise = || {
            Collection::revise(header.as_ref(), contents, &author).large_after(held, NODE, u64::MAX)
        };
        let (whole, encoded) = attempt(revise).unwrap();
        StoredObject { header: Header::Collection(whole), encoded }
    }

    /// Returns a write that replaces all items of `a`.
    fn change(&mut self) -> StoredObject {
        let held = self.open("a");
        let mut contents = attempt(|| held.contents()).unwrap();
        attempt(|| replace_all(&mut contents)).unwrap();
        self.revised(Some(&held), &contents)
    }

    /// Returns the writes of `RENAME a b`.
    fn rename(&mut self) -> Vec<(&'static str, StoredObject)> {
        let held = self.open("a");
        let renamed = self.revised(None, &attempt(|| held.contents()).unwrap().renamed().unwrap());
        let version = Version::of_value(Hlc::from_millis(self.now_ms), Dot::LAST, Bytes::new());
        let deletion =
            StoredObject::new(Object::Lww(Version { content: Content::Deleted, ..version }));
        vec![("b", renamed), ("a", deletion)]
    }

    fn write_group(&mut self, writes: Vec<(&str, StoredObject)>) {
        let mut writes: Vec<_> = writes.into_iter().map(|(name, it)| (key(name), it)).collect();
        self.store
            .begin_renames(&mut writes.iter_mut().map(|(key, it)| (&*key, it)).collect::<Vec<_>>());
        for (key, mut write) in writes {
            let held = self.store.peek_header(&key);
            if let Some(paged) =
                self.store.join_paged(&key, held.as_ref(), &write.header, true).unwrap()
            {
                write.header = Header::Collection(paged.to_large(NODE));
            }
            self.store.put(key, write);
        }
        self.store.pages.end_renames();
    }

    /// Stages a changed list for a key, as a long fetch does, and returns it.
    fn stage(&mut self, name: &str) -> Collection {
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

    fn sync(&mut self) {
        self.now_ms += TIDY_MS;
        let mut effects = Vec::new();
        self.store.commit(self.now_ms, &mut effects, &mut NodeStats::default());
        if let Some(Effect::Commit(id, batch)) = effects.pop() {
            self.disk.engine.apply(&[batch], Durability::Synced).unwrap();
            self.store.durable_up_to(id);
        }
    }

    fn stub(&self, name: &str) -> Option<Collection> {
        self.store.peek_header(&key(name))?.large().cloned()
    }

    fn open(&mut self, name: &str) -> Collection {
        self.store.open(&key(name), &self.stub(name).unwrap()).unwrap()
    }

    fn prefix(&self, name: &str) -> Option<Bytes> {
        prefix_of(&key(name), &self.stub(name)?)
    }

    /// Whether the disk has exactly the volumes of its stubs, apart from those that a restart would delete.
    fn survives_a_crash(&mut self) -> bool {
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
pub(crate) fn with_paged_list(test: impl FnOnce(&dyn Engine, Bytes, Vec<Bytes>)) {
    let mut rig = Rig::new(None);
    // The reader keeps the old pages on the disk.
    let (_reader, write) = (rig.open("a"), rig.change());
    rig.write_group(vec![("a", write)]);
    rig.sync();
    let (from, to) = keyspace::rows_range(&rig.prefix("a").unwrap());
    let limit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let rows = rig.disk.engine.scan(Family::Data, &from..&to, limit).unwrap().entries;
    test(&rig.disk.engine, key("a"), rows.into_iter().map(|(row, _)| row).collect());
}

#[track_caller]
fn check(mutation: PageMutation, scenario: impl Fn(&mut Rig) -> bool) {
    assert!(scenario(&mut Rig::new(None)), "the scenario fails without a mutation");
    assert!(!scenario(&mut Rig::new(Some(mutation))), "{mutation:?} is not noticed");
}

#[test]
fn an_old_version_stays_readable() {
    check(PageMutation::GarbageReadersIgnored, |rig| {
        let (old, write) = (rig.open("a"), rig.change());
        rig.write_group(vec![("a", write)]);
        rig.survives_a_crash() && is_readable(&old)
    });
}

#[test]
fn a_deleted_volume_stays_readable_and_does_not_leak() {
    for mutation in [PageMutation::DroppedReadersIgnored, PageMutation::DroppedVolumeUnmarked] {
        check(mutation, |rig| {
            let (old, deletion) = (rig.open("a"), rig.rename().split_off(1));
            rig.write_group(deletion);
            rig.survives_a_crash() && is_readable(&old)
        });
    }
}

#[test]
fn expired_staged_pages_stay_until_their_last_reader_is_gone() {
    check(PageMutation::StagedReadersIgnored, |rig| {
        let staged = rig.stage("a");
        rig.now_ms += STAGED_MS;
        rig.sync();
        let was_readable = is_readable(&staged);
        drop(staged);
        rig.now_ms += IN_USE_MS;
        was_readable && rig.survives_a_crash()
    });
}

#[test]
fn a_staged_volume_does_not_leak() {
    check(PageMutation::StagedVolumeUnmarked, |rig| {
        rig.stage("b");
        rig.survives_a_crash()
    });
}

#[test]
fn new_pages_are_readable_before_their_batch_is_synced() {
    check(PageMutation::UnsyncedPagesUnread, |rig| {
        let write = rig.change();
        rig.write_group(vec![("a", write)]);
        is_readable(&rig.open("a"))
    });
}

#[test]
fn a_renamed_collection_takes_over_its_volume_in_either_order() {
    let renames = |rig: &mut Rig, order| {
        let (volume, mut writes) = (rig.prefix("a"), rig.rename());
        writes.rotate_left(order);
        rig.write_group(writes);
        rig.survives_a_crash() && rig.prefix("b") == volume
    };
    check(PageMutation::RenamedVolumeDropped, |rig| renames(rig, 0));
    assert!(renames(&mut Rig::new(None), 1));
}

#[test]
fn a_renamed_collection_is_copied_if_its_old_key_stays() {
    check(PageMutation::RenamedVolumeShared, |rig| {
        let renamed = rig.rename().remove(0);
        rig.write_group(vec![renamed]);
        rig.survives_a_crash()
    });
}

#[test]
fn a_rename_does_not_overwrite_staged_pages() {
    check(PageMutation::RenameIgnoresStagedPages, |rig| {
        let (staged, mut writes) = (rig.stage("a"), rig.rename());
        // The new key gets pages with the ids of the staged ones.
        let held = rig.open("a");
        let mut contents = attempt(|| held.contents()).unwrap().renamed().unwrap();
        contents.set_expires_ms(9);
        writes[0].1 = rig.revised(None, &contents);
        rig.write_group(writes);
        rig.survives_a_crash()
            && (staged.base_version().unwrap().is_revoked() || is_readable(&staged))
    });
}

#[test]
fn the_cache_evicts_pages_beyond_its_size() {
    check(PageMutation::NeverEvicted, |rig| {
        rig.store.large.bytes_max = rig.store.pages.pager.loaded_bytes() / 2;
        rig.sync();
        rig.store.pages.pager.loaded_bytes() <= rig.store.large.bytes_max
    });
}

#[test]
fn a_program_cannot_load_more_pages_than_its_limit() {
    check(PageMutation::ProgramsUnlimited, |rig| {
        (rig.options.step_bytes_max, rig.options.pages.turn_bytes) = (2_000, 0);
        let (state, wanted) = (rig.open("a").unloaded(), crate::wanted::Wanted::default());
        let mut allowance = wanted.allowance(true, &rig.store.pages.pager, &rig.options);
        allowance.attempt(|| state.resident()) == Err(Miss::TooLarge)
    });
}

#[test]
fn a_write_waits_for_a_build_that_has_staged_pages() {
    check(PageMutation::BuildsUnprotected, |rig| {
        let (_staged, write, held) =
            (rig.stage("a"), rig.change(), rig.store.peek_header(&key("a")));
        rig.store.pages.locked.insert(key("a"));
        rig.store.join_paged(&key("a"), held.as_ref(), &write.header, true) == Err(Miss::Later)
    });
}

#[test]
fn a_paused_delta_keeps_its_pages_although_the_cache_drops_them() {
    let mut rig = Rig::new(None);
    let held = rig.open("a");
    let mut contents = attempt(|| held.contents()).unwrap();
    (0..ITEMS).step_by(2).for_each(|rank| _ = contents.replace_item(rank, "new".into()));
    let delta = Object::decode(rig.revised(Some(&held), &contents).encoded).unwrap();
    let mut base = None;
    let tries = (0..100).position(|_| {
        rig.store.large.keep_stored(&key("a"), &held.unloaded());
        rig.disk.reads_left.store(2, Relaxed);
        matches!(rig.store.large.complete(&key("a"), delta.stub().unwrap(), &mut base), Ok(Some(_)))
    });
    assert!(tries.is_some_and(|tries| tries > 1), "{tries:?}");
}
