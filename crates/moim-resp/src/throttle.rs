//! [`Throttle`]: limits the work that all Redis connections of a node have in progress together.
//!
//! Each command has a cost in bytes: its own size, a fixed amount for each key, and a part of its expected reply. While the
//! commands in progress use up the budget, connections wait in a queue and are served in order. A small command from a
//! connection that has nothing else in progress skips the queue, so interactive clients do not wait behind a bulk load.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use super::connection::Connection;
use super::reply_sizes::SharedReplySizes;

/// Keys that fit into the budget if their values are tiny.
const KEYS_MAX: usize = 8_192;

/// A reply costs its size divided by this. The budget is about an eighth of the memory for clients' buffers.
const REPLY_DIVISOR: usize = 8;

/// A command may skip the queue if it costs at most the budget divided by this.
const SMALL_DIVISOR: usize = 16;

/// The node counts as busy while the commands in progress cost more than the budget divided by this.
const BUSY_DIVISOR: usize = 256;

/// How long the node still counts as busy afterwards.
const BUSY_FOR: Duration = Duration::from_secs(1);

/// The size of the largest value is halved after this many commands, so that a deleted value is forgotten.
const LARGEST_HALF_LIFE: u32 = 1 << 20;

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Throttle {
    budget: usize,
    in_progress: Cell<usize>,
    queue: RefCell<VecDeque<Weak<Connection>>>,
    busy_at: Cell<Option<Instant>>,
    /// The size of the largest value that was recently written or read, in bytes.
    largest_value: Cell<usize>,
    commands: Cell<u32>,
    pub(crate) reply_sizes: SharedReplySizes,
}

impl Throttle {
    /// A throttle with a budget of this many bytes.
    pub(crate) fn new(budget: usize) -> Self {
        Self {
            budget: budget.max(1),
            in_progress: Cell::default(),
            queue: RefCell::default(),
            busy_at: Cell::default(),
            largest_value: Cell::default(),
            commands: Cell::default(),
            reply_sizes: SharedReplySizes::default(),
        }
    }

    /// The cost of a command. A command larger than the budget costs the whole budget.
    pub(crate) fn cost(&self, bytes: usize, keys: usize, reply_bytes: usize) -> usize {
        let cost = bytes + keys * (self.budget / KEYS_MAX) + reply_bytes / REPLY_DIVISOR;
        cost.min(self.budget)
    }

    /// Whether a command may start although other connections wait, if its connection has nothing in progress.
    pub(crate) fn may_skip_queue(&self, cost: usize) -> bool {
        cost <= self.budget / SMALL_DIVISOR && self.in_progress.get() < 2 * self.budget
    }

    /// Whether the budget allows another command.
    pub(crate) fn has_room(&self) -> bool {
        self.in_progress.get() < self.budget
    }

    /// Whether connections wait for the budget.
    pub(crate) fn has_queue(&self) -> bool {
        !self.queue.borrow().is_empty()
    }

    /// Counts a command that starts.
    pub(crate) fn acquire(&self, cost: usize, now: Instant) {
        self.in_progress.set(self.in_progress.get() + cost);
        if self.in_progress.get() > self.budget / BUSY_DIVISOR {
            self.busy_at.set(Some(now));
        }
        self.commands.set(self.commands.get().wrapping_add(1));
        if self.commands.get().is_multiple_of(LARGEST_HALF_LIFE) {
            self.largest_value.set(self.largest_value.get() / 2);
        }
    }

    /// Returns the cost of commands that have ended.
    pub(crate) fn release(&self, cost: usize) {
        self.in_progress.set(self.in_progress.get() - cost);
        self.wake_next();
    }

    /// Whether many or large commands are in progress, or were a moment ago.
    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        self.busy_at.get().is_some_and(|at| at >= now || now.duration_since(at) < BUSY_FOR)
    }

    /// Puts a connection at the end of the queue. It is woken when it is first and the budget has room.
    pub(crate) fn enqueue(&self, connection: &Rc<Connection>) {
        self.queue.borrow_mut().push_back(Rc::downgrade(connection));
    }

    /// Takes a connection off the queue if it is first and the budget has room. Returns whether it did.
    pub(crate) fn take_turn(&self, connection: &Rc<Connection>) -> bool {
        let is_turn = |first: &mut Weak<_>| first.as_ptr() == Rc::as_ptr(connection);
        self.has_room() && self.queue.borrow_mut().pop_front_if(is_turn).is_some()
    }

    /// Removes a connection that has ended from the queue.
    pub(crate) fn leave_queue(&self, connection: &Rc<Connection>) {
        self.queue.borrow_mut().retain(|waiting| waiting.as_ptr() != Rc::as_ptr(connection));
        self.wake_next();
    }

    /// Wakes the first connection in the queue if the budget has room.
    pub(crate) fn wake_next(&self) {
        if let Some(first) = self.queue.borrow().front()
            && self.has_room()
            && let Some(first) = first.upgrade()
        {
            first.wake();
        }
    }

    /// Notes the size of a value that was written or read.
    pub(crate) fn note_value(&self, bytes: usize) {
        self.largest_value.set(self.largest_value.get().max(bytes));
    }

    /// The size of the largest value that was recently written or read, in bytes.
    pub(crate) fn largest_value(&self) -> usize {
        self.largest_value.get()
    }
}
