//! `CLIENT PAUSE` and `CLIENT UNPAUSE`. A paused command stays in its connection's input buffer.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use moim_router::{PAUSE_POLL_INTERVAL, Transaction};
use moim_script::forbids_writes;

use super::super::arguments::{Arguments, OwnedArguments};
use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::number;
use super::super::redis_server::RedisServer;
use super::super::settings::Port;
use super::everywhere::{Broadcast, Gathered};
use super::{Call, Command, Decided, Flag, Found, Route, Verdict, function, table};

/// The pause of one node's clients.
#[derive(Debug, Default)]
pub(crate) struct ClientPause(Cell<Option<Pause>>);

#[derive(Clone, Copy, Debug)]
struct Pause {
    since: Instant,
    until: Instant,
    holds_reads: bool,
}

impl ClientPause {
    fn current(&self) -> Option<Pause> {
        if self.0.get()?.until <= Instant::now() {
            self.0.set(None);
        }
        self.0.get()
    }

    /// The time until which a command must wait, if it is paused.
    pub(crate) fn holds(&self, is_write: impl FnOnce() -> bool) -> Option<Instant> {
        let pause = self.current()?;
        (pause.holds_reads || is_write()).then_some(pause.until)
    }

    /// Like [`Self::holds`], for a Redis command. An operator can always log in and end the pause.
    pub(crate) fn holds_command(
        &self,
        connection: &Connection,
        found: &Found,
        arguments: Arguments<'_>,
    ) -> Option<Instant> {
        let command = found.command;
        let until = self.holds(|| {
            is_write(&connection.server, command, arguments)
                || (command.name == "exec" && has_queued_write(connection))
        })?;
        let is_exempt = !matches!(found.verdict, Verdict::Run | Verdict::Queue)
            || command.has(Flag::NO_AUTH)
            || command.name == "client|unpause"
            || connection.port == Port::Sentinel;
        (!is_exempt).then_some(until)
    }
}

/// As in Redis, the commands that would reach a replica count as writes. So does a script whose text
/// this node has not fetched yet.
fn is_write(server: &RedisServer, command: &Command, arguments: Arguments<'_>) -> bool {
    let first = if arguments.len() > 1 { arguments.get(1) } else { &[] };
    match command.name {
        "eval" => !forbids_writes(first),
        "evalsha" => {
            !server.router.scripts.borrow().get(first).is_some_and(|it| forbids_writes(&it))
        }
        "fcall" => !function::is_read_only(server, first),
        "publish" | "spublish" | "pfcount" => true,
        _ => command.has(Flag::WRITE),
    }
}

fn has_queued_write(connection: &Connection) -> bool {
    let session = connection.routing.session.borrow();
    let queued = session.transaction.as_ref().map_or_default(Transaction::commands);
    queued.iter().any(|it| {
        table::find(it.borrow())
            .is_ok_and(|(_, command)| is_write(&connection.server, command, it.borrow()))
    })
}

/// Replies when the commands that began before the pause have ended, so that no write takes effect after the reply.
pub(super) fn pause(call: &Call<'_>) -> Decided {
    parse(call.arguments)?;
    let broadcast = Broadcast::of(call);
    let connection = Rc::clone(call.connection);
    Ok(Route::Task(Box::pin(async move {
        pause_everywhere(&connection, broadcast).await.unwrap_or_else(|error| error)
    })))
}

async fn pause_everywhere(
    connection: &Connection,
    mut broadcast: Broadcast,
) -> Result<Reply, Reply> {
    let started = Instant::now();
    loop {
        let own = pause_here(&connection.server, broadcast.command.borrow(), Some(connection.id))?;
        let mut gathered = broadcast.clone().run().await?;
        gathered.replies.push(own);
        let busy = gathered.sum();
        gathered.confirmed()?;
        if busy == 0 {
            return Ok(Reply::OK);
        }
        if started.elapsed() >= broadcast.timeout {
            return Err(Reply::error(format!(
                "TIMEOUT the clients are paused, but {busy} of them still run earlier commands after {} ms; repeat the \
                 command to wait longer",
                broadcast.timeout.as_millis()
            )));
        }
        // A pause of no length only counts the busy connections again.
        broadcast.command = OwnedArguments::of(&["client", "pause", "0", "write"]);
        tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
    }
}

/// Starts or extends this node's pause. Returns the number of other connections that still run an earlier command.
pub(super) fn pause_here(
    server: &RedisServer,
    arguments: Arguments<'_>,
    caller: Option<u64>,
) -> Result<Reply, Reply> {
    let mut pause = parse(arguments)?;
    if let Some(earlier) = server.pause.current() {
        pause.since = earlier.since;
        pause.until = pause.until.max(earlier.until);
        pause.holds_reads |= earlier.holds_reads;
    }
    server.pause.0.set(Some(pause));
    let mut busy = 0;
    if server.pause.current().is_some() {
        server.each(|connection| {
            let only_waits = Some(connection.id) == caller
                || connection.routing.is_blocked()
                || matches!(connection.seen.command.get(), "client|pause" | "wait" | "waitaof");
            busy += i64::from(connection.flow.borrow().runs_command_from(pause.since, only_waits));
        });
    }
    Ok(Reply::Integer(busy))
}

fn parse(arguments: Arguments<'_>) -> Result<Pause, Reply> {
    if arguments.len() > 4 {
        return Err(Reply::error(
            "ERR unknown subcommand or wrong number of arguments for 'pause'. Try CLIENT HELP.",
        ));
    }
    let holds_reads = arguments.len() == 3 || arguments.is(3, "ALL");
    if !holds_reads && !arguments.is(3, "WRITE") {
        return Err(Reply::error("ERR CLIENT PAUSE mode must be WRITE or ALL"));
    }
    let length_ms = number::integer(arguments.get(2))
        .ok_or_else(|| Reply::error("ERR timeout is not an integer or out of range"))?;
    let length_ms = u64::try_from(length_ms).or(Err(Reply::error("ERR timeout is negative")))?;
    let end_ms = moim_runtime::clock::wall_micros() / 1_000 + length_ms;
    let since = Instant::now();
    match since.checked_add(Duration::from_millis(length_ms)) {
        Some(until) if i64::try_from(end_ms).is_ok() => Ok(Pause { since, until, holds_reads }),
        _ => Err(Reply::error("ERR timeout is out of range")),
    }
}

pub(super) fn unpause(call: &Call<'_>) -> Decided {
    Ok(Broadcast::of(call).into_step(unpause_here(call.server()), Gathered::confirmed))
}

pub(super) fn unpause_here(server: &RedisServer) -> Reply {
    if server.pause.0.take().is_some() {
        server.each(|connection| connection.wake());
    }
    Reply::OK
}
