//! Ends a process that was told to stop, but whose threads wait for a hung disk. The next start recovers as after a crash.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tracing::{error, warn};

use super::calls::TICK;

/// How long a shutdown waits for a disk that already counts as hung.
const GRACE: Duration = Duration::from_secs(5);

/// The number of this process's nodes whose disks hang.
pub(super) static HANGING_DISKS: AtomicUsize = AtomicUsize::new(0);

/// From now on, the process exits with code 1 if a disk keeps hanging. Call this when the process is told to stop.
pub fn limit_shutdown() {
    spawn(|| Ok(()));
}

/// Like [`limit_shutdown`], from the next SIGTERM or SIGINT on. The node's own thread may be blocked by then.
pub(crate) fn limit_shutdown_after_signal() {
    spawn(|| {
        tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(async {
            let mut terminate = signal(SignalKind::terminate())?;
            let mut interrupt = signal(SignalKind::interrupt())?;
            tokio::select! {
                _ = terminate.recv() => Ok(()),
                _ = interrupt.recv() => Ok(()),
            }
        })
    });
}

fn spawn(await_stop: fn() -> std::io::Result<()>) {
    let spawned = super::spawn("moim-stop", move || {
        if let Err(error) = await_stop() {
            return warn!("a hung disk can block this server's shutdown: {error}");
        }
        let mut waited = Duration::ZERO;
        while waited < GRACE {
            std::thread::sleep(TICK);
            let is_hanging = HANGING_DISKS.load(Ordering::Relaxed) > 0;
            waited = if is_hanging { waited + TICK } else { Duration::ZERO };
        }
        error!("exiting without closing the data, because the disk hangs");
        crate::flush_log();
        std::process::exit(1);
    });
    if let Err(error) = spawned {
        warn!("a hung disk can block this server's shutdown: {error}");
    }
}
