//! Turns the outcome of an operation into its reply, and writes replies in the syntax of Memcached.
//!
//! The connection's task handles [`Reply`] values. On this port, a simple string is a line, a bulk is a data block, and
//! an array is its elements one after the other.

use std::fmt::Display;
use std::io::Write as _;
use std::rc::Rc;

use bytes::Bytes;
use moim_commands::memcached::{Answer, Item, Kind, Operation};
use moim_commands::program::ProgramResult;
use moim_commands::{Arguments, OwnedArguments, Value};
use moim_core::NamespaceId;
use moim_protocol::Outcome;
use moim_protocol::api::{Failure, Intent};
use moim_router::answer::{CustomShape, mismatch, single};
use moim_router::{LocalNode, failure};
use moim_runtime::out::Out;

use super::binary::ItemResponse;
use crate::encode::{Reply, SHARED_BYTES_MIN};
use crate::redis_server::RedisServer;

/// Client libraries recognise this text, so it cannot name the limit.
pub(super) const TOO_LARGE: &str = "SERVER_ERROR object too large for cache";

pub(super) const OUT_OF_MEMORY: &str = "SERVER_ERROR out of memory storing object";

pub(super) const NOT_A_NUMBER: &str =
    "CLIENT_ERROR cannot increment or decrement non-numeric value";

/// The form of the reply to an operation.
#[derive(Debug)]
pub(super) enum Style {
    /// One word, or the number that `incr` and `decr` return.
    Status,
    /// One key of `get` and its relatives. The last key's reply includes `END`.
    Listed { key: Bytes, is_last: bool, has_others: bool },
    /// The reply to a meta command.
    Meta(MetaStyle),
    /// A packet of the binary protocol.
    Binary(ItemResponse),
    /// The operation deletes the item that a too large `set` should have replaced.
    TooLarge,
}

/// The flags of a meta command that shape its reply.
#[derive(Debug)]
pub(super) struct MetaStyle {
    /// The fields that follow the code.
    pub(super) fields: Vec<Field>,
    pub(super) is_quiet: bool,
    /// The token of `mg` with `C`. The reply omits the value if the item still has this token.
    pub(super) known_cas: Option<u64>,
    /// Whether the command is `md`, which reports a missing item as not found.
    pub(super) is_delete: bool,
}

impl Style {
    /// Whether the reply to a change of the expiry also tells something about the item.
    pub(super) fn describes_item(&self) -> bool {
        let describes = |field: &Field| {
            !matches!(field, Field::Echo(_) | Field::Ttl { is_after_touch: true, .. })
        };
        matches!(self, Self::Meta(meta) if meta.fields.iter().any(describes))
    }

    /// Whether a read with this reply counts as a hit or a miss. A `touch` does not.
    fn counts_reads(&self) -> bool {
        match self {
            Self::Status => false,
            Self::Binary(response) => response.is_read(),
            _ => true,
        }
    }
}

/// A part of the reply to a meta command.
#[derive(Debug)]
pub(super) enum Field {
    /// The key or the opaque token, which every reply repeats.
    Echo(Bytes),
    Cas,
    Flags,
    Size,
    /// The remaining time. It includes the effect of the flags `T` and `N` only if it follows them.
    Ttl {
        is_after_touch: bool,
        is_after_creation: bool,
    },
}

/// An operation that has been sent to the node, and the data that its reply needs.
#[derive(Debug)]
pub(crate) struct ItemShape {
    pub(super) server: Rc<RedisServer>,
    pub(super) operation: Operation,
    pub(super) style: Style,
    /// The CAS token of a value that is sent as a put, if the client has asked for it.
    pub(super) cas_of_put: u64,
    /// The length of the command's data.
    pub(super) data_bytes: u64,
}

impl CustomShape for ItemShape {
    fn command(&self, key: &[u8], value: &[u8]) -> Option<OwnedArguments> {
        Some(self.operation.command(key, value))
    }

    fn reply(&self, outcome: Outcome, namespace: NamespaceId, _node: &LocalNode) -> Reply {
        match self.answer(outcome, namespace, &self.server) {
            Ok(Answer::NotANumber) => Reply::error(NOT_A_NUMBER),
            Ok(answer) => self.styled(answer),
            Err(error) => error,
        }
    }

    fn needs_only_string(&self) -> bool {
        true
    }

    fn reply_to_string(&self, value: Option<Value>) -> Reply {
        self.styled(self.answer_to_read(value))
    }
}

impl ItemShape {
    /// The reply to an answer. Counts the hits and misses of reads.
    fn styled(&self, answer: Answer) -> Reply {
        let server = &self.server;
        if self.operation.kind == Kind::Get && self.style.counts_reads() {
            server.count(|stats| stats.memcached.count_read(matches!(answer, Answer::Done(_))));
        }
        match &self.style {
            Style::Status => self.status(answer),
            Style::Listed { key, is_last, .. } => self.listed(key, answer, *is_last),
            Style::Meta(style) if style.is_quiet && self.is_usual(&answer) => Reply::Silence,
            Style::Meta(style) => self.meta(style, answer, server.node.now().wall_ms),
            Style::Binary(response) => response.reply(self.operation.kind, answer),
            Style::TooLarge => Reply::error(TOO_LARGE),
        }
    }

    fn answer_to_read(&self, value: Option<Value>) -> Answer {
        value.map_or(Answer::NotFound, |it| self.operation.answer_with(&it, Some(it.expires_ms)))
    }

    fn answer(
        &self,
        outcome: Outcome,
        namespace: NamespaceId,
        server: &RedisServer,
    ) -> Result<Answer, Reply> {
        let failed = |failure| failure::reply(&failure, namespace, &server.node);
        match outcome {
            Outcome::Found(found) if found.collection.is_some() => Ok(Answer::NotFound),
            Outcome::Found(found) => {
                Ok(self.answer_to_read(single(found).map_err(failed)?.as_ref().and_then(Value::of)))
            }
            Outcome::Written { .. } => Ok(Answer::Done(Item {
                cas: self.cas_of_put,
                length: self.data_bytes,
                ..Item::default()
            })),
            Outcome::Ran(ProgramResult::Done { reply, .. }) => Answer::of_reply(reply.as_bytes())
                .ok_or_else(|| {
                    reply.error_text().map_or_else(mismatch, |text| Reply::error(text.to_vec()))
                }),
            Outcome::Failed(Failure::TooLarge { .. }) => match self.operation.kind {
                Kind::Append | Kind::Prepend => Ok(Answer::NotStored),
                _ => Err(Reply::error(TOO_LARGE)),
            },
            Outcome::Failed(Failure::NamespaceFull(_)) => Err(Reply::error(OUT_OF_MEMORY)),
            // `gat` may have changed the expiry of its other keys.
            Outcome::Failed(
                failure @ (Failure::NoQuorum { .. }
                | Failure::Unavailable { intent: Intent::Read, .. }),
            ) if matches!(self.style, Style::Listed { has_others: true, .. })
                && self.operation.expiry.is_some() =>
            {
                Err(failure::done_in_part(&failed(failure)))
            }
            Outcome::Failed(failure) => Err(failed(failure)),
            _ => Err(mismatch()),
        }
    }

    fn status(&self, answer: Answer) -> Reply {
        Reply::Simple(match (answer, self.operation.kind) {
            (Answer::Done(item), Kind::Increment | Kind::Decrement) => item.value,
            (Answer::Done(_), Kind::Get) => "TOUCHED".into(),
            (Answer::Done(_), Kind::Delete) => "DELETED".into(),
            (Answer::Done(_), _) => "STORED".into(),
            (Answer::NotStored, _) => "NOT_STORED".into(),
            (Answer::Exists, _) => "EXISTS".into(),
            (Answer::NotFound | Answer::NotANumber, _) => "NOT_FOUND".into(),
        })
    }

    fn listed(&self, key: &[u8], answer: Answer, is_last: bool) -> Reply {
        let end = if is_last { Reply::Simple("END".into()) } else { Reply::Silence };
        let Answer::Done(item) = answer else { return end };
        let mut line = Vec::with_capacity(key.len() + 48);
        put_value_line(
            &mut line,
            key,
            (item.flags, item.length),
            self.operation.wants_cas.then_some(item.cas),
        );
        Reply::Array(vec![Reply::Simple(line.into()), Reply::Bulk(item.value), end])
    }

    /// Whether the flag `q` suppresses the reply to this answer.
    fn is_usual(&self, answer: &Answer) -> bool {
        match (self.operation.kind, answer) {
            (Kind::Get, _) => *answer == Answer::NotFound,
            (Kind::Increment | Kind::Decrement, Answer::Done(item)) => {
                item.earlier_expires_ms.is_some()
            }
            _ => matches!(answer, Answer::Done(_)),
        }
    }

    fn meta(&self, style: &MetaStyle, answer: Answer, now_ms: u64) -> Reply {
        let Operation { kind, wants_value, .. } = self.operation;
        let is_known = matches!(&answer, Answer::Done(item) if style.known_cas == Some(item.cas));
        let wants_value = wants_value && !is_known;
        let (code, item) = match answer {
            Answer::Done(item) => (if wants_value { "VA" } else { "HD" }, Some(item)),
            Answer::NotFound if kind == Kind::Get => ("EN", None),
            Answer::NotFound | Answer::NotANumber => ("NF", None),
            Answer::NotStored if style.is_delete => ("NF", None),
            Answer::NotStored => ("NS", None),
            Answer::Exists => ("EX", None),
        };
        let mut line = code.as_bytes().to_vec();
        if let Some(item) = item.as_ref().filter(|_| wants_value) {
            put_field(&mut line, "", item.length);
        }
        for field in &style.fields {
            match (field, &item) {
                (Field::Echo(bytes), _) => line.extend(b" ".iter().chain(bytes)),
                (Field::Cas, Some(item)) => put_field(&mut line, "c", item.cas),
                (Field::Cas, None)
                    if !matches!(kind, Kind::Get | Kind::Increment | Kind::Decrement) =>
                {
                    put_field(&mut line, "c", 0);
                }
                (Field::Flags, Some(item)) => put_field(&mut line, "f", item.flags),
                (Field::Size, Some(item)) => put_field(&mut line, "s", item.length),
                (&Field::Ttl { is_after_touch, is_after_creation }, Some(item)) => {
                    let expires_ms = match item.earlier_expires_ms {
                        Some(earlier_ms) if !is_after_touch => earlier_ms,
                        None if !is_after_creation => 0,
                        _ => item.expires_ms,
                    };
                    match expires_ms {
                        0 => put_field(&mut line, "t", -1),
                        at_ms => {
                            put_field(&mut line, "t", at_ms.saturating_sub(now_ms).div_ceil(1_000));
                        }
                    }
                }
                (_, None) => {}
            }
        }
        let line = Reply::Simple(line.into());
        match item {
            Some(item) if wants_value => Reply::Array(vec![line, Reply::Bulk(item.value)]),
            _ => line,
        }
    }
}

/// The whole reply to `get` or `gets`, if these are the strings of its keys. Counts the hits and misses.
pub(super) fn all_listed(
    server: &RedisServer,
    keys: Arguments<'_>,
    values: &[Option<Value>],
    wants_cas: bool,
) -> Reply {
    server.count(|stats| values.iter().for_each(|it| stats.memcached.count_read(it.is_some())));
    let hits = || keys.skip(0).zip(values).filter_map(|(key, value)| Some((key, value.as_ref()?)));
    let mut text =
        Vec::with_capacity(hits().map(|(key, it)| key.len() + it.bytes.len() + 48).sum());
    for (key, value) in hits() {
        let sizes = (value.item.flags(), value.bytes.len() as u64);
        put_value_line(&mut text, key, sizes, wants_cas.then(|| value.cas_token()));
        for part in [b"\r\n", &value.bytes[..], b"\r\n"] {
            text.extend_from_slice(part);
        }
    }
    text.extend_from_slice(b"END");
    Reply::Bulk(text.into())
}

fn put_value_line(line: &mut Vec<u8>, key: &[u8], (flags, length): (u32, u64), cas: Option<u64>) {
    line.extend_from_slice(b"VALUE ");
    line.extend_from_slice(key);
    put_field(line, "", flags);
    put_field(line, "", length);
    if let Some(cas) = cas {
        put_field(line, "", cas);
    }
}

fn put_field(line: &mut Vec<u8>, letter: &str, number: impl Display) {
    write!(line, " {letter}{number}").expect("a vector accepts every write");
}

/// Appends the bytes of a reply. A large value is not copied.
pub(crate) fn send(reply: &Reply, out: &mut Out) {
    match reply {
        Reply::Silence => return,
        Reply::Array(parts) => return parts.iter().for_each(|part| send(part, out)),
        Reply::Error(text) => return out.own().extend(error_line(text)),
        Reply::Bulk(bytes) if bytes.len() >= SHARED_BYTES_MIN => out.share(bytes.clone()),
        Reply::Bulk(bytes) | Reply::Simple(bytes) => out.own().extend_from_slice(bytes),
        _ => return send(&mismatch(), out),
    }
    out.own().extend_from_slice(b"\r\n");
}

/// The line for an error. An error that is worded for Redis clients gets one of Memcached's prefixes.
pub(crate) fn error_line(text: &[u8]) -> Vec<u8> {
    let starts_with = |words: &[&str]| words.iter().any(|word| text.starts_with(word.as_bytes()));
    let prefix: &[u8] = match () {
        () if starts_with(&["ERROR", "CLIENT_ERROR ", "SERVER_ERROR "]) => b"",
        () if starts_with(&["NOAUTH ", "NOPERM ", "ERR Protocol error"]) => b"CLIENT_ERROR ",
        () => b"SERVER_ERROR ",
    };
    let text = text.strip_prefix(b"ERR ").unwrap_or(text).iter();
    let one_line = text.map(|byte| if matches!(byte, b'\r' | b'\n') { &b' ' } else { byte });
    prefix.iter().chain(one_line).chain(b"\r\n").copied().collect()
}
