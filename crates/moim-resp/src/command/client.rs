//! `CLIENT`: inspects and controls connections. On the plain port it covers those of all nodes.

use std::fmt::Write as _;
use std::time::Instant;

use moim_core::NamespaceId;
use moim_router::blocking::Blocked;

use super::super::arguments::Arguments;
use super::super::client_ids::is_of_node;
use super::super::connection::{Closing, Connection};
use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::super::session::Replies;
use super::client_filter::Filter;
use super::conversation::client_name;
use super::everywhere::Broadcast;
use super::{Call, Decided, Route, reply_too_large, syntax_error};
use crate::command::tracking;

pub(super) fn id(call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::count(call.connection.id)))
}

pub(super) fn getname(call: &Call<'_>) -> Decided {
    let session = call.connection.session.borrow();
    let name = (!session.name.is_empty()).then(|| session.name.clone());
    Ok(Route::Done(name.map_or(Reply::Null, Reply::text)))
}

pub(super) fn setname(call: &Call<'_>) -> Decided {
    call.connection.session.borrow_mut().name = client_name(call.get(2))?;
    Ok(Route::Done(Reply::OK))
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
    Ok(Route::Done(Reply::OK))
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
    Ok(Route::Done(Reply::OK))
}

pub(super) fn no_touch(call: &Call<'_>) -> Decided {
    call.connection.session.borrow_mut().marks.no_touch = on_or_off(call)?;
    Ok(Route::Done(Reply::OK))
}

pub(super) fn reply(call: &Call<'_>) -> Decided {
    let replies = &mut call.connection.session.borrow_mut().replies;
    match () {
        () if call.is(2, "ON") => {
            *replies = Replies::On;
            return Ok(Route::Done(Reply::OK));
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
    Ok(Route::Done(Reply::Silence))
}

/// `CLIENT CAPA`. As in Valkey, unknown capabilities are ignored.
pub(super) fn capa(call: &Call<'_>) -> Decided {
    call.connection.session.borrow_mut().marks.accepts_redirects |=
        (2..call.len()).any(|at| call.is(at, "REDIRECT"));
    Ok(Route::Done(Reply::OK))
}

pub(super) fn unblock(call: &Call<'_>) -> Decided {
    let own = unblock_here(call.server(), call.arguments)?;
    let (id, mut broadcast) = (u64::try_from(call.integer(2)?).unwrap_or(0), Broadcast::of(call));
    broadcast.peers.retain(|peer| is_of_node(id, *peer));
    Ok(broadcast.into_step(own, |gathered| {
        let count = Reply::Integer(gathered.sum());
        gathered.confirmed().and(Ok(count))
    }))
}

pub(super) fn unblock_here(server: &RedisServer, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let how = match arguments.len() {
        3 => Blocked::UnblockedByTimeout,
        4 if arguments.is(3, "TIMEOUT") => Blocked::UnblockedByTimeout,
        4 if arguments.is(3, "ERROR") => Blocked::UnblockedByError,
        _ => return Err(Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    let connection = u64::try_from(arguments.integer(2)?).ok().and_then(|id| server.connection(id));
    let blocked = connection.filter(|connection| connection.routing.blocked.get() == Blocked::Yes);
    if let Some(connection) = &blocked {
        connection.routing.blocked.set(how);
        connection.wake();
    }
    Ok(Reply::count(blocked.is_some()))
}

pub(super) fn info(call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::Verbatim(description(call.connection) + "\n")))
}

/// Checks a command's filter, and finds the peers whose connections it can select.
fn filter_and_peers(call: &Call<'_>) -> Result<(Filter, Broadcast), Reply> {
    let filter = Filter::parse(call.arguments)?;
    if let Some(name) = filter.users().find(|name| call.server().user(name.as_bytes()).is_none()) {
        return Err(Reply::error(format!("ERR No such user '{name}'")));
    }
    let mut broadcast = Broadcast::of(call);
    broadcast.peers.retain(|peer| filter.concerns(*peer));
    Ok((filter, broadcast))
}

pub(super) fn list(call: &Call<'_>) -> Decided {
    let (_, broadcast) = filter_and_peers(call)?;
    let own = list_here(call.server(), call.arguments, Some(call.connection.id))?;
    let bytes_max = call.server().settings.output_bytes_max;
    Ok(broadcast.into_step(own, move |gathered| {
        if gathered.replies.iter().map(Reply::weight).sum::<usize>() > bytes_max {
            return Err(reply_too_large(bytes_max));
        }
        let text = |reply| if let Reply::Verbatim(text) = reply { Some(text) } else { None };
        Ok(Reply::Verbatim(gathered.replies.into_iter().filter_map(text).collect()))
    }))
}

pub(super) fn list_here(
    server: &RedisServer,
    arguments: Arguments<'_>,
    caller: Option<u64>,
) -> Result<Reply, Reply> {
    let (filter, now, mut text) = (Filter::parse(arguments)?, Instant::now(), String::new());
    server.each(|connection| {
        if filter.selects(connection, caller) {
            describe(connection, now, &mut text);
            let (input, output) =
                (connection.seen.received_bytes.get(), connection.seen.sent_bytes.get());
            let commands = connection.flow.borrow().ended();
            writeln!(text, " tot-net-in={input} tot-net-out={output} tot-cmds={commands}")
                .expect("writing to a string does not fail");
        }
    });
    Ok(Reply::Verbatim(text))
}

/// The number that selects a namespace. Clients parse it as a signed integer of 32 bits, so a
/// deleted namespace shows the highest one.
pub(super) fn database_number(connection: &Connection, namespace: NamespaceId) -> u32 {
    let origin = connection.routing.origin_of(namespace);
    connection.server.node.namespaces(|all| match all.by_origin(origin) {
        Some(policy) => moim_commands::database_number::of_any(&policy.name),
        None => i32::MAX.unsigned_abs(),
    })
}

/// A connection's line of `CLIENT INFO`, without the line break.
pub(super) fn description(connection: &Connection) -> String {
    let mut text = String::new();
    describe(connection, Instant::now(), &mut text);
    text
}

/// Appends the fields that `CLIENT INFO` and `CLIENT LIST` share. Some versions of go-redis reject any other field in
/// `CLIENT INFO`. No field has keys, values or passwords.
fn describe(connection: &Connection, now: Instant, text: &mut String) {
    let Connection { id, peer, local, seen, .. } = connection;
    let session = connection.session.borrow();
    let seconds = |since: Instant| now.saturating_duration_since(since).as_secs();
    let (input, input_free) = seen.input.get();
    let buffered = seen.output.get();
    let output = buffered + connection.mailbox.backlog_bytes();
    let [channels, patterns, shard_channels] = connection.subscriptions.get();
    let (multi, multi_bytes) = match &connection.routing.session.borrow().transaction {
        Some(transaction) => {
            (i64::try_from(transaction.queued()).unwrap_or(i64::MAX), transaction.bytes())
        }
        None => (-1, 0),
    };
    let mut flags = String::new();
    for (flag, set) in [
        ('O', session.monitor.is_some()),
        ('P', connection.is_subscriber()),
        ('x', multi >= 0),
        ('b', connection.routing.is_blocked()),
        ('e', session.marks.no_evict),
        ('T', session.marks.no_touch),
    ] {
        flags.extend(set.then_some(flag));
    }
    flags.push_str(tracking::flags(connection));
    let redirection = tracking::redirection(connection);
    let flags = if flags.is_empty() { "N".to_owned() } else { flags };
    let database = database_number(connection, connection.namespace());
    let (library, version) = &session.library;
    let user = if session.admitted { &session.user.name } else { "(none)" };
    write!(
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
        connection.protocol().number(),
    )
    .expect("writing to a string does not fail");
}

pub(super) fn kill(call: &Call<'_>) -> Decided {
    let (filter, mut broadcast) = filter_and_peers(call)?;
    let own = kill_here(call.server(), call.arguments, Some(call.connection.id))?;
    if filter.has_address() && own != Reply::Integer(0) {
        broadcast.peers.clear();
    }
    let is_old_form = call.len() == 3;
    Ok(broadcast.into_step(own, move |gathered| {
        let killed = gathered.sum();
        if killed == 0 || !filter.has_address() {
            gathered.confirmed()?;
        }
        match killed {
            0 if is_old_form => Err(Reply::error("ERR No such client")),
            _ if is_old_form => Ok(Reply::OK),
            _ => Ok(Reply::Integer(killed)),
        }
    }))
}

pub(super) fn kill_here(
    server: &RedisServer,
    arguments: Arguments<'_>,
    caller: Option<u64>,
) -> Result<Reply, Reply> {
    let (filter, mut killed) = (Filter::parse(arguments)?, 0);
    server.each(|connection| {
        if filter.selects(connection, caller) {
            killed += 1;
            let is_caller = caller == Some(connection.id);
            connection.close(if is_caller { Closing::AfterReplies } else { Closing::Now });
        }
    });
    Ok(Reply::Integer(killed))
}
