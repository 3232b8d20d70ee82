//! `FLUSHDB` and `FLUSHALL`. A large database gets a new generation if it can (`replacement`). Otherwise one step deletes its keys,
//! or the command is refused. Only a namespace without moments, or one that goes key by key, is emptied by a walk through its partitions.
//!
//! No step can write two namespaces. If several have keys, `FLUSHALL` therefore replaces them all in one change of the cluster record.
//! It holds the empty ones meanwhile, so that they are empty at the moment of the flush.
//!
//! A walk over many keys takes minutes. Once it has made progress, a failed request does not end it: it waits, and
//! resumes at the page that has failed.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use moim_commands::check_flush;
use moim_core::NamespaceId;
use moim_protocol::api::{Action, Failure, NotReady};
use moim_protocol::membership::Replace;
use moim_protocol::namespace::Namespace;
use moim_protocol::program::GROUP_KEYS_MAX;
use moim_protocol::{Outcome, Request};
use moim_router::keyspace::counts::{Counts, Population, is_restoring};
use moim_router::keyspace::{Walk, flush as one_step};
use moim_router::{Fill, REPLACEMENTS_MAX, failure};

use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::replacement::{MOMENTS_AT_ONCE, Prepared};
use super::{Call, Decided, Route};

/// The pauses before the retries of one page, in milliseconds. A flush fails when they are used up.
const RETRY_PAUSES_MS: [u64; 8] = [50, 100, 250, 500, 1_000, 2_000, 3_000, 3_000];

/// A walk deletes the keys of several partitions together, once it has this many. They then share their syncs.
const BATCH_KEYS: usize = 1_000;

/// Deleting this many keys costs about as much as a new generation. The number doubles with each flush whose old generations
/// are still stored, which limits the rate of new ones. It stops at [`GROUP_KEYS_MAX`].
const FEW_KEYS: u64 = 256;

/// `FLUSHDB [ASYNC|SYNC]`.
pub(super) fn flushdb(call: &Call<'_>) -> Decided {
    route(call, Some(call.connection.routing.origin_of(call.connection.namespace())))
}

/// `FLUSHALL [ASYNC|SYNC]`: as `FLUSHDB`, for every namespace.
pub(super) fn flushall(call: &Call<'_>) -> Decided {
    route(call, None)
}

fn route(call: &Call<'_>, only: Option<NamespaceId>) -> Decided {
    check_flush(call.arguments)?;
    let connection = Rc::clone(call.connection);
    Ok(Route::Task(Box::pin(async move {
        let node = &connection.server.node;
        let origins: BTreeSet<_> = node.namespaces(|all| {
            let origins = all.all().map(Namespace::origin);
            origins.filter(|it| only.is_none_or(|only| only == *it)).collect()
        });
        if origins.is_empty() {
            return failure::reply(&Failure::NoSuchNamespace, connection.namespace(), node);
        }
        flush(&connection, &origins).await.map_or_else(|error| error, |()| Reply::OK)
    })))
}

async fn flush(connection: &Rc<Connection>, origins: &BTreeSet<NamespaceId>) -> Result<(), Reply> {
    let (mut used, mut has_deleted) = (BTreeSet::new(), false);
    let mut error = Reply::error("TRYAGAIN other clients keep swapping or flushing databases");
    for _ in 0..REPLACEMENTS_MAX {
        match attempt(connection, origins, &mut used, &mut has_deleted).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(failed) => {
                error = failed;
                break;
            }
        }
    }
    let is_part = has_deleted && !failure::is_in_doubt(&error);
    Err(if is_part { failure::done_in_part(&error) } else { error })
}

/// A namespace that is about to be emptied.
struct Target {
    origin: NamespaceId,
    walk: Walk,
    counts: Option<Counts>,
    keys: u64,
}

impl Target {
    fn has_moments(&self) -> bool {
        self.walk.origin_with_moments().is_some()
    }

    fn fits_step(&self, routed: &moim_router::Connection) -> bool {
        self.has_moments()
            && self.keys <= one_step::keys_max(routed, self.walk.template.namespace) as u64
    }

    /// Whether no step can empty the namespace, and its settings accept a flush that is not atomic.
    fn walks_after(&self, error: &Reply) -> bool {
        let (node, id) = (&self.walk.router.node, self.walk.template.namespace);
        let goes_key_by_key =
            node.namespaces(|all| all.get(id).is_some_and(Namespace::goes_key_by_key));
        error.has_code(&["TOOLARGE"]) && (goes_key_by_key || !self.has_moments())
    }
}

/// Returns false if the flush must start again. `used` collects the namespaces with moments that have keys.
async fn attempt(
    connection: &Rc<Connection>,
    origins: &BTreeSet<NamespaceId>,
    used: &mut BTreeSet<NamespaceId>,
    has_deleted: &mut bool,
) -> Result<bool, Reply> {
    let (server, routed) = (&*connection.server, connection.routed());
    let generations =
        || server.node.record(|it| it.map_or_default(|it| it.replacements.current.clone()));
    let before = generations();
    let targets = targets(connection, origins).await?;
    // A count can be too high, so it must not cause a refusal.
    let counted = targets.iter().filter(|it| it.keys > 0 && it.has_moments()).map(|it| it.origin);
    used.extend(counted.filter(|&it| Prepared::checked(server, Replace::Flush(vec![it])).is_ok()));
    let mut prepared = prepare(server, &targets, used).await?;
    if let Some(prepared) = &mut prepared {
        prepared.begin_moments().await?;
    }
    let method = async |target: &Target| match &prepared {
        Some(all) if all.spare(target.origin).is_some() => Ok(Method::Replace),
        _ => Method::of(target, &routed).await,
    };
    let methods = stream::iter(&targets).map(method).buffered(MOMENTS_AT_ONCE);
    let methods: Result<Vec<_>, _> = methods.try_collect().await;
    if prepared.as_ref().is_some_and(Prepared::has_ended) {
        return Ok(false);
    }
    let mut methods = methods?;
    // The targets ascend, as the holds of other commands do. That prevents a deadlock.
    let (mut stepped, mut replaced) = (Vec::new(), Vec::new());
    for (target, method) in targets.iter().zip(&mut methods) {
        match (method, &mut prepared) {
            (Method::Step(step), _) => {
                let Some(has_keys) = step.hold().await? else { return Ok(false) };
                stepped.extend(has_keys.then_some(target.origin));
            }
            (Method::Replace, Some(prepared)) => {
                prepared.hold(target.origin).await?;
                replaced.extend(target.has_moments().then_some(target.origin));
            }
            _ => {}
        }
    }
    if stepped.len() + usize::from(!replaced.is_empty()) > 1 {
        used.extend(stepped.into_iter().chain(replaced));
        return Ok(false);
    }
    if let Some(prepared) = prepared {
        if prepared.has_ended() {
            return Ok(false);
        }
        prepared.commit().await?;
        *has_deleted = true;
    }
    // A new generation drops the caches of clients by itself.
    let is_replaced = methods.iter().all(|it| matches!(it, Method::Replace));
    let _caches = (!is_replaced).then(|| CacheReset(server));
    // The holds of the empty namespaces end in this loop. That is safe, because the one with keys is still held.
    let mut walks = Vec::new();
    for (target, method) in targets.into_iter().zip(methods) {
        match method {
            Method::Step(step) if stepped.contains(&target.origin) => match step.run().await {
                Ok(()) => *has_deleted = true,
                Err(error) if target.walks_after(&error) => walks.push(target),
                Err(error) => return Err(error),
            },
            Method::Walk => walks.push(target),
            _ => {}
        }
    }
    for Target { walk, counts, .. } in &mut walks {
        walk.partitions.retain(|it| counts.as_ref().is_none_or(|counts| counts.contains_key(it)));
        delete(server, walk, has_deleted).await?;
    }
    // A walk holds nobody, so a `SWAPDB` may have moved keys to a namespace that was emptied already.
    let is_unswapped = |it: &Target| generations().of(it.origin).swap == before.of(it.origin).swap;
    Ok(origins.len() == 1 || walks.iter().all(is_unswapped))
}

/// The way in which a target is emptied.
enum Method<'a> {
    Replace,
    Step(Box<one_step::Step<'a>>),
    Walk,
}

impl<'a> Method<'a> {
    /// The method for a target that gets no new generation.
    async fn of(target: &Target, routed: &'a moim_router::Connection) -> Result<Self, Reply> {
        let listed = if target.fits_step(routed) {
            one_step::Step::list(routed, target.origin).await
        } else {
            Err(one_step::too_large(routed, target.walk.template.namespace))
        };
        match listed {
            Err(error) if target.walks_after(&error) => Ok(Self::Walk),
            listed => listed.map(|step| Self::Step(Box::new(step))),
        }
    }
}

/// Prepares new generations for the large targets if it can, and for the used ones if they are several.
async fn prepare<'a>(
    server: &'a RedisServer,
    targets: &[Target],
    used: &BTreeSet<NamespaceId>,
) -> Result<Option<Prepared<'a>>, Reply> {
    let is_needed = |it: &&Target| used.len() > 1 && used.contains(&it.origin);
    let is_replaced =
        |it: &&Target| is_needed(it) || is_worth_replacing(server, it.origin, it.keys, 0);
    let origins: Vec<_> = targets.iter().filter(is_replaced).map(|it| it.origin).collect();
    if origins.is_empty() {
        return Ok(None);
    }
    match Prepared::new(server, Replace::Flush(origins)).await {
        Err(error) if used.len() > 1 && error.has_code(&["UNAVAILABLE"]) => Err(error),
        Err(_) if used.len() > 1 => {
            let name =
                |it: &Target| failure::namespace_name(it.walk.template.namespace, &server.node);
            let names: Vec<_> = targets.iter().filter(is_needed).map(name).collect();
            Err(Reply::error(format!(
                "ERR FLUSHALL cannot empty the databases '{}' at once, because one of them is consistent, or a ring change, a \
                 restore, a change of settings or too many other flushes are running; nothing was changed. Send FLUSHDB to each",
                names.join("', '")
            )))
        }
        prepared => Ok(prepared.ok()),
    }
}

/// Counts the keys of these namespaces on all nodes. A cluster client sends a flush to each node that it knows, and it may not know all.
async fn targets(
    connection: &Connection,
    origins: &BTreeSet<NamespaceId>,
) -> Result<Vec<Target>, Reply> {
    let server = &connection.server;
    let walk = Walk::everywhere(&server.router, connection.routing.request(b"", Action::Get))?;
    let (origins, ids): (Vec<_>, Vec<_>) = server.node.namespaces(|all| {
        origins.iter().filter_map(|&origin| Some((origin, all.by_origin(origin)?.id()))).unzip()
    });
    // An empty namespace gets no request that the restore could reject.
    if let Some(&id) = ids.iter().find(|&&id| is_restoring(&server.node, id)) {
        return Err(failure::reply(&Failure::NotReady(NotReady::Restoring), id, &server.node));
    }
    let counts = walk.current_counts(&ids).await;
    let target = |((origin, id), counts): ((_, _), Option<Counts>)| {
        let mut walk = walk.clone();
        walk.template.namespace = id;
        let keys = keys_of(server, id, counts.as_ref());
        Target { origin, walk: walk.without_unused_groups(), counts, keys }
    };
    Ok(origins.into_iter().zip(ids.iter().copied()).zip(counts).map(target).collect())
}

fn keys_of(server: &RedisServer, id: NamespaceId, counts: Option<&Counts>) -> u64 {
    counts.map_or_else(
        || server.node.handle().view(|node| node.namespace_usage(id).keys),
        |it| Population::of(it, server.node.now().wall_ms).keys,
    )
}

/// Drops the caches of clients when a flush ends. It also ends early if its client has left.
struct CacheReset<'a>(&'a RedisServer);

impl Drop for CacheReset<'_> {
    fn drop(&mut self) {
        self.0.keyspace_lines.clear();
        self.0.drop_client_caches();
    }
}

/// Implements [`moim_router::Client::replace_keys`] for the namespace with this origin.
pub(crate) async fn replace_keys(
    server: &RedisServer,
    walk: &Walk,
    origin: NamespaceId,
    few_keys: u64,
    fill: Fill<'_>,
) -> Option<Reply> {
    let keys = keys_of(server, walk.template.namespace, walk.own_counts().await.as_ref());
    if !is_worth_replacing(server, origin, keys, few_keys) {
        return None;
    }
    let prepared = Prepared::new(server, Replace::Flush(vec![origin])).await.ok()?;
    let reply = fill(prepared.spare(origin)?).await;
    if reply.is_error() && !prepared.has_ended() {
        return Some(reply);
    }
    Some(prepared.commit().await.err().unwrap_or(reply))
}

/// Whether a namespace with so many keys should get a new generation.
fn is_worth_replacing(server: &RedisServer, origin: NamespaceId, keys: u64, few_keys: u64) -> bool {
    let is_large = server.node.handle().view(|node| {
        let Some(record) = node.record() else { return false };
        let flushes = record.replacements.open.values().filter(|it| !it.spares.is_empty());
        let few = flushes.fold(FEW_KEYS, |few, _| few.saturating_mul(2)).min(GROUP_KEYS_MAX as u64);
        keys > few.max(few_keys) && record.replaceable(origin, node.namespaces()).is_ok()
    });
    is_large && Prepared::checked(server, Replace::Flush(vec![origin])).is_ok()
}

pub(super) async fn delete_all(server: &RedisServer, walk: &Walk) -> Result<(), Reply> {
    let mut has_deleted = false;
    let deleted = delete(server, walk, &mut has_deleted).await;
    deleted.map_err(|error| if has_deleted { failure::after_other_parts(error) } else { error })
}

/// Deletes all keys that the walk finds, and sets `has_deleted` once a key may be gone.
async fn delete(server: &RedisServer, walk: &Walk, has_deleted: &mut bool) -> Result<(), Reply> {
    let (mut pager, mut pauses_ms, mut has_listed) = (walk.pager(0), [].iter(), false);
    let id = walk.template.namespace;
    let is_dropped = || server.node.record(|record| record.is_some_and(|it| it.is_deleted(id)));
    let mut batch = Batch { keys: Vec::new(), successes: 0 };
    loop {
        let is_listed = pager.position().is_none();
        if is_listed && batch.keys.is_empty() {
            break Ok(());
        }
        let successes_before = batch.successes;
        let result = if is_listed || batch.keys.len() >= BATCH_KEYS {
            batch.delete(walk, has_deleted).await
        } else {
            walk.next_page(&mut pager, BATCH_KEYS).await.map(|page| batch.keys.extend(page.keys))
        };
        if batch.successes > successes_before || (result.is_ok() && batch.keys.is_empty()) {
            pauses_ms = RETRY_PAUSES_MS.iter();
        }
        let Err(error) = result else {
            has_listed = true;
            continue;
        };
        // Another flush may have replaced the generation meanwhile.
        if has_listed && is_dropped() {
            break Ok(());
        }
        let may_pass = failure::is_transient(&error) || failure::is_in_doubt(&error);
        match pauses_ms.next().filter(|_| may_pass && !server.is_draining()) {
            Some(&pause_ms) => tokio::time::sleep(Duration::from_millis(pause_ms)).await,
            None => break Err(error),
        }
    }
}

/// The keys that a walk has listed and not yet deleted.
struct Batch {
    keys: Vec<Bytes>,
    /// How often an attempt has deleted some keys.
    successes: u64,
}

impl Batch {
    /// Deletes the keys. After an error, the batch keeps those whose deletion has failed.
    async fn delete(&mut self, walk: &Walk, has_deleted: &mut bool) -> Result<(), Reply> {
        let (namespace, node) = (walk.template.namespace, &walk.router.node);
        let delete = |key: &Bytes| Request {
            key: key.clone(),
            action: Action::Delete { context: None },
            ..walk.template.clone()
        };
        let outcomes = node.all_silently(self.keys.iter().map(delete).collect()).await;
        let mut first_error = None;
        let count = outcomes.len();
        for (key, outcome) in std::mem::take(&mut self.keys).into_iter().zip(outcomes) {
            let Outcome::Failed(failure) = outcome else {
                *has_deleted = true;
                continue;
            };
            let error = failure::reply(&failure, namespace, node);
            *has_deleted |= failure::is_in_doubt(&error);
            first_error.get_or_insert(error);
            self.keys.push(key);
        }
        self.successes += u64::from(self.keys.len() < count);
        first_error.map_or(Ok(()), Err)
    }
}
