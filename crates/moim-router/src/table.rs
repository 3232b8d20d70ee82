//! The router's commands: those of [`moim_commands`], and the commands about transactions, scripts and sessions.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use moim_commands::table::with_full_name;
use moim_commands::{Arguments, Flag, commands};

use crate::blocking::{pop, stream_read};
use crate::divided::moves;
use crate::{Call, Decided, consistent, keyspace, route, script, session, transaction};

type Function = fn(&Call<'_>) -> Decided;

/// The handler of a command.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// A function of the router.
    Router(Function),
    /// The function with this number in the table of the [`Client`](crate::Client).
    Client(usize),
}

/// One command.
pub type Command = moim_commands::table::Command<Handler>;

#[rustfmt::skip]
const OWN: &[moim_commands::table::Command<Function>] = commands! {
    "move" 3 [WRITE FAST] (1 1 1 [RW access update]) Generic "1.0.0" moves::refuse_move, "Returns an error, because no step can write two namespaces.";
    "select" 2 [LOADING STALE FAST] (0 0 0) Connection "1.0.0" session::select, "Selects a namespace by its number or name.";
    "multi" 1 [NOSCRIPT LOADING STALE FAST ALLOW_BUSY IN_MULTI] (0 0 0) Transactions "1.2.0" transaction::multi, "Starts a transaction.";
    "exec" 1 [NOSCRIPT LOADING STALE IN_MULTI SKIP_SLOWLOG] (0 0 0) Transactions "1.2.0" transaction::exec, "Executes the queued commands atomically.";
    "discard" 1 [NOSCRIPT LOADING STALE FAST ALLOW_BUSY IN_MULTI] (0 0 0) Transactions "2.0.0" transaction::discard, "Discards the queued commands.";
    "watch" -2 [NOSCRIPT LOADING STALE FAST ALLOW_BUSY ALONE IN_MULTI] (1 -1 1 [RO]) Transactions "2.2.0" transaction::watch, "Watches keys; EXEC aborts if any of them changes.";
    "unwatch" 1 [NOSCRIPT LOADING STALE FAST ALLOW_BUSY] (0 0 0) Transactions "2.2.0" transaction::unwatch, "Stops watching keys.";
    "eval" -3 [NOSCRIPT STALE MOVABLEKEYS NO_MANDATORY_KEYS SKIP_MONITOR] (0 0 0 [RW access update]) + Counted(2) Scripting "2.6.0" script::eval, "Runs a Lua script atomically.";
    "evalsha" -3 [NOSCRIPT STALE MOVABLEKEYS NO_MANDATORY_KEYS SKIP_MONITOR] (0 0 0 [RW access update]) + Counted(2) Scripting "2.6.0" script::eval, "Runs a stored Lua script by its SHA-1.";
    "eval_ro" -3 [NOSCRIPT STALE MOVABLEKEYS READONLY NO_MANDATORY_KEYS SKIP_MONITOR] (0 0 0 [RO access]) + Counted(2) Scripting "7.0.0" script::eval, "Runs a read-only Lua script.";
    "evalsha_ro" -3 [NOSCRIPT STALE MOVABLEKEYS READONLY NO_MANDATORY_KEYS SKIP_MONITOR] (0 0 0 [RO access]) + Counted(2) Scripting "7.0.0" script::eval, "Runs a stored read-only Lua script by its SHA-1.";
    "moim.token" 1 [NOSCRIPT FAST ALONE ON_CONNECTION] (0 0 0) {VARIES} Moim "0.1.0" consistent::token, "Returns the token of this connection's last answer from a consistent namespace.";
    "moim.after" 2 [NOSCRIPT FAST ALONE NO_MULTI ON_CONNECTION] (0 0 0) Moim "0.1.0" consistent::after, "Lets any owner that has reached a token answer this connection's reads, or turns that off.";
    "moim.watch" -2 [READONLY BLOCKING NOSCRIPT NO_MULTI] (1 1 1 [RO access]) {VARIES} Moim "0.1.0" consistent::watch::watch, "Returns the changes of a key or prefix in a consistent namespace, and can wait for them.";
};

/// The handler of a command of [`moim_commands`]. Most of them share one.
fn handler_of(name: &str, flags: Flag) -> Function {
    match name {
        "get" => route::get,
        "set" => route::set,
        "setex" | "psetex" => route::set_with_ttl,
        "copy" => route::copy,
        "keys" => keyspace::keys,
        "scan" => keyspace::scan,
        "dbsize" => keyspace::dbsize,
        "publish" | "spublish" => route::publish,
        "moim.lock" | "moim.unlock" => consistent::lock,
        "xread" | "xreadgroup" => stream_read::read,
        _ if flags.has(Flag::BLOCKING) => pop::pop,
        _ => route::run,
    }
}

static COMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let with_keys = moim_commands::table::all()
        .map(|row| row.with(Handler::Router(handler_of(row.name, row.flags))));
    with_keys.chain(OWN.iter().map(|row| row.with(Handler::Router(row.run)))).collect()
});

static BY_NAME: LazyLock<BTreeMap<&[u8], &Command>> =
    LazyLock::new(|| all().map(|command| (command.name.as_bytes(), command)).collect());

/// All commands of the router. `GET` and `SET` come first.
pub fn all() -> impl Iterator<Item = &'static Command> {
    COMMANDS.iter()
}

/// The command that these arguments call, if the router has it.
pub fn find(arguments: Arguments<'_>) -> Option<&'static Command> {
    let common = COMMANDS[..2].iter().find(|command| arguments.is(0, command.name));
    common
        .or_else(|| named(arguments.get(0), None))
        .or_else(|| named(arguments.get(0), Some(arguments.get(1))))
}

/// Looks up a command by name, ignoring case.
pub(crate) fn named(name: &[u8], subcommand: Option<&[u8]>) -> Option<&'static Command> {
    with_full_name(name, subcommand, |name| BY_NAME.get(name).copied())
}
