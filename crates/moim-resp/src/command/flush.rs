//! `FLUSHDB` and `FLUSHALL`. A large database gets a new generation if it can (`replacement`). Otherwise one step deletes its keys,
//! or the command is refused. Only a namespace without moments, or one that goes key by key, is emptied by a walk through its partitions.
//!
//! A walk over many keys takes minutes. Once it has made progress, a failed request does not end it: it waits, and
//! resumes at the page that has failed.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use moim_commands::check_flush;
use moim_core::NamespaceId;
use moim_protocol::api::{Action, Failure};
use moim_protocol::membership::Replace;
use moim_protocol::namespace::Namespace;
use moim_protocol::program::GROUP_KEYS_MAX;
use moim_protocol::{Outcome, Request};
use moim_router::keyspace::counts::{Counts, Population};
use moim_router::keyspace::{Walk, flush as one_step};
use moim_router::{Fill, REPLACEMENTS_MAX, failure};

use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::replacement::Prepared;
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
        let is_chosen = |origin| only.is_none_or(|only| only == origin);
        let node = &connection.server.node;
        if node.namespaces(|all| !all.all().any(|it| is_chosen(it.origin()))) {
            return failure::reply(&Failure::NoSuchNamespace, connection.namespace(), node);
        }
        flush_chosen(&connection, &is_chosen).await.map_or_else(|error| error, |()| Reply::OK)
    })))
}

/// Empties all namespaces except one.
pub(crate) async fn flush_others(
    connection: &Rc<Connection>,
    kept: NamespaceId,
) -> Result<(), Reply> {
    let kept = connection.routing.origin_of(kept);
    flush_chosen(connection, &|origin| origin != kept).await
}

/// A concurrent `SWAPDB` may move keys to a namespace that is emptied already. The flush then starts again.
async fn flush_chosen(
    connection: &Rc<Connection>,
    is_chosen: &dyn Fn(NamespaceId) -> bool,
) -> Result<(), Reply> {
    let node = &connection.server.node;
    let origins: Vec<_> = node
        .namespaces(|all| all.all().map(Namespace::origin).filter(|it| is_chosen(*it)).collect());
    let swaps = || {
        let swap = |&origin| node.record(|it| Some(it?.replacements.current.of(origin).swap));
        origins.iter().map(swap).collect::<Vec<_>>()
    };
    let mut has_deleted = false;
    for _ in 0..REPLACEMENTS_MAX {
        let before = swaps();
        if let Err(error) = flush(connection, &origins, &mut has_deleted).await {
            let is_part = has_deleted && !failure::is_in_doubt(&error);
            return Err(if is_part { failure::done_in_part(&error) } else { error });
        } else if origins.len() == 1 || swaps() == before {
            return Ok(());
        }
    }
    Err(failure::done_in_part(&Reply::error("TRYAGAIN other clients keep swapping databases")))
}

/// A namespace that is about to be emptied.
struct Target {
    origin: NamespaceId,
    walk: Walk,
    counts: Option<Counts>,
    keys: u64,
}

impl Target {
    fn fits_step(&self, routed: &moim_router::Connection) -> bool {
        self.walk.origin_with_moments().is_some()
            && self.keys <= one_step::keys_max(routed, self.walk.template.namespace) as u64
    }

    /// Whether the namespace's settings accept a flush that is not atomic.
    fn may_walk(&self) -> bool {
        let (node, id) = (&self.walk.router.node, self.walk.template.namespace);
        self.walk.origin_with_moments().is_none()
            || node.namespaces(|all| all.get(id).is_some_and(Namespace::goes_key_by_key))
    }
}

async fn flush(
    connection: &Rc<Connection>,
    origins: &[NamespaceId],
    has_deleted: &mut bool,
) -> Result<(), Reply> {
    let (server, routed) = (&*connection.server, connection.routed());
    let (large, left): (Vec<_>, Vec<_>) = targets(connection, origins)
        .await?
        .into_iter()
        .partition(|it| is_worth_replacing(server, it.origin, it.keys, 0));
    let replaced: Vec<_> = large.iter().map(|it| it.origin).collect();
    let mut prepared = None;
    if !replaced.is_empty() {
        prepared = Prepared::new(server, Replace::Flush(replaced)).await.ok();
    }
    let left: Vec<_> =
        left.into_iter().chain(large.into_iter().filter(|_| prepared.is_none())).collect();
    if let Some(refused) = left.iter().find(|it| !it.fits_step(&routed) && !it.may_walk()) {
        return Err(one_step::too_large(&routed, refused.walk.template.namespace));
    }
    if let Some(prepared) = prepared {
        prepared.commit().await?;
        *has_deleted = true;
    }
    // A new generation drops the caches of clients by itself.
    if left.is_empty() {
        return Ok(());
    }
    let _caches = CacheReset(server);
    for mut target in left {
        if target.fits_step(&routed) {
            match one_step::in_one_step(&routed, target.origin, target.keys == 0).await {
                Err(error) if error.has_code(&["TOOLARGE"]) && target.may_walk() => {}
                result => {
                    result?;
                    *has_deleted |= target.keys > 0;
                    continue;
                }
            }
        }
        let Target { walk, counts, .. } = &mut target;
        walk.partitions.retain(|it| counts.as_ref().is_none_or(|counts| counts.contains_key(it)));
        delete(server, walk, has_deleted).await?;
    }
    Ok(())
}

/// Counts the keys of these namespaces on all nodes. A cluster client sends a flush to each node that it knows, and it may not know all.
async fn targets(connection: &Connection, origins: &[NamespaceId]) -> Result<Vec<Target>, Reply> {
    let server = &connection.server;
    let walk = Walk::everywhere(&server.router, connection.routing.request(b"", Action::Get))?;
    let (origins, ids): (Vec<_>, Vec<_>) = server.node.namespaces(|all| {
        origins.iter().filter_map(|&origin| Some((origin, all.by_origin(origin)?.id()))).unzip()
    });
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
    if reply.is_error() {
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
