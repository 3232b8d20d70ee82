//! Learns which keys have changed by acting as a replica.
//!
//! A master begins with a snapshot. The import asks for one without keys, because it reads them with `SCAN` and `DUMP`,
//! which needs no disk space for the values. Of each command after the snapshot, only the keys are kept.
//!
//! `FAILOVER` promotes the first replica that has acknowledged the whole stream, so the import always acknowledges one
//! byte less than it has copied. The exception is a master that is shutting down, which waits for all its replicas.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, BufRead};
use std::time::{Duration, Instant};

use moim_api::resp::{not_redis, read_line};

use super::connection::{Connection, Reply};
use super::feed::{Feed, Shared};
use crate::import::file::rdb::{END_MARK_BYTES, stream_database};
use crate::{Error, ErrorKind, Result};

/// How often the master is told how far the import has copied. A master drops a replica that stays silent.
const ACK_INTERVAL: Duration = Duration::from_millis(200);

/// The wait before a lost connection is opened again.
const RECONNECT_WAIT: Duration = Duration::from_millis(500);

/// The part of a snapshot that has its properties.
const SNAPSHOT_HEAD_BYTES: usize = 4 << 10;

/// The most commands whose key positions are remembered.
const COMMANDS_MAX: usize = 10_000;

/// Collects changes until the master fails. Returns the error of a master that forbids replication.
pub(super) fn listen(shared: &Shared, feed: &Feed) -> Result<String> {
    let mut commands = Commands { connection: shared.connect(feed)?, positions: BTreeMap::new() };
    if let Reply::Error(refusal) = commands.connection.call(&[b"COMMAND", b"INFO", b"set"])? {
        return Ok(refusal);
    }
    let (mut link, reply) = request_stream(shared, feed, "?", "-1")?;
    if let Reply::Error(refusal) = reply {
        return Ok(refusal);
    }
    let text = String::from_utf8_lossy(reply.bytes());
    let ["FULLRESYNC", history, offset] = text.split(' ').collect::<Vec<_>>()[..] else {
        return Err(link.unexpected("PSYNC"));
    };
    let mut history = history.to_owned();
    feed.set_received(offset.parse().map_err(|_invalid| link.unexpected("PSYNC"))?);
    feed.set_started(true);
    let database = stream_database(&link.read_with(skip_snapshot)?);
    let mut stream = Stream { shared, feed, commands, database, may_shut_down: false };
    loop {
        let start = feed.received();
        let Err(error) = stream.read(&mut link);
        if error.kind() != ErrorKind::Unavailable || feed.received() == start {
            return Err(error);
        }
        // The master keeps the end of its stream in a backlog, from which it can continue.
        shared.stop.sleep(RECONNECT_WAIT)?;
        stream.commands.connection = shared.connect(feed)?;
        let reply;
        (link, reply) = request_stream(shared, feed, &history, &(feed.received() + 1).to_string())?;
        match String::from_utf8_lossy(reply.bytes()).strip_prefix("CONTINUE").map(str::trim) {
            Some("") => {}
            Some(next) => next.clone_into(&mut history),
            None => return Err(error),
        }
    }
}

fn request_stream(
    shared: &Shared,
    feed: &Feed,
    history: &str,
    offset: &str,
) -> Result<(Connection, Reply)> {
    let mut link = shared.connect(feed)?;
    link.call(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
    // Servers before Redis 7 reject this option, and send all keys.
    link.call(&[b"REPLCONF", b"rdb-filter-only", b""])?;
    // Valkey sends no expiring fields to an older replica, and fails instead. Redis rejects this option.
    let info = link.call(&[b"INFO", b"server"])?;
    let info = String::from_utf8_lossy(info.bytes());
    if let Some(version) = info.lines().find_map(|line| line.strip_prefix("valkey_version:")) {
        link.call(&[b"REPLCONF", b"version", version.as_bytes()])?;
    }
    let reply = link.call(&[b"PSYNC", history.as_bytes(), offset.as_bytes()])?;
    Ok((link, reply))
}

/// Reads past a snapshot, and returns its start. The snapshot comes with its length, or with a mark that ends it.
fn skip_snapshot(input: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let line = read_line(input)?;
    let mark = line.strip_prefix(b"$EOF:").filter(|mark| mark.len() == END_MARK_BYTES);
    let length = line.strip_prefix(b"$").and_then(|it| str::from_utf8(it).ok()?.parse().ok());
    let mut left: usize = mark.map(|_| usize::MAX).or(length).ok_or_else(not_redis)?;
    let (mut head, mut tail) = (Vec::new(), Vec::new());
    // After a mark, the master waits for an acknowledgement, so the mark is at the end of a read.
    while left > 0 && Some(&tail[..]) != mark {
        let available = input.fill_buf()?;
        let bytes = &available[..left.min(available.len())];
        if bytes.is_empty() {
            return Err(not_redis());
        }
        head.extend(bytes.iter().take(SNAPSHOT_HEAD_BYTES - head.len()));
        tail.extend(&bytes[bytes.len().saturating_sub(END_MARK_BYTES)..]);
        tail.drain(..tail.len().saturating_sub(END_MARK_BYTES));
        let read = bytes.len();
        input.consume(read);
        left -= read;
    }
    Ok(head)
}

struct Stream<'a> {
    shared: &'a Shared,
    feed: &'a Feed,
    commands: Commands,
    /// The database that the stream has selected.
    database: u32,
    /// Whether the master has asked for an acknowledgement, as it does before a shutdown.
    may_shut_down: bool,
}

impl Stream<'_> {
    fn read(&mut self, link: &mut Connection) -> Result<Infallible> {
        let (start, consumed) = (self.feed.received(), link.consumed());
        let mut acknowledged = None;
        loop {
            if acknowledged.is_none_or(|at: Instant| at.elapsed() >= ACK_INTERVAL) {
                let offset = self.feed.copied().saturating_sub((!self.is_shutting_down()?).into());
                link.queue(&[b"REPLCONF", b"ACK", offset.to_string().as_bytes()]);
                link.flush()?;
                acknowledged = Some(Instant::now());
            }
            if !link.poll()? {
                continue;
            }
            let command = link.receive()?;
            let words: Vec<&[u8]> = command.items().iter().map(Reply::bytes).collect();
            self.apply(&words)?;
            self.feed.set_received(start + (link.consumed() - consumed));
        }
    }

    fn is_shutting_down(&mut self) -> Result<bool> {
        if self.may_shut_down {
            let info = self.commands.connection.call(&[b"INFO", b"server"])?;
            self.may_shut_down =
                String::from_utf8_lossy(info.bytes()).contains("shutdown_in_milliseconds:");
        }
        Ok(self.may_shut_down)
    }

    fn apply(&mut self, words: &[&[u8]]) -> Result<()> {
        let malformed = || Error::failed("the source's replication stream is malformed");
        let database = |word: &[u8]| {
            str::from_utf8(word).ok().and_then(|it| it.parse().ok()).ok_or_else(malformed)
        };
        let name = words.first().ok_or_else(malformed)?.to_ascii_lowercase();
        match (&name[..], &words[1..]) {
            (b"ping" | b"multi" | b"exec" | b"publish" | b"spublish" | b"script", _) => {}
            (b"replconf", _) => self.may_shut_down = true,
            // The source writes the last destination, and `COMMAND GETKEYS` names the first.
            (b"georadius", [_, _, _, _, _, options @ ..])
            | (b"georadiusbymember", [_, _, _, _, options @ ..]) => {
                if let Some(key) = last_destination(options) {
                    self.shared.add_key(self.database, key, false)?;
                }
            }
            (b"select", [number]) => self.database = database(number)?,
            (b"function", _) => self.shared.add_libraries(),
            // Redis 6 can replicate a script instead of its effects, and a script can write any key.
            (b"eval" | b"evalsha", _) => self.shared.add_all_keys(),
            (b"move", [key, other]) => {
                self.shared.add_key(self.database, key, false)?;
                self.shared.add_key(database(other)?, key, false)?;
            }
            (b"copy", [_, key, options @ ..]) => {
                let other = options.windows(2).rfind(|pair| pair[0].eq_ignore_ascii_case(b"db"));
                self.shared.add_key(
                    other.map_or(Ok(self.database), |pair| database(pair[1]))?,
                    key,
                    false,
                )?;
            }
            _ => {
                let keys = self.commands.keys(&name, words)?;
                if keys.is_empty() {
                    self.shared.add_all_keys();
                }
                let may_be_expiry = matches!(&name[..], b"del" | b"unlink" | b"hdel");
                keys.iter()
                    .try_for_each(|key| self.shared.add_key(self.database, key, may_be_expiry))?;
            }
        }
        Ok(())
    }
}

/// The key after the last `STORE` or `STOREDIST` among the options of a command.
fn last_destination<'a>(options: &[&'a [u8]]) -> Option<&'a [u8]> {
    let (mut words, mut key) = (options.iter(), None);
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"store") || word.eq_ignore_ascii_case(b"storedist") {
            key = words.next().copied();
        }
    }
    key
}

/// Asks the source where the keys of its commands are.
struct Commands {
    connection: Connection,
    /// The first key, the last key and the step of each command, or `None` if they depend on the arguments.
    positions: BTreeMap<Vec<u8>, Option<(usize, i64, usize)>>,
}

impl Commands {
    /// The keys of a command. There are none if the command has none, or if the source does not tell.
    fn keys(&mut self, name: &[u8], words: &[&[u8]]) -> Result<Vec<Vec<u8>>> {
        let mut positions = self.positions(name)?;
        if positions.is_none() && name == b"xgroup" && words.len() > 1 {
            positions = self.positions(&[name, b"|", words[1]].concat())?;
        }
        let Some((first, last, step)) = positions else {
            let reply = self.connection.call(&[&[&b"COMMAND"[..], b"GETKEYS"], words].concat())?;
            return Ok(reply.items().iter().map(|key| key.bytes().to_vec()).collect());
        };
        // A negative position counts from the end.
        let distance = usize::try_from(last.unsigned_abs()).unwrap_or(usize::MAX);
        let last = if last < 0 { words.len().saturating_sub(distance) } else { distance };
        let keys = words.iter().take(last.saturating_add(1)).skip(first).step_by(step);
        Ok(keys.map(|key| key.to_vec()).collect())
    }

    fn positions(&mut self, name: &[u8]) -> Result<Option<(usize, i64, usize)>> {
        if let Some(known) = self.positions.get(name) {
            return Ok(*known);
        }
        let reply = self.connection.call(&[b"COMMAND", b"INFO", name])?;
        let positions = reply.items().first().and_then(|info| {
            let [_name, _arity, flags, first, last, step, ..] = info.items() else { return None };
            let positive =
                |reply: &Reply| usize::try_from(reply.integer()?).ok().filter(|it| *it > 0);
            let are_fixed = flags.items().iter().all(|flag| flag.bytes() != b"movablekeys");
            are_fixed.then_some((positive(first)?, last.integer()?, positive(step)?))
        });
        if self.positions.len() < COMMANDS_MAX {
            self.positions.insert(name.to_vec(), positions);
        }
        Ok(positions)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read as _};

    use super::*;

    #[test]
    fn a_snapshot_ends_at_its_length_or_its_mark() {
        let mut sized = &b"\n\n$5\r\nREDIS*1\r\n"[..];
        assert_eq!(skip_snapshot(&mut sized).unwrap(), b"REDIS");
        assert_eq!(sized, b"*1\r\n");

        let mark = "0123456789".repeat(4);
        let marked = format!("$EOF:{mark}\r\nREDIS{}{mark}", &mark[1..]);
        let mut input = BufReader::with_capacity(7, marked.as_bytes().chain(&b"*1"[..]));
        assert!(skip_snapshot(&mut input).unwrap().starts_with(b"REDIS"));
        assert_eq!(input.fill_buf().unwrap(), b"*1");
    }
}
