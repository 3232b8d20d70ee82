//! Moves data into and out of a Moim cluster: backup, restore, import and export.
//!
//! The commands use a cluster only through its HTTP API (INV-10). Each one runs as a [`Job`], which
//! shows progress, limits the bandwidth and reacts to Ctrl-C. [`Cluster`] retries their requests.

pub mod backup;
mod cluster;
mod error;
pub mod export;
pub mod import;
mod job;
pub mod rows;
pub mod value;

pub use moim_api::words as text;

pub use self::cluster::Cluster;
pub use self::error::{Error, ErrorKind, Result};
pub use self::job::{Interrupt, Job, Progress};
