//! Removes a scenario's processes, mounts and files, even if the test process is killed.
//!
//! A helper shell reads commands from a pipe. When the pipe closes, it runs them in reverse order.
//! The kernel closes the pipe however the test process ends, so no signal handler is needed.

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};

/// Runs the deferred commands when it is dropped, or when this process ends.
pub(crate) struct Cleanup {
    shell: Child,
    /// An idle process that keeps the scenario's process group alive.
    group_leader: Child,
}

impl Cleanup {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self { shell: helper("tac | sh")?, group_leader: helper("exec cat")? })
    }

    /// Adds a line of shell. It runs before the lines that were added earlier.
    pub(crate) fn defer(&self, line: &str) -> Result<()> {
        let mut pipe = self.shell.stdin.as_ref().expect("the pipe is open until the drop");
        writeln!(pipe, "({line}) </dev/null").context("register a cleanup command")
    }

    /// Makes a command run in the scenario's process group.
    pub(crate) fn adopt(&self, command: &mut Command) {
        command.process_group(self.group_leader.id().cast_signed());
    }

    /// A line of shell that kills the scenario's process group.
    pub(crate) fn kill_command(&self) -> String {
        format!("kill -s KILL -- -{}", self.group_leader.id())
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        // `wait` closes the child's input first.
        drop(self.shell.wait());
        drop(self.group_leader.wait());
    }
}

/// Starts a shell in a new process group, where Ctrl-C does not reach it.
fn helper(script: &str) -> Result<Child> {
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).process_group(0);
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    shell.spawn().context("start the cleanup shell")
}

/// Quotes a path for the shell.
pub(crate) fn quote(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_run_in_reverse_order_on_drop() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("it's here");
        let cleanup = Cleanup::new().unwrap();
        cleanup.defer(&format!("echo first >>{}", quote(&path))).unwrap();
        cleanup.defer("false").unwrap();
        cleanup.defer(&format!("echo last >>{}", quote(&path))).unwrap();
        assert!(!path.exists());
        drop(cleanup);
        assert_eq!(std::fs::read_to_string(path).unwrap(), "last\nfirst\n");
    }

    #[test]
    fn adopted_processes_are_killed() {
        let cleanup = Cleanup::new().unwrap();
        cleanup.defer(&cleanup.kill_command()).unwrap();
        let mut sleep = Command::new("sleep");
        cleanup.adopt(sleep.arg("300"));
        let mut child = sleep.spawn().unwrap();
        drop(cleanup);
        assert!(!child.wait().unwrap().success());
    }
}
