//! `EVAL` and its relatives.
//!
//! A script runs in a step at the owner of its keys' slot; a script without keys runs on this node. Each node caches the
//! texts that it has seen. It also stores each new text in a hidden namespace, where the other nodes find it, because a
//! client that has sent a script once expects every node to know it.

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use foldhash::fast::FixedState;
use moim_commands::Keys;
use moim_commands::program::ScriptCall;
use moim_core::NamespaceId;
use moim_node::api::{Action, Expiry};
use moim_node::namespace::SCRIPTS;
use moim_node::{Outcome, Request};
use moim_script::{Environment, Limits, ScriptRunner, no_script, sha1_hex};

use super::super::arguments::{Arguments, OwnedArguments};
use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::failure;
use super::super::order::Role;
use super::super::redis_server::RedisServer;
use super::everywhere::Broadcast;
use super::program::{Plan, keys_max};
use super::walk::Walk;
use super::well_known::WELL_KNOWN;
use super::{Call, Decided, Flag, Step, refused, script_needs, table};
use crate::buffer_pool;

/// Texts that a node remembers; beyond it the oldest are forgotten, and sent again.
const TEXTS_MAX: usize = 2_000;

/// Bytes of all texts together.
const TEXTS_BYTES_MAX: usize = 32 << 20;

/// The longest script.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// Digits of a SHA-1.
const SHA_DIGITS: usize = 40;

/// A SHA-1 and the text that has it.
pub(super) type NamedText = (&'static str, &'static str);

/// The texts of scripts by their SHA-1.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    texts: HashMap<String, Bytes, FixedState>,
    order: VecDeque<String>,
    bytes: usize,
    /// Whether this node has served `SCRIPT FLUSH`, which also removes the well-known scripts.
    is_flushed: bool,
}

impl Scripts {
    fn get(&self, sha: &[u8]) -> Option<Bytes> {
        let sha = std::str::from_utf8(sha).ok().filter(|sha| sha.len() == SHA_DIGITS)?;
        let sha = sha.to_ascii_lowercase();
        let well_known = WELL_KNOWN.iter().find(|(known, _)| *known == sha && !self.is_flushed);
        let well_known = well_known.map(|(_, text)| Bytes::from_static(text.as_bytes()));
        well_known.or_else(|| self.texts.get(&sha).cloned())
    }

    /// How many there are, and their bytes.
    pub(super) fn held(&self) -> (usize, usize) {
        (self.texts.len(), self.bytes)
    }

    fn put(&mut self, text: &[u8]) -> String {
        let sha = sha1_hex(text);
        if self.texts.contains_key(&sha) {
            return sha;
        }
        self.bytes += text.len();
        self.order.push_back(sha.clone());
        self.texts.insert(sha.clone(), Bytes::copy_from_slice(text));
        while self.order.len() > TEXTS_MAX || self.bytes > TEXTS_BYTES_MAX {
            let Some(oldest) = self.order.pop_front() else { break };
            let oldest = self.texts.remove(&oldest);
            self.bytes -= oldest.map_or(0, |text| text.len());
        }
        sha
    }
}

fn check_length(text: &[u8]) -> Result<(), Reply> {
    let bytes = text.len();
    if bytes <= TEXT_BYTES_MAX {
        return Ok(());
    }
    let why = format!("ERR the script has {bytes} bytes, the limit is {TEXT_BYTES_MAX}");
    Err(Reply::error(why))
}

/// `EVAL` or `EVAL_RO` with this text, in place of `EVALSHA` or `EVALSHA_RO`.
pub(super) fn with_text(arguments: Arguments<'_>, text: &[u8]) -> OwnedArguments {
    let name: &[u8] = if arguments.is(0, "evalsha_ro") { b"eval_ro" } else { b"eval" };
    OwnedArguments::gather([name, text].into_iter().chain(arguments.skip(2)))
}

/// The SHA-1 and text of a script, if the command contains the text.
pub(super) fn text_of(arguments: Arguments<'_>) -> Option<(String, Bytes)> {
    let has_text = arguments.is(0, "eval") || arguments.is(0, "eval_ro");
    has_text.then(|| (sha1_hex(arguments.get(1)), arguments.bytes(1)))
}

/// Adds a script to those of a program, unless it is among them.
pub(super) fn add_text(texts: &mut Vec<(String, Bytes)>, text: (String, Bytes)) {
    if texts.iter().all(|(sha, _)| *sha != text.0) {
        texts.push(text);
    }
}

/// The role of the script with this SHA-1.
pub(super) fn role_of(sha: &str) -> Role {
    Role::Script(moim_core::fingerprint(sha.as_bytes()))
}

/// The SHA-1 and text of a call's script, if it is in this node's cache.
pub(super) fn known(server: &RedisServer, call: &ScriptCall<'_>) -> Option<(String, Bytes)> {
    let sha = match call.script.len() {
        SHA_DIGITS if call.by_sha => String::from_utf8_lossy(call.script).to_ascii_lowercase(),
        ..=TEXT_BYTES_MAX if !call.by_sha => sha1_hex(call.script),
        _ => return None,
    };
    let text = server.scripts.borrow().get(sha.as_bytes())?;
    Some((sha, text))
}

/// The same for any script: a new text is compiled and stored, and an unknown SHA-1 is looked up in the cluster.
pub(super) async fn learn(
    server: &RedisServer,
    arguments: Arguments<'_>,
) -> Result<(String, Bytes), Reply> {
    if ScriptCall::is_script(arguments)
        && text_of(arguments).is_none()
        && arguments.get(1).len() != SHA_DIGITS
    {
        return Err(no_script());
    }
    let call = ScriptCall::parse(arguments)?;
    if let Some(known) = known(server, &call) {
        return Ok(known);
    }
    if call.by_sha {
        fetch(server, call.script).await;
        return known(server, &call).ok_or_else(no_script);
    }
    Ok((store(server, call.script).await?, Bytes::copy_from_slice(call.script)))
}

/// Compiles a script and stores it here and for the other nodes. If the latter fails, they have their clients send it.
async fn store(server: &RedisServer, text: &[u8]) -> Result<String, Reply> {
    check_length(text)?;
    server.store.scripts(|scripts| scripts.check(text))?;
    let sha = server.scripts.borrow_mut().put(text);
    let put =
        Action::Put { value: buffer_pool::draft(text), expiry: Expiry::Default, context: None };
    drop(server.store.request(shared(&sha, put)).await);
    Ok(sha)
}

/// A request for the text that a SHA-1 names, where all nodes keep those that were loaded.
fn shared(sha: &str, action: Action) -> Request {
    let key = Bytes::copy_from_slice(sha.as_bytes());
    Request { namespace: SCRIPTS, key, action, r: None, w: None, timeout_ms: None }
}

/// Remembers a text that was loaded at another node, if there is one of this name.
async fn fetch(server: &RedisServer, sha: &[u8]) {
    let known = server.scripts.borrow().get(sha).is_some();
    let Some(sha) = std::str::from_utf8(sha).ok().filter(|sha| sha.len() == SHA_DIGITS && !known)
    else {
        return;
    };
    let sha = sha.to_ascii_lowercase();
    let Outcome::Found(found) = server.store.request(shared(&sha, Action::Get)).await else {
        return;
    };
    let text = found.versions.first().and_then(|version| version.value());
    if let Some(text) = text.filter(|text| sha1_hex(text) == sha) {
        server.scripts.borrow_mut().put(text);
    }
}

/// `EVAL`, `EVALSHA`, `EVAL_RO` and `EVALSHA_RO`.
pub(super) fn eval(call: &Call<'_>) -> Decided {
    let (connection, command) = (Rc::clone(call.connection), OwnedArguments::copy(call.arguments));
    let script = ScriptCall::parse(call.arguments).ok().filter(|script| script.keys().len() > 0);
    if let Some(text) = script.and_then(|script| known(&connection.server, &script)) {
        return start(&connection, command, text);
    }
    Ok(Step::Task(Box::pin(async move {
        match learn(&connection.server, command.borrow()).await {
            Ok(text) => run(&connection, command, text).await,
            Err(error) => error,
        }
    })))
}

/// Starts a script whose text is known.
pub(super) fn start(
    connection: &Rc<Connection>,
    command: OwnedArguments,
    text: (String, Bytes),
) -> Decided {
    let role = role_of(&text.0);
    let (plan, connection) = (plan(connection, command, text)?, Rc::clone(connection));
    if plan.keys().is_empty() {
        return Ok(Step::Task(Box::pin(async move { plan.run(&connection).await })));
    }
    Ok(Step::One(plan.into_job(role)))
}

/// Runs a script whose text is known, and waits for its reply.
pub(super) async fn run(
    connection: &Rc<Connection>,
    command: OwnedArguments,
    text: (String, Bytes),
) -> Reply {
    match plan(connection, command, text) {
        Ok(plan) => plan.run(connection).await,
        Err(error) => error,
    }
}

fn plan(
    connection: &Connection,
    command: OwnedArguments,
    text: (String, Bytes),
) -> Result<Plan, Reply> {
    let template = connection.request(&[], Action::Get);
    let plan = Plan::command(connection, &template, command);
    let mut lanes = plan.keys().iter().map(|key| connection.lane_of(template.namespace, key));
    if lanes.next().is_some_and(|first| !lanes.all(|lane| lane == first)) {
        return Err(cross_slot(connection, template.namespace));
    }
    let limit = keys_max(&connection.server.store);
    if plan.keys().len() > limit {
        return Err(Reply::error(format!(
            "ERR a script may name {limit} keys, and this one names more"
        )));
    }
    plan.with_texts(vec![text], &connection.server)
}

/// The error for a script that names keys of several slots.
pub(super) fn cross_slot(connection: &Connection, namespace: NamespaceId) -> Reply {
    failure::with_slot_remedy(failure::SCRIPT_ACROSS_SLOTS, namespace, &connection.server.store)
}

/// Whether a script's user may run a command, if there is such a command.
fn permits(keys: &Keys, arguments: Arguments<'_>) -> Option<bool> {
    table::find(arguments).ok().map(|(_, command)| keys.permits(command, arguments))
}

/// A script engine whose scripts call this server's commands.
pub(crate) fn script_runner(limits: Limits) -> ScriptRunner {
    let environment = Environment {
        call: call_from_script,
        permits,
        wall_micros: crate::clock::wall_micros,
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
    match moim_commands::table::find(arguments) {
        Some(command) => command.call(keys, arguments),
        None if script_needs::is_answerable(command) => keys.ask_client_node(arguments),
        None => keys.refuse_with(script_needs::not_in_step(command)),
    }
}

pub(super) fn load(call: &Call<'_>) -> Decided {
    let (text, server) = (call.get(2).to_vec(), Rc::clone(call.server()));
    Ok(Step::Task(Box::pin(async move {
        store(&server, &text).await.map_or_else(|error| error, Reply::text)
    })))
}

pub(super) fn exists(call: &Call<'_>) -> Decided {
    let names: Vec<Vec<u8>> = call.arguments.skip(2).map(<[u8]>::to_vec).collect();
    let server = Rc::clone(call.server());
    Ok(Step::Task(Box::pin(async move {
        let mut known = Vec::with_capacity(names.len());
        for sha in names {
            fetch(&server, &sha).await;
            known.push(Reply::Integer(server.scripts.borrow().get(&sha).is_some().into()));
        }
        Reply::Array(known)
    })))
}

pub(super) fn show(call: &Call<'_>) -> Decided {
    let (sha, server) = (call.arguments.bytes(2), Rc::clone(call.server()));
    Ok(Step::Task(Box::pin(async move {
        fetch(&server, &sha).await;
        server.scripts.borrow().get(&sha).map_or_else(no_script, Reply::Bulk)
    })))
}

/// A script ends before anybody could be heard who wants to kill it.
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
    let mut walk = Walk::everywhere(call.server(), shared("", Action::Get))?;
    Ok(Step::Task(Box::pin(async move {
        walk.pass_over_empty().await;
        let deleted = walk.delete_all().await;
        // This comes last, because another client may fetch a stored script until it is deleted.
        flush_here(&walk.server);
        let confirmation = broadcast.confirm().await;
        deleted.err().unwrap_or(confirmation)
    })))
}

/// Empties this node's cache.
pub(super) fn flush_here(server: &RedisServer) -> Reply {
    server.scripts.replace(Scripts { is_flushed: true, ..Scripts::default() });
    Reply::OK
}
