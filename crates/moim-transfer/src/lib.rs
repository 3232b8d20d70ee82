//! Moves data into and out of a Moim cluster: backup, restore, import and export.
//!
//! The commands use a cluster only through its HTTP API and its Redis port (INV-10). Each one runs
//! as a [`Job`], which shows progress, limits the bandwidth and reacts to Ctrl-C. [`Cluster`] retries
//! their HTTP requests.

pub mod backup;
mod cluster;
mod durable;
mod error;
pub mod export;
pub mod import;
mod job;
mod pieces;
pub mod rows;
pub mod value;

use std::time::{SystemTime, UNIX_EPOCH};

pub use moim_api::words as text;

pub use self::cluster::Cluster;
pub use self::error::{Error, ErrorKind, Result};
pub use self::job::{Interrupt, Job, Progress};

/// This machine's time in Unix milliseconds.
fn now_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
