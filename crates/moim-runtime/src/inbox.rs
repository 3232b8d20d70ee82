//! The queue of inputs for the node's next turn.
//!
//! Inputs from the node's own thread go into a plain vector. Inputs from the disk's threads and from
//! other nodes of this server go into a locked mailbox. The first input wakes the turn task.
//!
//! The queue needs no limit of its own. A connection submits the commands of one read and then waits,
//! the disk only answers requests, and the node rejects requests beyond `operations_max`. While the
//! loop is busy, further requests wait in the kernel's socket buffers. `Inbox::waited` returns how
//! long.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use moim_protocol::Input;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Inputs for one node.
#[derive(Debug, Default)]
pub struct Inbox {
    local: RefCell<Vec<Input>>,
    woken: Cell<bool>,
    /// The turn task's waker. The mailbox has another copy.
    waker: RefCell<Option<Waker>>,
    /// Whether the last pass has left work for the next one.
    is_pass_requested: Cell<bool>,
    mailbox: Arc<Mailbox>,
    /// The number of client connections that had input since the last pass.
    heard: Cell<usize>,
    /// When the first input of this pass arrived, and that of the previous pass.
    began: Cell<Option<Instant>>,
    began_before: Cell<Option<Instant>>,
    /// When the last pass ended.
    ended: Cell<Option<Instant>>,
}

/// If the first input arrives sooner than this after the last pass, it was already waiting.
const IDLE: Duration = Duration::from_micros(500);

/// The side of an [`Inbox`] that other threads may use.
#[derive(Debug, Default)]
pub struct Mailbox {
    letters: Mutex<Letters>,
    /// Whether another thread has added input or asked for a pass. It changes under the lock, and
    /// lets most passes avoid that lock.
    has_letters: AtomicBool,
    /// Whether the turn task waits for input. Waking a running task would cut its next yield short.
    is_awaited: AtomicBool,
}

/// The inputs from other threads.
#[derive(Debug, Default)]
struct Letters {
    inputs: Vec<Input>,
    /// The approximate size of the peer messages among them. The requests to the disk bound its
    /// inputs.
    message_bytes: usize,
    /// When the first of those messages came.
    since: Option<Instant>,
    waker: Option<Waker>,
}

impl Inbox {
    /// Adds one input from the node's own thread.
    pub(crate) fn push(&self, input: Input) {
        self.local.borrow_mut().push(input);
        self.wake();
    }

    /// Adds several inputs from the node's own thread, and wakes the loop once.
    pub(crate) fn append(&self, inputs: &mut Vec<Input>) {
        if !inputs.is_empty() {
            self.local.borrow_mut().append(inputs);
            self.wake();
        }
    }

    /// Records that a client connection had input.
    pub fn hear(&self) {
        self.heard.set(self.heard.get() + 1);
    }

    /// Returns the number of connections that had input, and resets it.
    pub(crate) fn take_heard(&self) -> usize {
        self.heard.take()
    }

    /// Asks for a turn although nothing has arrived.
    pub(crate) fn wake(&self) {
        if !self.woken.replace(true) {
            self.began.set(Some(Instant::now()));
            if self.mailbox.is_awaited.swap(false, Ordering::SeqCst)
                && let Some(waker) = &*self.waker.borrow()
            {
                waker.wake_by_ref();
            }
        }
    }

    /// Asks for another pass after the current one.
    pub(crate) fn request_pass(&self) {
        self.is_pass_requested.set(true);
    }

    /// Returns how long this pass's oldest input may have waited. Connections are not read during a
    /// pass. Unless the loop has been idle, an input may be as old as the first input of the
    /// previous pass.
    pub(crate) fn waited(&self, now: Instant) -> Duration {
        let since =
            if self.mailbox.has_letters() { self.mailbox.letters.lock().since } else { None };
        let posted = since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        let Some(began) = self.began.get() else { return posted };
        let rested = self.ended.get().is_none_or(|ended| began.duration_since(ended) > IDLE);
        let since = if rested { began } else { self.began_before.get().unwrap_or(began) };
        now.duration_since(since).max(posted)
    }

    /// Moves all waiting inputs to the end of `inputs`.
    pub(crate) fn take(&self, inputs: &mut Vec<Input>) {
        inputs.append(&mut self.local.borrow_mut());
        if !self.mailbox.has_letters() {
            return;
        }
        let mut letters = self.mailbox.letters.lock();
        inputs.append(&mut letters.inputs);
        letters.message_bytes = 0;
        letters.since = None;
        self.mailbox.has_letters.store(false, Ordering::SeqCst);
    }

    /// Whether no input from this thread is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.local.borrow().is_empty()
    }

    /// Ends a pass of the loop, and leaves the remaining inputs to the next one. During a pass,
    /// inputs do not wake the turn, because it is already running.
    pub(crate) fn end_pass(&self) {
        self.ended.set(Some(Instant::now()));
        self.began_before.set(self.began.take());
        self.woken.set(false);
        if self.is_pass_requested.take() || !self.is_empty() {
            self.wake();
        }
    }

    /// Whether the last pass has left work, or input from any thread arrived during it.
    pub(crate) fn has_more(&self) -> bool {
        self.woken.get() || self.mailbox.has_letters()
    }

    /// Waits for input.
    pub(crate) fn poll_input(&self, context: &Context<'_>) -> Poll<()> {
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|it| it.will_wake(context.waker())) {
            *waker = Some(context.waker().clone());
            self.mailbox.letters.lock().waker.clone_from(&waker);
        }
        if !self.has_more() {
            self.mailbox.is_awaited.store(true, Ordering::SeqCst);
        }
        // Another thread may have added input before it could see the flag.
        if self.has_more() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Begins a pass of the loop.
    pub(crate) fn begin_pass(&self) {
        self.mailbox.is_awaited.store(false, Ordering::Relaxed);
        self.woken.set(true);
    }

    /// For other threads.
    pub(crate) fn mailbox(&self) -> Arc<Mailbox> {
        Arc::clone(&self.mailbox)
    }
}

impl Mailbox {
    fn has_letters(&self) -> bool {
        self.has_letters.load(Ordering::SeqCst)
    }

    /// Changes the letters, and asks for a pass.
    fn post<T>(&self, change: impl FnOnce(&mut Letters) -> T) -> T {
        let mut letters = self.letters.lock();
        let result = change(&mut letters);
        self.has_letters.store(true, Ordering::SeqCst);
        if self.is_awaited.swap(false, Ordering::SeqCst)
            && let Some(waker) = letters.waker.clone()
        {
            drop(letters);
            waker.wake();
        }
        result
    }

    /// Asks for a pass from any thread.
    pub(crate) fn wake(&self) {
        self.post(|_| ());
    }

    /// Adds one input from any thread.
    pub(crate) fn push(&self, input: Input) {
        self.post(|letters| letters.inputs.push(input));
    }

    /// Queues messages of `bytes` bytes from another node of this process, with one wake-up.
    /// Returns the size of all queued messages, which the sender limits.
    pub(crate) fn deliver(&self, messages: &mut Vec<Input>, bytes: usize) -> usize {
        self.post(|letters| {
            letters.inputs.append(messages);
            letters.message_bytes += bytes;
            letters.since.get_or_insert_with(Instant::now);
            letters.message_bytes
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    use super::*;

    #[test]
    fn an_input_that_a_pass_has_taken_starts_no_further_pass() {
        let inbox = Inbox::default();
        let context = Context::from_waker(Waker::noop());
        inbox.mailbox.push(Input::Queued(0));
        inbox.take(&mut Vec::new());
        inbox.end_pass();
        assert!(inbox.poll_input(&context).is_pending());
        inbox.mailbox.wake();
        assert!(inbox.poll_input(&context).is_ready());
    }

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn inputs_wake_a_waiting_task_once_and_a_running_task_never() {
        let inbox = Inbox::default();
        let wakes = Arc::<Wakes>::default();
        let waker = Waker::from(Arc::clone(&wakes));
        let local = || inbox.push(Input::Queued(0));
        let remote = || inbox.mailbox.push(Input::Queued(0));
        for push in [&local as &dyn Fn(), &remote] {
            for is_running in [false, true] {
                assert!(inbox.poll_input(&Context::from_waker(&waker)).is_pending());
                if is_running {
                    inbox.begin_pass();
                }
                push();
                push();
                assert_eq!(wakes.0.swap(0, Ordering::Relaxed), usize::from(!is_running));
                let mut inputs = Vec::new();
                inbox.take(&mut inputs);
                assert_eq!(inputs.len(), 2);
                inbox.end_pass();
            }
        }
    }
}
