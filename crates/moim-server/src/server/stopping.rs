//! Stops all nodes of a server together, when the server is told to stop or when one of its nodes
//! ends.

use std::sync::Arc;

use tokio::sync::watch;

/// How a server is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Clients are parted from, for `node.stop_linger_ms`; requests in progress may end, for `node.stop_timeout_ms`.
    Gently,
    /// Stops at once, as if the process had been killed, but syncs the committed batches.
    AtOnce,
}

/// Whether and how all nodes of the server are to end.
#[derive(Clone, Debug)]
pub(super) struct Stopping(Arc<watch::Sender<Option<Stop>>>);

impl Stopping {
    pub(super) fn new() -> Self {
        Self(Arc::new(watch::channel(None).0))
    }

    /// All are to end so; the first word counts.
    pub(super) fn tell(&self, how: Stop) {
        self.0.send_if_modified(|told| {
            let first = told.is_none();
            told.get_or_insert(how);
            first
        });
    }

    /// Waits until they are told to.
    pub(super) async fn told(self) -> Stop {
        let mut heard = self.0.subscribe();
        loop {
            let told = *heard.borrow_and_update();
            match told {
                Some(how) => return how,
                // The sender is held here, so there is one.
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
