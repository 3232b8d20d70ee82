//! `CLIENT`: the connections of this node.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Instant;

use moim_core::NamespaceId;

use super::super::blocking::Blocked;
use super::super::connection::{Closing, Connection};
use super::super::encode::Reply;
use super::super::failure::namespace_name;
use super::super::number;
use super::super::session::Replies;
use super::super::store::Store;
use super::conversation::client_name;
use super::{Call, Decided, Step, syntax_error};
use crate::resp::command::tracking;

pub(super) fn id(call: &Call<'_>) -> Decided {
    Ok(Step::Done(Reply::count(call.connection.id)))
}

pub(super) fn getname(call: &Call<'_>) -> Decided {
    let session = call.connection.session.borrow();
    let name = (!session.name.is_empty()).then(|| session.name.clone());
    Ok(Step::Done(name.map_or(Reply::Null, Reply::text)))
}

pub(super) fn setname(call: &Call<'_>) -> Decided {
    call.connection.session.borrow_mut().name = client_name(call.get(2))?;
    Ok(Step::Done(Reply::OK))
}

pub(super) fn setinfo(call: &Call<'_>) -> Decided {
    let text = call.text(2);
    let clean = client_name(call.get(3)).or(Err(Reply::error(format!(
        "ERR {text} cannot contain spaces, newlines or special characters."
    ))));
    let library = &mut call.connection.session.borrow_mut().library;
    if call.is(2, "LIB-NAME") {
        library.0 = clean?;
    } else if call.is(2, "LIB-VER") {
        library.1 = clean?;
    } else {
        return Err(Reply::error(format!("ERR Unrecognized option '{text}'")));
    }
    Ok(Step::Done(Reply::OK))
}

fn on_or_off(call: &Call<'_>) -> Result<bool, Reply> {
    match () {
        () if call.is(2, "ON") => Ok(true),
        () if call.is(2, "OFF") => Ok(false),
        () => Err(syntax_error()),
    }
}

pub(super) fn no_evict(call: &Call<'_>) -> Decided {
    call.connection.session.borrow_mut().marks.no_evict = on_or_off(call)?;
    Ok(Step::Done(Reply::OK))
}

pub(super) fn no_touch(call: &Call<'_>) -> Decided {
    call.connection.session.borrow_mut().marks.no_touch = on_or_off(call)?;
    Ok(Step::Done(Reply::OK))
}

pub(super) fn reply(call: &Call<'_>) -> Decided {
    let replies = &mut call.connection.session.borrow_mut().replies;
    match () {
        () if call.is(2, "ON") => {
            *replies = Replies::On;
            return Ok(Step::Done(Reply::OK));
        }
        () if call.is(2, "OFF") => *replies = Replies::Off,
        // As in Redis, skipping adds nothing when there are no replies anyway.
        () if call.is(2, "SKIP") => {
            if *replies != Replies::Off {
                *replies = Replies::SkipNext;
            }
        }
        () => return Err(syntax_error()),
    }
    Ok(Step::Done(Reply::Silence))
}

pub(super) fn unblock(call: &Call<'_>) -> Decided {
    let how = match call.len() {
        3 => Blocked::UnblockedByTimeout,
        4 if call.is(3, "TIMEOUT") => Blocked::UnblockedByTimeout,
        4 if call.is(3, "ERROR") => Blocked::UnblockedByError,
        _ => return Err(Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    let connection =
        u64::try_from(call.integer(2)?).ok().and_then(|id| call.server().connection(id));
    let blocked = connection.filter(|connection| connection.blocked.get() == Blocked::Yes);
    if let Some(connection) = &blocked {
        connection.blocked.set(how);
        connection.wake();
    }
    Ok(Step::Done(Reply::count(blocked.is_some())))
}

pub(super) fn info(call: &Call<'_>) -> Decided {
    let mut text = String::new();
    describe(call.connection, Instant::now(), &mut text);
    Ok(Step::Done(Reply::Verbatim(text)))
}

pub(super) fn list(call: &Call<'_>) -> Decided {
    let mut wanted: Option<BTreeSet<u64>> = None;
    let mut kind = None;
    match call.len() {
        2 => {}
        4 if call.is(2, "TYPE") => kind = Some(ClientType::parse(call, 3)?),
        4.. if call.is(2, "ID") => {
            let ids = call.arguments.skip(3).map(|id| number::integer(id).filter(|id| *id > 0));
            let ids = ids.map(|id| id.and_then(|id| u64::try_from(id).ok()));
            let ids = ids.collect::<Option<BTreeSet<u64>>>();
            wanted = Some(ids.ok_or_else(|| Reply::error("ERR Invalid client ID"))?);
        }
        _ => return Err(syntax_error()),
    }
    let now = Instant::now();
    let mut text = String::new();
    call.server().each(|connection| {
        if kind.is_none_or(|kind| kind.has(connection))
            && wanted.as_ref().is_none_or(|ids| ids.contains(&connection.id))
        {
            describe(connection, now, &mut text);
        }
    });
    Ok(Step::Done(Reply::Verbatim(text)))
}

/// The `TYPE` of `CLIENT LIST` and `CLIENT KILL`.
#[derive(Clone, Copy)]
enum ClientType {
    Normal,
    Subscriber,
    /// A primary or a replica, which Moim does not have.
    Replication,
}

impl ClientType {
    fn parse(call: &Call<'_>, index: usize) -> Result<Self, Reply> {
        match call.get(index).to_ascii_lowercase().as_slice() {
            b"normal" => Ok(Self::Normal),
            b"pubsub" => Ok(Self::Subscriber),
            b"master" | b"replica" | b"slave" => Ok(Self::Replication),
            _ => Err(Reply::error(format!("ERR Unknown client type '{}'", call.text(index)))),
        }
    }

    fn has(self, connection: &Connection) -> bool {
        match self {
            Self::Normal => !connection.is_subscriber(),
            Self::Subscriber => connection.is_subscriber(),
            Self::Replication => false,
        }
    }
}

/// Clients parse `db=` as an integer, some as a signed one of 32 bits. A namespace with a name gets a number from its id,
/// above those of the numbered databases.
fn database_number(namespace: NamespaceId, store: &Store) -> u32 {
    let number = namespace_name(namespace, store).parse().ok();
    let number = number.filter(|number| *number < NamespaceId::NUMBERED);
    number.unwrap_or_else(|| (namespace.0 >> 1).max(NamespaceId::NUMBERED))
}

/// A connection's line of `CLIENT LIST`, without the line break.
pub(super) fn description(connection: &Connection) -> String {
    let mut text = String::new();
    describe(connection, Instant::now(), &mut text);
    text.pop();
    text
}

/// One line of `CLIENT LIST`, with only Redis's fields: some versions of go-redis reject others. No keys, values or
/// passwords.
fn describe(connection: &Connection, now: Instant, text: &mut String) {
    let Connection { id, peer, local, seen, .. } = connection;
    let session = connection.session.borrow();
    let seconds = |since: Instant| now.saturating_duration_since(since).as_secs();
    let (input, input_free) = seen.input.get();
    let buffered = seen.output.get();
    let output = buffered + connection.mailbox.backlog_bytes();
    let [channels, patterns, shard_channels] = connection.subscriptions.get();
    let (multi, multi_bytes) = match &session.transaction {
        Some(transaction) => {
            (i64::try_from(transaction.len()).unwrap_or(i64::MAX), transaction.bytes())
        }
        None => (-1, 0),
    };
    let mut flags = String::new();
    for (flag, set) in [
        ('P', connection.is_subscriber()),
        ('x', multi >= 0),
        ('b', connection.is_blocked()),
        ('e', session.marks.no_evict),
        ('T', session.marks.no_touch),
    ] {
        flags.extend(set.then_some(flag));
    }
    flags.push_str(tracking::flags(connection));
    let redirection = tracking::redirection(connection);
    let flags = if flags.is_empty() { "N".to_owned() } else { flags };
    let database = database_number(session.namespace, &connection.server.store);
    let (library, version) = &session.library;
    let user = if session.admitted { &session.user.name } else { "(none)" };
    writeln!(
        text,
        "id={id} addr={peer} laddr={local} fd=-1 name={} age={} idle={} flags={flags} db={database} sub={channels} \
         psub={patterns} ssub={shard_channels} multi={multi} qbuf={input} qbuf-free={input_free} argv-mem=0 \
         multi-mem={multi_bytes} rbs=0 rbp=0 \
         obl={buffered} oll=0 omem={output} tot-mem={} events=r cmd={} user={user} redir={redirection} resp={} lib-name={library} \
         lib-ver={version}",
        session.name,
        seconds(connection.created),
        seconds(seen.active.get()),
        input + input_free + output + multi_bytes,
        seen.command.get(),
        session.protocol.number(),
    )
    .expect("writing to a string does not fail");
}

/// Which connections `CLIENT KILL` is for.
#[derive(Default)]
struct Filter {
    user: Option<String>,
    id: Option<u64>,
    peer: Option<String>,
    local: Option<String>,
    kind: Option<ClientType>,
    skip_own: bool,
}

impl Filter {
    fn parse(call: &Call<'_>) -> Result<Self, Reply> {
        let mut filter = Self { skip_own: true, ..Self::default() };
        if !call.len().is_multiple_of(2) {
            return Err(syntax_error());
        }
        for at in (2..call.len()).step_by(2) {
            match call.get(at).to_ascii_uppercase().as_slice() {
                b"ID" => {
                    let id =
                        number::integer(call.get(at + 1)).and_then(|id| u64::try_from(id).ok());
                    let id = id.filter(|id| *id > 0);
                    let text = "ERR client-id should be greater than 0";
                    filter.id = Some(id.ok_or_else(|| Reply::error(text))?);
                }
                b"TYPE" => filter.kind = Some(ClientType::parse(call, at + 1)?),
                b"ADDR" => filter.peer = Some(call.text(at + 1)),
                b"LADDR" => filter.local = Some(call.text(at + 1)),
                b"USER" if call.server().user(call.get(at + 1)).is_some() => {
                    filter.user = Some(call.text(at + 1));
                }
                b"USER" => {
                    return Err(Reply::error(format!("ERR No such user '{}'", call.text(at + 1))));
                }
                b"SKIPME" if call.is(at + 1, "YES") => filter.skip_own = true,
                b"SKIPME" if call.is(at + 1, "NO") => filter.skip_own = false,
                _ => return Err(syntax_error()),
            }
        }
        Ok(filter)
    }

    fn selects(&self, connection: &Connection) -> bool {
        let is = |wanted: &Option<String>, address: SocketAddr| {
            wanted.as_ref().is_none_or(|wanted| *wanted == address.to_string())
        };
        self.kind.is_none_or(|kind| kind.has(connection))
            && self.user.as_ref().is_none_or(|name| *name == connection.session.borrow().user.name)
            && self.id.is_none_or(|id| id == connection.id)
            && is(&self.peer, connection.peer)
            && is(&self.local, connection.local)
    }
}

pub(super) fn kill(call: &Call<'_>) -> Decided {
    if call.len() == 3 {
        let peer = Some(call.text(2));
        let filter = Filter { peer, ..Filter::default() };
        return match kill_all(call, &filter) {
            0 => Err(Reply::error("ERR No such client")),
            _ => Ok(Step::Done(Reply::OK)),
        };
    }
    let filter = Filter::parse(call)?;
    Ok(Step::Done(Reply::Integer(kill_all(call, &filter))))
}

fn kill_all(call: &Call<'_>, filter: &Filter) -> i64 {
    let mut killed = 0;
    call.server().each(|connection| {
        let own = Rc::ptr_eq(connection, call.connection);
        if own && filter.skip_own || !filter.selects(connection) {
            return;
        }
        killed += 1;
        connection.close(if own { Closing::AfterReplies } else { Closing::Now });
    });
    killed
}
