//! Handles a limit on the size of files (`ulimit -f`).
//!
//! By default the kernel kills a process that exceeds the limit with `SIGXFSZ`, and nothing is logged. With a handler
//! for that signal, the write fails with `EFBIG` instead, and the storage engine reports the cause and the remedy.

use std::io;

use rustix::process::{Resource, Signal, getrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tracing::warn;

/// If this process has a file size limit, logs a warning and turns the signal into an error.
pub(super) fn handle_limit() {
    let Some(limit_bytes) = getrlimit(Resource::Fsize).current else { return };
    // First, because the log may be a file that has reached the limit.
    if let Err(error) = catch_signal() {
        warn!(%error, "cannot catch SIGXFSZ: a file that reaches the size limit will kill this server");
    }
    warn!(
        "this process may write files of at most {limit_bytes} bytes, and the node stops serving if a log segment or \
         table needs more. Remove the limit (ulimit -f unlimited, or LimitFSIZE=infinity in systemd)"
    );
}

/// Tokio's handler stays installed after the stream and its runtime are dropped.
fn catch_signal() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).map(drop)
}
