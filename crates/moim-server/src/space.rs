//! Watches the file system of the data directory, so that the node rejects values before writes to the disk fail.
//!
//! A compaction needs room for its output before it frees its input, so a completely full disk could not even delete.
//! Above `node.disk_used_percent_max` the disk is *low*: the node rejects new values, and the storage engine frees space
//! as fast as it can. If the file system fills up anyway, the node releases its reserve (`reserve`).

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use moim_runtime::config::NodeConfig;
use moim_runtime::disk::Room;
use moim_runtime::metrics::{Metric, count};
use moim_storage::Engine;
use tokio::time::sleep;
use tracing::{info, warn};

use super::growth::Growth;
use super::reserve::Reserve;

/// The interval between measurements. It is shorter than that of `usage`, so each report has a new one.
const CHECK_INTERVAL: Duration = Duration::from_millis(400);

/// How many percent below the limit usage must fall before values are accepted again. Without this gap, a disk at the
/// limit would change its state with every compaction.
const RELIEF_PERCENT: u8 = 2;

/// Compactions favour space from this many percent below the limit.
const TIGHT_PERCENT: u8 = 10;

/// A measurement of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Space {
    /// The space that this user may use, including the space in use.
    pub(super) size_bytes: u64,
    /// The free part of that space.
    pub(super) available_bytes: u64,
}

impl Space {
    /// Measures the file system of a directory. May block.
    pub(super) fn of(directory: &Path) -> io::Result<Self> {
        let of = rustix::io::retry_on_intr(|| rustix::fs::statvfs(directory))?;
        let bytes = |blocks: u64| blocks.saturating_mul(of.f_frsize);
        let used_bytes = bytes(of.f_blocks.saturating_sub(of.f_bfree));
        let available_bytes = bytes(of.f_bavail);
        // Like `df`, do not count the blocks that are reserved for root.
        Ok(Self { size_bytes: used_bytes.saturating_add(available_bytes), available_bytes })
    }

    /// Whether more than `percent` of it is in use.
    fn exceeds(self, percent: u8) -> bool {
        let used_bytes = self.size_bytes - self.available_bytes;
        // Some network file systems report a size of zero. They never exceed the limit.
        u128::from(used_bytes) * 100 > u128::from(self.size_bytes) * u128::from(percent)
    }

    /// Whether the disk is low, given its previous state.
    pub(super) fn is_low(self, limit_percent: u8, was_low: bool) -> bool {
        let relief = if was_low { RELIEF_PERCENT } else { 0 };
        self.exceeds(limit_percent.saturating_sub(relief))
    }
}

/// The latest measurement, for metrics.
#[derive(Clone, Debug, Default)]
pub(super) struct SpaceReading {
    latest: Rc<Cell<(Space, bool)>>,
    growth: Rc<RefCell<Growth>>,
}

impl SpaceReading {
    /// Bytes left on the file system, and its size.
    pub(super) fn space(&self) -> (u64, u64) {
        let (space, _) = self.latest.get();
        (space.available_bytes, space.size_bytes)
    }

    pub(super) fn growth_bytes_per_hour(&self) -> u64 {
        self.growth.borrow().bytes_per_hour()
    }

    pub(super) fn is_low(&self) -> bool {
        self.latest.get().1
    }

    pub(super) fn metrics(&self) -> Vec<Metric> {
        let (space, low) = self.latest.get();
        let gauge = |name, help, bytes| Metric::gauge(name, help, count(bytes));
        vec![
            gauge(
                "moim_disk_size_bytes",
                "Size of the file system of the data directory.",
                space.size_bytes,
            ),
            gauge(
                "moim_disk_available_bytes",
                "Free space on the file system of the data directory.",
                space.available_bytes,
            ),
            gauge(
                "moim_disk_low",
                "1 if disk usage is above node.disk_used_percent_max, so that the node rejects new values.",
                u64::from(low),
            ),
        ]
    }
}

/// Checks the file system once a second, and tells the node and the engine when the disk becomes low or has room again.
pub(super) async fn watch(
    node: NodeConfig,
    engine: Arc<dyn Engine>,
    room: Arc<Room>,
    watched: SpaceReading,
) {
    let limit_percent = node.options.disk_used_percent_max;
    let reserve = Reserve::new(node.shards);
    let mut probe = Probe { directory: node.data_dir, limit_percent, engine, reserve, errors: 0 };
    let mut has_warned = false;
    let start = Instant::now();
    loop {
        // A network file system that hangs must not block the node's thread.
        let measuring = tokio::task::spawn_blocking(move || (probe.measure(), probe));
        let Ok((measured, returned)) = measuring.await else { return };
        probe = returned;
        match measured {
            Ok(space) => {
                let used_bytes = space.size_bytes - space.available_bytes;
                watched.growth.borrow_mut().note(start.elapsed().as_secs() / 60, used_bytes);
                let is_low = note(space, limit_percent, &room, &watched);
                probe.engine.set_short_of_space(is_low || room.is_stuck());
                probe
                    .engine
                    .favor_space(space.exceeds(limit_percent.saturating_sub(TIGHT_PERCENT)));
            }
            Err(error) if !std::mem::replace(&mut has_warned, true) => warn!(
                "cannot measure the free disk space: {error}; values are rejected only once a write to the disk fails"
            ),
            Err(_) => {}
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// The part of the watch that may block.
struct Probe {
    directory: PathBuf,
    limit_percent: u8,
    engine: Arc<dyn Engine>,
    reserve: Reserve,
    /// The engine's failed writes, flushes and compactions at the last check.
    errors: u64,
}

impl Probe {
    /// Measures the file system, and then takes or releases the reserve.
    fn measure(&mut self) -> io::Result<Space> {
        let space = Space::of(&self.directory)?;
        let stats = self.engine.stats();
        let errors = stats.full_errors + stats.background_errors;
        let has_run_out = std::mem::replace(&mut self.errors, errors) < errors;
        self.reserve.release_if_needed(space, has_run_out);
        if !has_run_out {
            self.reserve.take_if_possible(&self.directory, space, self.limit_percent);
        }
        Ok(space)
    }
}

/// Records a measurement. Returns whether the disk is low.
fn note(space: Space, limit_percent: u8, room: &Room, watched: &SpaceReading) -> bool {
    let (_, was_low) = watched.latest.get();
    let low = space.is_low(limit_percent, was_low);
    watched.latest.set((space, low));
    if low == was_low {
        return low;
    }
    room.set_low(low);
    let left_mib = space.available_bytes >> 20;
    if low {
        warn!(
            left_mib,
            "more than {limit_percent} % of the disk is in use: this node rejects new values. Delete keys, add \
             servers, free disk space, or raise node.disk_used_percent_max"
        );
    } else {
        info!(left_mib, "there is room on the disk again: this node accepts new values");
    }
    low
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_low_above_the_limit_until_well_below_it() {
        let used = |percent: u64| Space { size_bytes: 1000, available_bytes: 1000 - 10 * percent };
        assert!(!used(90).is_low(90, false));
        assert!(used(91).is_low(90, false));
        assert!(used(89).is_low(90, true));
        assert!(!used(88).is_low(90, true));
        assert!(!used(100).is_low(100, false), "100 is never exceeded");
        assert!(!Space::default().is_low(90, true), "a file system without a size");
    }

    #[test]
    fn the_system_knows_the_size_of_a_directory() {
        let directory = tempfile::tempdir().unwrap();
        let space = Space::of(directory.path()).unwrap();
        assert!(space.size_bytes >= space.available_bytes && space.size_bytes > 0, "{space:?}");
        assert!(Space::of(&directory.path().join("none")).is_err());
    }
}
