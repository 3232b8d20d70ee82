//! A common interface for opening and closing the engine under test, and for making it reclaim space.

use moim_storage::files::memory::MemoryFiles;
use moim_storage::lsm::{DiskLsm, LsmEngine, LsmOptions};
use moim_storage::memory::MemoryEngine;
use moim_storage::tables::{TableEngine, TableOptions};
use moim_storage::{Durability, Engine, Family, PageLimit, ReclaimRule, Write};

use crate::listing::RULE;

/// A page limit that lets a scan return everything.
pub(crate) const WHOLE: PageLimit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
/// Above every key of the suite.
pub(crate) const TOP: &[u8] = &[0xff; 40];

/// Opens a fresh engine.
pub(crate) type Open = fn(Option<ReclaimRule>) -> Subject;

/// An engine with its files. The engine is `None` only while it is being reopened.
pub(crate) enum Subject {
    /// The reference.
    Memory(MemoryEngine),
    /// The log and memory tables above the memory engine.
    Lsm { engine: Option<MemoryLsm>, rule: Option<ReclaimRule>, files: MemoryFiles },
    /// The full engine on simulated files, without threads.
    Tables { engine: Option<TableLsm>, rule: Option<ReclaimRule>, files: MemoryFiles },
    /// The full engine on disk, with its threads.
    DiskLsm {
        engine: Option<Box<DiskLsm>>,
        rule: Option<ReclaimRule>,
        directory: tempfile::TempDir,
    },
}

pub(crate) type MemoryLsm = LsmEngine<MemoryFiles, MemoryEngine>;
pub(crate) type TableLsm = LsmEngine<MemoryFiles, TableEngine<MemoryFiles>>;

impl Subject {
    pub(crate) fn memory(rule: Option<ReclaimRule>) -> Self {
        Self::Memory(MemoryEngine::new(rule))
    }

    pub(crate) fn lsm(rule: Option<ReclaimRule>) -> Self {
        let files = MemoryFiles::default();
        let engine = open_lsm(&files, MemoryEngine::new(None), rule.clone());
        Self::Lsm { engine: Some(engine), rule, files }
    }

    pub(crate) fn tables(rule: Option<ReclaimRule>) -> Self {
        let files = MemoryFiles::default();
        let engine = Some(open_table_lsm(&files, rule.clone()));
        Self::Tables { engine, rule, files }
    }

    pub(crate) fn disk_lsm(rule: Option<ReclaimRule>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let engine = open_disk_lsm(directory.path(), rule.clone());
        Self::DiskLsm { engine: Some(Box::new(engine)), rule, directory }
    }

    pub(crate) fn engine(&self) -> &dyn Engine {
        match self {
            Self::Memory(engine) => engine,
            Self::Lsm { engine, .. } => engine.as_ref().unwrap(),
            Self::Tables { engine, .. } => engine.as_ref().unwrap(),
            Self::DiskLsm { engine, .. } => engine.as_deref().unwrap(),
        }
    }

    /// A clean stop and start. The memory engine has none, so its copy stands in.
    pub(crate) fn reopen(&mut self) {
        match self {
            Self::Memory(engine) => *engine = engine.contents_clone(),
            Self::Lsm { engine, rule, files } => {
                let tables = engine.as_ref().unwrap().tables().contents_clone();
                drop(engine.take());
                *engine = Some(open_lsm(files, tables, rule.clone()));
            }
            Self::Tables { engine, rule, files } => {
                drop(engine.take());
                *engine = Some(open_table_lsm(files, rule.clone()));
            }
            Self::DiskLsm { engine, rule, directory } => {
                drop(engine.take());
                *engine = Some(Box::new(open_disk_lsm(directory.path(), rule.clone())));
            }
        }
    }

    /// Runs the rule on every entry.
    pub(crate) fn show_all_to_rule(&self) {
        match self {
            Self::Memory(_) => {}
            Self::Lsm { engine, .. } => engine.as_ref().unwrap().compact().unwrap(),
            Self::Tables { engine, .. } => engine.as_ref().unwrap().compact().unwrap(),
            Self::DiskLsm { engine, .. } => engine.as_ref().unwrap().compact().unwrap(),
        }
    }

    /// Runs the rule on every entry and applies its decisions.
    pub(crate) fn reclaim_all(&self) {
        self.show_all_to_rule();
        self.engine().reclaim(usize::MAX).unwrap();
    }

    pub(crate) fn put(&self, family: Family, key: &'static [u8], value: &'static [u8]) {
        self.write(vec![put(family, key, value)]);
    }

    pub(crate) fn write(&self, batch: Vec<Write>) {
        self.engine().apply(&[batch], Durability::Written).unwrap();
    }

    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Option<Vec<u8>> {
        self.engine().get(family, key).unwrap().map(Vec::from)
    }

    /// All keys of a family.
    pub(crate) fn keys(&self, family: Family) -> Vec<Vec<u8>> {
        let page = self.engine().scan(family, b""..TOP, WHOLE).unwrap();
        page.entries.into_iter().map(|(key, _)| Vec::from(key)).collect()
    }
}

pub(crate) fn put(family: Family, key: &'static [u8], value: &'static [u8]) -> Write {
    Write::Put { family, key: key.into(), value: value.into() }
}

pub(crate) fn delete(family: Family, key: &'static [u8]) -> Write {
    Write::Delete { family, key: key.into() }
}

pub(crate) fn delete_range(family: Family, from: &'static [u8], to: &'static [u8]) -> Write {
    Write::DeleteRange { family, from: from.into(), to: to.into() }
}

/// The memory table is small, so that some checks fill it and cause a flush.
fn open_lsm(files: &MemoryFiles, tables: MemoryEngine, rule: Option<ReclaimRule>) -> MemoryLsm {
    LsmEngine::open(files.clone(), tables, small(), rule).unwrap()
}

fn open_table_lsm(files: &MemoryFiles, rule: Option<ReclaimRule>) -> TableLsm {
    let options = TableOptions {
        cache_bytes: 64 << 10,
        block_bytes: 200,
        table_bytes: 2 << 10,
        tables_max: 512,
        run_bytes: 512,
        summary_rule: Some(RULE),
    };
    let tables = TableEngine::open(files.clone(), options, rule.clone()).unwrap();
    LsmEngine::open(files.clone(), tables, small(), rule).unwrap()
}

fn small() -> LsmOptions {
    LsmOptions {
        memtable_bytes: 4 << 10,
        segment_bytes: 8 << 10,
        log_bytes_max: 64 << 10,
        hash_seed: 0,
        idle_after: std::time::Duration::MAX,
    }
}

fn open_disk_lsm(directory: &std::path::Path, rule: Option<ReclaimRule>) -> DiskLsm {
    let tables =
        TableOptions { cache_bytes: 8 << 20, summary_rule: Some(RULE), ..TableOptions::default() };
    DiskLsm::open_directory(directory, &tables, LsmOptions::for_memtable(1 << 20), rule).unwrap()
}
