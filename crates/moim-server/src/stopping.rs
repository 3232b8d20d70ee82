//! Stops all nodes of a server together, when the server is told to stop or when one of its nodes
//! ends.

use std::sync::Arc;

use tokio::sync::watch;

use super::notice::StopNotice;

/// How a server stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Serves for up to `node.stop_notice_ms`, disconnects clients within `node.stop_linger_ms`,
    /// and gives running requests `node.stop_timeout_ms` to finish.
    Gently,
    /// Stops at once, as if the process had been killed, but syncs the committed batches.
    AtOnce,
}

/// The stop signal that all nodes of a server share.
#[derive(Clone, Debug)]
pub(super) struct Stopping {
    signal: Arc<watch::Sender<Option<Stop>>>,
    /// It has a receiver for each node whose clients can still run commands.
    serving: watch::Sender<()>,
    pub(super) notice: StopNotice,
}

impl Stopping {
    pub(super) fn new(notice: StopNotice) -> Self {
        Self { signal: Arc::new(watch::channel(None).0), serving: watch::channel(()).0, notice }
    }

    /// Counts a node as serving clients, until the result is dropped.
    pub(super) fn serve(&self) -> watch::Receiver<()> {
        self.serving.subscribe()
    }

    /// Waits until no node serves clients.
    pub(super) async fn served(&self) {
        self.serving.closed().await;
    }

    /// Tells all nodes to stop without further notice. Only the first call has an effect.
    pub(super) fn tell(&self, how: Stop) {
        self.notice.end();
        self.signal.send_if_modified(|told| {
            let first = told.is_none();
            told.get_or_insert(how);
            first
        });
    }

    /// Waits for the stop signal.
    pub(super) async fn told(self) -> Stop {
        let mut heard = self.signal.subscribe();
        loop {
            let told = *heard.borrow_and_update();
            match told {
                Some(how) => return how,
                // This cannot fail, because `self` holds the sender.
                None => drop(heard.changed().await),
            }
        }
    }
}

/// Stops all other nodes when a node's thread ends for any reason.
pub(super) struct StopGuard<'server>(pub(super) &'server Stopping);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.tell(Stop::Gently);
    }
}
