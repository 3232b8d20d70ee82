//! Takes a cut, and renews it while a command reads it.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use moim_api::client::RequestError;

use super::{Cluster, PROBE_TIMEOUT, client_like};
use crate::{Error, Result};

/// The servers keep a cut for six such intervals.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// A cut, and the thread that renews it. That thread ends the cut when the sender is dropped.
#[derive(Debug)]
pub(super) struct Kept {
    id: String,
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Cluster {
    /// The cut that pages and fingerprints read.
    pub(crate) fn cut(&self) -> Option<String> {
        self.cut.lock().as_ref().map(|it| it.id.clone())
    }

    /// Takes a cut, and returns its time in Unix milliseconds.
    pub(crate) fn begin_cut(&self, namespace: Option<&str>) -> Result<u64> {
        let is_too_old =
            |kind: &str| kind.ends_with(":no-such-path") || kind.ends_with(":not-served");
        let cut = self.retry(|client| match client.take_cut(namespace) {
            Err(RequestError::Rejected(problem)) if is_too_old(&problem.kind) => Ok(None),
            other => other.map(Some),
        })?;
        let cut = cut.ok_or_else(|| {
            Error::unavailable(
                "a view of one moment needs feature level 7, so upgrade all servers and run `moim upgrade finish`",
            )
        })?;
        let ((stop, stopped), id, current) =
            (mpsc::channel(), cut.id.clone(), Arc::clone(&self.current));
        let renew = move || {
            let mut keeps = true;
            while keeps {
                keeps = stopped.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout);
                let client = Arc::clone(&current.lock());
                // The next read reports a cut that is lost, and one that was not ended expires.
                drop(client_like(&client, client.address(), PROBE_TIMEOUT).keep_cut(&id, keeps));
            }
        };
        let thread = std::thread::Builder::new().spawn(renew);
        let thread =
            thread.map_err(|error| Error::failed(format!("cannot start a thread: {error}")))?;
        *self.cut.lock() = Some(Kept { id: cut.id, stop, thread });
        Ok(cut.time_ms)
    }

    /// Ends the cut, if there is one.
    pub(crate) fn drop_cut(&self) {
        let kept = self.cut.lock().take();
        if let Some(Kept { stop, thread, .. }) = kept {
            drop(stop);
            drop(thread.join());
        }
    }
}
