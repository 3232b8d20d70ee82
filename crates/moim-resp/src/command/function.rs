//! `FUNCTION` and `FCALL`. The libraries are in [`moim_runtime::functions`], and a call runs as a script.

use std::rc::Rc;

use bytes::Bytes;
use moim_commands::glob::Glob;
use moim_commands::number;
use moim_router::failure;
use moim_runtime::agreement::NotAgreed;
use moim_runtime::functions::{self, Catalog, Existing, FunctionError};
use moim_runtime::handle::NodeHandle;
use moim_script::Library;

use super::super::arguments::{Arguments, OwnedArguments};
use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::{Call, Decided, Route, scripting};

/// The longest pattern of `FUNCTION LIST`.
const PATTERN_BYTES_MAX: usize = 1_024;

/// The decoded libraries of one version of the cluster record.
#[derive(Debug, Default)]
pub(crate) struct CachedCatalog {
    version: u64,
    catalog: Rc<Catalog>,
}

fn catalog(server: &RedisServer) -> Rc<Catalog> {
    let mut cached = server.functions.borrow_mut();
    server.node.record(|record| {
        if let Some(record) = record.filter(|record| record.version != cached.version) {
            let catalog = Rc::new(Catalog::decode(&record.libraries.encoded));
            *cached = CachedCatalog { version: record.version, catalog };
        }
    });
    Rc::clone(&cached.catalog)
}

/// Whether a function exists, and has the flag `no-writes`.
pub(super) fn is_read_only(server: &RedisServer, name: &[u8]) -> bool {
    catalog(server).find(name).is_some_and(|(_, function)| function.is_read_only())
}

/// Turns `FCALL` or `FCALL_RO` into a call of the function's library. Also returns the library's SHA-1 and text.
pub(crate) fn as_script(
    server: &RedisServer,
    arguments: Arguments<'_>,
) -> Result<(OwnedArguments, (String, Bytes)), Reply> {
    let catalog = catalog(server);
    let found = catalog.find(arguments.get(1));
    let (entry, function) = found.ok_or_else(|| Reply::error("ERR Function not found"))?;
    let keys = number::integer(arguments.get(2));
    let keys = keys.ok_or_else(|| Reply::error("ERR Bad number of keys provided"))?;
    let keys =
        usize::try_from(keys).or(Err(Reply::error("ERR Number of keys can't be negative")))?;
    if keys > arguments.skip(3).len() {
        return Err(Reply::error("ERR Number of keys can't be greater than number of args"));
    }
    if arguments.is(0, "fcall_ro") && !function.is_read_only() {
        return Err(Reply::error(
            "ERR Can not execute a script with write flag using *_ro command.",
        ));
    }
    let name: &[u8] = if function.is_read_only() { b"evalsha_ro" } else { b"evalsha" };
    let words = [name, entry.sha.as_bytes()].into_iter().chain(arguments.skip(2));
    let command = OwnedArguments::gather(words.chain([function.name.as_bytes()]));
    Ok((command, (entry.sha.clone(), entry.library.code.clone())))
}

/// `FCALL` and `FCALL_RO`.
pub(super) fn fcall(call: &Call<'_>) -> Decided {
    let (node, namespace) = (&call.server().node, call.connection.namespace());
    // A node that has no cluster yet does not know the libraries.
    node.admission().map_err(|why| failure::reply(&why, namespace, node))?;
    let (command, text) = as_script(call.server(), call.arguments)?;
    moim_router::script::start(&call.connection.routed(), command, text)
}

/// Runs a change of the libraries as the connection's task.
fn changing(
    call: &Call<'_>,
    change: impl AsyncFnOnce(&NodeHandle) -> Result<Reply, FunctionError> + 'static,
) -> Decided {
    let server = Rc::clone(call.server());
    let namespace = call.connection.namespace();
    server.node.admission().map_err(|why| failure::reply(&why, namespace, &server.node))?;
    Ok(Route::Task(Box::pin(async move {
        change(server.node.handle()).await.unwrap_or_else(|error| match error {
            FunctionError::NotAgreed(NotAgreed::Timeout | NotAgreed::Unconfirmed) => {
                Reply::error(format!("TIMEOUT {error}"))
            }
            _ => Reply::error(format!("ERR {error}")),
        })
    })))
}

/// Cluster clients send a change to every node. It has taken effect at the first, and must not fail at the others.
fn without_replacing(may_be_done: bool) -> Existing {
    if may_be_done { Existing::RejectOtherCode } else { Existing::Reject }
}

pub(super) fn load(call: &Call<'_>) -> Decided {
    let last = call.len() - 1;
    if let Some(at) = (2..last).find(|&at| !call.is(at, "REPLACE")) {
        return Err(unknown("Unknown option given:", call.get(at)));
    }
    let (code, is_broadcast) = (call.arguments.bytes(last), call.on_cluster_port());
    changing(call, async move |handle| {
        let library = functions::compile(handle, code)?;
        let edit = |catalog: &mut Catalog, may_be_done| {
            let existing = without_replacing(is_broadcast || may_be_done);
            catalog.add(library.clone(), if last > 2 { Existing::Replace } else { existing })
        };
        functions::change(handle, edit).await?;
        Ok(Reply::text(library.name))
    })
}

pub(super) fn delete(call: &Call<'_>) -> Decided {
    let name = String::from_utf8_lossy(call.get(2)).into_owned();
    let is_broadcast = call.on_cluster_port();
    changing(call, async move |handle| {
        let edit = |catalog: &mut Catalog, may_be_done| {
            let is_gone = catalog.remove(&name).is_some() || is_broadcast || may_be_done;
            is_gone.then_some(()).ok_or_else(|| FunctionError::Invalid("Library not found".into()))
        };
        functions::change(handle, edit).await.map(|()| Reply::OK)
    })
}

pub(super) fn flush(call: &Call<'_>) -> Decided {
    scripting::check_flush(call)?;
    if catalog(call.server()).libraries().len() == 0 {
        return Ok(Route::Done(Reply::OK));
    }
    changing(call, async |handle| {
        let edit = |catalog: &mut Catalog, _| {
            *catalog = Catalog::default();
            Ok(())
        };
        functions::change(handle, edit).await.map(|()| Reply::OK)
    })
}

pub(super) fn dump(call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::Bulk(catalog(call.server()).dump())))
}

pub(super) fn restore(call: &Call<'_>) -> Decided {
    if call.len() > 4 {
        return Err(Reply::error(
            "ERR unknown subcommand or wrong number of arguments for 'restore'. Try FUNCTION HELP.",
        ));
    }
    let has = |policy| call.len() == 4 && call.is(3, policy);
    let (flushes, replaces) = (has("FLUSH"), has("REPLACE"));
    if call.len() == 4 && !(flushes || replaces || has("APPEND")) {
        return Err(Reply::error(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    }
    let (payload, is_broadcast) = (call.arguments.bytes(2), call.on_cluster_port());
    changing(call, async move |handle| {
        let new = functions::compile_payload(handle, &payload).await?;
        let edit = |catalog: &mut Catalog, may_be_done| {
            if flushes {
                *catalog = Catalog::default();
            }
            let existing = without_replacing(is_broadcast || may_be_done);
            catalog.add_all(&new, if replaces { Existing::Replace } else { existing })
        };
        functions::change(handle, edit).await.map(|()| Reply::OK)
    })
}

pub(super) fn list(call: &Call<'_>) -> Decided {
    let (mut with_code, mut pattern, mut at) = (false, None, 2);
    while at < call.len() {
        if !with_code && call.is(at, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && call.is(at, "LIBRARYNAME") {
            at += 1;
            let given = (at < call.len()).then(|| call.get(at));
            pattern =
                Some(given.ok_or_else(|| Reply::error("ERR library name argument was not given"))?);
        } else {
            return Err(unknown("Unknown argument", call.get(at)));
        }
        at += 1;
    }
    let pattern = pattern.unwrap_or(b"*");
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(Reply::error(format!("ERR the pattern may have {PATTERN_BYTES_MAX} bytes")));
    }
    let (catalog, mut glob) = (catalog(call.server()), Glob::new(&pattern.to_ascii_lowercase()));
    let listed = catalog.libraries().filter(|it| glob.matches(it.name.to_lowercase().as_bytes()));
    Ok(Route::Done(Reply::Array(listed.map(|library| describe(library, with_code)).collect())))
}

fn describe(library: &Library, with_code: bool) -> Reply {
    let functions = library.functions.iter().map(|function| {
        let flags = function.flag_names().map(|name| Reply::Simple(name.into()));
        Reply::map([
            ("name", Reply::text(&function.name)),
            ("description", Reply::value(function.description.clone())),
            ("flags", Reply::Set(flags.collect())),
        ])
    });
    let mut fields = vec![
        (Reply::text("library_name"), Reply::text(&library.name)),
        (Reply::text("engine"), Reply::text("LUA")),
        (Reply::text("functions"), Reply::Array(functions.collect())),
    ];
    if with_code {
        fields.push((Reply::text("library_code"), Reply::Bulk(library.code.clone())));
    }
    Reply::Map(fields)
}

/// No function is running while a node answers a command.
pub(super) fn stats(call: &Call<'_>) -> Decided {
    let catalog = catalog(call.server());
    let counts = Reply::map([
        ("libraries_count", Reply::count(catalog.libraries().len())),
        ("functions_count", Reply::count(catalog.function_count())),
    ]);
    let engines = Reply::map([("LUA", counts)]);
    Ok(Route::Done(Reply::map([("running_script", Reply::Null), ("engines", engines)])))
}

fn unknown(what: &str, word: &[u8]) -> Reply {
    Reply::error(format!("ERR {what} {}", String::from_utf8_lossy(&word[..word.len().min(128)])))
}
