//! Runs a case on both servers, up to the first difference.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Instant;

use anyhow::{Context, Result, bail};

use super::compare::{Comparison, Difference};
use super::elements::{self, scan_entries, scan_page};
use super::{Case, Check, Command, intended};
use crate::generate;
use crate::reference::Reference;
use crate::resp::{Bytes, Connection, Reply};

/// The databases that cases may write to.
pub(crate) const DATABASES: Range<u8> = 0..4;
/// Each server receives the other server's latest `DUMP` payload in place of this argument.
pub(crate) const OTHER_DUMP: &str = "(payload-from-the-other-server)";
/// Redis gets this in place of `DBSIZE`, which counts expired keys until Redis happens to reclaim them.
const COUNT_LIVE_KEYS: [&str; 3] = ["EVAL", "return #redis.call('keys', '*')", "0"];
/// Redis clears C's `errno` when it rejects this command. `SORT` fails if an earlier command has left a range error there.
const CLEAR_ERRNO: &str = "ZADD key no-number member";
const SCAN_PAGES_MAX: usize = 100_000;
/// The connection that reads the final contents. Steps use the connections before it.
const READER: usize = 2;

/// The two systems that are compared.
pub(crate) struct Pair<'a> {
    pub(crate) reference: SocketAddr,
    pub(crate) kind: Reference,
    pub(crate) nodes: &'a [SocketAddr],
}

pub(crate) struct Outcome {
    pub(crate) replies: usize,
    pub(crate) intended: Vec<&'static str>,
    /// Whether the case ended because an intended difference may have left different data.
    pub(crate) ended_early: bool,
    pub(crate) difference: Option<Difference>,
    /// The number of steps that were sent.
    pub(super) steps: usize,
}

/// Deletes all keys and scripts.
pub(crate) fn reset(address: SocketAddr) -> Result<()> {
    let mut connection = Connection::open(address)?;
    connection.require("FLUSHALL")?;
    connection.require("SCRIPT FLUSH")?;
    Ok(())
}

pub(crate) fn execute(pair: &Pair<'_>, case: &Case) -> Result<Outcome> {
    let mut session = Session {
        reference: Side::open(&[pair.reference], case)?,
        subject: Side::open(pair.nodes, case)?,
        queued: Default::default(),
        comparison: Comparison::with(pair.kind),
        started: Instant::now(),
        replies: 0,
        difference: None,
    };
    let mut steps = 0;
    for pipeline in case.pipelines() {
        if session.goes_on() {
            let commands: Vec<_> = pipeline.iter().map(|step| step.command.clone()).collect();
            session.send(pipeline[0].connection, &commands)?;
            steps += pipeline.len();
        }
    }
    if session.goes_on() {
        session.compare_contents()?;
    }
    let Session { replies, comparison, difference, .. } = session;
    let ended_early = comparison.has_diverged && difference.is_none();
    Ok(Outcome { replies, intended: comparison.intended, ended_early, difference, steps })
}

struct Session {
    reference: Side,
    subject: Side,
    /// The commands of the open transaction, for each connection.
    queued: [Vec<Command>; READER + 1],
    comparison: Comparison,
    started: Instant,
    replies: usize,
    /// The first difference.
    difference: Option<Difference>,
}

impl Session {
    fn goes_on(&self) -> bool {
        self.difference.is_none() && !self.comparison.has_diverged
    }

    /// Sends a pipeline to both servers, compares the replies, and returns those of Redis.
    fn send(&mut self, connection: usize, commands: &[Command]) -> Result<Vec<Reply>> {
        let subject_dump = self.subject.dump.clone();
        let all: Vec<_> = commands.iter().collect();
        let (mut accepted, mut found, mut parts) = (Vec::new(), Vec::new(), Vec::new());
        for (command, reply) in
            commands.iter().zip(self.subject.send(connection, &all, &self.reference.dump))
        {
            let queued = &mut self.queued[connection];
            if let Some(name) = intended::rejection(command, &reply) {
                self.comparison.intended.push(name);
                continue;
            }
            if reply == Reply::status("QUEUED") {
                queued.push(command.clone());
            } else if command.is("MULTI") && reply == Reply::status("OK") {
                queued.clear();
            }
            parts.push(if command.is("EXEC") { queued.clone() } else { command.calls.clone() });
            accepted.push(command);
            found.push(reply);
        }
        let expected = self.reference.send(connection, &accepted, &subject_dump);
        self.comparison.elapsed = self.started.elapsed();
        self.comparison.is_errno_clear = true;
        let last = accepted.len().saturating_sub(1);
        for (index, command) in accepted.into_iter().enumerate() {
            let (expected, found) = (&expected[index], &found[index]);
            if let Reply::Missing(cause) = expected {
                bail!("Redis did not answer {command}: {cause}");
            }
            if !self.goes_on() {
                continue;
            }
            self.difference = self.comparison.compare(command, &parts[index], expected, found);
            self.replies += 1;
            if self.difference.is_none() && index == last {
                self.follow_up(connection, command, [expected, found]);
            }
        }
        Ok(expected)
    }

    /// Makes the checks that need further commands. They are possible only after the last command of a pipeline.
    fn follow_up(&mut self, connection: usize, command: &Command, replies: [&Reply; 2]) {
        if generate::check_for(command) == Check::Random && replies[0] != replies[1] {
            self.comparison.has_diverged = false;
            let redis = &mut self.reference.connections[connection];
            if !elements::is_valid_choice(redis, command, replies) {
                let ([reference, subject], command) = (replies.map(Reply::clone), command.clone());
                self.difference =
                    Some(Difference { command, reference, subject, in_contents: false });
            }
        } else if self.comparison.has_diverged
            && intended::may_leave_other_value(command, replies[0], replies[1])
        {
            self.align(connection, command, replies);
        }
    }

    /// Checks that a command has left values that differ only as intended, and gives Redis the value of Moim.
    fn align(&mut self, connection: usize, command: &Command, replies: [&Reply; 2]) {
        self.comparison.has_diverged = false;
        let is_field = command.is("HINCRBYFLOAT");
        let place = &command.arguments[1..if is_field { 3 } else { 2 }];
        let at_place = |name: &str| Command::new([&[name.into()], place].concat());
        let read = at_place(if is_field { "HGET" } else { "GET" });
        let [expected, found] = [&mut self.reference, &mut self.subject]
            .map(|side| side.connections[connection].call(read.arguments.clone()));
        if let (Some(old), Some(new)) = (expected.as_blob(), found.as_blob())
            && old != new
            && let Some(name) = intended::other_value(command, replies, [old, new])
        {
            if self.comparison.intended.last() != Some(&name) {
                self.comparison.intended.push(name);
            }
            let mut write = at_place(if is_field { "HSET" } else { "SET" }).arguments;
            write.push(new.to_vec());
            write.extend((!is_field).then(|| "KEEPTTL".into()));
            self.reference.connections[connection].call(write);
        } else {
            self.difference = self.comparison.compare(&read, &[], &expected, &found);
        }
    }

    /// Compares the keys of every database, and the type, value and expiry of every key.
    fn compare_contents(&mut self) -> Result<()> {
        for database in DATABASES {
            self.send(READER, &[Command::parse(&format!("SELECT {database}"))])?;
            let listing = self.send(READER, &[Command::parse("KEYS *")])?;
            let keys = listing[0].as_items().context("Redis did not list its keys")?;
            let mut keys: Vec<_> = keys.iter().filter_map(Reply::as_blob).collect();
            keys.sort_unstable();
            let types: Vec<_> = keys.iter().map(|key| Command::on_key("TYPE", key)).collect();
            let mut reads = Vec::new();
            for (key, kind) in keys.iter().zip(self.send(READER, &types)?) {
                let read = generate::read_value(&kind, key);
                reads.push(read.with_context(|| format!("no family reads the type {kind}"))?);
                reads.push(Command::on_key("PEXPIRETIME", key));
            }
            self.send(READER, &reads)?;
        }
        if let Some(difference) = &mut self.difference {
            difference.in_contents = true;
        }
        Ok(())
    }
}

/// The connections to one of the two systems.
struct Side {
    connections: Vec<Connection>,
    /// The latest payload that `DUMP` returned.
    dump: Bytes,
    is_redis: bool,
}

impl Side {
    fn open(nodes: &[SocketAddr], case: &Case) -> Result<Self> {
        let node = |connection: usize| nodes[(case.node + connection) % nodes.len()];
        reset(node(0))?;
        let mut connections = Vec::new();
        for index in 0..=READER {
            let mut connection = Connection::open(node(index))?;
            if case.protocol != 2 {
                connection.require(&format!("HELLO {}", case.protocol))?;
            }
            if case.database != 0 {
                connection.require(&format!("SELECT {}", case.database))?;
            }
            connections.push(connection);
        }
        let is_redis = connections[READER].call(vec!["MOIM.LEVEL".into()]).as_error().is_some();
        Ok(Self { connections, dump: Bytes::new(), is_redis })
    }

    fn send(&mut self, connection: usize, commands: &[&Command], other_dump: &[u8]) -> Vec<Reply> {
        if self.is_redis {
            self.connections[READER].call(Command::parse(CLEAR_ERRNO).arguments);
        }
        let connection = &mut self.connections[connection];
        let resolve = |argument: &Bytes| {
            if argument == OTHER_DUMP.as_bytes() { other_dump.to_vec() } else { argument.clone() }
        };
        let requests: Vec<Vec<_>> = commands
            .iter()
            .map(|command| {
                if self.is_redis && command.is("DBSIZE") && command.arguments.len() == 1 {
                    return COUNT_LIVE_KEYS.map(Bytes::from).to_vec();
                }
                command.arguments.iter().map(resolve).collect()
            })
            .collect();
        let mut replies = connection.pipeline(&requests);
        match (commands, &mut replies[..]) {
            ([command], [Reply::Blob(_, payload)]) if command.is("DUMP") => {
                self.dump.clone_from(payload);
            }
            ([command], [reply]) if generate::check_for(command) == Check::Scan => {
                *reply = finish_scan(connection, command, reply.clone());
            }
            _ => {}
        }
        replies
    }
}

/// Follows the cursor to its end and returns the set of all items, or the first other reply.
fn finish_scan(connection: &mut Connection, command: &Command, mut reply: Reply) -> Reply {
    let cursor_index = if command.is("SCAN") { 1 } else { 2 };
    let mut items = BTreeSet::new();
    for _ in 0..SCAN_PAGES_MAX {
        let Some((cursor, page)) = scan_page(&reply) else { return reply };
        items.extend(scan_entries(command, page));
        if cursor == b"0" {
            return Reply::Aggregate(b'~', items.into_iter().collect());
        }
        let mut arguments = command.arguments.clone();
        arguments[cursor_index] = cursor.to_vec();
        reply = connection.call(arguments);
    }
    Reply::Missing(format!("the scan did not end within {SCAN_PAGES_MAX} pages"))
}
