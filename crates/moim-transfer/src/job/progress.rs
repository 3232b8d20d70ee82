//! Shows progress on standard error.
//!
//! A terminal gets one line that is redrawn. A log gets a new line every few seconds. A thread of
//! its own prints the lines, so they also appear while the command waits.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::text;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Erases the current line of a terminal.
const ERASE: &str = "\r\x1b[K";

/// Turn line wrapping off and on. A wrapped line could not be erased.
const WRAP: [&str; 2] = ["\x1b[?7l", "\x1b[?7h"];

/// The progress of a command. Clones share their state. The default prints nothing.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Mutex<State>>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Output {
    #[default]
    Silent,
    Terminal,
    Log,
}

#[derive(Debug, Default)]
struct State {
    output: Output,
    stage: Option<Stage>,
    /// The line of a command that has no stages.
    text: Option<String>,
    /// Whether the terminal shows a progress line.
    is_drawn: bool,
}

#[derive(Debug)]
struct Stage {
    label: String,
    began: Instant,
    keys: u64,
    bytes: u64,
    /// The first and the latest position. A resumed command does not begin at 0.
    position: Option<(u64, u64)>,
    total: u64,
    status: Option<String>,
}

impl Progress {
    /// Progress that is printed on standard error.
    pub fn on_stderr() -> Self {
        let (output, interval) = if io::stderr().is_terminal() {
            (Output::Terminal, TERMINAL_INTERVAL)
        } else {
            (Output::Log, LOG_INTERVAL)
        };
        let state =
            Arc::new(Mutex::new(State { output, stage: None, text: None, is_drawn: false }));
        let weak = Arc::downgrade(&state);
        std::thread::spawn(move || print_regularly(&weak, interval));
        Self(state)
    }

    /// Sets the whole line, for a command that counts no keys.
    pub fn say(&self, text: &str) {
        self.0.lock().text = Some(text.to_owned());
    }

    /// Begins a stage, such as "verifying", with all counters at 0.
    pub fn begin(&self, label: impl Into<String>) {
        self.0.lock().stage = Some(Stage::new(label.into()));
    }

    /// Counts transferred keys and bytes.
    pub fn add(&self, keys: u64, bytes: u64) {
        if let Some(stage) = &mut self.0.lock().stage {
            stage.keys += keys;
            stage.bytes += bytes;
        }
    }

    /// Sets how much of the stage is done, in any unit. The line then shows a percentage and the
    /// remaining time.
    pub fn set_position(&self, done: u64, total: u64) {
        if let Some(stage) = &mut self.0.lock().stage {
            stage.position = Some((stage.position.map_or(done, |(first, _)| first), done));
            stage.total = total;
        }
    }

    /// Sets or removes a remark at the end of the line, such as the reason for a wait.
    pub fn set_status(&self, status: Option<String>) {
        if let Some(stage) = &mut self.0.lock().stage {
            stage.status = status;
        }
    }

    /// Prints a line that stays, such as a warning.
    pub fn note(&self, line: &str) {
        let mut state = self.0.lock();
        state.erase();
        if state.output != Output::Silent {
            write(&format!("{line}\n"));
        }
    }

    /// Ends the stage and erases its line. Call this before the command prints its result.
    pub fn finish(&self) {
        let mut state = self.0.lock();
        state.stage = None;
        state.erase();
    }
}

impl State {
    fn print(&mut self) {
        let line = self.stage.as_ref().map(|stage| stage.line(stage.began.elapsed()));
        let Some(line) = line.or_else(|| self.text.clone()) else { return };
        self.is_drawn = self.output == Output::Terminal;
        if self.is_drawn {
            write(&format!("{ERASE}{}{line}{}", WRAP[0], WRAP[1]));
        } else {
            write(&format!("{line}\n"));
        }
    }

    fn erase(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            write(ERASE);
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.erase();
    }
}

impl Stage {
    fn new(label: String) -> Self {
        let began = Instant::now();
        Self { label, began, keys: 0, bytes: 0, position: None, total: 0, status: None }
    }

    fn line(&self, elapsed: Duration) -> String {
        let elapsed_ms = elapsed.as_millis().max(1);
        let rate = u64::try_from(u128::from(self.bytes) * 1_000 / elapsed_ms).unwrap_or(u64::MAX);
        let (size, rate) = (text::bytes(self.bytes), text::bytes(rate));
        let keys = text::counted(self.keys, "key");
        let mut line = format!("{}: {keys}, {size}, {rate}/s", self.label);
        if let Some((first, done)) = self.position.filter(|_| self.total > 0) {
            let done = done.min(self.total);
            write!(line, ", {} %", u128::from(done) * 100 / u128::from(self.total)).ok();
            if first < done && done < self.total {
                let left_ms = elapsed_ms * u128::from(self.total - done) / u128::from(done - first);
                write!(line, ", about {} left", rough_time(left_ms / 1_000)).ok();
            }
        }
        if let Some(status) = &self.status {
            write!(line, "; {status}").ok();
        }
        line
    }
}

fn rough_time(seconds: u128) -> String {
    match seconds {
        0..120 => format!("{} s", seconds.max(1)),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}

fn print_regularly(state: &Weak<Mutex<State>>, interval: Duration) {
    loop {
        std::thread::sleep(interval);
        let Some(state) = state.upgrade() else { return };
        state.lock().print();
    }
}

/// A closed standard error must not stop the command.
fn write(text: &str) {
    io::stderr().lock().write_all(text.as_bytes()).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line_after_10_s(progress: &Progress) -> String {
        progress.0.lock().stage.as_ref().unwrap().line(Duration::from_secs(10))
    }

    #[test]
    fn the_line_shows_counts_rate_and_status() {
        let progress = Progress::default();
        progress.begin("copying");
        progress.add(7, 20_480);
        progress.set_status(Some("waiting".to_owned()));
        assert_eq!(line_after_10_s(&progress), "copying: 7 keys, 20.0 KiB, 2.0 KiB/s; waiting");
    }

    #[test]
    fn the_estimate_ignores_the_work_of_an_earlier_run() {
        let progress = Progress::default();
        progress.begin("copying");
        progress.set_position(50, 100);
        assert_eq!(line_after_10_s(&progress), "copying: 0 keys, 0 B, 0 B/s, 50 %");
        progress.set_position(60, 100);
        assert!(line_after_10_s(&progress).ends_with("60 %, about 40 s left"));
    }
}
