//! The implementation for Linux.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::{ProcessInfo, ProcessState};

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
    let (state, began) = parse_stat(&fs::read_to_string(format!("/proc/{pid}/stat"))?)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "its state cannot be read"))?;
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned();
    Ok(ProcessInfo { state, began, boot })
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

/// The second field is the program's name in brackets, which may contain any character. So the fields are counted
/// from the last bracket.
fn parse_stat(text: &str) -> Option<(ProcessState, u64)> {
    let mut fields = text.rsplit_once(')')?.1.split_whitespace();
    let letter = fields.next()?;
    let threads: u64 = fields.nth(16)?.parse().ok()?;
    let state = match letter {
        // A zombie keeps its ports open until its other threads have ended.
        "Z" | "X" if threads <= 1 => ProcessState::Gone,
        "T" | "t" => ProcessState::Paused,
        _ => ProcessState::Running,
    };
    Some((state, fields.nth(1)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bracket_in_the_name_does_not_shift_the_fields() {
        let fields = "Z 1 1 1 0 -1 4194304 1 0 0 0 0 0 0 0 20 0 6 0 4711 2 3";
        assert_eq!(
            parse_stat(&format!("7 (a) T 9) {fields}")),
            Some((ProcessState::Running, 4_711))
        );
        assert_eq!(parse_stat(""), None);
    }
}
