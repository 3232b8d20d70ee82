//! Lets a test act between any two operations of a command, and holds the test's clock.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use parking_lot::Mutex;

use crate::{Error, Result};

/// The first of January 2024, in Unix milliseconds.
const START_MS: u64 = 1_704_067_200_000;

/// A `Cell` that threads can share.
#[derive(Default)]
pub(super) struct Variable<T>(Mutex<T>);

impl<T: Copy> Variable<T> {
    pub(super) fn get(&self) -> T {
        *self.0.lock()
    }

    pub(super) fn set(&self, value: T) {
        *self.0.lock() = value;
    }

    pub(super) fn update(&self, change: impl FnOnce(T) -> T) {
        self.set(change(self.get()));
    }
}

/// The channels with which a command on its own thread asks to run each operation.
pub(super) struct Turns {
    /// Carries whether the operation writes a manifest.
    pub(super) asks: Sender<bool>,
    /// Carries whether the operation succeeds. The command is killed when this channel closes.
    pub(super) answers: Receiver<bool>,
}

thread_local! {
    pub(super) static TURNS: RefCell<Option<Turns>> = const { RefCell::new(None) };
}

#[derive(Default)]
pub(super) struct Gate {
    /// The number of operations before `action` runs.
    countdown: Variable<usize>,
    action: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    /// Operations fail while this returns true.
    is_killed: Mutex<Option<Box<dyn Fn() -> bool + Send>>>,
    pub(super) elapsed_ms: Variable<u64>,
}

impl Gate {
    /// Reads the clock, which then advances by a millisecond.
    pub(super) fn now_ms(&self) -> u64 {
        self.elapsed_ms.update(|ms| ms + 1);
        START_MS + self.elapsed_ms.get()
    }

    /// Runs `action` after this many operations.
    pub(super) fn after(&self, operations: usize, action: impl FnOnce() + Send + 'static) {
        self.countdown.set(operations);
        *self.action.lock() = Some(Box::new(action));
    }

    /// Makes all operations fail after this many, as if the command had been killed.
    pub(super) fn kill_after(self: &Arc<Self>, operations: usize) {
        let gate = Arc::clone(self);
        self.after(operations, move || gate.kill_when(|| true));
    }

    pub(super) fn kill_when(&self, condition: impl Fn() -> bool + Send + 'static) {
        *self.is_killed.lock() = Some(Box::new(condition));
    }

    /// Lets all operations pass again. Returns whether the action has run.
    pub(super) fn reset(&self) -> bool {
        *self.is_killed.lock() = None;
        self.action.lock().take().is_none()
    }

    pub(super) fn pass(&self) -> Result<()> {
        self.pass_as(false)
    }

    pub(super) fn pass_as(&self, writes_manifest: bool) -> Result<()> {
        let action = self.action.lock().take_if(|_| self.countdown.get() == 0);
        self.countdown.update(|count| count.saturating_sub(1));
        if let Some(action) = action {
            action();
        }
        let wait =
            |it: &Turns| it.asks.send(writes_manifest).is_ok() && it.answers.recv() == Ok(true);
        let has_turn = TURNS.with_borrow(|turns| turns.as_ref().is_none_or(wait));
        let is_killed = self.is_killed.lock().as_ref().is_some_and(|condition| condition());
        if has_turn && !is_killed { Ok(()) } else { Err(Error::unavailable("killed")) }
    }
}
