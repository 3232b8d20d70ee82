//! The latest slow commands, for `SLOWLOG`. An entry has the command's name and its client, but no arguments, because
//! keys and values must stay out of logs.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use super::command::{Command, Flag};
use super::connection::Connection;

/// Entries that can be kept, whatever `slowlog-max-len` says.
pub(crate) const ENTRIES_MAX: i64 = 10_000;

/// One slow command.
#[derive(Clone, Debug)]
pub(crate) struct SlowCommand {
    pub(crate) id: u64,
    /// When it ended, in Unix seconds.
    pub(crate) ended_s: u64,
    pub(crate) micros: u64,
    pub(crate) command: &'static str,
    pub(crate) peer: SocketAddr,
    pub(crate) client: String,
}

/// The log of one node.
#[derive(Debug)]
pub(crate) struct SlowLog {
    /// From how many microseconds on a command is slow; negative: none is.
    slower_than_micros: Cell<i64>,
    entries_max: Cell<usize>,
    next_id: Cell<u64>,
    /// The latest first.
    entries: RefCell<VecDeque<SlowCommand>>,
}

/// As Redis begins.
impl Default for SlowLog {
    fn default() -> Self {
        Self {
            slower_than_micros: Cell::new(10_000),
            entries_max: Cell::new(128),
            next_id: Cell::default(),
            entries: RefCell::default(),
        }
    }
}

impl SlowLog {
    pub(crate) fn slower_than_micros(&self) -> i64 {
        self.slower_than_micros.get()
    }

    pub(crate) fn entries_max(&self) -> usize {
        self.entries_max.get()
    }

    pub(crate) fn set_slower_than(&self, micros: i64) {
        self.slower_than_micros.set(micros);
    }

    pub(crate) fn set_entries_max(&self, entries_max: usize) {
        self.entries_max.set(entries_max);
        self.entries.borrow_mut().truncate(entries_max);
    }

    /// A command has ended. On a node that is too busy all are slow, so nothing is put into words here.
    pub(crate) fn ended(&self, connection: &Connection, command: &'static Command, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let is_slow = |limit: i64| u64::try_from(limit).is_ok_and(|limit| micros >= limit);
        if !is_slow(self.slower_than_micros.get()) || command.has(Flag::SKIP_SLOWLOG) {
            return;
        }
        let id = self.next_id.replace(self.next_id.get() + 1);
        let mut entries = self.entries.borrow_mut();
        entries.push_front(SlowCommand {
            id,
            ended_s: connection.server.store.now().wall_ms / 1_000,
            micros,
            command: command.name,
            peer: connection.peer,
            client: connection.session.borrow().name.clone(),
        });
        entries.truncate(self.entries_max.get());
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.borrow().len()
    }

    /// The latest entries.
    pub(crate) fn latest(&self, count: usize) -> Vec<SlowCommand> {
        self.entries.borrow().iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        self.entries.borrow_mut().clear();
    }
}
