//! `BLPOP` and the other blocking pops. Their functions in [`moim_commands`] never wait, so this module calls them until
//! one returns something.
//!
//! Every attempt tries all keys in order: in one step if they share a scope, and otherwise one after the other. No attempt
//! starts once the client has gone or its time is up, and the result of an attempt that has started is always returned.

use std::collections::BTreeSet;
use std::time::Duration;

use moim_commands::{Arguments, Flag, OwnedArguments, Reply, syntax_error};
use moim_protocol::Request;
use moim_protocol::api::Action;
use moim_protocol::rule::Safeguard;

use crate::blocking::{Finding, Wait, WaitedKey, probe};
use crate::failure::is_brief;
use crate::table::Command;
use crate::{Call, Connection, Decided, Plan, Route, consistent, finish, route};

/// The most keys of one blocking command.
const KEYS_MAX: usize = 10_000;

/// A blocking command in progress.
struct Pop {
    connection: Connection,
    row: &'static Command,
    command: OwnedArguments,
    /// A template request with the namespace and the levels.
    template: Request,
    /// The distinct keys to pop from, in order.
    sources: Vec<WaitedKey>,
    is_one_program: bool,
}

pub(crate) fn pop(call: &Call<'_>) -> Decided {
    let Call { command: row, arguments, connection } = *call;
    let timeout_at = if row.has(Flag::MOVABLEKEYS) { 1 } else { call.len() - 1 };
    let (first, count) = (row.key_places(arguments).next(), row.key_places(arguments).len());
    // The command's function returns the right error for bad arguments. In a transaction nothing blocks.
    let (Some(first), Ok(timeout_ms), false) =
        (first, arguments.timeout_ms(timeout_at), connection.is_executing_transaction())
    else {
        return route::run(call);
    };
    if lacks_end(call) {
        return Err(syntax_error());
    }
    check_key_count(count)?;
    let template = connection.request(&[], Action::Get);
    let keys = || (first..first + count).map(|at| call.get(at));
    let lane = |key| connection.scope_of(template.namespace, key);
    let mut known = BTreeSet::new();
    let sources =
        keys().take(if is_move(row) { 1 } else { count }).filter(|key| known.insert(*key));
    let mut pop = Pop {
        connection: connection.clone(),
        row,
        command: OwnedArguments::copy(arguments),
        sources: sources.map(|key| WaitedKey::new(template.namespace, key)).collect(),
        is_one_program: keys().all(|key| lane(key) == lane(call.get(first))),
        template,
    };
    consistent::check_one_slot(call, pop.is_one_program)?;
    let deadline = call.router().node.deadline(timeout_ms);
    Ok(Route::Task(Box::pin(async move { pop.run(deadline).await.unwrap_or_else(|reply| reply) })))
}

pub(crate) fn check_key_count(count: usize) -> Result<(), Reply> {
    if count <= KEYS_MAX {
        return Ok(());
    }
    Err(Reply::error(format!(
        "TOOLARGE a blocking command may name {KEYS_MAX} keys, and this one names {count}; wait for the others on \
         another connection"
    )))
}

fn is_move(row: &Command) -> bool {
    matches!(row.name, "blmove" | "brpoplpush")
}

impl Pop {
    async fn run(&mut self, deadline: Option<Duration>) -> Result<Reply, Reply> {
        let mut is_first = true;
        loop {
            // The wake-up can arrive before the reply to the attempt that asked for it.
            let wait = Wait::new(&self.connection, &self.sources, self.command.weight(), deadline);
            if is_first && let Some(reply) = self.attempt_on_all().await {
                return Ok(reply);
            }
            let wait = wait?;
            if !std::mem::take(&mut is_first) {
                wait.probe_keys();
            }
            if let Some(reply) = self.take_turns(wait).await? {
                return Ok(reply);
            }
            self.template.namespace = self.connection.session.borrow().namespace;
            for source in &mut self.sources {
                *source = WaitedKey::new(self.template.namespace, &source.key);
            }
        }
    }

    /// Returns `None` if the database has got other keys.
    async fn take_turns(&self, wait: Wait<'_>) -> Result<Option<Reply>, Reply> {
        loop {
            let woken = wait.next_turns(self.command.borrow()).await?;
            if woken.is_empty() {
                return Ok(None);
            }
            if self.sources.len() > 1 && self.connection.router.node.keeps(Safeguard::KeyPriority) {
                match self.attempt_on_all().await {
                    // One key that has another type must not block the others.
                    Some(reply) if reply.has_code(&["WRONGTYPE"]) => {}
                    Some(reply) if !is_brief(&reply) => return Ok(Some(reply)),
                    _ => {
                        for source in woken {
                            wait.end_turn(source, Finding::Empty);
                        }
                        continue;
                    }
                }
            }
            let source = woken[0];
            let finding = match self.attempt_on(source).await {
                None => Finding::Empty,
                // Nothing was popped, and the next probe brings another turn.
                Some(reply) if is_brief(&reply) => Finding::Empty,
                // As in Redis, the client goes on waiting if its key gets a value of another type.
                Some(reply) if reply.has_code(&["WRONGTYPE"]) && !self.has_wrong_target().await => {
                    Finding::MaybeMore
                }
                Some(reply) => return Ok(Some(reply)),
            };
            wait.end_turn(source, finding);
        }
    }

    async fn attempt_on_all(&self) -> Option<Reply> {
        if self.is_one_program {
            let plan = Plan::command(&self.connection, &self.template, self.command.clone());
            return found(
                plan.wanting_wake_up()
                    .starting_at(&self.sources[0].key)
                    .run(&self.connection)
                    .await,
            );
        }
        for source in &self.sources {
            if self.connection.client.is_closing() {
                return Some(Reply::Silence);
            }
            if let Some(reply) = self.attempt_on(source).await {
                return Some(reply);
            }
        }
        None
    }

    /// Tries one key. Returns `None` if it is empty.
    async fn attempt_on(&self, source: &WaitedKey) -> Option<Reply> {
        let arguments = self.command.borrow();
        if !is_move(self.row) {
            return self.attempt(with_one_key(self.row, arguments, &source.key)).await;
        }
        if self.is_one_program {
            return self.attempt(self.command.clone()).await;
        }
        // A move between slots is not a single program, so a probe has to ask for the wake-up.
        let call = Call { command: self.row, arguments, connection: &self.connection };
        let reply =
            found(finish(&self.connection, route::run(&call).unwrap_or_else(Route::Done)).await);
        if reply.is_none() {
            probe(&self.connection.router, source);
        }
        reply
    }

    async fn attempt(&self, command: OwnedArguments) -> Option<Reply> {
        let plan = Plan::command(&self.connection, &self.template, command).wanting_wake_up();
        found(plan.run(&self.connection).await)
    }

    /// Whether this is a move whose source is a list, so that `WRONGTYPE` is about its target.
    async fn has_wrong_target(&self) -> bool {
        let command = OwnedArguments::of(&[b"llen", &*self.sources[0].key]);
        is_move(self.row)
            && self
                .attempt(command)
                .await
                .is_some_and(|reply| reply.integer().is_some_and(|length| length > 0))
    }
}

/// The reply, unless it is a null.
fn found(reply: Reply) -> Option<Reply> {
    (!reply.is_null()).then_some(reply)
}

/// Whether nothing follows the keys of `LMPOP` or a relative. The command for one key would then be too short, and get
/// another error.
fn lacks_end(call: &Call<'_>) -> bool {
    call.command.has(Flag::MOVABLEKEYS)
        && call.command.key_places(call.arguments).last() == Some(call.len() - 1)
}

/// The same pop with one key in place of all its keys.
fn with_one_key(row: &Command, arguments: Arguments<'_>, key: &[u8]) -> OwnedArguments {
    let mut places = row.key_places(arguments);
    let (count, first) = (places.len(), places.next().unwrap_or(1));
    let is_counted = row.has(Flag::MOVABLEKEYS);
    let before = arguments.skip(0).take(first - usize::from(is_counted));
    let key = is_counted.then_some(&b"1"[..]).into_iter().chain([key]);
    OwnedArguments::gather(before.chain(key).chain(arguments.skip(first + count)))
}
