//! Opens the configured storage engine, and replaces a damaged one with its salvaged copy (`salvage`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use moim_protocol::summary::SUMMARY_RULE;
use moim_protocol::{keyspace, wire};
use moim_runtime::config::{Config, EngineKind, Memory, NodeConfig};
use moim_storage::lsm::{DiskLsm, LsmOptions};
use moim_storage::memory::MemoryEngine;
use moim_storage::salvage::{Ending, check_log_tail};
use moim_storage::tables::TableOptions;
use moim_storage::{Engine, Family, ReclaimRule, StorageError};
use tracing::warn;

use super::directory::Directory;
use super::error::ServerError;
use super::home::Home;
use super::run_marker::{self, LastRun};
use super::space::Space;
use super::{salvage, scrub, settings, upgrade};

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
    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, unix_ms: u64, max_clock_skew_ms: u64) {
        self.0.store(unix_ms.saturating_sub(max_clock_skew_ms), Ordering::Relaxed);
    }
}

/// Opens the engine, and salvages it if it is damaged. Fails if the node has lost its data and the configuration names
/// none of the servers that have other copies.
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
                if directory.had_others()? || (directory.is_restored && may_be_filled(config)) {
                    directory.notes().was_member()?;
                }
            }
            let last_run = LastRun::read(directory);
            let checked = if directory.is_salvage_due {
                Err(StorageError::Corruption(
                    "the last run found damage and did not repair it".to_owned(),
                ))
            } else {
                check_log_tail(&directory.engine(), last_run.ending())
            };
            let opened = checked
                .map_err(ServerError::from)
                .and_then(|()| open_on_disk(config, directory, passed));
            let engine = match opened {
                Err(ServerError::Storage(StorageError::Corruption(what))) => {
                    renew(config, directory, passed, what, last_run.ending())?
                }
                opened => opened?,
            };
            if last_run.may_have_lost_writes() {
                warn!(
                    "the machine has restarted since this node last ran, and node.durability was not 'sync', so the \
                     node may have lost acknowledged writes. It serves each partition once it has compared it with \
                     the other owners"
                );
                moim_node::salvage::note_lost_tail(&*engine)?;
            }
            run_marker::write(directory, config.node.durability);
            Ok(engine)
        }
    }
}

/// Replaces a damaged engine with its salvaged copy, and opens that. The damaged engine must be closed.
pub(super) fn renew(
    config: &Config,
    directory: &mut Directory,
    passed: &PassedTime,
    what: String,
    ending: Ending,
) -> Result<Arc<dyn Engine>, ServerError> {
    let sizes = (&tables(&config.node), options(&config.node)?);
    let namespaces = settings::load(config)?.namespaces;
    let has_read_all =
        salvage::replace(directory, sizes, &namespaces, what, ending, may_be_filled(config))?;
    if !has_read_all && config.node.scrub_interval_ms > 0 {
        scrub::request(directory.path());
    }
    open_on_disk(config, directory, passed)
}

/// Whether the configuration names nodes that can refill this one.
pub(super) fn may_be_filled(config: &Config) -> bool {
    config.node.has_others()
}

/// Whether other servers hold copies of this data, according to the configuration or the cluster
/// record.
pub(super) fn has_others(config: &Config, engine: &dyn Engine) -> Result<bool, ServerError> {
    let record = match engine.get(Family::Meta, keyspace::META_RECORD) {
        // The node finds the damage again when it starts, and its data is then salvaged.
        Err(StorageError::Corruption(_)) => None,
        record => record?,
    };
    // One that cannot be read ends the start of the node, with words.
    let record = record.and_then(|record| wire::decode_record(record).ok());
    let members = record.map_or(0, |record| record.members.len());
    Ok(may_be_filled(config) || members > config.node.shards as usize)
}

/// Closes an engine once it has no other users. Returns whether it was closed.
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
            // Opening the engine finds the damage again, and handles it.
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
    let (tables, options) = (tables(&config.node), options(&config.node)?);
    upgrade::run(directory, &tables)?;
    let engine =
        DiskLsm::open_directory(&directory.engine(), &tables, options, Some(rule(passed)))?;
    Ok(Arc::new(engine))
}

fn options(node: &NodeConfig) -> Result<LsmOptions, ServerError> {
    let memtable_bytes = usize::try_from(memtable_bytes(node)).unwrap_or(usize::MAX);
    Ok(LsmOptions {
        hash_seed: super::node::random()?,
        idle_after: Duration::from_millis(node.log_rest_ms.into()),
        ..LsmOptions::for_memtable(memtable_bytes)
    })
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
        cache_bytes: memory.tables_bytes(),
        tables_max: super::descriptors::tables(node.shards),
        summary_rule: Some(SUMMARY_RULE),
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

    /// Starts from a directory. The second time, that directory holds only the identity.
    fn begin(config: &Config, path: &std::path::Path) -> Result<(), ServerError> {
        let mut directory = Directory::open(path)?;
        let engine = open(config, &mut directory, &PassedTime::default())?;
        // Pretend that this engine is persistent.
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
        // Data is set aside only if it has copies elsewhere.
        std::fs::create_dir(parent.path().join("data.corrupt-1")).unwrap();
        assert!(matches!(begin(&config(&[]), parent.path()), Err(ServerError::Forgetful { .. })));
    }
}
