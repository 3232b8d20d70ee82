//! A pool of threads for reads that have to wait for the disk.
//!
//! The thread that became idle last is woken first. The allocator keeps memory for each thread that has used it, about
//! 3 MB for one that lists keys. With this order, few threads hold such memory. An idle thread releases it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use moim_protocol::Input;
use moim_storage::Engine;
use parking_lot::{Mutex, MutexGuard};
use tracing::error;

use super::reads::PASS_BYTES;
use super::{Faults, InjectedLatency, Read};
use crate::inbox::Mailbox;

/// The number of reader threads. They sleep in the kernel, so they may outnumber the cores. A long
/// listing then does not block reads of single keys.
const READERS: usize = 8;

/// How often an idle reader releases the memory of its earlier reads.
const RELEASE_EVERY: Duration = Duration::from_secs(5);

/// The loop's handle to the reader threads. The queue needs no limit, because the node limits its requests and issues
/// one read for each.
pub(super) struct Readers {
    queue: Arc<Mutex<PendingReads>>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct PendingReads {
    reads: VecDeque<Read>,
    /// The sleeping readers, in the order in which they went to sleep.
    idle: Vec<Thread>,
    /// The bytes of the values that were read during this pass of the loop. No read starts beyond [`PASS_BYTES`].
    loaded_bytes: usize,
    closing: bool,
}

/// Receives the readers' errors, and supplies their injected latency.
#[derive(Clone)]
pub(super) struct ReadObserver {
    pub(super) faults: Arc<Faults>,
    pub(super) injected_latency: Arc<InjectedLatency>,
}

impl Readers {
    pub(super) fn start(
        engine: &Arc<dyn Engine>,
        mailbox: &Arc<Mailbox>,
        observer: &ReadObserver,
    ) -> std::io::Result<Self> {
        let queue = Arc::default();
        let mut readers = Self { queue: Arc::clone(&queue), threads: Vec::new() };
        for number in 0..READERS {
            let (engine, mailbox) = (Arc::clone(engine), Arc::clone(mailbox));
            let (observer, queue) = (observer.clone(), Arc::clone(&queue));
            let thread = std::thread::Builder::new()
                .name(format!("moim-read-{number}"))
                .spawn(move || run(&*engine, &mailbox, &observer, &queue))?;
            readers.threads.push(thread);
        }
        Ok(readers)
    }

    pub(super) fn push(&self, read: Read) {
        let mut queue = self.queue.lock();
        queue.reads.push_back(read);
        let idle = queue.idle.pop();
        drop(queue);
        if let Some(reader) = idle {
            reader.unpark();
        }
    }

    /// Wakes the readers that have stopped at the limit of a pass.
    pub(super) fn end_pass(&self) {
        let mut queue = self.queue.lock();
        if std::mem::take(&mut queue.loaded_bytes) >= PASS_BYTES {
            let staying = queue.idle.len().saturating_sub(queue.reads.len());
            queue.idle.drain(staying..).for_each(|reader| reader.unpark());
        }
    }

    #[cfg(test)]
    pub(super) fn are_idle(&self) -> bool {
        self.queue.lock().idle.len() == READERS
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.closing = true;
        queue.reads.clear();
        drop(queue);
        for thread in self.threads.drain(..) {
            thread.thread().unpark();
            if thread.join().is_err() {
                error!("a reader had died");
            }
        }
    }
}

/// Waits for a read; `None` when the disk closes.
fn next(queue: &Mutex<PendingReads>) -> Option<Read> {
    let mut queue = queue.lock();
    loop {
        if queue.closing {
            return None;
        }
        if queue.loaded_bytes < PASS_BYTES
            && let Some(read) = queue.reads.pop_front()
        {
            return Some(read);
        }
        let own = std::thread::current();
        queue.idle.push(own.clone());
        // The loop removes a reader from the list when it has work for it.
        let is_idle = |queue: &PendingReads| {
            !queue.closing && queue.idle.iter().any(|idle| idle.id() == own.id())
        };
        while is_idle(&queue) {
            MutexGuard::unlocked(&mut queue, || std::thread::park_timeout(RELEASE_EVERY));
            if is_idle(&queue) {
                MutexGuard::unlocked(&mut queue, moim_alloc::release_thread_pages);
            }
        }
    }
}

fn run(
    engine: &dyn Engine,
    mailbox: &Mailbox,
    observer: &ReadObserver,
    queue: &Mutex<PendingReads>,
) {
    let _guard = PanicGuard(mailbox);
    while let Some(read) = next(queue) {
        observer.injected_latency.before_read();
        let input = read.run(engine, &observer.faults);
        // The count comes first, because the input causes the pass that resets it.
        if let Input::Loaded(_, Ok(Some(value))) = &input {
            queue.lock().loaded_bytes += value.len();
        }
        mailbox.push(input);
    }
}

/// Stops the node if a reader panics. Otherwise its request would get no answer, and the node would soon have no
/// readers.
struct PanicGuard<'a>(&'a Mailbox);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.push(Input::DiskFailed("the storage engine panicked in a read".to_owned()));
        }
    }
}
