//! `moim import`: copies keys from a file or from a running Redis into a cluster.
//!
//! A source turns its keys into entries, and the writer sends them to a [`Target`] in batches. An entry replaces its
//! whole key, so it is safe to write it again after a timeout or an interruption.
//!
//! To follow a Redis, the import takes only the names of changed keys from the replication stream.
//! It then copies those keys again.
//!
//! | module | contents |
//! |---|---|
//! | [`file`](mod@file) | RDB, JSON Lines and CSV files |
//! | [`live`] | a running Redis or Valkey |
//! | `entry` | one key on its way to the cluster |
//! | `large`, `packed` | a collection that does not fit into memory |
//! | `writer`, `target` | batches, and the cluster that takes them |
//! | `compare` | the keys that differ between a source and the cluster |
//! | `report` | the counts of an import, and the keys that it left out |
//! | `state`, `sorter` | the files that let an import resume, and keep its memory constant |

mod compare;
mod digest;
pub(crate) mod entry;
pub mod file;
mod large;
pub mod live;
mod packed;
mod report;
pub(crate) mod sorter;
pub(crate) mod state;
mod target;
#[cfg(test)]
mod testing;
mod writer;

use std::path::PathBuf;
use std::sync::Arc;

pub use self::report::{Example, Omissions, Report};
pub use self::target::Target;
use crate::text::visible;
use crate::{Error, ErrorKind, Job, Result, now_ms};

/// The settings that imports from all sources share.
#[derive(Clone)]
pub struct Import {
    /// The cluster.
    pub target: Arc<dyn Target>,
    /// Progress, the bandwidth limit and Ctrl-C.
    pub job: Job,
    /// The namespace for all keys. Without it, each key goes to the namespace that its source names.
    pub namespace: Option<String>,
    /// The directory for temporary files and for the progress of unfinished imports.
    pub state_directory: PathBuf,
    /// Whether to discard the progress of an unfinished import.
    pub restart: bool,
}

/// Fails unless the namespace is among those that exist.
fn check_exists(namespace: &str, existing: &[String]) -> Result<()> {
    if existing.iter().any(|name| name == namespace) {
        return Ok(());
    }
    Err(Error::failed(format!(
        "the cluster has no namespace \"{}\"; create it with `moim namespace create`, or choose another with -n",
        visible(namespace.as_bytes())
    )))
}

/// Says how to resume, unless the same command would meet the same error.
pub(crate) fn with_resume_remedy(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Unavailable | ErrorKind::Gone | ErrorKind::Interrupted => {
            error.with_remedy("run the same command again to resume")
        }
        ErrorKind::Failed | ErrorKind::Usage => error,
    }
}
