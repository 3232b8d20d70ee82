//! Runs the long computations on paged collections, so that the node serves other clients meanwhile.

use std::sync::Arc;

use moim_core::object::paged::Background;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

/// Runs one job at a time, because each job may load as many pages as a command.
#[derive(Debug, Default)]
pub(super) struct JobQueue(Arc<Mutex<()>>);

impl Background for JobQueue {
    fn spawn(&self, job: Box<dyn FnOnce() + Send>) {
        let Ok(runtime) = Handle::try_current() else { return job() };
        let queue = Arc::clone(&self.0);
        // The runtime has one thread, so this task starts after the node's turn. The lock is fair.
        runtime.spawn(async move {
            let _running = queue.lock().await;
            drop(tokio::task::spawn_blocking(job).await);
        });
    }
}
