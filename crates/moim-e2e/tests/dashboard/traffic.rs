//! Sends commands at a known rate, so that scenarios can compare it with the reported one.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::eventually;
use moim_e2e::redis::{Connection, command};
use parking_lot::Mutex;

/// The servers report the rates of about this time.
const WINDOW: Duration = Duration::from_secs(10);

/// Commands that a client sends together.
pub(crate) struct Pipeline {
    lines: Vec<String>,
    /// The number of its commands that have a key.
    pub(crate) commands: u32,
}

impl Pipeline {
    pub(crate) fn new(lines: impl IntoIterator<Item = String>) -> Self {
        let lines: Vec<_> = lines.into_iter().collect();
        Self { commands: lines.iter().map(|_| 1).sum(), lines }
    }

    /// Adds a command without a key at each end, such as `MULTI` and `EXEC`.
    pub(crate) fn between(mut self, first: &str, last: &str) -> Self {
        self.lines.insert(0, first.to_owned());
        self.lines.push(last.to_owned());
        self
    }

    pub(crate) fn send(&self, connection: &mut Connection) -> Result<()> {
        let encode = |line: &String| command(&line.split(' ').collect::<Vec<_>>());
        connection.send(&self.lines.iter().flat_map(encode).collect::<Vec<_>>())?;
        for line in &self.lines {
            let reply = connection.receive()?;
            ensure!(reply.error().is_none(), "{line}: {reply}");
        }
        Ok(())
    }
}

/// Repeats the pipelines at up to `per_second` commands a second, until `check` accepts the rate that was reached.
pub(crate) fn repeat_until(
    mut connection: Connection,
    pipelines: &[Pipeline],
    per_second: u32,
    check: impl Fn(f64) -> Result<()> + Sync,
) -> Result<()> {
    let sent = Mutex::new(Vec::<(Instant, u32)>::new());
    let began = Instant::now();
    let compare = || {
        // A figure that is too high would pass through the true one while it rises.
        ensure!(began.elapsed() > 2 * WINDOW, "the figures are still rising");
        let recent: u32 =
            sent.lock().iter().filter(|it| it.0.elapsed() < WINDOW).map(|it| it.1).sum();
        check(f64::from(recent) / WINDOW.as_secs_f64())
    };
    thread::scope(|scope| {
        let checker = scope.spawn(|| eventually("the figures match the traffic", compare));
        for pipeline in pipelines.iter().cycle().take_while(|_| !checker.is_finished()) {
            let due = Instant::now() + Duration::from_secs(1) * pipeline.commands / per_second;
            pipeline.send(&mut connection)?;
            sent.lock().push((Instant::now(), pipeline.commands));
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        checker.join().ok().context("the check has panicked")?
    })
}

/// Whether a figure is within 10 % of the true one.
pub(crate) fn is_near(figure: f64, truth: f64) -> bool {
    (figure - truth).abs() <= truth / 10.0
}
