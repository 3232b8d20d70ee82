//! [`Window`]: how many commands of one connection may be in progress at once.
//!
//! Commands beyond the window wait in the client's socket, where they use no memory of the node and cannot time out. The
//! window follows the latency of the connection's own commands. It is adjusted once per round. A round ends when a whole
//! window of commands has ended, or earlier if a command took far too long. The new size is the number of commands that would
//! end within the target latency at the speed of that round.
//!
//! The target includes the latency of a command that has no queue in front of it. A smaller window cannot shorten that part,
//! so distant replicas or a slow disk do not keep the window small.

use std::time::Duration;

/// The smallest window, in commands.
const SIZE_MIN: usize = 2;

/// The window of a new connection, in commands.
const SIZE_FIRST: usize = 16;

/// How long commands may queue inside the cluster. The commands of other clients wait in the same queues.
const QUEUE_TARGET: Duration = Duration::from_millis(50);

/// One slow round divides the window by this at most, because the cause may be a single stall.
const SHRINK_MAX: usize = 4;

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Window {
    size: usize,
    /// The most commands that were in progress at once in this round.
    peak: usize,
    /// The highest latency in this round.
    slowest: Duration,
    /// The latency without a queue, as far as it is known.
    base: Duration,
    /// Commands that have ended in this round.
    ended: usize,
    /// Commands that started before the last adjustment and have not ended. Their latency says nothing about the new size.
    stale: usize,
}

impl Default for Window {
    fn default() -> Self {
        let (slowest, base) = (Duration::ZERO, Duration::ZERO);
        Self { size: SIZE_FIRST, peak: 0, slowest, base, ended: 0, stale: 0 }
    }
}

impl Window {
    /// Commands that may be in progress at once.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Whether another command may start. `sharing_step` returns the number of commands that may always be in progress, because
    /// they share a step. Shorter steps would make a busy cluster much busier.
    pub(crate) fn has_room(
        &self,
        in_progress: usize,
        sharing_step: impl FnOnce() -> usize,
    ) -> bool {
        in_progress < self.size() || in_progress < sharing_step()
    }

    /// Notes that this many commands are in progress.
    pub(crate) fn note_in_progress(&mut self, commands: usize) {
        self.peak = self.peak.max(commands);
    }

    /// Notes that the oldest command has ended after this long, and that `open` commands remain.
    pub(crate) fn note_ended(&mut self, took: Duration, open: usize) {
        if self.stale > 0 {
            self.stale -= 1;
            return;
        }
        self.slowest = self.slowest.max(took);
        self.ended += 1;
        if self.ended >= self.peak || took > QUEUE_TARGET && took > 2 * self.target() {
            self.adjust();
            self.stale = open;
        }
    }

    fn target(&self) -> Duration {
        QUEUE_TARGET + 2 * self.base
    }

    fn adjust(&mut self) {
        self.ended = 0;
        let (peak, took) = (std::mem::take(&mut self.peak), std::mem::take(&mut self.slowest));
        if peak == 0 {
            // The node took no part in these commands.
            return;
        }
        self.base = if peak <= SIZE_MIN { took } else { self.base.min(took) };
        let target = self.target();
        if took <= target && peak < self.size {
            return;
        }
        let fitting = peak as u128 * target.as_micros() / took.as_micros().max(1);
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
        self.size = fitting.max(peak / SHRINK_MAX).max(SIZE_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client that always fills its window, up to 1,000 commands.
    struct Loader {
        window: Window,
    }

    impl Loader {
        fn new() -> Self {
            Self { window: Window::default() }
        }

        /// Runs rounds against a cluster with a fixed latency and a time for each command. Returns the last round's size.
        fn run(&mut self, rounds: usize, fixed_ms: u64, each_micros: u64) -> usize {
            let mut commands = 0;
            for _ in 0..rounds {
                commands = self.window.size().min(1_000);
                self.round(commands, fixed_ms * 1_000 + commands as u64 * each_micros);
            }
            commands
        }

        fn round(&mut self, commands: usize, micros: u64) {
            let took = Duration::from_micros(micros);
            self.window.note_in_progress(commands);
            for open in (0..commands).rev() {
                self.window.note_ended(took, open);
            }
        }
    }

    #[test]
    fn a_small_window_does_not_divide_a_run() {
        let window = Window { size: SIZE_MIN, ..Window::default() };
        assert!(!window.has_room(SIZE_MIN, || 0));
        assert!(window.has_room(SIZE_FIRST - 1, || SIZE_FIRST));
        assert!(!window.has_room(SIZE_FIRST, || SIZE_FIRST));
    }

    #[test]
    fn a_fast_cluster_opens_the_window_within_two_rounds() {
        assert_eq!(Loader::new().run(3, 1, 10), 1_000);
    }

    #[test]
    fn slow_commands_get_a_window_that_ends_within_the_target() {
        assert_eq!(Loader::new().run(5, 0, 1_000), 50);
        assert_eq!(Loader::new().run(5, 0, 10_000), 5);
    }

    #[test]
    fn the_window_shrinks_when_commands_become_slow() {
        let mut loader = Loader::new();
        loader.run(5, 1, 10);
        assert_eq!(loader.run(5, 0, 5_000), 10);
    }

    #[test]
    fn commands_slower_than_the_target_still_run_but_few_at_once() {
        let size = Loader::new().run(20, 0, 300_000);
        assert!((SIZE_MIN..=4).contains(&size), "{size}");
    }

    #[test]
    fn distant_replicas_do_not_keep_the_window_small() {
        assert_eq!(Loader::new().run(15, 200, 10), 1_000);
    }

    #[test]
    fn the_window_recovers_after_a_stall() {
        let mut loader = Loader::new();
        loader.run(5, 1, 10);
        loader.run(1, 3_000, 10);
        assert_eq!(loader.window.size(), 1_000 / SHRINK_MAX);
        assert_eq!(loader.run(3, 1, 10), 1_000);
    }

    #[test]
    fn a_client_that_sends_one_command_at_a_time_leaves_the_window_as_it_is() {
        let mut loader = Loader::new();
        for micros in [100, 2_000_000, 100] {
            loader.round(1, micros);
            assert_eq!(loader.window.size(), SIZE_FIRST);
        }
    }
}
