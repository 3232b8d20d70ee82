//! Reads all tables slowly, so that damage is found while the other owners are still intact.
//!
//! A scan bypasses the block cache and checks every block. A wrong checksum is damage, and so is an IO error that
//! recurs. The node then salvages its data and refills the rest. The scrub continues from its saved position after
//! that, and after a restart.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use moim_api::document::Scrub;
use moim_runtime::config::NodeConfig;
use moim_runtime::disk::Faults;
use moim_runtime::handle::NodeHandle;
use moim_runtime::metrics::{Metric, count};
use moim_storage::{Engine, Family, PageLimit, StorageError};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::directory::{self, IDENTITY_FILE};
use super::space::SpaceReading;

const FILE: &str = "scrub.json";

/// The size of one step. Each step reads one block of each run again, so it must not be small.
const STEP: PageLimit = PageLimit { entries_max: 4_096, bytes_max: 1 << 20 };

/// No stored key begins with these bytes, so all keys sort before them.
const END: &[u8] = &[0xff; 64];

/// The interval at which an idle scrubber checks for a request.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The interval at which the position is saved.
const SAVE_INTERVAL: Duration = Duration::from_mins(1);

/// A read that returns an IO error is retried this often within `node.disk_timeout_ms`. It then counts as damage.
const RETRIES: u32 = 5;

/// The content of [`FILE`].
#[derive(Clone, Default, Serialize, Deserialize)]
struct Saved {
    scrub: Scrub,
    /// The index of the family that is being read, and its next key.
    position: (usize, Vec<u8>),
    /// Whether another scrub follows, because the tables before the position may be damaged by now.
    #[serde(default)]
    repeats: bool,
}

impl Saved {
    /// An unreadable file only makes the next scrub begin earlier.
    fn read(directory: &Path) -> Self {
        let file = fs::read(directory.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&file).unwrap_or_default()
    }

    /// Ends a scrub that has read the last table.
    fn finish(&mut self, wall_ms: u64) {
        self.position = (0, Vec::new());
        self.scrub.running = std::mem::take(&mut self.repeats);
        if self.scrub.running {
            self.scrub.read_bytes = 0;
        } else {
            self.scrub.finished_ms = Some(wall_ms);
        }
    }

    fn write(&self, directory: &Path) {
        let text = serde_json::to_string(self).expect("the state has only numbers and text");
        if let Err(error) = directory::write(directory, FILE, &text) {
            warn!("failed to save the position of the scrub: {error}");
        }
    }
}

/// Makes the node run a whole scrub when it starts. An unfinished scrub ends first.
pub(super) fn request(directory: &Path) {
    let mut saved = Saved::read(directory);
    if saved.position == (0, Vec::new()) {
        saved.scrub.read_bytes = 0;
    } else {
        saved.repeats = true;
    }
    saved.scrub.running = true;
    saved.write(directory);
}

pub(super) struct Scrubber {
    handle: NodeHandle,
    engine: Arc<dyn Engine>,
    faults: Arc<Faults>,
    space: SpaceReading,
    directory: PathBuf,
    saved: Saved,
}

impl Scrubber {
    /// Loads the saved state.
    pub(super) fn new(
        handle: NodeHandle,
        engine: Arc<dyn Engine>,
        faults: Arc<Faults>,
        space: SpaceReading,
        directory: PathBuf,
    ) -> Self {
        let saved = Saved::read(&directory);
        let scrubber = Self { handle, engine, faults, space, directory, saved };
        scrubber.publish(None);
        scrubber
    }

    /// Runs the scrubs that are due or requested. Ends with the runtime.
    pub(super) async fn run(mut self, node: NodeConfig) {
        let created_ms = created_ms(&self.directory);
        loop {
            sleep(POLL_INTERVAL).await;
            self.saved.scrub = self.handle.shared().scrub.borrow().clone().unwrap_or_default();
            let is_due = node.scrub_interval_ms > 0
                && age_ms(&self.handle, created_ms) >= node.scrub_interval_ms;
            if is_due && !self.saved.scrub.running {
                (self.saved.scrub.running, self.saved.scrub.read_bytes) = (true, 0);
            }
            if self.saved.scrub.running {
                let retry_interval = match node.disk_timeout_ms {
                    0 => SAVE_INTERVAL,
                    ms => Duration::from_millis((ms / RETRIES).into()),
                };
                self.scrub(node.scrub_bytes_per_second, retry_interval).await;
            }
        }
    }

    async fn scrub(&mut self, bytes_per_second: u64, retry_interval: Duration) {
        self.publish(None);
        self.save().await;
        let mut saved_at = Instant::now();
        let mut failures = 0;
        while let Some(&family) = Family::ALL.get(self.saved.position.0) {
            let (engine, from) = (Arc::clone(&self.engine), self.saved.position.1.clone());
            let Ok(read) = spawn_blocking(move || read_step(&*engine, family, &from)).await else {
                return;
            };
            let step = match read {
                Ok(step) => step,
                Err(error) => {
                    failures += 1;
                    self.report(error, failures, retry_interval).await;
                    continue;
                }
            };
            failures = 0;
            self.publish(None);
            self.saved.scrub.read_bytes += step.entry_bytes;
            self.saved.position = match step.next {
                Some(next) => (self.saved.position.0, next),
                None => (self.saved.position.0 + 1, Vec::new()),
            };
            if saved_at.elapsed() >= SAVE_INTERVAL {
                self.save().await;
                saved_at = Instant::now();
            }
            sleep(Duration::from_micros(
                (step.file_bytes * 1_000_000).checked_div(bytes_per_second).unwrap_or(0),
            ))
            .await;
        }
        let bytes = self.saved.scrub.read_bytes;
        self.saved.finish(self.handle.now().wall_ms);
        self.save().await;
        self.publish(None);
        info!(bytes, "the scrub has read all tables");
    }

    /// Reports a read that has failed this often, and waits until it should be retried.
    async fn report(&self, error: StorageError, failures: u32, retry_interval: Duration) {
        let error = match error {
            StorageError::Io(what) if failures > RETRIES => StorageError::Corruption(what),
            error => error,
        };
        // A salvage that finds no room would stop the server.
        if self.space.is_low() {
            self.publish(Some(format!("{error}; the repair waits for free disk space")));
            while self.space.is_low() {
                sleep(POLL_INTERVAL).await;
            }
            return;
        }
        if matches!(error, StorageError::Corruption(_)) {
            self.publish(Some(error.to_string()));
        }
        self.faults.read(&error);
        // The salvage waits for the other members. Frequent reads of a bad sector would slow the disk meanwhile.
        sleep(if failures <= RETRIES { retry_interval } else { SAVE_INTERVAL }).await;
    }

    fn publish(&self, error: Option<String>) {
        self.handle.shared().scrub.replace(Some(Scrub { error, ..self.saved.scrub.clone() }));
    }

    async fn save(&self) {
        let saved = self.saved.clone();
        let directory = self.directory.clone();
        drop(spawn_blocking(move || saved.write(&directory)).await);
    }
}

/// The result of one step.
struct Step {
    /// The key at which the family continues.
    next: Option<Vec<u8>>,
    /// The size of the keys and values, which counts as progress.
    entry_bytes: u64,
    /// The bytes read from files, which count for the rate.
    file_bytes: u64,
}

/// Verifies the next values of a family, and their summaries.
fn read_step(engine: &dyn Engine, family: Family, from: &[u8]) -> Result<Step, StorageError> {
    let page = engine.scan(family, from..END, STEP)?;
    let next = match page.entries.last() {
        Some((last, _)) if page.more => Some([&last[..], &[0]].concat()),
        _ => None,
    };
    let mut file_bytes = page.read_bytes;
    if family == Family::Data {
        file_bytes += engine.check_summaries(from..next.as_deref().unwrap_or(END))?;
    }
    let entry_bytes =
        page.entries.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
    Ok(Step { next, entry_bytes, file_bytes })
}

/// When the node was created, in Unix milliseconds.
pub(super) fn created_ms(directory: &Path) -> u64 {
    let modified = fs::metadata(directory.join(IDENTITY_FILE)).and_then(|file| file.modified());
    let since_epoch = modified.unwrap_or(UNIX_EPOCH).duration_since(UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_secs().saturating_mul(1_000)
}

/// A time far in the future counts as old, so that a wrong clock cannot postpone the next scrub for long.
fn age_ms(handle: &NodeHandle, created_ms: u64) -> u64 {
    let scrub = handle.shared().scrub.borrow();
    scrub
        .as_ref()
        .map_or(0, |scrub| handle.now().wall_ms.abs_diff(scrub.finished_ms.unwrap_or(created_ms)))
}

pub(super) fn metric(handle: &NodeHandle, created_ms: u64) -> Metric {
    Metric::gauge(
        "moim_scrub_age_seconds",
        "Time since the last complete scrub, or since the node was created; 0 without a disk.",
        count(age_ms(handle, created_ms)) / 1_000.0,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_repeats_only_a_scrub_that_has_passed_some_tables() {
        let directory = tempfile::tempdir().unwrap();
        for (key, repeats) in [(vec![], false), (vec![7], true)] {
            Saved { position: (0, key.clone()), ..Saved::default() }.write(directory.path());
            request(directory.path());
            let mut saved = Saved::read(directory.path());
            assert!(saved.scrub.running);
            assert_eq!(saved.position.1, key);
            saved.finish(1);
            assert_eq!(saved.scrub.running, repeats);
            saved.finish(2);
            assert!(!saved.scrub.running);
        }
    }
}
