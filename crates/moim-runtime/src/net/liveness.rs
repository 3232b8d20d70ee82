//! [`Liveness`]: whether the client of a connection still waits for its replies.
//!
//! A client that closes its side of the connection is normally still served. After an interruption,
//! the close means that the client may have given up and written newer values elsewhere. The server
//! then runs none of its requests. A long wait for a reply counts as an interruption too (`reply_wait`).
//!
//! Each request to the node remembers the liveness of the client that caused it. The task of a
//! connection names that client with [`on_behalf_of`], so no handler has to pass it on.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Waker;
use std::time::Instant;

use super::reply_wait::ReplyWait;

/// The explanation for a client whose request is rejected because the client has left.
pub const ABANDONED: &str = "the server was interrupted, and the client closed its side of the \
    connection meanwhile; the request was not executed, send it again";

thread_local! {
    static CURRENT: RefCell<Option<Rc<Liveness>>> = const { RefCell::new(None) };
}

/// The part of a connection that its requests share.
#[derive(Debug, Default)]
pub struct Liveness {
    /// The number of stalls after which the client was found present. `None` asks for a new check.
    pub(super) confirmed_stalls: Cell<Option<u64>>,
    pub(super) has_left: Cell<bool>,
    /// Whether the connection has been dropped, so that no check can follow.
    pub(super) is_closed: Cell<bool>,
    pub(super) reply_wait: ReplyWait,
    waker: RefCell<Option<Waker>>,
}

/// The server's knowledge about a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientState {
    /// The client's requests may run.
    Present,
    /// The connection must be checked first.
    Unknown,
    /// The client has left during an interruption.
    Left,
}

impl Liveness {
    /// The client's state, given how often this thread has stalled.
    #[inline]
    pub(crate) fn state(&self, stalls: u64) -> ClientState {
        if self.has_left.get() {
            ClientState::Left
        } else if self.confirmed_stalls.get() == Some(stalls) && !self.reply_wait.needs_check() {
            ClientState::Present
        } else if self.is_closed.get() {
            ClientState::Left
        } else {
            ClientState::Unknown
        }
    }

    /// Records that a request of this client has been in progress from `since` until `now`.
    #[cold]
    pub(crate) fn note_slow_request(&self, since: Instant, now: Instant) {
        self.reply_wait.note_request(since, now);
        if self.is_closed.get() {
            self.check_reply_wait(|| true);
        } else if self.reply_wait.needs_check() {
            self.request_check();
        }
    }

    /// Finds out whether the client has given up during a slow request, if that is in question.
    #[inline]
    pub(super) fn check_reply_wait(&self, is_closed: impl FnOnce() -> bool) {
        if self.reply_wait.needs_check() && self.reply_wait.check(is_closed()) {
            self.has_left.set(true);
        }
    }

    /// Wakes the connection's task, which then checks the connection.
    pub(crate) fn request_check(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    #[inline]
    pub(super) fn register(&self, waker: &Waker) {
        let mut kept = self.waker.borrow_mut();
        if !kept.as_ref().is_some_and(|kept| kept.will_wake(waker)) {
            *kept = Some(waker.clone());
        }
    }
}

/// Runs `work`, and attributes the requests that it submits to this client.
#[inline]
pub fn on_behalf_of<T>(client: Option<Rc<Liveness>>, work: impl FnOnce() -> T) -> T {
    let outer = CURRENT.replace(client);
    let result = work();
    CURRENT.set(outer);
    result
}

/// Lets a task that is about to be spawned work for the same client as its caller.
pub fn for_current_client<F: Future>(task: F) -> impl Future<Output = F::Output> {
    let client = current();
    async move {
        let mut task = pin!(task);
        poll_fn(|context| on_behalf_of(client.clone(), || task.as_mut().poll(context))).await
    }
}

/// The client for which this thread works now.
#[inline]
pub(crate) fn current() -> Option<Rc<Liveness>> {
    CURRENT.with_borrow(Clone::clone)
}

/// Whether the client for which this thread works has left during an interruption.
#[inline]
pub fn has_left() -> bool {
    CURRENT.with_borrow(|client| client.as_ref().is_some_and(|it| it.has_left.get()))
}
