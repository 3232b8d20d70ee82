//! Prepares the simulated machines of `machines.sh`, and finds the processes of their containers.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use moim_e2e::needs;

use crate::deployment::host::Host;

/// Skips the scenario unless this machine can run containers.
pub(crate) fn ensure_supported() -> Result<()> {
    needs::root()?;
    if !Path::new("/sys/fs/cgroup/memory/memory.limit_in_bytes").exists() {
        return Err(needs::missing("control groups of version 1"));
    }
    ["containerd", "runc"].into_iter().try_for_each(needs::program)
}

/// Makes the machines' control group, and the file system `volumes` for the servers' data.
pub(crate) fn prepare(host: &Host) -> Result<()> {
    let root = host.scenario.root().display();
    host.scenario.defer(&format!("umount --lazy '{root}/volumes'"))?;
    host.scenario.defer(&format!("cd '{root}' && scripts/machines.sh remove"))?;
    // On a file system of their own, the servers accept values however full this machine's disk is.
    let script =
        "scripts/machines.sh create; mkdir volumes; mount -t tmpfs -o size=16g none volumes";
    needs::available("the right to make control groups and mounts", host.shell(script)).map(drop)
}

/// A running container, as the kernel sees it.
pub(crate) struct Container {
    /// The process id of its program.
    pub(crate) pid: u32,
    /// The directory of its memory control group.
    pub(crate) memory_group: PathBuf,
}

impl Container {
    pub(crate) fn find(host: &Host, id: &str) -> Result<Self> {
        let memory_group = host.shell(&format!("scripts/machines.sh group memory {id}"))?;
        let memory_group = PathBuf::from(memory_group.trim());
        let pids = fs::read_to_string(memory_group.join("cgroup.procs"))?;
        let pid = pids.lines().find(|pid| is_first_in_its_namespace(pid));
        Ok(Self { pid: pid.context("the container has no process")?.parse()?, memory_group })
    }

    /// The number of open connections to its Redis port.
    pub(crate) fn clients(&self) -> Result<usize> {
        const ESTABLISHED: &str = "01";
        let port = format!(":{:04X}", 6_379);
        let is_client = |line: &&str| {
            let fields: Vec<_> = line.split_whitespace().collect();
            fields[1].ends_with(&port) && fields[3] == ESTABLISHED
        };
        let sockets = fs::read_to_string(format!("/proc/{}/net/tcp", self.pid))?;
        Ok(sockets.lines().filter(is_client).count())
    }
}

/// Health checks and `exec` add other processes to a container.
fn is_first_in_its_namespace(pid: &str) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("NSpid:") && line.ends_with("\t1"))
}
