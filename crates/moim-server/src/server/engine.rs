//! Opens the configured storage engine, and replaces a damaged one with an empty one.
//!
//! Damaged data is set aside and never repaired or deleted. The node then refills from the other
//! replicas. A node without other servers leaves its data in place and stops with an error.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use moim_node::{keyspace, wire};
use moim_storage::lsm::{DiskLsm, LsmOptions};
use moim_storage::memory::MemoryEngine;
use moim_storage::tables::TableOptions;
use moim_storage::{Engine, Family, ReclaimRule, StorageError};
use tracing::{error, warn};

use super::directory::Directory;
use super::error::ServerError;
use super::home::Home;
use super::space::Space;
use super::upgrade;
use crate::clock;
use crate::config::{Config, EngineKind, Memory, NodeConfig};

/// How often data may be set aside within [`OFTEN`]: beyond it the machine is at fault, and filling it anew would only
/// load the others.
const SET_ASIDE_MAX: usize = 3;
const OFTEN: Duration = Duration::from_hours(1);

/// A compaction needs room for up to one table of each of its inputs, and a flush for up to two and a half memory
/// tables. Both must fit into the tenth of the disk that stays free, so they are smaller on disks below 16 GiB.
const TABLES_PER_DISK: u64 = 256;
const TABLE_BYTES_MIN: u64 = 256 << 10;
const MEMTABLES_PER_DISK: u64 = 64;
const MEMTABLE_BYTES_MIN: u64 = 1 << 20;

/// Looks at an engine that others may still use, before it is closed.
const CLOSE_LOOKS: u32 = 1_000;
const CLOSE_LOOK: Duration = Duration::from_millis(10);

/// The time by which a value must have expired to be reclaimed: the time of most clocks as the node
/// last knew it, less the tolerated clock difference.
#[derive(Clone, Debug, Default)]
pub(super) struct PassedTime(Arc<AtomicU64>);

impl PassedTime {
    pub(super) fn set(&self, unix_ms: u64, max_clock_skew_ms: u64) {
        self.0.store(unix_ms.saturating_sub(max_clock_skew_ms), Ordering::Relaxed);
    }
}

/// Opens the engine, or an empty one if it is damaged. A node that had others and lost its data is refused when nobody says
/// who they are: it would found a cluster of its own, and acknowledge writes that nobody else has.
pub(super) fn open(
    config: &Config,
    directory: &mut Directory,
    passed: &PassedTime,
) -> Result<Arc<dyn Engine>, ServerError> {
    if directory.is_emptied && !may_be_filled(config) && directory.had_others()? {
        return Err(ServerError::Forgetful { data: directory.engine() });
    }
    match config.node.engine {
        EngineKind::Memory => {
            warn!("engine = \"memory\": all data is lost when this server stops");
            Ok(Arc::new(MemoryEngine::new(Some(rule(passed)))))
        }
        EngineKind::Lsm => {
            if directory.is_emptied {
                warn!("found a node identity but no data; starting empty");
            }
            match open_on_disk(config, directory, passed) {
                Err(ServerError::Storage(StorageError::Corruption(what))) => {
                    renew(config, directory, (passed, what))
                }
                opened => opened,
            }
        }
    }
}

/// Sets damaged data aside and opens an empty engine in its place. The damaged one must be closed.
pub(super) fn renew(
    config: &Config,
    directory: &mut Directory,
    (passed, what): (&PassedTime, String),
) -> Result<Arc<dyn Engine>, ServerError> {
    let error = StorageError::Corruption(what).to_string();
    if !may_be_filled(config) {
        return Err(ServerError::Damaged { error, data: directory.engine() });
    }
    let now_s = clock::wall_ms() / 1_000;
    let recently = |second: &&u64| now_s.saturating_sub(**second) < OFTEN.as_secs();
    let times = directory.set_aside().iter().filter(recently).count();
    if times >= SET_ASIDE_MAX {
        return Err(ServerError::DamagedAgain { error, times });
    }
    let aside = directory.set_engine_aside(now_s)?;
    error!(
        "{error}; the damaged data was set aside as {}, where you can inspect and delete it. This node starts empty \
         and refills from the other replicas",
        aside.display()
    );
    open_on_disk(config, directory, passed)
}

/// Whether the configuration says who holds copies of what this node loses.
pub(super) fn may_be_filled(config: &Config) -> bool {
    config.node.has_others()
}

/// Whether nodes of other servers hold copies of what is here, by the configuration or by the cluster's record.
pub(super) fn has_others(config: &Config, engine: &dyn Engine) -> Result<bool, ServerError> {
    let record = match engine.get(Family::Meta, keyspace::META_RECORD) {
        // The node meets it again when it begins, and then its data is set aside.
        Err(StorageError::Corruption(_)) => None,
        record => record?,
    };
    // One that cannot be read ends the start of the node, with words.
    let record = record.and_then(|record| wire::decode_record(record).ok());
    let members = record.map_or(0, |record| record.members.len());
    Ok(may_be_filled(config) || members > config.node.shards as usize)
}

/// Closes an engine once nobody uses it any more; returns whether that is so.
pub(super) fn close(mut engine: Arc<dyn Engine>) -> bool {
    // Stats are gathered by other threads, and take a moment.
    for _ in 0..CLOSE_LOOKS {
        if Arc::get_mut(&mut engine).is_some() {
            drop(engine);
            return true;
        }
        std::thread::sleep(CLOSE_LOOK);
    }
    false
}

fn rule(PassedTime(passed): &PassedTime) -> ReclaimRule {
    let passed = Arc::clone(passed);
    Arc::new(move |_key: &[u8], value: &[u8]| {
        keyspace::reclaim(value, passed.load(Ordering::Relaxed), 0)
    })
}

/// Brings the data of all nodes of a server to the present format, if earlier versions have written it.
pub(super) fn upgrade(config: &Config) -> Result<(), ServerError> {
    if config.node.engine == EngineKind::Memory || !upgrade::is_needed(&config.node) {
        return Ok(());
    }
    for directory in Home::open(&config.node)?.directories {
        match upgrade::run(&directory, &tables(&config.node)) {
            // Whoever opens the engine meets it again, and knows what to do.
            Err(ServerError::Storage(StorageError::Corruption(_))) => {}
            done => done?,
        }
    }
    Ok(())
}

fn open_on_disk(
    config: &Config,
    directory: &Directory,
    passed: &PassedTime,
) -> Result<Arc<dyn Engine>, ServerError> {
    let memtable_bytes = usize::try_from(memtable_bytes(&config.node)).unwrap_or(usize::MAX);
    let tables = tables(&config.node);
    upgrade::run(directory, &tables)?;
    let options = LsmOptions {
        hash_seed: super::node::random()?,
        idle_after: Duration::from_millis(config.node.log_rest_ms.into()),
        ..LsmOptions::for_memtable(memtable_bytes)
    };
    let engine =
        DiskLsm::open_directory(&directory.engine(), &tables, options, Some(rule(passed)))?;
    Ok(Arc::new(engine))
}

/// Returns a node's share of one `part` of its file system, so that files can be sized to fit the disk's margin.
fn part_of_disk(node: &NodeConfig, part: u64) -> u64 {
    match Space::of(&node.data_dir) {
        Ok(space) if space.size_bytes > 0 => {
            space.size_bytes / part / u64::from(node.shards.max(1))
        }
        _ => u64::MAX,
    }
}

fn memtable_bytes(node: &NodeConfig) -> u64 {
    let wanted = Memory::of(node).memtable_bytes;
    let fitting = part_of_disk(node, MEMTABLES_PER_DISK).max(MEMTABLE_BYTES_MIN);
    if node.memtable_bytes == 0 { wanted.min(fitting) } else { wanted }
}

fn tables(node: &NodeConfig) -> TableOptions {
    let memory = Memory::of(node);
    let usual_bytes = TableOptions::default().table_bytes;
    TableOptions {
        table_bytes: part_of_disk(node, TABLES_PER_DISK).clamp(TABLE_BYTES_MIN, usual_bytes),
        // What memory tables take, one written to and one being written out, is not there for blocks.
        cache_bytes: memory.engine_bytes.saturating_sub(2 * memory.memtable_bytes),
        tables_max: super::descriptors::tables(node.shards),
        ..TableOptions::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(found: &[&str]) -> Config {
        let mut config = Config::default();
        config.node.engine = EngineKind::Memory;
        config.node.found = found.iter().map(|&address| address.to_owned()).collect();
        config
    }

    /// Begins with what a directory has, which is nothing but the identity the second time.
    fn begin(config: &Config, path: &std::path::Path) -> Result<(), ServerError> {
        let mut directory = Directory::open(path)?;
        let engine = open(config, &mut directory, &PassedTime::default())?;
        // As if this engine kept anything.
        directory.note(has_others(config, &*engine)?)
    }

    #[test]
    fn a_node_that_had_others_does_not_begin_empty_without_them() {
        let parent = tempfile::tempdir().unwrap();
        begin(&config(&["a:1", "b:1"]), parent.path()).unwrap();
        let refused = begin(&config(&[]), parent.path()).unwrap_err().to_string();
        assert!(refused.contains("list them in node.found (--found)"), "{refused}");
        begin(&config(&["a:1", "b:1"]), parent.path()).unwrap();
    }

    #[test]
    fn a_node_that_was_alone_begins_empty_again() {
        let parent = tempfile::tempdir().unwrap();
        begin(&config(&[]), parent.path()).unwrap();
        begin(&config(&[]), parent.path()).unwrap();
        // What was set aside had copies elsewhere.
        std::fs::create_dir(parent.path().join("data.corrupt-1")).unwrap();
        assert!(matches!(begin(&config(&[]), parent.path()), Err(ServerError::Forgetful { .. })));
    }
}
