//! Holds some disk space in reserve, and releases it when the file system fills up completely.
//!
//! Other programs can fill the file system regardless of `node.disk_used_percent_max`. Every way out needs a little
//! space first: a deletion or a ring change must be logged, and a compaction writes a table before it frees others.
//!
//! The reserve is a file without a name. Backups and copies of the data directory therefore never include
//! it, and it is freed when the process ends, which leaves room for the next start. It counts as used space.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::FallocateFlags;
use tracing::{debug, warn};

use super::space::Space;

/// The nodes of a server together reserve this fraction of the file system, but at most [`BYTES_MAX`].
const PART: u64 = 16;
const BYTES_MAX: u64 = 32 << 20;

/// The reserve is released when the free space falls below this fraction of it.
const RELEASE_PART: u64 = 4;

/// The reserve is taken only if this many times its size is free.
const TAKE_FACTOR: u64 = 2;

/// With this many times its size free, the reserve is taken even on a low disk. It then hardly changes the share in use.
const AMPLE_FACTOR: u64 = 32;

/// The reserve of one node.
#[derive(Debug)]
pub(super) struct Reserve {
    /// The number of nodes that share the file system.
    shards: u64,
    file: Option<OwnedFd>,
    /// The free bytes at the previous check.
    last_available_bytes: u64,
}

impl Reserve {
    pub(super) fn new(shards: u32) -> Self {
        Self { shards: shards.max(1).into(), file: None, last_available_bytes: 0 }
    }

    /// Releases the reserve if the disk is about to run out, or if the storage engine `has_run_out`.
    pub(super) fn release_if_needed(&mut self, space: Space, has_run_out: bool) {
        // A program that is still filling the disk would take the reserve too.
        let is_filling = space.available_bytes
            < std::mem::replace(&mut self.last_available_bytes, space.available_bytes);
        let is_needed = has_run_out
            || (!is_filling && space.available_bytes < total_bytes(space) / RELEASE_PART);
        if is_needed && self.file.take().is_some() {
            warn!(
                released_kib = (total_bytes(space) / self.shards) >> 10,
                "the disk has run out of space: released this node's reserve, so that deletions and ring changes can \
                 continue"
            );
        }
    }

    /// Takes the reserve, unless that would leave too little space. May block.
    pub(super) fn take_if_possible(&mut self, directory: &Path, space: Space, limit_percent: u8) {
        if self.file.is_none() && can_spare(space, limit_percent) {
            let file = allocate(directory, total_bytes(space) / self.shards);
            self.file = file.inspect_err(|error| debug!(%error, "cannot reserve disk space")).ok();
        }
    }
}

fn total_bytes(space: Space) -> u64 {
    (space.size_bytes / PART).min(BYTES_MAX)
}

/// Whether the disk would still have ample space, or be well below its limit, with the reserve taken.
fn can_spare(space: Space, limit_percent: u8) -> bool {
    let bytes = total_bytes(space);
    let left = Space { available_bytes: space.available_bytes.saturating_sub(bytes), ..space };
    let factor = if left.is_low(limit_percent, true) { AMPLE_FACTOR } else { TAKE_FACTOR };
    let crosses_limit = left.is_low(limit_percent, false) && !space.is_low(limit_percent, false);
    bytes > 0 && !crosses_limit && space.available_bytes >= factor * bytes
}

fn allocate(directory: &Path, bytes: u64) -> io::Result<OwnedFd> {
    let file = moim_runtime::platform::unnamed_file(directory)?;
    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(percent: u64) -> Space {
        Space { size_bytes: 100 << 16, available_bytes: (100 - percent) << 16 }
    }

    #[test]
    fn a_large_disk_gets_its_reserve_while_it_is_low() {
        let free = |available_bytes| Space { size_bytes: 1 << 40, available_bytes };
        assert!(can_spare(free(1 << 30), 90));
        assert!(!can_spare(free(1 << 29), 90));
        assert!(!can_spare(free((1 << 40) / 10 + BYTES_MAX / 2), 90), "the disk would become low");
    }

    #[test]
    fn taking_the_reserve_never_makes_a_small_disk_low() {
        assert!(can_spare(used(81), 90));
        assert!(!can_spare(used(82), 90));
        assert!(can_spare(used(87), 100));
        assert!(!can_spare(used(88), 100), "it would be released again soon");
        assert!(!can_spare(Space::default(), 90), "a file system without a size");
    }

    #[test]
    fn the_reserve_is_kept_while_another_program_fills_the_disk() {
        let file = Some(tempfile::tempfile().unwrap().into());
        let mut reserve = Reserve { file, ..Reserve::new(1) };
        for (percent, is_kept) in [(92, true), (99, true), (100, true), (100, false)] {
            reserve.release_if_needed(used(percent), false);
            assert_eq!(reserve.file.is_some(), is_kept, "at {percent} %");
        }
    }

    #[test]
    fn the_reserve_is_released_only_when_space_runs_out() {
        let is_kept = |percent, has_run_out| {
            let file = Some(tempfile::tempfile().unwrap().into());
            let mut reserve = Reserve { file, ..Reserve::new(1) };
            reserve.release_if_needed(used(percent), has_run_out);
            reserve.file.is_some()
        };
        assert!(is_kept(98, false));
        assert!(!is_kept(99, false));
        assert!(!is_kept(91, true));
    }
}
