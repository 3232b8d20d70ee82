//! Runs programs with a time limit and captures their output.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use serde_json::Value;

use crate::wait::wait_until_within;

/// The result of a program that has exited.
#[derive(Debug)]
pub struct Finished {
    /// The command line, for error messages.
    pub command: String,
    /// How it exited.
    pub status: ExitStatus,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

impl Finished {
    /// Fails unless the exit code is 0.
    pub fn successful(self) -> Result<Self> {
        self.exited_with(0)
    }

    /// Fails unless the program exited with this code.
    pub fn exited_with(self, code: i32) -> Result<Self> {
        ensure!(
            self.status.code() == Some(code),
            "`{}` ended with {}, expected {code}:\n{}\n{}",
            self.command,
            self.status,
            tail(&self.stdout),
            tail(&self.stderr)
        );
        Ok(self)
    }

    /// Standard output followed by standard error.
    pub fn output(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Parses the standard output, whatever the exit code was.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.stdout)
            .with_context(|| format!("`{}` printed no JSON: {}", self.command, self.output()))
    }
}

/// A program that runs in the background. Dropping it kills the program.
pub struct Background {
    command: String,
    child: Child,
    // Files rather than pipes, because the program's own children may keep a pipe open.
    stdout: File,
    stderr: File,
}

impl Background {
    /// Starts a program. Its standard input stays open until [`Self::wait`].
    pub fn start(command: &mut Command) -> Result<Self> {
        let words = [command.get_program()].into_iter().chain(command.get_args());
        let line = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
        let (stdout, stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
        command.stdin(Stdio::piped()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        let child = command.spawn().with_context(|| format!("start `{line}`"))?;
        Ok(Self { command: line, child, stdout, stderr })
    }

    /// The standard output so far.
    pub fn stdout(&self) -> Result<String> {
        read(&self.stdout)
    }

    /// The standard error so far.
    pub fn stderr(&self) -> Result<String> {
        read(&self.stderr)
    }

    /// Writes to the program's standard input.
    pub fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let input = self.child.stdin.as_mut().expect("the input is open until `wait`");
        input.write_all(bytes).with_context(|| format!("write to `{}`", self.command))
    }

    /// Whether the program is still running.
    pub fn is_running(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_none())
    }

    /// The highest resident memory so far in MiB, or `None` once the program has exited.
    pub fn peak_memory_mib(&self) -> Option<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).ok()?;
        let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1)?;
        Some(peak.parse::<u64>().ok()? >> 10)
    }

    /// Fails if the program has exited.
    pub fn ensure_running(&mut self) -> Result<()> {
        let is_running = self.is_running()?;
        ensure!(is_running, "`{}` has exited:\n{}", self.command, tail(&self.stderr()?));
        Ok(())
    }

    /// Sends a signal, unless the program has exited.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        if self.is_running()? {
            kill_process(Pid::from_child(&self.child), signal)?;
        }
        Ok(())
    }

    /// Closes the standard input and waits for the program to exit. A timeout kills it.
    pub fn wait(mut self, limit: Duration) -> Result<Finished> {
        drop(self.child.stdin.take());
        let what = format!("`{}` exits", self.command);
        let waited = wait_until_within(limit, &what, || Ok(!self.is_running()?));
        let (stdout, stderr) = (self.stdout()?, self.stderr()?);
        waited.with_context(|| format!("output so far:\n{}\n{}", tail(&stdout), tail(&stderr)))?;
        Ok(Finished { command: self.command.clone(), status: self.child.wait()?, stdout, stderr })
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Runs a program until it exits, or kills it at the time limit.
pub fn run(command: &mut Command, limit: Duration) -> Result<Finished> {
    Background::start(command)?.wait(limit)
}

/// The last twenty lines of a text.
pub fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(20)..].join("\n")
}

/// Reads a whole file without moving the offset, which the program shares.
fn read(file: &File) -> Result<String> {
    let mut bytes = vec![0; usize::try_from(file.metadata()?.len())?];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TIMEOUT;

    #[test]
    fn output_and_exit_code_are_captured() {
        let script = "echo out; echo err >&2; exit 3";
        let finished = run(Command::new("sh").args(["-c", script]), TIMEOUT).unwrap();
        assert_eq!((&finished.stdout[..], &finished.stderr[..]), ("out\n", "err\n"));
        assert!(finished.exited_with(3).unwrap().successful().is_err());
    }

    #[test]
    fn a_program_is_killed_at_the_time_limit() {
        let error = run(Command::new("sleep").arg("600"), Duration::ZERO).unwrap_err();
        assert!(format!("{error:#}").contains("timed out"), "{error:#}");
    }
}
