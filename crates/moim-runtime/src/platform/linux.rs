//! The implementation for Linux.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::{ProcessInfo, ProcessStat, ProcessState};

/// Returns the number of cores that this process may run on.
pub(crate) fn allowed_cores() -> Option<u32> {
    rustix::thread::sched_getaffinity(Some(rustix::process::getpid()))
        .ok()
        .map(|cores| cores.count())
}

/// Creates a file that no directory lists. It disappears when it is closed.
pub fn unnamed_file(directory: &Path) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(directory, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::WUSR)?)
}

/// Returns the state of a process, or an error if it does not exist.
pub fn process(pid: i32) -> io::Result<ProcessInfo> {
    let stat = ProcessStat::read(pid)?;
    let state = match stat.state {
        // A zombie keeps its ports open until its other threads have ended.
        'Z' | 'X' if stat.threads <= 1 => ProcessState::Gone,
        'T' | 't' => ProcessState::Paused,
        _ => ProcessState::Running,
    };
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned();
    Ok(ProcessInfo { state, began: stat.began_ticks, boot })
}

/// Sends a signal if `is_expected` confirms the identity of the process. Returns whether it was sent.
pub fn signal_if(
    pid: Pid,
    signal: Signal,
    is_expected: impl FnOnce() -> bool,
) -> rustix::io::Result<bool> {
    // The handle is opened before the check, so it cannot refer to another process afterwards.
    let handle = pidfd_open(pid, PidfdFlags::empty())?;
    if is_expected() { pidfd_send_signal(&handle, signal).map(|()| true) } else { Ok(false) }
}
