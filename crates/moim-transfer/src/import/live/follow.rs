//! Copies the source's changes until the operator asks for the cut-over.

use std::time::{Duration, Instant};

use super::Copier;
use super::feed::{Feed, Feeds};
use crate::{Error, Interrupt, Result, text};

/// The pause between two rounds of copying. A key that changes often is copied once in each round.
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// How often the source is asked for its masters and their offsets.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long the source is watched after the cut-over, to see whether clients still write to it.
const QUIET_TIME: Duration = Duration::from_millis(500);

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
                (checked, self.retries) = (Instant::now(), 0);
            }
        }
        self.cut_over(&feeds)
    }

    /// Copies the keys that have changed since the last round.
    fn copy_changes(&mut self, feeds: &Feeds) -> Result<()> {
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
        Ok(())
    }

    /// The end of each feed's replication stream, or `None` for a feed of notifications.
    fn offsets(&mut self, feeds: &Feeds) -> Result<Vec<Option<u64>>> {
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

    fn cut_over(&mut self, feeds: &Feeds) -> Result<()> {
        let job = &self.import.job;

        let ends = self.offsets(feeds)?;
        while feeds.iter().zip(&ends).any(|(feed, end)| end.is_some_and(|end| feed.copied() < end))
        {
            job.interrupt.sleep(ROUND_PAUSE)?;
            self.copy_changes(feeds)?;
        }
        // Notifications can be lost, and have no offset that shows when all have arrived.
        if ends.contains(&None) {
            job.interrupt.sleep(QUIET_TIME)?;
            self.copy_changes(feeds)?;
            self.compare()?;
            self.copy_libraries()?;
        }
        job.interrupt.sleep(QUIET_TIME)?;
        if feeds.has_writes() {
            job.progress.note(
                "warning: clients wrote to the source after the cut-over began, and those writes are not in Moim",
            );
        }
        Ok(())
    }
}
