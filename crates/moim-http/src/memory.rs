//! Limits the memory of the large values in all requests and responses.
//!
//! A request that finds no room waits. If all of them waited, none would finish, so one request at a time may exceed the limit.
//! While a request waits, the clients that hold memory and have stalled are disconnected.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{Either, Full};
use tokio::time::{Instant, sleep};

use super::problem::{Kind, Refusal};
use super::reply::HttpReply;

/// A request with at most this many bytes never waits.
pub(super) const SMALL_BYTES: u64 = 64 << 10;

/// The interval at which a waiting request looks for room.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a client that holds memory may stall while other requests wait for it.
pub(super) const STALLED: Duration = Duration::from_secs(1);

/// Marks a large response that the server may abandon, because its request has changed nothing. It holds the size.
#[derive(Clone, Copy)]
pub(super) struct Reclaimable(pub(super) u64);

/// The memory that all requests share. Only the node's thread uses it, but a response's body must be `Send`.
pub(super) struct Budget {
    bytes_max: u64,
    patience: Duration,
    bytes: AtomicU64,
    is_exceeded: AtomicBool,
    line: Mutex<Line>,
}

/// The requests that wait for memory.
#[derive(Default)]
struct Line {
    /// Each request holds a reference. The newest is last.
    waiters: Vec<Weak<()>>,
    /// Until then only the newest request gets memory. The older ones have probably stalled like the client that has just gone.
    newest_first_until: Option<Instant>,
}

/// One request's part of the budget. Dropping it frees that part.
pub(super) struct Share {
    budget: Arc<Budget>,
    bytes: AtomicU64,
    may_exceed: AtomicBool,
    deadline: Instant,
}

impl Budget {
    /// Creates a budget for which a request waits no longer than `patience`.
    pub(super) fn new(bytes_max: u64, patience: Duration) -> Arc<Self> {
        let (bytes, is_exceeded, line) = Default::default();
        Arc::new(Self { bytes_max, patience, bytes, is_exceeded, line })
    }

    /// Returns the line, whose last request still waits.
    fn line(&self) -> MutexGuard<'_, Line> {
        let mut line = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        while line.waiters.pop_if(|it| it.strong_count() == 0).is_some() {}
        line
    }

    /// Returns whether a stalled client must give up its memory, because a request waits for it.
    pub(super) fn reclaims(&self) -> bool {
        let mut line = self.line();
        let is_wanted = !line.waiters.is_empty();
        if is_wanted {
            line.newest_first_until = Some(Instant::now() + 10 * POLL_INTERVAL);
        }
        is_wanted
    }

    fn is_turn_of(&self, waiter: &Weak<()>) -> bool {
        let line = self.line();
        line.newest_first_until.is_none_or(|until| until <= Instant::now())
            || line.waiters.last().is_some_and(|newest| newest.ptr_eq(waiter))
    }

    pub(super) fn share(self: &Arc<Self>) -> Arc<Share> {
        let deadline = Instant::now() + self.patience;
        Arc::new(Share {
            budget: Arc::clone(self),
            bytes: 0.into(),
            may_exceed: false.into(),
            deadline,
        })
    }
}

impl Share {
    /// Adds bytes if there is room for them. Returns whether it did.
    pub(super) fn try_grow(&self, bytes: u64) -> bool {
        if self.may_exceed.load(Relaxed) {
            return true;
        }
        let budget = &self.budget;
        if self.bytes.load(Relaxed) + bytes <= SMALL_BYTES
            || budget.bytes.load(Relaxed) + bytes <= budget.bytes_max
        {
            self.bytes.fetch_add(bytes, Relaxed);
            budget.bytes.fetch_add(bytes, Relaxed);
            return true;
        }
        if budget.is_exceeded.swap(true, Relaxed) {
            return false;
        }
        // One slow client must not hold both the exception and the budget.
        budget.bytes.fetch_sub(self.bytes.swap(0, Relaxed), Relaxed);
        self.may_exceed.store(true, Relaxed);
        true
    }

    /// Adds bytes as soon as there is room for them.
    pub(super) async fn grow(&self, bytes: u64) -> Result<(), Refusal> {
        if self.try_grow(bytes) {
            return Ok(());
        }
        let place = Arc::new(());
        let waiter = Arc::downgrade(&place);
        self.budget.line().waiters.retain(|it| it.strong_count() > 0);
        self.budget.line().waiters.push(waiter.clone());
        while !(self.budget.is_turn_of(&waiter) && self.try_grow(bytes)) {
            if Instant::now() >= self.deadline {
                let mut problem = Kind::Overloaded.because(format!(
                    "the values of other requests fill their limit of {} bytes; retry later, or raise node.memory_bytes",
                    self.budget.bytes_max
                ));
                problem.retry_after_s = Some(1);
                return Err(problem);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns whether this stalled request must give up its memory.
    pub(super) fn gives_way(&self) -> bool {
        self.is_large() && self.budget.reclaims()
    }

    fn is_large(&self) -> bool {
        self.bytes.load(Relaxed) > SMALL_BYTES || self.may_exceed.load(Relaxed)
    }

    /// Keeps the share until this response has been sent.
    pub(super) async fn keep_for(
        self: Arc<Self>,
        mut reply: HttpReply,
        is_read: bool,
    ) -> HttpReply {
        if is_read && self.is_large() {
            let bytes = hyper::body::Body::size_hint(reply.body()).lower();
            reply.extensions_mut().insert(Reclaimable(bytes));
        }
        if let Either::Left(body) = reply.body_mut() {
            let Ok(whole) = http_body_util::BodyExt::collect(&mut *body).await;
            *body = Full::new(Bytes::from_owner(Counted { bytes: whole.to_bytes(), _share: self }));
        }
        reply
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.budget.bytes.fetch_sub(*self.bytes.get_mut(), Relaxed);
        if *self.may_exceed.get_mut() {
            self.budget.is_exceeded.store(false, Relaxed);
        }
    }
}

struct Counted {
    bytes: Bytes,
    _share: Arc<Share>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_newest_request_gets_the_memory_of_a_stalled_one() {
        let budget = Budget::new(0, Duration::from_mins(1));
        let [stalled, older, newer] = [(); 3].map(|()| budget.share());
        assert!(stalled.try_grow(1 << 20) && !stalled.gives_way());
        let reclaim = async {
            assert!(stalled.gives_way());
            budget.line().newest_first_until = Some(Instant::now() + Duration::from_mins(1));
            drop(stalled);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            _ = older.grow(1 << 20) => panic!("the older request came first"),
            grown = newer.grow(1 << 20) => assert!(grown.is_ok()),
            () = reclaim => {}
        }
    }

    #[test]
    fn one_request_may_exceed_the_budget_and_small_requests_never_wait() {
        let budget = Budget::new(1 << 20, Duration::ZERO);
        let [within, beyond, waiting] = [(); 3].map(|()| budget.share());
        assert!(within.try_grow(1 << 20) && beyond.try_grow(16 << 20));
        assert!(waiting.try_grow(SMALL_BYTES) && !waiting.try_grow(1));
        drop(beyond);
        assert!(waiting.try_grow(16 << 20));
        drop((within, waiting));
        assert_eq!((budget.bytes.load(Relaxed), budget.is_exceeded.load(Relaxed)), (0, false));
    }
}
