//! Keeps the data directory's feature level ahead of the data that the node writes.

use moim_protocol::membership::FeatureLevel;
use tracing::error;

use crate::disk::Disk;
use crate::log_limit::LogLimit;

/// After a failure to mark the data directory, the next attempt waits so long, in milliseconds.
const MARK_RETRY_MS: u64 = 10_000;

/// Marks the data directory with a feature level, before the disk gets anything that older versions cannot read.
pub struct LevelMark {
    /// Writes the mark durably. It blocks the loop, once for each level.
    write: Box<dyn Fn(FeatureLevel) -> Result<(), String>>,
    written: Option<FeatureLevel>,
    retry_mono_ms: u64,
    log: LogLimit,
}

impl LevelMark {
    /// Creates a mark from a function that writes a level durably.
    pub fn new(write: impl Fn(FeatureLevel) -> Result<(), String> + 'static) -> Self {
        Self { write: Box::new(write), written: None, retry_mono_ms: 0, log: LogLimit::default() }
    }

    /// A failure does not stop the node: an older version still refuses to start, because it cannot read the cluster record.
    pub(crate) fn raise(&mut self, level: FeatureLevel, mono_ms: u64, disk: &Disk) {
        if self.written == Some(level) || mono_ms < self.retry_mono_ms {
            return;
        }
        match (self.write)(level) {
            Ok(()) => {
                self.written = Some(level);
                if level >= FeatureLevel::SEVEN {
                    disk.allow_patches();
                }
                disk.allow_summaries();
                disk.allow_excerpts();
            }
            Err(why) => {
                if self.log.admits("mark", &why) {
                    error!(
                        "failed to mark the data directory with feature level {level}; retrying: {why}"
                    );
                }
                self.retry_mono_ms = mono_ms + MARK_RETRY_MS;
            }
        }
    }
}

impl std::fmt::Debug for LevelMark {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.written.fmt(f)
    }
}
