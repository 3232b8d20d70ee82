//! Reads the resource use of servers from `/proc` and from their directories.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use moim_e2e::Cluster;
use rustix::fs::{Advice, fadvise};

use crate::cpu::cpu_seconds;

/// Compactions count as finished when the servers write less than this within the window.
const QUIET_BYTES: f64 = 1e6;
const QUIET_WINDOW: Duration = Duration::from_secs(4);
const QUIET_TIMEOUT: Duration = Duration::from_mins(15);

/// The counters of some servers, added up.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) cpu_seconds: f64,
    /// The bytes of read calls, including those that the page cache served.
    pub(crate) read_bytes: f64,
    pub(crate) written_bytes: f64,
}

impl Usage {
    /// The use since the servers started.
    pub(crate) fn of(cluster: &Cluster, servers: &[u16]) -> Result<Self> {
        let mut sum = Self::default();
        for &server in servers {
            let pid = cluster.pid(server)?;
            sum.cpu_seconds += cpu_seconds(pid)?;
            sum.read_bytes += field(pid, "io", "rchar:")?;
            sum.written_bytes += field(pid, "io", "wchar:")?;
        }
        Ok(sum)
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds - earlier.cpu_seconds,
            read_bytes: self.read_bytes - earlier.read_bytes,
            written_bytes: self.written_bytes - earlier.written_bytes,
        }
    }
}

/// The highest resident memory of a server since its start.
pub(crate) fn peak_mib(cluster: &Cluster, server: u16) -> Result<f64> {
    Ok(field(cluster.pid(server)?, "status", "VmHWM:")? / 1_024.0)
}

fn field(pid: u32, file: &str, name: &str) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value.with_context(|| format!("/proc/{pid}/{file} has no {name}"))?.parse()?)
}

/// Waits until the running servers stop writing. Returns how long they kept writing.
pub(crate) fn await_compactions(cluster: &Cluster) -> Result<Duration> {
    let servers = cluster.running();
    let began = Instant::now();
    while began.elapsed() < QUIET_TIMEOUT {
        let waited = began.elapsed();
        let before = Usage::of(cluster, &servers)?;
        thread::sleep(QUIET_WINDOW);
        if Usage::of(cluster, &servers)?.since(before).written_bytes < QUIET_BYTES {
            return Ok(waited);
        }
    }
    println!("compactions are still running after {QUIET_TIMEOUT:?}");
    Ok(QUIET_TIMEOUT)
}

/// The disk space of a server's data. Files that are deleted meanwhile do not count.
pub(crate) fn disk_bytes(cluster: &Cluster, server: u16) -> Result<u64> {
    let files = files_below(&cluster.directory(server).join("data"))?;
    Ok(files.iter().flat_map(fs::metadata).map(|file| file.blocks() * 512).sum())
}

/// Removes a server's files from the page cache.
pub(crate) fn evict_files(cluster: &Cluster, server: u16) -> Result<()> {
    for file in files_below(&cluster.directory(server).join("data"))?.iter().flat_map(File::open) {
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

fn files_below(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_below(&path)?);
        } else {
            files.push(path);
        }
    }
    Ok(files)
}
