//! Copies the source's changes until the operator asks for the cut-over.

use std::time::{Duration, Instant};

use super::Copier;
use super::feed::{Feed, Feeds};
use crate::{Error, Interrupt, Result, text};

/// The pause between two rounds of copying. A key that changes often is copied once in each round.
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// How often the source is asked for its masters and their offsets.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A cut-over ends when the source has had no write for this long.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// How often a cut-over waits for that.
const QUIET_ATTEMPTS_MAX: u32 = 3;

const STOP_WRITERS: &str = "stop its writers, run the same command again, and cut over again";

impl Copier<'_> {
    pub(super) fn follow(&mut self, cut_over: &Interrupt) -> Result<()> {
        let job = &self.import.job;
        job.progress.begin("connecting");
        // The feeds start before the copy, so that each change is in one of the two.
        let feeds = Feeds::start(self.import, &self.source, &self.databases)?;
        self.copy_all()?;
        job.progress.begin("following");
        self.copy_changes(&feeds)?;
        job.progress.note(
            "the first copy is complete, and changes follow; to cut over, stop the source's writers and press Ctrl-C",
        );
        let mut checked = Instant::now();
        while cut_over.sleep(ROUND_PAUSE).is_ok() {
            self.copy_changes(&feeds)?;
            if checked.elapsed() >= CHECK_INTERVAL {
                self.show_lag(&feeds)?;
                self.update_history()?;
                (checked, self.retries) = (Instant::now(), 0);
            }
        }
        self.cut_over(&feeds)
    }

    /// Copies the keys that have changed since the last round. Returns whether clients have written them.
    fn copy_changes(&mut self, feeds: &Feeds) -> Result<bool> {
        let received: Vec<u64> = feeds.iter().map(Feed::received).collect();
        let changes = feeds.take_changes()?;
        if !changes.keys.is_empty() {
            self.copy_keys(changes.keys)?;
        }
        if changes.needs_comparison {
            self.compare()?;
            self.import.job.progress.begin("following");
        }
        if changes.needs_libraries {
            self.copy_libraries()?;
        }
        feeds.iter().zip(received).for_each(|(feed, offset)| feed.set_copied(offset));
        Ok(changes.has_writes)
    }

    /// The end of each feed's replication stream, or `None` for a feed of notifications.
    fn offsets(&mut self, feeds: &Feeds) -> Result<Vec<Option<u64>>> {
        self.source.check_current()?;
        let has_changed = self.source.refresh()?;
        if has_changed || !self.source.masters().iter().eq(feeds.iter().map(|feed| &feed.master)) {
            return Err(Error::unavailable("the source has other masters now"));
        }
        let offset =
            |feed: &Feed| Ok(self.source.offset(&feed.master)?.filter(|_| feed.is_replica()));
        feeds.iter().map(offset).collect()
    }

    fn show_lag(&mut self, feeds: &Feeds) -> Result<()> {
        let offsets = self.offsets(feeds)?.into_iter().zip(feeds.iter());
        let lag: Option<u64> =
            offsets.map(|(end, feed)| Some(end?.saturating_sub(feed.copied()))).sum();
        let status = lag.map(|bytes| format!("{} behind the source", text::bytes(bytes)));
        self.import.job.progress.set_status(status);
        Ok(())
    }

    /// Keeps the saved history recent, so that a later failover is not mistaken for a restart.
    fn update_history(&mut self) -> Result<()> {
        let history = self.read_history()?;
        if !history.continues(&self.history) {
            return Err(Error::unavailable("the source has restarted or was replaced"));
        }
        self.save_history(history)
    }

    /// Copies all changes that the source has made so far. Returns whether clients have caused any.
    fn catch_up(&mut self, feeds: &Feeds) -> Result<bool> {
        let ends = self.offsets(feeds)?;
        let mut has_writes = self.copy_changes(feeds)?;
        while feeds.iter().zip(&ends).any(|(feed, end)| end.is_some_and(|end| feed.copied() < end))
        {
            self.import.job.interrupt.sleep(ROUND_PAUSE)?;
            has_writes |= self.copy_changes(feeds)?;
        }
        Ok(has_writes)
    }

    fn cut_over(&mut self, feeds: &Feeds) -> Result<()> {
        let interrupt = &self.import.job.interrupt;
        self.source.await_master(Instant::now(), interrupt)?;
        self.catch_up(feeds)?;
        for _ in 0..QUIET_ATTEMPTS_MAX {
            interrupt.sleep(QUIET_TIME)?;
            if self.catch_up(feeds)? {
                continue;
            }
            // Notifications can be lost, and have no offset that shows when all have arrived.
            if feeds.iter().any(|feed| !feed.is_replica()) {
                self.compare_until_equal(STOP_WRITERS)?;
                self.copy_libraries()?;
                if self.copy_changes(feeds)? {
                    break;
                }
            }
            return Ok(());
        }
        self.fail_as_stale(
            "clients still write to the source after the cut-over began",
            STOP_WRITERS,
        )
    }
}
