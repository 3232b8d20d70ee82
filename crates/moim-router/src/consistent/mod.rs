//! Commands in consistent namespaces.
//!
//! A command is one program, so it is atomic, and its TTLs and expiry checks use the leader's clock. If a command across slots
//! gets no wide step, it goes slot by slot (`by_slot`) if it treats its keys independently. Otherwise it is refused, because
//! its requests could interleave with those of other clients.

pub(crate) mod watch;

use moim_commands::{Flag, OwnedArguments, Reply};
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_protocol::api::Failure;
use moim_protocol::consistent::Token;
use moim_protocol::membership::FeatureLevel;
use moim_protocol::{Outcome, Request};

use crate::divided::by_slot;
use crate::table::Command;
use crate::{Call, Decided, LocalNode, Route, Session, failure, route};

/// Routes a command that has keys.
pub(crate) fn route(call: &Call<'_>, template: Request, is_one_slot: bool) -> Decided {
    let Call { command, arguments, connection } = *call;
    if is_one_slot {
        let arguments = OwnedArguments::copy(arguments);
        return Ok(Route::One(route::program_job(connection, &template, command, arguments)));
    }
    if command.has(Flag::PER_KEY) {
        return by_slot::run(call, template);
    }
    Err(cross_slot(template.namespace, &connection.router.node))
}

/// The error for a command or transaction whose keys are in several slots.
pub(crate) fn cross_slot(namespace: NamespaceId, node: &LocalNode) -> Reply {
    let error = b"CROSSSLOT Keys in request don't hash to the same slot: a consistent namespace runs this only as \
        one atomic step; nothing was changed";
    failure::with_slot_remedy(error, namespace, node)
}

/// Refuses a command that waits for keys of several slots.
pub(crate) fn check_one_slot(call: &Call<'_>, is_one_slot: bool) -> Result<(), Reply> {
    if is_one_slot || !call.is_consistent() {
        return Ok(());
    }
    Err(cross_slot(call.connection.session.borrow().namespace, &call.router().node))
}

/// The error for a copy between a consistent namespace and another one.
pub(crate) fn cross_namespace() -> Reply {
    Reply::error(
        "CROSSSLOT one atomic step cannot use a consistent namespace together with another namespace; nothing was \
         changed. Send separate commands, such as DUMP and RESTORE",
    )
}

/// Whether a program may list or count keys. Until the listings have moments, a consistent namespace needs one slot for that.
pub(crate) fn allows_listings(namespace: NamespaceId, node: &LocalNode) -> bool {
    node.borrow_node().feature_level() >= FeatureLevel::SEVEN
        || !node.is_consistent(namespace)
        || node.only_slot(namespace).is_some()
}

/// The error for a script or transaction with a command that needs requests of its own.
pub(crate) fn not_atomic(command: &str) -> Reply {
    Reply::error(format!(
        "CROSSSLOT {command} cannot be part of an atomic step, so scripts and transactions in this consistent namespace \
         cannot use it; nothing was changed. Send it as a command of its own"
    ))
}

/// Rejects a data centre level, because a majority counts the owners in all data centres.
pub fn check_level(level: Option<Level>) -> Result<(), Reply> {
    let Some(level @ (Level::LocalOne | Level::LocalQuorum | Level::EachQuorum)) = level else {
        return Ok(());
    };
    Err(Reply::error(format!(
        "ERR the level {level} does not apply in a consistent namespace, where a majority of all owners answers; use \
         the level DEFAULT with MOIM.LEVEL, and MOIM.AFTER for local reads"
    )))
}

/// Rejects a command with keys if the connection chose such a level while it used another namespace.
pub(crate) fn check_session(
    node: &LocalNode,
    session: &Session,
    command: &Command,
) -> Result<(), Reply> {
    let has_level = session.read.is_some() || session.write.is_some();
    let uses_keys = || command.has_keys() && !command.has(Flag::PUBSUB);
    if has_level && uses_keys() && node.is_consistent(session.namespace) {
        check_level(session.read)?;
        check_level(session.write)?;
    }
    Ok(())
}

/// Refuses a command that only consistent namespaces have.
fn require(call: &Call<'_>) -> Result<(), Reply> {
    if call.is_consistent() {
        return Ok(());
    }
    let (namespace, node) = (call.connection.session.borrow().namespace, &call.router().node);
    // A node that has no cluster yet may not know the namespace's mode.
    let why = node.admission().err().unwrap_or(Failure::NotConsistent);
    Err(failure::reply(&why, namespace, node))
}

/// `MOIM.LOCK` and `MOIM.UNLOCK`.
pub(crate) fn lock(call: &Call<'_>) -> Decided {
    require(call)?;
    route::run(call)
}

/// `MOIM.TOKEN`.
pub(crate) fn token(call: &Call<'_>) -> Decided {
    let connection = call.connection.clone();
    Ok(Route::Task(Box::pin(async move {
        let pending = connection.session.borrow().tokens.pending.clone();
        if let Some(read) = pending
            && let Outcome::Failed(why) = connection.ask((*read).clone()).await
        {
            return failure::reply(&why, read.namespace, &connection.router.node);
        }
        connection
            .session
            .borrow()
            .tokens
            .last
            .map_or(Reply::Null, |token| Reply::text(token.to_string()))
    })))
}

/// `MOIM.AFTER token` and `MOIM.AFTER OFF`.
pub(crate) fn after(call: &Call<'_>) -> Decided {
    let token = (!call.is(1, "OFF")).then(|| call.text(1).parse::<Token>()).transpose();
    let token = token.map_err(|why| Reply::error(format!("ERR {why}")))?;
    call.connection.session.borrow_mut().tokens.after = token;
    Ok(Route::Done(Reply::OK))
}
