//! The implementation for Unix systems other than Linux.

#![cfg_attr(
    target_os = "linux",
    allow(unreachable_pub, reason = "only tests use this module on Linux")
)]

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use super::{ProcessInfo, ProcessState};

/// Returns the number of cores that this process may run on.
pub(crate) fn allowed_cores() -> Option<u32> {
    std::thread::available_parallelism().ok()?.get().try_into().ok()
}

/// Creates a file that no directory lists. It disappears when it is closed.
pub fn unnamed_file(directory: &Path) -> io::Result<OwnedFd> {
    let path = directory.join(".unnamed");
    let file = File::create(&path)?;
    fs::remove_file(path)?;
    Ok(file.into())
}

/// Returns the state of a process, or an error if it does not exist.
pub fn process(pid: i32) -> io::Result<ProcessInfo> {
    let mut ps = Command::new("ps");
    // The start time must have the same text in every terminal.
    ps.envs([("LC_ALL", "C"), ("TZ", "UTC")]).args([
        "-o",
        "state=",
        "-o",
        "lstart=",
        "-p",
        &pid.to_string(),
    ]);
    let line = String::from_utf8_lossy(&ps.output()?.stdout).into_owned();
    let (letters, started) = line.trim().split_once(' ').ok_or(io::ErrorKind::NotFound)?;
    let state = match letters.chars().next() {
        Some('Z') => ProcessState::Gone,
        Some('T') => ProcessState::Paused,
        _ => ProcessState::Running,
    };
    Ok(ProcessInfo { state, began: 0, boot: started.trim().to_owned() })
}

/// Sends a signal if `is_expected` confirms the identity of the process. Returns whether it was sent.
///
/// These systems have no handle for a process. In theory, the id can be reused between the check and the signal.
pub fn signal_if(
    pid: Pid,
    signal: Signal,
    is_expected: impl FnOnce() -> bool,
) -> rustix::io::Result<bool> {
    if is_expected() { kill_process(pid, signal).map(|()| true) } else { Ok(false) }
}

#[cfg(test)]
mod tests {
    use rustix::process::{WaitOptions, waitpid};

    use super::*;

    #[test]
    fn a_process_is_signalled_only_if_it_is_the_expected_one() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let state = || process(pid.as_raw_nonzero().get()).map(|info| info.state).ok();
        assert_eq!(signal_if(pid, Signal::KILL, || false), Ok(false));
        assert_eq!(state(), Some(ProcessState::Running));
        assert_eq!(signal_if(pid, Signal::STOP, || true), Ok(true));
        waitpid(Some(pid), WaitOptions::UNTRACED).unwrap();
        assert_eq!(state(), Some(ProcessState::Paused));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(state(), None);
    }

    #[test]
    fn an_unnamed_file_is_writable_and_not_listed() {
        let directory = tempfile::tempdir().unwrap();
        File::from(unnamed_file(directory.path()).unwrap()).set_len(10).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_cores_do_not_exceed_those_that_the_system_allows() {
        assert!(
            (1..=crate::platform::allowed_cores().unwrap()).contains(&allowed_cores().unwrap())
        );
    }
}
