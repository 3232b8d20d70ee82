//! File systems that a scenario can fill up or break. Mounting them needs root.
//!
//! [`crate::Cluster`] mounts them, and unmounts them when the scenario ends.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::process::{Finished, run};
use crate::wait::TIMEOUT;
use crate::{needs, step};

const CHUNK_BYTES: usize = 64 << 10;
const DEVICE_BYTES: u64 = 1 << 30;

/// A small tmpfs. A ballast file in it stands for other users of the disk.
pub struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    pub(crate) fn mount(path: &Path, mib: u32) -> Result<Self> {
        needs::root()?;
        fs::create_dir_all(path)?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "moim-e2e"]).arg(path);
        needs::available("permission to mount a tmpfs", execute(&mut mount))?;
        Ok(Self { path: path.to_owned() })
    }

    /// Grows the ballast until at most `bytes_left` bytes are free.
    pub fn fill(&self, bytes_left: u64) -> Result<()> {
        step!("fill {} until {bytes_left} bytes are free", self.path.display());
        let mut ballast = File::options().create(true).append(true).open(self.ballast())?;
        let chunk = vec![1; CHUNK_BYTES];
        while self.free_bytes()? > bytes_left {
            match ballast.write(&chunk) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                Err(error) => return Err(error).context("fill a small disk"),
            }
        }
        Ok(())
    }

    /// Grows the ballast until `percent` of the disk is in use.
    pub fn fill_to_percent(&self, percent: u64) -> Result<()> {
        self.fill(self.total_bytes()? * (100 - percent) / 100)
    }

    /// Deletes the ballast.
    pub fn empty(&self) -> Result<()> {
        step!("delete the ballast in {}", self.path.display());
        fs::remove_file(self.ballast()).context("delete the ballast")
    }

    /// The free space.
    pub fn free_bytes(&self) -> Result<u64> {
        let stats = rustix::fs::statvfs(&self.path)?;
        Ok(stats.f_bavail * stats.f_frsize)
    }

    /// The size of the disk.
    pub fn total_bytes(&self) -> Result<u64> {
        let stats = rustix::fs::statvfs(&self.path)?;
        Ok(stats.f_blocks * stats.f_frsize)
    }

    /// The path of the ballast file.
    pub fn ballast(&self) -> PathBuf {
        self.path.join("ballast")
    }
}

/// An ext4 file system on a loop device, whose sparse image lies on a [`SmallDisk`].
///
/// Once that disk is full, every write to a new block returns an I/O error, as on a dying disk.
pub struct FailingDisk {
    path: PathBuf,
    backing: SmallDisk,
}

impl FailingDisk {
    pub(crate) fn mount(path: &Path, backing: SmallDisk) -> Result<Self> {
        fs::create_dir_all(path)?;
        let disk = Self { path: path.to_owned(), backing };
        needs::available("mkfs.ext4 and a loop device", disk.format_and_mount())?;
        Ok(disk)
    }

    /// Makes the disk fail from now on.
    pub fn fail(&self) -> Result<()> {
        self.backing.fill(0)
    }

    /// Replaces the failed disk with an empty one.
    pub fn replace(&self) -> Result<()> {
        execute(Command::new("umount").arg("-l").arg(&self.path))?;
        fs::remove_file(self.image())?;
        self.backing.empty()?;
        self.format_and_mount()
    }

    fn format_and_mount(&self) -> Result<()> {
        File::create(self.image())?.set_len(DEVICE_BYTES)?;
        execute(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(self.image()))?;
        execute(Command::new("mount").args(["-o", "loop"]).arg(self.image()).arg(&self.path))
    }

    fn image(&self) -> PathBuf {
        self.backing.path.join("image")
    }
}

fn execute(command: &mut Command) -> Result<()> {
    run(command, TIMEOUT).and_then(Finished::successful).map(drop)
}
