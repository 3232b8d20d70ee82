//! The record of one operation, and the Redis client that makes such records.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use std::{fmt, io};

use moim_e2e::redis::command;
use moim_e2e::{Connection, Reply};
use parking_lot::Mutex;

/// Error codes which promise that the command was not executed. The client reports a failed connect as `REFUSED`.
const NOT_EXECUTED: [&str; 6] =
    ["NOQUORUM", "OVERLOADED", "NOTREADY", "LOADING", "TRYAGAIN", "REFUSED"];

/// Error codes which leave the outcome open. The client reports a lost connection as `BROKEN`.
const IN_DOUBT: [&str; 3] = ["TIMEOUT", "UNAVAILABLE", "BROKEN"];

/// A command or a transaction with its reply. Times count from the start of the load.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) server: u16,
    pub(crate) start: Duration,
    pub(crate) end: Duration,
    /// The operation precedes every step that starts after this time, or it never takes effect.
    pub(crate) settled: Duration,
    /// The operation's meaning in its workload, such as `push`.
    pub(crate) kind: &'static str,
    /// The job, token or member that the operation names, if any.
    pub(crate) subject: String,
    command: String,
    pub(crate) reply: Reply,
}

impl Operation {
    pub(crate) fn is_ok(&self) -> bool {
        self.reply.error().is_none()
    }

    /// Whether the operation succeeded or has an unknown outcome.
    pub(crate) fn may_have_run(&self) -> bool {
        // The first word decides, because `LOADING UNAVAILABLE` promises more than `UNAVAILABLE`.
        let code = self.reply.error().and_then(|error| error.split(' ').next());
        code.is_none_or(|code| !NOT_EXECUTED.contains(&code))
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        !self.is_ok() && self.may_have_run()
    }

    /// Whether the reply is an error that a faulty server may return.
    pub(crate) fn has_fault_error(&self) -> bool {
        self.reply
            .error_code()
            .is_some_and(|code| NOT_EXECUTED.contains(&code) || IN_DOUBT.contains(&code))
    }

    /// Whether this operation succeeded before the other one started.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        self.is_ok() && self.end < other.start
    }

    /// Whether this operation cannot take effect after a step, even if it failed.
    pub(crate) fn precedes_step(&self, step: &Self) -> bool {
        self.settled < step.start
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { server, kind, command, .. } = self;
        let (start, end, reply) =
            (self.start.as_secs_f64(), self.end.as_secs_f64(), self.reply.to_string());
        write!(f, "{start:.3}..{end:.3} s, server {server}, {kind}: {command} -> {reply:.300}")
    }
}

/// The elements of an array reply. Other replies have none.
pub(crate) fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}

/// An integer reply, or the number in a string.
pub(crate) fn number(reply: &Reply) -> Option<i64> {
    if let Reply::Integer(number) = reply { Some(*number) } else { reply.text()?.parse().ok() }
}

/// A client of one server. It reconnects when necessary, and never retries a command.
pub(crate) struct Client<'a> {
    pub(crate) server: u16,
    pub(crate) address: SocketAddr,
    pub(crate) connection: Option<Connection>,
    /// The workload's key. Further keys of the workload begin with it.
    pub(crate) key: String,
    /// Whether further keys lack the braces of its hash tag.
    pub(crate) spans_slots: bool,
    /// Whether the namespace is available and has the default levels.
    pub(crate) has_fenced_steps: bool,
    /// Whether the cluster orders plain writes and expiry with steps.
    pub(crate) orders_plain_writes: &'a AtomicBool,
    /// The number of ids that the client has made.
    pub(crate) ids: u32,
    pub(crate) epoch: Instant,
    /// The servers' request timeout.
    pub(crate) timeout: Duration,
    pub(crate) history: &'a Mutex<Vec<Operation>>,
}

impl Client<'_> {
    /// Returns an id that is unique in the workload.
    pub(crate) fn new_id(&mut self) -> String {
        self.ids += 1;
        format!("{}-{}", self.server, self.ids)
    }

    /// Sends and records a command. A leading `@` in a word stands for the workload's key.
    pub(crate) fn call(&mut self, kind: &'static str, subject: &str, words: &[&str]) -> Reply {
        self.call_all(kind, subject, &[words])
    }

    /// Sends commands until one fails, and records them as one operation with the last reply.
    pub(crate) fn call_all(
        &mut self,
        kind: &'static str,
        subject: &str,
        commands: &[&[&str]],
    ) -> Reply {
        self.record(kind, subject, commands, 1)
    }

    /// Sends commands in one write, and records them as one operation with the first error or the last reply.
    pub(crate) fn pipeline(
        &mut self,
        kind: &'static str,
        subject: &str,
        commands: &[&[&str]],
    ) -> Reply {
        self.record(kind, subject, commands, commands.len())
    }

    fn record(
        &mut self,
        kind: &'static str,
        subject: &str,
        commands: &[&[&str]],
        per_write: usize,
    ) -> Reply {
        let expand = |word: &&str| match word.strip_prefix('@') {
            Some(rest) if self.spans_slots && !rest.is_empty() => {
                self.key.replace(['{', '}'], "") + rest
            }
            Some(rest) => format!("{}{rest}", self.key),
            None => (*word).to_owned(),
        };
        let commands: Vec<Vec<String>> =
            commands.iter().map(|words| words.iter().map(expand).collect()).collect();
        let start = self.epoch.elapsed();
        let reply = match self.connection.take().map_or_else(|| Connection::open(self.address), Ok)
        {
            Ok(connection) => self
                .exchange(connection, &commands, per_write)
                .unwrap_or_else(|error| Reply::Error(format!("BROKEN {error}"))),
            Err(error) => Reply::Error(format!("REFUSED {error}")),
        };
        let end = self.epoch.elapsed();
        // A paused server may have received the request just before it failed, so the deadline counts from the end.
        let settled = if reply.error().is_some() { end + self.timeout } else { end };
        let shown: Vec<_> =
            commands.iter().flatten().map(|word| format!("{:.24}", word.trim_end())).collect();
        let (server, subject, command) = (self.server, subject.to_owned(), shown.join(" "));
        self.history.lock().push(Operation {
            server,
            start,
            end,
            settled,
            kind,
            subject,
            command,
            reply: reply.clone(),
        });
        reply
    }

    /// Closes the connection after an error, which also discards an open transaction.
    fn exchange(
        &mut self,
        mut connection: Connection,
        commands: &[Vec<String>],
        per_write: usize,
    ) -> io::Result<Reply> {
        let mut reply = Reply::Nil;
        for at in 0..commands.len() {
            if at.is_multiple_of(per_write) {
                let next = commands[at..].iter().take(per_write);
                connection.send(&next.flat_map(|words| command(words)).collect::<Vec<_>>())?;
            }
            reply = connection.receive()?;
            if let Some(error) = items(&reply).iter().chain([&reply]).find_map(Reply::error) {
                let cause =
                    error.trim_start_matches("EXECABORT Transaction discarded because of: ");
                return Ok(Reply::Error(cause.to_owned()));
            }
        }
        self.connection = Some(connection);
        Ok(reply)
    }
}
