//! `RENAME`, `COPY` and `MSETNX` across slots, and `MOVE`. Each takes several requests, and only each request is atomic.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::{Arguments, OwnedArguments};
use moim_core::NamespaceId;
use moim_core::clock::Dot;
use moim_core::object::{Context, Version};
use moim_node::api::{Action, Expiry};
use moim_node::update::{self, Condition, Update};
use moim_node::{Outcome, Request};

use super::super::answer::{mismatch, single};
use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::failure;
use super::super::store::Store;
use super::{Call, Decided, Step, conversation, data, syntax_error};
use crate::buffer_pool;

/// Copies that one rename makes before it gives up: each but the first means that somebody has written the source since.
const COPIES_PER_RENAME_MAX: usize = 16;

/// A key whose value another is to have.
struct Move {
    /// Reads the source.
    from: Request,
    /// Would read the target.
    to: Request,
    /// Whether a value at the target is left alone.
    if_missing: bool,
}

/// `RENAME` and `RENAMENX`: reads, a write and a delete, each atomic by itself. A failure in between leaves the value
/// under both names, never under none.
pub(super) fn rename(call: &Call<'_>) -> Decided {
    let if_missing = call.command.name == "renamenx";
    let from = call.connection.request(call.get(1), Action::Get);
    let to = call.connection.request(call.get(2), Action::Get);
    let same = from.key == to.key;
    let plan = Move { from, to, if_missing };
    let server = call.server().clone();
    Ok(Step::Task(Box::pin(async move {
        let moved =
            if same { plan.stay(&server.store).await } else { plan.rename(&server.store).await };
        match moved {
            Err(error) => error,
            Ok(Moved::NoSource) => Reply::error("ERR no such key"),
            Ok(Moved::Done) if if_missing => Reply::Integer(1),
            Ok(Moved::TargetTaken) if if_missing => Reply::Integer(0),
            Ok(Moved::Done | Moved::TargetTaken) => Reply::OK,
        }
    })))
}

pub(super) fn copy(call: &Call<'_>) -> Decided {
    match without_own_database(call.connection, call.arguments) {
        Some(command) => data::run(&Call { arguments: command.borrow(), ..*call }),
        None => copy_across(call),
    }
}

/// The arguments of `COPY` in their shortest form, if they are valid and name no other database than the connection's.
pub(super) fn without_own_database(
    connection: &Connection,
    arguments: Arguments<'_>,
) -> Option<OwnedArguments> {
    let own = connection.session.borrow().namespace;
    let is_own = |name: &[u8]| {
        let name = String::from_utf8_lossy(name);
        connection
            .server
            .store
            .namespaces(|all| all.by_name(&name).is_some_and(|it| it.id() == own))
    };
    let (mut words, mut at) = (vec![arguments.get(0), arguments.get(1), arguments.get(2)], 3);
    while at < arguments.len() {
        if arguments.is(at, "REPLACE") {
            words.resize(4, arguments.get(at));
        } else if arguments.is(at, "DB") && is_own(arguments.get(at + 1)) {
            at += 1;
        } else {
            return None;
        }
        at += 1;
    }
    Some(OwnedArguments::of(&words))
}

pub(super) fn copy_across(call: &Call<'_>) -> Decided {
    let from = call.connection.request(call.get(1), Action::Get);
    let to = Bytes::copy_from_slice(call.get(2));
    let (mut to_namespace, mut if_missing) = (from.namespace, true);
    let mut at = 3;
    while at < call.len() {
        if call.is(at, "REPLACE") {
            if_missing = false;
        } else if call.is(at, "DB") && at + 1 < call.len() {
            at += 1;
            to_namespace = conversation::namespace(call, at)?;
        } else {
            return Err(syntax_error());
        }
        at += 1;
    }
    if from.key == to && from.namespace == to_namespace {
        return Err(Reply::error("ERR source and destination objects are the same"));
    }
    let to = Request { namespace: to_namespace, key: to, ..from.clone() };
    let plan = Move { from, to, if_missing };
    let server = call.server().clone();
    Ok(Step::Task(Box::pin(async move {
        match plan.copy(&server.store).await {
            Err(error) => error,
            Ok(Moved::Done) => Reply::Integer(1),
            Ok(Moved::NoSource | Moved::TargetTaken) => Reply::Integer(0),
        }
    })))
}

/// `MOVE key namespace`: as `RENAMENX`, to the same name elsewhere.
pub(super) fn move_away(call: &Call<'_>) -> Decided {
    let from = call.connection.request(call.get(1), Action::Get);
    let namespace = conversation::namespace(call, 2)?;
    if from.namespace == namespace {
        return Err(Reply::error("ERR source and destination objects are the same"));
    }
    let to = Request { namespace, ..from.clone() };
    let plan = Move { from, to, if_missing: true };
    let server = call.server().clone();
    Ok(Step::Task(Box::pin(async move {
        match plan.rename(&server.store).await {
            Err(error) => error,
            Ok(Moved::Done) => Reply::Integer(1),
            Ok(Moved::NoSource | Moved::TargetTaken) => Reply::Integer(0),
        }
    })))
}

/// What became of a [`Move`].
enum Moved {
    Done,
    NoSource,
    TargetTaken,
}

impl Move {
    async fn copy(&self, store: &Store) -> Result<Moved, Reply> {
        let Some(version) = read(&self.from, store).await? else { return Ok(Moved::NoSource) };
        let written = self.write(&version, &mut None, store).await?;
        Ok(if written { Moved::Done } else { Moved::TargetTaken })
    }

    /// Copies until the source is still what was copied, and deletes it then: what others write to it is renamed as well.
    async fn rename(&self, store: &Store) -> Result<Moved, Reply> {
        let mut copied = None;
        for _ in 0..COPIES_PER_RENAME_MAX {
            let Some(version) = read(&self.from, store).await? else {
                // Whoever has deleted it since the last copy did so after the rename.
                return Ok(if copied.is_some() { Moved::Done } else { Moved::NoSource });
            };
            if !self.write(&version, &mut copied, store).await? {
                return Ok(Moved::TargetTaken);
            }
            let copy = if self.if_missing { self.target(store).await? } else { None };
            // The delete compares values alone: an expiry that has changed is seen here.
            if self.still_has(&version, store).await?
                && delete_if_equal(&self.from, &version, store).await?
            {
                return Ok(Moved::Done);
            }
            // The next copy, too, may only be made where nothing is. What is there now may be somebody else's, even if it is
            // the same value.
            if self.if_missing
                && (self.target(store).await? != copy
                    || !delete_if_equal(&self.to, &version, store).await?)
            {
                return Ok(Moved::TargetTaken);
            }
        }
        Err(self.gave_up())
    }

    /// A rename to itself changes nothing, but the key must be there.
    async fn stay(&self, store: &Store) -> Result<Moved, Reply> {
        let found = read(&self.from, store).await?;
        Ok(if found.is_some() { Moved::TargetTaken } else { Moved::NoSource })
    }

    /// Writes the target, with the expiry of the source, and says whether it did. `copied` is the context of the copy
    /// before, which this one replaces.
    async fn write(
        &self,
        version: &Version,
        copied: &mut Option<Context>,
        store: &Store,
    ) -> Result<bool, Reply> {
        let value = version.value().cloned().ok_or_else(mismatch)?;
        let expiry = Expiry::of_deadline(version.expires_ms);
        let action = if self.if_missing {
            let condition = Condition::IfMissing;
            Action::Update(Update::Set { value, expiry: Some(expiry), condition })
        } else {
            Action::Put { value: value.into(), expiry, context: copied.take() }
        };
        match store.request(Request { action, ..self.to.clone() }).await {
            Outcome::Written { context, .. } => {
                *copied = Some(context);
                Ok(true)
            }
            Outcome::Updated(update::Reply::Set { applied, .. }) => Ok(applied),
            Outcome::Failed(failure) => Err(failure::reply(&failure, self.to.namespace, store)),
            _ => Err(mismatch()),
        }
    }

    /// Which write the target's value is of.
    async fn target(&self, store: &Store) -> Result<Option<Dot>, Reply> {
        Ok(read(&self.to, store).await?.map(|version| version.dot))
    }

    async fn still_has(&self, version: &Version, store: &Store) -> Result<bool, Reply> {
        let found = read(&self.from, store).await?;
        Ok(found.is_some_and(|now| {
            now.value() == version.value() && now.expires_ms == version.expires_ms
        }))
    }

    fn gave_up(&self) -> Reply {
        let left = if self.if_missing { "no value" } else { "an earlier value of it" };
        Reply::error(format!(
            "ERR other clients wrote the key during each of {COPIES_PER_RENAME_MAX} attempts to rename it. The key \
             keeps their value, and the new name has {left}; retry when the key is written less often"
        ))
    }
}

/// The value that a request reads, if there is one.
async fn read(request: &Request, store: &Store) -> Result<Option<Version>, Reply> {
    let failed = |failure| failure::reply(&failure, request.namespace, store);
    match store.request(request.clone()).await {
        Outcome::Found(found) => single(found).map_err(failed),
        Outcome::Failed(failure) => Err(failed(failure)),
        _ => Err(mismatch()),
    }
}

/// Deletes the key that a request names, if it has the value of this version; says whether it had.
async fn delete_if_equal(
    request: &Request,
    version: &Version,
    store: &Store,
) -> Result<bool, Reply> {
    let expected = version.value().cloned().ok_or_else(mismatch)?;
    let action = Action::Update(Update::DeleteIfEqual(expected));
    match store.request(Request { action, ..request.clone() }).await {
        Outcome::Updated(update::Reply::Integer(deleted)) => Ok(deleted == 1),
        Outcome::Failed(failure) => Err(failure::reply(&failure, request.namespace, store)),
        _ => Err(mismatch()),
    }
}

/// Reads all keys, writes the first by its bytes if it is still missing, and then writes the others. Of several commands
/// with the same first key one succeeds. A write to another key in between is overwritten, and a failure may leave a part.
pub(super) fn msetnx(call: &Call<'_>) -> Decided {
    data::check_pairs(call)?;
    // If a key is named twice, its last value counts.
    let mut pairs: BTreeMap<_, _> =
        (1..call.len()).step_by(2).map(|at| (call.get(at), call.get(at + 1))).collect();
    let request = |key, action| call.connection.request(key, action);
    let reads: Vec<_> = pairs.keys().map(|key| request(key, Action::Get)).collect();
    let (key, value) = pairs.pop_first().expect("the table asks for a key and its value");
    let (value, expiry) = (Bytes::copy_from_slice(value), Expiry::Default);
    let claim = Update::Set { value, expiry: Some(expiry), condition: Condition::IfMissing };
    let claim = request(key, Action::Update(claim));
    let put = |(key, value)| {
        request(key, Action::Put { value: buffer_pool::draft(value), expiry, context: None })
    };
    let others: Vec<_> = pairs.into_iter().map(put).collect();
    let (namespace, server) = (claim.namespace, call.server().clone());
    Ok(Step::Task(Box::pin(async move {
        let store = &server.store;
        let check = |outcome| goes_on(outcome, namespace, store);
        let written = async {
            store.for_each(reads, check).await?;
            check(store.request(claim).await)?;
            store.all(others).await.into_iter().try_for_each(check)
        };
        written.await.map_or_else(|reply| reply, |()| Reply::Integer(1))
    })))
}

/// Whether `MSETNX` goes on after this outcome; if not, its reply.
fn goes_on(outcome: Outcome, namespace: NamespaceId, store: &Store) -> Result<(), Reply> {
    match outcome {
        Outcome::Found(found) if found.versions.is_empty() => Ok(()),
        Outcome::Written { .. } | Outcome::Updated(update::Reply::Set { applied: true, .. }) => {
            Ok(())
        }
        Outcome::Found(_) | Outcome::Updated(_) => Err(Reply::Integer(0)),
        Outcome::Failed(failure) => Err(failure::reply(&failure, namespace, store)),
        _ => Err(mismatch()),
    }
}
