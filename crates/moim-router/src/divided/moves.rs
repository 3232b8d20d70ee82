//! `RENAME`, `COPY` and `MSETNX` across the slots of a `siblings` namespace, and `COPY … DB`. Each takes several requests.
//! `COPY … DB` holds the other clients of both namespaces meanwhile, if they have moments. Otherwise only each request is atomic.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::events::Class;
use moim_commands::memcached::{self, Answer};
use moim_commands::program::ProgramResult;
use moim_commands::{OwnedArguments, Reply, syntax_error};
use moim_core::NamespaceId;
use moim_core::object::{Collection, Context, Draft, Version};
use moim_protocol::api::{Action, Expiry};
use moim_protocol::program::{Program, Watched};
use moim_protocol::route::Reason;
use moim_protocol::{Outcome, Request};

use crate::answer::{mismatch, single};
use crate::divided::{across, uninterrupted};
use crate::generations::{REPLACEMENTS_MAX, keeps_being_replaced};
use crate::keyspace::Walk;
use crate::keyspace::moment::{HOLD_LAPSED, Moment};
use crate::sync::oneshot;
use crate::{Call, Connection, Decided, LocalNode, Route, code_of, consistent, failure, route};

/// The most copies that one rename makes. It copies again if another client has written the source.
const COPIES_PER_RENAME_MAX: usize = 16;

/// The source and the target of a copy or rename.
#[derive(Clone)]
struct Move {
    /// The request that reads the source.
    from: Request,
    /// The request that reads the target.
    to: Request,
    /// Whether an existing target keeps its value.
    if_missing: bool,
}

/// `RENAME` and `RENAMENX`: reads, a write and a delete, each atomic by itself. A failure in between leaves the value
/// under both names, never under none.
pub(crate) fn rename(call: &Call<'_>) -> Decided {
    let if_missing = call.command.name == "renamenx";
    let from = call.connection.request(call.get(1), Action::Get);
    let to = call.connection.request(call.get(2), Action::Get);
    let same = from.key == to.key;
    let plan = Move { from, to, if_missing };
    let connection = call.connection.clone();
    Ok(uninterrupted(call, async move {
        let moved =
            if same { plan.stay(&connection).await } else { plan.rename(&connection).await };
        plan.announce(&moved, Some("rename_from"), "rename_to", &connection.router.node);
        match moved {
            Err(error) => error,
            Ok(Moved::NoSource) => Reply::error("ERR no such key"),
            Ok(Moved::Done) if if_missing => Reply::Integer(1),
            Ok(Moved::TargetTaken) if if_missing => Reply::Integer(0),
            Ok(Moved::Done | Moved::TargetTaken) => Reply::OK,
        }
    }))
}

pub(crate) fn copy_across(call: &Call<'_>) -> Decided {
    let from = call.connection.request(call.get(1), Action::Get);
    let to = Bytes::copy_from_slice(call.get(2));
    let (mut to_namespace, mut if_missing) = (from.namespace, true);
    let mut at = 3;
    while at < call.len() {
        if call.is(at, "REPLACE") {
            if_missing = false;
        } else if call.is(at, "DB") && at + 1 < call.len() {
            at += 1;
            to_namespace = call.connection.namespace_named(call.get(at))?;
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
    plan.check_modes(&call.router().node)?;
    if plan.from.namespace != to_namespace {
        call.connection.count_divided(Reason::Namespace);
    }
    let connection = call.connection.clone();
    Ok(Route::Task(Box::pin(async move {
        let (mut plan, node) = (plan, &connection.router.node);
        let copied = plan.copy_at_one_moment(&connection).await;
        plan.announce(&copied, None, "copy_to", node);
        if matches!(copied, Ok(Moved::NoSource)) {
            node.announce(plan.from.namespace, Class::Miss, "keymiss", &plan.from.key);
        }
        match copied {
            Err(error) => error,
            Ok(Moved::Done) => Reply::Integer(1),
            Ok(Moved::NoSource | Moved::TargetTaken) => Reply::Integer(0),
        }
    })))
}

/// Refuses `MOVE`, as Redis Cluster does. No step can write two namespaces.
pub(crate) fn refuse_move(call: &Call<'_>) -> Decided {
    let own = call.connection.session.borrow().namespace;
    if call.connection.namespace_named(call.get(2))? == own {
        return Err(Reply::error("ERR source and destination objects are the same"));
    }
    Err(Reply::error(
        "ERR MOVE is not allowed, because it could not be atomic; nothing was changed. Send COPY with DB, and then DEL",
    ))
}

/// The result of a [`Move`].
enum Moved {
    Done,
    NoSource,
    TargetTaken,
}

/// A key's value, as a read has found it.
struct Source {
    /// The string or, for a collection, its times and identity.
    version: Version,
    collection: Option<Collection>,
    watched: Watched,
}

impl Source {
    /// Whether a later read has found the same value and expiry.
    fn is_like(&self, other: &Self) -> bool {
        let (one, two) = (&self.version, &other.version);
        one.value() == two.value() && one.expires_ms == two.expires_ms
    }
}

impl Move {
    /// Refuses a move from or to a consistent namespace, because it would not be atomic.
    fn check_modes(&self, node: &LocalNode) -> Result<(), Reply> {
        let is_consistent = |request: &Request| node.is_consistent(request.namespace);
        if is_consistent(&self.from) || is_consistent(&self.to) {
            return Err(consistent::cross_namespace());
        }
        Ok(())
    }

    /// Publishes the events for the source and the target, if the move was done.
    fn announce(
        &self,
        moved: &Result<Moved, Reply>,
        of_source: Option<&'static str>,
        of_target: &'static str,
        node: &LocalNode,
    ) {
        if matches!(moved, Ok(Moved::Done)) {
            node.announce(self.to.namespace, Class::New, "new", &self.to.key);
            if let Some(event) = of_source {
                node.announce(self.from.namespace, Class::Generic, event, &self.from.key);
            }
            node.announce(self.to.namespace, Class::Generic, of_target, &self.to.key);
        }
    }

    /// Copies while the other clients of both namespaces wait. No client can then change the source and still miss the copy.
    async fn copy_at_one_moment(&mut self, connection: &Connection) -> Result<Moved, Reply> {
        let named = [self.from.namespace, self.to.namespace];
        let current = || named.map(|it| connection.current(it));
        for _ in 0..REPLACEMENTS_MAX {
            [self.from.namespace, self.to.namespace] = current();
            let Some(mut holds) = self.hold(connection).await? else { continue };
            if [self.from.namespace, self.to.namespace] != current() {
                continue;
            }
            let Some(source) = read(&self.from, connection).await? else {
                return Ok(Moved::NoSource);
            };
            // The write is a task of its own, so that the holds last until its end even if the client leaves.
            let (plan, owner, (send, receive)) = (self.clone(), connection.clone(), oneshot());
            connection.router.node.spawn_for_client(Box::pin(async move {
                send(plan.write_in_holds(&source, &mut holds, &owner).await);
            }));
            if let Some(is_written) = receive.await? {
                return Ok(if is_written { Moved::Done } else { Moved::TargetTaken });
            }
        }
        Err(keeps_being_replaced())
    }

    /// Holds the namespaces that have moments. It takes them in the order of their origins, as `SWAPDB` does, which prevents a deadlock.
    /// Returns `None` if a swap has changed an origin meanwhile, because the next hold could then wait for the previous one.
    async fn hold(&self, connection: &Connection) -> Result<Option<Vec<Moment>>, Reply> {
        let mut walks = BTreeMap::new();
        for request in [&self.from, &self.to] {
            let mut walk = Walk::everywhere(&connection.router, request.clone())?;
            let node = &connection.router.node;
            let own = node.record(|it| Some(it?.partition_of(request.namespace, &request.key)));
            walk.partitions.retain(|it| Some(*it) == own);
            walks.extend(walk.origin_with_moments().map(|origin| (origin, walk)));
        }
        let mut holds = Vec::new();
        for (&origin, walk) in &walks {
            if walk.origin_with_moments() != Some(origin) {
                return Ok(None);
            }
            if let Some(mut moment) = Moment::begin(walk, &walk.template.key).await? {
                moment.hold_settled(&mut [], true).await?;
                holds.push(moment);
            }
        }
        Ok(Some(holds))
    }

    /// Like [`Self::write`]. Returns `None` without a change if a hold could not be reserved.
    async fn write_in_holds(
        mut self,
        source: &Source,
        holds: &mut [Moment],
        connection: &Connection,
    ) -> Result<Option<bool>, Reply> {
        for hold in &mut *holds {
            if !hold.reserve(&mut self.to).await? {
                return Ok(None);
            }
        }
        let is_written = self.write(source, &mut None, connection).await?;
        for hold in holds {
            if !hold.release().await {
                return Err(Reply::error(HOLD_LAPSED));
            }
        }
        Ok(Some(is_written))
    }

    /// Copies the source, and deletes it if it is unchanged. Otherwise it copies again, so concurrent writes are renamed too.
    async fn rename(&self, connection: &Connection) -> Result<Moved, Reply> {
        let mut context = None;
        for copies in 0..COPIES_PER_RENAME_MAX {
            let failed = |error| if copies > 0 { failure::after_other_parts(error) } else { error };
            let Some(source) = read(&self.from, connection).await.map_err(failed)? else {
                // A client that deleted the source since the last copy did so after the rename.
                return Ok(if copies > 0 && !self.if_missing {
                    Moved::Done
                } else {
                    Moved::NoSource
                });
            };
            if !self.write(&source, &mut context, connection).await.map_err(failed)? {
                return Ok(Moved::TargetTaken);
            }
            match self.remove_source(&source, connection).await {
                Ok(Some(moved)) => return Ok(moved),
                Ok(None) => {}
                Err(error) if failure::is_in_doubt(&error) => return Err(error),
                // Other codes would promise that nothing was changed.
                Err(error) => return Err(failure::done_in_part(&error)),
            }
        }
        Err(self.gave_up())
    }

    /// Deletes the source after it was copied. Returns `None` if it has changed, and must be copied again.
    async fn remove_source(
        &self,
        source: &Source,
        connection: &Connection,
    ) -> Result<Option<Moved>, Reply> {
        let copy = if self.if_missing { read(&self.to, connection).await? } else { None };
        if let Some(now) = read(&self.from, connection).await?.filter(|now| now.is_like(source))
            && delete_if_equal(&self.from, &now, connection).await?
        {
            return Ok(Some(Moved::Done));
        }
        let is_taken = self.if_missing && !self.remove_copy(copy, source, connection).await?;
        Ok(is_taken.then_some(Moved::TargetTaken))
    }

    /// Deletes an outdated copy, because the next one may only be made on a missing key. Returns false if the target
    /// belongs to another client now, which is possible even if it has the same value.
    async fn remove_copy(
        &self,
        copy: Option<Source>,
        source: &Source,
        connection: &Connection,
    ) -> Result<bool, Reply> {
        let (Some(copy), Some(now)) = (copy, read(&self.to, connection).await?) else {
            return Ok(false);
        };
        Ok(copy.version.value() == source.version.value()
            && now.version.dot == copy.version.dot
            && delete_if_equal(&self.to, &copy, connection).await?)
    }

    /// Renaming a key to itself changes nothing, but the key must exist.
    async fn stay(&self, connection: &Connection) -> Result<Moved, Reply> {
        let found = read(&self.from, connection).await?;
        Ok(if found.is_some() { Moved::TargetTaken } else { Moved::NoSource })
    }

    /// Writes the target with the source's expiry, and returns whether it was written. `copied` is the context of the previous
    /// copy, which this write replaces.
    async fn write(
        &self,
        source: &Source,
        copied: &mut Option<Context>,
        connection: &Connection,
    ) -> Result<bool, Reply> {
        let node = &connection.router.node;
        let value = source.version.value().cloned().ok_or_else(mismatch)?;
        let expiry = Expiry::of_deadline(source.version.expires_ms);
        let item = source.version.item.only_flags();
        let action = if let Some(collection) = &source.collection {
            let restore = across::restore(&self.to.key, &collection.contents(), !self.if_missing);
            let code = code_of(connection, self.to.namespace, vec![restore], false);
            Action::Run(Box::new(Program::of(code, [])))
        } else if self.if_missing {
            let add = memcached::set_command(&self.to.key, &value, item, expiry, true);
            let code = code_of(connection, self.to.namespace, vec![add], false);
            Action::Run(Box::new(Program::of(code, [])))
        } else {
            Action::Put { value: Draft::with_item(&value, item), expiry, context: copied.take() }
        };
        match node.request_silently(Request { action, ..self.to.clone() }).await {
            Outcome::Written { context, .. } => {
                *copied = Some(context);
                Ok(true)
            }
            Outcome::Ran(ProgramResult::Done { reply, .. }) if reply.status().is_some() => Ok(true),
            Outcome::Ran(ProgramResult::Done { reply, .. }) if reply.has_code("BUSYKEY") => {
                Ok(false)
            }
            Outcome::Ran(ProgramResult::Done { reply, .. }) => {
                match Answer::of_reply(reply.as_bytes()) {
                    Some(answer) => Ok(answer != Answer::NotStored),
                    None => Err(Reply::Encoded(reply)),
                }
            }
            Outcome::Failed(failure) => Err(failure::reply(&failure, self.to.namespace, node)),
            _ => Err(mismatch()),
        }
    }

    fn gave_up(&self) -> Reply {
        let left = if self.if_missing { "no value" } else { "an earlier value of it" };
        Reply::error(format!(
            "ERR other clients wrote the key during each of {COPIES_PER_RENAME_MAX} attempts to rename it. The key \
             keeps their value, and the new name has {left}; retry when the key is written less often"
        ))
    }
}

/// The value that a request reads, if there is one. The read is silent, so it passes a hold.
async fn read(request: &Request, connection: &Connection) -> Result<Option<Source>, Reply> {
    let node = &connection.router.node;
    let failed = |failure| failure::reply(&failure, request.namespace, node);
    let since_ms = node.now().wall_ms;
    match node.request_silently(Request { action: Action::Fetch, ..request.clone() }).await {
        Outcome::Found(found)
            if found.is_too_large_to_copy()
                || found
                    .collection
                    .as_ref()
                    .is_some_and(|it| it.is_bitmap() && across::is_too_long(&it.contents())) =>
        {
            Err(across::too_large_to_copy())
        }
        Outcome::Found(mut found) => {
            let (watched, collection) =
                (Watched::new(0, &found, since_ms), found.collection.take());
            Ok(single(found).map_err(failed)?.map(|version| Source {
                version,
                collection,
                watched,
            }))
        }
        Outcome::Failed(failure) => Err(failed(failure)),
        _ => Err(mismatch()),
    }
}

/// Deletes the request's key if it still has the value that was read. Returns whether it was deleted.
async fn delete_if_equal(
    request: &Request,
    source: &Source,
    connection: &Connection,
) -> Result<bool, Reply> {
    let node = &connection.router.node;
    let delete = OwnedArguments::of(&[b"del", &*request.key]);
    let code = code_of(connection, request.namespace, vec![delete], false);
    let watched = [(request.key.clone(), source.watched.clone())];
    let action = Action::Run(Box::new(Program::of(code, watched)));
    match node.request_silently(Request { action, ..request.clone() }).await {
        Outcome::Ran(ProgramResult::Done { reply, .. }) if reply.is_error() => {
            Err(Reply::Encoded(reply))
        }
        Outcome::Ran(result) => Ok(result.reply().is_some()),
        Outcome::Failed(failure) => Err(failure::reply(&failure, request.namespace, node)),
        _ => Err(mismatch()),
    }
}

/// Reads all keys, writes the first by its bytes if it is still missing, and then writes the others. Of several commands
/// with the same first key one succeeds. A write to another key in between is overwritten, and a failure may leave a part.
pub(crate) fn msetnx(call: &Call<'_>) -> Decided {
    route::check_pairs(call)?;
    // If a key is named twice, its last value counts.
    let mut pairs: BTreeMap<_, _> =
        (1..call.len()).step_by(2).map(|at| (call.get(at), call.get(at + 1))).collect();
    let request = |key, action| call.connection.request(key, action);
    let reads: Vec<_> = pairs.keys().map(|key| request(key, Action::Get)).collect();
    let (key, value) = pairs.pop_first().expect("the table asks for a key and its value");
    let (mut claim, expiry) = (request(key, Action::Get), Expiry::Default);
    let setnx = OwnedArguments::of(&[b"setnx", key, value]);
    let code = code_of(call.connection, claim.namespace, vec![setnx], false);
    claim.action = Action::Run(Box::new(Program::of(code, [])));
    let put = |(key, value)| {
        request(key, Action::Put { value: call.router().node.draft(value), expiry, context: None })
    };
    let others: Vec<_> = pairs.into_iter().map(put).collect();
    let (namespace, router) = (claim.namespace, call.router().clone());
    Ok(Route::Task(Box::pin(async move {
        let node = &router.node;
        let check = |outcome| goes_on(outcome, namespace, node);
        let written = async {
            node.for_each(reads, check).await?;
            check(node.request(claim).await)?;
            node.all(others)
                .await
                .into_iter()
                .try_for_each(check)
                .map_err(failure::after_other_parts)
        };
        written.await.map_or_else(|reply| reply, |()| Reply::Integer(1))
    })))
}

/// Checks whether `MSETNX` continues after this outcome. Otherwise returns its reply.
fn goes_on(outcome: Outcome, namespace: NamespaceId, node: &LocalNode) -> Result<(), Reply> {
    match outcome {
        Outcome::Found(found) if found.versions.is_empty() => Ok(()),
        Outcome::Written { .. } => Ok(()),
        Outcome::Found(_) => Err(Reply::Integer(0)),
        Outcome::Ran(ProgramResult::Done { reply, .. }) if reply.integer() == Some(1) => Ok(()),
        Outcome::Ran(ProgramResult::Done { reply, .. }) => Err(Reply::Encoded(reply)),
        Outcome::Failed(failure) => Err(failure::reply(&failure, namespace, node)),
        _ => Err(mismatch()),
    }
}
