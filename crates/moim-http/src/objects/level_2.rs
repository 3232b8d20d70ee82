//! Writes a large collection with ordinary commands, because nodes of release 3 know no other way.
//!
//! A collection that fits into one write takes one `RESTORE`. For a larger one, the first transaction replaces the key
//! and the others add elements, so readers can see a part of it. A transaction applies only if the collection still has
//! the length that the previous one has left. Each also sets the key's deadline, in case the key has just expired.

use bytes::Bytes;
use moim_api::record::Version;
use moim_commands::{Content, OwnedArguments, Stream, payload};
use moim_core::object::stream::{Pending, StreamId};
use moim_node::api::Action;

use super::collection::{ONE_WRITE, fits};
use super::replace::{KeyWriter, NotWritten};

/// The size at which a transaction is full. Unit tests split small collections.
const PART_ELEMENTS: usize = if cfg!(test) { 128 } else { 4_096 };
const PART_BYTES: usize = 1 << 20;

/// A stream's first transaction has up to this many pending entries. Others are claimed after the entries are written.
const RESTORED_PENDING_MAX: usize = 32_768;

const ALL_IDS: std::ops::RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// The transactions that replace one key.
pub(super) struct Transactions {
    all: Vec<Vec<OwnedArguments>>,
    /// The command that returns the collection's length, unless the length can change by itself.
    length: Option<OwnedArguments>,
}

impl KeyWriter<'_> {
    pub(super) async fn put_transactions(
        &self,
        Transactions { all, length }: Transactions,
    ) -> Result<(), NotWritten> {
        let mut expected = None;
        for (index, mut commands) in all.into_iter().enumerate() {
            let guard = if index > 0 { Some(self.watch().await?.1) } else { None };
            if let Some(length) = &length {
                if index > 0 && self.run(vec![length.clone()], None).await? != expected {
                    return Err(NotWritten::superseded());
                }
                commands.push(length.clone());
            }
            let result = self.run(commands, guard).await;
            // A part of a collection must not stay behind as if it were the whole.
            if index > 0 && matches!(result, Err(NotWritten::Rejected(..))) {
                self.send(Action::Delete { context: None }).await?;
            }
            expected = Some(result?.ok_or_else(NotWritten::superseded)?);
        }
        Ok(())
    }
}

/// The command that replaces a key with a payload.
pub(super) fn restore(key: &[u8], expires_ms: u64, payload: &[u8]) -> OwnedArguments {
    let deadline = text(expires_ms.min(i64::MAX.unsigned_abs()));
    let words: [&[u8]; 6] = [b"restore", key, &deadline, payload, b"absttl", b"replace"];
    OwnedArguments::of(&words)
}

/// Returns the transactions that replace `key` with `content`, which is the value of `version`.
pub(super) fn split(key: &Bytes, version: &Version, content: Content) -> Transactions {
    let expires_ms = version.expires_ms.min(i64::MAX.unsigned_abs());
    let mut parts = Parts { key, expires_ms, full: Vec::new(), open: Vec::new(), size: (0, 0) };
    let length = match content {
        Content::List(_) => Some("llen"),
        Content::Set(_) => Some("scard"),
        Content::SortedSet(_) => Some("zcard"),
        Content::Hash(_) => Some("hlen"),
        Content::Stream(_) => Some("xlen"),
        Content::ExpiringHash(_) | Content::String(_) => None,
    };
    let length = length.map(|name| parts.command(name, &[]));
    // RESTORE also limits the words of a stream's entries, which its size does not show.
    if fits(&content, ONE_WRITE) && !matches!(content, Content::Stream(_)) {
        return Transactions { all: vec![vec![restore(key, expires_ms, &version.value)]], length };
    }
    if !matches!(content, Content::Stream(_)) {
        parts.push("del", &[]);
    }
    match content {
        Content::List(items) => parts.push_all("rpush", items.into_iter().map(|item| [item])),
        Content::Set(members) => parts.push_all("sadd", members.into_iter().map(|member| [member])),
        Content::SortedSet(members) => {
            let pair = |(member, score): (Bytes, f64)| [text(format_args!("{score:e}")), member];
            parts.push_all("zadd", members.into_iter().map(pair));
        }
        Content::Hash(fields) => parts.push_all("hset", fields.into_iter().map(<[_; 2]>::from)),
        Content::ExpiringHash(fields) => {
            for (field, value, deadline_ms) in fields {
                if deadline_ms == 0 {
                    parts.push("hset", &[&field, &value]);
                } else {
                    let deadline = text(deadline_ms);
                    parts.push("hsetex", &[b"pxat", &deadline, b"fields", b"1", &field, &value]);
                }
            }
        }
        Content::Stream(stream) => parts.push_stream(&stream),
        Content::String(_) => unreachable!("a string takes one transaction"),
    }
    parts.close();
    Transactions { all: parts.full, length }
}

/// The transactions of one key.
struct Parts<'a> {
    key: &'a Bytes,
    expires_ms: u64,
    full: Vec<Vec<OwnedArguments>>,
    open: Vec<OwnedArguments>,
    /// The elements and the bytes of the open transaction.
    size: (usize, usize),
}

impl Parts<'_> {
    fn command(&self, name: &str, words: &[&[u8]]) -> OwnedArguments {
        let head = [name.as_bytes(), &self.key[..]];
        OwnedArguments::gather(head.into_iter().chain(words.iter().copied()))
    }

    fn push(&mut self, name: &str, words: &[&[u8]]) {
        let command = self.command(name, words);
        self.size = (self.size.0 + 1, self.size.1 + command.weight());
        self.open.push(command);
        if self.size.0 >= PART_ELEMENTS || self.size.1 >= PART_BYTES {
            self.close();
        }
    }

    /// Adds elements that take `N` arguments each, with one command for each transaction.
    fn push_all<const N: usize>(&mut self, name: &str, elements: impl Iterator<Item = [Bytes; N]>) {
        let mut elements = elements.peekable();
        while elements.peek().is_some() {
            let (mut words, mut bytes) = (Vec::new(), 0);
            while words.len() < N * PART_ELEMENTS
                && bytes < PART_BYTES
                && let Some(element) = elements.next()
            {
                bytes += element.iter().map(Bytes::len).sum::<usize>();
                words.extend(element);
            }
            self.push(name, &slices(&words));
            self.close();
        }
    }

    /// Restores the groups without entries, adds the entries, and then sets the counters.
    fn push_stream(&mut self, stream: &Stream) {
        let (groups, to_claim) = groups_of(stream);
        let groups = payload::encode_exactly(&Content::Stream(groups));
        self.open.push(restore(self.key, self.expires_ms, &groups));
        self.close();
        for entry in stream.iter() {
            let words: Vec<_> = std::iter::once(text(entry.id())).chain(entry.words()).collect();
            self.push("xadd", &slices(&words));
        }
        for (group, Pending { id, consumer, delivered_ms, deliveries }) in to_claim {
            let [id, time, count] = [text(id), text(delivered_ms), text(deliveries)];
            let claim: [&[u8]; 4] = [&group, &consumer, b"0", &id];
            let options: [&[u8]; 6] = [b"time", &time, b"retrycount", &count, b"force", b"justid"];
            self.push("xclaim", &[&claim[..], &options[..]].concat());
        }
        let counters = stream.counters();
        let [last, added, deleted] =
            [text(counters.last_id), text(counters.entries_added), text(counters.max_deleted_id)];
        self.push("xsetid", &[&last, b"entriesadded", &added, b"maxdeletedid", &deleted]);
    }

    fn close(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let deadline = match self.expires_ms {
            0 => self.command("persist", &[]),
            at_ms => self.command("pexpireat", &[&text(at_ms)]),
        };
        self.open.push(deadline);
        self.full.push(std::mem::take(&mut self.open));
        self.size = (0, 0);
    }
}

/// Returns a stream with the same groups and no entries, and the pending entries that it leaves out. A pending entry whose
/// entry was deleted cannot be claimed, so it is never left out.
fn groups_of(stream: &Stream) -> (Stream, Vec<(Bytes, Pending)>) {
    let (mut groups, mut to_claim, mut restored) = (Stream::default(), Vec::new(), 0);
    for (group, cursor) in stream.groups() {
        groups.start_group(&group, cursor);
        for (name, consumer) in stream.consumers(&group) {
            groups.put_consumer(&group, &name, consumer);
        }
        for pending in stream.pending(&group, ALL_IDS) {
            if restored < RESTORED_PENDING_MAX || stream.entry(pending.id).is_none() {
                groups.put_pending(&group, &pending);
                restored += 1;
            } else {
                to_claim.push((group.clone(), pending));
            }
        }
    }
    (groups, to_claim)
}

fn text(value: impl std::fmt::Display) -> Bytes {
    value.to_string().into()
}

fn slices(words: &[Bytes]) -> Vec<&[u8]> {
    words.iter().map(|word| &word[..]).collect()
}
