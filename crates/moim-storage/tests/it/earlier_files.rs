//! Replaces one file of an engine by an earlier version of itself, or removes it. The engine must
//! then report damage or lose nothing, and a salvage must report each loss.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use moim_storage::lsm::{DiskLsm, LsmOptions};
use moim_storage::salvage::{Ending, salvage};
use moim_storage::tables::TableOptions;
use moim_storage::{Durability, Engine, Family, StorageError, Write};
use tempfile::TempDir;

use crate::disk;
use crate::salvage::Caller;

/// The keys with their values.
type Data = BTreeMap<u8, Vec<u8>>;

fn options() -> LsmOptions {
    LsmOptions { segment_bytes: 16 << 10, ..LsmOptions::for_memtable(1 << 20) }
}

fn read(engine: &DiskLsm) -> Data {
    let entry = |key| Some((key, engine.get(Family::Data, &[key]).unwrap()?.to_vec()));
    (0..24).filter_map(entry).collect()
}

/// Returns copies of a running engine's directory, oldest first, each with its data.
fn history() -> Vec<(TempDir, Data)> {
    let home = tempfile::tempdir().unwrap();
    let engine = disk::open_with(home.path(), options(), None).unwrap();
    let mut copies = Vec::new();
    for round in 0..13_u8 {
        let write = |write| engine.apply(&[vec![write]], Durability::Synced).unwrap();
        match round {
            2 | 4 | 7 | 9 | 11 => engine.flush().unwrap(),
            // The flush of this round alone adds no table.
            3 => {
                let (from, to) = (vec![0].into(), vec![3].into());
                write(Write::DeleteRange { family: Family::Data, from, to });
            }
            5 => engine.compact().unwrap(),
            // This write needs a larger segment.
            10 => write(disk::put(Family::Data, [round], vec![round; 40_000])),
            _ => (round..round + 10)
                .for_each(|key| write(disk::put(Family::Data, [key], vec![round; 2_000]))),
        }
        copies.push((disk::copy(home.path()), read(&engine)));
    }
    copies
}

fn files(home: &Path) -> Vec<PathBuf> {
    let entries =
        ["tables", "commit-log"].iter().flat_map(|it| fs::read_dir(home.join(it)).unwrap());
    entries.map(|entry| entry.unwrap().path().strip_prefix(home).unwrap().to_owned()).collect()
}

/// Returns whether the engine has reported damage.
fn check(home: &Path, data: &Data, case: &str) -> bool {
    match disk::open_with(home, options(), None) {
        Ok(engine) => {
            assert!(read(&engine) == *data, "{case}: the engine has other data");
            false
        }
        Err(StorageError::Corruption(_)) => {
            let (new, sizes) =
                (tempfile::tempdir().unwrap(), (&TableOptions::default(), options()));
            let (engine, report) =
                salvage((home, new.path()), sizes, Ending::Unknown, &mut Caller).unwrap();
            let reports_loss = report.has_unknown_loss || !report.lost_ranges.is_empty();
            assert!(reports_loss || read(&engine) == *data, "{case}: the salvage has other data");
            true
        }
        Err(error) => panic!("{case}: {error}"),
    }
}

#[test]
fn an_earlier_or_missing_file_is_noticed_or_harmless() {
    let history = history();
    let mut noticed = BTreeSet::new();
    for (round, (latest, data)) in history.iter().enumerate() {
        for file in files(latest.path()) {
            let version = |(home, _): &(TempDir, Data)| fs::read(home.path().join(&file)).ok();
            let mut versions: BTreeSet<_> = history[..round].iter().map(version).collect();
            versions.insert(None);
            versions.remove(&version(&history[round]));
            for content in versions {
                let home = disk::copy(latest.path());
                let path = home.path().join(&file);
                match &content {
                    Some(content) => fs::write(path, content).unwrap(),
                    None => fs::remove_file(path).unwrap(),
                }
                let case =
                    format!("round {round}, {}, exists: {}", file.display(), content.is_some());
                if check(home.path(), data, &case) && content.is_some() {
                    noticed.insert(file.clone());
                }
            }
        }
    }
    for file in ["tables/manifest", "commit-log/control"] {
        assert!(noticed.contains(Path::new(file)), "{noticed:?}");
    }
}
