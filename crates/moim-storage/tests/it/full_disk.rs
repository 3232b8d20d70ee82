//! Tests the engine on a full disk. The error must be distinct from other faults, no acknowledged write may be lost, no
//! rejected write may be partly applied, and writes must resume by themselves once there is space.
//!
//! Each test mounts its own small in-memory file system, which requires root. Without root, the test prints a notice
//! and checks nothing.

#![cfg(target_os = "linux")]
#![expect(clippy::disallowed_methods, reason = "a real disk takes real time")]
#![expect(clippy::print_stdout, reason = "a test that shows nothing says so")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use moim_storage::lsm::LsmOptions;
use moim_storage::{Durability, Engine, Family, StorageError};

use crate::disk::{self, open, put};

use Family::{Data, Meta};

const MIB: usize = 1 << 20;
const DISK_BYTES: usize = 64 * MIB;
const PATIENCE: Duration = Duration::from_mins(1);
const SETTLED_AFTER: Duration = Duration::from_secs(1);

#[test]
fn writes_fail_with_words_and_go_on_by_themselves() {
    let Some(disk) = SmallDisk::mount() else { return };
    let ballast = disk.ballast(40 * MIB);
    let engine = open(&disk.engine()).unwrap();
    let written = fill(&engine, 0);
    assert!(written > 100, "only {written} writes fitted");
    check(&engine, written);
    // Retry while the disk is still full, as the server does.
    for _ in 0..20 {
        let again = write(&engine, written).unwrap_err();
        assert!(matches!(again, StorageError::Full(_)), "{again}");
    }
    fs::remove_file(ballast).unwrap();
    insist(&engine, written);
    check(&engine, written + 1);
    // Fill the disk a second time.
    let ballast = disk.ballast_to_the_brim();
    let more = fill(&engine, written + 1);
    fs::remove_file(ballast).unwrap();
    insist(&engine, more);
    check(&engine, more + 1);
    drop(engine);
    check(&open(&disk.engine()).unwrap(), more + 1);
}

/// Simulates crashes while the disk is full, while a rejected batch is retried, and after it was accepted.
#[test]
fn a_crash_finds_whole_batches_in_their_order() {
    let Some(disk) = SmallDisk::mount() else { return };
    let ballast = disk.ballast(40 * MIB);
    let engine = open(&disk.engine()).unwrap();
    let written = fill(&engine, 0);
    crash(&disk, written);
    assert!(matches!(write(&engine, written), Err(StorageError::Full(_))));
    crash(&disk, written);
    fs::remove_file(ballast).unwrap();
    insist(&engine, written);
    crash(&disk, written + 1);
    for number in written + 1..written + 50 {
        write(&engine, number).unwrap();
    }
    crash(&disk, written + 50);
}

/// An engine that was closed on a full disk opens with all its data once there is space.
#[test]
fn a_full_disk_can_be_closed_and_opened() {
    let Some(disk) = SmallDisk::mount() else { return };
    let ballast = disk.ballast(40 * MIB);
    let engine = open(&disk.engine()).unwrap();
    let written = fill(&engine, 0);
    drop(engine);
    match open(&disk.engine()) {
        Ok(engine) => check(&engine, written),
        Err(error) => assert!(matches!(error, StorageError::Full(_)), "{error}"),
    }
    fs::remove_file(ballast).unwrap();
    let engine = open(&disk.engine()).unwrap();
    check(&engine, written);
    insist(&engine, written);
    check(&engine, written + 1);
}

#[test]
fn small_writes_continue_when_no_whole_segment_fits() {
    let Some(disk) = SmallDisk::mount() else { return };
    let options = LsmOptions { segment_bytes: 2 * DISK_BYTES as u64, ..LsmOptions::default() };
    let engine = disk::open_with(&disk.engine(), options.clone(), None).unwrap();
    (0..200).for_each(|number| write(&engine, number).unwrap());
    drop(engine);
    check(&disk::open_with(&disk.engine(), options, None).unwrap(), 200);
}

#[test]
fn the_log_leaves_room_for_flushes_and_compactions() {
    let Some(disk) = SmallDisk::mount() else { return };
    let engine = disk::open_with(&disk.engine(), LsmOptions::for_memtable(4 * MIB), None).unwrap();
    disk.ballast(DISK_BYTES - 6 * MIB);
    engine.set_short_of_space(true);
    // Like a deletion with its vote, each batch adds much more to the log than to the memory table.
    for number in 0..2_000_u64 {
        let batch =
            vec![put(Data, number.to_be_bytes(), "deleted"), put(Meta, "vote", noise(number))];
        engine.apply(&[batch], Durability::Synced).unwrap();
        let segments = fs::read_dir(disk.engine().join("commit-log")).unwrap();
        let bytes: u64 = segments.filter_map(|it| Some(it.ok()?.metadata().ok()?.len())).sum();
        assert!(bytes <= MIB as u64, "the log takes {bytes} bytes after {number} batches");
    }
    assert_eq!(engine.stats().background_errors, 0);
}

/// Writes until the disk stays full, also after running flushes and compactions. Returns the first number that did not
/// fit.
fn fill(engine: &dyn Engine, from: u64) -> u64 {
    let (mut number, mut full_since) = (from, None);
    loop {
        match write(engine, number) {
            Ok(()) => (number, full_since) = (number + 1, None),
            Err(StorageError::Full(_)) => {
                let since = *full_since.get_or_insert_with(Instant::now);
                if since.elapsed() > SETTLED_AFTER {
                    return number;
                }
                std::thread::sleep(Duration::from_millis(50));
            }
            Err(other) => panic!("{other}"),
        }
    }
}

/// Retries a batch until it fits.
fn insist(engine: &dyn Engine, number: u64) {
    let begun = Instant::now();
    loop {
        match write(engine, number) {
            Ok(()) => return,
            Err(StorageError::Full(_)) if begun.elapsed() < PATIENCE => {
                std::thread::sleep(Duration::from_millis(50));
            }
            Err(other) => panic!("after {:?}: {other}", begun.elapsed()),
        }
    }
}

/// Writes a value and records its number as the last.
fn write(engine: &dyn Engine, number: u64) -> Result<(), StorageError> {
    let batch = vec![
        put(Data, number.to_be_bytes(), noise(number)),
        put(Meta, "last", number.to_be_bytes()),
    ];
    engine.apply(&[batch], Durability::Synced)
}

/// Checks that exactly the numbers below `count` exist. Reads must work on a full disk too.
fn check(engine: &dyn Engine, count: u64) {
    assert_eq!(last(engine), count - 1);
    for number in 0..count {
        let read = engine.get(Data, &number.to_be_bytes()).unwrap();
        assert_eq!(read.unwrap(), noise(number), "{number} of {count}");
    }
    assert_eq!(engine.get(Data, &count.to_be_bytes()).unwrap(), None, "half of a refused batch");
}

fn last(engine: &dyn Engine) -> u64 {
    u64::from_be_bytes(engine.get(Meta, b"last").unwrap().unwrap()[..].try_into().unwrap())
}

/// Opens a copy as after a crash. A rejected batch may be complete in the log, like one whose acknowledgement was lost.
fn crash(small: &SmallDisk, acknowledged: u64) {
    let copy = disk::copy(&small.engine());
    let engine = open(copy.path()).unwrap();
    let kept = last(&engine) + 1;
    assert!((acknowledged..=acknowledged + 1).contains(&kept), "{kept} of {acknowledged}");
    check(&engine, kept);
}

/// Returns incompressible bytes, so that compactions cannot keep freeing space.
fn noise(number: u64) -> Vec<u8> {
    let mut state = (number << 1) | 1;
    let mut step = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_be_bytes()
    };
    (0..512).flat_map(|_| step()).collect()
}

/// A file system of its own; unmounted when dropped.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn mount() -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let size = format!("size={DISK_BYTES}");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "moim-test"])
            .arg(directory.path())
            .output();
        match mounted {
            Ok(output) if output.status.success() => Some(Self(directory)),
            _ => {
                println!("not shown: a small file system cannot be mounted here (only root may)");
                None
            }
        }
    }

    fn engine(&self) -> PathBuf {
        self.0.path().join("engine")
    }

    fn ballast(&self, bytes: usize) -> PathBuf {
        let path = self.0.path().join("ballast");
        fs::write(&path, vec![1; bytes]).unwrap();
        path
    }

    /// Fills all remaining space.
    fn ballast_to_the_brim(&self) -> PathBuf {
        let path = self.0.path().join("ballast");
        // The write fails when the disk is full.
        fs::write(&path, vec![1; DISK_BYTES]).unwrap_err();
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount(self.0.path());
    }
}

fn unmount(path: &Path) {
    // Unmount lazily, because a failed test may still have an engine open.
    let done = Command::new("umount").arg("-l").arg(path).status();
    assert!(done.is_ok_and(|status| status.success()), "{} stays mounted", path.display());
}
