//! The subcommands of `SCRIPT`, and the commands that a running script calls. The router runs `EVAL` and keeps the texts.

use std::rc::Rc;

use moim_commands::program::no_script;
use moim_commands::{Arguments, Keys, Reply};
use moim_router::script;
use moim_script::{Environment, Limits, ScriptRunner};

use super::super::redis_server::RedisServer;
use super::everywhere::Broadcast;
use super::{Call, Decided, Flag, Route, object, refused, script_needs, table};

/// Whether a script's user may run a command, if there is such a command.
fn permits(keys: &Keys, arguments: Arguments<'_>) -> Option<bool> {
    table::find(arguments).ok().map(|(_, command)| keys.permits(command, arguments))
}

/// A script engine whose scripts call this server's commands.
pub fn script_runner(limits: Limits) -> ScriptRunner {
    let environment = Environment {
        call: call_from_script,
        permits,
        wall_micros: moim_runtime::clock::wall_micros,
        redis_version: super::conversation::REDIS_VERSION,
    };
    ScriptRunner::new(environment, limits)
}

/// Runs a command of a script. A command that Redis would run here and Moim cannot refuses the whole script.
fn call_from_script(keys: &mut Keys, arguments: Arguments<'_>, read_only: bool) -> Reply {
    let Ok((_, command)) = table::find(arguments) else {
        return match refused::explanation(arguments) {
            Some(why) => keys
                .refuse_with(format!("ERR This Redis command is not allowed from script: {why}")),
            None => Reply::error("ERR Unknown Redis command called from script"),
        };
    };
    if !command.takes(arguments.len()) {
        return Reply::error("ERR Wrong number of args calling Redis command from script");
    }
    if command.has(Flag::NOSCRIPT) {
        return Reply::error("ERR This Redis command is not allowed from script");
    }
    if let Err(error) = keys.authorize(command, arguments) {
        return error;
    }
    // Redis counts these as writes here: `PFCOUNT` may store its result, and messages are replicated.
    let counts_as_write = matches!(command.name, "pfcount" | "publish" | "spublish");
    if read_only && (command.has(Flag::WRITE) || counts_as_write) {
        return Reply::error("ERR Write commands are not allowed from read-only scripts.");
    }
    let uses_data = command.has(Flag::WRITE) || command.has(Flag::READONLY);
    if uses_data && let Err(error) = keys.require_selected_database() {
        return error;
    }
    if !command.has(Flag::ADMIN) {
        keys.record_call(arguments);
    }
    match moim_commands::table::find(arguments) {
        Some(command) => command.call(keys, arguments),
        None if command.name == "select" => keys.select(arguments),
        None if matches!(command.name, "object|idletime" | "object|freq") => {
            object::usage_in_script(keys, arguments)
        }
        None if script_needs::is_answerable(command) => keys.ask_client_node(arguments),
        None => keys.refuse_with(script_needs::not_in_step(command)),
    }
}

pub(super) fn load(call: &Call<'_>) -> Decided {
    let (text, server) = (call.get(2).to_vec(), Rc::clone(call.server()));
    Ok(Route::Task(Box::pin(async move {
        script::save(&server.router, &text).await.map_or_else(|error| error, Reply::text)
    })))
}

pub(super) fn exists(call: &Call<'_>) -> Decided {
    let names: Vec<Vec<u8>> = call.arguments.skip(2).map(<[u8]>::to_vec).collect();
    let server = Rc::clone(call.server());
    Ok(Route::Task(Box::pin(async move {
        let mut known = Vec::with_capacity(names.len());
        for sha in names {
            known.push(Reply::Integer(script::find(&server.router, &sha).await.is_some().into()));
        }
        Reply::Array(known)
    })))
}

pub(super) fn show(call: &Call<'_>) -> Decided {
    let (sha, server) = (call.arguments.bytes(2), Rc::clone(call.server()));
    Ok(Route::Task(Box::pin(async move {
        script::find(&server.router, &sha).await.map_or_else(no_script, Reply::Bulk)
    })))
}

/// A script always ends before the node can read a command to kill it.
pub(super) fn kill(_call: &Call<'_>) -> Decided {
    Err(Reply::error("NOTBUSY No scripts in execution right now."))
}

pub(super) fn check_flush(call: &Call<'_>) -> Result<(), Reply> {
    match call.len() {
        2 => Ok(()),
        3 if call.is(2, "ASYNC") || call.is(2, "SYNC") => Ok(()),
        _ if call.command.name == "script|flush" => {
            Err(Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option"))
        }
        3 => Err(Reply::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
        _ => Err(Reply::error(
            "ERR unknown subcommand or wrong number of arguments for 'flush'. Try FUNCTION HELP.",
        )),
    }
}

/// Deletes all stored scripts and empties the nodes' caches.
pub(super) fn flush(call: &Call<'_>) -> Decided {
    check_flush(call)?;
    let broadcast = Broadcast::of(call);
    let walk = script::walk(&call.server().router)?;
    let server = Rc::clone(call.server());
    Ok(Route::Task(Box::pin(async move {
        let deleted = super::flush::delete_all(&server, &walk).await;
        // This comes last, because another client may fetch a stored script until it is deleted.
        flush_here(&server);
        let confirmation = broadcast.confirm().await;
        deleted.err().unwrap_or(confirmation)
    })))
}

/// Empties this node's cache.
pub(super) fn flush_here(server: &RedisServer) -> Reply {
    server.router.scripts.borrow_mut().flush();
    Reply::OK
}
