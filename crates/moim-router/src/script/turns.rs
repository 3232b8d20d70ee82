//! Keeps the order of pipelined scripts that use other slots than those of their named keys.
//!
//! Calls of one script run in parallel on different slots. A call that needs another slot is undone, and waits here until
//! all earlier calls have ended. The router remembers the script, and does not run its later calls in parallel.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::task::{Poll, Waker};

use crate::{CommandNumber, Connection, Role};

/// The calls of one connection that may run in parallel.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    /// The calls without a reply, in order.
    open: VecDeque<CommandNumber>,
    waiting: BTreeMap<CommandNumber, Waker>,
}

impl Turns {
    pub(crate) fn begin(&mut self, number: CommandNumber) {
        self.open.push_back(number);
    }

    pub(crate) fn end(&mut self, number: CommandNumber) {
        if let Ok(at) = self.open.binary_search(&number) {
            self.open.remove(at);
        }
        if let Some(waker) = self.open.front().and_then(|first| self.waiting.remove(first)) {
            waker.wake();
        }
    }
}

impl Connection {
    /// Waits until a call may use other slots.
    pub(crate) async fn await_turn(&self, number: CommandNumber, role: Role) {
        let Role::Script(hash) = role else { return };
        self.router.scripts.borrow_mut().note_leaving(hash);
        poll_fn(|context| {
            let mut turns = self.turns.borrow_mut();
            if turns.open.front() == Some(&number) {
                return Poll::Ready(());
            }
            turns.waiting.insert(number, context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}
