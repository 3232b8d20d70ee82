//! The latest slow or large commands, for `SLOWLOG` and `COMMANDLOG`. An entry has the command's name, its script, its
//! keys and its client. It never has other arguments, because values must stay out of logs.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;

use super::arguments::OwnedArguments;
use super::command::{self, Flag};
use super::connection::Connection;
use super::logged_names::Names;

/// The most entries that a log can be configured to keep.
pub(crate) const ENTRIES_MAX: i64 = 10_000;

/// One logged command.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Counts the entries of this log.
    pub(crate) number: u64,
    /// When it was logged, in Unix microseconds. Each entry of a log has a later time than the one before.
    pub logged_us: u64,
    /// The command's duration in microseconds, or its size in bytes.
    pub amount: u64,
    /// The command's name, as in `config|get`.
    pub command: &'static str,
    /// Its script's SHA-1, or its function's name.
    pub(crate) script: Option<Vec<u8>>,
    /// Its first keys. Not every reader of the log may see them.
    pub keys: Option<OwnedArguments>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The name that the client has given itself.
    pub client: String,
}

/// The logs of one node.
#[derive(Debug)]
pub(crate) struct CommandLogs {
    pub(crate) slow: CommandLog,
    pub(crate) large_requests: CommandLog,
    pub(crate) large_replies: CommandLog,
}

/// The thresholds are Valkey's defaults.
impl Default for CommandLogs {
    fn default() -> Self {
        let [slow, large_requests, large_replies] = [10_000, 1 << 20, 1 << 20].map(CommandLog::new);
        Self { slow, large_requests, large_replies }
    }
}

impl CommandLogs {
    /// The settings of `CONFIG` that belong to the logs. Two of them have a second name.
    pub(crate) fn settings(&self) -> [(&'static str, &Cell<i64>); 8] {
        [
            ("slowlog-log-slower-than", &self.slow.threshold),
            ("slowlog-max-len", &self.slow.entries_max),
            ("commandlog-execution-slower-than", &self.slow.threshold),
            ("commandlog-slow-execution-max-len", &self.slow.entries_max),
            ("commandlog-request-larger-than", &self.large_requests.threshold),
            ("commandlog-large-request-max-len", &self.large_requests.entries_max),
            ("commandlog-reply-larger-than", &self.large_replies.threshold),
            ("commandlog-large-reply-max-len", &self.large_replies.entries_max),
        ]
    }

    /// Changes a setting, if it belongs to the logs.
    pub(crate) fn configure(&self, name: &str, value: i64) {
        if let Some((_, setting)) = self.settings().into_iter().find(|(known, _)| *known == name) {
            setting.set(value);
            for log in [&self.slow, &self.large_requests, &self.large_replies] {
                log.trim();
            }
        }
    }
}

/// One log.
#[derive(Debug)]
pub(crate) struct CommandLog {
    /// The smallest amount that is logged. A negative value turns the log off.
    threshold: Cell<i64>,
    entries_max: Cell<i64>,
    next_number: Cell<u64>,
    /// The latest first.
    entries: RefCell<VecDeque<Entry>>,
}

impl CommandLog {
    fn new(threshold: i64) -> Self {
        Self {
            threshold: Cell::new(threshold),
            entries_max: Cell::new(128),
            next_number: Cell::default(),
            entries: RefCell::default(),
        }
    }

    /// Logs the command at this index of the table, if the amount reaches the threshold. On an overloaded node every
    /// command is slow, so the entry is formatted only when it is read.
    pub(crate) fn note(
        &self,
        connection: &Connection,
        index: usize,
        names: Names<'_>,
        amount: impl TryInto<u64>,
    ) {
        let amount = amount.try_into().unwrap_or(u64::MAX);
        let is_reached = u64::try_from(self.threshold.get()).is_ok_and(|least| amount >= least);
        if !is_reached || command::at(index).has(Flag::SKIP_SLOWLOG) {
            return;
        }
        let (script, keys) = names.decode();
        let earliest_us = self.entries.borrow().front().map_or(0, |last| last.logged_us + 1);
        self.entries.borrow_mut().push_front(Entry {
            number: self.next_number.replace(self.next_number.get() + 1),
            logged_us: moim_runtime::clock::wall_micros().max(earliest_us),
            amount,
            command: command::at(index).name,
            script,
            keys,
            peer: connection.peer,
            client: connection.session.borrow().name.clone(),
        });
        self.trim();
    }

    fn trim(&self) {
        self.entries.borrow_mut().truncate(self.entries_max());
    }

    pub(crate) fn entries_max(&self) -> usize {
        usize::try_from(self.entries_max.get()).unwrap_or(0)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.borrow().len()
    }

    /// The latest entries.
    pub(crate) fn latest(&self, count: usize) -> Vec<Entry> {
        self.entries.borrow().iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        self.entries.borrow_mut().clear();
    }
}
