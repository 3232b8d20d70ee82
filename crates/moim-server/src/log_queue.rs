//! Passes log lines to a thread that writes them, so that a stalled reader of the log cannot stop the server.
//!
//! The caller waits briefly for its line, so a healthy log has the line before a client or a crash can follow it.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Lines are dropped while this many bytes wait.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// The longest wait for a line.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// In the long run, callers wait for at most this part of the time.
const WAIT_PART: u32 = 100;

#[derive(Debug, Default)]
pub(super) struct LogQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    queued: Vec<u8>,
    /// Whether any line is queued or being written.
    is_busy: bool,
    dropped_lines: u64,
    /// Each wait moves this time on by [`WAIT_PART`] times its duration.
    charged_until: Option<Instant>,
}

impl LogQueue {
    /// Starts the thread, which runs until the process exits.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::<Self>::default();
        let shared = Arc::clone(&queue);
        std::thread::Builder::new()
            .name("moim-log".to_owned())
            .spawn(move || shared.run(output))?;
        Ok(queue)
    }

    fn run(&self, mut output: impl Write) -> ! {
        let mut reported_lines = 0;
        loop {
            let mut state = self.state.lock();
            while state.queued.is_empty() {
                state.is_busy = false;
                self.changed.notify_all();
                self.changed.wait(&mut state);
            }
            let lines = std::mem::take(&mut state.queued);
            let dropped = state.dropped_lines - reported_lines;
            drop(state);
            // A failure of the log cannot be reported anywhere.
            output.write_all(&lines).ok();
            if dropped > 0 {
                reported_lines += dropped;
                tracing::warn!(
                    dropped,
                    "log lines were dropped, because standard error was blocked"
                );
            }
        }
    }

    pub(super) fn dropped_lines(&self) -> u64 {
        self.state.lock().dropped_lines
    }

    /// Waits until all lines are written. Returns false after the timeout.
    pub(super) fn drain(&self, timeout: Duration) -> bool {
        !self
            .changed
            .wait_while_for(&mut self.state.lock(), |state| state.is_busy, timeout)
            .timed_out()
    }

    fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if state.queued.len() >= QUEUED_BYTES_MAX {
            state.dropped_lines += 1;
            return;
        }
        state.queued.extend_from_slice(line);
        if std::mem::replace(&mut state.is_busy, true) {
            return;
        }
        self.changed.notify_all();
        let now = Instant::now();
        let charged_until = state.charged_until.map_or(now, |until| until.max(now));
        if charged_until < now + WAIT_MAX * WAIT_PART {
            self.changed.wait_while_for(&mut state, |state| state.is_busy, WAIT_MAX);
            state.charged_until = Some(charged_until + now.elapsed().min(WAIT_MAX) * WAIT_PART);
        }
    }
}

/// Each write is one whole line.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn each_line_for_a_full_pipe_is_written_later_or_counted() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(writer).unwrap();
        for _ in 0..5_000 {
            queue.push(&[b'x'; 1_000]);
        }
        assert!(queue.dropped_lines() > 0 && !queue.drain(Duration::ZERO));
        let kept_bytes = (5_000 - queue.dropped_lines()) * 1_000;
        io::copy(&mut (&reader).take(kept_bytes), &mut io::sink()).unwrap();
        assert!(queue.drain(Duration::from_mins(1)));
    }
}
