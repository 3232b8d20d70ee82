//! Identifies a process that `moim dev` started, so that signals cannot reach another process with the same id.

pub(super) use moim_runtime::platform::ProcessState as Seen;
use moim_runtime::platform::{self, ProcessInfo};
use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};

use crate::ending::Trouble;

/// A process id with the start time of the process. See [`ProcessInfo`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) pid: i32,
    began: u64,
    boot: String,
}

impl Process {
    /// Identifies the process that has this id now.
    pub(super) fn of(pid: u32) -> Result<Self, Trouble> {
        let fault =
            |error: &dyn std::fmt::Display| Trouble::failed(format!("process {pid}: {error}"));
        let pid = i32::try_from(pid).map_err(|error| fault(&error))?;
        let ProcessInfo { began, boot, .. } =
            platform::process(pid).map_err(|error| fault(&error))?;
        Ok(Self { pid, began, boot })
    }

    /// Returns the current state of the process.
    pub(super) fn look(&self) -> Seen {
        match platform::process(self.pid) {
            Ok(info) if info.began == self.began && info.boot == self.boot => info.state,
            _ => Seen::Gone,
        }
    }

    /// Sends a signal. Returns false if the process has exited.
    pub(super) fn send(&self, signal: Signal) -> Result<bool, Trouble> {
        let Some(pid) = Pid::from_raw(self.pid) else { return Ok(false) };
        match platform::signal_if(pid, signal, || self.look() != Seen::Gone) {
            Err(rustix::io::Errno::SRCH) => Ok(false),
            sent => sent.map_err(|error| Trouble::failed(format!("process {}: {error}", self.pid))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};

    use super::*;

    fn sleeper() -> Child {
        Command::new("sleep").arg("60").stdin(Stdio::null()).spawn().unwrap()
    }

    fn wait_until(process: &Process, wanted: Seen) {
        for _ in 0..500 {
            if process.look() == wanted {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        panic!("{process:?} is {:?}, not {wanted:?}", process.look());
    }

    #[test]
    fn a_process_is_paused_and_killed() {
        let mut child = sleeper();
        let process = Process::of(child.id()).unwrap();
        assert_eq!(process.look(), Seen::Running);
        assert!(process.send(Signal::STOP).unwrap());
        wait_until(&process, Seen::Paused);
        assert!(process.send(Signal::CONT).unwrap());
        wait_until(&process, Seen::Running);
        assert!(process.send(Signal::KILL).unwrap());
        wait_until(&process, Seen::Gone);
        assert!(!process.send(Signal::KILL).unwrap(), "dead, though not waited for");
        child.wait().unwrap();
        assert!(!process.send(Signal::KILL).unwrap());
    }

    #[test]
    fn another_process_of_the_same_number_is_left_alone() {
        let mut child = sleeper();
        let process = Process::of(child.id()).unwrap();
        for other in [
            Process { began: process.began + 1, ..process.clone() },
            Process { boot: "another".to_owned(), ..process.clone() },
        ] {
            assert_eq!(other.look(), Seen::Gone);
            assert!(!other.send(Signal::KILL).unwrap());
        }
        assert_eq!(process.look(), Seen::Running);
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
