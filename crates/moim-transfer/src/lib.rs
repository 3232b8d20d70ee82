//! Moves data into and out of a Moim cluster: backup, restore, import and export.
//!
//! The commands use a cluster only through its HTTP API and its Redis port (INV-10). Each one runs
//! as a [`Job`], which shows progress, limits the bandwidth and reacts to Ctrl-C. [`Cluster`] retries
//! their HTTP requests.

pub mod backup;
mod clock;
mod cluster;
mod durable;
mod error;
pub mod export;
pub mod import;
mod job;
mod moment;
mod pieces;
pub mod rows;
pub mod value;

use self::clock::now_ms;
pub use moim_api::words as text;

pub use self::cluster::Cluster;
pub use self::error::{Error, ErrorKind, Result};
pub use self::job::{Interrupt, Job, Progress};
