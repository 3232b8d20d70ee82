//! `MONITOR`.
//!
//! A node records its clients' commands in a bounded [`CommandFeed`], but only while a monitor reads that feed. Each
//! monitor polls the feeds of all nodes, or that of its own node on the cluster port. A slow monitor therefore never
//! delays other clients.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt::Display;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use moim_commands::acl::Rights;
use moim_commands::program::RecordedCalls;
use moim_core::maps::VecMap;
use moim_core::sort::CompactSort as _;
use moim_core::{NamespaceId, NodeId};

use super::super::arguments::{Arguments, OwnedArguments};
use super::super::connection::{Closing, Connection};
use super::super::encode::{Protocol, Reply};
use super::{Call, Command, Decided, Flag, Route, client};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a monitor waits for a node's lines. It asks for the same lines again in its next poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// A node stops recording when no monitor has read its feed for this long.
const LEASE: Duration = Duration::from_secs(5);

/// The most bytes of the lines in a feed.
const FEED_BYTES_MAX: usize = 2 << 20;

/// A line shows about this many bytes of its command.
const LINE_BYTES_MAX: usize = 16 << 10;

/// The latest commands of one node.
#[derive(Debug, Default)]
pub(crate) struct CommandFeed {
    last_read: Cell<Option<Instant>>,
    lines: RefCell<VecDeque<Bytes>>,
    bytes: Cell<usize>,
    /// The number of commands so far, including those that were not recorded.
    end: Cell<usize>,
}

impl CommandFeed {
    /// Records a command. As in Redis, administrative commands are left out, because they may contain passwords.
    pub(super) fn record(
        &self,
        connection: &Connection,
        command: &Command,
        arguments: Arguments<'_>,
    ) {
        if command.has(Flag::ADMIN) {
            return;
        }
        if self.is_recording() {
            let start = line_start(connection, connection.namespace(), &connection.peer);
            return self.push(line(start, arguments));
        }
        // The count tells a monitor that has fallen behind how many commands it has missed.
        self.end.set(self.end.get() + 1);
        if self.last_read.take().is_some() {
            self.bytes.set(0);
            self.lines.take();
        }
    }

    /// Whether a monitor has read the feed recently.
    pub(crate) fn is_recording(&self) -> bool {
        self.last_read.get().is_some_and(|last_read| last_read.elapsed() <= LEASE)
    }

    /// Records the commands of scripts that have ended.
    pub(crate) fn record_script(
        &self,
        connection: &Connection,
        namespace: NamespaceId,
        calls: &RecordedCalls,
    ) {
        if !self.is_recording() {
            return;
        }
        let start = line_start(connection, namespace, &"lua");
        for command in &calls.commands {
            self.push(line(start.clone(), command.borrow()));
        }
        if calls.skipped > 0 {
            self.push(
                format!("{start} \"(skipped {} commands of the script)\"", calls.skipped).into(),
            );
        }
    }

    fn push(&self, line: Bytes) {
        let mut lines = self.lines.borrow_mut();
        self.end.set(self.end.get() + 1);
        self.bytes.set(self.bytes.get() + line.len());
        lines.push_back(line);
        while self.bytes.get() > FEED_BYTES_MAX
            && let Some(oldest) = lines.pop_front()
        {
            self.bytes.set(self.bytes.get() - oldest.len());
        }
    }

    /// Returns the next position, and the lines from `position` on that the feed still has. A new reader has no position.
    pub(super) fn read(&self, position: Option<i64>) -> Reply {
        self.last_read.set(Some(Instant::now()));
        let (lines, end) = (self.lines.borrow(), self.end.get());
        let unread = position.and_then(|it| end.checked_sub(usize::try_from(it).ok()?));
        let lines = lines.range(lines.len().saturating_sub(unread.unwrap_or(0))..);
        let lines = lines.cloned().map(Reply::Simple);
        Reply::Array(std::iter::once(Reply::count(end)).chain(lines).collect())
    }
}

/// The beginning of a line: the time, the database and the client.
fn line_start(connection: &Connection, namespace: NamespaceId, source: &dyn Display) -> String {
    let database = client::database_number(connection, namespace);
    let micros = moim_runtime::clock::wall_micros();
    format!("{}.{:06} [{database} {source}]", micros / 1_000_000, micros % 1_000_000)
}

fn line(start: String, arguments: Arguments<'_>) -> Bytes {
    let first_secret = match () {
        () if arguments.is(0, "auth") => 1,
        () if arguments.is(0, "hello") => 2,
        () => usize::MAX,
    };
    let mut line = start.into_bytes();
    for (at, argument) in arguments.skip(0).enumerate() {
        let argument = if at < first_secret { argument } else { b"(redacted)" };
        let room = LINE_BYTES_MAX.saturating_sub(line.len());
        line.extend(b" \"");
        for byte in argument.iter().take(room) {
            match byte {
                b'\'' => line.push(*byte),
                0x07 => line.extend(b"\\a"),
                0x08 => line.extend(b"\\b"),
                _ => line.extend(byte.escape_ascii()),
            }
        }
        if argument.len() >= room {
            line.extend(b"... (truncated)\"");
            break;
        }
        line.push(b'"');
    }
    line.into_boxed_slice().into()
}

/// The state of a connection that has sent `MONITOR`. Dropping it ends the polling.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    /// The position in each node's feed.
    positions: RefCell<VecMap<NodeId, i64>>,
    /// The encoded lines that the connection's task has not taken yet.
    output: RefCell<Vec<u8>>,
}

impl Monitor {
    /// Takes the lines that are ready to be sent.
    pub(crate) fn take_output(&self) -> Option<Reply> {
        let output = self.output.take();
        (!output.is_empty()).then(|| Reply::Encoded(output.into()))
    }

    async fn poll(&self, connection: &Connection) {
        let server = &connection.server;
        let position = |node| self.positions.borrow().get(&node).copied();
        let request =
            |node| OwnedArguments::of(&["monitor", &position(node).unwrap_or(-1).to_string()]);
        let mut peers = server.node.callable_peers();
        peers.retain(|peer| {
            server.settings.covers_all_nodes(connection.port) && server.node.is_up(*peer)
        });
        let mut pages = server.call_peers(peers, request, POLL_TIMEOUT).await.replies;
        let own = server.node.own().member.node;
        pages.insert(own, server.command_feed.read(position(own)));
        let mut lines = Vec::new();
        for (node, page) in pages {
            let Reply::Array(page) = page else { continue };
            let Some(end) = page.first().and_then(Reply::integer) else { continue };
            let start = self.positions.borrow_mut().insert(node, end).unwrap_or(end);
            let recorded = usize::try_from(end.saturating_sub(start)).unwrap_or(0);
            if let skipped @ 1.. = recorded.saturating_sub(page.len() - 1) {
                let start = line_start(connection, connection.namespace(), &connection.peer);
                lines.push(
                    format!("{start} \"(skipped {skipped} commands of node {node})\"").into(),
                );
            }
            let text = |item| if let Reply::Simple(line) = item { Some(line) } else { None };
            lines.extend(page.into_iter().filter_map(text));
        }
        lines.compact_sort_by(|one: &Bytes, other| time_of(one).cmp(&time_of(other)));
        for line in lines {
            Reply::Simple(line).encode(Protocol::Resp2, &mut self.output.borrow_mut());
        }
    }
}

fn time_of(line: &[u8]) -> Option<&[u8]> {
    line.split(|byte| *byte == b' ').next()
}

pub(super) fn monitor(call: &Call<'_>) -> Decided {
    if !is_allowed(call.connection) {
        return Err(Reply::error(
            "NOPERM MONITOR shows the data of all clients, so it needs the right to read all keys, channels and databases",
        ));
    }
    if call.connection.session.borrow().monitor.is_some() {
        return Ok(Route::Done(Reply::Silence));
    }
    let (connection, monitor) = (Rc::clone(call.connection), Rc::new(Monitor::default()));
    Ok(Route::Task(Box::pin(async move {
        // The first poll makes all nodes record before the client gets its reply.
        monitor.poll(&connection).await;
        tokio::task::spawn_local(keep_polling(Rc::downgrade(&connection), Rc::downgrade(&monitor)));
        connection.session.borrow_mut().monitor = Some(monitor);
        Reply::OK
    })))
}

fn is_allowed(connection: &Connection) -> bool {
    let permissions = &connection.session.borrow().user.permissions;
    permissions.check_namespace(b"*").is_ok()
        && permissions.rule_sets().any(|set| {
            set.check_administrative_command("monitor").is_ok()
                && set.covers_all_keys(Rights::READ)
                && set.check_channel(b"*", true).is_ok()
        })
}

async fn keep_polling(connection: Weak<Connection>, monitor: Weak<Monitor>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some((connection, monitor)) = connection.upgrade().zip(monitor.upgrade()) else {
            return;
        };
        if connection.closing() != Closing::Open {
            return;
        }
        if !is_allowed(&connection) {
            return connection.close(Closing::Now);
        }
        // A client that reads too slowly skips commands instead of filling the memory.
        if connection.seen.output.get() + monitor.output.borrow().len() < FEED_BYTES_MAX {
            monitor.poll(&connection).await;
            connection.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feed_keeps_its_latest_lines_and_counts_all() {
        let (feed, line) = (CommandFeed::default(), Bytes::from(vec![b'x'; FEED_BYTES_MAX / 2]));
        for _ in 0..5 {
            feed.push(line.clone());
        }
        for (position, lines) in
            [(None, 0), (Some(-1), 0), (Some(0), 2), (Some(4), 1), (Some(9), 0)]
        {
            let Reply::Array(page) = feed.read(position) else { panic!("a page is an array") };
            assert_eq!((page[0].integer(), page.len() - 1), (Some(5), lines), "{position:?}");
        }
    }
}
