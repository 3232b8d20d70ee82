//! `MULTI`, `EXEC` and `WATCH`.
//!
//! A transaction whose keys share a scope (`wide`) is one program: one step compares the watched keys and runs the commands.
//! A transaction with other commands takes several requests (`steps`), but all its commands with keys must still form one
//! program (`atomic`). Only a `siblings` namespace divides them between its slots.

mod atomic;
pub(crate) mod steps;
mod whole;

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::program::{ScriptCall, keys_of};
use moim_commands::{Arguments, MoreKeys, OwnedArguments, Reply, sort};
use moim_protocol::api::Action;
use moim_protocol::{Outcome, Request, program};

use crate::answer::mismatch;
use crate::session::{WATCHED_MAX, Watched};
use crate::table::Command;
use crate::{
    Call, Connection, Decided, Job, Plan, Role, Route, Routing, Transaction, failure, route, script,
};

pub(crate) fn multi(call: &Call<'_>) -> Decided {
    let transaction = &mut call.connection.session.borrow_mut().transaction;
    if transaction.is_some() {
        return Err(Reply::error("ERR MULTI calls can not be nested"));
    }
    *transaction = Some(Transaction::default());
    Ok(Route::Done(Reply::OK))
}

/// Queues a command after `MULTI`.
pub fn queue(connection: &Routing, arguments: Arguments<'_>) -> Reply {
    let bytes_max = connection.router.settings.transaction_bytes_max;
    let mut session = connection.session.borrow_mut();
    let Some(transaction) = &mut session.transaction else { return mismatch() };
    if transaction.broken || transaction.queue(arguments, bytes_max) {
        return Reply::Simple("QUEUED".into());
    }
    transaction.broken = true;
    Reply::error(format!(
        "TOOLARGE the queued commands exceed the limit of {bytes_max} bytes, so EXEC will change nothing. Send them in \
         a pipeline without MULTI"
    ))
}

pub(crate) fn discard(call: &Call<'_>) -> Decided {
    let mut session = call.connection.session.borrow_mut();
    if session.transaction.take().is_none() {
        return Err(Reply::error("ERR DISCARD without MULTI"));
    }
    session.watched.clear();
    Ok(Route::Done(Reply::OK))
}

pub(crate) fn unwatch(call: &Call<'_>) -> Decided {
    call.connection.session.borrow_mut().watched.clear();
    Ok(Route::Done(Reply::OK))
}

pub(crate) fn watch(call: &Call<'_>) -> Decided {
    let session = call.connection.session.borrow();
    if session.transaction.is_some() {
        return Err(Reply::error("ERR WATCH inside MULTI is not allowed"));
    }
    let here = |watched: &&Watched| watched.namespace == session.namespace;
    let mut known: BTreeSet<&[u8]> =
        session.watched.iter().filter(here).map(|watched| &*watched.key).collect();
    let keys = call.arguments.skip(1).filter(|key| known.insert(key));
    let room = WATCHED_MAX.saturating_sub(session.watched.len());
    let reads: Vec<Request> =
        keys.take(room + 1).map(|key| call.connection.request(key, Action::Get)).collect();
    if reads.len() > room {
        return Err(Reply::error(format!("ERR more than {WATCHED_MAX} keys watched")));
    }
    let connection = call.connection.clone();
    Ok(Route::Task(Box::pin(async move {
        match look(&connection, reads).await {
            Err(error) => error,
            Ok(mut seen) => {
                connection.session.borrow_mut().watched.append(&mut seen);
                Reply::OK
            }
        }
    })))
}

/// Reads the current state of these keys.
async fn look(connection: &Connection, reads: Vec<Request>) -> Result<Vec<Watched>, Reply> {
    let node = &connection.router.node;
    let since_ms = node.now().wall_ms;
    // The keys are copied, because a request's key keeps a larger shared buffer alive.
    let own = |read: &Request| (read.namespace, Bytes::copy_from_slice(&read.key));
    let keys: Vec<_> = reads.iter().map(own).collect();
    let (mut keys, mut all) = (keys.into_iter(), Vec::with_capacity(reads.len()));
    let take = |outcome| {
        let (namespace, key) = keys.next().expect("each read is of a key");
        match outcome {
            Outcome::Found(found) => {
                let seen = program::Watched::new(0, &found, since_ms);
                all.push(Watched { namespace, key, seen });
                Ok(())
            }
            Outcome::Failed(failure) => Err(failure::reply(&failure, namespace, node)),
            _ => Err(mismatch()),
        }
    };
    // These reads advance the token of `MOIM.AFTER`. Otherwise a later read could return an older value than the watched one.
    let submit = |read, reply| node.submit(read, connection.noting_token(reply));
    node.for_each_by(reads, &submit, take).await?;
    Ok(all)
}

pub(crate) fn exec(call: &Call<'_>) -> Decided {
    let connection = call.connection.clone();
    let mut session = connection.session.borrow_mut();
    let kept_bytes = session.kept_bytes();
    let transaction =
        session.transaction.take().ok_or_else(|| Reply::error("ERR EXEC without MULTI"))?;
    let watched = std::mem::take(&mut session.watched);
    drop(session);
    if transaction.broken {
        return Err(Reply::error("EXECABORT Transaction discarded because of previous errors."));
    }
    let commands = transaction.into_commands();
    if let Some(single) = Single::of(&connection, &commands, &watched) {
        for command in &commands {
            connection.client.track_queued(command.borrow());
        }
        return Ok(Route::One(single.into_job(&connection, commands, watched)?));
    }
    connection.executing_bytes.set(kept_bytes);
    Ok(Route::Task(Box::pin(async move {
        let reply = steps::run(&connection, commands, watched).await;
        connection.executing_bytes.set(0);
        reply
    })))
}

/// The patterns of `SORT` can lead a transaction to slots that it does not name.
fn role_in_transaction(command: &Command, arguments: Arguments<'_>) -> Role {
    let has_patterns = matches!(command.more_keys, MoreKeys::Patterns | MoreKeys::SortStore)
        && sort::sample_keys(arguments).next().is_some();
    if has_patterns { Role::Ordered } else { route::role_of(command, arguments) }
}

/// A transaction that is one program as it stands, so that it needs no other request before or after it.
struct Single {
    role: Role,
    elements: u64,
    texts: Vec<(String, Bytes)>,
}

impl Single {
    fn of(
        connection: &Connection,
        commands: &[OwnedArguments],
        watched: &[Watched],
    ) -> Option<Self> {
        let namespace = connection.session.borrow().namespace;
        let mut single = Self { role: Role::Plain, elements: 0, texts: Vec::new() };
        let mut lanes: Vec<_> =
            watched.iter().map(|it| connection.scope_of(it.namespace, &it.key)).collect();
        for arguments in commands.iter().map(OwnedArguments::borrow) {
            // `steps` answers a command that the user may no longer run.
            connection.client.recheck(arguments).ok()?;
            let role = if ScriptCall::is_script(arguments) {
                let known = script::known(&connection.router, &ScriptCall::parse(arguments).ok()?)?;
                let role = script::role_of(connection, &known, arguments);
                script::add_text(&mut single.texts, known);
                connection.allows_script(namespace, arguments).then_some(role)?
            } else {
                let command = connection.client.find(arguments).ok()?;
                single.elements += route::added_elements(command, arguments);
                let is_simple = command.has_keys() || matches!(command.name, "ping" | "echo");
                (is_simple && steps::is_for_programs(arguments))
                    .then(|| role_in_transaction(command, arguments))?
            };
            single.role = single.role.and(role);
            lanes.extend(keys_of(arguments).map(|key| connection.scope_of(namespace, key)));
        }
        let first = lanes.first().filter(|lane| lane.0 == namespace)?;
        lanes.iter().all(|lane| lane == first).then_some(single)
    }

    fn into_job(
        self,
        connection: &Connection,
        commands: Vec<OwnedArguments>,
        watched: Vec<Watched>,
    ) -> Result<Job, Reply> {
        route::check_elements(connection, self.elements)?;
        let template = connection.request(&[], Action::Get);
        let watched = watched.into_iter().map(|watched| (watched.key, watched.seen)).collect();
        let plan = Plan::transaction(connection, &template, commands, watched);
        plan.check_keys(connection)?;
        Ok(plan.with_texts(self.texts).into_job(self.role))
    }
}
